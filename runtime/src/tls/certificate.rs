//! The fields of a certificate that the verifier does not hand out: serial number and validity
//! (RFC 5280 §4.1.2.2, §4.1.2.5). They are read from DER that the verifier has accepted or is about
//! to check. Malformed DER yields `None`.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::holder::{self, NameProblem};
use crate::identity::{self, IdentityError};

/// The fields of a certificate, for display. They are not verified:
/// [`Identity::load`](crate::Identity::load) does that.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certificate {
    /// Its DNS names. That of a node is `n<ID>.<cluster>.quorate`.
    pub names: Vec<String>,
    /// Its serial number in hex, as [`Identity::revoke`](crate::Identity::revoke) takes it.
    pub serial: String,
    /// The start of its validity. Peers refuse it before this time.
    pub valid_from: SystemTime,
    /// The end of its validity. Peers refuse it after this time.
    pub valid_until: SystemTime,
    /// Its DER encoding. A fingerprint is a hash of these bytes.
    pub der: Vec<u8>,
}

impl Certificate {
    /// Reads the certificates of a PEM file, in order. Blocks.
    ///
    /// # Errors
    /// [`IdentityError`] names the file.
    pub fn read(file: &Path) -> Result<Vec<Certificate>, IdentityError> {
        let bytes = std::fs::read(file).map_err(|error| IdentityError::Unreadable {
            file: file.to_owned(),
            error,
        })?;
        let read = |der: &[u8]| {
            let names = holder::dns_names(&der.into())?;
            let malformed = || NameProblem::Malformed("no serial number or validity".into());
            let serial = serial(der).ok_or_else(malformed)?;
            let (from, until) = validity(der).ok_or_else(malformed)?;
            Ok(Certificate {
                names,
                serial,
                valid_from: UNIX_EPOCH + Duration::from_secs(from),
                valid_until: UNIX_EPOCH + Duration::from_secs(until),
                der: der.to_vec(),
            })
        };
        let certificates = identity::certificates(file, &bytes)?;
        let read: Result<_, NameProblem> = certificates.iter().map(|der| read(der)).collect();
        read.map_err(|problem| IdentityError::Name {
            file: file.to_owned(),
            problem,
        })
    }
}

/// The remaining DER bytes, read element by element.
#[derive(Clone, Copy)]
struct Der<'a>(&'a [u8]);

const INTEGER: u8 = 0x02;
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xA0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

impl<'a> Der<'a> {
    /// The next element's tag and content.
    fn next(&mut self) -> Option<(u8, &'a [u8])> {
        let (&tag, rest) = self.0.split_first()?;
        let (&first, mut rest) = rest.split_first()?;
        let mut len = usize::from(first);
        if first & 0x80 != 0 {
            let count = usize::from(first & 0x7F);
            if count == 0 || count > 4 {
                return None;
            }
            let (bytes, behind) = rest.split_at_checked(count)?;
            len = bytes
                .iter()
                .fold(0, |len, byte| len << 8 | usize::from(*byte));
            rest = behind;
        }
        let (content, behind) = rest.split_at_checked(len)?;
        self.0 = behind;
        Some((tag, content))
    }

    fn expect(&mut self, wanted: u8) -> Option<&'a [u8]> {
        self.next()
            .and_then(|(tag, content)| (tag == wanted).then_some(content))
    }
}

/// The fields from the serial number on.
fn fields(certificate: &[u8]) -> Option<Der<'_>> {
    let mut outer = Der(Der(certificate).expect(SEQUENCE)?);
    let inner = outer.expect(SEQUENCE)?;
    let mut behind_version = Der(inner);
    let is_versioned = inner.first() == Some(&VERSION);
    if is_versioned {
        behind_version.next()?;
    }
    Some(behind_version)
}

