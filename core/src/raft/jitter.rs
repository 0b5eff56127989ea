//! The longest recent delay that the node has measured. Election timeouts grow with it.
//!
//! 150-300 ms suit a machine that runs its processes when they are due. Where five debug builds
//! share two cores with a compiler, heartbeats of a healthy leader come hundreds of milliseconds
//! late, and a fixed timeout elects another leader each time.
//!
//! A *delay* is how much later than due something happened: a tick, after its deadline (then this
//! machine is overloaded); a heartbeat, after the last one and its interval (then the leader's
//! machine is, or the network); for a leader, the answers of a majority in the same way; a vote
//! that missed its election, after the campaign began. The node keeps the longest delay of the last
//! 5-10 s, and no timeout is shorter than [`MARGIN`] times that.
//!
//! An example with timeouts of 150-300 ms and a heartbeat every 50 ms:
//!
//! 1. Heartbeats arrive every 52 ms. The delay is 2 ms, which changes nothing.
//! 2. A compiler starts. A heartbeat arrives 130 ms after the last one: 80 ms late. From now on
//!    timeouts are at least 4 · 80 = 320 ms, drawn from 320-640 ms.
//! 3. The process does not run for half a second. Its timeout of 400 ms fires 150 ms late, which
//!    raises the least timeout to 600 ms. 550 ms of silence are less, so the node keeps waiting
//!    instead of campaigning, and finds the leader's heartbeats in its inbox.
//! 4. The compiler ends. 5-10 s later timeouts are drawn from 150-300 ms again.
//!
//! * J1. A timeout is never shorter than configured, nor longer than [`TIMEOUT_MAX`] unless it is
//!   configured so.
//! * J2. A gap between messages counts only once it has ended. An open gap may be a failure, and
//!   counting it would extend the timeout just when it is needed.
//! * J3. Delays postpone a node's own campaign, not its vote for another node. Otherwise a follower
//!   that paused seconds ago would keep a healthy one from replacing a leader that hangs.
//! * J4. Delays do not extend the lease of a leader (`reads`).
//! * J5. Late answers extend a leader's timeouts only if it is new, its own disk is slow too, or
//!   they are extended already. Otherwise its own network may have failed, so it steps down after
//!   the configured time. If all links are slow, its successor counts as new and keeps leading.
//! * J6. A slow sync of the local disk counts only while no leader is known. It makes no heartbeat
//!   late, but a voter would otherwise campaign against a candidate that waits for its vote.

use core::time::Duration;

use super::Config;
use crate::id::{LogIndex, Term};
use crate::time::Time;

/// The election timeout is at least this multiple of the longest recent delay. Delays have a long
/// tail: the next one may be several times as long as all before.
const MARGIN: u32 = 4;
/// The upper limit of an extended timeout. With 0.75-1.5 s a machine must stop for 750 ms to cause
/// an election. A delay above this limit counts as an outage, and is ignored.
const TIMEOUT_MAX: Duration = Duration::from_millis(1500);
/// A delay is remembered for one to two windows.
const WINDOW: Duration = Duration::from_secs(5);

/// The delays that this node has measured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Jitter {
    /// The longest delay in the current window.
    longest: Duration,
    /// The longest delay in the previous window.
    longest_before: Duration,
    window_start: Time,
    /// When the last message of the leader arrived.
    last_contact: Option<(Term, Time)>,
    /// Until when late answers to this node count in any case (J5).
    answers_count_until: Time,
    /// For how long no majority had answered when this node sent its last heartbeat.
    quorum_silence: Duration,
    /// The last index of its log at that heartbeat.
    last_index: LogIndex,
    /// The campaign of this node whose votes are timed, and when it began.
    campaign: Option<(Term, Time)>,
    /// When the last slow sync was reported, and how long it had taken (J6).
    slow_sync: Option<(Time, Duration)>,
}

