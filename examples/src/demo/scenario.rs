//! The scenario of the demo: a cluster forms and serves commands, the leader is killed, another one
//! takes over, the old one returns and is fenced. Then the new leader is paused, replaced, and
//! fenced when it resumes. At last all nodes restart one by one while the commands flow.
//!
//! Each part is a method of [`Scenario`] between two stretches of steady load. Another kind of load
//! starts where the client does in `tell`, runs through all parts, and is judged at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::client::Client;
use crate::cluster::{Cluster, Seen};
use crate::protocol::{Order, Report};
use crate::report::{Narrator, Pause, RollingRestart, Summary, millis};
use crate::sessions::Clients;
use crate::transfers::Transfers;

/// How long any part of the demo may take.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long commands flow before the kill, after the failover, and after the return.
const STEADY: Duration = Duration::from_secs(2);
/// How long a restarted node must be healthy before the next one's turn.
const VERIFY: Duration = Duration::from_secs(2);

/// What the nodes have reported so far.
#[derive(Debug, Default)]
struct Known {
    /// The leader and term that each node knows.
    leaders: BTreeMap<u64, (Option<u64>, u64)>,
    /// The boot of each member that each node knows.
    members: BTreeMap<u64, BTreeMap<u64, u64>>,
    boots: BTreeMap<u64, u64>,
    /// The address of each node's status page.
    pages: BTreeMap<u64, SocketAddr>,
    /// The nodes that have reported that they vote.
    voting: BTreeSet<u64>,
    /// The nodes that refused to start from their logs, and why.
    refused: BTreeMap<u64, String>,
    /// The role's holder and epoch.
    primary: Option<(u64, u64)>,
    wrote: Option<(bool, String)>,
    /// The nodes that have had their turn in the rolling restart.
    restarting: BTreeSet<u64>,
    /// The progress of the rolling restart: how many are done, and how it ended.
    restart: (u32, Option<(bool, String)>),
}

/// The failover of one node, from the moment it was killed.
#[derive(Debug)]
struct Failover {
    victim: u64,
    boot: u64,
    killed: Instant,
    died: Option<Instant>,
    elected: Option<(Instant, u64, u64)>,
}

/// The state of the running demo.
pub(crate) struct Scenario<'a> {
    cluster: &'a mut Cluster,
    narrator: &'a Narrator,
    begun: Instant,
    voters: u64,
    known: Known,
    failover: Option<Failover>,
    false_suspicions: u64,
}

