//! Large states that the hosts keep on disk: the log's snapshots have only their heads, and a node
//! that lacks such a state fetches it from a voter.
//!
//! An example: `accounts` has 1 GiB on each of n1, n2 and n3. n1 takes a snapshot of its log at
//! entry 900. First it syncs its own state, and n2 confirms that its disk holds the state as of
//! entry 900, too. n4 joins, gets the snapshot, and asks n2 for `accounts` as of entry 900 or
//! later. n2 opens the state as of entry 950. n4 pulls it part by part into a file, restores it,
//! and applies its log from entry 951 on.
//!
//! * I1. The log is compacted only when the disks of a majority of the voters hold its effect. So
//!   acknowledged commands survive the loss of any minority, although a node counts as a voter
//!   while it fetches.
//! * I2. A state is installed completely or not at all, and comes from a voter, which Raft trusts
//!   anyway. Only if all voters lack it does a node ask those that voted since the last compaction.
//! * I3. This node runs at most one transfer, and one sync of each state, for each peer. The peer
//!   pulls each part. So the resources that a peer can occupy are bounded.

pub(crate) mod messages;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::future::poll_fn;
use std::io::{self, Cursor, Read, Seek, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use async_channel::Receiver;
use futures_channel::oneshot;
use futures_lite::FutureExt;
use futures_lite::future::try_zip;
use quorate_core::id::{LogIndex, NodeId, Peer as Process};
use quorate_core::membership::{Member, State};
use quorate_core::node::Refusal;
use quorate_core::quorum::Verdict;
use quorate_core::raft::SNAPSHOT_BYTES_MAX;
use quorate_core::replicated::checksum_with;
use quorate_core::time::Time;
use quorate_core::transport::Priority;
use quorate_core::voters::Voters;
use quorate_core::wire::codec;

use self::messages::{Answer, Job, Message, PARTS_IN_FLIGHT, Request, Size, body_of};
use super::slot::{Fetched, Opened, Slot};
use crate::error::Error;
use crate::free_space::leaves_free_space;
use crate::link::peer::Peer;
use crate::link::reassembly::SessionGeneration;
use crate::mailbox::DriverEvent;
use crate::node_context::NodeContext;
use crate::private;
use crate::runtime::Runtime;

/// Bytes of a part.
const PART_BYTES: usize = 256 << 10;
/// The bytes that a message needs in addition to its part.
const PART_OVERHEAD: usize = 64;
/// The timeout for connecting to a node.
const REACH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a host may take to catch up with the log.
const APPLY_TIMEOUT: Duration = Duration::from_mins(2);
/// How long a host may take to copy a large state before it delivers the first part.
const COPY_TIMEOUT: Duration = Duration::from_hours(1);
/// A later part counts as lost after this time.
const PART_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a waiting node checks that its peer is still alive.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The sender abandons a transfer if no further part is requested within this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause before the other nodes are asked again.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// The interval between warnings that a state is missing.
const WARN_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after an error of this node's disk doubles from the first of these to the second.
const DISK_PAUSE_MIN: Duration = Duration::from_secs(30);
const DISK_PAUSE_MAX: Duration = Duration::from_mins(8);

/// Handles a message from another node; false if it cannot be decoded.
pub(crate) fn receive<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    from: NodeId,
    body: &[u8],
) -> bool {
    let transfers = &context.transfers;
    let (ticket, request) = match codec::decode(body) {
        Ok(Message::Ask { ticket, request }) => (ticket, request),
        Ok(Message::Answer { ticket, answer }) => {
            transfers.on_answer(from, ticket, answer);
            return true;
        }
        Err(_) => return false,
    };
    // The answer waits in the session if the connection has just ended.
    let Some(peer) = context.directory.get(from) else {
        return true;
    };
    let (machine, wanted) = match request {
        Request::Hold { machine } => (machine, None),
        Request::Open { machine, index } => (machine, Some(index)),
        Request::Next => {
            if !transfers.on_next(from, ticket) {
                refuse(&peer, ticket);
            }
            return true;
        }
    };
    let job = wanted.map_or(Job::Hold(machine.clone()), |_| Job::Give);
    let slot = context.machines.find(&machine);
    let view = context.published.view();
    let boot = view.and_then(|it| Some(it.live_member(from)?.peer().boot));
    let Some((slot, next)) = slot.zip(transfers.begin(from, boot.unwrap_or(0), job)) else {
        refuse(&peer, ticket);
        return true;
    };
    let context = context.clone();
    context.clone().tasks.spawn(async move {
        let served = async {
            if !is_ready(&context, &slot).await {
                let answer = match &slot {
                    it if it.cannot_store.load(Ordering::Relaxed) => Answer::CannotStore,
                    it if it.is_missing.load(Ordering::Relaxed) => Answer::Fetching,
                    _ => Answer::No,
                };
                return answer_at_once(&peer, ticket, answer);
            }
            let answer = match wanted {
                None if hold(&context, &slot).await => Answer::Held,
                None => Answer::No,
                Some(index) => match slot.open(index).await {
                    Some(opened) => return give(&context, &peer, ticket, opened, next).await,
                    None => Answer::No,
                },
            };
            answer_at_once(&peer, ticket, answer);
        };
        context.tasks.until_stopped(served).await;
    });
    true
}

