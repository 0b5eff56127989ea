//! Our certificates as rustls configurations, for quinn, tarpc and rustls itself.

use std::sync::Arc;

use quorate_runtime::tls::provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::super::certificates::NodeCertificate;

/// The ALPN protocol, which QUIC requires.
const PROTOCOL: &[u8] = b"bench";

impl NodeCertificate {
    fn roots(&self) -> Arc<RootCertStore> {
        let mut roots = RootCertStore::empty();
        let ca = CertificateDer::from_pem_slice(self.ca.as_bytes()).expect("in order");
        roots.add(ca).expect("in order");
        Arc::new(roots)
    }

    fn chain(&self) -> Vec<CertificateDer<'static>> {
        vec![CertificateDer::from_pem_slice(self.certificate.as_bytes()).expect("in order")]
    }

    fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::from_pem_slice(self.key.as_bytes()).expect("in order")
    }

    /// The accepting side, which asks for a certificate too.
    pub fn server(&self) -> Arc<ServerConfig> {
        let verifier = WebPkiClientVerifier::builder_with_provider(self.roots(), provider());
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("TLS 1.3")
            .with_client_cert_verifier(verifier.build().expect("an authority"))
            .with_single_cert(self.chain(), self.private_key())
            .expect("in order");
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        Arc::new(config)
    }

    /// The dialling side.
    pub fn client(&self) -> Arc<ClientConfig> {
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("TLS 1.3")
            .with_root_certificates(self.roots())
            .with_client_auth_cert(self.chain(), self.private_key())
            .expect("in order");
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        Arc::new(config)
    }
}
