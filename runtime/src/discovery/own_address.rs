//! Recognises this node's own addresses among its seeds.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Whether `address` leads to a node that listens on `listens_on`. A wildcard listener is reachable
/// at every address of its machine.
pub(crate) fn is_own(listens_on: SocketAddr, address: SocketAddr) -> bool {
    let is_everywhere = listens_on.ip().is_unspecified() && listens_on.port() == address.port();
    listens_on == address || is_everywhere && is_of_this_host(address).unwrap_or(false)
}

/// Whether `address` is local: then the system chooses it as the source address, too. Nothing is
/// sent. A successful bind would prove nothing, because some machines can bind any address.
fn is_of_this_host(address: SocketAddr) -> io::Result<bool> {
    if address.ip().is_loopback() {
        return Ok(true);
    }
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(address)?;
    Ok(socket.local_addr()?.ip() == address.ip())
}
