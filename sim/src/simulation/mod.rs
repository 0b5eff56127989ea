//! One simulated run: the hosts and their disks, the connections between them, the clients, and the
//! checkers.
//!
//! * I1: only `Simulation::step` steps a node. The node's actions are performed before it gets
//!   another event, unless it crashes first.
//! * I2: each process has its own clock, which begins at 0 when it starts.
//!
//! `processes`, `connections`, `faults`, `clients` and the workload modules handle the events. The
//! `*_observer` modules and `periodic_checks` feed the checkers, and `recording` fills the record.

/// Calls a checker and keeps the first violation.
macro_rules! verify {
    ($self:ident: $checker:ident.$method:ident($($arg:expr),* $(,)?)) => {{
        let verdict = $self.checkers.$checker.$method($($arg),*);
        $self.verify(stringify!($checker), verdict);
    }};
    ($self:ident: $checker:ident::$method:ident($($arg:expr),* $(,)?)) => {{
        let verdict = $crate::checkers::$checker::$method($($arg),*);
        $self.verify(stringify!($checker), verdict);
    }};
}

mod clients;
mod clock;
mod connection_faults;
mod connections;
mod expectations;
mod faults;
mod gossip_state;
mod host;
mod host_faults;
pub(crate) mod host_mutants;
mod host_states;
mod hostile;
mod levels;
mod link_outputs;
mod membership_observer;
mod memory_usage;
mod message_workload;
mod periodic_checks;
mod plan_commands;
mod processes;
mod raft_observer;
mod readers;
mod recording;
mod restarts;
mod services;
mod sessions;
mod step_input;
mod step_observer;
mod traffic;

use std::collections::BTreeMap;
use std::hash::Hasher;
use std::time::{Duration, Instant};

use quorate_core::control;
use quorate_core::id::{LinkId, NodeId, RoleName, Ticket};
use quorate_core::membership::{Notice::JoinRejected, Reason};
use quorate_core::node::{Action, Command, Event, ValidConfig, View};
use quorate_core::notice::Notice;
use quorate_core::raft::Message::VoteReply;
use quorate_core::seed::{Random, Seed, Stream};
use quorate_core::wire::Message;

use self::clients::Clients;
use self::expectations::{History, Tracker};
use self::host::{Condition, Host, PendingDial, host, host_at, name};
use self::host_mutants::HostFault;
use self::hostile::HostilePeer;
pub use self::hostile::attacks;
use self::link_outputs::LinkOutputs;
use self::message_workload::MessageWorkload;
use self::periodic_checks::CHECK_INTERVAL_NS;
use self::plan_commands::CommandResult;
pub(crate) use self::plan_commands::{RESTART_MS, is_plan_ticket};
use self::readers::{Reader, Readers};
use self::services::Services;
use crate::checkers::durable_state::vote_of;
use crate::checkers::{Checkers, Verdict, Violation};
use crate::engine::{Due, ProcessDue, Queue, memory};
use crate::host_state::StateFactory;
use crate::margins::{self, READERS_BEGIN};
use crate::marks::Marks;
use crate::network::{Conn, Network};
use crate::plan::{CrashPoint, Plan};
use crate::record::{Record, Step, What};
use crate::report::{Report, Totals};
use crate::span::Span;
use crate::steps::Kind;
use crate::timeline;
use crate::trace::{StableHasher, Trace};

const NEVER: u64 = u64::MAX;
/// The seed part for gossip state writes. Nodes use their ids as seed parts.
const WRITERS: u64 = 1 << 32;
/// The seed part for the linearizable readers.
const READERS: u64 = WRITERS + 1;
/// The seed part for the message workload.
const MESSAGE_WORKLOAD: u64 = 1 << 33;
/// The role the clients write under.
pub const PRIMARY: &str = "primary";
/// The role whose resource cannot check epochs.
pub const EXCLUSIVE: &str = "device";

/// Checkers that a hostile peer can mislead.
const ASSUME_HONEST_PEERS: [&str; 7] = [
    "accusations_are_confirmed",
    "accused_refute",
    "duplicates_settle",
    "incarnation_is_own",
    "link_delivers",
    "relay_answers",
    "suspects_may_refute",
];