/// Waits until a state includes every command acknowledged before this call; false if it cannot.
async fn is_ready<S: Runtime>(context: &Arc<NodeContext<S>>, slot: &Arc<Slot>) -> bool {
    // A node that has just started may find out only now that it has to fetch the state.
    let missing = async {
        while !slot.is_missing.load(Ordering::Relaxed) {
            context.runtime.sleep(CHECK_INTERVAL).await;
        }
        false
    };
    let confirmed = missing.or(async { slot.confirm_read(context, None).await.is_ok() });
    context.runtime.within(APPLY_TIMEOUT, confirmed).await == Some(true)
}

/// Syncs a state as of the entry that this node has applied. With only the index of its last
/// command, it would seem older than the other node's snapshot after a crash.
async fn hold<S: Runtime>(context: &Arc<NodeContext<S>>, slot: &Arc<Slot>) -> bool {
    let view = context.published.view();
    let index = view.map_or(LogIndex(0), |it| it.status.applied);
    // The view is published before the state gets the commands up to that entry.
    is_ready(context, slot).await && slot.sync(index).await
}

/// Sends a state, at the pace of the node that fetches it.
async fn give<S: Runtime>(
    context: &NodeContext<S>,
    peer: &Arc<Peer>,
    mut ticket: u64,
    opened: Opened,
    next: Receiver<u64>,
) {
    let part = PART_BYTES.min(peer.plain_bytes_max() - PART_OVERHEAD);
    let size = Size {
        index: opened.index,
        head: opened.head.len() as u64,
        state: opened.len,
        part: u32::try_from(part).unwrap_or(u32::MAX),
    };
    let (mut reader, mut sum) = (Cursor::new(opened.head).chain(opened.state), 0);
    let mut answer = Answer::Opened(size);
    let mut is_last = false;
    loop {
        let sent = send(context, peer, Message::Answer { ticket, answer }).await;
        if sent.is_err() {
            break refuse(peer, ticket);
        }
        if is_last {
            break;
        }
        let asked = context.runtime.within(IDLE_TIMEOUT, next.recv()).await;
        let Some(Ok(next)) = asked else {
            break;
        };
        ticket = next;
        let reading = move || (read_part(&mut reader, part), reader);
        let Ok((read, rest)) = context.runtime.blocking(reading).await else {
            return refuse(peer, ticket);
        };
        reader = rest;
        answer = match read {
            Ok(bytes) => {
                is_last = bytes.len() < part;
                sum = checksum_with(sum, &bytes);
                let bytes = bytes.into();
                Answer::Part { bytes, sum }
            }
            Err(error) => {
                let (node, to) = (context.name.node, peer.node());
                tracing::warn!(%node, %to, %error, "cannot read a state that another node wants");
                break refuse(peer, ticket);
            }
        };
    }
    // The host's reader may block when it is dropped, for example to delete its copy.
    drop(next);
    let _panicked = context.runtime.blocking(|| drop(reader)).boxed().await;
}

