//! TLS 1.3 without I/O: four calls over rustls' unbuffered API, and no socket.
//!
//! `handshake` and `open` take bytes read from the socket; `seal` and `close` append bytes to write
//! to it. TLS's own messages (handshake, alerts, key updates) are appended to the same output, in
//! the order in which they must be sent. Resumption and tickets are off: a resumed session would
//! outlive the removal of its authority. Deliberately absent: TLS 1.2, early data, a process-wide
//! crypto provider.

mod certificate;
mod verify;
mod write_buffer;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::node::access::{Kind, Right};
use rustls::client::{Resumption, UnbufferedClientConnection};
use rustls::crypto::CryptoProvider;
use rustls::server::{NoServerSessionStorage, UnbufferedServerConnection};
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncryptError, UnbufferedStatus, WriteTraffic,
};
use rustls::{ClientConfig, Error, ServerConfig};
use rustls_pki_types::{CertificateDer, ServerName};

pub use self::certificate::Certificate;
pub(crate) use self::verify::NameRefused;
use self::verify::PeerVerifier;
pub use self::write_buffer::WriteBuffer;
use crate::config::{self, FileRules};
use crate::holder::Holder;
use crate::identity::{Identity, Source};
use crate::runtime::hash_key_entropy;

/// Room one record needs beyond its plain text: header, content type, tag, and some to spare.
const RECORD_OVERHEAD: usize = 64;
/// The plain text of a full record.
const RECORD_PLAIN: usize = 16 * 1024;
/// The most bytes in the records of an incomplete handshake message. rustls limits the message to
/// 64 KiB, but retains its records, which padding can make thousands of times as long.
const RETAINED_MAX: usize = 128 * 1024;

/// The TLS configuration for both outgoing and incoming connections.
#[derive(Clone)]
pub struct Settings {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    verifier: Arc<PeerVerifier>,
    provider: Arc<CryptoProvider>,
    /// The start and the end of the certificate of the chain that expires first, in Unix seconds.
    validity: Option<(u64, u64)>,
    /// The files of the identity, if it comes from files.
    pub(crate) source: Option<Source>,
    /// The directory whose `quorate.toml` restricts the identity, even one that the host supplies.
    home: Option<Arc<Path>>,
    /// The rules in that file when it was read.
    home_file: FileRules,
}

/// The state of a TLS connection after the bytes processed so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// More bytes are needed before anything can be encrypted.
    Handshaking,
    /// Both directions are open.
    Open,
    /// The peer will send nothing more.
    PeerClosed,
}

/// One TLS connection.
pub struct Session {
    side: Side,
    /// Plain text that came with the last flight of the handshake.
    early: Vec<u8>,
    /// Bytes of complete records that rustls has read and not consumed. It has overwritten them.
    retained: usize,
    is_peer_closed: bool,
    /// Set when the session fails or is closed. rustls is not called after that.
    end: Option<Error>,
}

enum Side {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

/// What to do once records may be written.
enum WriteOp<'a> {
    Nothing,
    Seal(&'a [u8]),
    Close,
}

/// Returns the default crypto provider, ring. It is never installed as the process-wide default.
#[cfg(feature = "ring")]
#[must_use]
#[allow(deprecated)] // It has no post-quantum key exchange: docs/decisions/001.
pub fn provider() -> Arc<CryptoProvider> {
    use rustls::crypto::ring::{default_provider, kx_group};
    Arc::new(CryptoProvider {
        // Without P-384: rustls would choose it wherever it stands in the list, and ring computes
        // it more than ten times as slowly.
        kx_groups: vec![kx_group::X25519, kx_group::SECP256R1],
        ..default_provider()
    })
}

/// Returns the process-wide default provider of rustls.
///
/// # Panics
/// When the program has installed none, and the features of rustls do not name exactly one.
#[cfg(not(feature = "ring"))]
#[must_use]
#[allow(deprecated)] // Nothing else falls back to the provider that the features name.
pub fn provider() -> Arc<CryptoProvider> {
    ClientConfig::builder().crypto_provider().clone()
}

/// Returns fresh random bytes from the operating system. Hash keys are drawn once for each thread,
/// so processes that are forked or restored from one memory snapshot would choose the same ids.
#[must_use]
pub fn os_entropy() -> [u8; 32] {
    let mut bytes = [0; 32];
    let filled = provider().secure_random.fill(&mut bytes);
    filled.map_or_else(|_| hash_key_entropy(), |()| bytes)
}

/// Checks that key and certificate belong together and that the identity's own authorities accept
/// them, as a client and as a server.
pub(crate) fn check(identity: &Identity) -> Result<(), Error> {
    let verifier = PeerVerifier::new(identity, identity.admission.clone(), &provider())?;
    verifier.check_chain(&identity.chain)?;
    Settings::new(identity, provider()).map(|_| ())
}

impl Settings {
    /// Creates settings that present `identity` and accept the peers its authorities and cluster
    /// allow.
    ///
    /// # Errors
    /// When certificate, key and authorities do not match.
    pub fn new(identity: &Identity, provider: Arc<CryptoProvider>) -> Result<Self, Error> {
        Settings::restricted(identity, provider, None)
    }

