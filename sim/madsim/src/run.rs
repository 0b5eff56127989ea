//! One run, from the first node to the verdict.

use std::collections::BTreeSet;
use std::time::Duration;

use madsim::runtime::Runtime;
use madsim::time::{sleep, timeout};
use quorate_sim::plan::Plan;
use quorate_sim::scenario::recovered_by;

use crate::cluster::Cluster;
use crate::faults;
use crate::verdict::{self, Report};

/// The interval for polling after the end of the plan.
const TICK: Duration = Duration::from_millis(10);
/// How long the last answers may take.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);

/// What happens at a moment of the run, in this order. An index refers to the plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Expectation(usize),
    Fault(usize),
    FaultEnds(usize),
    Restart(u64),
    Heal,
    End,
}

/// Runs a plan. Each run has a thread of its own: a second one on the same thread would find other
/// hash keys.
pub fn on_a_fresh_thread(plan: Plan) -> Report {
    let thread = std::thread::Builder::new()
        .name("madsim".into())
        .spawn(move || {
            let runtime = Runtime::with_seed_and_config(plan.seed, madsim::Config::default());
            runtime.block_on(run_plan(&plan))
        });
    match thread.map(std::thread::JoinHandle::join) {
        Ok(Ok(report)) => report,
        Ok(Err(panic)) => std::panic::resume_unwind(panic),
        Err(error) => panic!("cannot spawn the simulation thread: {error}"),
    }
}

async fn run_plan(plan: &Plan) -> Report {
    let mut cluster = Cluster::start(plan);
    let heal = plan.heal.unwrap_or(plan.end);
    let mut steps = BTreeSet::from([(heal, Step::Heal), (plan.end, Step::End)]);
    for (index, fault) in plan.faults.iter().enumerate() {
        steps.insert((fault.at, Step::Fault(index)));
        steps.extend((fault.lasts).map(|it| (fault.at.plus(it), Step::FaultEnds(index))));
    }
    for (index, expectation) in plan.expect.iter().enumerate() {
        if !verdict::is_judged_last(expectation) {
            steps.insert((expectation.deadline(), Step::Expectation(index)));
        }
    }
    let mut healed = 0;
    while let Some((at, step)) = steps.pop_first() {
        cluster.advance_to(at).await;
        match step {
            Step::Expectation(index) => verdict::check_expectation(&cluster, &plan.expect[index]),
            Step::Fault(index) => {
                let restart = faults::apply(&mut cluster, index, &plan.faults[index].fault).await;
                steps.extend(restart.map(|(delay, node)| (at.plus(delay), Step::Restart(node))));
            }
            Step::FaultEnds(index) => cluster.end_fault(index),
            Step::Restart(node) => cluster.restart(node),
            Step::Heal => {
                cluster.heal_everything();
                healed = cluster.acknowledged();
            }
            Step::End => break,
        }
    }
    // The final checks need a cluster that has had its time to recover.
    let limit = recovered_by(plan).unwrap_or(plan.end);
    let left = limit.plus(plan.workload.interval).minus(plan.end);
    let recovery = async {
        while !verdict::check_recovery(&cluster, healed).await.is_empty() {
            sleep(TICK).await;
        }
    };
    let _reported_below = timeout(Duration::from_nanos(left.ns()), recovery).await;
    cluster.stop_clients();
    // The clients end with an answer to their last request.
    let answers = async {
        while cluster.clients_are_busy() {
            sleep(TICK).await;
        }
    };
    let _reported_below = timeout(DRAIN_TIMEOUT, answers).await;
    verdict::check_final_state(plan, &cluster, healed).await
}