/// The next `len` bytes; fewer at the end.
fn read_part(reader: &mut impl Read, len: usize) -> io::Result<Vec<u8>> {
    let mut part = Vec::with_capacity(len);
    reader.take(len as u64).read_to_end(&mut part)?;
    Ok(part)
}

fn refuse(peer: &Peer, ticket: u64) {
    answer_at_once(peer, ticket, Answer::No);
}

/// Answers at a priority that bulk transfers do not fill.
fn answer_at_once(peer: &Peer, ticket: u64, answer: Answer) {
    let body = body_of(&Message::Answer { ticket, answer });
    let _connection_is_stuck = peer.send_service(Priority::High, &body);
}

/// Sends a message as soon as there is room for it. Nothing here is urgent.
async fn send<S: Runtime>(
    context: &NodeContext<S>,
    peer: &Arc<Peer>,
    message: Message,
) -> io::Result<()> {
    let body = body_of(&message);
    let sending = peer.when_room(|| peer.send_service(Priority::Low, &body));
    let sent = context.runtime.within(IDLE_TIMEOUT, sending).await;
    let sent = sent.ok_or(io::ErrorKind::TimedOut)?;
    sent.map_err(|error| io::Error::other(Error::of_submit(error, peer.node())))
}

/// The other live voters, in the order in which to ask them. The leader is busy and comes late. A
/// witness is a small machine and comes last, but it is part of majorities and may be the only
/// holder left.
fn voters<S: Runtime>(context: &NodeContext<S>) -> Vec<Process> {
    let Some(view) = context.published.view() else {
        return Vec::new();
    };
    let mut others = others(context);
    others.retain(|it| view.status.voters.contains(it.node));
    others.sort_by_key(|it| (it.is_witness, Some(it.node) == view.status.leader));
    others.iter().map(Member::peer).collect()
}

/// The nodes that may give this one a state (I2). Its only holder may have been demoted.
async fn sources<S: Runtime>(context: &Arc<NodeContext<S>>, slot: &Slot) -> Vec<Process> {
    let voters = voters(context);
    let Some(view) = context.published.view() else {
        return voters;
    };
    let mut former = others(context);
    former.retain(|it| view.former_voters.contains(&it.node));
    let me = context.name.node;
    let ask = move |voter: Process| holds(context, voter, slot);
    if former.is_empty() || !all_lack_state(me, &view.status.voters, &voters, ask).await {
        return voters;
    }
    former.iter().map(Member::peer).collect()
}

/// Whether every other voter is live and answers that it fetches the state, too.
async fn all_lack_state<F: Future<Output = Holding>>(
    me: NodeId,
    voters: &Voters,
    live: &[Process],
    ask: impl Fn(Process) -> F,
) -> bool {
    let is_live = |node| node == me || live.iter().any(|it| it.node == node);
    if !voters.iter().all(is_live) {
        return false;
    }
    for voter in live {
        if !matches!(ask(*voter).await, Holding::Fetches | Holding::CannotStore) {
            return false;
        }
    }
    true
}

/// The other live members.
fn others<S: Runtime>(context: &NodeContext<S>) -> Vec<Member> {
    let members = context.published.view().map(|it| it.members.clone());
    let members = members.iter().flat_map(|it| it.iter());
    let is_other = |it: &&Member| it.state.is_live() && it.node != context.name.node;
    members.filter(is_other).cloned().collect()
}

/// Returns the connection to a process, and dials it if there is none. Fails when it is dead.
async fn reach<S: Runtime>(context: &Arc<NodeContext<S>>, to: Process) -> io::Result<Arc<Peer>> {
    let (node, end) = (to.node, context.runtime.now() + REACH_TIMEOUT);
    if let Some(peer) = context.directory.connected(node) {
        return Ok(peer);
    }
    if let Some(address) = context.address_of(node) {
        context.submit(DriverEvent::Dial { node, address }).await;
    }
    while context.published.is(|it| it.is_live(to)) && context.runtime.now() < end {
        let reached = context.directory.wait_for(node);
        if let Some(peer) = context.runtime.within(CHECK_INTERVAL, reached).await {
            return Ok(peer);
        }
    }
    Err(io::ErrorKind::NotConnected.into())
}

/// A request that is not answered yet.
struct Pending {
    answer: oneshot::Receiver<Answer>,
    /// The session that carries the request and its answer. They are lost when it ends.
    session: SessionGeneration,
}

