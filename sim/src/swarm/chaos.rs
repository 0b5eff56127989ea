//! Generates the random faults of a plan, one after the other.
//!
//! * I1: permanent losses leave a majority of the plan's initial voters.
//! * I2: no fault names a late joiner before it joins.
//! * I3: a node that is rebuilt, or has lost its disk, counts as lost: others must be able to
//!   decide without it.
//! * I4: a disk is wiped only if the cluster is bootstrapped by agreement. Otherwise a wiped disk
//!   voids the guarantees (`docs/scenarios.md`).

use std::ops::RangeInclusive;

use clap::ValueEnum;
use quorate_core::seed::Random;

use super::{ms, pick, small_count, us};
use crate::plan::{
    Change, Crash, CrashPoint, DiskOutcome, Fault, NetworkLinks, NodeCommand, PartitionMember,
    Plan, RestartOptions, Who,
};
use crate::simulation::{EXCLUSIVE, PRIMARY, RESTART_MS};
use crate::span::Span;

/// At most this many nodes of a plan join late.
const LATE_MAX: u64 = 2;
/// At most this many leave one soon after the other.
const LEAVERS_MAX: u64 = 7;
/// The largest clock drift, in parts per million.
pub(super) const DRIFT_PPM_MAX: u64 = 50_000;
/// Guessed epochs go up to this; roles get such epochs in the first half of a run.
const EPOCHS: u64 = 60;

/// The kinds of faults that a plan is drawn from: every fault that a scenario can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    /// One link is cut, in one direction or both.
    Cut,
    /// All links to or from a node are cut.
    CutAll,
    /// Two groups that cannot reach each other.
    Partition,
    /// The leader and some others against the rest.
    PartitionLeader,
    /// All links open.
    HealAll,
    /// All links get an extra delay.
    Delay,
    /// Some links lose, duplicate, reorder, delay or throttle segments.
    Degrade,
    /// Connections become half-open.
    HalfOpen,
    /// Connections break at both ends.
    Reset,
    /// Data in flight is held, then delivered in one burst.
    Stall,
    /// A process crashes and restarts.
    Crash,
    /// A process crashes after it wrote some records.
    CrashAtPersist,
    /// A process crashes in the middle of a vote.
    CrashAtVote,
    /// A process crashes between a sync and the messages that waited for it.
    CrashAtSync,
    /// A machine vanishes, and its peers get no notice.
    CrashSilently,
    /// A process restarts at another address.
    Move,
    /// A process is paused.
    Pause,
    /// A processor is slow.
    SlowCpu,
    /// A clock runs fast or slow.
    Drift,
    /// A clock jumps ahead.
    Jump,
    /// A disk is slow.
    SlowDisk,
    /// A disk completes no sync for a while.
    StallDisk,
    /// A disk fails permanently.
    FailDisk,
    /// A bit of a log flips, and its process starts anew.
    FlipBit,
    /// A disk is lost, or a bit of a log flips, and its node is rebuilt from its peers.
    Rebuild,
    /// A new node joins.
    Join,
    /// A node leaves, and perhaps rejoins.
    Leave,
    /// The leader is asked to hand over.
    Transfer,
    /// The leader is asked to change the voters.
    Voters,
    /// Some node receives a command.
    Ask,
}

/// Adds random faults to a plan.
pub(super) struct Chaos<'a> {
    plan: &'a mut Plan,
    pub(super) random: &'a mut Random,
    /// The nodes that a fault may name.
    present: Vec<u64>,
    /// The nodes that join later.
    late: Vec<u64>,
    /// This many nodes may still be lost for good.
    losses_left: u64,
    /// The nodes that are lost for good.
    pub(super) lost: Vec<u64>,
    /// When the faults end.
    faults_end_ms: u64,
}

