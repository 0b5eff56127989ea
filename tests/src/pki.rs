//! Certificates generated for tests: a certificate authority, and the nodes that it signs.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use quorate_runtime::{CA_FILE, CERTIFICATE_FILE, Identity, KEY_FILE};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};

/// An authority that signs nodes.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// The three files of a node, as text.
#[derive(Clone)]
pub struct Certificates {
    /// The authority's certificate.
    pub ca: String,
    /// The node's certificate.
    pub certificate: String,
    /// The node's key.
    pub key: String,
}

impl Authority {
    /// A new authority.
    ///
    /// # Panics
    /// When the system has no randomness.
    #[must_use]
    pub fn new(name: &str) -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        let issuer = CertifiedIssuer::self_signed(params, key).expect("a certificate");
        Authority { issuer }
    }

    /// A certificate for the node `node` of `cluster`.
    #[must_use]
    pub fn certificates(&self, node: u64, cluster: &str) -> Certificates {
        self.certificates_for(&[format!("n{node}.{cluster}.quorate")])
    }

    /// A certificate for arbitrary DNS names.
    ///
    /// # Panics
    /// When a name is no DNS name.
    #[must_use]
    pub fn certificates_for(&self, names: &[String]) -> Certificates {
        self.sign(CertificateParams::new(names).expect("DNS names"))
    }

    /// A certificate for a node that is `age` old, and has `left` to live.
    ///
    /// # Panics
    /// When the name is no DNS name.
    #[must_use]
    pub fn aged(&self, name: &str, age: Duration, left: Duration) -> Certificates {
        let mut params = CertificateParams::new([name.to_owned()]).expect("a DNS name");
        let now = rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().expect("after 1970");
        (params.not_before, params.not_after) = (now - age, now + left);
        self.sign(params)
    }

    fn sign(&self, mut params: CertificateParams) -> Certificates {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        Certificates {
            ca: self.issuer.pem(),
            certificate: certificate.pem(),
            key: key.serialize_pem(),
        }
    }
}

impl Certificates {
    /// Writes the three files.
    ///
    /// # Errors
    /// When one cannot be written.
    pub fn write(&self, home: &Path) -> io::Result<()> {
        fs::create_dir_all(home)?;
        fs::write(home.join(CA_FILE), &self.ca)?;
        fs::write(home.join(CERTIFICATE_FILE), &self.certificate)?;
        let mut file = OpenOptions::new();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut file, 0o600);
        let mut key = file
            .write(true)
            .create(true)
            .truncate(true)
            .open(home.join(KEY_FILE))?;
        key.write_all(self.key.as_bytes())
    }

    /// Parses the three files into an identity.
    ///
    /// # Panics
    /// When they are invalid or do not match.
    #[must_use]
    pub fn identity(&self) -> Identity {
        let parts = (
            self.ca.as_bytes(),
            self.certificate.as_bytes(),
            self.key.as_bytes(),
        );
        Identity::from_pem(parts.0, parts.1, parts.2).expect("a valid identity")
    }
}