/// Sends a request to a node; [`wait`] awaits the answer.
async fn ask<S: Runtime>(
    context: &NodeContext<S>,
    peer: &Arc<Peer>,
    request: Request,
) -> io::Result<Pending> {
    // A random ticket, so that a late answer to an earlier boot of this node matches no request.
    let mut ticket = [0; 8];
    ticket.copy_from_slice(&context.runtime.entropy()[..8]);
    let ticket = u64::from_le_bytes(ticket);
    let answer = context.transfers.expect(ticket, peer.node());
    let session = peer.session_generation();
    send(context, peer, Message::Ask { ticket, request }).await?;
    Ok(Pending { answer, session })
}

/// Waits for an answer, as long as the process that was asked is alive and its session lasts. The
/// session outlasts a short break of the connection.
async fn wait<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    asked: Process,
    mut pending: Pending,
    limit: Duration,
) -> io::Result<Answer> {
    let mut connected_at = context.runtime.now();
    let end = connected_at + limit;
    loop {
        let answer = context.runtime.within(CHECK_INTERVAL, &mut pending.answer);
        if let Some(answer) = answer.await {
            return answer.map_err(|_| io::ErrorKind::NotConnected.into());
        }
        let view = context.published.view();
        let is_there = view.is_some_and(|view| view.is_live(asked));
        let peer = context.directory.get(asked.node);
        if !is_there || peer.is_none_or(|it| it.session_generation() != pending.session) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        let reached = context
            .runtime
            .within(CHECK_INTERVAL, reach(context, asked));
        if let Some(Ok(_)) = reached.await {
            connected_at = context.runtime.now();
        }
        if context.runtime.now() >= end.min(connected_at + REACH_TIMEOUT) {
            return Err(io::ErrorKind::TimedOut.into());
        }
    }
}

/// Waits until the disks of this node and of a majority of the voters hold the effect of the log as
/// far as this node has applied it (I1); false when the node stops or its state halts.
pub(super) async fn until_held<S: Runtime>(context: &Arc<NodeContext<S>>, slot: &Slot) -> bool {
    let held = async {
        // Saving has already committed the index of the snapshot.
        if !slot.sync(LogIndex(0)).await {
            return false;
        }
        let mut holders = BTreeSet::from([context.name.node]);
        // A request outlives the restarts of other voters, which may come faster than a sync.
        let mut asked = BTreeMap::new();
        while !is_majority(context, &holders) {
            let live = voters(context);
            // Each request costs the voter a sync. So ask a majority, and one more each second.
            let needed = live.len().div_ceil(2);
            let ask = |(place, voter): (usize, Process)| {
                let turn = u32::try_from((place + 1).saturating_sub(needed)).unwrap_or(0);
                Box::pin(async move {
                    context.runtime.sleep(CHECK_INTERVAL * turn).await;
                    while holds(context, voter, slot).await != Holding::Holds {
                        context.runtime.sleep(ASK_AGAIN).await;
                    }
                    voter.node
                })
            };
            asked.retain(|voter, _| live.contains(voter));
            let others = live.iter().copied().enumerate();
            for other in others.filter(|(_, it)| !holders.contains(&it.node)) {
                asked.entry(other.1).or_insert_with(|| ask(other));
            }
            let agreed = poll_fn(|cx| {
                asked.retain(|_, it| it.poll(cx).map(|node| holders.insert(node)).is_pending());
                match is_majority(context, &holders) {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                }
            });
            let changed = async {
                while voters(context) == live {
                    context.runtime.sleep(CHECK_INTERVAL).await;
                }
            };
            agreed.or(changed).await;
        }
        true
    };
    context.tasks.until_stopped(held).await.unwrap_or(false)
}

