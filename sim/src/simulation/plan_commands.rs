//! The commands that a plan gives to nodes, and their results.

use std::time::Duration;

use quorate_core::control::Command::{AdmitNode, RaiseLevel, RemoveNode};
use quorate_core::control::{self, Placement, PlacementCommand, RestartSchedule, RoleSpec};
use quorate_core::id::{Epoch, LogIndex, NodeId, Peer, RoleName, Ticket};
use quorate_core::level::Level;
use quorate_core::node::{Answer, Command, Refusal};
use quorate_core::payload::Payload;
use quorate_core::voters::VoterChange;

use super::host::Condition;
use super::restarts::HAND_OVER_AGAIN;
use super::{Simulation, proposal};
use crate::checkers::bounds::ns;
use crate::engine::ProcessDue;
use crate::marks::Mark;
use crate::plan::{Fault, NodeCommand};
use crate::span::Span;

/// The ticket of a plan's command is this prefix plus the index of its fault.
const TICKETS: u64 = 0xffff << 48;
/// Added to the ticket of a refused leave, for the command that ends its drain.
const ENDS_DRAIN: u64 = 1 << 47;

/// How long each node may take in a rolling restart, unless the plan names a timeout.
pub(crate) const RESTART_MS: u64 = 3_000;

/// Whether a ticket belongs to a command of the plan rather than of a workload.
pub(crate) fn is_plan_ticket(ticket: Ticket) -> bool {
    ticket.0 & TICKETS == TICKETS
}

fn ticket_of(fault: usize) -> Ticket {
    Ticket(TICKETS | fault as u64)
}

/// The result of a command of the plan.
#[derive(Clone, Debug)]
pub(super) struct CommandResult {
    /// When the command was issued.
    pub(super) asked_at: u64,
    /// Success, or the text of the refusal.
    pub(super) answer: Result<(), String>,
}

impl Simulation {
    pub(super) fn ask(&mut self, index: usize, asked: &NodeCommand, fault: usize) {
        if let Some(why) = self.refusal_of_host(index, asked) {
            return self.record_result(fault, Err(why));
        }
        self.open_commands.insert(fault, index);
        if let NodeCommand::Grant(role, _, epoch) | NodeCommand::Release(role, epoch) = asked {
            let role = self.role_of(role);
            self.checkers.roles_stay.asked(&role);
            if role == self.exclusive {
                self.end_work(&role, self.expected_epoch(index, &role, *epoch));
            }
        }
        if let NodeCommand::Leave = asked {
            self.drain_before_leave(index);
            return self.leave_when_drained(index, fault);
        } else if let NodeCommand::Drain = asked {
            self.checkers.drains(self.hosts[index].id);
        } else if let NodeCommand::CreateRole(role, Some(Placement::Leader)) = asked {
            let role = self.role_of(role);
            self.checkers.roles_stay.on_leader.insert(role);
        } else if let NodeCommand::PausePlacement(lasts) = asked {
            self.checkers.pauses(lasts.ns());
        }
        let command = self.command_of(index, asked);
        self.command(index, ticket_of(fault), command);
    }

    /// Like the runtime's `leave`, this begins a drain if the cluster holds sessions.
    fn drain_before_leave(&mut self, index: usize) -> Option<()> {
        let view = self.hosts[index].view()?;
        let (peer, state) = (view.me(), view.control().state());
        if state.buckets().is_started() && view.can_hand_over() {
            let is_new = !state.placement().has_drain(peer);
            self.hosts[index].process.as_mut()?.drains_to_leave |= is_new;
            self.propose(
                index,
                control::Command::Placement(PlacementCommand::Drain { peer }),
            );
        }
        Some(())
    }

    /// Asks the node to leave once it has handed its sessions over, or cannot do that in time.
    pub(super) fn leave_when_drained(&mut self, index: usize, fault: usize) {
        let host = &self.hosts[index];
        let end = self.plan.faults[fault].at.ns() + ns(host.config.membership.leave_timeout);
        let must_wait = host.view().is_some_and(|view| {
            let state = view.control().state();
            let is_drained = state.placement().is_draining(view.me()) && !self.has_sessions(index);
            state.buckets().is_started() && !is_drained && view.can_hand_over()
        });
        if must_wait && self.now < end {
            let at = self.now + HAND_OVER_AGAIN.ns();
            return self.push_for(index, at, ProcessDue::Leave { fault });
        }
        if let Some(process) = &mut self.hosts[index].process {
            process.is_leaving = true;
            self.planned_change_at = Some(self.now);
            self.command(index, ticket_of(fault), Command::Leave);
        }
    }

    /// Ends the drain of a leave that was refused.
    pub(super) fn end_drain(&mut self, index: usize, leave: Ticket) {
        let command = self.command_of(index, &NodeCommand::EndDrain);
        self.command(index, Ticket(leave.0 | ENDS_DRAIN), command);
    }

