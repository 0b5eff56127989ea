//! The message workload on the shipped runtime: messages, requests and streams between all hosts.
//!
//! It covers code that `des` does not run: the first dial of a send, the inbox with its quotas, and
//! the buffers of long messages and streams. Each send has a number, from which its bytes are
//! derived.
//!
//! * I1: a send arrives at most once, and whole.
//! * I2: a send whose error says that it was not done never arrives. One that succeeded arrives,
//!   unless its receiver crashes.
//! * I3: every send ends, and afterwards the shared room of each inbox is free again.

use std::collections::BTreeMap;
use std::time::Duration;

use madsim::rand::{Rng, thread_rng};
use madsim::task::spawn;
use madsim::time::{sleep, timeout};
use quorate_runtime::{Error, IncomingStream, MessagePriority, NodeId};
use quorate_sim::plan::Senders;

use crate::member::{ATTEMPT, NodeFixture, address, lock};
use crate::runtime::ClusterNetworkManager;

/// The longest message. The inbox has room for two of them from one sender.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// A slow reader pauses for at most this long.
pub const PAUSE_MAX: Duration = Duration::from_secs(3);
/// A cancelled send is dropped after at most this long.
const CANCEL_MAX: Duration = Duration::from_millis(20);

/// All sends of a run.
#[derive(Debug, Default)]
pub struct Sends {
    /// By their numbers.
    all: Vec<Tracked>,
    /// How often each node has crashed. A send to a node that is down is meant for its next boot.
    boots: BTreeMap<u64, u64>,
}

#[derive(Debug)]
struct Tracked {
    /// The sender and the receiver, each with its boot when the send began.
    ends: [(u64, u64); 2],
    len: usize,
    arrivals: u32,
    outcome: Option<Outcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Done,
    NotDone,
    Unknown,
}

impl Sends {
    fn begin(&mut self, from: u64, to: u64, len: usize) -> usize {
        self.all.push(Tracked {
            ends: [from, to].map(|node| (node, self.boot(node))),
            len,
            arrivals: 0,
            outcome: None,
        });
        self.all.len() - 1
    }

    /// A node's process ends.
    pub fn on_crash(&mut self, node: u64) {
        *self.boots.entry(node).or_default() += 1;
    }

    fn boot(&self, node: u64) -> u64 {
        self.boots.get(&node).copied().unwrap_or(0)
    }

    /// Whether a process has not crashed since.
    fn runs(&self, (node, boot): (u64, u64)) -> bool {
        self.boot(node) == boot
    }

    /// Whether a sender still waits, or a receiver has not read a send that it acknowledged.
    pub fn are_pending(&self) -> bool {
        self.all.iter().any(|it| match it.outcome {
            None => self.runs(it.ends[0]),
            Some(outcome) => outcome == Outcome::Done && it.arrivals == 0 && self.runs(it.ends[1]),
        })
    }

    /// How many have arrived.
    pub fn arrived(&self) -> usize {
        self.all.iter().filter(|it| it.arrivals > 0).count()
    }

    /// The first send that breaks I1, I2 or I3, and the checker of `des` that would report it.
    pub fn violation(&self) -> Option<(&'static str, String)> {
        self.all.iter().enumerate().find_map(|(number, send)| {
            let checker = match (send.outcome, send.arrivals) {
                (_, 2..) | (Some(Outcome::NotDone), 1) => "arrives_once",
                (Some(Outcome::Done), 0) if self.runs(send.ends[1]) => "arrives_once",
                (None, _) if self.runs(send.ends[0]) => "sends_end",
                _ => return None,
            };
            Some((checker, format!("send {number}: {send:?}")))
        })
    }
}

/// Starts the senders and the readers of one boot of a host.
pub fn start(host: &NodeFixture, manager: &ClusterNetworkManager, senders: Senders) {
    for _ in 0..senders.per_node {
        spawn(keep_sending(host.clone(), manager.clone(), senders));
    }
    let (reader, messages) = (host.clone(), manager.messages());
    spawn(async move {
        while let Some(incoming) = messages.next().await {
            on_arrived(&reader, &incoming.payload);
            if let Some(reply) = incoming.reply {
                let _requester_gone = reply.send(&incoming.payload);
            }
            pause(&reader, senders).await;
        }
    });
    let (reader, messages) = (host.clone(), manager.messages());
    spawn(async move {
        while let Some(stream) = messages.next_stream().await {
            spawn(read_stream(reader.clone(), stream, senders));
        }
    });
}