/// Waits until all other live members, except witnesses without a vote, hold the states that the
/// host of this node keeps on disk. Called before this node leaves: a newly promoted voter may
/// still be fetching them, perhaps from here.
///
/// # Errors
/// [`Refusal::StateMissing`] when a member neither holds a state nor fetches it, when it cannot
/// store it, when no voter can send it, when no other voter is alive, when there is no quorum, or
/// after `limit`. Also the errors of [`until_members_are_known`].
pub(crate) async fn until_others_hold<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    limit: Duration,
) -> Result<(), Refusal> {
    if context.published.is(|it| it.has_left) {
        return Ok(());
    }
    let mut slots = context.machines.all();
    let is_here = |it: &Slot| !it.is_missing.load(Ordering::Relaxed);
    slots.retain(|it| it.is_on_disk.load(Ordering::Relaxed) && is_here(it));
    let held = async {
        let began = context.runtime.now();
        if !slots.is_empty() {
            until_members_are_known(context).await?;
        }
        // All at once, since each needs a sync at each member.
        let mut all = async { Ok(()) }.boxed();
        for slot in &slots {
            let next = until_others_hold_state(context, slot, began, limit);
            all = async { try_zip(all, next).await.map(drop) }.boxed();
        }
        all.await
    };
    context.tasks.until_stopped(held).await.unwrap_or(Ok(()))
}

/// [`until_others_hold`] for one state. `limit` counts from `began`.
async fn until_others_hold_state<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    slot: &Slot,
    began: Time,
    limit: Duration,
) -> Result<(), Refusal> {
    let (published, me) = (&context.published, context.name.node);
    let is_only_voter = || published.is(|it| it.status.voters.is_only(me));
    let end = began + context.leave_timeout;
    // A node that has just started knows no live member yet.
    while dependent_voter(context).is_some()
        && voters(context).is_empty()
        && !is_only_voter()
        && context.runtime.now() < end
    {
        context.runtime.sleep(ASK_AGAIN).await;
    }
    let (mut holders, mut refused) = (BTreeSet::new(), None);
    let mut quorum_seen_at = context.runtime.now();
    while let Some(next) = next_to_hold(context, &holders) {
        let holding = holds(context, next, slot).await;
        if holding == Holding::Holds {
            holders.insert(next);
            continue;
        }
        if !published.is(|it| it.is_live(next)) {
            continue;
        }
        let now = context.runtime.now();
        // A restart of the member does not begin the wait anew.
        let since = refused.filter(|(it, _)| *it == next.node);
        let since = since.map_or(now, |(_, since)| since);
        let is_fetching = holding == Holding::Fetches;
        refused = Some((next.node, if is_fetching { now } else { since }));
        if published.is(|it| it.status.has_quorum) {
            quorum_seen_at = now;
        }
        // Without a quorum, no member can confirm that its state is current.
        let is_late = now.since(since) >= APPLY_TIMEOUT
            || now.since(since.max(quorum_seen_at)) >= context.leave_timeout;
        let is_hopeless = match is_fetching {
            true => nobody_can_send(context, slot).await,
            false => is_late,
        };
        if is_hopeless || holding == Holding::CannotStore || now.since(began) >= limit {
            let (name, node) = (slot.name.clone(), next.node);
            return Err(Refusal::StateMissing { name, node });
        }
        context.runtime.sleep(CHECK_INTERVAL).await;
    }
    // All other voters are down, and may lack the state when they return.
    if let Some(node) = dependent_voter(context).filter(|_| holders.is_empty()) {
        let name = slot.name.clone();
        return Err(Refusal::StateMissing { name, node });
    }
    Ok(())
}

/// Whether this node votes and cannot send its state, while all other voters lack that state.
async fn nobody_can_send<S: Runtime>(context: &Arc<NodeContext<S>>, slot: &Slot) -> bool {
    let (me, can_send) = (
        context.name.node,
        slot.is_open() && slot.halted.get().is_none(),
    );
    let view = context.published.view();
    let Some(view) = view.filter(|it| !can_send && it.status.voters.contains(me)) else {
        return false;
    };
    let ask = move |voter: Process| holds(context, voter, slot);
    all_lack_state(me, &view.status.voters, &voters(context), ask).await
}

