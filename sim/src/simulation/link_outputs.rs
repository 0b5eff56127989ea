//! Dispatches the outputs of a connection: node messages go to the node, and session traffic goes
//! to the host.

use quorate_core::health::Relay;
use quorate_core::node::{Arrival, Event};
use quorate_core::time::Time;
use quorate_core::transport::{CloseReason, Hello, Output, Priority, Traffic, TrafficOutput};
use quorate_core::wire::{Message, codec};

use super::host_mutants::HostFault;
use super::message_workload::Waiter;
use super::sessions::Directions;
use super::{Simulation, services};
use crate::checkers::sends_end::Outcome;
use crate::marks::Mark;
use crate::network::End;
use crate::sends;

/// An owned copy of an output for the host, to be handled after the call that produced it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LinkOutput {
    Resumed,
    Lost,
    Ended(Waiter, Outcome),
    /// A message for the transaction and session machines.
    Service(Box<services::Message>),
    Session(SessionOutput),
}

/// An output for the node. It is dropped if the connection has closed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum NodeInput {
    Established(Box<Hello>),
    Message(Message),
    Unreadable(String),
    Closed(Box<CloseReason>),
    /// A service frame that cannot be decoded. No simulated host sends one.
    Unexpected,
}

/// An output for the message workload. It is delivered even if the connection has closed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum SessionOutput {
    /// A message (`number` is set) or a request (`request` is set). For a workload send, `send`
    /// holds its id and whether the body is intact.
    Message {
        priority: Priority,
        number: Option<u64>,
        request: Option<u64>,
        send: Option<(u64, bool)>,
        cost: usize,
    },
    /// A reply, with the same content as `send`.
    Reply(Option<(u64, bool)>),
    Acked {
        priority: Priority,
        number: u64,
    },
    Opened {
        stream: u16,
        is_long: bool,
    },
    Data {
        stream: u16,
        bytes: Vec<u8>,
        cost: usize,
    },
    Ended {
        stream: u16,
        is_complete: bool,
    },
    /// The host may have more to send now.
    Room,
}

/// The outputs of one call of a connection.
#[derive(Default)]
pub(super) struct LinkOutputs {
    pub(super) for_host: Vec<LinkOutput>,
    pub(super) for_node: Vec<NodeInput>,
}

impl LinkOutputs {
    /// Copies the parts of a transport output that the simulation needs.
    pub(super) fn push(&mut self, output: TrafficOutput<'_, Waiter>) {
        let LinkOutputs { for_host, for_node } = self;
        let output = match output {
            TrafficOutput::Ended(waiter, outcome) => {
                return for_host.push(LinkOutput::Ended(waiter, outcome.into()));
            }
            TrafficOutput::Link(output) => output,
        };
        let session_output = match *output {
            Output::Resumed => return for_host.push(LinkOutput::Resumed),
            Output::Lost(_) => return for_host.push(LinkOutput::Lost),
            Output::Established(ref hello) => {
                return for_node.push(NodeInput::Established(hello.clone().into()));
            }
            Output::Node { code, body } => {
                return for_node.push(match Message::decode(code, body) {
                    Ok(message) => NodeInput::Message(message),
                    Err(error) => NodeInput::Unreadable(format!("type {code}: {error}")),
                });
            }
            Output::Closed(ref reason) => {
                return for_node.push(NodeInput::Closed(reason.clone().into()));
            }
            Output::Service { body } => {
                return match codec::decode(body) {
                    Ok(message) => for_host.push(LinkOutput::Service(Box::new(message))),
                    Err(_) => for_node.push(NodeInput::Unexpected),
                };
            }
            Output::Message {
                priority,
                number,
                body,
                cost,
                ..
            } => SessionOutput::Message {
                priority,
                number: Some(number),
                request: None,
                send: sends::read(body),
                cost,
            },
            Output::Request {
                priority,
                id,
                body,
                cost,
                ..
            } => SessionOutput::Message {
                priority,
                number: None,
                request: Some(id),
                send: sends::read(body),
                cost,
            },
            Output::Reply { body, .. } => SessionOutput::Reply(sends::read(body)),
            Output::Acked { priority, number } => SessionOutput::Acked { priority, number },
            Output::StreamOpened { stream, total, .. } => SessionOutput::Opened {
                stream,
                is_long: total > 0,
            },
            Output::StreamData { stream, body, cost } => SessionOutput::Data {
                stream,
                bytes: body.to_vec(),
                cost,
            },
            Output::StreamEnded {
                stream,
                is_complete,
            } => SessionOutput::Ended {
                stream,
                is_complete,
            },
            Output::StreamRefused { .. } | Output::StreamClosed { .. } | Output::Room => {
                SessionOutput::Room
            }
        };
        for_host.push(LinkOutput::Session(session_output));
    }
}

impl Simulation {
    /// Calls the transport at one end of a connection, handles its outputs, and flushes that end.
    pub(super) fn drive(
        &mut self,
        conn: usize,
        end: usize,
        call: impl FnOnce(Time, &mut End, &mut Traffic<Waiter>, &mut LinkOutputs),
    ) -> Option<()> {
        let state = self.conns[conn].as_mut()?;
        let (host, peer) = state.hosts(end);
        let boot = self.hosts[host].boot;
        let process = self.hosts[host].process.as_mut()?;
        let (now, channel) = (process.clock.at(self.now), process.channel_to(peer));
        let traffic = process.sessions.get_mut(peer)?;
        let before = Directions::of(channel, &traffic.session);
        let mut outputs = std::mem::take(&mut self.link_outputs);
        call(now, &mut state.ends[end], traffic, &mut outputs);
        // Session outputs go first. The host must get them even if the connection is now closed, or
        // if a node input ends the process.
        if !outputs.for_host.is_empty() {
            let after = Directions::of(channel, &traffic.session);
            self.on_host_outputs([before, after], &mut outputs.for_host);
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
        self.flush(conn, end);
        Some(())
    }

    /// Handles outputs for the host, given the directions of the session before and after them.
    fn on_host_outputs(
        &mut self,
        [mut current, after]: [Directions; 2],
        outputs: &mut Vec<LinkOutput>,
    ) {
        let ((host, _, peer), _) = current.outward;
        if let Some(HostFault::AltersDelivered(alter)) = self.host_fault
            && let Some(view) = self.hosts[host].view()
        {
            outputs.iter_mut().for_each(|it| alter(&view, it));
        } else if let Some(HostFault::AltersDeliveredBatch(alter)) = self.host_fault {
            alter(outputs);
        }
        for output in outputs.drain(..) {
            match output {
                LinkOutput::Ended(waiter, outcome) => {
                    self.on_send_ended(host, peer, waiter, outcome);
                }
                LinkOutput::Service(message) => self.on_service_message(peer, host, *message),
                // A service message may have ended the process.
                _ if self.hosts[host].process.is_none() => {}
                LinkOutput::Resumed | LinkOutput::Lost => {
                    current = after;
                    self.on_session_up(current.outward, output == LinkOutput::Lost);
                }
                LinkOutput::Session(output) => self.on_session_output(current, output),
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
                if *reason == CloseReason::Idle {
                    self.marks.hit(Mark::HalfOpenClosed);
                } else if let CloseReason::Fault(fault) = *reason {
                    let what = format!("a connection reports {fault:?} against an honest peer");
                    self.verify("link_delivers", Err(what));
                }
                self.close_end(conn, end, true);
            }
            NodeInput::Unexpected => {
                self.verify("wire", Err("a service frame cannot be decoded".to_string()));
            }
        }
    }
}
