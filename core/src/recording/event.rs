//! The bytes of an event: a tag, then what the event holds.
//!
//! Addresses have an encoding of their own, since serde's drops the scope of a link-local IPv6
//! address, and a replayed dial would go to another address. Inside messages they keep the codec's
//! encoding, in which they arrived.

use alloc::vec::Vec;
use core::net::{SocketAddr, SocketAddrV4, SocketAddrV6};

use serde::{Deserialize, Serialize};

use crate::id::{Peer, Ticket};
use crate::node::{Arrival, Command, Event};
use crate::wire::Message;
use crate::wire::codec::{self, DecodeError};

// The numbers are frozen; a retired one is never given out again.
const TICK: u8 = 0;
const LINK_UP: u8 = 1;
const LINK_DOWN: u8 = 2;
const DIAL_FAILED: u8 = 3;
const RECEIVED: u8 = 4;
const PERSISTED: u8 = 5;
const DISK_STALLED: u8 = 6;
const COMMAND: u8 = 7;
const JOIN: u8 = 8;
const ADD_NODE: u8 = 9;
const DISCOVERED: u8 = 10;

/// A socket address that keeps the flow and the scope of IPv6.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Address {
    V4([u8; 4], u16),
    /// The address, the port, the flow and the scope.
    V6([u8; 16], u16, u32, u32),
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Address {
        match address {
            SocketAddr::V4(v4) => Address::V4(v4.ip().octets(), v4.port()),
            SocketAddr::V6(v6) => {
                Address::V6(v6.ip().octets(), v6.port(), v6.flowinfo(), v6.scope_id())
            }
        }
    }
}

impl From<Address> for SocketAddr {
    fn from(address: Address) -> SocketAddr {
        match address {
            Address::V4(ip, port) => SocketAddrV4::new(ip.into(), port).into(),
            Address::V6(ip, port, flow, scope) => {
                SocketAddrV6::new(ip.into(), port, flow, scope).into()
            }
        }
    }
}

/// Converts socket addresses to [`Address`]es, or back.
fn convert<A: Copy, B: From<A>>(addresses: &[A]) -> Vec<B> {
    addresses.iter().copied().map(B::from).collect()
}

/// Appends the bytes of an event.
pub(super) fn encode(event: &Event, bytes: &mut Vec<u8>) {
    match event {
        Event::Tick => bytes.push(TICK),
        Event::LinkUp(Arrival {
            link,
            peer,
            process,
            address,
            dialed,
            relay,
        }) => {
            let remote = (peer, process, Address::from(*address));
            codec::encode(&(LINK_UP, link, remote, dialed, relay), bytes);
        }
        Event::LinkDown { link } => codec::encode(&(LINK_DOWN, link), bytes),
        Event::DialFailed {
            address,
            is_refused,
        } => codec::encode(&(DIAL_FAILED, Address::from(*address), is_refused), bytes),
        Event::Received { link, message } => {
            // The code is known once the message is encoded.
            codec::encode(&(RECEIVED, link, 0_u8), bytes);
            let code = bytes.len() - 1;
            bytes[code] = message.encode(bytes);
        }
        Event::Persisted(lsn) => codec::encode(&(PERSISTED, lsn), bytes),
        Event::DiskStalled => bytes.push(DISK_STALLED),
        Event::Command { ticket, command } => encode_command(*ticket, command, bytes),
    }
}

/// Commands that hold addresses have tags of their own.
fn encode_command(ticket: Ticket, command: &Command, bytes: &mut Vec<u8>) {
    if let Command::Join { seeds } = command {
        codec::encode(&(JOIN, ticket, convert::<_, Address>(seeds)), bytes);
    } else if let Command::AddNode { node, address } = command {
        codec::encode(&(ADD_NODE, ticket, node, Address::from(*address)), bytes);
    } else if let Command::Discovered { source, addresses } = command {
        let addresses: Vec<Address> = convert(addresses);
        codec::encode(&(DISCOVERED, ticket, source, addresses), bytes);
    } else {
        codec::encode(&(COMMAND, ticket, command), bytes);
    }
}