impl<'a> Scenario<'a> {
    /// The demo with a cluster of `voters` processes that have just been started.
    pub(crate) fn new(
        cluster: &'a mut Cluster,
        narrator: &'a Narrator,
        voters: u64,
    ) -> Scenario<'a> {
        let known = Known::default();
        Scenario {
            cluster,
            narrator,
            begun: Instant::now(),
            voters,
            known,
            failover: None,
            false_suspicions: 0,
        }
    }

    /// Waits until every process listens, and returns their addresses.
    ///
    /// # Errors
    /// When one fails, or takes longer than a minute.
    pub(crate) async fn all_started(&mut self) -> io::Result<Vec<SocketAddr>> {
        let all = |scenario: &Scenario<'_>| {
            (scenario.known.boots.len() as u64 == scenario.voters).then_some(())
        };
        self.until("all processes have started", all).await?;
        Ok(self.cluster.addresses())
    }

    /// The status page of a node other than the leader, because the leader is killed.
    pub(crate) fn page(&self) -> Option<String> {
        let leader = self.leader().map(|(leader, _)| leader);
        let mut pages = self.known.pages.iter();
        let (_, page) = pages.find(|(node, _)| Some(**node) != leader)?;
        Some(format!("http://{page}/"))
    }

    /// Runs the scenario to its end.
    ///
    /// # Errors
    /// When some part takes longer than a minute, or a process fails.
    pub(crate) async fn tell(&mut self, client: &Client) -> io::Result<Summary> {
        self.gather(client).await?;
        client.start();
        let sessions = Clients::start(client.manager());
        let transfers = Transfers::start(client.manager(), self.voters);
        self.listen_for(STEADY).await?;

        // The load may have caused an election.
        let placed = |scenario: &Scenario<'_>| scenario.placed();
        let (leader, epoch) = self.until("a leader holds the role", placed).await?;
        let flowing = client.progress().acknowledged;
        self.narrator.say(&format!(
            "{flowing} commands acknowledged so far; kill -9 n{leader}, which has one of \
             two votes on a transfer"
        ));
        let to = leader % self.voters + 1;
        self.cluster.order(leader, &Order::Transfer { to }).await?;
        transfers.coordinator_voted(leader).await;
        let killed = self.kill(leader).await?;
        let (serving, _) = self.fail_over(client, leader, killed).await?;
        self.listen_for(STEADY).await?;

        let rejoined = self.bring_back(leader).await?;
        let refused = self.write_under(leader, epoch).await?;
        self.listen_for(STEADY).await?;

        let failover = self.failover.take();
        let gap_of_kill = client.take_longest_gap();
        let mut pause = self.pause_leader(client).await?;
        self.listen_for(STEADY).await?;

        pause.longest_gap_ms = millis(client.take_longest_gap());
        let rolling_restart = self.restart_all(client, &sessions).await?;

        self.narrator
            .say("the clients stop; every register, session and account is read back and counted");
        let (sessions, transfers) = (sessions.finish().await, transfers.finish().await);
        let mut audit = client.finish().await?;
        audit.longest_gap_ms = millis(gap_of_kill);
        let since_kill = |at: Option<Instant>| at.map(|at| millis(at - killed));
        let failover = failover.as_ref();
        Ok(Summary {
            nodes: self.voters,
            total_ms: millis(self.begun.elapsed()),
            audit,
            pause,
            sessions,
            transfers,
            rolling_restart,
            dead_ms: since_kill(failover.and_then(|f| f.died)),
            elect_ms: since_kill(failover.and_then(|f| f.elected.map(|(at, ..)| at))),
            serving_ms: since_kill(Some(serving)),
            rejoin_ms: Some(millis(rejoined)),
            false_suspicions: self.false_suspicions,
            old_epoch_refused: refused,
            everyone_alive: self.everyone_alive(),
        })
    }

    /// Sends `kill -9`, and returns the time of the signal.
    ///
    /// # Errors
    /// When the process cannot be killed.
    pub(crate) async fn kill(&mut self, victim: u64) -> io::Result<Instant> {
        let killed = self.cluster.kill(victim).await?;
        self.known.leaders.remove(&victim);
        self.known.members.remove(&victim);
        self.known.pages.remove(&victim);
        self.expect_failover(victim, killed);
        Ok(killed)
    }

    /// From `at` on, suspicions of the victim are true, and another leader is awaited.
    fn expect_failover(&mut self, victim: u64, at: Instant) {
        let boot = self.known.boots.get(&victim).copied().unwrap_or(0);
        self.failover = Some(Failover {
            victim,
            boot,
            killed: at,
            died: None,
            elected: None,
        });
    }

    /// Stops the leader with SIGSTOP until the other nodes have replaced it and declared it dead.
    /// Before it resumes, it is sent an order to write under its old epoch, so that it writes while
    /// it still believes that it leads.
    async fn pause_leader(&mut self, client: &Client) -> io::Result<Pause> {
        let placed = |scenario: &Scenario<'_>| scenario.placed();
        let (leader, epoch) = self.until("a leader holds the role", placed).await?;
        self.narrator.say(&format!("kill -STOP n{leader}"));
        let paused = Instant::now();
        self.cluster.pause(leader)?;
        self.expect_failover(leader, paused);
        let (serving, all_serving) = self.fail_over(client, leader, paused).await?;
        let elected = self.failover.as_ref().and_then(|it| it.elected);

        self.narrator.say(&format!("kill -CONT n{leader}"));
        self.order_write_under(leader, epoch).await?;
        self.cluster.resume(leader)?;
        let old_epoch_refused = self.write_was_refused(leader, epoch).await?;
        let back = |scenario: &Scenario<'_>| scenario.everyone_alive().then_some(());
        self.until("the paused leader is back", back).await?;
        client.all_served(Instant::now()).await?;
        Ok(Pause {
            elect_ms: elected.map(|(at, ..)| millis(at - paused)),
            serving_ms: millis(serving - paused),
            all_clients_ms: millis(all_serving - paused),
            longest_gap_ms: 0,
            old_epoch_refused,
        })
    }

    /// All nodes restart one by one, each healthy for two seconds before the next, while the
    /// commands flow.
    async fn restart_all(
        &mut self,
        client: &Client,
        sessions: &Clients,
    ) -> io::Result<RollingRestart> {
        let placed = |scenario: &Scenario<'_>| scenario.placed();
        let (leader, _) = self.until("a leader holds the role", placed).await?;
        self.narrator
            .say("rolling restart: each node hands over, restarts, and is well for 2 s");
        // A node that restarts as planned must not be suspected.
        self.failover = None;
        let (start, before, suspicions) =
            (Instant::now(), client.progress(), self.false_suspicions);
        let late_before = sessions.failed();
        let verify_ms = millis(VERIFY);
        let order = Order::RollingRestart { verify_ms };
        self.cluster.order(leader, &order).await?;
        let ended = |scenario: &Scenario<'_>| scenario.known.restart.1.clone();
        let (ended_well, how) = self.until("the rolling restart ends", ended).await?;
        let took_ms = millis(start.elapsed());
        self.narrator.say(&format!("  +{took_ms:>5} ms  {how}"));
        let back = |scenario: &Scenario<'_>| scenario.everyone_alive().then_some(());
        self.until("all nodes know each other again", back).await?;
        self.false_suspicions = suspicions;
        let after = client.progress();
        Ok(RollingRestart {
            restarted: self.known.restart.0,
            ended_well,
            failed_requests: after.failed - before.failed + sessions.failed() - late_before,
            acknowledged: after.acknowledged - before.acknowledged,
            longest_gap_ms: millis(client.take_longest_gap()),
            took_ms,
        })
    }

    /// Processes the nodes' reports for a while.
    ///
    /// # Errors
    /// When a process fails.
    pub(crate) async fn listen_for(&mut self, span: Duration) -> io::Result<()> {
        let deadline = Instant::now() + span;
        while let Some(seen) = self.cluster.report(deadline).await? {
            self.learn(&seen);
        }
        Ok(())
    }

    /// Damages the log of a killed node, and lets it be rebuilt from the others. Returns when it
    /// votes again: until then the cluster tolerates one failure less.
    ///
    /// # Errors
    /// When it starts from the damaged log, or does not start after the log was discarded.
    pub(crate) async fn rebuild(&mut self, node: u64) -> io::Result<()> {
        self.cluster.damage(node)?;
        let boot = self.known.boots.remove(&node);
        self.known.voting.remove(&node);
        self.cluster.rebuild(node)?;
        let back = |scenario: &Scenario<'_>| {
            let refused = scenario.known.refused.get(&node)?.clone();
            (scenario.known.boots.get(&node) > boot.as_ref()).then_some(refused)
        };
        let why = self
            .until("the node with the damaged log is back", back)
            .await?;
        let told = format!("n{node} did not start: {why}; its log is given up");
        self.narrator.say(&told);
        let votes = |scenario: &Scenario<'_>| scenario.known.voting.contains(&node).then_some(());
        self.until("the rebuilt node votes again", votes).await
    }

    /// The leader most nodes know, and its term.
    pub(crate) fn leader(&self) -> Option<(u64, u64)> {
        let newest = self.known.leaders.values().max_by_key(|(_, term)| *term)?;
        Some((newest.0?, newest.1))
    }

    /// The processes.
    pub(crate) fn cluster(&mut self) -> &mut Cluster {
        self.cluster
    }

    /// Waits until all nodes know each other and agree on the leader, and the leader holds the
    /// role.
    pub(crate) async fn gather(&mut self, client: &Client) -> io::Result<()> {
        let start = Instant::now();
        let placed = |scenario: &Scenario<'_>| scenario.placed();
        let (leader, epoch) = self.until("the cluster has a leader", placed).await?;
        client.ready(TIMEOUT).await?;
        self.narrator.say(&format!(
            "{} nodes have joined; n{leader} leads and holds \"primary\" under epoch {epoch} \
             ({} ms)",
            self.voters,
            millis(start.elapsed())
        ));
        if let Some(page) = self.page() {
            let how = "--interactive keeps it up";
            self.narrator.say(&format!("watch it at {page} ({how})"));
        }
        Ok(())
    }

    /// Waits until a new leader is elected, commands of every client are acknowledged again, and
    /// the old leader is known to be dead. Returns when the first client was served, and the last.
    async fn fail_over(
        &mut self,
        client: &Client,
        victim: u64,
        killed: Instant,
    ) -> io::Result<(Instant, Instant)> {
        let elected = |scenario: &Scenario<'_>| scenario.failover.as_ref().and_then(|f| f.elected);
        let (at, leader, term) = self.until("a new leader is elected", elected).await?;
        self.moment(killed, at, &format!("elected: n{leader} leads term {term}"));
        let serving = client.served_by_another(victim, killed).await?;
        self.moment(killed, serving, "serving again: a command is acknowledged");
        let all_serving = client.all_served(serving).await?;
        self.moment(killed, all_serving, "every client is served again");
        let died = |scenario: &Scenario<'_>| scenario.failover.as_ref().and_then(|f| f.died);
        let at = self.until("the dead leader is declared dead", died).await?;
        self.moment(killed, at, "declared dead: no node reaches it");
        Ok((serving, all_serving))
    }

    async fn bring_back(&mut self, node: u64) -> io::Result<Duration> {
        let start = Instant::now();
        self.cluster.restart(node)?;
        let boot = self.failover.as_ref().map_or(1, |failover| failover.boot);
        let back = move |scenario: &Scenario<'_>| {
            let returned = scenario.known.boots.get(&node) > Some(&boot);
            (returned && scenario.everyone_alive()).then_some(())
        };
        self.until("the old leader is back", back).await?;
        let took = start.elapsed();
        self.narrator.say(&format!(
            "n{node} is back from its write-ahead log ({} ms)",
            millis(took)
        ));
        Ok(took)
    }

    async fn write_under(&mut self, node: u64, epoch: u64) -> io::Result<bool> {
        self.order_write_under(node, epoch).await?;
        self.write_was_refused(node, epoch).await
    }

    async fn order_write_under(&mut self, node: u64, epoch: u64) -> io::Result<()> {
        self.known.wrote = None;
        let order = Order::WriteUnder { epoch };
        self.cluster.order(node, &order).await
    }

    async fn write_was_refused(&mut self, node: u64, epoch: u64) -> io::Result<bool> {
        let wrote = |scenario: &Scenario<'_>| scenario.known.wrote.clone();
        let (accepted, why) = self.until("the old epoch is tried", wrote).await?;
        let verdict = if accepted { "ACCEPTED" } else { "refused" };
        self.narrator.say(&format!(
            "n{node} writes under its old epoch {epoch}: {verdict}: {why}"
        ));
        Ok(!accepted)
    }

    fn moment(&self, killed: Instant, at: Instant, what: &str) {
        self.narrator.say(&format!(
            "  +{:>5} ms  {what}",
            millis(at.saturating_duration_since(killed))
        ));
    }

    async fn until<T>(
        &mut self,
        what: &str,
        condition: impl Fn(&Scenario<'_>) -> Option<T>,
    ) -> io::Result<T> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(found) = condition(self) {
                return Ok(found);
            }
            let Some(seen) = self.cluster.report(deadline).await? else {
                return Err(late(what));
            };
            self.learn(&seen);
        }
    }

    fn learn(&mut self, seen: &Seen) {
        let Seen { at, by, report } = seen;
        match report {
            Report::Started { boot, page } => {
                self.known.pages.extend(page.map(|page| (*by, page)));
                self.known.boots.insert(*by, *boot);
                self.known
                    .members
                    .insert(*by, BTreeMap::from([(*by, *boot)]));
            }
            Report::Votes => {
                self.known.voting.insert(*by);
            }
            Report::Refused { why } => {
                self.known.refused.insert(*by, why.clone());
            }
            Report::PortBusy | Report::Failed { .. } | Report::Ended => {}
            Report::Restart { done, current, end } => self.note_restart(*done, *current, end),
            Report::Leader { node, term } => {
                self.known.leaders.insert(*by, (*node, *term));
                self.note_election(*at, *node, *term);
            }
            Report::Joined { node, boot } => {
                self.known
                    .members
                    .entry(*by)
                    .or_default()
                    .insert(*node, *boot);
            }
            Report::Suspected { node, boot } => self.note_suspicion(*node, *boot),
            Report::Died { node, boot } => {
                self.known.members.entry(*by).or_default().remove(node);
                if let Some(failover) = &mut self.failover
                    && (failover.victim, failover.boot) == (*node, *boot)
                {
                    failover.died.get_or_insert(*at);
                }
            }
            Report::Role {
                role: _,
                holder,
                epoch,
            } => {
                let newest = self.known.primary.map_or(0, |(_, epoch)| epoch);
                if let Some(holder) = holder
                    && *epoch > newest
                {
                    self.known.primary = Some((*holder, *epoch));
                }
            }
            Report::Wrote { accepted, why } => self.known.wrote = Some((*accepted, why.clone())),
        }
    }

    /// Every node reports each step of a rolling restart. A restarted node reports the earlier
    /// steps again.
    fn note_restart(&mut self, done: u32, current: Option<u64>, end: &Option<(bool, String)>) {
        if let Some(node) = current
            && self.known.restarting.insert(node)
        {
            self.narrator
                .say(&format!("  {done} done, n{node} restarts"));
        }
        self.known.restart.0 = self.known.restart.0.max(done);
        if end.is_some() {
            self.known.restart.1.clone_from(end);
        }
    }

    fn note_election(&mut self, at: Instant, leader: Option<u64>, term: u64) {
        let (Some(failover), Some(leader)) = (&mut self.failover, leader) else {
            return;
        };
        if leader != failover.victim && at >= failover.killed {
            failover.elected.get_or_insert((at, leader, term));
        }
    }

    fn note_suspicion(&mut self, node: u64, boot: u64) {
        let victim = self.failover.as_ref().map(|it| (it.victim, it.boot));
        self.false_suspicions += u64::from(victim != Some((node, boot)));
    }

    /// The leader and its epoch, once it holds the role and all nodes know it and each other.
    fn placed(&self) -> Option<(u64, u64)> {
        let leader = self.agreed_leader()?;
        let (holder, epoch) = self.known.primary?;
        // Until all have bootstrapped the cluster, it cannot tolerate the loss of a node.
        let all_vote = self.known.voting.len() as u64 == self.voters;
        (holder == leader && all_vote && self.everyone_alive()).then_some((leader, epoch))
    }

    fn agreed_leader(&self) -> Option<u64> {
        let mut leaders = self.known.leaders.values().map(|(leader, _)| *leader);
        let first = leaders.next()??;
        let all_know = self.known.leaders.len() as u64 == self.voters;
        (all_know && leaders.all(|leader| leader == Some(first))).then_some(first)
    }

    /// Every node knows the current boot of every node.
    fn everyone_alive(&self) -> bool {
        let complete = |members: &BTreeMap<u64, u64>| {
            (1..=self.voters).all(|node| members.get(&node) == self.known.boots.get(&node))
        };
        self.known.boots.len() as u64 == self.voters
            && self.known.members.len() as u64 == self.voters
            && self.known.members.values().all(complete)
    }
}

fn late(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("waited {TIMEOUT:?} until {what}"),
    )
}
