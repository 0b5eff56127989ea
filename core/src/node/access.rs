//! Access control at a node: one table of rights.
//!
//! A certificate states the kind of its holder: a node, an operator or a client. The holder may do
//! what [`RULES`] allows for its kind.
//!
//! An example: `client-billing` asks n1 to remove n3. [`Right::of`] that command is `administer`,
//! which clients do not have, so n1 refuses it.

use core::fmt;

use super::Command;
use crate::control::{self, MachineOperation};

/// The kinds of certificate holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A process of the database, which joins the cluster.
    Node,
    /// A person or a tool that looks after the cluster.
    Operator,
    /// A program that uses the database.
    Client,
}

/// What a holder may be allowed to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Right {
    /// To be a member.
    Join,
    /// To send to the host.
    Send,
    /// To read the cluster's state.
    Read,
    /// To write registers.
    Write,
    /// To change the cluster.
    Administer,
}

/// A row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The right.
    pub right: Right,
    /// Its name in configuration files and messages.
    pub name: &'static str,
    /// What it allows.
    pub allows: &'static str,
    /// The kinds of holders that have it.
    pub holders: &'static [Kind],
}

/// The table, in the order of [`Right`].
pub const RULES: [Rule; 5] = [
    Rule {
        right: Right::Join,
        name: "join",
        allows: "join the cluster; take part in gossip, elections and replication; hold roles",
        holders: &[Kind::Node],
    },
    Rule {
        right: Right::Send,
        name: "send",
        allows: "send messages and requests to the database",
        holders: &[Kind::Node, Kind::Client],
    },
    Rule {
        right: Right::Read,
        name: "read",
        allows: "read status, members, roles, registers, replicated state and the nodes' state",
        holders: &[Kind::Node, Kind::Operator, Kind::Client],
    },
    Rule {
        right: Right::Write,
        name: "write",
        allows: "write registers under the current epoch of a role, and replicated state",
        holders: &[Kind::Node, Kind::Client],
    },
    Rule {
        right: Right::Administer,
        name: "administer",
        allows: "change members, voters, the leader, roles, the feature level and \
                 the distribution of requests; make backups; fetch recordings",
        holders: &[Kind::Node, Kind::Operator],
    },
];

impl Right {
    /// The row of the table.
    #[must_use]
    pub const fn rule(self) -> &'static Rule {
        &RULES[self as usize]
    }

    /// Whether holders of a kind have the right.
    #[must_use]
    pub fn is_granted_to(self, kind: Kind) -> bool {
        self.rule().holders.contains(&kind)
    }

    /// The right that is needed to send a command to a node.
    #[must_use]
    pub fn of(command: &Command) -> Right {
        match command {
            // Only a node's own host decides these. A request number that a remote caller chose
            // could pass for a request of this node, which would then have no effect.
            Command::Join { .. }
            | Command::Discovered { .. }
            | Command::Measured(_)
            | Command::SetState { .. }
            | Command::DeleteState { .. }
            | Command::MachineSaved { .. }
            | Command::Offer(_)
            | Command::Propose {
                request: Some(_), ..
            } => Right::Join,
            Command::Propose {
                request: None,
                command,
            } => Right::to_propose(command),
            Command::Leave
            | Command::AddNode { .. }
            | Command::TransferLeadership { .. }
            | Command::Backup { .. } => Right::Administer,
            Command::Members
            | Command::Status
            | Command::Role { .. }
            | Command::Read { .. }
            | Command::ReadLatest { .. }
            | Command::ConfirmRead
            | Command::ReadState { .. } => Right::Read,
        }
    }

    /// The right that is needed to put a command into the control log.
    #[must_use]
    pub fn to_propose(command: &control::Command) -> Right {
        match command {
            // Nodes compare their replies, and halt a replica that differs.
            control::Command::Machine(command)
                if matches!(command.operation, MachineOperation::Check { .. }) =>
            {
                Right::Join
            }
            control::Command::Write { .. }
            | control::Command::WriteIf { .. }
            | control::Command::Delete { .. }
            | control::Command::Machine(_)
            | control::Command::Barrier => Right::Write,
            // The machines of nodes decide these among themselves.
            control::Command::Transactions(_) | control::Command::Sessions(_) => Right::Join,
            control::Command::GrantRole { .. }
            | control::Command::ReleaseRole { .. }
            | control::Command::ChangeVoters(_)
            | control::Command::ForceVoters(_)
            | control::Command::DemoteVoter { .. }
            | control::Command::RemoveNode { .. }
            | control::Command::AdmitNode { .. }
            | control::Command::Placement(_)
            | control::Command::RaiseLevel { .. }
            | control::Command::SetStrategy(_)
            | control::Command::Bootstrap { .. }
            | control::Command::Recover { .. } => Right::Administer,
        }
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.rule().name)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;
    use alloc::format;

    use super::*;
    use crate::id::NodeId;
    use crate::voters::VoterChange;

    #[test]
    fn each_right_has_its_row() {
        for (at, rule) in RULES.iter().enumerate() {
            assert_eq!(rule.right as usize, at);
            assert_eq!(rule.right.rule(), rule);
        }
        let names: BTreeSet<&str> = RULES.iter().map(|rule| rule.name).collect();
        assert_eq!(names.len(), RULES.len());
    }

    #[test]
    fn only_nodes_join_and_only_operators_change_the_cluster_from_outside() {
        let may = |kind, command: &Command| Right::of(command).is_granted_to(kind);
        let propose = |command| Command::Propose {
            request: None,
            command,
        };
        let vote = propose(control::Command::ChangeVoters(VoterChange::add(NodeId(9))));
        let remove = propose(control::Command::RemoveNode { node: NodeId(1) });
        for command in [&vote, &remove, &Command::Leave] {
            assert!(may(Kind::Operator, command) && !may(Kind::Client, command));
        }
        let join = Command::Join { seeds: [].into() };
        assert!(!may(Kind::Operator, &join) && !may(Kind::Client, &join));
        assert!(may(Kind::Operator, &Command::Status) && may(Kind::Client, &Command::Status));
    }

    #[test]
    fn security_page_shows_the_table() {
        let page = include_str!("../../../docs/security.md");
        for rule in RULES {
            let has = |kind| {
                if rule.right.is_granted_to(kind) {
                    "yes"
                } else {
                    "–"
                }
            };
            let holders = [Kind::Node, Kind::Operator, Kind::Client].map(has);
            let row = format!(
                "| `{}` | {} | {} |",
                rule.name,
                rule.allows,
                holders.join(" | ")
            );
            assert!(
                page.contains(&row),
                "docs/security.md lacks this row: {row}"
            );
        }
    }
}
