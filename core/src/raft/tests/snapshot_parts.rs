//! The parts of a snapshot: assembled in order, and sent until the follower holds them.

use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;

use super::super::progress::SnapshotTransfer;
use super::super::*;

fn snapshot(len: usize) -> Snapshot {
    let state: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
    let voters = BTreeSet::from([NodeId(1)]);
    Snapshot::new(LogIndex(7), Term(2), voters, Payload::from(state))
}

#[test]
fn only_parts_in_order_assemble_a_snapshot() {
    for len in [0, 1, 9, 10, 11, 100] {
        let whole = snapshot(len);
        let mut assembly = Assembly::of(whole.meta()).unwrap();
        let parts: Vec<SnapshotPart> = whole.parts(10).collect();
        assert_eq!(parts.len(), len.div_ceil(10).max(1));
        for (nth, part) in parts.iter().enumerate() {
            if let Some(later) = parts.get(nth + 1) {
                assert!(!assembly.add(later), "a gap");
                assert_eq!(assembly.finish(), None);
            }
            assert!(assembly.add(part));
            assert!(part.bytes.is_empty() || !assembly.add(part), "twice");
        }
        assert_eq!(assembly.finish(), Some(whole));
    }
}

#[test]
fn damaged_foreign_and_oversized_snapshot_parts_are_rejected() {
    let whole = snapshot(20);
    let mut assembly = Assembly::of(whole.meta()).unwrap();
    assert!(!assembly.add(&snapshot(21).part(0, 10)), "of another one");
    let mut long = whole.part(0, 20);
    long.bytes = Payload::from(alloc::vec![0; 21]);
    assert!(!assembly.add(&long));
    let mut wrong = whole.part(0, 20);
    wrong.bytes = Payload::from(alloc::vec![0; 20]);
    assert!(assembly.add(&wrong) && assembly.is_whole());
    assert_eq!(assembly.finish(), None);
}

#[test]
fn impossible_snapshot_metadata_is_rejected() {
    let good = snapshot(3).meta().clone();
    assert!(Assembly::of(&good).is_some());
    let many = (1..=16).map(NodeId).collect();
    for bad in [
        SnapshotMeta {
            index: LogIndex(0),
            ..good.clone()
        },
        SnapshotMeta {
            term: Term(0),
            ..good.clone()
        },
        SnapshotMeta {
            len: SNAPSHOT_BYTES_MAX + 1,
            ..good.clone()
        },
        SnapshotMeta {
            voters: BTreeSet::new(),
            ..good.clone()
        },
        SnapshotMeta {
            voters: many,
            ..good
        },
    ] {
        assert_eq!(Assembly::of(&bad), None);
    }
}

fn snapshot_transfer(len: usize) -> SnapshotTransfer {
    let (voters, state) = (BTreeSet::from([NodeId(1)]), Payload::from(vec![7; len]));
    SnapshotTransfer::of(&Snapshot::new(LogIndex(5), Term(1), voters, state))
}

fn offsets(snapshot_transfer: &mut SnapshotTransfer, rounds: &mut u64) -> Vec<u64> {
    let mut offsets = Vec::new();
    while let Some(part) = snapshot_transfer.next_part(*rounds + 1, 10, 80) {
        *rounds += 1;
        offsets.push(part.offset);
    }
    offsets
}

#[test]
fn snapshot_transfer_first_asks_what_has_arrived_then_fills_a_window() {
    let (mut snapshot_transfer, mut rounds) = (snapshot_transfer(1000), 0);
    assert_eq!(offsets(&mut snapshot_transfer, &mut rounds), []);
    assert!(
        snapshot_transfer.on_held(0, 500),
        "an earlier attempt brought half"
    );
    let first = offsets(&mut snapshot_transfer, &mut rounds);
    assert_eq!(first, (50..58).map(|it| it * 10).collect::<Vec<_>>());
    assert!(snapshot_transfer.on_held(1, 510));
    assert_eq!(offsets(&mut snapshot_transfer, &mut rounds), [580]);
    assert!(!snapshot_transfer.on_held(2, 1001), "more than there is");
}

#[test]
fn lost_snapshot_part_is_sent_again_after_a_later_answer() {
    let (mut snapshot_transfer, mut rounds) = (snapshot_transfer(30), 0);
    assert!(snapshot_transfer.on_held(0, 0));
    assert_eq!(offsets(&mut snapshot_transfer, &mut rounds), [0, 10, 20]);
    assert!(snapshot_transfer.on_held(1, 10));
    assert_eq!(offsets(&mut snapshot_transfer, &mut rounds), []);
    assert!(
        snapshot_transfer.on_held(rounds, 10),
        "not asked later: they may come"
    );
    assert_eq!(offsets(&mut snapshot_transfer, &mut rounds), []);
    assert!(snapshot_transfer.on_held(rounds + 1, 10));
    assert_eq!(offsets(&mut snapshot_transfer, &mut rounds), [10, 20]);
}
