//! The bytes of a snapshot: the control state, then the states of the host's state machines.
//!
//! ```text
//! control   u64 length, bytes   see `snapshot_encoding`
//! machines  each: u64 length, name; u64 length, bytes
//! ```
//!
//! Little-endian, the machines in the order of their names. Only the host can read a machine's
//! bytes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::snapshot_encoding::{self, SnapshotError};
use crate::control::State;
use crate::id::MachineName;
use crate::payload::Payload;
use crate::wire::codec;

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

/// Decodes the bytes of a snapshot.
///
/// # Errors
/// [`SnapshotError`]; total for any bytes.
pub fn split(bytes: &Payload) -> Result<Contents, SnapshotError> {
    let (control, mut rest) = codec::borrow_first(bytes).ok_or(SnapshotError::Unreadable(0))?;
    let state = snapshot_encoding::decode(control)?;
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

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::control::{Command, Envelope, MachineCommand, MachineOperation};
    use crate::id::{ClientId, LogIndex, RequestId};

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
        let control = snapshot_encoding::encode(&state);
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
        use crate::seed::{Seed, Stream};
        let machines = [(name("accounts"), vec![7; 9]), (name("catalog"), vec![8])];
        let bytes = join(&snapshot_encoding::encode(&state()), &machines.into());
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