/// Waits while the only voter may have forgotten its learners in a restart. The leave would
/// discover them later, and pass the vote to one that may lack a state.
///
/// # Errors
/// [`Refusal::StillVotes`], like the leave itself, when no seed answers in time.
async fn until_members_are_known<S: Runtime>(context: &NodeContext<S>) -> Result<(), Refusal> {
    let (began, timeout) = (context.runtime.now(), context.leave_timeout);
    while let Some(view) = context.published.view()
        && view.status.voters.is_only(context.name.node)
        && view.members.iter().all(|it| it.node == context.name.node)
    {
        let waited = context.runtime.now().since(began);
        match view.wait_for_members {
            Some(wait) if waited >= wait.min(timeout) => break,
            None if waited >= timeout => {
                return Err(Refusal::StillVotes {
                    leader: view.status.leader,
                    live: 0,
                    needed: 1,
                });
            }
            Some(_) | None => context.runtime.sleep(ASK_AGAIN).await,
        }
    }
    Ok(())
}

/// The next node that has to hold a state before this one leaves. A voting witness must hold it,
/// however many other nodes do: they may all leave, too, and then it is the only voter.
fn next_to_hold<S: Runtime>(
    context: &NodeContext<S>,
    holders: &BTreeSet<Process>,
) -> Option<Process> {
    let ordinary = others(context).into_iter().filter(|it| !it.is_witness);
    let mut needed = ordinary.map(|it| it.peer()).chain(voters(context));
    needed.find(|it| !holders.contains(it))
}

/// A node that may need a state from this one (I2): another voter, or a dead member that may return
/// and get the vote.
fn dependent_voter<S: Runtime>(context: &NodeContext<S>) -> Option<NodeId> {
    let (view, me) = (context.published.view()?, context.name.node);
    let has_voted = view.status.voters.contains(me) || view.former_voters.contains(&me);
    let voters = view.status.voters.now().iter().copied();
    let dead = view.members.iter().filter(|it| it.state == State::Dead);
    (voters.chain(dead.map(|it| it.node))).find(|it| has_voted && *it != me)
}

fn is_majority<S: Runtime>(context: &NodeContext<S>, holders: &BTreeSet<NodeId>) -> bool {
    context.published.is(|view| {
        let verdict = view.status.voters.tally(|it| Some(holders.contains(&it)));
        verdict == Verdict::Won
    })
}

/// Whether another node has a state on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holding {
    Holds,
    Fetches,
    CannotStore,
    /// It does not answer, or has not opened the state.
    Unknown,
}

async fn holds<S: Runtime>(context: &Arc<NodeContext<S>>, voter: Process, slot: &Slot) -> Holding {
    let machine = slot.name.clone();
    let answer = async {
        let peer = reach(context, voter).await?;
        let answer = ask(context, &peer, Request::Hold { machine }).await?;
        wait(context, voter, answer, 2 * APPLY_TIMEOUT).await
    };
    match answer.await {
        Ok(Answer::Held) => Holding::Holds,
        Ok(Answer::Fetching) => Holding::Fetches,
        Ok(Answer::CannotStore) => Holding::CannotStore,
        Ok(Answer::No | Answer::Opened(_) | Answer::Part { .. }) | Err(_) => Holding::Unknown,
    }
}

/// Whether a fetch has failed at this node's disk. No other failure has an OS error code.
fn is_disk_error(error: &io::Error) -> bool {
    error.raw_os_error().is_some() || error.kind() == io::ErrorKind::StorageFull
}

fn refused() -> io::Error {
    io::Error::other("it does not have the state, or is busy sending it to other nodes")
}

/// Fetches a state as of `index` or later, from one voter after the other until one delivers all of
/// it; `None` when the node stops.
pub(super) async fn fetch<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    slot: &Slot,
    index: LogIndex,
) -> Option<Fetched> {
    let (node, state) = (context.name.node, &slot.name);
    let fetched = async {
        let mut warn_at = context.runtime.now() + REACH_TIMEOUT;
        let mut pause = DISK_PAUSE_MIN;
        loop {
            let mut failures = Vec::new();
            for voter in sources(context, slot).await {
                let from = voter.node;
                match fetch_from(context, voter, slot, index).await {
                    Ok(fetched) => {
                        tracing::info!(%node, %state, %from, "has fetched a large state");
                        return fetched;
                    }
                    // Another voter would copy its state in vain, too.
                    Err(error) if is_disk_error(&error) => {
                        tracing::warn!(%node, %state, %error, ?pause, "cannot store a large state");
                        slot.cannot_store.store(true, Ordering::Relaxed);
                        context.runtime.sleep(pause).await;
                        slot.cannot_store.store(false, Ordering::Relaxed);
                        pause = (2 * pause).min(DISK_PAUSE_MAX);
                        warn_at = context.runtime.now() + WARN_INTERVAL;
                        break;
                    }
                    Err(error) => failures.push(format!("{from}: {error}")),
                }
            }
            let (now, failures) = (context.runtime.now(), failures.join("; "));
            if now >= warn_at {
                tracing::warn!(%node, %state, %index, %failures,
                    "lacks a large state that no voter gives");
                warn_at = now + WARN_INTERVAL;
            }
            context.runtime.sleep(ASK_AGAIN).await;
        }
    };
    context.tasks.until_stopped(fetched).await
}