async fn keep_sending(host: NodeFixture, manager: ClusterNetworkManager, senders: Senders) {
    for count in 1.. {
        sleep(Duration::from_nanos(senders.interval.ns())).await;
        if lock(&host.client).stopping || (1..count).contains(&senders.sends) {
            return;
        }
        let to = thread_rng().gen_range(1..=host.nodes);
        let len = match chance(senders.large_permille) {
            true => thread_rng().gen_range(1 << 20..=MESSAGE_BYTES_MAX),
            false => thread_rng().gen_range(8..=256),
        };
        let number = lock(&host.record).sends.begin(host.node, to, len);
        let sent = send(&manager, NodeId(to), bytes_of(number, len));
        let result = match chance(senders.cancelled_permille) {
            true => timeout(up_to(CANCEL_MAX), sent).await.ok(),
            false => Some(sent.await),
        };
        on_ended(&host, number, result);
    }
}

/// Sends the bytes as a message, a request or a stream.
async fn send(manager: &ClusterNetworkManager, to: NodeId, bytes: Vec<u8>) -> Result<(), Error> {
    let priority = MessagePriority::ALL[thread_rng().gen_range(0..MessagePriority::ALL.len())];
    let kind = thread_rng().gen_range(0..3);
    if kind == 0 {
        (manager.send_messages(to, address(to.0), &[bytes], priority)).await
    } else if kind == 1 {
        let reply = manager.request(to, &bytes, priority, ATTEMPT).await?;
        assert_eq!(*reply, *bytes, "the reply to another request");
        Ok(())
    } else {
        let mut stream = manager.open_stream(to, address(to.0), priority).await?;
        stream.write_all(&bytes).await?;
        stream.finish().await
    }
}

async fn read_stream(host: NodeFixture, mut stream: IncomingStream, senders: Senders) {
    pause(&host, senders).await;
    if chance(senders.cancelled_permille) {
        return;
    }
    let mut bytes = Vec::new();
    while let Some(piece) = stream.next().await {
        let Ok(piece) = piece else { return };
        bytes.extend_from_slice(&piece);
    }
    on_arrived(&host, &bytes);
}

/// Sends a host enough long messages at once to fill its inbox (I3).
pub async fn fill_inbox(host: &NodeFixture, manager: &ClusterNetworkManager, to: u64) {
    let sends = [(); 2].map(|()| {
        let sends = &mut lock(&host.record).sends;
        let number = sends.begin(host.node, to, MESSAGE_BYTES_MAX);
        let (manager, bytes) = (manager.clone(), bytes_of(number, MESSAGE_BYTES_MAX));
        (
            number,
            spawn(async move { manager.send(NodeId(to), bytes).await }),
        )
    });
    for (number, sent) in sends {
        let result = timeout(ATTEMPT * 10, sent).await.ok().and_then(Result::ok);
        if result != Some(Ok(())) {
            let what = format!("the idle n{to} does not accept a long message: {result:?}");
            lock(&host.record).violate("link_memory_bounded", what);
        }
        on_ended(host, number, result);
    }
}

fn on_arrived(host: &NodeFixture, bytes: &[u8]) {
    let number = bytes.first_chunk().map(|it| usize::from_le_bytes(*it));
    let (number, record) = (number.unwrap_or(usize::MAX), &mut *lock(&host.record));
    match record.sends.all.get_mut(number) {
        Some(send) if send.ends[1].0 == host.node && bytes == bytes_of(number, send.len) => {
            send.arrivals += 1;
        }
        Some(_) | None => {
            let what = format!(
                "n{} reads {} bytes that match no send",
                host.node,
                bytes.len()
            );
            record.violate("arrives_once", what);
        }
    }
}

/// `None` is a send that was cancelled.
fn on_ended(host: &NodeFixture, number: usize, result: Option<Result<(), Error>>) {
    let mut record = lock(&host.record);
    record.trace(&format!("send {number} ends with {result:?}"));
    record.sends.all[number].outcome = Some(match result {
        Some(Ok(())) => Outcome::Done,
        Some(Err(error)) if !error.may_have_happened() => Outcome::NotDone,
        Some(Err(_)) | None => Outcome::Unknown,
    });
}

/// `len` bytes in blocks of 512. Each block begins with a counter, which starts at `number`.
fn bytes_of(number: usize, len: usize) -> Vec<u8> {
    // Blocks, because the engine may be built without optimization.
    let mut bytes = Vec::with_capacity(len + 512);
    for count in (number..).take(len.div_ceil(512)) {
        bytes.extend_from_slice(&count.to_le_bytes());
        bytes.extend_from_slice(&[count.to_le_bytes()[0]; 504]);
    }
    bytes.truncate(len);
    bytes
}

async fn pause(host: &NodeFixture, senders: Senders) {
    if chance(senders.slow_permille) && !lock(&host.client).stopping {
        sleep(up_to(PAUSE_MAX)).await;
    }
}

fn chance(permille: u16) -> bool {
    thread_rng().gen_range(0..1000) < permille
}

fn up_to(longest: Duration) -> Duration {
    thread_rng().gen_range(Duration::ZERO..=longest)
}
