//! An untrusted client: a plain TLS client that connects to a node with any certificate and any
//! bytes. It blocks; tests run it on a thread of its own.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Instant;

use quorate_runtime::core::time::Time;
use quorate_runtime::core::transport::{Link, Output, Session};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme, StreamOwned,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

use crate::cluster::TIMEOUT;
use crate::pki::Certificates;

/// A TLS connection to a node.
pub struct UntrustedClient {
    stream: StreamOwned<ClientConnection, TcpStream>,
}

impl UntrustedClient {
    /// Connects, presenting `certificates` if given. In TLS 1.3 the client learns that its
    /// certificate was refused only when it reads.
    ///
    /// # Errors
    /// When the connection or the handshake fails.
    pub fn connect(
        address: SocketAddr,
        certificates: Option<&Certificates>,
    ) -> io::Result<UntrustedClient> {
        UntrustedClient::connect_while(address, certificates, || {})
    }

    /// Like [`connect`](Self::connect), but calls `meanwhile` after the node has begun the
    /// handshake and before it has seen the client's certificate.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub fn connect_while(
        address: SocketAddr,
        certificates: Option<&Certificates>,
        meanwhile: impl FnOnce(),
    ) -> io::Result<UntrustedClient> {
        UntrustedClient::over(TcpStream::connect(address)?, certificates, meanwhile)
    }

    /// The same over a socket that is connected already.
    ///
    /// # Errors
    /// When the handshake fails.
    pub fn over(
        mut socket: TcpStream,
        certificates: Option<&Certificates>,
        meanwhile: impl FnOnce(),
    ) -> io::Result<UntrustedClient> {
        let provider = quorate_runtime::tls::provider();
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyServer { provider }));
        let config = match certificates {
            None => builder.with_no_client_auth(),
            Some(certificates) => {
                let chain: Result<Vec<_>, _> =
                    CertificateDer::pem_slice_iter(certificates.certificate.as_bytes()).collect();
                let key = PrivateKeyDer::from_pem_slice(certificates.key.as_bytes());
                builder
                    .with_client_auth_cert(
                        chain.map_err(io::Error::other)?,
                        key.map_err(io::Error::other)?,
                    )
                    .map_err(io::Error::other)?
            }
        };
        let name = ServerName::try_from("untrusted.quorate").map_err(io::Error::other)?;
        let mut connection =
            ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        connection.write_tls(&mut socket)?;
        connection.read_tls(&mut socket)?;
        meanwhile();
        connection.process_new_packets().map_err(io::Error::other)?;
        let mut stream = StreamOwned::new(connection, socket);
        stream.flush()?;
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock)?;
        }
        Ok(UntrustedClient { stream })
    }

    /// Writes and flushes `bytes`.
    ///
    /// # Errors
    /// When the node disconnected.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }

    /// Waits for bytes of the node, and passes them to `link`.
    ///
    /// # Errors
    /// When the node closes the connection.
    pub fn receive(
        &mut self,
        link: &mut Link,
        session: &mut Session,
        sink: &mut impl FnMut(Output<'_>),
    ) -> io::Result<()> {
        let mut received = [0; 4096];
        let len = self.stream.read(&mut received)?;
        if len == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        link.receive(Time::ZERO, &received[..len], session, sink);
        Ok(())
    }

    /// Exchanges hello and resume frames, as a node does, until the link carries the session.
    ///
    /// # Errors
    /// When the node closes the connection.
    pub fn resume(&mut self, link: &mut Link, session: &mut Session) -> io::Result<()> {
        loop {
            let (mut bytes, mut memory) = (Vec::new(), Vec::new());
            while link.transmit(Time::ZERO, session, &mut memory, |it| bytes.extend(it)) > 0 {}
            self.send(&bytes)?;
            if link.carries(session) {
                return Ok(());
            }
            self.receive(link, session, &mut |_| {})?;
            link.admit(Time::ZERO, session, &mut |_| {});
        }
    }

    /// Reads the node's hello, and returns the process number in it.
    ///
    /// # Errors
    /// When the node closes the connection before it sends its hello.
    pub fn process(&mut self, link: &mut Link, session: &mut Session) -> io::Result<u64> {
        loop {
            if let Some(hello) = link.peer() {
                return Ok(hello.process);
            }
            self.receive(link, session, &mut |_| {})?;
        }
    }

    /// Reads until the node disconnects; true if it does within the tests' timeout.
    #[must_use]
    pub fn is_disconnected(&mut self) -> bool {
        let mut received = [0; 4096];
        // The node's keep-alives prevent the timeout of the socket.
        let end = Instant::now() + TIMEOUT;
        while Instant::now() < end {
            match self.stream.read(&mut received) {
                Ok(0) => return true,
                Ok(_) => {}
                Err(error) => {
                    let kind = error.kind();
                    return kind != io::ErrorKind::WouldBlock && kind != io::ErrorKind::TimedOut;
                }
            }
        }
        false
    }
}

/// Accepts any server certificate.
#[derive(Debug)]
struct AcceptAnyServer {
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("only TLS 1.3".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
