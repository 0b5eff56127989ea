//! Connections that a third node forwards, for two nodes that cannot reach each other.
//!
//! The caller connects to the relay, names the node it wants, and then speaks with that node as
//! over any other connection: mutual TLS, hello, frames. The relay moves bytes that it can neither
//! read nor forge.
//!
//! ```text
//! n3 ──"QRLY" 0 n1, TLS…──▶ n2 ──"QRLY" 1 n2, TLS…──▶ n1
//! ```
//!
//! These 13 bytes come before the first TLS record, which begins with another byte. They are a hint
//! and protect nothing: only the certificate identifies the other end.
//!
//! A relay cannot authenticate the caller, so it relies on addresses:
//!
//! * I1: it forwards from a host where a live member has authenticated, and ends the connection
//!   when that is no longer so. A removed node loses its relayed connections, unless a live member
//!   shares its host.
//! * I2: it forwards only to a host where the target has authenticated. Otherwise a member could
//!   announce the address of any service and send bytes to it.
//! * I3: it forwards at most [`RELAYED_MAX`] connections, and [`RELAYED_PER_ROUTE_MAX`] from one
//!   host to one node. At the target they count against the relay's address, which needs room for
//!   the relay's own connections.
//!
//! A relay accepts no such connection while it leaves the cluster. While it drains, it forwards
//! only for nodes that have no direct route.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_lite::future::{or, try_zip};
use quorate_core::health::Relay;
use quorate_core::id::NodeId;
use quorate_core::transport::Config;

use super::connection_task::Socket;
use super::read_buffer::ReadBuffer;
use crate::node_context::NodeContext;
use crate::runtime::{Reader, Runtime, Writer};
use crate::sync::Mutex;

/// Connections that a node forwards at a time.
const RELAYED_MAX: usize = 64;
/// With this many it accepts no more detours, to keep room for nodes without a direct route.
const DETOURS_MAX: usize = 48;
/// Connections that it forwards from one host to one node.
const RELAYED_PER_ROUTE_MAX: usize = 8;
/// The first bytes of a preamble. No TLS record starts with them.
const MAGIC: &[u8; 4] = b"QRLY";
const LEN: usize = MAGIC.len() + 1 + 8;
/// Bytes that are moved at once.
const CHUNK: usize = 64 * 1024;

/// What precedes the TLS handshake of a connection with a relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Preamble {
    /// From the caller to the relay: forward this to that node.
    Forward {
        /// The destination.
        to: NodeId,
        /// See [`Relay::is_detour`].
        is_detour: bool,
    },
    /// From the relay to that node: this connection is relayed for another node.
    Forwarded(Relay),
}

impl Preamble {
    pub(super) fn encode(self) -> [u8; LEN] {
        let (kind, node) = match self {
            Preamble::Forward { to, is_detour } => (u8::from(is_detour) << 1, to),
            Preamble::Forwarded(relay) => (1 | u8::from(relay.is_detour) << 1, relay.node),
        };
        let mut bytes = [0; LEN];
        bytes[..4].copy_from_slice(MAGIC);
        bytes[4] = kind;
        bytes[5..].copy_from_slice(&node.0.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8; LEN]) -> Option<Preamble> {
        let (magic, [kind, node @ ..]) = bytes.split_first_chunk::<4>()? else {
            return None;
        };
        let node = NodeId(u64::from_le_bytes(node.try_into().ok()?));
        let is_detour = kind & 2 != 0;
        match (magic == MAGIC, kind) {
            (true, 0 | 2) => Some(Preamble::Forward {
                to: node,
                is_detour,
            }),
            (true, 1 | 3) => Some(Preamble::Forwarded(Relay { node, is_detour })),
            (_, _) => None,
        }
    }
}

