//! The simulation of a run: hosts with their disks, the connections between them, the clients, and
//! the checkers.
//!
//! * I1: a node is stepped only here, in `Simulation::step`; what it asks for is done before
//!   anything else happens to it, except that a crash may come first.
//! * I2: each process has its own clock, which begins at 0 when it starts.
//!
//! Split by what happens: `boots` of processes,
//! `connections`, `traffic`, `process_workload`, `faults`, `clients`;
//! `watch`, `witness`, `beliefs` and `looks` show it to the checkers, `recording` keeps it.

/// Asks a checker for its verdict on what it is shown, and keeps the first violation.
macro_rules! demand {
    ($self:ident: $checker:ident.$method:ident($($shown:expr),* $(,)?)) => {{
        let verdict = $self.checkers.$checker.$method($($shown),*);
        $self.demand(stringify!($checker), verdict);
    }};
    ($self:ident: $checker:ident::$method:ident($($shown:expr),* $(,)?)) => {{
        let verdict = $crate::checkers::$checker::$method($($shown),*);
        $self.demand(stringify!($checker), verdict);
    }};
}

mod asking;
mod beliefs;
mod breakage;
mod clients;
mod clock;
mod connections;
mod entries;
mod faults;
mod holding;
mod host;
mod host_states;
mod hostile;
mod judge;
mod levels;
mod link_outputs;
mod machine;
mod message_workload;
mod periodic_checks;
mod processes;
mod reading;
mod recording;
mod restarts;
mod services;
mod sessions;
mod states;
mod step_input;
mod step_observer;
mod traffic;
mod watch;

use std::hash::Hasher;
use std::time::{Duration, Instant};

use quorate_core::id::{LinkId, NodeId, RoleName};
use quorate_core::membership::MemberEvent;
use quorate_core::node::{Action, Event, ValidConfig};
use quorate_core::notice::Notice;
use quorate_core::seed::{Random, Seed, Stream};

use self::asking::Told;
pub(crate) use self::asking::{RESTART_MS, is_of_plan};
use self::host::{Condition, Host, PendingDial, host, host_at, name};
use self::hostile::HostilePeer;
pub use self::hostile::attacks;
use self::judge::{Sightings, Trial};
use self::message_workload::MessageWorkload;
use self::periodic_checks::CHECK_INTERVAL_NS;
use self::services::Services;
pub(crate) use self::traffic::Direction;
use self::watch::vote_sent;
use crate::checkers::{Checkers, Violation, answered_once, cut_is_seen};
use crate::engine::Queue;
use crate::engine::des::{Due, ProcessDue};
use crate::engine::memory;
use crate::host_state::Begin;
use crate::marks::Marks;
use crate::network::{Conn, NetworkLinks};
use crate::plan::{Moment, Plan};
use crate::readers::Readers;
use crate::record::{Record, Step};
use crate::report::{Fingerprint, Report, Totals};
use crate::steps::{Kind, Stopwatch};
use crate::timeline;
use crate::trace::{Fold, Trace};
use crate::workload::Workload;

const NEVER: u64 = u64::MAX;
/// The part of a run's seed that the writers of state draw from; nodes use the small numbers.
const WRITERS: u64 = 1 << 32;
/// And the one the readers draw from.
const READERS: u64 = WRITERS + 1;
/// The part that the hosts' senders and readers draw from.
const MESSAGE_WORKLOAD: u64 = 1 << 33;
/// The role the clients write under.
pub const PRIMARY: &str = "primary";
/// The role whose resource cannot check epochs.
pub const EXCLUSIVE: &str = "device";

/// The state of a run.
pub struct Simulation {
    /// The simulated time, in nanoseconds since the start of the run.
    pub now: u64,
    /// What is due.
    pub queue: Queue,
    plan: Plan,
    hosts: Vec<Host>,
    conns: Vec<Option<Box<Conn>>>,
    links: NetworkLinks,
    network: Random,
    disks: Random,
    workload: Workload,
    readers: Readers,
    /// Who writes what state, and when.
    writers: Random,
    /// What senders send and how readers read.
    message_workload: MessageWorkload,
    /// How the host's own state begins.
    begin: Begin,
    /// The transactions and sessions of the hosts.
    services: Services,
    checkers: Checkers,
    violation: Option<Violation>,
    trace: Trace,
    record: Option<Box<Record>>,
    /// Times every step, if it is there.
    pub stopwatch: Option<Stopwatch>,
    /// The ways as the record knows them, and how often they had changed by then.
    cut_seen: Vec<bool>,
    changes_seen: u64,
    totals: Totals,
    marks: Marks,
    /// A fault has struck.
    is_troubled: bool,
    /// Starts and ends of processes so far: which boots there are.
    boots: u64,
    /// Where the next look begins.
    next_look: usize,
    /// Who sends its messages next.
    next_talker: usize,
    actions: Vec<Action>,
    heard: Vec<sessions::LinkOutput>,
    touched: Vec<(usize, usize)>,
    scratch: Vec<u8>,
    primary: RoleName,
    trials: Vec<Trial>,
    next_judgement: u64,
    sightings: Sightings,
    /// When somebody that is gone was last seen among the live members of any node.
    unsettled_at: u64,
    /// What became of the commands of the plan.
    answers: Vec<Told>,
    hostile_peers: Vec<HostilePeer>,
    /// There is or was a hostile peer.
    is_lied_to: bool,
}

