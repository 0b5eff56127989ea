//! Runs the application's replicated state machine on each host, as the runtime would.
//!
//! Hosts with odd ids persist their state on a separate disk and recover it after a crash, a few
//! commands old. The others start empty and rebuild it from the log.

use std::error::Error;

use quorate_core::control::{self, Guard, MachineCommand, MachineOperation};
use quorate_core::id::{LogIndex, MachineName, Ticket};
use quorate_core::node::{Command, MachineWork};
use quorate_core::payload::Payload;
use quorate_core::replicated::Checksum;
use quorate_core::seed::{Seed, Stream};
use quorate_core::wire::Message;

use super::Simulation;
use super::host_mutants::HostFault;
use crate::checkers::applied_once::Application;
use crate::engine::ProcessDue;

/// The seed part for state machine commands.
const COMMANDS: u64 = (1 << 32) + 2;
/// One in this many requests of a client is such a command.
const SHARE: u64 = 3;
/// A host that keeps its state on disk does so after this many commands.
const KEPT_EVERY: u64 = 3;

impl Simulation {
    /// Turns every `SHARE`th write of a client into a state machine command. A retry yields the
    /// same command.
    pub(super) fn for_host_state(&self, command: Command) -> Command {
        let Command::Propose {
            request: Some((client, request)),
            command: control::Command::Write { role, epoch, .. },
        } = &command
        else {
            return command;
        };
        if request.0 % SHARE != 0 {
            return command;
        }
        let seed = Seed::from_number(self.plan.seed).part(COMMANDS);
        let seed = seed.part(client.0 << 32 | request.0);
        let mut random = seed.stream(Stream::Workload);
        let data = self.state_factory.state().draw(&mut random);
        let command = MachineCommand {
            machine: name(),
            guard: Some(Guard {
                role: role.clone(),
                epoch: *epoch,
            }),
            operation: MachineOperation::Apply(Payload::from(data)),
        };
        Command::Propose {
            request: Some((*client, *request)),
            command: control::Command::Machine(command),
        }
    }

    /// Whether a message may reach the node. Like the runtime, this rejects a command that a
    /// non-voter forwards and the state machine cannot apply.
    pub(super) fn host_can_read(&self, host: usize, from: usize, message: &Message) -> bool {
        if let Message::Control(message) = message
            && let Some(command) = message.machine_command()
            && let MachineOperation::Apply(data) = &command.operation
            && let Some(process) = &self.hosts[host].process
        {
            let voters = process.node.view().raft().voters();
            return voters.contains(self.hosts[from].id)
                || command.machine == name() && process.host_state.can_apply(data);
        }
        true
    }

    pub(super) fn on_machine_work(&mut self, index: usize, work: &MachineWork) {
        let verdict = match crate::panics::catch(|| self.do_machine_work(index, work)) {
            Ok(done) => done.map_err(|error| error.to_string()),
            Err(message) => Err(format!("the host's state panicked: {message}")),
        };
        self.verify("applied_once", verdict);
    }

    fn do_machine_work(&mut self, index: usize, work: &MachineWork) -> Result<(), Box<dyn Error>> {
        let host = &mut self.hosts[index];
        let Some(process) = host.process.as_mut() else {
            return Ok(());
        };
        let state = &mut process.host_state;
        match *work {
            MachineWork::Apply {
                index: at,
                client,
                ref command,
            } => match command.operation {
                // Only hostile peers name other state machines.
                _ if command.machine != name() => {}
                MachineOperation::Check { from, sum } => state.compare(Checksum { from, sum })?,
                MachineOperation::Apply(ref data) => {
                    let before = state.count();
                    let given = match self.host_fault {
                        Some(HostFault::RenumbersEntries) => at.max(state.applied().next()),
                        _ => at,
                    };
                    state.apply(given, client, data)?;
                    if state.count() == before {
                        return Ok(());
                    }
                    let request = self.checkers.applied_agree.request(at);
                    let reply = state.reply(at).unwrap_or_default();
                    let checker = &mut self.checkers.applied_once;
                    checker.applied(host.id, before, Application { index: at, reply }, request)?;
                    if host.id.0 % 2 == 1 && state.count() % KEPT_EVERY == 0 {
                        host.kept_state = Some(state.save(at)?);
                    }
                    state.check()?;
                }
            },
            MachineWork::Save { index: at } => {
                let (saved, checker) =
                    (state.save(at)?, &mut self.checkers.snapshots_match_the_log);
                if state.applied() > at {
                    checker.may_differ_at(at);
                } else if !self.state_factory.has_stable_bytes {
                    checker.saves_in_any_order(host.id, at, saved.clone())?;
                }
                // The state is saved now, and passed to the node after a random delay.
                process.saved = Some((at, saved));
                let takes = self.disk_random.within(0..=20_000_000);
                self.push_for(index, self.now + takes, ProcessDue::HostStateSaved);
            }
            MachineWork::Restore { ref states, .. } => {
                states.values().try_for_each(|saved| state.restore(saved))?;
            }
        }
        Ok(())
    }

    pub(super) fn on_host_state_saved(&mut self, host: usize) {
        let process = self.hosts[host].process.as_mut();
        let Some((index, bytes)) = process.and_then(|process| process.saved.take()) else {
            return;
        };
        let (first, second) = bytes.split_at(bytes.len() / 2);
        for (part, is_last) in [(first, false), (second, true)] {
            let command = Command::MachineSaved {
                machine: name(),
                index,
                part: Payload::copy_from(part),
                is_last,
            };
            self.command(host, Ticket(0), command);
        }
    }

    /// Checks that a host that has applied an acknowledged command still has its reply.
    pub(super) fn check_reply(&mut self, index: usize, at: LogIndex) {
        let host = &self.hosts[index];
        let is_forgotten = host.process.as_ref().is_some_and(|process| {
            let (state, log) = (&process.host_state, process.node.view().control().state());
            state.applied().max(log.applied()) >= at && state.reply(at).is_none()
        });
        if is_forgotten {
            let what = format!("{} has no reply to the command at {at}", host.id);
            self.verify("applied_once", Err(what));
        }
    }
}

/// The name of the state machine that every host runs.
pub(super) fn name() -> MachineName {
    MachineName::new("state").expect("a valid name")
}