impl Jitter {
    /// Something happened `delay` later than due.
    pub(super) fn on_delay(&mut self, now: Time, delay: Duration) {
        if delay > TIMEOUT_MAX {
            return;
        }
        let age = now.since(self.window_start);
        if age >= WINDOW {
            self.longest_before = match age < WINDOW * 2 {
                true => self.longest,
                false => Duration::ZERO,
            };
            self.longest = Duration::ZERO;
            self.window_start = now;
        }
        self.longest = self.longest.max(delay);
    }

    pub(super) fn on_slow_sync(&mut self, now: Time, took: Duration) {
        self.slow_sync = Some((now, took));
    }

    pub(super) fn count_slow_sync(&mut self, now: Time) {
        if let Some((_, took)) = self.slow_sync.take_if(|(at, _)| now.since(*at) < WINDOW) {
            self.on_delay(now, took);
        }
    }

    pub(super) fn on_elected(&mut self, now: Time) {
        self.answers_count_until = now + WINDOW;
        self.quorum_silence = Duration::ZERO;
    }

    /// A leader's disk is slow if it lacks entries from before the last heartbeat (J5).
    pub(super) fn check_disk(&mut self, now: Time, durable: LogIndex, last_index: LogIndex) {
        if durable < core::mem::replace(&mut self.last_index, last_index) {
            self.answers_count_until = now + WINDOW;
        }
    }

    /// This node sends a heartbeat, and no majority has answered it for `silence` (J2, J5).
    pub(super) fn on_heartbeat(&mut self, now: Time, silence: Duration, config: &Config) {
        let before = core::mem::replace(&mut self.quorum_silence, silence);
        let counts = now < self.answers_count_until || self.extends_timeouts(now, config);
        if counts && silence < before {
            self.on_delay(now, before.saturating_sub(config.heartbeat_interval));
        }
    }

    /// A message of the leader of `term` arrived.
    pub(super) fn on_contact(&mut self, term: Term, at: Time, heartbeat_interval: Duration) {
        if let Some((_, last)) = self.last_contact.filter(|(it, _)| *it == term) {
            self.on_delay(at, at.since(last).saturating_sub(heartbeat_interval));
        }
        self.last_contact = Some((term, at));
    }

    /// This node campaigns in `term`. A slow vote arrives several campaigns later, so an earlier
    /// one is kept as long as its votes can count as delays.
    pub(super) fn on_campaign(&mut self, now: Time, term: Term) {
        let kept = self
            .campaign
            .filter(|(_, at)| now.since(*at) <= TIMEOUT_MAX);
        self.campaign = kept.or(Some((term, now)));
    }

    /// How long ago this node began to campaign in `term`, if that campaign is timed.
    pub(super) fn since_campaign(&self, now: Time, term: Term) -> Option<Duration> {
        let (timed, at) = self.campaign?;
        (timed == term).then(|| now.since(at))
    }

    /// The longest recent delay.
    pub(super) fn longest(&self, now: Time) -> Duration {
        let age = now.since(self.window_start);
        match () {
            () if age >= WINDOW * 2 => Duration::ZERO,
            () if age >= WINDOW => self.longest,
            () => self.longest.max(self.longest_before),
        }
    }

    fn extends_timeouts(&self, now: Time, config: &Config) -> bool {
        self.longest(now) * MARGIN > config.election_timeout_min
    }

    /// How long to wait instead of `timeout`, which lies within the configured bounds.
    pub(super) fn extend(&self, now: Time, timeout: Duration, config: &Config) -> Duration {
        if !self.extends_timeouts(now, config) {
            return timeout;
        }
        let scaled = |to: Duration, from: Duration| {
            let nanos = timeout.as_nanos() * to.as_nanos() / from.as_nanos().max(1);
            Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
        };
        let wanted = scaled(self.longest(now) * MARGIN, config.election_timeout_min);
        let most = scaled(TIMEOUT_MAX, config.election_timeout_max);
        timeout.max(wanted.min(most))
    }
}