/// Waits for the first bytes of an accepted connection, and takes the preamble off them if there is
/// one.
pub(super) async fn read_preamble(
    reader: &mut impl Reader,
    read_buffer: &mut ReadBuffer,
) -> io::Result<Option<Preamble>> {
    loop {
        let bytes = read_buffer.bytes();
        if !bytes.is_empty() && bytes[0] != MAGIC[0] {
            return Ok(None);
        }
        if let Some(first) = bytes.first_chunk::<LEN>() {
            let preamble = Preamble::decode(first).ok_or(io::ErrorKind::InvalidData)?;
            read_buffer.consume(LEN);
            return Ok(Some(preamble));
        }
        match reader.read(read_buffer.room()).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => read_buffer.commit(count),
        }
    }
}

/// The caller's host and the target of a forwarded connection.
type Route = (IpAddr, NodeId);

/// Counts one connection, for as long as it is forwarded (I3).
struct Relayed<'a>(&'a Mutex<Vec<Route>>, Route);

impl<'a> Relayed<'a> {
    fn count(all: &'a Mutex<Vec<Route>>, route: Route, is_detour: bool) -> Option<Relayed<'a>> {
        let limit = if is_detour { DETOURS_MAX } else { RELAYED_MAX };
        let mut routes = all.lock();
        let same = routes.iter().filter(|it| **it == route).count();
        (routes.len() < limit && same < RELAYED_PER_ROUTE_MAX).then(|| {
            routes.push(route);
            Relayed(all, route)
        })
    }
}

impl Drop for Relayed<'_> {
    fn drop(&mut self) {
        let mut routes = self.0.lock();
        if let Some(at) = routes.iter().position(|it| *it == self.1) {
            routes.swap_remove(at);
        }
    }
}

/// The address of the target, if it is a live member and the caller's host has a live member (I1).
fn target_of<S: Runtime>(context: &NodeContext<S>, (from, to): Route) -> Option<SocketAddr> {
    let view = context.published.view()?;
    let mut live = view.members.iter().filter(|it| it.state.is_live());
    let target = live.clone().find(|it| it.node == to)?;
    let is_member = live.any(|it| context.limiter.is_at(it.node, from));
    is_member.then_some(target.address)
}

/// The address to forward to, if this node takes another connection. The caller checks I2.
pub(super) fn admit<S: Runtime>(
    context: &NodeContext<S>,
    route: Route,
    is_detour: bool,
) -> Option<SocketAddr> {
    let view = context.published.view()?;
    let is_closed = view.is_leaving || is_detour && view.is_draining;
    target_of(context, route).filter(|_| !is_closed)
}

/// Forwards a connection to a member until both of its ends have closed it.
pub(super) async fn forward<S: Runtime>(
    context: &NodeContext<S>,
    (from, to): Route,
    is_detour: bool,
    target: SocketAddr,
    mut caller: Socket<S>,
) {
    let node = context.name.node;
    let Some(_relayed) = Relayed::count(&context.relayed, (from, to), is_detour) else {
        return tracing::debug!(%node, %from, %to, "a connection was not forwarded: too many");
    };
    let limit = context.transport.hello_timeout;
    let connecting = context
        .runtime
        .within(limit, context.runtime.connect(target));
    let Some(Some(Ok(stream))) = context.tasks.until_stopped(connecting).await else {
        return tracing::debug!(%node, %from, %to, "a connection was not forwarded: no answer");
    };
    tracing::debug!(%node, %from, %to, "forwards a connection");
    let mut callee = Socket::new(context, stream);
    let there = async {
        let preamble = Preamble::Forwarded(Relay { node, is_detour }).encode();
        callee.writer.write_all(&preamble).await?;
        callee.writer.write_all(caller.read_buffer.bytes()).await?;
        copy(context, &mut caller.reader, &mut callee.writer).await
    };
    let back = copy(context, &mut callee.reader, &mut caller.writer);
    let revoked = async {
        while target_of(context, (from, to)).is_some() {
            context.runtime.sleep(context.transport.idle_timeout).await;
        }
        Err(io::ErrorKind::PermissionDenied.into())
    };
    // Both directions end by themselves: a socket that is closed with unread bytes resets the
    // connection, and the last bytes in flight are lost.
    let forwarded = or(try_zip(there, back), revoked);
    let _ended = context.tasks.until_stopped(forwarded).await;
}

