//! etcd, as Debian ships it, over gRPC by `tonic`. Its three messages are encoded by hand, to avoid
//! a dependency on `protoc`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures_lite::future::{Boxed, or};
use http::uri::PathAndQuery;
use tokio::runtime::Runtime;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Request, Status};

use super::load::{self, Kind, Load, Outcome, key, value};
use super::processes::{Processes, free_port};
use super::{Fault, NODES, Store, certificates};

/// The cluster and its clients.
pub struct Etcd {
    processes: Processes,
    runtime: Runtime,
    /// Balances requests over all nodes.
    all: Channel,
    /// One channel per node.
    each: Vec<Channel>,
}

/// The retry interval under load. It is long enough that no request is repeated.
const LOAD_PAUSE: Duration = Duration::from_secs(2);
/// A client may notice a new leader this much too late, which would count as a part of the gap.
const FAILOVER_PAUSE: Duration = Duration::from_millis(50);

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";

/// A codec that passes bytes through unchanged.
#[derive(Clone, Copy)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(bytes.copy_to_bytes(bytes.remaining())))
    }
}

/// Appends `value` as the length-delimited protobuf field `number`.
fn field(number: u8, value: &str, out: &mut Vec<u8>) {
    out.push(number << 3 | 2);
    let mut len = value.len();
    while len > 0x7f {
        out.push(u8::try_from(len & 0x7f).expect("seven bits") | 0x80);
        len >>= 7;
    }
    out.push(u8::try_from(len).expect("seven bits"));
    out.extend_from_slice(value.as_bytes());
}

