//! The bytes of a snapshot: the control state, then the states of the host's state machines.
//!
//! ```text
//! control   u64 length, then
//!   format  u32   1
//!   applied u64   the last entry that the snapshot covers
//!   items         each a length u32 and a body, through the codec
//! machines  each: u64 length, name; u64 length, bytes
//! ```
//!
//! Little-endian, the machines in the order of their names. Equal control states have equal bytes,
//! on every node. Only the host can read a machine's bytes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::control::{SnapshotItem, State};
use crate::id::{LogIndex, MachineName};
use crate::level::Level;
use crate::payload::Payload;
use crate::raft::Snapshot;
use crate::wire::codec;

const FORMAT: u32 = 1;

/// Why bytes cannot be decoded as a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum SnapshotError {
    /// A newer version of this library wrote them.
    #[error("the snapshot has format {0}, this version reads {FORMAT}; a newer version wrote it")]
    Format(u32),
    /// The item at this byte is broken, or of a kind that this version does not know.
    #[error(
        "this version cannot decode the item at byte {0} of the snapshot; a newer version wrote it"
    )]
    Unreadable(usize),
    /// The state is inconsistent: no log can produce it. Detected at this byte.
    #[error("the snapshot's state is inconsistent at byte {0}: no log can produce it")]
    Impossible(usize),
}

/// What a snapshot holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The control state.
    pub state: State,
    /// The state of each state machine that the control state names.
    pub machines: BTreeMap<MachineName, Payload>,
}

/// Joins the encoded control state and the states of the machines into a snapshot.
#[must_use]
pub fn join(control: &[u8], machines: &BTreeMap<MachineName, Vec<u8>>) -> Payload {
    let mut fields = Vec::from([control]);
    for (name, state) in machines {
        fields.extend([name.as_str().as_bytes(), state]);
    }
    let lens = Vec::from_iter(fields.iter().map(|it| (it.len() as u64).to_le_bytes()));
    let parts = lens
        .iter()
        .zip(fields)
        .flat_map(|(len, field)| [&len[..], field]);
    Payload::concat(&Vec::from_iter(parts))
}

/// Decodes the contents of a snapshot.
///
/// # Errors
/// The state cannot be decoded, or belongs to another index than the snapshot.
pub fn read(snapshot: &Snapshot) -> Result<Contents, SnapshotError> {
    let contents = split(snapshot.state())?;
    match contents.state.applied() == snapshot.meta().index {
        true => Ok(contents),
        false => Err(SnapshotError::Impossible(0)),
    }
}

/// The inverse of [`join`]. No input causes a panic.
fn split(bytes: &Payload) -> Result<Contents, SnapshotError> {
    let (control, mut rest) = codec::borrow_first(bytes).ok_or(SnapshotError::Unreadable(0))?;
    let state = decode(control)?;
    let mut machines = BTreeMap::new();
    while !rest.is_empty() {
        let at = bytes.len() - rest.len();
        let ((name, state), behind) =
            codec::borrow_first(rest).ok_or(SnapshotError::Unreadable(at))?;
        let end = bytes.len() - behind.len();
        machines.insert(name, bytes.slice(end - <[u8]>::len(state)..end));
        rest = behind;
    }
    match state.machines().eq(machines.keys()) {
        true => Ok(Contents { state, machines }),
        false => Err(SnapshotError::Impossible(bytes.len())),
    }
}

/// Encodes the control state.
#[must_use]
pub fn encode(state: &State) -> Vec<u8> {
    let mut bytes = codec::to_vec(&(FORMAT, state.applied()));
    for item in state.items() {
        let at = bytes.len();
        // The length is known once the item is encoded.
        codec::encode(&(0_u32, item), &mut bytes);
        let len = u32::try_from(bytes.len() - at - 4).unwrap_or(u32::MAX);
        bytes[at..at + 4].copy_from_slice(&len.to_le_bytes());
    }
    bytes
}

/// Decodes the control state.
///
/// # Errors
/// [`SnapshotError`]. No input causes a panic.
pub fn decode(bytes: &[u8]) -> Result<State, SnapshotError> {
    let head = codec::borrow_first::<(u32, LogIndex)>(bytes);
    let ((format, applied), mut rest) = head.ok_or(SnapshotError::Unreadable(0))?;
    if format != FORMAT {
        return Err(SnapshotError::Format(format));
    }
    let mut state = State::empty_at(applied);
    while !rest.is_empty() {
        let at = bytes.len() - rest.len();
        let (item, behind) = item(rest).ok_or(SnapshotError::Unreadable(at))?;
        if !state.add(item) {
            return Err(SnapshotError::Impossible(at));
        }
        rest = behind;
    }
    Ok(state)
}

/// The feature level that a snapshot names, even if this version cannot read the rest of it.
pub(crate) fn level(snapshot: &Snapshot) -> Option<Level> {
    let (control, _) = codec::borrow_first(snapshot.state())?;
    let (_, items) = codec::borrow_first::<(u32, LogIndex)>(control)?;
    let (SnapshotItem::Level(level), _) = item(items)? else {
        return None;
    };
    Some(level)
}