/// Reads exactly one event.
pub(super) fn decode(bytes: &[u8]) -> Result<Event, DecodeError> {
    let (tag, rest) = bytes.split_first().ok_or(DecodeError::Malformed)?;
    match *tag {
        TICK => codec::decode(rest).map(|()| Event::Tick),
        LINK_UP => {
            let (link, remote, dialed, relay) = codec::decode(rest)?;
            let (peer, process, address): (Peer, u64, Address) = remote;
            Ok(Event::LinkUp(Arrival {
                link,
                peer,
                process,
                address: address.into(),
                dialed,
                relay,
            }))
        }
        LINK_DOWN => codec::decode(rest).map(|link| Event::LinkDown { link }),
        DIAL_FAILED => {
            let (address, is_refused): (Address, _) = codec::decode(rest)?;
            Ok(Event::DialFailed {
                address: address.into(),
                is_refused,
            })
        }
        RECEIVED => {
            let ((link, code), body) = codec::borrow_first(rest).ok_or(DecodeError::Malformed)?;
            Message::decode(code, body).map(|message| Event::Received { link, message })
        }
        PERSISTED => codec::decode(rest).map(Event::Persisted),
        DISK_STALLED => codec::decode(rest).map(|()| Event::DiskStalled),
        tag => {
            decode_command(tag, rest).map(|(ticket, command)| Event::Command { ticket, command })
        }
    }
}