/// The state of a run.
pub(crate) struct Simulation {
    /// The simulated time, in nanoseconds since the start of the run.
    now: u64,
    /// The scheduled events.
    queue: Queue,
    /// The faults to come, by index, and `None` for the heal; in reverse order.
    plan_events: Vec<Option<usize>>,
    plan: Plan,
    hosts: Vec<Host>,
    /// All connections of the run; `None` once both ends are closed.
    conns: Vec<Option<Box<Conn>>>,
    network: Network,
    /// Draws sync times, torn writes and flipped bits.
    disk_random: Random,
    clients: Clients,
    readers: Readers,
    /// Chooses which node writes which gossip key.
    gossip_random: Random,
    message_workload: MessageWorkload,
    /// Creates the replicated state machine of each host.
    state_factory: StateFactory,
    /// The transactions and sessions of the hosts.
    services: Services,
    /// Set if the plan's mutant is a faulty host.
    host_fault: Option<HostFault>,
    checkers: Checkers,
    violation: Option<Violation>,
    trace: Trace,
    record: Option<Box<Record>>,
    /// Sums the wall-clock time of all steps, if set. It never enters a report, which must be
    /// deterministic.
    pub(crate) stopwatch: Option<Duration>,
    /// Which links the record shows as cut, and the links' change count at that time.
    recorded_cuts: Vec<bool>,
    recorded_changes: u64,
    totals: Totals,
    marks: Marks,
    /// At least one fault has been injected.
    had_fault: bool,
    /// When a join, a leave, a removal, a new disk or a rolling restart last changed the members.
    planned_change_at: Option<u64>,
    /// Counts process starts and ends, so it changes whenever the set of running boots does.
    process_changes: u64,
    /// The host at which the next periodic check starts.
    next_to_check: usize,
    /// The host that sends background traffic next.
    next_sender: usize,
    /// The fields from here to `scratch` are buffers that each step reuses.
    actions: Vec<Action>,
    link_outputs: LinkOutputs,
    /// The connection ends with messages that were submitted in this step.
    unflushed: Vec<(usize, usize)>,
    scratch: Vec<u8>,
    /// Empty buffers of segments that have arrived, the most recent last.
    spare_segments: Vec<Vec<u8>>,
    primary: RoleName,
    exclusive: RoleName,
    /// One for each expectation of the plan.
    trackers: Vec<Tracker>,
    next_evaluation: u64,
    history: History,
    /// The last time that a node counted more live members than there were running processes.
    unsettled_at: u64,
    /// The results of the plan's commands.
    answers: Vec<CommandResult>,
    /// The host of each command without a result, by the index of its fault.
    open_commands: BTreeMap<usize, usize>,
    hostile_peers: Vec<HostilePeer>,
    /// There is or was a hostile peer.
    had_hostile_peer: bool,
}