    /// Like [`new`](Self::new), but also reads and applies `[identity]` of `quorate.toml` in
    /// `home`.
    pub(crate) fn restricted(
        identity: &Identity,
        provider: Arc<CryptoProvider>,
        home: Option<Arc<Path>>,
    ) -> Result<Self, Error> {
        let table = home.as_deref().map(config::identity_table).transpose();
        let table = table.map_err(|error| Error::General(error.to_string()))?;
        let (table, admission) = (table.unwrap_or_default(), identity.admission.clone());
        let home_file = table.rules();
        let admission = admission.restricted(table);
        let verifier = Arc::new(PeerVerifier::new(identity, admission, &provider)?);
        let versions = &[&rustls::version::TLS13];
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_auth_cert(identity.chain.clone(), identity.key.clone_key())?;
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(identity.chain.clone(), identity.key.clone_key())?;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok(Settings {
            client: Arc::new(client),
            server: Arc::new(server),
            verifier,
            provider,
            source: identity.source.clone(),
            home,
            home_file,
            validity: identity
                .chain
                .iter()
                .filter_map(|certificate| certificate::validity(certificate))
                .min_by_key(|(_, until)| *until),
        })
    }

    /// Creates settings for a new identity, with the same provider and home directory.
    ///
    /// Fails if a file whose restrictions are in force has no `[identity]` now. A full disk or an
    /// unfinished copy can leave such a file, and it must not admit a revoked certificate.
    pub(crate) fn renewed(&self, identity: &Identity) -> Result<Settings, Error> {
        let renewed = Settings::restricted(identity, self.provider.clone(), self.home.clone())?;
        let is_lost = |old, new| (old, new) == (FileRules::Restricted, FileRules::Missing);
        // An identity from another directory needs no file if the home has an `[identity]`.
        let directory = |it: &Settings| it.source.as_ref().map(|it| it.directory.clone());
        let needs_file =
            directory(self) == directory(&renewed) || renewed.home_file == FileRules::Missing;
        if is_lost(self.home_file, renewed.home_file)
            || needs_file && is_lost(self.verifier.admission.file, identity.admission.file)
        {
            return Err(Error::General(format!(
                "{} is missing or has no [identity], so its restrictions stay in force; to lift \
                 them, write a file with an empty [identity]",
                config::CONFIG_FILE
            )));
        }
        Ok(renewed)
    }

    /// Whether these are the very same settings, and no later ones.
    pub(crate) fn is_same(&self, other: &Settings) -> bool {
        Arc::ptr_eq(&self.verifier, &other.verifier)
    }

    /// Whether a peer that was accepted before would be accepted now.
    pub(crate) fn recheck(&self, chain: &[CertificateDer<'static>]) -> Result<(), Error> {
        self.verifier.check_chain(chain)
    }

    /// Whether `identity.allow_only` lets a holder connect.
    pub(crate) fn allows(&self, holder: &Holder) -> bool {
        self.verifier.admission.allows(holder)
    }

    /// See [`Admission::withheld_by`](crate::identity::Admission::withheld_by).
    pub(crate) fn withheld_by(&self, kind: Kind, right: Right) -> Option<&'static str> {
        self.verifier.admission.withheld_by(kind, right)
    }

    /// The time until this node's certificate chain expires; zero if it has expired.
    pub(crate) fn validity_left(&self) -> Option<Duration> {
        let now = DefaultTimeProvider.current_time()?;
        let (_, until) = self.validity?;
        Some(Duration::from_secs(until.saturating_sub(now.as_secs())))
    }

    /// The same, once the certificate is due for renewal: in its last quarter, and for at most 30
    /// days. Tools that renew short-lived certificates do so earlier.
    pub(crate) fn expires_soon(&self) -> Option<Duration> {
        let (from, until) = self.validity?;
        let soon = (until.saturating_sub(from) / 4).min(30 * 24 * 3600);
        self.validity_left().filter(|left| left.as_secs() <= soon)
    }

    /// Starts a session for an outgoing connection.
    ///
    /// # Errors
    /// When the provider has no randomness.
    pub fn client(&self) -> Result<Session, Error> {
        // The name is never sent nor compared: the verifier checks the Quorate name instead.
        let name = ServerName::try_from("peer.quorate")
            .map_err(|_| Error::General("the placeholder name is malformed".into()))?;
        let connection = UnbufferedClientConnection::new(self.client.clone(), name)?;
        Ok(Session::new(Side::Client(connection)))
    }

