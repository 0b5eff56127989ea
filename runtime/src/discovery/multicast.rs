//! Announcing this node on the LAN, and dialling announced nodes that are not members.
//!
//! * I1: an announcement leads to nothing but a dial of the host that sent it, with mutual TLS.
//! * I2: a cluster dials at most once per announcement: only its live member with the lowest id
//!   dials, and not again before the next announcement. A node that knows no other member is its
//!   own cluster.
//! * I3: a flood of forged announcements costs at most [`DIALS_MAX`] refused dials per announcement
//!   interval.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use quorate_core::id::NodeId;
use quorate_core::seed::Random;
use socket2::{Domain, Protocol, Socket, Type};

use super::announcement::Announcement;
use super::sources::Multicast;
use crate::link::connecting;
use crate::node_context::NodeContext;
use crate::runtime::Runtime;
use crate::yielding::yield_now;

/// The maximum dials per announcement interval, in total and to one host.
const DIALS_MAX: usize = 16;
const DIALS_PER_HOST_MAX: usize = 4;
/// Longer than any announcement.
const BUFFER: usize = 512;
/// The pause before a socket that failed is opened again.
const REOPEN: Duration = Duration::from_secs(10);

/// Hosts dialled since the last announcement of our own.
#[derive(Debug, Default)]
struct Dials(Vec<IpAddr>);

impl Dials {
    /// Counts a dial to `host`, or returns false if that would exceed a limit.
    fn take(&mut self, host: IpAddr) -> bool {
        let own = self.0.iter().filter(|dialled| **dialled == host).count();
        let may = self.0.len() < DIALS_MAX && own < DIALS_PER_HOST_MAX;
        if may {
            self.0.push(host);
        }
        may
    }
}

enum Woken {
    Datagram(io::Result<(usize, SocketAddr)>),
    Due,
}

/// Announces and listens until the node stops.
pub(super) async fn run<S: Runtime>(
    context: Arc<NodeContext<S>>,
    settings: Multicast,
    mut random: Random,
    port: u16,
) {
    loop {
        let Err(error) = serve(&context, &settings, &mut random, port).await else {
            return;
        };
        let (node, group) = (context.name.node, settings.group);
        tracing::warn!(%node, %group, %error, "multicast failed");
        if !context.tasks.pause(REOPEN).await {
            return;
        }
    }
}

async fn serve<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    settings: &Multicast,
    random: &mut Random,
    port: u16,
) -> io::Result<()> {
    let open = || {
        let socket = open(settings)?;
        io::Result::Ok((socket.try_clone()?, context.runtime.datagrams(socket)?))
    };
    let (mut options, mut socket) = open()?;
    let ours = Announcement {
        node: context.name.node,
        cluster: context.name.cluster.clone(),
        port,
    };
    let bytes = ours.encode();
    let interval = settings.interval;
    let (mut dials, mut buffer) = (Dials::default(), [0; BUFFER]);
    let mut due = context.runtime.now();
    loop {
        // Anybody on the network can keep this socket full.
        yield_now::<S>().await;
        let received = async {
            let received = context.runtime.receive_from(&socket, &mut buffer).await;
            Woken::Datagram(received)
        };
        let is_due = async {
            // Even an expired sleep yields once, and a full socket would then always win.
            if context.runtime.now() < due {
                context.runtime.sleep_until(due).await;
            }
            Woken::Due
        };
        match context.tasks.until_stopped(or(is_due, received)).await {
            None => return Ok(()),
            Some(Woken::Due) => {
                // A new socket would miss the announcements that wait in this one.
                if !is_in_group(&options, settings) {
                    (options, socket) = open()?;
                }
                context
                    .runtime
                    .send_to(&socket, &bytes, settings.group)
                    .await?;
                due = context.runtime.now() + random.span(interval / 2, interval * 3 / 2);
                dials = Dials::default();
            }
            // Windows reports a datagram that exceeds the buffer as the error `WSAEMSGSIZE`.
            Some(Woken::Datagram(Err(error)))
                if cfg!(windows) && error.raw_os_error() == Some(10040) => {}
            Some(Woken::Datagram(received)) => {
                let (length, from) = received?;
                let theirs = Announcement::decode(&buffer[..length]);
                let theirs = theirs.filter(|it| it.cluster == ours.cluster && it.node != ours.node);
                if let Some(theirs) = theirs
                    && is_ours_to_dial(context, theirs.node)
                    && dials.take(from.ip())
                {
                    let address = SocketAddr::new(from.ip(), theirs.port);
                    let dial = connecting::dial(context.clone(), address, Some(theirs.node), false);
                    context.tasks.spawn(dial);
                }
            }
        }
    }
}

/// Whether `node` is not a member, and this node is the one to dial it.
fn is_ours_to_dial<S: Runtime>(context: &NodeContext<S>, node: NodeId) -> bool {
    let is_first = context.published.view().is_none_or(|view| {
        let mut live = view.members.iter().filter(|it| it.state.is_live());
        live.all(|member| context.name.node <= member.node && member.node != node)
    });
    is_first && context.directory.connected(node).is_none()
}

/// Whether the socket is in the group on the interface that `settings` select now. It joined when
/// it was opened, and that interface may since have been replaced or lost its route.
fn is_in_group(socket: &UdpSocket, settings: &Multicast) -> bool {
    let IpAddr::V4(group) = settings.group.ip() else {
        return false;
    };
    let interface = settings.interface.unwrap_or(Ipv4Addr::UNSPECIFIED);
    let joined = socket.join_multicast_v4(&group, &interface);
    joined.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// A socket of the group; several nodes of one host may share the port.
fn open(settings: &Multicast) -> io::Result<UdpSocket> {
    let SocketAddr::V4(group) = settings.group else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    let interface = settings.interface.unwrap_or(Ipv4Addr::UNSPECIFIED);
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_reuse_address(true)?;
    #[cfg(unix)]
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    // Bound to the group, it receives nothing else. But macOS cannot send from such a socket.
    let bound = if cfg!(target_os = "linux") {
        *group.ip()
    } else {
        Ipv4Addr::UNSPECIFIED
    };
    socket.bind(&SocketAddr::from((bound, group.port())).into())?;
    socket.join_multicast_v4(group.ip(), &interface)?;
    if settings.interface.is_some() {
        socket.set_multicast_if_v4(&interface)?;
    }
    // Two nodes of one host receive each other's announcements, and no router forwards them.
    socket.set_multicast_loop_v4(true)?;
    socket.set_multicast_ttl_v4(1)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dials_of_a_flood_are_bounded_and_leave_room_for_other_hosts() {
        let mut dials = Dials::default();
        let mut dialled = |last| {
            let host = [10, 0, 0, last].into();
            (0..1000).filter(|_| dials.take(host)).count()
        };
        assert_eq!([1, 2, 3, 4, 5].map(&mut dialled), [4, 4, 4, 4, 0]);
    }
}