fn decode_command(tag: u8, bytes: &[u8]) -> Result<(Ticket, Command), DecodeError> {
    match tag {
        COMMAND => codec::decode(bytes),
        JOIN => {
            let (ticket, seeds): (_, Vec<Address>) = codec::decode(bytes)?;
            let seeds = convert(&seeds);
            Ok((ticket, Command::Join { seeds }))
        }
        ADD_NODE => {
            let (ticket, node, address): (_, _, Address) = codec::decode(bytes)?;
            let address = address.into();
            Ok((ticket, Command::AddNode { node, address }))
        }
        DISCOVERED => {
            let (ticket, source, addresses): (_, _, Vec<Address>) = codec::decode(bytes)?;
            let addresses = convert(&addresses);
            Ok((ticket, Command::Discovered { source, addresses }))
        }
        code => Err(DecodeError::UnknownType { code }),
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;
    use alloc::vec;

    use super::*;
    use crate::health::Relay;
    use crate::id::{
        ClientId, Epoch, Incarnation, LinkId, LogIndex, Lsn, MachineName, NodeId, RequestId,
        RoleName, Term, Zone,
    };
    use crate::level::LevelRange;
    use crate::membership::{self, State, Update};
    use crate::payload::Payload;
    use crate::raft::{self, Entry};
    use crate::seed::{Seed, Stream};
    use crate::{balance, control, gossip};

    const VARIANTS: usize = 8;

    /// A new event breaks the build here, and fails the test below until a sample has it.
    fn variant(event: &Event) -> usize {
        match event {
            Event::Tick => 0,
            Event::LinkUp(_) => 1,
            Event::LinkDown { .. } => 2,
            Event::DialFailed { .. } => 3,
            Event::Received { .. } => 4,
            Event::Persisted(_) => 5,
            Event::DiskStalled => 6,
            Event::Command { .. } => 7,
        }
    }

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn received(message: Message) -> Event {
        let link = LinkId(u64::MAX);
        Event::Received { link, message }
    }

    fn messages() -> Vec<Event> {
        let update = Update {
            node: NodeId(7),
            incarnation: Incarnation::of_boot(3),
            state: State::Suspect,
            address: address("[2001:db8::7]:7000"),
            zone: Some(Zone::new("eu-1a").unwrap()),
            is_witness: true,
            levels: LevelRange::FIRST,
            evidence: Some(membership::Evidence::of(NodeId(2))),
        };
        let entry = Entry {
            term: Term(4),
            index: LogIndex(9),
            data: Payload::copy_from(b"entry"),
            voters: None,
        };
        let append = raft::Append {
            term: Term(5),
            round: 6,
            prev_index: LogIndex(8),
            prev_term: Term(4),
            commit: LogIndex(7),
            entries: vec![entry],
        };
        let answer = control::Answer {
            client: ClientId(1),
            request: RequestId(2),
            epoch: Epoch(0),
            index: LogIndex(3),
            outcome: Ok(control::Effect::NoOp),
        };
        let spread = membership::Gossip {
            updates: vec![update],
        };
        vec![
            received(Message::Membership(membership::Message::Gossip(spread))),
            received(Message::Raft(raft::Message::Append(append))),
            received(Message::Control(control::Message::Answer(answer))),
            received(Message::Gossip(gossip::Message::Digest(gossip::Digest {
                root: 9,
            }))),
        ]
    }

    fn commands() -> Vec<Event> {
        let write = control::Command::Write {
            role: RoleName::new("primary").unwrap(),
            epoch: Epoch(3),
            key: "k".into(),
            value: Payload::copy_from(&[0, 255]),
        };
        let seeds = vec![address("10.0.0.1:1"), address("[fe80::1%3]:2")];
        [
            Command::Join {
                seeds: seeds.clone(),
            },
            Command::Leave,
            Command::Propose {
                request: Some((ClientId(1), RequestId(2))),
                command: write,
            },
            Command::Propose {
                request: None,
                command: control::Command::Barrier,
            },
            Command::Members,
            Command::Status,
            Command::Role {
                role: RoleName::new("primary").unwrap(),
            },
            Command::Read { key: String::new() },
            Command::ConfirmRead,
            Command::MachineSaved {
                machine: MachineName::new("catalog").unwrap(),
                index: LogIndex(9),
                part: Payload::copy_from(b"state"),
                is_last: true,
            },
            Command::SetState {
                key: "load".into(),
                value: Payload::copy_from(b"high"),
            },
            Command::DeleteState { key: "load".into() },
            Command::Offer(balance::Change::Capacity(50)),
            Command::Discovered {
                source: 3,
                addresses: seeds.clone(),
            },
            Command::AddNode {
                node: NodeId(9),
                address: address("[fe80::1%3]:2"),
            },
            Command::ReadState {
                of: Some(NodeId(3)),
                prefix: "tables/".into(),
            },
        ]
        .into_iter()
        .map(|command| Event::Command {
            ticket: Ticket(11),
            command,
        })
        .collect()
    }

    fn samples() -> Vec<Event> {
        let peer = Peer {
            node: NodeId(2),
            boot: 5,
        };
        let up = |address, dialed| {
            Event::LinkUp(Arrival {
                link: LinkId(3),
                peer,
                process: 6,
                address,
                dialed,
                relay: (!dialed).then_some(Relay {
                    node: NodeId(4),
                    is_detour: true,
                }),
            })
        };
        let mut samples = vec![
            Event::Tick,
            up(address("127.0.0.1:7000"), true),
            up(address("[fe80::1%7]:65535"), false),
            Event::LinkDown { link: LinkId(3) },
            Event::DialFailed {
                address: address("[::1]:1"),
                is_refused: true,
            },
            Event::Persisted(Lsn(9)),
            Event::DiskStalled,
        ];
        samples.extend(messages());
        samples.extend(commands());
        samples
    }

    #[test]
    fn every_event_is_read_from_exactly_its_bytes() {
        let mut seen = [false; VARIANTS];
        for event in samples() {
            seen[variant(&event)] = true;
            let mut bytes = Vec::new();
            encode(&event, &mut bytes);
            assert_eq!(decode(&bytes), Ok(event.clone()));
            for len in 0..bytes.len() {
                assert!(decode(&bytes[..len]).is_err(), "{event:?} cut to {len}");
            }
            bytes.push(0);
            assert!(decode(&bytes).is_err(), "{event:?} with one byte more");
        }
        assert_eq!(seen, [true; VARIANTS], "a sample for each");
    }

    #[test]
    fn the_scope_of_an_address_is_kept() {
        let v6 = SocketAddrV6::new([0xfe80, 0, 0, 0, 0, 0, 0, 1].into(), 7, 5, 3);
        let mut bytes = Vec::new();
        let failed = Event::DialFailed {
            address: v6.into(),
            is_refused: false,
        };
        encode(&failed, &mut bytes);
        let Ok(Event::DialFailed { address: read, .. }) = decode(&bytes) else {
            panic!("not what was written");
        };
        let SocketAddr::V6(read) = read else {
            panic!("not what was written");
        };
        assert_eq!((read.flowinfo(), read.scope_id()), (5, 3));
    }

    #[test]
    fn random_bytes_never_panic() {
        let mut random = Seed::from_number(12).stream(Stream::Plan);
        let mut accepted = 0;
        for _ in 0..100_000 {
            let mut bytes = vec![0; random.index(64)];
            for byte in &mut bytes {
                let bound = if random.chance(800) { 9 } else { 256 };
                *byte = u8::try_from(random.below(bound)).unwrap();
            }
            accepted += usize::from(decode(&bytes).is_ok());
        }
        assert!(accepted > 0, "some random bytes are events");
    }
}