async fn fetch_from<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    voter: Process,
    slot: &Slot,
    index: LogIndex,
) -> io::Result<Fetched> {
    let machine = slot.name.clone();
    let fetch = context.transfers.fetch_from(voter.node);
    let _fetch = fetch.ok_or_else(|| io::Error::other("another state is fetched from it"))?;
    let peer = reach(context, voter).await?;
    let opened = ask(context, &peer, Request::Open { machine, index }).await?;
    let Answer::Opened(size) = wait(context, voter, opened, COPY_TIMEOUT).await? else {
        return Err(refused());
    };
    if size.index < index {
        return Err(refused());
    }
    let directory = context.data.clone().unwrap_or_else(std::env::temp_dir);
    let file = directory.join(format!("{}.part", slot.name));
    let begin = move || Download::new(&file, size);
    let mut arriving = context.runtime.blocking(begin).await??;
    let mut parts = VecDeque::new();
    loop {
        // The host may copy its state when the first byte after the head is read.
        let limit = match arriving.len <= size.head {
            true => COPY_TIMEOUT,
            false => PART_TIMEOUT,
        };
        let next = async {
            while parts.len() < PARTS_IN_FLIGHT {
                parts.push_back(ask(context, &peer, Request::Next).await?);
            }
            let part = parts.pop_front().ok_or_else(refused)?;
            wait(context, voter, part, limit).await
        };
        let next = next.await;
        // An error, too, drops the file on the blocking thread: closing a large one is slow.
        let add = move || {
            let Answer::Part { bytes, sum } = next? else {
                return Err(io::Error::other("it aborted the transfer"));
            };
            Ok((arriving.add(&bytes)?, arriving, sum))
        };
        let (is_whole, added, sum) = context.runtime.blocking(add).await??;
        if is_whole {
            return context.runtime.blocking(move || added.finish(sum)).await?;
        }
        arriving = added;
    }
}

/// A state being downloaded, into an unlinked file that a crash cannot leave behind.
struct Download {
    file: File,
    size: Size,
    len: u64,
}

impl Download {
    fn new(path: &Path, size: Size) -> io::Result<Download> {
        if size.part == 0 || size.part as usize > PART_BYTES || size.head > SNAPSHOT_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        private::create_directory(path.parent().unwrap_or(Path::new("")))?;
        let _left_by_a_crash = std::fs::remove_file(path);
        let mut options = private::options();
        let file = options.read(true).write(true).create_new(true).open(path)?;
        std::fs::remove_file(path)?;
        check_free_space(&file, size.head.saturating_add(size.state))?;
        Ok(Download { file, size, len: 0 })
    }

    /// Adds a part. Returns whether it was the last one.
    fn add(&mut self, part: &[u8]) -> io::Result<bool> {
        let part_len = self.size.part as usize;
        self.len += part.len() as u64;
        if part.len() > part_len || self.len > self.size.head.saturating_add(self.size.state) {
            let longer = "the state is longer than the sender's `StateOnDisk::size`";
            return Err(io::Error::other(longer));
        }
        // Other files may have grown since the download began.
        check_free_space(&self.file, part.len() as u64)?;
        self.file.write_all(part)?;
        Ok(part.len() < part_len)
    }