    /// Why the runtime would refuse a command before its node gets it. Like `switch_over`, it does
    /// not move an exclusive role on which another node may still act; the holder hands it over.
    pub(super) fn refusal_of_host(&self, index: usize, asked: &NodeCommand) -> Option<String> {
        let Some(view) = self.hosts[index].view() else {
            return Some("the process does not run".to_string());
        };
        let NodeCommand::Grant(role, _, named) = asked else {
            return None;
        };
        let (role, state) = (self.role_of(role), view.control().state());
        let known = state.role_or_absent(&role);
        let may_work = known.holder.is_some_and(|holder| holder != view.me())
            || state.placement().expired.contains_key(&role)
            || named.is_some_and(|named| Epoch(named) > known.epoch);
        (role == self.exclusive && may_work)
            .then(|| format!("{role} is exclusive: let its holder release it or hand it over"))
    }

    /// Ends all work on an exclusive role, if `epoch` is in force. The callers of `hand_over` and
    /// `confirm_stopped` promise that it has ended, and the simulated hosts keep their word.
    fn end_work(&mut self, role: &RoleName, epoch: Epoch) {
        let model = &self.checkers.no_stale_epoch_write;
        let (current, holder) = model.role(role);
        if current != model.released_by(role, epoch) {
            return;
        }
        for process in self.hosts.iter_mut().filter_map(|it| it.process.as_mut()) {
            let view = process.node.view();
            let known = view.control().state().role(role).unwrap_or_default();
            // The holder may not have applied its grant yet, nor a former holder its release.
            process.released = if holder == Some(view.me()) {
                epoch
            } else {
                known.epoch
            };
        }
    }

    fn command_of(&self, index: usize, asked: &NodeCommand) -> Command {
        let change = |change| proposal(control::Command::ChangeVoters(change));
        let place = |command| proposal(control::Command::Placement(command));
        let peer = self.peer_known_to(index, self.hosts[index].id);
        let id = |number: &u64| NodeId(*number);
        let bytes = |text: &str| Payload::copy_from(text.as_bytes());
        match asked {
            NodeCommand::Leave => Command::Leave,
            NodeCommand::Transfer(to) => Command::TransferLeadership { to: to.map(NodeId) },
            NodeCommand::AddVoter(node) => change(VoterChange::add(id(node))),
            NodeCommand::RemoveVoter(node) => change(VoterChange::remove(id(node))),
            NodeCommand::RemoveNode(node) => proposal(RemoveNode { node: id(node) }),
            NodeCommand::AdmitNode(node) => proposal(AdmitNode { node: id(node) }),
            NodeCommand::Members => Command::Members,
            NodeCommand::Status => Command::Status,
            NodeCommand::Role(role) => Command::Role {
                role: self.role_of(role),
            },
            NodeCommand::Grant(role, to, epoch) => {
                let role = self.role_of(role);
                proposal(control::Command::GrantRole {
                    expected: self.expected_epoch(index, &role, *epoch),
                    holder: self.peer_known_to(index, id(to)),
                    role,
                })
            }
            NodeCommand::Release(role, epoch) => {
                let role = self.role_of(role);
                proposal(control::Command::ReleaseRole {
                    expected: self.expected_epoch(index, &role, *epoch),
                    role,
                })
            }
            NodeCommand::CreateRole(role, placement) => {
                let name = self.role_of(role);
                let mut configured = self.hosts[index].config.roles.iter();
                let spec = configured.find(|it| it.name == name).cloned();
                let mut spec = spec.unwrap_or(RoleSpec::new(name, Placement::Voter));
                spec.placement = placement.unwrap_or(spec.placement);
                place(PlacementCommand::CreateRole(spec))
            }
            NodeCommand::DeleteRole(role) => place(PlacementCommand::DeleteRole {
                role: self.role_of(role),
            }),
            NodeCommand::Read(key) => Command::Read { key: key.clone() },
            NodeCommand::Write(key, value, version) => {
                let (role, epoch) = (self.primary.clone(), self.epoch_seen_by(index));
                let (key, value) = (key.clone(), bytes(value));
                proposal(match *version {
                    Some(expected) => control::Command::WriteIf {
                        role,
                        epoch,
                        key,
                        expected,
                        value,
                    },
                    None => control::Command::Write {
                        role,
                        epoch,
                        key,
                        value,
                    },
                })
            }
            NodeCommand::Delete(key, version) => proposal(control::Command::Delete {
                role: self.primary.clone(),
                epoch: self.epoch_seen_by(index),
                key: key.clone(),
                expected: *version,
            }),
            NodeCommand::RaiseLevel(to) => proposal(RaiseLevel { to: Level(*to) }),
            NodeCommand::RollingRestart(timeout) => place(PlacementCommand::BeginRestart(
                self.restart_order(index, *timeout),
            )),
            NodeCommand::PausePlacement(lasts) => place(PlacementCommand::Pause {
                lasts: Duration::from_nanos(lasts.ns()),
            }),
            NodeCommand::ResumePlacement => {
                let view = self.hosts[index].view();
                let known = view.and_then(|it| it.control().state().placement().pause);
                let pause = known.unwrap_or_default().0;
                place(PlacementCommand::Resume { pause })
            }
            NodeCommand::Drain => place(PlacementCommand::Drain { peer }),
            NodeCommand::EndDrain => place(PlacementCommand::EndDrain { peer }),
            NodeCommand::Backup => Command::Backup { offset: 0 },
            NodeCommand::Barrier => proposal(control::Command::Barrier),
            NodeCommand::SetState(key, value) => Command::SetState {
                key: key.clone(),
                value: bytes(value),
            },
            NodeCommand::DeleteState(key) => Command::DeleteState { key: key.clone() },
            NodeCommand::ReadState(prefix) => Command::ReadState {
                of: None,
                prefix: prefix.clone(),
            },
        }
    }

