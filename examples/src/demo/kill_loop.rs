//! The kill loop: every two seconds a process is killed with `kill -9` and restarted from its disk.
//! Two times out of three it is the holder of the role. No acknowledged command may be lost.

use std::io;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::client::{Audit, Client};
use crate::report::print_object;
use crate::scenario::Scenario;

/// From one kill to the next, if service is back by then.
const BEAT: Duration = Duration::from_secs(2);

/// The kill that damages a log.
const DAMAGING_KILL: u64 = 2;

/// The options of a kill loop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    /// Voters, numbered from 1.
    pub(crate) nodes: u64,
    /// How long the loop runs.
    pub(crate) span: Duration,
    /// One killed node finds its log damaged, and is rebuilt from the others.
    pub(crate) damages: bool,
}

/// The results of a kill loop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct KillLoop {
    /// Processes killed, and started again.
    pub(crate) kills: u64,
    /// Killed processes that held the role.
    pub(crate) holders_killed: u64,
    /// Killed processes whose log was damaged: they refused to start, and were rebuilt.
    pub(crate) rebuilt: u64,
    /// The audit of the commands.
    #[serde(flatten)]
    pub(crate) audit: Audit,
}

impl KillLoop {
    /// Whether every check passed.
    pub(crate) fn ok(&self) -> bool {
        let audit = &self.audit;
        self.kills > 0 && audit.acknowledged > 0 && audit.lost == 0 && audit.doubled == 0
    }

    /// Prints it, as text or as one JSON object.
    ///
    /// # Errors
    /// Never, for this type.
    pub(crate) fn print(&self, json: bool) -> serde_json::Result<()> {
        if json {
            return print_object(self, self.ok());
        }
        println!(
            "{} kills, {} of the role's holder, {} rebuilt; {} commands acknowledged, {} lost, \
             {} doubled; longest gap {} ms",
            self.kills,
            self.holders_killed,
            self.rebuilt,
            self.audit.acknowledged,
            self.audit.lost,
            self.audit.doubled,
            self.audit.longest_gap_ms
        );
        Ok(())
    }
}

/// Runs the kill loop, then audits the commands.
///
/// # Errors
/// When service is not back within a minute of a kill, or a process fails.
pub(crate) async fn run(
    scenario: &mut Scenario<'_>,
    client: &Client,
    options: Options,
) -> io::Result<KillLoop> {
    scenario.gather(client).await?;
    client.start();
    let end = Instant::now() + options.span;
    let (mut kills, mut holders_killed, mut rebuilt) = (0, 0, 0);
    while Instant::now() < end {
        let beat = Instant::now() + BEAT;
        let holder = client.holder().map(|node| node.0);
        let in_turn = kills % options.nodes + 1;
        let victim = holder.filter(|_| kills % 3 != 2).unwrap_or(in_turn);
        let killed = scenario.kill(victim).await?;
        kills += 1;
        if holder == Some(victim) {
            holders_killed += 1;
            client.served_by_another(victim, killed).await?;
        }
        if options.damages && kills == DAMAGING_KILL {
            scenario.rebuild(victim).await?;
            rebuilt += 1;
        } else {
            scenario.cluster().restart(victim)?;
        }
        let rest = beat.saturating_duration_since(Instant::now());
        scenario.listen_for(rest).await?;
    }
    Ok(KillLoop {
        kills,
        holders_killed,
        rebuilt,
        audit: client.finish().await?,
    })
}
