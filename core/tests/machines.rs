//! Commands of the host's state machines: each node hands them to its host once, in the order of
//! the log, and keeps the log until the machines are saved.

#[allow(dead_code)]
mod harness;

use std::assert_matches;

use harness::{Cluster, address};
use quorate_core::control::{self, Effect, Guard, MachineCommand, MachineOperation, Refused};
use quorate_core::id::{ClientId, Epoch, LogIndex, MachineName, RequestId};
use quorate_core::node::{Answer, Command, MachineWork, Refusal};
use quorate_core::payload::Payload;

fn catalog() -> MachineName {
    MachineName::new("catalog").expect("a name")
}

fn command(data: Vec<u8>, guard: Option<Guard>) -> control::Command {
    control::Command::Machine(MachineCommand {
        machine: catalog(),
        guard,
        operation: MachineOperation::Apply(Payload::from(data)),
    })
}

/// Proposes a command and waits until it is decided.
fn propose(
    cluster: &mut Cluster,
    node: u64,
    request: u64,
    command: control::Command,
) -> (LogIndex, control::Outcome) {
    let request = Some((ClientId(7), RequestId(request)));
    let ticket = cluster.command(node, Command::Propose { request, command });
    cluster.run_until(2000, "an answer", |it| it.answers.contains_key(&ticket));
    match cluster.answers[&ticket].clone() {
        Ok(Answer::Applied { index, outcome }) => (index, outcome),
        other => panic!("{other:?}"),
    }
}

/// The first byte of each command that a node has handed to its host.
fn applied_by(cluster: &Cluster, node: u64) -> Vec<u8> {
    let work = cluster.machine_work.iter().filter(|(at, _)| *at == node);
    let first_byte = |(_, work): &(u64, MachineWork)| match work {
        MachineWork::Apply { command, .. } => match &command.operation {
            MachineOperation::Apply(data) => Some(data[0]),
            MachineOperation::Check { .. } => None,
        },
        MachineWork::Save { .. } | MachineWork::Restore { .. } => None,
    };
    work.filter_map(first_byte).collect()
}

/// The entries at which n1 has asked its host to save the states.
fn saves(cluster: &Cluster) -> Vec<LogIndex> {
    let work = cluster.machine_work.iter().filter(|(at, _)| *at == 1);
    let index = |(_, work): &(u64, MachineWork)| match work {
        MachineWork::Save { index } => Some(*index),
        MachineWork::Apply { .. } | MachineWork::Restore { .. } => None,
    };
    work.filter_map(index).collect()
}

fn formed_cluster() -> Cluster {
    let mut cluster = Cluster::new(3, 5);
    (2..=3).for_each(|node| join(&mut cluster, node));
    cluster.run_until(10_000, "a leader", |it| it.leader().is_some());
    cluster
}

fn join(cluster: &mut Cluster, node: u64) {
    let seeds = vec![address(1)];
    cluster.command(node, Command::Join { seeds });
}

#[test]
fn repeated_request_reaches_the_machines_once() {
    let mut cluster = formed_cluster();
    let first = propose(&mut cluster, 1, 1, command(vec![1], None));
    assert_eq!(first.1, Ok(Effect::MachineCommandCommitted));
    let second = propose(&mut cluster, 2, 2, command(vec![2], None));
    let repeated = propose(&mut cluster, 3, 2, command(vec![2], None));
    assert_eq!(repeated, second, "the entry of the first try");
    cluster.run_for(200);
    for node in 1..=3 {
        assert_eq!(applied_by(&cluster, node), [1, 2], "n{node}");
    }
}

#[test]
fn command_under_an_old_epoch_reaches_no_machine() {
    let mut cluster = formed_cluster();
    let role = harness::primary();
    cluster.run_until(10_000, "a holder", |it| {
        let role = it.node(1).view().control().state().role(&role);
        role.is_some_and(|role| role.holder.is_some())
    });
    let epoch = |cluster: &Cluster| {
        let state = cluster.node(1).view().control().state().role(&role);
        state.map_or(Epoch(0), |role| role.epoch)
    };
    let guard = |epoch| {
        Some(Guard {
            role: role.clone(),
            epoch,
        })
    };
    let held = epoch(&cluster);
    let stale = command(vec![1], guard(Epoch(held.0 + 1)));
    let (_, refused) = propose(&mut cluster, 1, 1, stale);
    assert_matches!(refused, Err(Refused::StaleEpoch { current, .. }) if current == held);
    let (_, done) = propose(&mut cluster, 1, 2, command(vec![2], guard(held)));
    assert_eq!(done, Ok(Effect::MachineCommandCommitted));
    assert_eq!(applied_by(&cluster, 1), [2]);
}