impl Simulation {
    /// The simulation of a plan, at its beginning: all processes have just been started.
    #[must_use]
    pub fn new(plan: &Plan) -> Simulation {
        Simulation::with_host_state(plan, Begin::default())
    }

    /// The same, where the hosts have this state.
    #[must_use]
    pub(crate) fn with_host_state(plan: &Plan, begin: Begin) -> Simulation {
        let seed = Seed::from_number(plan.seed);
        let hosts: Vec<Host> = (1..=plan.nodes)
            .map(|node| host(plan, &seed, node))
            .collect();
        let longest = |of: fn(&ValidConfig) -> Duration| {
            let all = hosts.iter().map(|host| of(&host.config));
            all.max().unwrap_or_default()
        };
        let patience = longest(|it| {
            it.transport.idle_timeout + it.health.unreachable_after + it.health.settle
        });
        let checkers = Checkers {
            answered_once: answered_once::Checker::with_timeout(longest(|it| {
                it.control.proposal_timeout
            })),
            cut_is_seen: cut_is_seen::Checker::with_patience(patience),
            ..Checkers::default()
        };
        let mut queue = Queue::new(&seed);
        start_all(&mut queue, plan, &hosts);
        for (index, scheduled) in plan.faults.iter().enumerate() {
            queue.push(scheduled.at.ns(), Due::Fault(index));
        }
        if let Some(heal) = plan.heal {
            queue.push(heal.ns(), Due::HealAll);
        }
        queue.push(CHECK_INTERVAL_NS, Due::Look);
        let workload = Workload::new(plan.workload, seed.stream(Stream::Workload));
        for client in 0..workload.count() {
            let at = plan.workload.begin.ns() + client as u64 * 7_000_000;
            queue.push(at, Due::Client { client, turn: 0 });
        }
        let readers = seed.part(READERS).stream(Stream::Workload);
        let readers = Readers::new(plan.readers, readers);
        for reader in 0..readers.len() {
            let at = 1_000_000_000 + reader as u64 * 11_000_000;
            queue.push(at, Due::Reader { reader, turn: 0 });
        }
        let mut simulation = Simulation {
            services: Services::start(&mut queue, plan, &seed),
            now: 0,
            queue,
            links: NetworkLinks::new(hosts.len(), plan.network),
            plan: plan.clone(),
            hosts,
            conns: Vec::new(),
            network: seed.stream(Stream::Network),
            disks: seed.stream(Stream::Disk),
            workload,
            readers,
            writers: seed.part(WRITERS).stream(Stream::Workload),
            message_workload: MessageWorkload::new(
                seed.part(MESSAGE_WORKLOAD).stream(Stream::Workload),
            ),
            begin,
            checkers,
            violation: None,
            trace: Trace::default(),
            record: None,
            stopwatch: None,
            cut_seen: Vec::new(),
            changes_seen: 0,
            totals: Totals::default(),
            marks: Marks::default(),
            is_troubled: false,
            boots: 0,
            next_look: 0,
            next_talker: 0,
            actions: Vec::new(),
            heard: Vec::new(),
            touched: Vec::new(),
            scratch: Vec::new(),
            primary: name(PRIMARY),
            trials: Vec::new(),
            next_judgement: NEVER,
            sightings: Sightings::default(),
            unsettled_at: 0,
            answers: Vec::new(),
            hostile_peers: Vec::new(),
            is_lied_to: false,
        };
        simulation.set_out();
        simulation
    }

    /// What is so before anything happens.
    fn set_out(&mut self) {
        for (links, change) in self.plan.link_profiles.clone() {
            let pairs = self.pairs(&links);
            self.links.change(None, pairs, change);
        }
        let voters = (1..=self.plan.voters).map(NodeId).collect();
        self.checkers.snapshots_match_the_log.begins(voters);
        self.open_trials();
    }

