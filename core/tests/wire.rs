//! The bytes of version 1, frozen: one file of hex digits per message type and per kind of frame.
//!
//! A mismatch means that nodes of two builds would not understand each other. If that is intended,
//! it needs a new protocol version once this one is released. `QUORATE_BLESS=1` writes the files
//! that are missing.

#![allow(clippy::unwrap_used, reason = "all of it is test code")]

#[path = "wire/samples.rs"]
mod samples;

use std::any::type_name;
use std::fmt::Write as _;
use std::path::PathBuf;

use quorate_core::control::{self, Command, PlacementCommand, SnapshotItem};
use quorate_core::id::{BootstrapId, ClusterId, Epoch, Generation, NodeId, Peer, Ticket};
use quorate_core::payload::Payload;
use quorate_core::sessions::{self, Ask, Holder, Request, SessionId};
use quorate_core::time::Time;
use quorate_core::transport::{Hello, Link, LogOrigin, Outgoing, Priority, Session, VersionRange};
use quorate_core::wire::{DecodeError, MESSAGES, Message, codec};
use quorate_core::{durable, node, raft};
use serde::de::{self, DeserializeOwned, Visitor};
use serde::{Deserializer, Serialize};

use self::samples::{log_commands, messages};

/// Compares `bytes` with the file of that name, or writes the file when blessing.
fn check_golden(name: &str, bytes: &[u8]) {
    let mut hex = String::new();
    for line in bytes.chunks(16) {
        for byte in line {
            write!(hex, "{byte:02x}").unwrap();
        }
        hex.push('\n');
    }
    let file = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("tests/wire/v1/{name}.hex"));
    if std::env::var_os("QUORATE_BLESS").is_some() && !file.exists() {
        std::fs::write(&file, &hex).unwrap();
    }
    let frozen = std::fs::read_to_string(&file)
        .unwrap_or_else(|error| panic!("{name}: {error}; the bytes are now\n{hex}"));
    assert_eq!(frozen, hex, "{name}: the bytes are now\n{hex}");
}

#[test]
fn messages_keep_their_bytes() {
    for (name, code, message) in messages() {
        let mut body = Vec::new();
        assert_eq!(message.encode(&mut body), code, "{name}");
        check_golden(&name, &body);
    }
}

#[test]
fn messages_round_trip_and_wrong_lengths_are_rejected() {
    for (name, code, message) in messages() {
        let mut body = Vec::new();
        message.encode(&mut body);
        assert_eq!(Message::decode(code, &body), Ok(message), "{name}");
        for len in 0..body.len() {
            let cut = Message::decode(code, &body[..len]);
            assert_eq!(cut, Err(DecodeError::Malformed), "{name} cut to {len}");
        }
        body.push(0);
        let trailing = DecodeError::Trailing { len: 1 };
        assert_eq!(Message::decode(code, &body), Err(trailing), "{name}");
    }
}

#[test]
fn session_request_keeps_its_bytes() {
    let (number, since, node) = (Ticket(1), Epoch(2), NodeId(4));
    let peer = Peer { node, boot: 5 };
    let ask = Ask {
        session: SessionId(3),
        holder: Holder { peer, number: 6 },
        request: Request::Save {
            sequence: 7,
            state: Payload::copy_from(b"state"),
            reply: Payload::copy_from(b"reply"),
            may_lag: true,
        },
    };
    let mut body = Vec::new();
    codec::encode(&sessions::Message::Ask { number, since, ask }, &mut body);
    check_golden("sessions-ask", &body);
}

#[test]
fn every_message_has_a_sample() {
    let samples = messages();
    for (code, name) in MESSAGES {
        let has_sample = samples.iter().any(|(_, sampled, _)| sampled == code);
        let advice = "and send it only under a new feature level";
        assert!(has_sample, "add {name} to wire/samples.rs, {advice}");
    }
}

/// Decodes nothing, but notes the variants that an enum's derived `Deserialize` names.
struct VariantNames(&'static [&'static str]);