#[test]
fn log_is_kept_until_the_machines_are_saved_and_a_restart_restores_them() {
    let mut cluster = formed_cluster();
    for request in 1..=7 {
        let data = vec![u8::try_from(request).expect("small"); 900_000];
        let (_, done) = propose(&mut cluster, 1, request, command(data, None));
        assert_eq!(done, Ok(Effect::MachineCommandCommitted));
    }
    let saves = |cluster: &Cluster, node| {
        let work = cluster.machine_work.iter().rev();
        work.filter(|(at, _)| *at == node)
            .find_map(|(_, work)| match work {
                MachineWork::Save { index } => Some(*index),
                MachineWork::Apply { .. } | MachineWork::Restore { .. } => None,
            })
    };
    let index = saves(&cluster, 2).expect("a snapshot is due");
    assert_eq!(cluster.node(2).view().raft().snapshot(), None);
    for (part, is_last) in [(b"sta", false), (b"te!", true)] {
        let part = Payload::copy_from(part);
        let machine = catalog();
        cluster.command(
            2,
            Command::MachineSaved {
                machine,
                index,
                part,
                is_last,
            },
        );
    }
    let snapshot = cluster
        .node(2)
        .view()
        .raft()
        .snapshot()
        .map(|it| it.meta().index);
    assert_eq!(snapshot, Some(index));
    cluster.run_for(100);
    cluster.kill(2);
    cluster.machine_work.clear();
    cluster.start(2);
    join(&mut cluster, 2);
    cluster.run_for(2000);
    let restored = cluster.machine_work.iter().find(|(node, _)| *node == 2);
    let Some((_, MachineWork::Restore { index: at, states })) = restored else {
        panic!("{restored:?}");
    };
    assert_eq!((*at, &*states[&catalog()]), (index, &b"state!"[..]));
    let applied = applied_by(&cluster, 2);
    assert!(
        applied.len() < 7 && applied.ends_with(&[7]),
        "only the rest"
    );
}

#[test]
fn oversized_state_fails_its_snapshot_and_backup_but_not_the_next_snapshot() {
    let mut cluster = formed_cluster();
    let _done = propose(&mut cluster, 1, 1, command(vec![1], None));
    let backup = cluster.command(1, Command::Backup { offset: 0 });
    let index = saves(&cluster)[0];
    let save = |cluster: &mut Cluster, bytes| {
        let (machine, part) = (catalog(), Payload::from(vec![0; bytes]));
        let is_last = true;
        let saved = Command::MachineSaved {
            machine,
            index,
            part,
            is_last,
        };
        let ticket = cluster.command(1, saved);
        cluster.answers[&ticket].clone()
    };
    let full = Err(Refusal::Invalid(Refused::Full));
    assert_eq!(save(&mut cluster, 128 << 20), full);
    assert_eq!(save(&mut cluster, 1), full, "a part is missing before it");
    assert_eq!(cluster.answers[&backup], full);
    assert_eq!(saves(&cluster), [index]);
    let _done = propose(&mut cluster, 1, 2, command(vec![2], None));
    cluster.command(1, Command::Backup { offset: 0 });
    assert!(saves(&cluster)[1] > index);
}

#[test]
fn writes_during_a_backup_begin_no_snapshot_that_would_replace_it() {
    let mut cluster = formed_cluster();
    let _done = propose(&mut cluster, 1, 1, command(vec![1], None));
    let backup = cluster.command(1, Command::Backup { offset: 0 });
    let index = saves(&cluster)[0];
    let _done = propose(&mut cluster, 1, 2, command(vec![2], None));
    let saved = Command::MachineSaved {
        machine: catalog(),
        index,
        part: Payload::from(vec![1]),
        is_last: true,
    };
    cluster.command(1, saved);
    assert_matches!(cluster.answers[&backup], Ok(Answer::Backup(_)));
    assert_eq!(saves(&cluster), [index]);
}

#[test]
fn follower_applies_its_own_command_with_the_answer_although_its_disk_hangs() {
    let mut cluster = formed_cluster();
    cluster.run_for(1000);
    let follower = cluster.leader().expect("a leader") % 3 + 1;
    cluster.hang_disk(follower);
    for request in 1..=3 {
        let command = command(vec![request], None);
        let (_, outcome) = propose(&mut cluster, follower, request.into(), command);
        assert_eq!(outcome, Ok(Effect::MachineCommandCommitted));
        assert_eq!(applied_by(&cluster, follower).last(), Some(&request));
    }
}
