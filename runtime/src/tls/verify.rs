//! Peer verification: the certificate must chain to our authorities, be valid now, and have a name
//! in our cluster.
//!
//! Client and server apply the same rule. The node id is checked later, where a specific node is
//! expected.

use std::sync::Arc;

use quorate_core::id::ClusterId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    PeerIncompatible, RootCertStore, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::certificate;
use crate::holder::{Holder, NameProblem, Subject, subject_of};
use crate::identity::{Admission, Identity};

/// The most certificates that may follow the first one in a chain. Verification tries them in every
/// order, so an unknown peer could keep a node busy for a minute with a long chain.
const INTERMEDIATES_MAX: usize = 4;

/// A certificate that our authorities vouch for, but whose name is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NameRefused {
    #[error(transparent)]
    Unnamed(NameProblem),
    #[error("cluster id mismatch (ours \"{ours}\", theirs \"{theirs}\")")]
    Cluster { ours: ClusterId, theirs: ClusterId },
    #[error("{0} is not listed in `identity.allow_only`")]
    NotAllowed(Holder),
    #[error("the certificate of {holder} with serial number {serial} is revoked")]
    Revoked { holder: Holder, serial: String },
}

/// Verifies a peer's certificate chain and name, on both sides of a connection.
#[derive(Debug)]
pub(super) struct PeerVerifier {
    cluster: ClusterId,
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
    pub(super) admission: Admission,
}

impl PeerVerifier {
    pub(super) fn new(
        identity: &Identity,
        admission: Admission,
        provider: &Arc<CryptoProvider>,
    ) -> Result<PeerVerifier, Error> {
        let roots = identity.roots.clone();
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| Error::General(error.to_string()))?;
        Ok(PeerVerifier {
            cluster: identity.subject().cluster.clone(),
            roots,
            clients,
            algorithms: provider.signature_verification_algorithms,
            admission,
        })
    }

    /// Would a peer with our own settings accept this chain, whichever side it is on?
    pub(super) fn check_chain(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let Some((own, intermediates)) = chain.split_first() else {
            return Err(Error::NoCertificatesPresented);
        };
        let now = DefaultTimeProvider
            .current_time()
            .ok_or(Error::FailedToGetCurrentTime)?;
        self.verify_client_cert(own, intermediates, now)?;
        self.verify_as_server(own, intermediates, now)
    }

    fn verify_as_server(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        check_length(intermediates)?;
        let parsed = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        self.verify_name(end_entity)
    }

    fn verify_name(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let serial = certificate::serial(certificate).unwrap_or_default();
        let refused = match subject_of(certificate) {
            Ok(theirs) if theirs.cluster != self.cluster => NameRefused::Cluster {
                ours: self.cluster.clone(),
                theirs: theirs.cluster,
            },
            Ok(Subject { holder, .. }) if !self.admission.allows(&holder) => {
                NameRefused::NotAllowed(holder)
            }
            Ok(Subject { holder, .. }) if self.admission.is_revoked(&serial) => {
                NameRefused::Revoked { holder, serial }
            }
            Ok(_) => return Ok(()),
            Err(problem) => NameRefused::Unnamed(problem),
        };
        Err(CertificateError::Other(OtherError(Arc::new(refused))).into())
    }
}

fn check_length(intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
    if intermediates.len() > INTERMEDIATES_MAX {
        let what = format!("the chain has more than {INTERMEDIATES_MAX} intermediate certificates");
        return Err(Error::General(what));
    }
    Ok(())
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_as_server(end_entity, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        check_length(intermediates)?;
        let verified = self
            .clients
            .verify_client_cert(end_entity, intermediates, now)?;
        self.verify_name(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