/// Returns the top-level varint field `wanted` of a protobuf message.
fn number(mut bytes: &[u8], wanted: u64) -> Option<u64> {
    let varint = |bytes: &mut &[u8]| {
        let (mut value, mut shift) = (0_u64, 0);
        loop {
            let byte = bytes.first().copied()?;
            *bytes = &bytes[1..];
            value |= u64::from(byte & 0x7f) << shift;
            shift += 7;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
    };
    while !bytes.is_empty() {
        let head = varint(&mut bytes)?;
        let value = varint(&mut bytes)?;
        match head & 7 {
            0 if head >> 3 == wanted => return Some(value),
            0 => {}
            _ => bytes = bytes.get(usize::try_from(value).ok()?..)?,
        }
    }
    None
}

async fn call(channel: Channel, path: &'static str, body: Vec<u8>) -> Option<Bytes> {
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.ok()?;
    let request = Request::new(Bytes::from(body));
    let reply = grpc
        .unary(request, PathAndQuery::from_static(path), Raw)
        .await;
    Some(reply.ok()?.into_inner())
}

fn program() -> PathBuf {
    std::env::var_os("ETCD").map_or_else(|| "etcd".into(), PathBuf::from)
}

impl Etcd {
    /// Starts the cluster. Returns `None` if the etcd program is not found.
    pub fn start(directory: &Path) -> Option<Etcd> {
        let version = Command::new(program())
            .arg("--version")
            .stdout(Stdio::null())
            .status();
        version.ok()?;
        let homes: Vec<PathBuf> = (1..=NODES)
            .map(|it| directory.join(format!("n{it}")))
            .collect();
        let names = || vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let all: Vec<_> = homes.iter().map(|home| (home.as_path(), names())).collect();
        certificates::write(&all);
        let url = |_: &PathBuf| format!("https://127.0.0.1:{}", free_port());
        let endpoints: Vec<String> = homes.iter().map(url).collect();
        let peers: Vec<String> = homes.iter().map(url).collect();
        let file = |name: &str| std::fs::read(homes[0].join(name)).expect("written");
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(file("ca.pem")))
            .identity(Identity::from_pem(file("node.pem"), file("node.key")));
        let clients = endpoints.clone();
        let processes = Processes::start(move |node| {
            let at = usize::try_from(node - 1).expect("small");
            command(&homes[at], node, (&clients[at], &peers))
        });
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime");
        let endpoint = |url: &String| {
            let endpoint = Endpoint::from_shared(url.clone()).expect("an address");
            endpoint.tls_config(tls.clone()).expect("certificates")
        };
        let entered = runtime.enter();
        let all = Channel::balance_list(endpoints.iter().map(endpoint));
        let each = endpoints
            .iter()
            .map(|url| endpoint(url).connect_lazy())
            .collect();
        runtime.block_on(operate(all.clone(), LOAD_PAUSE, Kind::Write, 0, 0));
        drop(entered);
        Some(Etcd {
            processes,
            runtime,
            all,
            each,
        })
    }

    /// The node that reports itself as the leader.
    async fn leader(&self) -> u64 {
        loop {
            for (node, channel) in (1..).zip(&self.each) {
                let status = call(channel.clone(), STATUS, Vec::new()).await;
                let Some(status) = status else { continue };
                // The response header is shorter than 128 bytes and holds the node's member id.
                let header = status
                    .get(2..2 + usize::from(status[1]))
                    .unwrap_or_default();
                let leader = number(&status, 4);
                if leader.is_some() && leader == number(header, 2) {
                    return node;
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn command(home: &Path, node: u64, (client, peers): (&str, &[String])) -> Command {
    let at = usize::try_from(node - 1).expect("small");
    let all = (1..)
        .zip(peers)
        .map(|(node, peer)| format!("n{node}={peer}"));
    let mut command = Command::new(program());
    command.current_dir(home).stdin(Stdio::null());
    command.stdout(Stdio::null()).stderr(Stdio::null());
    command.args(["--client-cert-auth", "--peer-client-cert-auth"]);
    command.args(["--log-level=error", "--data-dir=data"]);
    for (option, value) in [
        ("name", format!("n{node}")),
        ("listen-client-urls", client.to_owned()),
        ("advertise-client-urls", client.to_owned()),
        ("listen-peer-urls", peers[at].clone()),
        ("initial-advertise-peer-urls", peers[at].clone()),
        ("initial-cluster", all.collect::<Vec<_>>().join(",")),
        ("trusted-ca-file", "ca.pem".into()),
        ("cert-file", "node.pem".into()),
        ("key-file", "node.key".into()),
        ("peer-trusted-ca-file", "ca.pem".into()),
        ("peer-cert-file", "node.pem".into()),
        ("peer-key-file", "node.key".into()),
    ] {
        command.arg(format!("--{option}={value}"));
    }
    command
}

/// Begins another attempt after each `pause`, because followers forward writes to a dead leader
/// until they detect it. Earlier attempts continue, so a slow cluster still answers.
async fn operate(channel: Channel, pause: Duration, kind: Kind, id: u64, number: u64) {
    let (mut body, path) = (Vec::new(), if kind == Kind::Write { PUT } else { RANGE });
    field(1, &key(id), &mut body);
    if kind == Kind::Write {
        field(2, &value(number), &mut body);
    }
    let attempt = async {
        loop {
            match call(channel.clone(), path, body.clone()).await {
                Some(reply) => break assert!(kind == Kind::Write || reply.len() > 256),
                None => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let later = async {
        tokio::time::sleep(pause).await;
        again(channel.clone(), pause, kind, id, number).await;
    };
    or(attempt, later).await;
}

fn again(channel: Channel, pause: Duration, kind: Kind, id: u64, number: u64) -> Boxed<()> {
    Box::pin(operate(channel, pause, kind, id, number))
}

impl Store for Etcd {
    fn run_load(&mut self, load: &Load) -> Outcome {
        // Our client talks to the leader, too.
        let leader = usize::try_from(self.runtime.block_on(self.leader())).expect("small");
        let (client, processes) = (self.each[leader - 1].clone(), self.processes.clone());
        let client = move |kind, id, number| operate(client.clone(), LOAD_PAUSE, kind, id, number);
        self.runtime
            .block_on(load::run(load, || processes.processor(), client))
    }

    fn lose_leader(&mut self, fault: Fault) -> Duration {
        let leader = self.runtime.block_on(self.leader());
        let (client, processes) = (self.all.clone(), self.processes.clone());
        let kill = move || fault(&processes, leader);
        let client =
            move |kind, id, number| operate(client.clone(), FAILOVER_PAUSE, kind, id, number);
        let gap = load::longest_gap(kill, Duration::from_secs(5), client);
        let gap = self.runtime.block_on(gap);
        self.processes.spawn(leader);
        std::thread::sleep(Duration::from_secs(2));
        gap
    }
}