    /// Starts a session for an incoming connection.
    ///
    /// # Errors
    /// When the provider has no randomness.
    pub fn server(&self) -> Result<Session, Error> {
        let connection = UnbufferedServerConnection::new(self.server.clone())?;
        Ok(Session::new(Side::Server(connection)))
    }
}

impl Session {
    fn new(side: Side) -> Session {
        Session {
            side,
            early: Vec::new(),
            retained: 0,
            is_peer_closed: false,
            end: None,
        }
    }

    /// Advances the handshake with the received bytes (none on the first call), and appends the
    /// bytes to send to `out`. After an error, `out` holds the alert to send. Returns how many
    /// bytes it consumed; pass the rest again when more have arrived.
    ///
    /// # Errors
    /// The TLS error, when either side rejects the other or the peer violates the protocol.
    pub fn handshake(
        &mut self,
        received: &mut [u8],
        out: &mut WriteBuffer,
    ) -> Result<(usize, Phase), Error> {
        let mut early = std::mem::take(&mut self.early);
        let taken = self.process(received, &WriteOp::Nothing, out, &mut |plain| {
            early.extend_from_slice(plain);
        });
        self.early = early;
        taken
    }

    /// Decrypts received bytes in place and passes the plain text to `deliver`. Returns how many
    /// bytes it consumed; pass the rest again when more have arrived.
    ///
    /// # Errors
    /// The TLS error, when either side rejects the other or the peer violates the protocol.
    pub fn open(
        &mut self,
        received: &mut [u8],
        out: &mut WriteBuffer,
        mut deliver: impl FnMut(&[u8]),
    ) -> Result<(usize, Phase), Error> {
        if !self.early.is_empty() {
            deliver(&std::mem::take(&mut self.early));
        }
        self.process(received, &WriteOp::Nothing, out, &mut deliver)
    }

    /// Encrypts `plain` and appends the records to `out`. The handshake must be complete.
    ///
    /// # Errors
    /// When the handshake is not complete, or the session has failed or is closed.
    pub fn seal(&mut self, plain: &[u8], out: &mut WriteBuffer) -> Result<(), Error> {
        self.write(&WriteOp::Seal(plain), out)
    }

    /// Appends the closing alert.
    ///
    /// # Errors
    /// When the handshake is not complete, or the session has failed or is closed.
    pub fn close(&mut self, out: &mut WriteBuffer) -> Result<(), Error> {
        self.write(&WriteOp::Close, out)
    }

    /// The other end's certificates, its own first, once the handshake is complete.
    #[must_use]
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        let chain = match &self.side {
            Side::Client(connection) => connection.peer_certificates(),
            Side::Server(connection) => connection.peer_certificates(),
        };
        chain.unwrap_or_default()
    }

    fn write(&mut self, operation: &WriteOp<'_>, out: &mut WriteBuffer) -> Result<(), Error> {
        match self.process(&mut [], operation, out, &mut |_nothing| {})? {
            (_, Phase::Handshaking) => Err(Error::HandshakeNotComplete),
            (_, Phase::Open | Phase::PeerClosed) => Ok(()),
        }
    }

    /// Runs rustls until it needs bytes or has performed `operation`.
    fn process(
        &mut self,
        received: &mut [u8],
        operation: &WriteOp<'_>,
        out: &mut WriteBuffer,
        deliver: &mut dyn FnMut(&[u8]),
    ) -> Result<(usize, Phase), Error> {
        if let Some(error) = &self.end {
            return Err(error.clone());
        }
        let new = received.get(self.retained..).unwrap_or_default();
        let whole = whole_records_len(new).map(|len| self.retained + len);
        let mut taken = 0;
        let phase = loop {
            let unread = &mut received[taken..];
            let (discard, step) = self.side.step(unread, operation, out, deliver);
            taken += discard;
            match step {
                StepResult::Again => {}
                StepResult::PeerClosed => self.is_peer_closed = true,
                StepResult::Stop(phase) => break phase,
                StepResult::Failed(error) => {
                    self.fail(&error, &mut received[taken..], out);
                    return Err(error);
                }
            }
        };
        self.retained = whole.unwrap_or(0).saturating_sub(taken);
        let problem = if whole.is_none() {
            // After an offer of early data, rustls retains empty records, and tries to decrypt all
            // of them again in each call.
            Some("an empty record")
        } else if phase == Phase::Open && !self.is_peer_closed && self.retained > 0 {
            // rustls retains a record that holds a fragment of a handshake message, even an empty
            // fragment. It then keeps an offset into `received`, and would panic in `write`, which
            // passes no bytes. After the handshake no honest peer splits such a message.
            Some("part of a handshake message after the handshake")
        } else if self.retained > RETAINED_MAX {
            Some("the records of a handshake message are too long")
        } else {
            None
        };
        if let Some(problem) = problem {
            return Err(self.end.insert(Error::General(problem.into())).clone());
        }
        if matches!(operation, WriteOp::Close) {
            self.end = Some(Error::General("the session is closed".into()));
        }
        let is_over = self.is_peer_closed;
        Ok((taken, if is_over { Phase::PeerClosed } else { phase }))
    }

