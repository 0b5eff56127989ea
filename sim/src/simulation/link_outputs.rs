//! Passes on the outputs of a connection: messages of the node to the node, those of a session to
//! the host.

use quorate_core::health::Relay;
use quorate_core::node::Event;
use quorate_core::transport::CloseReason;

use super::Simulation;
use super::sessions::{LinkOutput, NodeInput};
use super::traffic::Tie;
use crate::marks::Mark;

impl Simulation {
    pub(super) fn on_heard(
        &mut self,
        conn: usize,
        end: usize,
        [before, after]: [Tie; 2],
        mut heard: Vec<LinkOutput>,
    ) -> Option<()> {
        let state = self.conns[conn].as_ref()?;
        let (host, peer) = (state.ends[end].host, state.ends[1 - end].host);
        let (boot, mut tie) = (self.hosts[host].boot, before);
        let is_for_host = |it: &mut LinkOutput| !matches!(it, LinkOutput::NodeInput(_));
        // What a session has brought is the host's, even if the connection is closed now, and
        // before what the node is told ends the process.
        for heard in heard.extract_if(.., is_for_host) {
            match heard {
                LinkOutput::Resumed | LinkOutput::Lost => {
                    tie = after;
                    let directions = self.directions_of(host, peer, tie);
                    self.on_joined(directions, heard == LinkOutput::Lost);
                }
                LinkOutput::Ended(waiter, outcome) => {
                    self.on_send_ended(host, peer, waiter, outcome);
                }
                LinkOutput::Service(message) => self.on_service_message(peer, host, *message),
                LinkOutput::SessionOutput(session_output) => {
                    if let Some(directions) = self.directions_of(host, peer, tie) {
                        self.on_session_output(directions, session_output);
                    }
                }
                LinkOutput::NodeInput(_) => {}
            }
        }
        for heard in heard.drain(..) {
            if let LinkOutput::NodeInput(news) = heard
                && self.is_life(host, boot)
            {
                self.on_news(conn, end, news);
            }
        }
        self.heard = heard;
        self.on_session_outputs_taken(host, peer);
        Some(())
    }

    /// What a connection tells the node, as long as it is open.
    fn on_news(&mut self, conn: usize, end: usize, news: NodeInput) {
        let Some(state) = self.conns[conn].as_mut().filter(|conn| conn.ends[end].open) else {
            return;
        };
        let is_detour = state.is_detour;
        let relay = state.relay.map(|relay| Relay {
            node: self.hosts[relay].id,
            is_detour,
        });
        let to = &mut state.ends[end];
        let (host, link) = (to.host, to.link_id);
        match news {
            NodeInput::Established(hello) => {
                to.up = true;
                let address = to.dialed.unwrap_or(hello.address);
                let (peer, dialed) = (hello.peer, to.dialed.is_some());
                let up = Event::LinkUp {
                    link,
                    peer,
                    process: hello.process,
                    address,
                    dialed,
                    relay,
                };
                self.step(host, up);
            }
            NodeInput::Node(Ok(message)) => {
                let from = self.conns[conn].as_ref().map(|it| it.ends[1 - end].host);
                if from.is_none_or(|from| self.host_can_read(host, from, &message)) {
                    self.step(host, Event::Received { link, message });
                }
            }
            NodeInput::Node(Err(what)) => {
                let id = self.hosts[host].id;
                self.demand("wire", Err(format!("{id} cannot read {what}")));
            }
            NodeInput::Closed(reason) => {
                self.on_closed(&reason);
                self.close_end(conn, end, true);
            }
            NodeInput::Unasked => {
                self.demand("wire", Err("a host's frame that nobody sent".to_string()));
            }
        }
    }

    fn on_closed(&mut self, reason: &CloseReason) {
        if *reason == CloseReason::Idle {
            self.marks.hit(Mark::HalfOpenClosed);
        }
        if let CloseReason::Fault(fault) = reason {
            let what = format!("a connection accuses an honest end of {fault:?}");
            self.demand("link_delivers", Err(what));
        }
    }
}