impl<'de> Deserializer<'de> for &mut VariantNames {
    type Error = de::value::Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.0 = variants;
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("there is no value"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

/// The variants of the enum `T`, in the order of their encoding.
fn variants<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut names = VariantNames(&[]);
    let is_enum = T::deserialize(&mut names).is_err() && !names.0.is_empty();
    assert!(is_enum, "{} names no variants", type_name::<T>());
    names.0
}

/// The variants of the enum `T` that none of `samples` has.
fn unsampled<T: Serialize + DeserializeOwned>(samples: &[&T]) -> Vec<String> {
    let (names, of) = (variants::<T>(), type_name::<T>());
    let has_sample = |position: u32| {
        samples.iter().any(|sample| {
            let mut bytes = Vec::new();
            codec::encode(sample, &mut bytes);
            bytes.starts_with(&position.to_le_bytes())
        })
    };
    let missing = (0..).zip(names).filter(|(at, _)| !has_sample(*at));
    missing.map(|(_, name)| format!("{of}::{name}")).collect()
}

/// The log encodes a variant by its position, so only a frozen sample shows that one has moved.
#[test]
fn every_command_of_the_log_has_a_sample() {
    let samples = log_commands();
    let commands: Vec<&Command> = samples.iter().map(|(_, command)| command).collect();
    let mut missing = unsampled(&commands);
    macro_rules! check_inner_enum {
        ($command:pat => $inner:expr) => {
            let mut inner = Vec::new();
            for command in &commands {
                if let $command = command {
                    inner.push($inner);
                }
            }
            missing.extend(unsampled(&inner));
        };
    }
    check_inner_enum!(Command::Machine(it) => &it.operation);
    check_inner_enum!(Command::SetStrategy(it) => it);
    check_inner_enum!(Command::Transactions(it) => it);
    check_inner_enum!(Command::Sessions(it) => it);
    check_inner_enum!(Command::Placement(it) => it);
    check_inner_enum!(Command::Placement(PlacementCommand::CreateRole(it)) => &it.placement);
    check_inner_enum!(Command::Placement(PlacementCommand::EndRestart { end, .. }) => end);
    assert!(
        missing.is_empty(),
        "add {missing:#?} to wire/samples.rs. Refuse a new command below a new feature level, in \
         `Node::refusal` and in `Node::on_command`"
    );
}

/// Disks, recordings and remote clients encode these by position, too.
#[test]
fn variants_keep_their_positions() {
    let of_host = "add a sample to recording/event.rs, and give the host a method";
    let on_disk = "write it only under a new feature level";
    let enums = [
        ("control::Effect", variants::<control::Effect>(), on_disk),
        ("control::Refused", variants::<control::Refused>(), on_disk),
        ("control::SnapshotItem", variants::<SnapshotItem>(), on_disk),
        ("durable::Record", variants::<durable::Record>(), on_disk),
        ("raft::Record", variants::<raft::Record>(), on_disk),
        ("node::Command", variants::<node::Command>(), of_host),
        ("node::Answer", variants::<node::Answer>(), "test it"),
        ("node::Refusal", variants::<node::Refusal>(), "test it"),
    ];
    let frozen = include_str!("wire/variants.txt");
    for (name, variants, advice) in enums {
        let line = format!("{name}: {}", variants.join(" "));
        assert!(
            frozen.lines().any(|it| it == line),
            "wire/variants.txt has another order than\n{line}\nA new variant goes last; {advice}"
        );
    }
}

#[test]
fn protocol_page_lists_every_message_and_command() {
    let page = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/protocol.md");
    let page = std::fs::read_to_string(page).unwrap();
    for (code, name) in MESSAGES {
        let row = format!("| {code:#04x} | {name} |");
        assert!(page.contains(&row), "no row begins with {row}");
    }
    let (_, log) = page.split_once("## The control log").unwrap();
    let cells = log.lines().filter_map(|row| row.split('|').nth(1));
    let listed: Vec<&str> = cells
        .flat_map(|it| it.split([' ', ',', '(', ')']))
        .collect();
    for name in [variants::<Command>(), variants::<PlacementCommand>()].concat() {
        assert!(listed.contains(&name), "no row begins with {name}");
    }
}

fn hello(node: u64, address: &str) -> Hello {
    Hello {
        versions: VersionRange { min: 1, max: 1 },
        cluster: ClusterId::new("prod-a").unwrap(),
        peer: Peer {
            node: NodeId(node),
            boot: 0x0102_0304,
        },
        process: 0x1112_1314_1516_1718,
        address: address.parse().unwrap(),
        origin: LogOrigin {
            bootstrap_id: address.starts_with('[').then_some(BootstrapId(7)),
            generation: address.starts_with('[').then_some(Generation(9)),
        },
    }
}

/// One end of a connection.
struct End {
    link: Link,
    session: Session,
}

impl End {
    fn new(ours: Hello) -> End {
        let cluster = ours.cluster.clone();
        let config = node::Config::lan(cluster, ours.peer.node, ours.address).transport;
        End {
            link: Link::new(config.clone(), ours, None, Time::ZERO),
            session: Session::new(config),
        }
    }