    /// Ends the session and appends the alert for the peer. It calls rustls only while output is
    /// pending, because rustls must not see the offending bytes again.
    fn fail(&mut self, error: &Error, unread: &mut [u8], out: &mut WriteBuffer) {
        self.end = Some(error.clone());
        let mut taken = 0;
        while self.side.has_output() {
            let rest = &mut unread[taken..];
            let (discard, step) = self
                .side
                .step(rest, &WriteOp::Nothing, out, &mut |_late| {});
            taken += discard;
            if !matches!(step, StepResult::Again) {
                break;
            }
        }
    }
}

/// The length of the complete TLS records that `bytes` begin with; `None` if one of them is empty,
/// which TLS 1.3 rules out (RFC 8446 §5.1, §5.2).
fn whole_records_len(bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes;
    while let Some((&[_, _, _, high, low], body)) = rest.split_first_chunk()
        && let Some(next) = body.get(usize::from(u16::from_be_bytes([high, low]))..)
    {
        if next.len() == body.len() {
            return None;
        }
        rest = next;
    }
    Some(bytes.len() - rest.len())
}

impl Side {
    fn step(
        &mut self,
        unread: &mut [u8],
        operation: &WriteOp<'_>,
        out: &mut WriteBuffer,
        deliver: &mut dyn FnMut(&[u8]),
    ) -> (usize, StepResult) {
        match self {
            Side::Client(c) => advance(c.process_tls_records(unread), operation, out, deliver),
            Side::Server(s) => advance(s.process_tls_records(unread), operation, out, deliver),
        }
    }

    fn has_output(&self) -> bool {
        match self {
            Side::Client(connection) => connection.wants_write(),
            Side::Server(connection) => connection.wants_write(),
        }
    }
}

enum StepResult {
    Again,
    PeerClosed,
    Stop(Phase),
    Failed(Error),
}

fn advance<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    operation: &WriteOp<'_>,
    out: &mut WriteBuffer,
    deliver: &mut dyn FnMut(&[u8]),
) -> (usize, StepResult) {
    let mut discard = status.discard;
    let state = match status.state {
        Ok(state) => state,
        Err(error) => return (discard, StepResult::Failed(error)),
    };
    let step = match state {
        ConnectionState::ReadTraffic(mut traffic) => loop {
            match traffic.next_record() {
                Some(Ok(record)) => {
                    discard += record.discard;
                    deliver(record.payload);
                }
                Some(Err(error)) => break StepResult::Failed(error),
                None => break StepResult::Again,
            }
        },
        ConnectionState::EncodeTlsData(mut data) => {
            match append(out, RECORD_PLAIN, |room| {
                data.encode(room).map_err(encode_needs)
            }) {
                Ok(()) => StepResult::Again,
                Err(error) => StepResult::Failed(error),
            }
        }
        ConnectionState::TransmitTlsData(data) => {
            // The bytes are in `out`, which the caller sends before anything newer.
            data.done();
            StepResult::Again
        }
        ConnectionState::PeerClosed => StepResult::PeerClosed,
        ConnectionState::Closed => StepResult::Stop(Phase::PeerClosed),
        ConnectionState::BlockedHandshake => StepResult::Stop(Phase::Handshaking),
        ConnectionState::WriteTraffic(traffic) => match perform(traffic, operation, out) {
            Ok(()) => StepResult::Stop(Phase::Open),
            Err(error) => StepResult::Failed(error),
        },
        // Early data is off, and a state of a later version cannot be acted on.
        ConnectionState::ReadEarlyData(_) | _ => {
            StepResult::Failed(Error::General("unexpected TLS state".into()))
        }
    };
    (discard, step)
}

fn perform<Data>(
    mut traffic: WriteTraffic<'_, Data>,
    operation: &WriteOp<'_>,
    out: &mut WriteBuffer,
) -> Result<(), Error> {
    match operation {
        WriteOp::Nothing => Ok(()),
        WriteOp::Seal(plain) => {
            let records = plain.len() / RECORD_PLAIN + 1;
            append(out, plain.len() + records * RECORD_OVERHEAD, |room| {
                traffic.encrypt(plain, room).map_err(encrypt_needs)
            })
        }
        WriteOp::Close => append(out, RECORD_OVERHEAD, |room| {
            traffic.queue_close_notify(room).map_err(encrypt_needs)
        }),
    }
}