fn item(bytes: &[u8]) -> Option<(SnapshotItem, &[u8])> {
    let (len, rest) = codec::borrow_first::<u32>(bytes)?;
    let (body, behind) = rest.split_at_checked(usize::try_from(len).ok()?)?;
    Some((codec::decode(body).ok()?, behind))
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::control::{Command, Envelope, MachineCommand, MachineOperation};
    use crate::id::{ClientId, Epoch, NodeId, Peer, RequestId, RoleName};
    use crate::seed::{Random, Seed, Stream};

    fn command(random: &mut Random) -> Command {
        let role = RoleName::new(["a", "b", "c"][random.index(3)]).unwrap();
        let expected = Epoch(random.below(20));
        match random.below(6) {
            5 => Command::RaiseLevel {
                to: Level(u8::try_from(random.below(5)).unwrap()),
            },
            4 => Command::RemoveNode {
                node: NodeId(random.below(4)),
            },
            0 => Command::Barrier,
            1 => Command::GrantRole {
                role,
                holder: Peer {
                    node: NodeId(1),
                    boot: 1,
                },
                expected: Epoch(0),
            },
            2 => Command::ReleaseRole { role, expected },
            _ => Command::Write {
                role,
                epoch: expected,
                key: ["x", "y", "zz"][random.index(3)].into(),
                value: Payload::from(alloc::vec![7; random.index(40)]),
            },
        }
    }

    fn some_state(seed: u64, entries: u64) -> State {
        let mut random = Seed::from_number(seed).stream(Stream::Workload);
        let mut state = State::default();
        for index in 1..=entries {
            let envelope = Envelope {
                client: ClientId(random.below(9)),
                request: RequestId(index),
                command: command(&mut random),
            };
            state.apply(LogIndex(index), &envelope);
        }
        state
    }

    #[test]
    fn decoded_state_equals_the_original_and_behaves_alike() {
        for seed in 0..50 {
            let mut state = some_state(seed, seed);
            let bytes = encode(&state);
            let mut read = decode(&bytes).unwrap();
            assert_eq!(read, state);
            assert_eq!(encode(&read), bytes);
            let mut random = Seed::from_number(seed + 1000).stream(Stream::Workload);
            for index in seed + 1..seed + 50 {
                let envelope = Envelope {
                    client: ClientId(random.below(9)),
                    request: RequestId(index.saturating_sub(random.below(3))),
                    command: command(&mut random),
                };
                let index = LogIndex(index);
                assert_eq!(read.apply(index, &envelope), state.apply(index, &envelope));
            }
            assert_eq!(read, state);
        }
    }

    #[test]
    fn decoding_never_panics_and_accepts_only_canonical_bytes() {
        let state = some_state(3, 60);
        let bytes = encode(&state);
        for len in 0..bytes.len() {
            assert_ne!(decode(&bytes[..len]).as_ref(), Ok(&state), "cut to {len}");
        }
        let mut random = Seed::from_number(5).stream(Stream::Disk);
        for _ in 0..20_000 {
            let mut noise = bytes.clone();
            for _ in 0..=random.index(4) {
                let at = random.index(noise.len());
                noise[at] = u8::try_from(random.below(256)).unwrap();
            }
            if let Ok(read) = decode(&noise) {
                assert_eq!(encode(&read), noise, "one state, one form");
            }
        }
        assert_eq!(
            decode(&[9, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]),
            Err(SnapshotError::Format(9))
        );
    }

    #[test]
    fn snapshot_items_out_of_order_are_rejected() {
        let state = some_state(3, 60);
        let mut items: Vec<SnapshotItem> = state.items().collect();
        assert!(items.len() > 2);
        items.swap(0, 1);
        let mut other = State::empty_at(state.applied());
        assert!(!items.into_iter().all(|item| other.add(item)));
    }

    fn name(text: &str) -> MachineName {
        MachineName::new(text).unwrap()
    }

    /// A state that names two machines.
    fn state() -> State {
        let mut state = State::default();
        for (index, machine) in [(1, "catalog"), (2, "accounts")] {
            let command = MachineCommand {
                machine: name(machine),
                guard: None,
                operation: MachineOperation::Apply(Payload::default()),
            };
            let envelope = Envelope {
                client: ClientId(index),
                request: RequestId(1),
                command: Command::Machine(command),
            };
            state.apply(LogIndex(index), &envelope);
        }
        state
    }

    #[test]
    fn snapshot_holds_the_state_of_each_machine_that_the_log_names() {
        let (state, both) = (state(), [("accounts", vec![1, 2]), ("catalog", vec![])]);
        let machines: BTreeMap<_, _> = both.map(|(it, bytes)| (name(it), bytes)).into();
        let control = encode(&state);
        let bytes = join(&control, &machines);
        let contents = split(&bytes).unwrap();
        assert_eq!(contents.state, state);
        assert_eq!(*contents.machines[&name("accounts")], [1, 2]);
        for len in 0..bytes.len() {
            assert!(split(&bytes.slice(0..len)).is_err(), "cut to {len}");
        }
        let mut one = machines;
        one.remove(&name("catalog"));
        assert!(split(&join(&control, &one)).is_err(), "one is missing");
    }

    #[test]
    fn random_changes_of_a_snapshot_never_panic() {
        let machines = [(name("accounts"), vec![7; 9]), (name("catalog"), vec![8])];
        let bytes = join(&encode(&state()), &machines.into());
        let mut random = Seed::from_number(5).stream(Stream::Disk);
        let mut accepted = 0;
        for _ in 0..20_000 {
            let mut noise = bytes.to_vec();
            let at = random.index(noise.len());
            noise[at] = u8::try_from(random.below(256)).unwrap();
            accepted += usize::from(split(&noise.into()).is_ok());
        }
        assert!(
            accepted > 0,
            "changes of a machine's own bytes are not noticed here"
        );
    }
}
