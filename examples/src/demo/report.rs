//! The demo's output: a line per event, and the summary that decides the exit code.

use std::time::Duration;

use serde::Serialize;

use crate::client::Audit;
use crate::sessions::SessionAudit;
use crate::transfers::TransferAudit;

/// How long the demo may take.
const TOTAL_MAX_MS: u64 = 90_000;

/// Prints events as they happen, unless only the summary is wanted.
pub(crate) struct Narrator {
    /// Print nothing.
    pub(crate) silent: bool,
}

impl Narrator {
    /// Prints a line.
    pub(crate) fn say(&self, line: &str) {
        if !self.silent {
            println!("{line}");
        }
    }
}

/// The failover from a leader that was paused with SIGSTOP. Times are from the pause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Pause {
    /// Another leader was elected.
    pub(crate) elect_ms: Option<u64>,
    /// A command was acknowledged by the new leader.
    pub(crate) serving_ms: u64,
    /// Every client had a command acknowledged by the new leader.
    pub(crate) all_clients_ms: u64,
    /// The longest time without an acknowledgement, until the end.
    pub(crate) longest_gap_ms: u64,
    /// Resumed, the old leader wrote under its old epoch and was refused.
    pub(crate) old_epoch_refused: bool,
}

/// A restart of all nodes, one by one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct RollingRestart {
    /// Nodes that were restarted, and healthy for two seconds.
    pub(crate) restarted: u32,
    /// Whether all nodes were restarted.
    pub(crate) ended_well: bool,
    /// Commands and requests in sessions that got no answer within a second.
    pub(crate) failed_requests: u64,
    /// Commands acknowledged meanwhile.
    pub(crate) acknowledged: u64,
    /// The longest time without an acknowledgement.
    pub(crate) longest_gap_ms: u64,
    /// From the order to the end.
    pub(crate) took_ms: u64,
}

/// The figures of a run. Times are in milliseconds from the kill, unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Summary {
    /// Processes.
    pub(crate) nodes: u64,
    /// From the start of the processes to the last count.
    pub(crate) total_ms: u64,
    /// The audit of the commands.
    #[serde(flatten)]
    pub(crate) audit: Audit,
    /// The leader that was paused.
    pub(crate) pause: Pause,
    /// The audit of the sessions.
    pub(crate) sessions: SessionAudit,
    /// The audit of the transfers between the nodes' accounts.
    pub(crate) transfers: TransferAudit,
    /// The restart of all nodes.
    pub(crate) rolling_restart: RollingRestart,
    /// The killed leader was declared dead.
    pub(crate) dead_ms: Option<u64>,
    /// Another leader was elected.
    pub(crate) elect_ms: Option<u64>,
    /// A command was acknowledged by the new leader.
    pub(crate) serving_ms: Option<u64>,
    /// From the restart of the old leader until all knew it again.
    pub(crate) rejoin_ms: Option<u64>,
    /// Suspicions of nodes that were running.
    pub(crate) false_suspicions: u64,
    /// The old leader's write under its old epoch was refused.
    pub(crate) old_epoch_refused: bool,
    /// At the end every node knows every node alive.
    pub(crate) everyone_alive: bool,
}

impl Summary {
    /// Each check, and whether it passed.
    pub(crate) fn checks(&self) -> [(&'static str, bool); 15] {
        let audit = &self.audit;
        [
            ("commands were acknowledged", audit.acknowledged > 0),
            ("no acknowledged command was lost", audit.lost == 0),
            ("no command took effect twice", audit.doubled == 0),
            ("all sessions went on, and each request counted once", {
                let sessions = &self.sessions;
                sessions.moved > 0 && sessions.lost == 0 && sessions.miscounted == 0
            }),
            ("every transfer took effect on both accounts or on none", {
                self.transfers.committed > 0 && self.transfers.adds_up
            }),
            ("what the killed coordinator left in doubt was resolved", {
                self.transfers.found_in_doubt > 0 && self.transfers.left_in_doubt == 0
            }),
            ("a new leader was elected", self.elect_ms.is_some()),
            ("commands were served again", self.serving_ms.is_some()),
            ("the dead leader was declared dead", self.dead_ms.is_some()),
            ("the old epoch was refused", self.old_epoch_refused),
            (
                "the paused leader's epoch was refused when it went on",
                self.pause.old_epoch_refused,
            ),
            (
                "all nodes were restarted one by one",
                self.rolling_restart.ended_well,
            ),
            (
                "meanwhile every command and session request took at most 1 s",
                self.rolling_restart.failed_requests == 0,
            ),
            ("everyone is alive at the end", self.everyone_alive),
            ("all of it took at most 90 s", self.total_ms <= TOTAL_MAX_MS),
        ]
    }

    /// Whether every check held.
    pub(crate) fn ok(&self) -> bool {
        self.checks().iter().all(|(_, held)| *held)
    }

    /// Prints it, as text or as one JSON object.
    ///
    /// # Errors
    /// Never, for this type.
    pub(crate) fn print(&self, json: bool) -> serde_json::Result<()> {
        if json {
            return print_object(self, self.ok());
        }
        let ms = |value: Option<u64>| value.map_or("never".into(), |ms| format!("{ms} ms"));
        println!("\nsummary");
        println!(
            "  commands acknowledged / lost   {} / {}",
            self.audit.acknowledged, self.audit.lost
        );
        println!(
            "  longest gap without one        {} ms",
            self.audit.longest_gap_ms
        );
        println!("  time to elect                  {}", ms(self.elect_ms));
        println!("  serving again                  {}", ms(self.serving_ms));
        println!("  declared dead                  {}", ms(self.dead_ms));
        println!(
            "  leader paused: serving again   {} ms, every client {} ms",
            self.pause.serving_ms, self.pause.all_clients_ms
        );
        let (sessions, transfers) = (&self.sessions, &self.transfers);
        println!(
            "  sessions                       {}, {} moved, {} lost; {} requests, {} miscounted",
            sessions.sessions,
            sessions.moved,
            sessions.lost,
            sessions.requests,
            sessions.miscounted
        );
        println!(
            "  transfers                      {} committed; {} aborted while a node was away: no \
             effect, a client may repeat them",
            transfers.committed, transfers.aborted
        );
        println!(
            "  transfers in doubt             {} after a crash or restart, {} now",
            transfers.found_in_doubt, transfers.left_in_doubt
        );
        let restart = &self.rolling_restart;
        println!(
            "  rolling restart                {} nodes in {} ms, {} of {} requests failed, longest \
             gap {} ms",
            restart.restarted,
            restart.took_ms,
            restart.failed_requests,
            restart.acknowledged,
            restart.longest_gap_ms
        );
        println!("  false suspicions               {}", self.false_suspicions);
        println!("  total time                     {} ms", self.total_ms);
        println!("\nchecks");
        for (what, held) in self.checks() {
            println!("  {}  {what}", if held { "ok    " } else { "FAILED" });
        }
        Ok(())
    }
}

/// Prints figures as one JSON object, with the verdict on them.
///
/// # Errors
/// When the figures are not a JSON object.
pub(crate) fn print_object(figures: &impl Serialize, ok: bool) -> serde_json::Result<()> {
    let mut object = serde_json::to_value(figures)?;
    object["ok"] = ok.into();
    println!("{object}");
    Ok(())
}

/// Whole milliseconds.
pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
