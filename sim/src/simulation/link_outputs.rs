//! Dispatches the outputs of a connection: node messages go to the node, and session traffic goes
//! to the host.

use quorate_core::health::Relay;
use quorate_core::node::{Arrival, Event};
use quorate_core::transport::CloseReason;

use super::Simulation;
use super::host_mutants::HostFault;
use super::sessions::{LinkOutput, LinkOutputs, NodeInput};
use super::traffic::SessionIds;
use crate::marks::Mark;

impl Simulation {
    pub(super) fn on_link_outputs(
        &mut self,
        conn: usize,
        end: usize,
        ids: [SessionIds; 2],
        mut outputs: LinkOutputs,
    ) -> Option<()> {
        let state = self.conns[conn].as_ref()?;
        let (host, peer) = (state.ends[end].host, state.ends[1 - end].host);
        let boot = self.hosts[host].boot;
        // Session outputs go first. The host must get them even if the connection is now closed, or
        // if a node input ends the process.
        if !outputs.for_host.is_empty() {
            self.on_host_outputs(host, peer, ids, &mut outputs.for_host);
        }
        for input in outputs.for_node.drain(..) {
            if self.is_current_boot(host, boot) {
                self.on_node_input(conn, end, input);
            }
        }
        self.link_outputs = outputs;
        if self.plan.workload.senders.is_some() {
            self.on_session_outputs_taken(host, peer);
        }
        Some(())
    }

    /// Handles outputs for the host, given the ids of the session before and after them.
    fn on_host_outputs(
        &mut self,
        host: usize,
        peer: usize,
        [mut ids, after]: [SessionIds; 2],
        outputs: &mut Vec<LinkOutput>,
    ) {
        if let Some(HostFault::AltersDelivered(alter)) = self.host_fault {
            alter(outputs);
        }
        for output in outputs.drain(..) {
            match output {
                LinkOutput::Resumed | LinkOutput::Lost => {
                    ids = after;
                    let directions = self.directions_of(host, peer, ids);
                    self.on_session_up(directions, output == LinkOutput::Lost);
                }
                LinkOutput::Ended(waiter, outcome) => {
                    self.on_send_ended(host, peer, waiter, outcome);
                }
                LinkOutput::Service(message) => self.on_service_message(peer, host, *message),
                LinkOutput::SessionOutput(session_output) => {
                    if let Some(directions) = self.directions_of(host, peer, ids) {
                        self.on_session_output(directions, session_output);
                    }
                }
            }
        }
    }

    /// Passes an input to the node, unless the connection has closed.
    fn on_node_input(&mut self, conn: usize, end: usize, input: NodeInput) {
        let Some(state) = self.conns[conn].as_mut().filter(|conn| conn.ends[end].open) else {
            return;
        };
        let (from, relay, is_detour) = (state.ends[1 - end].host, state.relay, state.is_detour);
        let to = &mut state.ends[end];
        let (host, link) = (to.host, to.link_id);
        match input {
            NodeInput::Established(hello) => {
                to.up = true;
                let relay = relay.map(|relay| Relay {
                    node: self.hosts[relay].id,
                    is_detour,
                });
                let address = to.dialed.unwrap_or(hello.address);
                let (peer, dialed) = (hello.peer, to.dialed.is_some());
                let up = Event::LinkUp(Arrival {
                    link,
                    peer,
                    process: hello.process,
                    address,
                    dialed,
                    relay,
                });
                self.step(host, up);
            }
            NodeInput::Message(message) => {
                if self.host_can_read(host, from, &message) {
                    self.step(host, Event::Received { link, message });
                }
            }
            NodeInput::Unreadable(what) => {
                let id = self.hosts[host].id;
                self.verify("wire", Err(format!("{id} cannot read {what}")));
            }
            NodeInput::Closed(reason) => {
                self.on_closed(&reason);
                self.close_end(conn, end, true);
            }
            NodeInput::Unexpected => {
                self.verify("wire", Err("a host's frame that nobody sent".to_string()));
            }
        }
    }

    fn on_closed(&mut self, reason: &CloseReason) {
        if *reason == CloseReason::Idle {
            self.marks.hit(Mark::HalfOpenClosed);
        }
        if let CloseReason::Fault(fault) = reason {
            let what = format!("a connection accuses an honest end of {fault:?}");
            self.verify("link_delivers", Err(what));
        }
    }
}
