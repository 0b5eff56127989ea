//! Parses and prints the commands of `ask`.

use std::fmt;

use quorate_core::id::RoleName;

use quorate_core::placement::Placement;

use super::clause::{Clause, Parsed};
use super::draft::Draft;
use super::values;
use crate::plan::NodeCommand;

/// The commands that `ask` can give a node.
const COMMANDS: &str = "\
    leave add-voter remove-voter remove-node admit-node transfer raise-level members status role \
    grant release create-role delete-role read write delete rolling-restart pause-placement \
    resume-placement drain end-drain barrier backup set-state delete-state read-state";

impl Draft {
    /// Parses the command that follows `ask NODE`.
    pub(super) fn command(&mut self, clause: &mut Clause<'_>) -> Parsed<NodeCommand> {
        let key = |clause: &mut Clause<'_>| values::name(clause, "a key", 128);
        let value = |clause: &mut Clause<'_>| values::name(clause, "a value", 200);
        Ok(match clause.one_of("a command", COMMANDS)? {
            "leave" => NodeCommand::Leave,
            "transfer" => NodeCommand::Transfer(clause.after("to", |it| self.numbered(it))?),
            "add-voter" => NodeCommand::AddVoter(self.numbered(clause)?),
            "remove-voter" => NodeCommand::RemoveVoter(self.numbered(clause)?),
            "remove-node" => NodeCommand::RemoveNode(self.numbered(clause)?),
            "admit-node" => NodeCommand::AdmitNode(self.numbered(clause)?),
            "raise-level" => {
                let to = values::number(clause, "a level", 1, u64::from(u8::MAX))?;
                NodeCommand::RaiseLevel(u8::try_from(to).unwrap_or(u8::MAX))
            }
            "members" => NodeCommand::Members,
            "status" => NodeCommand::Status,
            "role" => NodeCommand::Role(role(clause)?),
            "grant" => {
                let role = role(clause)?;
                clause.require("to")?;
                NodeCommand::Grant(role, self.numbered(clause)?, clause.after("under", epoch)?)
            }
            "release" => NodeCommand::Release(role(clause)?, clause.after("under", epoch)?),
            "create-role" => NodeCommand::CreateRole(role(clause)?, clause.after("on", placement)?),
            "delete-role" => NodeCommand::DeleteRole(role(clause)?),
            "read" => NodeCommand::Read(key(clause)?),
            "write" => {
                NodeCommand::Write(key(clause)?, value(clause)?, clause.after("if", version)?)
            }
            "delete" => NodeCommand::Delete(key(clause)?, clause.after("if", version)?),
            "rolling-restart" => {
                NodeCommand::RollingRestart(clause.after("timeout", values::span)?)
            }
            "pause-placement" => NodeCommand::PausePlacement(values::span(clause)?),
            "resume-placement" => NodeCommand::ResumePlacement,
            "drain" => NodeCommand::Drain,
            "end-drain" => NodeCommand::EndDrain,
            "backup" => NodeCommand::Backup,
            "barrier" => NodeCommand::Barrier,
            "set-state" => NodeCommand::SetState(key(clause)?, value(clause)?),
            "delete-state" => NodeCommand::DeleteState(key(clause)?),
            _ => NodeCommand::ReadState(key(clause)?),
        })
    }
}

fn placement(clause: &mut Clause<'_>) -> Parsed<Placement> {
    Ok(match clause.one_of("a placement", "leader voter")? {
        "leader" => Placement::Leader,
        _ => Placement::Voter,
    })
}

fn role(clause: &mut Clause<'_>) -> Parsed<String> {
    let role = values::name(clause, "a role", 63)?;
    match RoleName::new(&role) {
        Ok(_) => Ok(role),
        Err(error) => Err(clause.rejected(error.to_string())),
    }
}

/// `e7`: the epoch at which the caller expects a role to be.
fn epoch(clause: &mut Clause<'_>) -> Parsed<u64> {
    let word = values::name(clause, "an epoch such as e7", 21)?;
    let epoch = word.strip_prefix('e').and_then(|it| it.parse().ok());
    epoch.ok_or_else(|| clause.rejected(format!("expected an epoch such as e7, found `{word}`")))
}

/// `version 3`: the version that the caller expects a register to have.
fn version(clause: &mut Clause<'_>) -> Parsed<u64> {
    clause.require("version")?;
    values::number(clause, "a version", 0, u64::MAX)
}

impl fmt::Display for NodeCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let under = |epoch: &Option<u64>| epoch.map_or_default(|epoch| format!(" under e{epoch}"));
        let if_version = |it: &Option<u64>| it.map_or_default(|it| format!(" if version {it}"));
        match self {
            NodeCommand::Leave => f.write_str("leave"),
            NodeCommand::Transfer(None) => f.write_str("transfer"),
            NodeCommand::Transfer(Some(to)) => write!(f, "transfer to n{to}"),
            NodeCommand::AddVoter(node) => write!(f, "add-voter n{node}"),
            NodeCommand::RemoveVoter(node) => write!(f, "remove-voter n{node}"),
            NodeCommand::RemoveNode(node) => write!(f, "remove-node n{node}"),
            NodeCommand::AdmitNode(node) => write!(f, "admit-node n{node}"),
            NodeCommand::RaiseLevel(to) => write!(f, "raise-level {to}"),
            NodeCommand::Members => f.write_str("members"),
            NodeCommand::Status => f.write_str("status"),
            NodeCommand::Role(role) => write!(f, "role \"{role}\""),
            NodeCommand::Grant(role, to, epoch) => {
                write!(f, "grant \"{role}\" to n{to}{}", under(epoch))
            }
            NodeCommand::Release(role, epoch) => write!(f, "release \"{role}\"{}", under(epoch)),
            NodeCommand::CreateRole(role, placement) => {
                write!(f, "create-role \"{role}\"")?;
                f.write_str(match placement {
                    Some(Placement::Leader) => " on leader",
                    Some(Placement::Voter) => " on voter",
                    None => "",
                })
            }
            NodeCommand::DeleteRole(role) => write!(f, "delete-role \"{role}\""),
            NodeCommand::Read(key) => write!(f, "read \"{key}\""),
            NodeCommand::Write(key, value, version) => {
                write!(f, "write \"{key}\" \"{value}\"{}", if_version(version))
            }
            NodeCommand::Delete(key, version) => {
                write!(f, "delete \"{key}\"{}", if_version(version))
            }
            NodeCommand::RollingRestart(None) => f.write_str("rolling-restart"),
            NodeCommand::RollingRestart(Some(it)) => write!(f, "rolling-restart timeout {it}"),
            NodeCommand::PausePlacement(lasts) => write!(f, "pause-placement {lasts}"),
            NodeCommand::ResumePlacement => f.write_str("resume-placement"),
            NodeCommand::Drain => f.write_str("drain"),
            NodeCommand::EndDrain => f.write_str("end-drain"),
            NodeCommand::Backup => f.write_str("backup"),
            NodeCommand::Barrier => f.write_str("barrier"),
            NodeCommand::SetState(key, value) => write!(f, "set-state \"{key}\" \"{value}\""),
            NodeCommand::DeleteState(key) => write!(f, "delete-state \"{key}\""),
            NodeCommand::ReadState(prefix) => write!(f, "read-state \"{prefix}\""),
        }
    }
}
