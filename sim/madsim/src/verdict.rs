//! Records observations made through the public API, and checks them.
//!
//! The checkers of `des` see inside the state machines. These checks see only what a host sees, and
//! report violations under the same names.

use std::collections::BTreeMap;

use madsim::time::Instant;
use quorate_core::id::Term;
use quorate_runtime::{ClusterEvent, NodeId, TransactionId, control};
use quorate_sim::expect::{Claim, Count, Expectation};
use quorate_sim::plan::Plan;
use quorate_sim::trace::Trace;

use crate::cluster::Cluster;
use crate::member;
use crate::senders::{self, Sends};

/// Everything observed so far.
#[derive(Debug)]
pub struct Record {
    began: Instant,
    trace_hash: Trace,
    events: u64,
    leaders: BTreeMap<Term, NodeId>,
    /// Writes refused for their epoch.
    refused: u64,
    /// How often a node has crashed, was paused or was cut off. A session must survive that once,
    /// unless there is no second node for its backup.
    pub failures: u64,
    /// Requests that sessions counted.
    counted: u64,
    /// Whether each transaction was committed.
    transactions: BTreeMap<TransactionId, bool>,
    /// The same by the number of the transfer, which is all that its client knows.
    transfers: BTreeMap<u64, bool>,
    /// Transfers begun.
    pub begun: u64,
    /// The sends between the hosts.
    pub sends: Sends,
    violations: Vec<(&'static str, String)>,
}

impl Record {
    /// Creates an empty record.
    pub fn new() -> Record {
        Record {
            began: Instant::now(),
            trace_hash: Trace::default(),
            events: 0,
            leaders: BTreeMap::new(),
            refused: 0,
            failures: 0,
            counted: 0,
            transactions: BTreeMap::new(),
            transfers: BTreeMap::new(),
            begun: 0,
            sends: Sends::default(),
            violations: Vec::new(),
        }
    }

    /// An event of a node. Raft §5.2: at most one leader per term.
    pub fn note(&mut self, node: u64, event: &ClusterEvent) {
        if member::is_traced(event) {
            self.trace(&format!("n{node} {event:?}"));
        }
        let ClusterEvent::LeaderChanged {
            term,
            leader: Some(leader),
        } = event
        else {
            return;
        };
        let known = *self.leaders.entry(*term).or_insert(*leader);
        if known != *leader {
            let text = format!("{known} and {leader} both lead term {term}");
            self.violate("one_leader_per_term", text);
        }
    }

    /// A client's request was answered.
    pub fn answered(&mut self, node: u64, request: u64, accepted: bool) {
        self.refused += u64::from(!accepted);
        self.trace(&format!("n{node} request {request} accepted {accepted}"));
    }

    /// A participant commits or aborts a transaction.
    pub fn ended(&mut self, transaction: TransactionId, commits: bool) {
        let known = *self.transactions.entry(transaction).or_insert(commits);
        if known != commits {
            let text = format!("{transaction} is reported as both committed and aborted");
            self.violate("transfers_agree", text);
        }
    }

    /// A participant or the client learns how a transfer ended.
    pub fn transfer_ended(&mut self, transfer: u64, commits: bool) {
        if *self.transfers.entry(transfer).or_insert(commits) != commits {
            let text = format!("transfer {transfer} is reported as both committed and aborted");
            self.violate("transfers_agree", text);
        }
    }

    /// A client gets a reply: the number of requests that its session has counted.
    pub fn counted(&mut self, client: u64, request: u64, reply: u64) {
        self.counted += 1;
        self.trace(&format!("client {client} request {request} counts {reply}"));
        if request != reply {
            let text =
                format!("the session of client {client} counts {reply} at request {request}");
            self.violate("sessions_go_on", text);
        }
    }

    /// A session is lost.
    pub fn lost(&mut self, client: u64, nodes: u64) {
        self.trace(&format!("client {client} lost its session"));
        if self.failures < nodes.min(2) {
            let text = format!("the session of client {client} is lost, although a copy was left");
            self.violate("sessions_go_on", text);
        }
    }

    /// Records a violation.
    pub fn violate(&mut self, checker: &'static str, what: String) {
        self.violations.push((checker, what));
    }