    /// A rolling restart of all members that the node considers alive or suspects.
    fn restart_order(&self, index: usize, timeout: Option<Span>) -> RestartSchedule {
        let members = self.hosts[index].view().map(|it| it.membership().members());
        let alive = members.into_iter().flatten();
        let alive = alive.filter(|member| member.state.is_live());
        RestartSchedule {
            nodes: alive.map(|member| member.peer()).collect(),
            verify: Duration::from_millis(500),
            timeout: Duration::from_nanos(timeout.unwrap_or(Span::from_ms(RESTART_MS)).ns()),
        }
    }

    fn role_of(&self, role: &str) -> RoleName {
        RoleName::new(role).unwrap_or_else(|_| self.primary.clone())
    }

    /// The epoch that the plan names, or else the one that the node knows.
    fn expected_epoch(&self, index: usize, role: &RoleName, named: Option<u64>) -> Epoch {
        let view = self.hosts[index].view();
        let known = view.map_or_default(|it| it.control().state().role_or_absent(role));
        named.map_or(known.epoch, Epoch)
    }

    /// Another node with the boot that this node knows of it, or boot 1.
    fn peer_known_to(&self, index: usize, node: NodeId) -> Peer {
        let view = self.hosts[index].view();
        let known = view.and_then(|it| it.membership().member(node));
        known.map_or(Peer { node, boot: 1 }, |member| member.peer())
    }

    /// Handles the reply to a command of the plan. Returns false for any other ticket.
    pub(super) fn on_plan_reply(
        &mut self,
        index: usize,
        ticket: Ticket,
        answer: &Result<Answer, Refusal>,
    ) -> bool {
        if !is_plan_ticket(ticket) {
            return false;
        }
        let result = match answer {
            Ok(Answer::Applied { outcome, .. }) => match outcome {
                Ok(_) => Ok(()),
                Err(refused) => Err(refused.to_string()),
            },
            Ok(_) => Ok(()),
            Err(refusal) => Err(refusal.to_string()),
        };
        if let Ok(Answer::Left) = answer {
            // The process ends after this step.
            self.hosts[index].condition = Condition::Gone;
            self.marks.hit(Mark::Departure);
        } else if let Err(Refusal::StillVotes { .. } | Refusal::OnlyBridge) = answer {
            self.marks.hit(Mark::DepartureRefused);
            if let Some(process) = &mut self.hosts[index].process
                && std::mem::take(&mut process.drains_to_leave)
            {
                self.push_for(index, self.now, ProcessDue::EndDrain { leave: ticket });
            }
        } else if ticket.0 & ENDS_DRAIN != 0 && result.is_err() {
            // Like a real node, it may keep draining.
            self.checkers.drains(self.hosts[index].id);
        }
        let fault = usize::try_from(ticket.0 & !TICKETS).unwrap_or(usize::MAX);
        self.record_result(fault, result);
        true
    }

    /// Ends the process of a node that learns of its removal by the entry `at`, unless it has been
    /// admitted since.
    pub(super) fn on_removed(&mut self, index: usize, at: LogIndex) {
        let (id, removals) = (self.hosts[index].id, &self.checkers.leavers_hand_over);
        // A hostile peer may forge a rejection, and ignores its own.
        let is_believed = match self.had_hostile_peer {
            true => removals.is_removed(id, at) && !self.is_ever_hostile(id),
            false => !removals.is_undone(id, at),
        };
        if is_believed {
            verify!(self: leavers_hand_over.rejected(id));
            self.hosts[index].condition = Condition::Gone;
        }
    }

    /// Fails the commands that a process has not answered before its end.
    pub(super) fn fail_open_commands(&mut self, index: usize) {
        let open = self.open_commands.extract_if(.., |_, host| *host == index);
        self.answers.extend(open.map(|(fault, _)| CommandResult {
            asked_at: self.plan.faults[fault].at.ns(),
            answer: Err("no answer: the process has ended".to_string()),
        }));
    }

    fn record_result(&mut self, fault: usize, answer: Result<(), String>) {
        self.open_commands.remove(&fault);
        let Some(scheduled) = self.plan.faults.get(fault) else {
            return;
        };
        if let Fault::Ask(_, NodeCommand::RaiseLevel(_)) = scheduled.fault {
            self.marks.hit(match answer {
                Ok(()) => Mark::LevelRaised,
                Err(_) => Mark::LevelRefused,
            });
        }
        let asked_at = scheduled.at.ns();
        self.answers.push(CommandResult { asked_at, answer });
    }
}