    /// Whether the run has ended early.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.violation.is_some()
    }

    /// Lets happen what is due.
    pub fn on_due(&mut self, due: Due) {
        match self.host_of(&due) {
            Some(host) if self.hosts[host].paused => self.hosts[host].backlog.push(due),
            Some(host) if self.must_wait(host, due) => {}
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
                if self.is_life(host, boot) {
                    self.on_process_due(host, what);
                }
            }
            Due::Turn { host } => self.on_turn(host),
            Due::Arrived { conn, end } => while self.take_segment(conn, end).is_some() {},
            Due::LinkTick { conn, end } => {
                self.on_link_tick(conn, end);
            }
            Due::Writable { conn, end } => self.flush(conn, end),
            Due::Session { client, turn } => self.on_session_client(client, turn),
            Due::Opened { from, boot, dial } => self.on_opened(from, boot, dial),
            Due::Fault(index) => self.on_fault(index),
            Due::Lie { fault } => self.on_lie(fault),
            Due::Restart { host, boot } => {
                if self.hosts[host].boot == boot {
                    self.on_restart(host);
                }
            }
            Due::Over(fault) => self.on_over(fault),
            Due::Client { client, turn } => self.on_client(client, turn),
            Due::Reader { reader, turn } => self.on_reader(reader, turn),
            Due::HealAll => self.on_heal_all(),
            Due::Look => self.on_periodic_check(),
        }
    }

    fn on_process_due(&mut self, host: usize, what: ProcessDue) {
        match what {
            ProcessDue::Wake => self.on_wake(host),
            ProcessDue::Synced => self.on_synced(host),
            ProcessDue::Stalled => self.on_stalled(host),
            ProcessDue::Workload => self.on_workload_turn(host),
            ProcessDue::ServiceWake => self.on_service_wake(host),
            ProcessDue::Release { holder } => self.release_device(host, holder),
            ProcessDue::Transfer => self.on_transfer(host),
            ProcessDue::DialFailed { dial, is_refused } => {
                self.on_dial_failed(host, dial, is_refused);
            }
            ProcessDue::HungUp { link } => self.step(host, Event::LinkDown { link }),
            ProcessDue::Join => self.on_join(host),
            ProcessDue::HostStateSaved => self.on_host_state_saved(host),
        }
    }

    /// Something is due for the present process of a host.
    fn push_for(&mut self, host: usize, at: u64, what: ProcessDue) {
        let boot = self.hosts[host].boot;
        self.queue.push(at, Due::Process { host, boot, what });
    }

    /// The end: the last checks, and what the run came to.
    #[must_use]
    pub fn finish(mut self) -> Report {
        self.check_last();
        self.totals.simulated_ns = self.now;
        (self.totals.longest_gap_ns, self.totals.longest_gap_from_ns) = self.longest_gap();
        self.totals.acknowledged = self.checkers.acknowledged_survive.count();
        self.totals.leaders = self.checkers.one_leader_per_term.terms();
        self.totals.converged_after_ns = self.checkers.membership_converges.converged_after();
        let live = self.live().into_iter().map(|index| self.hosts[index].id);
        let progress = &self.checkers.progress;
        self.totals.progress_after_ns = progress.acknowledged_after();
        self.totals.all_serve_after_ns = progress.all_serve_after(live);
        let draws = self.last_draws();
        let print = Fingerprint {
            trace: self.trace.hash(),
            draws,
        };
        let expectations = self.verdicts();
        let mut report = Report::new(&self.plan, print, self.totals, expectations);
        report.violation = self.violation;
        report.marks = self.marks;
        report.timeline = self
            .record
            .as_deref()
            .map(timeline::all)
            .unwrap_or_default();
        memory::release(self.hosts.len(), (self.hosts, self.conns));
        report
    }

    /// What can be said only at the end.
    pub fn check_last(&mut self) {
        if self.violation.is_none() {
            self.check_everything();
        }
    }

    /// The next word of every random stream of the simulation: two runs that drew differently
    /// differ here even when nothing came of it.
    fn last_draws(&mut self) -> u64 {
        let mut fold = Fold::default();
        fold.write_u64(self.network.word());
        fold.write_u64(self.disks.word());
        fold.write_u64(self.queue.draw());
        fold.write_u64(self.workload.draw());
        fold.write_u64(self.readers.draw());
        fold.write_u64(self.writers.word());
        fold.write_u64(self.message_workload.random.word());
        fold.write_u64(self.services.random.word());
        fold.finish()
    }

    /// The process a due thing is for; a paused one gets it later.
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

    fn is_life(&self, host: usize, boot: u64) -> bool {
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

    /// One heap entry per node: a new one only if the deadline has come closer.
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
        if let Event::Received { link, .. } = &event {
            self.note_contact(index, *link);
        }
        let before = self.before(index, &event);
        let host = &mut self.hosts[index];
        let (Some(process), Some(before)) = (host.process.as_mut(), before) else {
            return;
        };
        let mut actions = std::mem::take(&mut self.actions);
        let kind = Kind::of(&event);
        self.totals.events += 1;
        self.totals.steps.count(kind);
        self.trace.step(now, host.id.0, &event);
        let is_tick = matches!(event, Event::Tick);
        let kept = self.record.is_some().then(|| event.clone());
        let due = kept.as_ref().filter(|_| is_tick);
        let due = due.and_then(|_| process.node.deadline()).map(|d| d.why);
        let local = process.clock.at(now);
        let begun = self.stopwatch.is_some().then(Instant::now);
        process.node.step(local, event, &mut actions);
        if let (Some(stopwatch), Some(begun)) = (&mut self.stopwatch, begun) {
            stopwatch.add(kind, begun.elapsed());
        }
        self.trace.actions(&actions);
        if let (Some(record), Some(event)) = (&mut self.record, kept) {
            record.stepped(Step {
                at_ns: now,
                node: host.id,
                now: local,
                event,
                due,
                actions: &actions,
                ends: &|link| process.links.get(slot(link)).copied(),
            });
        }
        self.totals.actions += actions.len() as u64;
        let nodes = self.hosts.len();
        demand!(self: event_rate.stepped(now, index, nodes as u64));
        demand!(self: actions_per_step::check(&actions, nodes));
        self.observe_step(index, &before, &actions);
        self.observe_state(index);
        self.observe(index, &actions);
        let mut is_doomed = false;
        for action in actions.drain(..) {
            is_doomed |= self.perform(index, action);
        }
        self.actions = actions;
        self.flush_touched();
        if self.hosts[index].condition == Condition::Gone {
            return self.end_of_leave(index);
        }
        if is_doomed {
            return self.execute_pending_crash(index);
        }
        self.begin_sync(index);
        self.arm(index);
    }

    /// Does what a node wants done; true if it must crash before anything else.
    fn perform(&mut self, index: usize, action: Action) -> bool {
        match action {
            Action::Send {
                link,
                priority,
                ref message,
                ..
            } => {
                self.submit(index, link, priority, message);
                return vote_sent(&action).is_some()
                    && self.count_down(index, |moment| matches!(moment, Moment::VoteSent(_)));
            }
            Action::Dial { address, expected } => {
                let relay = None;
                self.dial(
                    index,
                    PendingDial {
                        address,
                        expected,
                        relay,
                    },
                );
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
                };
                self.dial(index, pending);
            }
            Action::Hangup { link } => {
                self.hang_up(index, link);
            }
            Action::Admit { link } => {
                self.admit(index, link);
            }
            Action::Persist { lsn, record } => {
                self.hosts[index].disk.append(lsn, &record);
                let is_vote = crate::disk::vote_of(&record).is_some();
                return self.count_down(index, |moment| match moment {
                    Moment::Persist(_) => true,
                    Moment::Vote(_) => is_vote,
                    Moment::Now | Moment::VoteSent(_) | Moment::Synced(_) => false,
                });
            }
            Action::Reply { ticket, answer } => self.on_reply(index, ticket, answer),
            Action::Machines(work) => self.on_machine_work(index, work),
            Action::PublishRoutes(_) => {}
            Action::Halt(_) => return self.on_unfit(index),
            Action::Notify(notice) if levels::says_unfit(&notice) => return self.on_unfit(index),
            Action::Notify(notice) => {
                if self.note_restart(index, &notice) {
                    return true;
                }
                self.note_services(index, &notice);
                if let Notice::Member(MemberEvent::Died { peer, .. }) = notice {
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
            }
        }
        false
    }
}

/// All processes that are not kept for later start, a few milliseconds apart, as an operator or a
/// supervisor would do it; all within a second.
fn start_all(queue: &mut Queue, plan: &Plan, hosts: &[Host]) {
    let apart = 3_000_000.min(1_000_000_000 / plan.nodes);
    for (host, _) in (hosts.iter().enumerate()).filter(|(_, it)| it.condition == Condition::Fine) {
        queue.push(host as u64 * apart, Due::Restart { host, boot: 0 });
    }
}

/// The link's number as an index.
fn slot(link: LinkId) -> usize {
    usize::try_from(link.0).unwrap_or(usize::MAX)
}