    fn transmitted(&mut self) -> Vec<u8> {
        let mut wire = Vec::new();
        let (session, mut memory) = (&mut self.session, Vec::new());
        let record = |record: &[u8]| wire.extend_from_slice(record);
        self.link.transmit(Time::ZERO, session, &mut memory, record);
        wire
    }

    /// Feeds received bytes to the link, and returns the number of outputs.
    fn delivered(&mut self, bytes: &[u8]) -> usize {
        let (mut count, now) = (0, Time::ZERO);
        let (link, session) = (&mut self.link, &mut self.session);
        link.receive(now, bytes, session, &mut |_| count += 1);
        link.admit(now, session, &mut |_| count += 1);
        count
    }
}

fn established_pair() -> (End, End) {
    let (mut a, mut b) = (
        End::new(hello(1, "10.0.0.1:7000")),
        End::new(hello(2, "10.0.0.2:7000")),
    );
    let (from_a, from_b) = (a.transmitted(), b.transmitted());
    a.delivered(&from_b);
    b.delivered(&from_a);
    let resume = b.transmitted();
    check_golden("frame-resume", &resume);
    b.delivered(&a.transmitted());
    a.delivered(&resume);
    // Each resumes once more, now that it knows the other's session.
    let (from_a, from_b) = (a.transmitted(), b.transmitted());
    a.delivered(&from_b);
    b.delivered(&from_a);
    (a, b)
}

#[test]
fn hellos_keep_their_bytes_and_are_what_the_codec_would_write() {
    for (name, address) in [("v4", "10.0.0.1:7000"), ("v6", "[2001:db8::1]:65535")] {
        let ours = hello(3, address);
        let frame = End::new(ours.clone()).transmitted();
        check_golden(&format!("frame-hello-{name}"), &frame);
        let limits: (u64, u64, u16) = (64 << 20, 4 << 20, 100);
        assert_eq!(codec::decode(&frame[16..]), Ok((ours.clone(), limits)));
        let mut other = End::new(hello(4, "10.0.0.4:1"));
        assert_eq!(other.delivered(&frame), 1);
        assert_eq!(other.link.peer(), Some(&ours));
    }
}

#[test]
fn frames_keep_their_bytes() {
    let (mut a, mut b) = established_pair();
    let (body, id) = (&b"body"[..], 0x1122_3344_5566_7788);
    let (none, deadline) = (None, Some(Time::from_millis(1500)));
    a.link.submit(Priority::Critical, 0x22, body).unwrap();
    check_sample("node", &mut a, &mut b);
    let message = |deadline| Outgoing::Message { body, deadline };
    let request = |deadline| Outgoing::Request { id, body, deadline };
    let numbered = [
        ("message", Priority::Low, message(none)),
        ("message-deadline", Priority::Low, message(deadline)),
        ("request", Priority::Normal, request(none)),
        ("request-deadline", Priority::Normal, request(deadline)),
        ("reply", Priority::High, Outgoing::Reply { id, body }),
        ("service", Priority::High, Outgoing::Service { body }),
    ];
    // A reply needs a request.
    let asked = request(none);
    b.session.submit(Time::ZERO, Priority::High, asked).unwrap();
    while exchange(&mut a, &mut b) {}
    for (name, priority, outgoing) in numbered {
        a.session.submit(Time::ZERO, priority, outgoing).unwrap();
        check_sample(name, &mut a, &mut b);
        let acknowledgement = b.transmitted();
        if name == "message" {
            check_golden("frame-ack", &acknowledgement);
        }
        a.delivered(&acknowledgement);
    }
    b.link.tick(Time::from_millis(1000), &mut |_| {});
    check_golden("frame-keepalive", &b.transmitted());
    b.link.close();
    check_golden("frame-goodbye", &b.transmitted());
}

#[test]
fn frames_of_streams_keep_their_bytes() {
    let (mut a, mut b) = established_pair();
    let now = Time::ZERO;
    let stream = a.session.open_stream(now, Priority::Low, 4).unwrap();
    check_sample("data-open", &mut a, &mut b);
    assert_eq!(a.session.write_stream(now, stream, b"body"), Ok(4));
    check_sample("data", &mut a, &mut b);
    a.session.end_stream(now, stream, true).unwrap();
    check_sample("data-end", &mut a, &mut b);
    b.transmitted();
    b.session.consume_stream(now, stream, 20);
    check_golden("frame-credit-closed", &b.transmitted());
    let (body, deadline) = (&[7; 200_000][..], None);
    for _ in 0..11 {
        let long = Outgoing::Message { body, deadline };
        a.session.submit(now, Priority::Low, long).unwrap();
        while exchange(&mut a, &mut b) {}
    }
    b.session.consume(now, Priority::Low, 4 << 20);
    check_golden("frame-credit", &b.transmitted());
    a.session.tick(Time::from_millis(2000));
    a.session
        .submit(now, Priority::Low, Outgoing::Reply { id: 1, body })
        .unwrap();
    a.transmitted();
    a.session.tick(Time::from_millis(4000));
    let probe = a.transmitted();
    check_golden("frame-probe", &probe[..16]);
}

/// Exchanges one record in each direction. Returns false if neither end had data to send.
fn exchange(a: &mut End, b: &mut End) -> bool {
    let (from_a, from_b) = (a.transmitted(), b.transmitted());
    a.delivered(&from_b);
    b.delivered(&from_a);
    !from_a.is_empty() || !from_b.is_empty()
}

fn check_sample(name: &str, a: &mut End, b: &mut End) {
    let frame = a.transmitted();
    check_golden(&format!("frame-{name}"), &frame);
    b.delivered(&frame);
}

#[test]
fn every_golden_file_is_checked() {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/wire/v1");
    let frames = [
        "hello-v4",
        "hello-v6",
        "resume",
        "node",
        "message",
        "message-deadline",
        "request",
        "request-deadline",
        "reply",
        "service",
        "data-open",
        "data",
        "data-end",
        "credit",
        "credit-closed",
        "probe",
        "ack",
        "keepalive",
        "goodbye",
    ];
    let mut checked: Vec<String> = messages().into_iter().map(|sample| sample.0).collect();
    checked.extend(frames.iter().map(|frame| format!("frame-{frame}")));
    checked.push("sessions-ask".to_owned());
    checked.sort();
    let entries = std::fs::read_dir(dir).unwrap();
    let name = |path: PathBuf| path.file_stem().unwrap().to_string_lossy().into_owned();
    let mut found: Vec<String> = entries.map(|entry| name(entry.unwrap().path())).collect();
    found.sort();
    assert_eq!(found, checked);
}
