//! Commands for the state machines of the host: the log orders them, and makes each take effect
//! once. Only the host knows what they do, so the control state keeps only the names of the
//! machines.
//!
//! An example: n2 proposes "create table t" for the machine `catalog`. The leader appends it as
//! entry 41. Each node finds at entry 41 that no such request of that client has taken effect, and
//! hands the command to its host. When entry 43 repeats the request, the outcome of entry 41 is its
//! answer, and the hosts get nothing.

use serde::{Deserialize, Serialize};

use crate::id::{Epoch, LogIndex, MachineName, RoleName};
use crate::payload::Payload;

/// State machines that the log holds commands for.
pub const MACHINES_MAX: usize = 64;
/// Bytes of the commands in one entry, at most: it must fit one message.
pub const MACHINE_COMMAND_MAX: usize = 1 << 20;

/// A command for a state machine of the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MachineCommand {
    /// The state machine.
    pub machine: MachineName,
    /// The command takes effect only while the role has this epoch.
    pub guard: Option<Guard>,
    /// The operation to perform.
    pub operation: MachineOperation,
}

/// An operation of a state machine of the host.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MachineOperation {
    /// Apply these commands of the host, one after the other; together at most
    /// [`MACHINE_COMMAND_MAX`] bytes. See `replicated` for their encoding.
    Apply(Payload),
    /// Compare the checksum of its replies with that of the proposing node.
    Check {
        /// The entry before those that are compared.
        from: LogIndex,
        /// The checksum of the replies.
        sum: u32,
    },
}

/// A condition for a command: a role is held under this epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Guard {
    /// The role that the proposer acts for.
    pub role: RoleName,
    /// The epoch that the role must have when the command is applied.
    pub epoch: Epoch,
}