    /// Verifies the checksum by reading the file back, since the host restores from the file.
    fn finish(mut self, expected: u32) -> io::Result<Fetched> {
        let mut sum = 0;
        self.file.rewind()?;
        loop {
            let part = read_part(&mut self.file, self.size.part as usize)?;
            sum = checksum_with(sum, &part);
            if part.len() < self.size.part as usize {
                break;
            }
        }
        if sum != expected || self.len < self.size.head {
            return Err(io::Error::other("the state arrived damaged"));
        }
        self.file.rewind()?;
        let mut head = Vec::new();
        (&self.file).take(self.size.head).read_to_end(&mut head)?;
        Ok(Fetched {
            head,
            state: self.file,
        })
    }
}

fn check_free_space(file: &File, len: u64) -> io::Result<()> {
    if leaves_free_space(file, len) {
        return Ok(());
    }
    let reason = format!("{len} more bytes would leave too little space for the log");
    Err(io::Error::new(io::ErrorKind::StorageFull, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: Size = Size {
        index: LogIndex(9),
        head: 3,
        state: 5,
        part: 4,
    };

    /// The result of downloading these parts, if the checksum is that of `sent`.
    fn arrive(size: Size, parts: &[&[u8]], sent: &[&[u8]]) -> io::Result<(Vec<u8>, Vec<u8>)> {
        let directory = tempfile::tempdir().unwrap();
        let mut arriving = Download::new(&directory.path().join("state.part"), size)?;
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
        let mut is_whole = false;
        for part in parts {
            assert!(!is_whole);
            is_whole = arriving.add(part)?;
        }
        assert!(is_whole);
        let sum = sent.iter().fold(0, |sum, part| checksum_with(sum, part));
        let Fetched { head, mut state } = arriving.finish(sum)?;
        let mut rest = Vec::new();
        state.read_to_end(&mut rest)?;
        Ok((head, rest))
    }

    #[test]
    fn former_voter_is_asked_only_if_all_voters_lack_the_state() {
        let voters = Voters::of(BTreeSet::from([1, 2, 3].map(NodeId)));
        let [n2, n3] = [2, 3].map(NodeId).map(|node| Process { node, boot: 1 });
        let fetching = Holding::Fetches;
        let all_lack = |live: &[Process], n3_answer| {
            let ask = |voter| std::future::ready(if voter == n3 { n3_answer } else { fetching });
            futures_lite::future::block_on(all_lack_state(NodeId(1), &voters, live, ask))
        };
        assert!(all_lack(&[n2, n3], fetching));
        assert!(!all_lack(&[n2, n3], Holding::Holds), "n3 has it");
        assert!(!all_lack(&[n2, n3], Holding::Unknown));
        assert!(!all_lack(&[n2], fetching), "n3 is down");
    }

    #[test]
    fn state_arrives_whole_or_not_at_all() {
        let whole: &[&[u8]] = &[b"head", b"stat", b""];
        let (head, state) = arrive(SIZE, whole, whole).unwrap();
        assert_eq!((&*head, &*state), (&b"hea"[..], &b"dstat"[..]));
        let shorter: &[&[u8]] = &[b"head", b"s"];
        assert_eq!(arrive(SIZE, shorter, shorter).unwrap().1, b"ds");
        assert!(arrive(SIZE, shorter, whole).is_err(), "another checksum");
        let headless: &[&[u8]] = &[b"h"];
        assert!(arrive(SIZE, headless, headless).is_err());
    }

    #[cfg(unix)]
    #[test]
    fn download_that_does_not_fit_on_the_disk_does_not_begin() {
        for state in [1 << 60, u64::MAX] {
            let parts: &[&[u8]] = &[b"hea"];
            let error = arrive(Size { state, ..SIZE }, parts, parts).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
            assert!(is_disk_error(&error) && !is_disk_error(&refused()));
        }
    }

    #[test]
    fn state_that_is_longer_than_announced_is_refused() {
        for parts in [&[&b"heads"[..]][..], &[b"head", b"stat", b"e"]] {
            assert!(arrive(SIZE, parts, parts).is_err());
        }
        let too_large = [(0, 3), (PART_BYTES + 1, 3), (4, usize::MAX)];
        for (part, head) in too_large {
            let size = Size {
                part: u32::try_from(part).unwrap(),
                head: head as u64,
                ..SIZE
            };
            assert!(arrive(size, &[], &[]).is_err(), "{size:?}");
        }
    }
}