impl Simulation {
    /// Creates the simulation of a plan at time 0, with the process starts scheduled.
    pub(crate) fn new(plan: &Plan, state_factory: StateFactory) -> Simulation {
        let seed = Seed::from_number(plan.seed);
        let hosts: Vec<Host> = (1..=plan.nodes)
            .map(|node| host(plan, &seed, node))
            .collect();
        let configs: Vec<&ValidConfig> = hosts.iter().map(|host| &host.config).collect();
        let checkers = Checkers::new(plan, &configs);
        let mut queue = Queue::new(&seed);
        start_all(&mut queue, plan, &hosts);
        let faults = plan.faults.iter().enumerate();
        let faults = faults.map(|(index, it)| (it.at, Some(index)));
        let mut plan_events: Vec<_> = faults.chain(plan.heal.map(|at| (at, None))).collect();
        for (at, _) in &plan_events {
            queue.push_plan_event(at.ns());
        }
        plan_events.sort_by_key(|(at, _)| *at);
        let plan_events = plan_events.into_iter().rev().map(|(_, it)| it).collect();
        queue.push(CHECK_INTERVAL_NS, Due::PeriodicCheck);
        let clients = Clients::new(plan.workload, seed.stream(Stream::Workload));
        for client in 0..clients.all.len() {
            let at = plan.workload.begin.ns() + client as u64 * 7_000_000;
            queue.push(at, Due::Client { client, turn: 0 });
        }
        let readers = Readers {
            all: vec![Reader::default(); plan.readers.readers as usize],
            random: seed.part(READERS).stream(Stream::Workload),
        };
        for reader in 0..readers.all.len() {
            let at = READERS_BEGIN.ns() + reader as u64 * 11_000_000;
            queue.push(at, Due::Reader { reader, turn: 0 });
        }
        let first_evaluation = plan.expect.iter().map(|it| it.since.ns()).min();
        let mut simulation = Simulation {
            services: Services::start(&mut queue, plan, &seed),
            now: 0,
            queue,
            plan_events,
            network: Network::new(hosts.len(), plan.network, seed.stream(Stream::Network)),
            plan: plan.clone(),
            hosts,
            conns: Vec::new(),
            disk_random: seed.stream(Stream::Disk),
            clients,
            readers,
            gossip_random: seed.part(WRITERS).stream(Stream::Workload),
            message_workload: MessageWorkload::new(
                seed.part(MESSAGE_WORKLOAD).stream(Stream::Workload),
            ),
            state_factory,
            host_fault: HostFault::of(plan.mutant.as_deref()),
            checkers,
            violation: None,
            trace: Trace::default(),
            record: None,
            stopwatch: None,
            recorded_cuts: Vec::new(),
            recorded_changes: 0,
            totals: Totals::default(),
            marks: Marks::default(),
            had_fault: false,
            planned_change_at: None,
            process_changes: 0,
            next_to_check: 0,
            next_sender: 0,
            actions: Vec::new(),
            link_outputs: LinkOutputs::default(),
            unflushed: Vec::new(),
            scratch: Vec::new(),
            spare_segments: Vec::new(),
            primary: name(PRIMARY),
            exclusive: name(EXCLUSIVE),
            trackers: plan.expect.iter().map(Tracker::new).collect(),
            next_evaluation: first_evaluation.unwrap_or(NEVER),
            history: History::default(),
            unsettled_at: 0,
            answers: Vec::new(),
            open_commands: BTreeMap::new(),
            hostile_peers: Vec::new(),
            had_hostile_peer: false,
        };
        for (links, change) in &plan.link_profiles {
            let pairs = simulation.pairs(links);
            simulation.network.change(None, pairs, *change);
        }
        simulation
    }

    /// Handles events until the plan ends or a violation ends the run. Calls `observe` with the
    /// time of each event before handling it.
    pub(crate) fn run(&mut self, mut observe: impl FnMut(&Simulation, u64)) {
        memory::prepare(self.plan.nodes);
        let end = self.plan.end.ns();
        self.catch_panic(|simulation| {
            while let Some((at, due)) = simulation.queue.pop() {
                if at > end || simulation.violation.is_some() {
                    break;
                }
                observe(simulation, at);
                simulation.evaluate_until(at);
                simulation.now = at;
                simulation.on_due(due);
                simulation.note_conditions();
            }
            if simulation.violation.is_none() {
                simulation.evaluate_until(end);
            }
        });
    }

    /// Handles an event, or defers it if its process is paused or busy.
    fn on_due(&mut self, due: Due) {
        match self.host_of(&due) {
            Some(host) if self.hosts[host].paused => self.hosts[host].backlog.push(due),
            Some(host) if self.defer_if_busy(host, due) => {}
            Some(_) | None => self.dispatch(due),
        }
    }

    fn dispatch(&mut self, due: Due) {
        if let Due::Client { .. }
        | Due::Reader { .. }
        | Due::Session { .. }
        | Due::Process {
            what: ProcessDue::Transfer,
            ..
        } = due
        {
            self.checkers.event_rate.requested(self.now);
        }
        match due {
            Due::Process { host, boot, what } => {
                if self.is_current_boot(host, boot) {
                    self.on_process_due(host, what);
                }
            }
            Due::CpuFree { host } => self.on_cpu_free(host),
            Due::Arrived { conn, end } => while self.take_segment(conn, end).is_some() {},
            Due::LinkTick { conn, end } => {
                self.on_link_tick(conn, end);
            }
            Due::Writable { conn, end } => self.flush(conn, end),
            Due::Session { client, turn } => self.on_session_client(client, turn),
            Due::Opened { from, boot, dial } => self.on_opened(from, boot, dial),
            Due::PlanEvent => self.on_plan_event(),
            Due::Attack { fault } => self.on_attack(fault),
            Due::Restart { host, boot } => {
                if self.hosts[host].boot == boot {
                    self.on_restart(host);
                }
            }
            Due::FaultEnd(fault) => self.on_fault_end(fault),
            Due::Client { client, turn } => self.on_client(client, turn),
            Due::Reader { reader, turn } => self.on_reader(reader, turn),
            Due::PeriodicCheck => self.on_periodic_check(),
        }
    }