impl<'a> Chaos<'a> {
    /// Creates a generator for faults of these kinds, up to `faults_end_ms`.
    pub(super) fn new(
        plan: &'a mut Plan,
        random: &'a mut Random,
        kinds: &[Kind],
        faults_end_ms: u64,
    ) -> Chaos<'a> {
        let mut present: Vec<u64> = (1..=plan.nodes).collect();
        let learners = plan.nodes - plan.voters;
        let late = match kinds.contains(&Kind::Join) {
            true => random.within(0..=learners.min(LATE_MAX)),
            false => 0,
        };
        let late = present.split_off(usize::try_from(plan.nodes - late).unwrap_or(0));
        let losses_left = (plan.voters - 1) / 2;
        Chaos {
            plan,
            random,
            present,
            late,
            losses_left,
            lost: Vec::new(),
            faults_end_ms,
        }
    }

    /// Whether the cluster is bootstrapped by agreement.
    fn is_agreed(&self) -> bool {
        self.plan.is_set("bootstrap")
    }

    /// During an agreed bootstrap, cuts links and sometimes wipes one node's disk.
    pub(super) fn disturb_bootstrap(&mut self) {
        if !self.is_agreed() {
            return;
        }
        for _ in 0..self.random.below(5) {
            let (at, lasts) = (self.random.below(300), self.random.within(50..=3_000));
            let links = self.links();
            self.plan.schedule_for(at, Fault::Cut(links), lasts);
        }
        let Some(who) = self.lose().filter(|_| self.random.chance(600)) else {
            return;
        };
        for _ in 0..self.random.within(1..=3) {
            let (at, away) = (self.random.below(2_000), self.random.within(1..=300));
            let crash = Crash {
                disk_outcome: DiskOutcome::Wiped,
                silent: self.random.chance(300),
                restart: Some(ms(away)),
                ..Crash::default()
            };
            self.add(at, Fault::Crash(who, crash));
        }
    }

    /// Schedules a fault of this kind, if one is possible.
    pub(super) fn schedule(&mut self, kind: Kind, at: u64) {
        // The fault, and if it ends by itself, the range of its duration in milliseconds.
        let (fault, lasts) = match kind {
            Kind::Cut => (Fault::Cut(self.links()), None),
            Kind::CutAll => (self.cut_all(), None),
            Kind::Partition => (self.partition(), None),
            Kind::PartitionLeader => (self.partition_leader(), None),
            Kind::HealAll => (Fault::heal_all(), None),
            Kind::Delay => (self.delay(), Some(100..=3_000)),
            Kind::Degrade => (
                Fault::Network(self.links(), self.degradation()),
                Some(300..=6_000),
            ),
            Kind::HalfOpen => (Fault::HalfOpen(self.links()), None),
            Kind::Reset => (Fault::Reset(self.links()), None),
            Kind::Stall => (Fault::Stall(self.links()), Some(50..=4_000)),
            Kind::Crash => (self.crash(CrashPoint::Now, false), None),
            Kind::CrashAtPersist => {
                let moment = CrashPoint::Persist(small_count(self.random));
                (self.crash(moment, false), None)
            }
            Kind::CrashAtVote => {
                let moment = pick(&[CrashPoint::Vote(1), CrashPoint::VoteSent(1)], self.random);
                (self.crash(moment, false), None)
            }
            Kind::CrashAtSync => {
                let moment = CrashPoint::Synced(small_count(self.random));
                (self.crash(moment, false), None)
            }
            Kind::CrashSilently => (self.crash(CrashPoint::Now, true), None),
            Kind::Pause => (Fault::Pause(self.who()), Some(20..=4_000)),
            Kind::SlowCpu => {
                // Sometimes too slow to keep up with its events.
                let step = us(self.random.within(50..=20_000));
                (Fault::SlowCpu(self.who(), step), Some(300..=5_000))
            }
            Kind::Drift => {
                let ppm = self.random.within(20..=DRIFT_PPM_MAX).cast_signed();
                let sign = pick(&[1, -1], self.random);
                (Fault::Drift(self.who(), sign * ppm), None)
            }
            Kind::Jump => (Fault::Jump(self.who(), self.span(10..=5_000)), None),
            Kind::SlowDisk => (
                Fault::SlowDisk(self.who(), self.span(5..=900)),
                Some(500..=4_000),
            ),
            Kind::Transfer => {
                let to = self.random.chance(600).then(|| self.number());
                (Fault::Ask(Who::LEADER, NodeCommand::Transfer(to)), None)
            }
            Kind::Voters => {
                let changes = [NodeCommand::AddVoter, NodeCommand::RemoveVoter];
                let change = pick(&changes, self.random)(self.number());
                (Fault::Ask(Who::LEADER, change), None)
            }
            Kind::Ask => (self.ask(at), None),
            // These schedule several faults, or none.
            Kind::StallDisk => return self.stall_disk(at),
            Kind::Move => return self.restart_at_new_address(at),
            Kind::FailDisk => return self.fail_disk(at),
            Kind::FlipBit => return self.flip_bit(at),
            Kind::Rebuild => return self.rebuild(at),
            Kind::Join => return self.join(at),
            Kind::Leave => return self.leave(at),
        };
        match lasts {
            Some(lasts) => self.add_for(at, fault, lasts),
            None => self.add(at, fault),
        }
    }

    fn cut_all(&mut self) -> Fault {
        let mut links = NetworkLinks::one_way(vec![self.who()], Vec::new());
        if self.random.chance(500) {
            std::mem::swap(&mut links.from, &mut links.to);
        }
        Fault::Cut(links)
    }

    fn partition(&mut self) -> Fault {
        let mut all = self.present.clone();
        self.random.shuffle(&mut all);
        let right = all.split_off(self.random.index(all.len() + 1));
        let member = |node| PartitionMember::One(Who::Node(node));
        let group = |side: Vec<u64>| side.into_iter().map(member).collect();
        Fault::Partition(vec![group(all), group(right)])
    }

    fn partition_leader(&mut self) -> Fault {
        let others = PartitionMember::Others(self.random.index(self.present.len()));
        let leader = PartitionMember::One(Who::LEADER);
        Fault::Partition(vec![vec![leader, others], vec![PartitionMember::Rest]])
    }

    fn delay(&mut self) -> Fault {
        let change = Change {
            delay: Some(self.span(5..=200)),
            ..Change::default()
        };
        Fault::Network(NetworkLinks::default(), change)
    }

    /// From one node to another or to all, and perhaps back.
    fn links(&mut self) -> NetworkLinks {
        let (from, to) = (self.who(), self.who());
        let to = Vec::from_iter((to != from).then_some(to));
        let (from, both) = (vec![from], self.random.chance(500));
        NetworkLinks { from, to, both }
    }

    /// Makes one or two properties of a link worse.
    fn degradation(&mut self) -> Change {
        let random = &mut *self.random;
        let mut change = Change::default();
        for _ in 0..random.within(1..=2) {
            let share = u16::try_from(random.within(10..=400)).unwrap_or(10);
            match random.below(6) {
                0 => {
                    let least = random.within(1..=40);
                    change.latency = Some((ms(least), ms(least + random.within(0..=100))));
                }
                1 => change.loss_permille = Some(share),
                2 => change.duplication_permille = Some(share),
                3 => change.reordering_permille = Some(share),
                4 => change.spikes = Some((share / 4 + 1, ms(random.within(50..=600)))),
                _ => change.bandwidth = Some(random.within(4_000..=400_000)),
            }
        }
        change
    }

    fn crash(&mut self, moment: CrashPoint, silent: bool) -> Fault {
        // A process that restarts at once rejoins the election that it was part of.
        let restart = match self.random.below(3) {
            0 => self.random.within(1..=100),
            1 => self.random.within(100..=1_500),
            _ => self.random.within(1_500..=8_000),
        };
        let who = self.who();
        let disk_outcome = match self.random.below(10) {
            0..=2 => DiskOutcome::Torn,
            3 => DiskOutcome::Kept,
            _ => DiskOutcome::Lost,
        };
        let crash = Crash {
            moment,
            disk_outcome,
            silent,
            restart: Some(ms(restart)),
        };
        Fault::Crash(who, crash)
    }

    fn restart_at_new_address(&mut self, at: u64) {
        let (who, away) = (self.node(), self.random.within(1..=8_000));
        let moved = RestartOptions {
            moved: true,
            ..RestartOptions::default()
        };
        self.add(at, crash_for_good(who));
        self.add(at + away, Fault::Restart(Some(who), moved));
    }

    /// Stalls a disk. Sometimes it is the leader's, and a possible transfer target is paused.
    fn stall_disk(&mut self, at: u64) {
        if self.random.chance(700) {
            let who = self.who();
            return self.add_for(at, Fault::StallDisk(who), 100..=6_000);
        }
        self.add_for(at, Fault::StallDisk(Who::LEADER), 1_500..=6_000);
        let (target, by_transfer) = (self.node(), at + self.random.within(400..=700));
        self.add_for(by_transfer, Fault::Pause(target), 300..=1_500);
    }

    fn fail_disk(&mut self, at: u64) {
        if let Some(who) = self.lose() {
            self.add(at, Fault::FailDisk(who));
        }
    }

    fn flip_bit(&mut self, at: u64) {
        if let Some(who) = self.lose() {
            let away = self.random.within(1..=2_000);
            self.add(at, Fault::FlipBit(who));
            self.add(at, crash_for_good(who));
            self.add(at + away, restart(who));
        }
    }

    fn rebuild(&mut self, at: u64) {
        let Some(who) = self.lose() else { return };
        if self.random.chance(300) {
            self.add(at, Fault::FlipBit(who));
        }
        self.add(at, crash_for_good(who));
        let mut back = at + self.random.within(1..=2_000);
        if self.random.chance(300) {
            // Restart once before the rebuild: it may refuse to start, or run for a while.
            self.add(back, restart(who));
            back += self.random.within(1..=2_000);
            self.add(back, crash_for_good(who));
        }
        let disk_outcome = match self.is_agreed() && self.random.chance(700) {
            true => DiskOutcome::Wiped,
            false => DiskOutcome::Rebuilt,
        };
        let rebuilt = RestartOptions {
            disk_outcome: Some(disk_outcome),
            moved: self.random.chance(100),
            older: false,
        };
        self.add(back, Fault::Restart(Some(who), rebuilt));
    }

    fn join(&mut self, at: u64) {
        if let Some(node) = self.late.pop() {
            self.present.push(node);
            self.add(at, Fault::Join(Who::Node(node)));
        }
    }

    /// A node leaves, or several do, one soon after the other. Some come back.
    fn leave(&mut self, mut at: u64) {
        let most = LEAVERS_MAX.min(self.present.len() as u64);
        let several = self.random.within(1..=most);
        let nodes = if self.random.chance(400) { several } else { 1 };
        let pause = self.random.within(0..=400);
        for _ in 0..nodes {
            let (node, back) = (self.number(), at + self.random.within(1_500..=8_000));
            let who = Who::Node(node);
            self.add(at, Fault::Ask(who, NodeCommand::Leave));
            if self.random.chance(600) && back < self.faults_end_ms {
                self.add(back, Fault::Join(who));
            } else if self.present.len() > 1 {
                // A quorum remains without this node, as long as no other node is lost.
                self.present.retain(|it| *it != node);
                self.lost.push(node);
                self.losses_left = 0;
            }
            at += pause;
        }
    }

    /// A command to some node, or a rolling restart if there is time for one.
    fn ask(&mut self, at: u64) -> Fault {
        let (who, command) = (self.who(), self.command());
        let over = at + self.present.len() as u64 * RESTART_MS;
        match self.random.chance(150) && over < self.faults_end_ms {
            true => Fault::Ask(Who::LEADER, NodeCommand::RollingRestart(None)),
            false => Fault::Ask(who, command),
        }
    }

    /// Picks a role, and sometimes a guess at its epoch.
    fn placement(&mut self) -> (String, Option<u64>) {
        let role = pick(&["archive", PRIMARY, EXCLUSIVE], self.random).to_string();
        let guess = self.random.within(1..=EPOCHS);
        (role, self.random.chance(500).then_some(guess))
    }

    fn command(&mut self) -> NodeCommand {
        let ((role, epoch), to) = (self.placement(), self.number());
        let random = &mut *self.random;
        let key = format!("asked-{}", random.below(4));
        match random.below(13) {
            12 => NodeCommand::RaiseLevel(pick(&[1, 2, 2, 3], random)),
            9 | 10 => NodeCommand::Grant(role, to, epoch),
            11 => NodeCommand::Release(role, epoch),
            0 => NodeCommand::Members,
            1 => NodeCommand::Status,
            2 => NodeCommand::Role(PRIMARY.to_string()),
            3 => NodeCommand::Read(key),
            4 => {
                let value = random.word();
                NodeCommand::Write(key, value.to_string(), Some(value % 4).filter(|it| *it < 2))
            }
            5 => NodeCommand::Barrier,
            6 => NodeCommand::SetState(key, random.word().to_string()),
            7 => NodeCommand::DeleteState(key),
            _ => NodeCommand::ReadState("asked-".to_string()),
        }
    }

    /// Picks the leader sometimes, otherwise any node.
    fn who(&mut self) -> Who {
        match self.random.below(4) {
            0 => Who::LEADER,
            _ => self.node(),
        }
    }

    fn node(&mut self) -> Who {
        Who::Node(self.number())
    }

    fn number(&mut self) -> u64 {
        pick(&self.present, self.random)
    }

    fn span(&mut self, millis: RangeInclusive<u64>) -> Span {
        ms(self.random.within(millis))
    }

    /// Picks a node to lose permanently, if the plan can afford to lose another.
    fn lose(&mut self) -> Option<Who> {
        self.losses_left = self.losses_left.checked_sub(1)?;
        let node = self.number();
        self.lost.push(node);
        Some(Who::Node(node))
    }

    fn add(&mut self, at: u64, fault: Fault) {
        self.plan.schedule(at.min(self.faults_end_ms), fault);
    }

    /// Adds a fault with a duration from this range.
    fn add_for(&mut self, at: u64, fault: Fault, lasts_ms: RangeInclusive<u64>) {
        let (at, lasts) = (at.min(self.faults_end_ms), self.random.within(lasts_ms));
        self.plan.schedule_for(at, fault, lasts);
    }
}

/// A crash without a restart.
fn crash_for_good(who: Who) -> Fault {
    Fault::Crash(who, Crash::default())
}

/// A restart of a crashed process from its disk.
fn restart(who: Who) -> Fault {
    Fault::Restart(Some(who), RestartOptions::default())
}