async fn copy<S: Runtime>(
    context: &NodeContext<S>,
    from: &mut impl Reader,
    to: &mut impl Writer,
) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK];
    let silence = silence_max(&context.transport);
    loop {
        let read = context.runtime.within(silence, from.read(&mut chunk)).await;
        match read.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))? {
            0 => return to.shutdown().await,
            count => to.write_all(&chunk[..count]).await?,
        }
    }
}

/// A live endpoint sends keep-alives more often than this. The relay cannot read the pauses that
/// they announce, so it allows for the longest of its own configuration.
fn silence_max(config: &Config) -> Duration {
    let longest = config.keepalive_interval_max;
    config.idle_timeout * 2 + longest.saturating_sub(config.keepalive_interval)
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;

    use super::*;

    /// Gives one byte at a time.
    struct Slow(Vec<u8>);

    impl Reader for Slow {
        async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            if self.0.is_empty() {
                return Ok(0);
            }
            buffer[0] = self.0.remove(0);
            Ok(1)
        }
    }

    fn read(bytes: &[u8]) -> (io::Result<Option<Preamble>>, Vec<u8>) {
        let mut buffer = ReadBuffer::default();
        let read = block_on(read_preamble(&mut Slow(bytes.to_vec()), &mut buffer));
        (read, buffer.bytes().to_vec())
    }

    #[test]
    fn preamble_is_taken_off_and_tls_is_left_alone() {
        let node = NodeId(7);
        for is_detour in [false, true] {
            for preamble in [
                Preamble::Forward {
                    to: node,
                    is_detour,
                },
                Preamble::Forwarded(Relay { node, is_detour }),
            ] {
                let (read, rest) = read(&preamble.encode());
                assert_eq!(read.expect("well formed"), Some(preamble));
                assert!(rest.is_empty(), "{rest:?}");
            }
        }
        let (tls, rest) = read(b"\x16\x03\x01");
        assert_eq!((tls.expect("no preamble"), &rest[..]), (None, &b"\x16"[..]));
        for wrong in [
            &b"QRLY\x04\0\0\0\0\0\0\0\0"[..],
            b"QRLX\0\0\0\0\0\0\0\0\0",
            b"QRL",
            b"",
        ] {
            assert!(read(wrong).0.is_err(), "{}", wrong.escape_ascii());
        }
    }

    #[test]
    fn one_host_gets_few_of_the_connections_to_one_node() {
        let all = Mutex::default();
        let take = |host, node| {
            let route = (IpAddr::from([10, 0, 0, host]), NodeId(node));
            std::iter::from_fn(|| Relayed::count(&all, route, false)).collect::<Vec<_>>()
        };
        let mut taken: Vec<_> = (1..=9).map(|host| take(host, 1)).collect();
        let counts: Vec<usize> = taken.iter().map(Vec::len).collect();
        assert_eq!(counts, [8, 8, 8, 8, 8, 8, 8, 8, 0]);
        taken.remove(0);
        assert_eq!((take(2, 1).len(), take(2, 2).len()), (0, 8));
    }

    #[test]
    fn detours_leave_room_for_nodes_without_a_direct_route() {
        let all = Mutex::default();
        let count =
            |node, is_detour| Relayed::count(&all, ([10, 0, 0, 1].into(), NodeId(node)), is_detour);
        let detours = Vec::from_iter((0..100).filter_map(|node| count(node, true)));
        let needed = Vec::from_iter((0..100).filter_map(|node| count(node, false)));
        assert_eq!((detours.len(), needed.len()), (48, 16));
    }

    #[test]
    fn relay_waits_longer_than_the_longest_pause_between_keepalives() {
        for seconds in [1, 30, 600] {
            let pause = Duration::from_secs(seconds);
            let config = Config {
                keepalive_interval_max: pause,
                ..Config::LAN
            };
            assert!(
                silence_max(&config) > pause + config.idle_timeout,
                "{pause:?}"
            );
        }
    }
}