    fn on_process_due(&mut self, host: usize, what: ProcessDue) {
        match what {
            ProcessDue::Wake => self.on_wake(host),
            ProcessDue::Synced { sync } => self.on_synced(host, sync),
            ProcessDue::Stalled { sync } => self.on_stalled(host, sync),
            ProcessDue::Workload => self.on_workload_turn(host),
            ProcessDue::ServiceWake => _ = self.on_service_wake(host),
            ProcessDue::Release { holder } => self.release_device(host, holder),
            ProcessDue::Drain { restart } => {
                if self.drain(host, restart) {
                    self.execute_pending_crash(host);
                }
            }
            ProcessDue::Leave { fault } => self.leave_when_drained(host, fault),
            ProcessDue::EndDrain { leave } => self.end_drain(host, leave),
            ProcessDue::Transfer => self.on_transfer(host),
            ProcessDue::SlowWorkDone { number } => self.on_slow_work_done(host, number),
            ProcessDue::DialFailed { dial, is_refused } => {
                self.on_dial_failed(host, dial, is_refused);
            }
            ProcessDue::HungUp { link } => self.step(host, Event::LinkDown { link }),
            ProcessDue::Join => self.on_join(host),
            ProcessDue::HostStateSaved => self.on_host_state_saved(host),
        }
    }

    /// Schedules an event for the current boot of a host.
    fn push_for(&mut self, host: usize, at: u64, what: ProcessDue) {
        let boot = self.hosts[host].boot;
        self.queue.push(at, Due::Process { host, boot, what });
    }

    /// Runs the final checks and builds the report.
    pub(crate) fn finish(mut self) -> Report {
        self.run_final_checks();
        self.totals.simulated_ns = self.now;
        (self.totals.longest_gap_ns, self.totals.longest_gap_from_ns) = self.longest_gap();
        self.totals.acknowledged = self.checkers.acknowledged_survive.count();
        self.totals.leaders = self.checkers.one_leader_per_term.terms();
        self.totals.converged_after_ns = self.checkers.membership_converges.converged_after();
        let live = self.live().into_iter().map(|index| self.hosts[index].id);
        let progress = &self.checkers.progress;
        self.totals.progress_after_ns = progress.acknowledged_after();
        self.totals.all_serve_after_ns = progress.all_serve_after(live);
        let (draws, trace) = (self.last_draws(), self.trace.hash());
        let timeline = self.record.as_deref().map(timeline::all);
        let mut warnings = margins::warnings(&self.plan);
        if self.totals.acknowledged > 0 && self.clients.are_done() {
            let done = self.now - self.totals.unacknowledged_for(self.now);
            let done = Span::from_ms(done.div_ceil(1_000_000));
            warnings.extend(margins::fault_after_last_request(&self.plan, done));
        }
        let report = Report {
            name: self.plan.name.clone(),
            seed: self.plan.seed,
            trace: format!("{trace:016x}"),
            fingerprint: format!("{trace:016x}-{:08x}", draws >> 32),
            expectations: self.verdicts(),
            warnings,
            violation: self.violation,
            totals: self.totals,
            marks: self.marks,
            timeline: timeline.unwrap_or_default(),
        };
        memory::release(self.hosts.len(), (self.hosts, self.conns));
        report
    }

    /// Runs the end-of-run checks, unless the run has already failed.
    pub(crate) fn run_final_checks(&mut self) {
        if self.violation.is_none() {
            self.catch_panic(Simulation::check_everything);
        }
    }

    /// Reports a panic in `work` as a violation, so that its plan is saved, shrunk and replayed.
    fn catch_panic(&mut self, work: impl FnOnce(&mut Simulation)) {
        let verdict = crate::panics::catch(|| work(self));
        self.verify("no_panic", verdict);
    }

    /// Keeps the first violation of a run.
    fn verify(&mut self, checker: &'static str, verdict: Verdict) {
        if let Err(what) = verdict {
            self.record_violation(checker, what);
        }
    }

    #[cold]
    fn record_violation(&mut self, checker: &'static str, what: String) {
        // These checkers judge a node by what its peers say, so hostile peers invalidate them.
        let assumes_honesty = ASSUME_HONEST_PEERS.contains(&checker);
        if self.violation.is_none() && !(self.had_hostile_peer && assumes_honesty) {
            let violation = Violation {
                checker,
                at_ns: self.now,
                what,
            };
            self.note(None, What::Violated(violation.clone()));
            self.violation = Some(violation);
        }
    }