/// The serial number, without leading zeros, in hex.
pub(super) fn serial(certificate: &[u8]) -> Option<String> {
    let bytes = fields(certificate)?.expect(INTEGER)?;
    let start = bytes.iter().position(|byte| *byte != 0);
    let start = start.unwrap_or(bytes.len());
    Some(
        bytes[start..]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect(),
    )
}

/// The first and the last moment of validity, in seconds since 1970.
pub(super) fn validity(certificate: &[u8]) -> Option<(u64, u64)> {
    let mut fields = fields(certificate)?;
    fields.expect(INTEGER)?;
    fields.expect(SEQUENCE)?;
    fields.expect(SEQUENCE)?;
    let mut validity = Der(fields.expect(SEQUENCE)?);
    Some((moment(validity.next()?)?, moment(validity.next()?)?))
}

fn moment((tag, text): (u8, &[u8])) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?.strip_suffix('Z')?;
    let (year, rest) = match tag {
        UTC_TIME => {
            let (year, rest) = text.split_at_checked(2)?;
            let year: u64 = year.parse().ok()?;
            (year + if year < 50 { 2000 } else { 1900 }, rest)
        }
        GENERALIZED_TIME => {
            let (year, rest) = text.split_at_checked(4)?;
            (year.parse().ok()?, rest)
        }
        _ => return None,
    };
    seconds(year, rest)
}

/// From a year and `MMDDHHMMSS`. A time before 1970 counts as 1970.
fn seconds(year: u64, rest: &str) -> Option<u64> {
    let part = |at: usize| -> Option<u64> { rest.get(at..at + 2)?.parse().ok() };
    let (month, day) = (part(0)?, part(2)?);
    if rest.len() != 10 || !(1..=12).contains(&month) || day == 0 {
        return None;
    }
    if year < 1970 {
        return Some(0);
    }
    // Years start in March here, so that a leap day is the last day of a year.
    let (year, month) = if month > 2 {
        (year, month - 3)
    } else {
        (year - 1, month + 9)
    };
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 1;
    let days = days.checked_sub(719_468)?;
    Some(((days * 24 + part(4)?) * 60 + part(6)?) * 60 + part(8)?)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, SerialNumber, date_time_ymd};

    use super::*;

    fn made(serial: &[u8], year: i32, month: u8, day: u8) -> Vec<u8> {
        let mut params = CertificateParams::new(["n1.test.quorate".to_owned()]).expect("a name");
        params.serial_number = Some(SerialNumber::from_slice(serial));
        params.not_after = date_time_ymd(year, month, day);
        let key = KeyPair::generate().expect("a key");
        params.self_signed(&key).expect("signed").der().to_vec()
    }

    #[test]
    fn serial_and_validity_are_read() {
        // By default rcgen's certificates are valid from 1975-01-01 on.
        let from = 157_766_400;
        for (year, month, day, until) in [
            (1960, 1, 1, 0),
            (2000, 2, 29, 951_782_400),
            (2027, 12, 31, 1_830_211_200),
            (2050, 1, 1, 2_524_608_000),
            (4096, 1, 1, 67_090_118_400),
        ] {
            let certificate = made(&[0x7F, 0, 0xAB], year, month, day);
            assert_eq!(
                validity(&certificate),
                Some((from, until)),
                "{year}-{month}-{day}"
            );
            assert_eq!(serial(&certificate).as_deref(), Some("7f00ab"));
        }
        assert_eq!(
            serial(&made(&[0x80, 1], 2030, 1, 1)).as_deref(),
            Some("8001")
        );
    }

    #[test]
    fn truncated_der_has_no_validity_and_damaged_der_does_not_panic() {
        let certificate = made(&[1], 2030, 1, 1);
        for len in 0..60 {
            assert_eq!(validity(&certificate[..len]), None);
        }
        for at in 0..certificate.len() {
            let mut damaged = certificate.clone();
            damaged[at] ^= 0xFF;
            let _nothing_breaks = (serial(&damaged), validity(&damaged));
        }
    }
}
