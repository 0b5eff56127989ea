//! Calls by `tarpc`, over its usual transport: length-delimited bincode.

use bytes::Bytes;
use futures_lite::StreamExt;
use rustls::pki_types::ServerName;
use tarpc::context::Context;
use tarpc::server::{BaseChannel, Channel};
use tarpc::tokio_serde::formats::Bincode;
use tarpc::{client, context, serde_transport};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::super::certificates::{Certificates, name};
use super::super::{now_ns, runtime};
use super::run_concurrently;

#[tarpc::service]
pub trait Echo {
    async fn echo(body: Bytes) -> Bytes;
}

#[derive(Clone)]
struct EchoServer;

impl Echo for EchoServer {
    async fn echo(self, _context: Context, body: Bytes) -> Bytes {
        body
    }
}

async fn serve(certificates: &Certificates, address_tx: oneshot::Sender<std::net::SocketAddr>) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
    let address = listener.local_addr().expect("an address");
    address_tx.send(address).expect("the other end waits");
    let (socket, _) = listener.accept().await.expect("a connection");
    socket.set_nodelay(true).expect("a socket");
    let acceptor = TlsAcceptor::from(certificates.nodes[1].server());
    let socket = acceptor.accept(socket).await.expect("TLS");
    let framed = Framed::new(socket, LengthDelimitedCodec::new());
    let transport = serde_transport::new(framed, Bincode::default());
    let requests = BaseChannel::with_defaults(transport).execute(EchoServer.serve());
    let mut requests = std::pin::pin!(requests);
    while let Some(request) = requests.next().await {
        tokio::spawn(request);
    }
}

/// Makes `count` calls, `concurrency` at a time, and returns the latency of each.
pub fn requests(certificates: &Certificates, len: usize, count: u64, concurrency: u64) -> Vec<u64> {
    let (address_tx, address) = oneshot::channel();
    std::thread::scope(|scope| {
        scope.spawn(|| runtime().block_on(serve(certificates, address_tx)));
        runtime().block_on(async {
            let address = address.await.expect("told");
            let socket = TcpStream::connect(address).await.expect("it listens");
            socket.set_nodelay(true).expect("a socket");
            let connector = TlsConnector::from(certificates.nodes[0].client());
            let name = ServerName::try_from(name(2)).expect("a name");
            let socket = connector.connect(name, socket).await.expect("TLS");
            let framed = Framed::new(socket, LengthDelimitedCodec::new());
            let transport = serde_transport::new(framed, Bincode::default());
            let client = EchoClient::new(client::Config::default(), transport).spawn();
            let asking = || {
                let client = client.clone();
                async move {
                    let (body, mut latencies) = (Bytes::from(vec![7; len]), Vec::new());
                    for _ in 0..count / concurrency {
                        let since = now_ns();
                        let reply = client.echo(context::current(), body.clone()).await;
                        assert_eq!(reply.expect("a reply").len(), len);
                        latencies.push(now_ns() - since);
                    }
                    latencies
                }
            };
            run_concurrently(concurrency, asking).await
        })
    })
}