    /// Hashes the next value of every random stream. Two runs that consumed different amounts of
    /// randomness differ here even if their traces are equal.
    fn last_draws(&mut self) -> u64 {
        let mut fold = StableHasher::default();
        fold.write_u64(self.network.random.word());
        fold.write_u64(self.disk_random.word());
        fold.write_u64(self.queue.draw());
        fold.write_u64(self.clients.random.word());
        fold.write_u64(self.readers.random.word());
        fold.write_u64(self.gossip_random.word());
        fold.write_u64(self.message_workload.random.word());
        fold.write_u64(self.services.random.word());
        fold.finish()
    }

    /// The host whose process handles an event, if any.
    fn host_of(&self, due: &Due) -> Option<usize> {
        if let Due::Process { host, .. } = due {
            return Some(*host);
        }
        let (Due::Arrived { conn, end }
        | Due::LinkTick { conn, end }
        | Due::Writable { conn, end }) = due
        else {
            return None;
        };
        Some(self.conns[*conn].as_ref()?.ends[*end].host)
    }

    /// The index of a node's host. Nodes that a hostile peer invented have none.
    fn index_of(&self, node: NodeId) -> Option<usize> {
        Some(Host::index_of(node)).filter(|index| *index < self.hosts.len())
    }

    /// The nodes of all processes.
    fn views(&self) -> impl Iterator<Item = View<'_>> {
        self.hosts.iter().filter_map(Host::view)
    }

    /// Proposes a command through a host's node, without waiting for the answer.
    fn propose(&mut self, host: usize, command: control::Command) {
        self.command(host, Ticket(0), proposal(command));
    }

    fn is_current_boot(&self, host: usize, boot: u64) -> bool {
        self.hosts[host].process.is_some() && self.hosts[host].boot == boot
    }

    fn on_wake(&mut self, index: usize) {
        let now = self.now;
        let process = self.hosts[index].process.as_mut();
        let Some(process) = process.filter(|it| it.armed <= now) else {
            return;
        };
        process.armed = NEVER;
        let due = process
            .node
            .deadline()
            .is_some_and(|d| process.clock.when(d.at) <= now);
        if due {
            self.step(index, Event::Tick);
        } else {
            self.arm(index);
        }
    }

    /// Schedules a wake-up for the node's deadline, unless an earlier one is already queued.
    fn arm(&mut self, index: usize) -> Option<()> {
        let process = self.hosts[index].process.as_mut()?;
        let deadline = process.node.deadline()?;
        let at = process.clock.when(deadline.at).max(self.now);
        if at < process.armed {
            process.armed = at;
            self.push_for(index, at, ProcessDue::Wake);
        }
        Some(())
    }

    /// The only place where a node is stepped.
    fn step(&mut self, index: usize, event: Event) {
        let now = self.now;
        let before = self.before(index, &event);
        let own_state = self.own_state_before(index, &event);
        let host = &mut self.hosts[index];
        let (Some(process), Some(before)) = (host.process.as_mut(), before) else {
            return;
        };
        if let Some(sender) = before.sender {
            process.contacts.insert(sender, now);
        }
        let mut actions = std::mem::take(&mut self.actions);
        self.totals.events += 1;
        self.totals.steps.count(Kind::of(&event));
        self.trace.step(now, host.id.0, &event);
        let is_tick = matches!(event, Event::Tick);
        let kept = self.record.is_some().then(|| Box::new(event.clone()));
        let due = kept.as_ref().filter(|_| is_tick);
        let due = due.and_then(|_| process.node.deadline()).map(|d| d.why);
        let local = process.clock.at(now);
        let begun = self.stopwatch.is_some().then(Instant::now);
        let node = &mut process.node;
        host_mutants::step(self.host_fault, node, local, event, &mut actions);
        if let (Some(stopwatch), Some(begun)) = (&mut self.stopwatch, begun) {
            *stopwatch += begun.elapsed();
        }
        self.trace.actions(&actions);
        if let (Some(record), Some(event)) = (&mut self.record, kept) {
            let step = Step {
                now: local,
                event: *event,
                due,
                actions: actions.clone(),
            };
            let ends = |link| process.links.get(slot(link)).copied();
            record.stepped(now, host.id, step, &ends);
        }
        self.totals.actions += actions.len() as u64;
        let nodes = self.hosts.len();
        verify!(self: event_rate.stepped(now, index, nodes as u64));
        verify!(self: actions_per_step::check(&actions, nodes));
        self.observe_step(index, &before, &actions);
        self.observe_gossip_state(index, own_state, &actions);
        self.observe_raft(index, before.soft_state, &actions);
        let mut must_crash = false;
        for action in &actions {
            must_crash |= self.perform(index, action);
        }
        actions.clear();
        self.actions = actions;
        self.flush_submitted();
        if self.hosts[index].condition == Condition::Gone {
            return self.stop_departed(index);
        }
        if must_crash {
            return self.execute_pending_crash(index);
        }
        self.begin_sync(index);
        self.arm(index);
    }

    /// Performs an action. Returns true if the process must end after this step.
    fn perform(&mut self, index: usize, action: &Action) -> bool {
        match *action {
            Action::Send {
                link, ref message, ..
            } => {
                let altered = self.altered(index);
                let sent = altered.as_ref().unwrap_or(message);
                self.transmit(index, link, message.priority(), sent);
                return matches!(message, Message::Raft(VoteReply(reply)) if reply.granted)
                    && self.count_down(index, |moment| matches!(moment, CrashPoint::VoteSent(_)));
            }
            Action::Dial { address, expected } => {
                let pending = PendingDial {
                    address,
                    expected,
                    relay: None,
                    is_solicited: true,
                };
                self.dial(index, pending);
            }
            Action::DialThrough {
                relay,
                relay_address,
                node,
                address,
            } => {
                let pending = PendingDial {
                    address,
                    expected: Some(node),
                    relay: host_at(relay_address).map(|host| (host, relay.is_detour)),
                    is_solicited: false,
                };
                self.dial(index, pending);
            }
            Action::Hangup { link } => {
                self.hang_up(index, link);
            }
            Action::Admit { link } => {
                self.admit(index, link);
            }
            Action::Persist { lsn, ref record } => {
                self.hosts[index].disk.append(lsn, record);
                return self.count_down(index, |moment| match moment {
                    CrashPoint::Persist(_) => true,
                    CrashPoint::Vote(_) => vote_of(record).is_some(),
                    CrashPoint::Now | CrashPoint::VoteSent(_) | CrashPoint::Synced(_) => false,
                });
            }
            Action::Reply { ticket, ref answer } => self.on_reply(index, ticket, answer),
            Action::Machines(ref work) => self.on_machine_work(index, work),
            Action::PublishRoutes(ref routes) => {
                if let Some(process) = &mut self.hosts[index].process {
                    process.routes = routes.clone();
                }
            }
            Action::Halt(_) => return self.on_incompatible(index),
            Action::Notify(ref notice) => return self.on_notice(index, notice),
        }
        false
    }

    /// Reacts to a notice as a host does. Returns true if the process must end after this step.
    fn on_notice(&mut self, index: usize, notice: &Notice) -> bool {
        if let Notice::Membership(JoinRejected { reason, .. }) = notice {
            if let Reason::Level(_) = reason {
                return self.on_incompatible(index);
            } else if let Reason::Removed { at } = reason {
                self.on_removed(index, *at);
            }
        }
        if self.note_restart(index, notice) {
            return true;
        }
        self.note_services(index, notice);
        if let Some(peer) = notice.lost_peer() {
            self.on_peer_dead(index, peer);
        }
        if let Notice::Started { .. } = notice {
            if let Some(process) = self.hosts[index].process.as_mut() {
                process.started = true;
            }
            self.push_for(index, self.now, ProcessDue::Join);
            self.push_for(index, self.now, ProcessDue::Workload);
            self.start_services(index);
            self.checkers.slow_reader_alone.started(index, self.now);
        }
        false
    }
}

/// Schedules the start of all initial nodes, at most 3 ms apart and all within one second.
fn start_all(queue: &mut Queue, plan: &Plan, hosts: &[Host]) {
    let apart = 3_000_000.min(1_000_000_000 / plan.nodes);
    for (host, _) in (hosts.iter().enumerate()).filter(|(_, it)| it.condition == Condition::Ready) {
        queue.push(host as u64 * apart, Due::Restart { host, boot: 0 });
    }
}

/// A command for the log under a request id that the node chooses.
fn proposal(command: control::Command) -> Command {
    let request = None;
    Command::Propose { request, command }
}

/// The link's number as an index.
fn slot(link: LinkId) -> usize {
    usize::try_from(link.0).unwrap_or(usize::MAX)
}