    /// Adds a line to the trace hash.
    pub fn trace(&mut self, line: &str) {
        let nanos = u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.trace_hash.note(nanos, &line);
        self.events += 1;
    }
}

/// How a run ended.
#[derive(Debug)]
pub struct Report {
    name: String,
    seed: u64,
    trace: String,
    events: u64,
    leaders: usize,
    acknowledged: u64,
    committed: usize,
    counted: u64,
    arrived: usize,
    /// The checker name and the message of each violation.
    pub violations: Vec<(&'static str, String)>,
}

impl Report {
    /// Prints the report to stdout, as text or as JSON.
    pub fn print(&self, json: bool) {
        if json {
            let violations = self.violations.iter();
            let violations: Vec<_> = violations
                .map(|(checker, what)| serde_json::json!({ "checker": checker, "what": what }))
                .collect();
            let report = serde_json::json!({
                "engine": "madsim",
                "plan": self.name,
                "seed": self.seed,
                "trace": self.trace,
                "events": self.events,
                "leaders": self.leaders,
                "acknowledged": self.acknowledged,
                "transactions_committed": self.committed,
                "session_requests": self.counted,
                "sends_arrived": self.arrived,
                "violations": violations,
            });
            println!("{report}");
            return;
        }
        println!(
            "{} seed {} on madsim: {} events, {} leaders, {} writes acknowledged, {} transactions \
             committed, {} requests in sessions, {} sends arrived",
            self.name,
            self.seed,
            self.events,
            self.leaders,
            self.acknowledged,
            self.committed,
            self.counted,
            self.arrived
        );
        for (checker, what) in &self.violations {
            println!("violation of {checker}: {what}");
        }
        println!("{} violations", self.violations.len());
        println!("trace {}", self.trace);
    }
}

/// Runs the final checks: progress since the heal, no lost or repeated write, agreeing member
/// lists, fencing of the first epoch, the accounts, the sends, and the plan's expectations.
pub async fn check_final_state(plan: &Plan, cluster: &Cluster, healed: u64) -> Report {
    let mut found = check_recovery(cluster, healed).await;
    let acknowledged = cluster.acknowledged();
    if cluster.clients_are_busy() {
        found.push(("progress", "a request was never answered".to_string()));
    }
    for node in cluster.nodes() {
        check_registers(cluster, node, &mut found).await;
    }
    check_fencing(cluster, &mut found).await;
    check_accounts(plan, cluster, &mut found);
    check_sends(plan, cluster, &mut found).await;
    for expectation in plan.expect.iter().filter(|it| is_judged_last(it)) {
        check_expectation(cluster, expectation);
    }
    let mut record = member::lock(&cluster.record);
    record.violations.append(&mut found);
    Report {
        name: plan.name.clone(),
        seed: plan.seed,
        trace: format!("{:016x}", record.trace_hash.hash()),
        events: record.events,
        leaders: record.leaders.len(),
        acknowledged,
        committed: record.transactions.values().filter(|it| **it).count(),
        counted: record.counted,
        arrived: record.sends.arrived(),
        violations: std::mem::take(&mut record.violations),
    }
}

type Found = Vec<(&'static str, String)>;

async fn check_sends(plan: &Plan, cluster: &Cluster, found: &mut Found) {
    found.extend(member::lock(&cluster.record).sends.violation());
    if plan.workload.senders.is_some() {
        // A slow reader may not yet have taken a message that its sender has given up.
        madsim::time::sleep(senders::PAUSE_MAX).await;
    }
    for node in cluster.nodes() {
        if let Some(host) = cluster.node_fixture(node).filter(|it| it.senders.is_some())
            && let Some(manager) = cluster.manager(node)
        {
            let filled = host.clone();
            let to = node % plan.nodes + 1;
            let fill = async move { senders::fill_inbox(&filled, &manager, to).await };
            cluster.run_on(node, fill).await;
        }
    }
}

/// Whether an expectation counts the stale writes of the final checks.
pub fn is_judged_last(expectation: &Expectation) -> bool {
    matches!(expectation.claim, Claim::Count(Count::Stale, ..))
}

/// Judges an expectation by the counts so far.
pub fn check_expectation(cluster: &Cluster, expectation: &Expectation) {
    let Claim::Count(what, compare, number) = expectation.claim else {
        unreachable!("refused before the run")
    };
    let acknowledged = cluster.acknowledged();
    let mut record = member::lock(&cluster.record);
    let got = match what {
        Count::Leaders => record.leaders.len() as u64,
        Count::Acknowledged => acknowledged,
        Count::Stale => record.refused,
        Count::Terms
        | Count::Lost
        | Count::Suspicions
        | Count::Deaths
        | Count::SessionsLost
        | Count::SessionsSaved
        | Count::TransactionsCommitted
        | Count::RollingRestarts => unreachable!("refused before the run"),
    };
    if !compare.holds(got, number) {
        let text = format!("expected {expectation}; found {got}");
        record.violate("expectations", text);
    }
}

/// Every acknowledged write took effect once: Raft §5.4, leader completeness, seen from outside.
async fn check_registers(cluster: &Cluster, node: u64, found: &mut Found) {
    let (Some(manager), Some(node_fixture)) = (cluster.manager(node), cluster.node_fixture(node))
    else {
        found.push((
            "acknowledged_survive",
            format!("n{node} does not run at the end"),
        ));
        return;
    };
    // After the barrier, this node has applied everything that was acknowledged.
    if let Err(error) = manager.propose(control::Command::Barrier).await {
        found.push(("acknowledged_survive", format!("n{node}: {error}")));
        return;
    }
    let written = manager.read(&member::key(node)).await.ok().flatten();
    let version = written.map_or(0, |register| register.version);
    let acknowledged = member::lock(&node_fixture.client).acknowledged;
    if version != acknowledged {
        let text = format!("n{node}: {acknowledged} writes acknowledged, but {version} applied");
        found.push(("acknowledged_survive", text));
    }
}

/// Checks that the accounts sum to zero, and that the planned transfers and sessions ran.
fn check_accounts(plan: &Plan, cluster: &Cluster, found: &mut Found) {
    let hosts = cluster.nodes();
    let hosts = hosts.iter().filter_map(|node| cluster.node_fixture(*node));
    let banks: Vec<_> = hosts.map(|host| &host.bank).collect();
    let sum: i64 = banks.iter().map(|bank| bank.balance()).sum();
    let open: usize = banks.iter().map(|bank| bank.open_transactions()).sum();
    if sum != 0 || open > 0 {
        let text = format!("at the end, {open} transactions are open and accounts sum to {sum}");
        found.push(("transfers_agree", text));
    }
    let record = member::lock(&cluster.record);
    if plan.workload.transactions.is_some() && !record.transactions.values().any(|it| *it) {
        found.push((
            "transfers_agree",
            "no transaction was committed".to_string(),
        ));
    }
    if plan.workload.sessions.is_some() && record.counted == 0 {
        found.push(("sessions_go_on", "no session request succeeded".to_string()));
    }
}

/// Checks that more than the `healed` writes are acknowledged, and that every node sees every node
/// as alive.
pub async fn check_recovery(cluster: &Cluster, healed: u64) -> Found {
    let mut found = Vec::new();
    if cluster.acknowledged() <= healed {
        let text = "no write was acknowledged after the heal";
        found.push(("progress", text.to_string()));
    }
    for node in cluster.nodes() {
        let alive = match cluster.manager(node) {
            Some(manager) => manager.get_alive_members().await.unwrap_or_default(),
            None => Vec::new(),
        };
        let alive: Vec<u64> = alive.iter().map(|member| member.node.0).collect();
        if alive != cluster.nodes() {
            let text = format!("n{node} sees {alive:?} alive");
            found.push(("membership_converges", text));
        }
    }
    found
}

/// Checks that a write under a stale epoch is refused.
async fn check_fencing(cluster: &Cluster, found: &mut Found) {
    for node in cluster.nodes() {
        let Some(node_fixture) = cluster.node_fixture(node) else {
            continue;
        };
        match member::write_under_the_first_epoch(node_fixture).await {
            Some((true, outcome)) => {
                let text = format!("n{node} accepted a write under a stale epoch: {outcome}");
                found.push(("no_stale_epoch_write", text));
            }
            Some((false, _)) => member::lock(&cluster.record).refused += 1,
            None => {}
        }
    }
}