/// Lets `write` fill fresh room at the end of `out`; grows once if it asks for more.
fn append(
    out: &mut WriteBuffer,
    room: usize,
    mut write: impl FnMut(&mut [u8]) -> Result<usize, Needs>,
) -> Result<(), Error> {
    let mut room = room;
    loop {
        match write(out.room(room)) {
            Ok(written) => {
                out.commit(written);
                return Ok(());
            }
            Err(Needs::Room(needed)) if needed > room => room = needed,
            Err(Needs::Room(_) | Needs::NewKeys) => return Err(Error::EncryptError),
        }
    }
}

enum Needs {
    Room(usize),
    NewKeys,
}

fn encode_needs(error: EncodeError) -> Needs {
    match error {
        EncodeError::InsufficientSize(size) => Needs::Room(size.required_size),
        EncodeError::AlreadyEncoded => Needs::NewKeys,
    }
}

fn encrypt_needs(error: EncryptError) -> Needs {
    match error {
        EncryptError::InsufficientSize(size) => Needs::Room(size.required_size),
        EncryptError::EncryptExhausted => Needs::NewKeys,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::*;

    type Issuer = CertifiedIssuer<'static, KeyPair>;

    fn issuer() -> Issuer {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("signed")
    }

    fn identity(issuer: &Issuer, name: &str) -> Identity {
        let key = KeyPair::generate().expect("a key");
        let params = CertificateParams::new([name.to_owned()]).expect("a name");
        let certificate = params.signed_by(&key, issuer).expect("signed");
        let (ca, chain, key) = (issuer.pem(), certificate.pem(), key.serialize_pem());
        let identity = Identity::from_pem(ca.as_bytes(), chain.as_bytes(), key.as_bytes());
        identity.expect("in order")
    }

    fn settings(issuer: &Issuer, name: &str) -> Settings {
        Settings::new(&identity(issuer, name), provider()).expect("usable")
    }

    #[test]
    fn renewed_identity_keeps_the_restrictions_of_the_configuration_file() {
        let identity = identity(&issuer(), "n1.test.quorate");
        let home = tempfile::tempdir().expect("a directory");
        let clients_may = |rights: &str| {
            let text = format!("[identity]\nclients_may = [{rights}]");
            std::fs::write(home.path().join(config::CONFIG_FILE), text).expect("written");
        };
        let withheld = |settings: &Settings| {
            let rights = [Right::Read, Right::Send];
            rights.map(|right| settings.withheld_by(Kind::Client, right).is_some())
        };
        clients_may("\"read\"");
        let settings = Settings::restricted(&identity, provider(), Some(home.path().into()));
        let settings = settings.expect("usable");
        assert_eq!(withheld(&settings), [false, true]);
        let renewed = settings.renewed(&identity).expect("usable");
        assert_eq!(withheld(&renewed), [false, true]);
        clients_may("");
        let renewed = renewed.renewed(&identity).expect("usable");
        assert_eq!(withheld(&renewed), [true, true], "the file is read anew");
    }

    #[test]
    fn missing_or_empty_configuration_file_lifts_no_restriction() {
        let identity = identity(&issuer(), "n1.test.quorate");
        let home = tempfile::tempdir().expect("a directory");
        let file = home.path().join(config::CONFIG_FILE);
        let write = |text: &str| std::fs::write(&file, text).expect("written");
        for key in [
            "revoke = ['0a']",
            "allow_only = ['n1']",
            "operators_may = []",
            "clients_may = []",
        ] {
            write(&format!("[identity]\n{key}"));
            let settings = Settings::restricted(&identity, provider(), Some(home.path().into()));
            let settings = settings.expect("usable");
            std::fs::remove_file(&file).expect("it exists");
            assert!(settings.renewed(&identity).is_err(), "{key}");
            for rest in ["\n", "voters = [1]\n"] {
                write(rest);
                assert!(settings.renewed(&identity).is_err(), "{key}");
            }
            write("[identity]");
            let lifted = settings.renewed(&identity).expect("it is meant");
            std::fs::remove_file(&file).expect("it exists");
            assert!(lifted.renewed(&identity).is_ok(), "nothing is at stake");
        }
    }

    #[test]
    fn one_configuration_file_does_not_hide_the_loss_of_the_other() {
        let mut identity = identity(&issuer(), "n1.test.quorate");
        let home = tempfile::tempdir().expect("a directory");
        let file = home.path().join(config::CONFIG_FILE);
        std::fs::write(&file, "[identity]\nrevoke = ['0a']").expect("written");
        identity.admission.file = FileRules::Restricted;
        let settings = Settings::restricted(&identity, provider(), Some(home.path().into()));
        let settings = settings.expect("usable");
        identity.admission.file = FileRules::Missing;
        assert!(settings.renewed(&identity).is_err());
        identity.source = Source::of(&home.path().join("new")).ok();
        assert!(settings.renewed(&identity).is_ok(), "another directory");
        identity.admission.file = FileRules::Unrestricted;
        assert!(settings.renewed(&identity).is_ok());
        std::fs::remove_file(&file).expect("it exists");
        assert!(settings.renewed(&identity).is_err());
    }

    /// A session and the bytes it has not taken yet.
    struct Party {
        session: Session,
        unread: Vec<u8>,
        out: WriteBuffer,
    }

    impl Party {
        fn new(session: Result<Session, Error>) -> Party {
            Party {
                session: session.expect("a session"),
                unread: Vec::new(),
                out: WriteBuffer::default(),
            }
        }

        fn shake(&mut self, bytes: &[u8]) -> Result<Phase, Error> {
            self.unread.extend_from_slice(bytes);
            let (taken, phase) = self.session.handshake(&mut self.unread, &mut self.out)?;
            self.unread.drain(..taken);
            Ok(phase)
        }

        fn open(&mut self, bytes: &[u8]) -> (Vec<u8>, Result<Phase, Error>) {
            self.unread.extend_from_slice(bytes);
            let mut plain = Vec::new();
            let (unread, out) = (&mut self.unread, &mut self.out);
            let opened = self
                .session
                .open(unread, out, |part| plain.extend_from_slice(part));
            let phase = opened.map(|(taken, phase)| {
                self.unread.drain(..taken);
                phase
            });
            (plain, phase)
        }

        fn seal(&mut self, plain: &[u8]) -> Result<(), Error> {
            self.session.seal(plain, &mut self.out)
        }

        /// Takes the bytes that it wants to send.
        fn take_output(&mut self) -> Vec<u8> {
            let bytes = self.out.bytes().to_vec();
            self.out.clear();
            bytes
        }
    }

    /// Hands every byte over in pieces of `piece`, until both sides are open or one failed.
    fn shake(
        client: &mut Party,
        server: &mut Party,
        piece: usize,
    ) -> (Result<Phase, Error>, Result<Phase, Error>) {
        let feed = |party: &mut Party, bytes: &[u8]| {
            let mut phase = party.shake(&[]);
            for part in bytes.chunks(piece) {
                if phase.is_ok() {
                    phase = party.shake(part);
                }
            }
            phase
        };
        let mut to_client = Vec::new();
        loop {
            let here = feed(client, &to_client);
            let there = feed(server, &client.take_output());
            to_client = server.take_output();
            let is_over = here.is_err() || there.is_err();
            if is_over || (here == Ok(Phase::Open) && there == Ok(Phase::Open)) {
                return (here, there);
            }
        }
    }

    fn pair(piece: usize) -> (Party, Party) {
        let issuer = issuer();
        let mut client = Party::new(settings(&issuer, "n1.test.quorate").client());
        let mut server = Party::new(settings(&issuer, "n2.test.quorate").server());
        assert_eq!(
            shake(&mut client, &mut server, piece),
            (Ok(Phase::Open), Ok(Phase::Open))
        );
        (client, server)
    }

    #[test]
    fn keys_are_exchanged_by_x25519_and_only_another_provider_needs_a_retry() {
        use rustls::HandshakeKind::{Full, FullWithHelloRetryRequest};
        let mut other = CryptoProvider::clone(&provider());
        let p384 = rustls::crypto::ring::kx_group::SECP384R1;
        other.kx_groups.insert(0, p384);
        let issuer = issuer();
        for (provider, kind) in [
            (provider(), Full),
            (other.into(), FullWithHelloRetryRequest),
        ] {
            let dialer = Settings::new(&identity(&issuer, "n1.test.quorate"), provider);
            let mut client = Party::new(dialer.expect("usable").client());
            let mut server = Party::new(settings(&issuer, "n2.test.quorate").server());
            let phases = shake(&mut client, &mut server, 7);
            assert_eq!(phases, (Ok(Phase::Open), Ok(Phase::Open)));
            let Side::Client(client) = client.session.side else {
                unreachable!("it has dialed")
            };
            let group = client.negotiated_key_exchange_group().map(|it| it.name());
            assert_eq!(group, Some(rustls::NamedGroup::X25519));
            assert_eq!(client.handshake_kind(), Some(kind));
        }
    }

    #[test]
    fn handshake_and_data_survive_any_fragmentation() {
        for piece in [1, 7, 1000, usize::MAX] {
            let (mut client, mut server) = pair(piece);
            let plain: Vec<u8> = (0..100_000_u32)
                .map(|number| number.to_le_bytes()[0])
                .collect();
            client.seal(&plain).expect("open");
            let mut heard = Vec::new();
            for part in client.take_output().chunks(piece) {
                let (some, phase) = server.open(part);
                assert_eq!(phase, Ok(Phase::Open));
                heard.extend(some);
                // Sealing between two halves of a record disturbs neither direction.
                server.seal(b".").expect("open");
            }
            assert!(heard == plain, "pieces of {piece}");
        }
    }

    /// With AES-GCM, a connection renews its keys after 2^24 records. Here it does so after 20.
    #[test]
    fn data_survives_key_updates_in_any_fragmentation() {
        let mut provider = (*provider()).clone();
        let usual = provider.cipher_suites[0].tls13().expect("TLS 1.3");
        let common = rustls::crypto::CipherSuiteCommon {
            confidentiality_limit: 20,
            ..usual.common
        };
        let suite = Box::leak(Box::new(rustls::Tls13CipherSuite { common, ..*usual }));
        provider.cipher_suites = vec![rustls::SupportedCipherSuite::Tls13(suite)];
        let (issuer, provider) = (issuer(), Arc::new(provider));
        let settings =
            |name| Settings::new(&identity(&issuer, name), provider.clone()).expect("usable");
        for piece in [1, 7, 30, usize::MAX] {
            let mut sender = Party::new(settings("n1.test.quorate").client());
            let mut receiver = Party::new(settings("n2.test.quorate").server());
            assert_eq!(shake(&mut sender, &mut receiver, piece).0, Ok(Phase::Open));
            let mut lengths = std::collections::BTreeSet::new();
            for number in 0..100 {
                sender.seal(&[number]).expect("open");
                let wire = sender.take_output();
                lengths.insert(wire.len());
                let parts = wire.chunks(piece).flat_map(|part| receiver.open(part).0);
                assert_eq!(Vec::from_iter(parts), [number], "pieces of {piece}");
                std::mem::swap(&mut sender, &mut receiver);
            }
            assert!(lengths.len() > 1, "no key update was sent");
        }
    }

    #[test]
    fn peer_certificate_names_the_other_node() {
        let (client, server) = pair(usize::MAX);
        let name = |party: &Party| {
            let certificate = &party.session.peer_certificates()[0];
            crate::holder::subject_of(certificate)
                .expect("ours")
                .holder
                .to_string()
        };
        assert_eq!([name(&client), name(&server)], ["n2", "n1"]);
    }

    #[test]
    fn failed_session_sends_one_alert_and_rejects_further_calls() {
        let (mut client, mut server) = pair(usize::MAX);
        client.seal(b"hello").expect("open");
        let mut wire = client.take_output();
        let last = wire.len() - 1;
        wire[last] ^= 1;
        let (forged, failed) = server.open(&wire);
        assert_eq!((forged, failed), (vec![], Err(Error::DecryptError)));
        let alert = server.take_output();
        assert!(!alert.is_empty());
        assert!(server.seal(b"more").is_err());
        assert!(server.open(&wire).1.is_err());
        assert!(server.session.close(&mut server.out).is_err() && server.take_output().is_empty());
        assert_matches!(client.open(&alert), (_, Err(Error::AlertReceived(_))));
    }

    #[test]
    fn long_certificate_chain_is_refused_by_client_and_server() {
        let issuer = issuer();
        let ours = settings(&issuer, "n1.test.quorate");
        for (intermediates, is_accepted) in [(4, true), (5, false)] {
            let mut identity = identity(&issuer, "n2.test.quorate");
            identity
                .chain
                .resize(1 + intermediates, issuer.der().clone());
            let theirs = Settings::new(&identity, provider()).expect("usable");
            let (mut client, mut server) = (Party::new(theirs.client()), Party::new(ours.server()));
            assert_eq!(shake(&mut client, &mut server, 1000).1.is_ok(), is_accepted);
            let (mut client, mut server) = (Party::new(ours.client()), Party::new(theirs.server()));
            assert_eq!(shake(&mut client, &mut server, 1000).0.is_ok(), is_accepted);
        }
    }

    #[test]
    fn refusal_quotes_little_of_a_certificate() {
        let problem = rustls::CertificateError::InvalidPurposeContext {
            required: rustls::ExtendedKeyPurpose::ClientAuth,
            presented: vec![rustls::ExtendedKeyPurpose::Other(vec![127; 60_000])],
        };
        let refusal = crate::peer_refusal::PeerRefusal::of_tls(&problem.into());
        assert!(refusal.to_string().len() < 400);
    }

    #[test]
    fn records_of_an_incomplete_handshake_message_are_bounded() {
        let mut server = Party::new(settings(&issuer(), "n2.test.quorate").server());
        // A ClientHello of 65 535 bytes begins, and continues with one byte in each record.
        let header = [22, 3, 1, 0, 4, 1, 0, 0xFF, 0xFF];
        assert_eq!(server.shake(&header), Ok(Phase::Handshaking));
        let records = [22, 3, 1, 0, 1, 0].repeat(20_000);
        assert_eq!(server.shake(&records), Ok(Phase::Handshaking));
        assert!(server.shake(&records).is_err());
    }

    #[test]
    fn empty_records_after_an_offer_of_early_data_fail_the_session() {
        let settings = settings(&issuer(), "n2.test.quorate");
        let mut client = Party::new(settings.client());
        client.shake(&[]).expect("in order");
        let mut hello = client.take_output();
        // The extensions follow the random bytes, the session id, the suites and the compression.
        let suites = 44 + usize::from(hello[43]);
        let extensions = suites + 2 + usize::from(hello[suites + 1]) + 2;
        let early_data = [0, 42, 0, 0];
        hello.extend(early_data);
        for at in [3, 7, extensions] {
            let len = u16::from_be_bytes([hello[at], hello[at + 1]]) + 4;
            hello[at..at + 2].copy_from_slice(&len.to_be_bytes());
        }
        let mut server = Party::new(settings.server());
        assert_eq!(server.shake(&hello), Ok(Phase::Handshaking));
        assert!(server.shake(&[23, 3, 3, 0, 0].repeat(100)).is_err());
    }

    #[test]
    fn part_of_a_handshake_message_after_the_handshake_fails_the_session() {
        for is_in_last_flight in [false, true] {
            let issuer = issuer();
            let mut hostile = settings(&issuer, "n2.test.quorate");
            let config = Arc::make_mut(&mut hostile.server);
            config.max_fragment_size = Some(32);
            config.send_tls13_tickets = 1;
            config.session_storage = rustls::server::ServerSessionMemoryCache::new(4);
            let mut client = Party::new(settings(&issuer, "n1.test.quorate").client());
            let mut server = Party::new(hostile.server());
            client.shake(&[]).expect("in order");
            server.shake(&client.take_output()).expect("in order");
            assert_eq!(client.shake(&server.take_output()), Ok(Phase::Open));
            assert_eq!(server.shake(&client.take_output()), Ok(Phase::Open));
            let ticket = server.take_output();
            let (first, rest) = ticket.split_at(5 + usize::from(ticket[4]));
            assert!(!rest.is_empty(), "the ticket takes several records");
            let phase = match is_in_last_flight {
                true => client.shake(first),
                false => client.open(first).1,
            };
            assert!(client.seal(b"no panic").is_err() && phase.is_err());
        }
    }

    #[test]
    fn empty_handshake_record_before_data_fails_the_session() {
        use rustls::crypto::cipher::{OutboundChunks, OutboundPlainMessage};
        use rustls::{ConnectionTrafficSecrets as Secrets, ContentType, ProtocolVersion};

        let issuer = issuer();
        let mut hostile = settings(&issuer, "n2.test.quorate");
        Arc::make_mut(&mut hostile.server).enable_secret_extraction = true;
        let mut client = Party::new(settings(&issuer, "n1.test.quorate").client());
        let mut server = Party::new(hostile.server());
        let phases = shake(&mut client, &mut server, usize::MAX);
        assert_eq!(phases, (Ok(Phase::Open), Ok(Phase::Open)));

        let Side::Server(connection) = server.session.side else {
            unreachable!("it has accepted");
        };
        let suite = connection.negotiated_cipher_suite().expect("negotiated");
        let (secrets, _) = connection.dangerous_into_kernel_connection().expect("open");
        let (
            first,
            Secrets::Aes128Gcm { key, iv }
            | Secrets::Aes256Gcm { key, iv }
            | Secrets::Chacha20Poly1305 { key, iv },
        ) = secrets.tx
        else {
            unreachable!("TLS 1.3 has no other cipher");
        };
        let mut encrypter = suite.tls13().expect("TLS 1.3").aead_alg.encrypter(key, iv);
        let plain: [(_, &[u8]); 2] = [
            (ContentType::Handshake, b""),
            (ContentType::ApplicationData, b"some data"),
        ];
        let mut records = Vec::new();
        for (number, (typ, bytes)) in (first..).zip(plain) {
            let message = OutboundPlainMessage {
                typ,
                version: ProtocolVersion::TLSv1_2,
                payload: OutboundChunks::Single(bytes),
            };
            records.extend(encrypter.encrypt(message, number).expect("short").encode());
        }
        let (_, phase) = client.open(&records);
        assert!(client.seal(b"no panic").is_err() && phase.is_err());
    }

    #[test]
    fn a_close_ends_one_direction_for_the_peer() {
        let (mut client, mut server) = pair(usize::MAX);
        client.seal(b"last words").expect("open");
        client.session.close(&mut client.out).expect("open");
        assert_eq!(
            server.open(&client.take_output()),
            (b"last words".to_vec(), Ok(Phase::PeerClosed))
        );
    }

    #[test]
    fn another_cluster_is_refused_by_either_side() {
        let issuer = issuer();
        let ours = settings(&issuer, "n1.test.quorate");
        let theirs = settings(&issuer, "n2.elsewhere.quorate");
        let (mut client, mut server) = (Party::new(ours.client()), Party::new(theirs.server()));
        let (here, _) = shake(&mut client, &mut server, usize::MAX);
        let refusal = here.expect_err("refused");
        assert_matches!(
            crate::PeerRefusal::of_tls(&refusal),
            crate::PeerRefusal::WrongCluster { .. }
        );
    }
}
