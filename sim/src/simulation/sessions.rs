//! The transport sessions between hosts: which connection carries them, and their timers. The
//! sessions of clients are in `services`.

use std::net::SocketAddr;

use quorate_core::id::Peer;
use quorate_core::time::Time;
use quorate_core::transport::{Session, Stall, Traffic};

use super::host::PendingDial;
use super::link_outputs::{LinkOutput, LinkOutputs};
use super::message_workload::Waiter;
use super::{NEVER, Simulation};
use crate::checkers::{Channel, Direction};

/// Both directions of a session, as one of its ends sees them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Directions {
    pub(super) outward: Direction,
    /// Its boot and id are 0 until the other end has named them.
    pub(super) inward: Direction,
}

impl Directions {
    pub(super) fn of(channel @ (here, _, there): Channel, session: &Session) -> Directions {
        let (boot, id) = session.peer().unwrap_or_default();
        Directions {
            outward: (channel, session.id()),
            inward: ((there, boot, here), id),
        }
    }
}

/// The sessions of one process, by the host at the other end.
#[derive(Default)]
pub(super) struct Sessions {
    by_host: Vec<SessionSlot>,
}

#[derive(Default)]
struct SessionSlot {
    traffic: Option<Box<Traffic<Waiter>>>,
    /// The session is not due before this time. This avoids polling each idle session.
    idle_until: Time,
}

impl Sessions {
    pub(super) fn get(&self, host: usize) -> Option<&Traffic<Waiter>> {
        self.by_host.get(host)?.traffic.as_deref()
    }

    pub(super) fn get_mut(&mut self, host: usize) -> Option<&mut Traffic<Waiter>> {
        let slot = self.by_host.get_mut(host)?;
        slot.idle_until = Time::ZERO;
        slot.traffic.as_deref_mut()
    }

    /// Creates the session with a host, unless it exists.
    pub(super) fn begin(&mut self, host: usize, traffic: impl FnOnce() -> Traffic<Waiter>) {
        if self.by_host.len() <= host {
            self.by_host.resize_with(host + 1, SessionSlot::default);
        }
        let slot = &mut self.by_host[host].traffic;
        slot.get_or_insert_with(|| Box::new(traffic()));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Traffic<Waiter>> {
        self.by_host.iter().filter_map(|it| it.traffic.as_deref())
    }

    pub(super) fn stop(&mut self) {
        let all = self.by_host.iter_mut().filter_map(|it| it.traffic.as_mut());
        all.for_each(|traffic| traffic.session.stop());
    }

    /// The sessions whose deadline has passed, each with the host at its other end.
    fn due(&mut self, now: Time) -> impl Iterator<Item = (usize, &mut Traffic<Waiter>)> {
        let all = self.by_host.iter_mut().enumerate();
        all.filter_map(move |(host, slot)| {
            let traffic = slot.traffic.as_deref_mut();
            let traffic = traffic.filter(|_| slot.idle_until <= now)?;
            slot.idle_until = traffic.deadline().unwrap_or(Time(NEVER));
            (slot.idle_until <= now).then_some((host, traffic))
        })
    }
}

impl Simulation {
    /// Updates the checkers after a connection has resumed a session or replaced a lost one.
    pub(super) fn on_session_up(&mut self, outward: Direction, is_lost: bool) {
        let ((from, _, to), _) = outward;
        self.checkers.critical_first.remove(&(from, to));
        if is_lost {
            self.on_session_lost(from, to);
            self.checkers.link_delivers.remove(&outward);
        } else if let Some(checker) = self.checkers.link_delivers.get_mut(&outward) {
            checker.resumed();
        }
    }

    /// Tells the session that a connection ends. `is_lost` if its process did not close it.
    pub(super) fn release(&mut self, conn: usize, end: usize, is_lost: bool) -> Option<()> {
        let state = self.conns[conn].as_mut()?;
        let ((host, peer), own) = (state.hosts(end), &mut state.ends[end]);
        let process = self.hosts[host].process.as_mut()?;
        let channel = process.channel_to(peer);
        let traffic = process.sessions.get_mut(peer)?;
        if std::mem::take(&mut own.is_admitted) {
            traffic.on_disconnected(process.clock.at(self.now), is_lost);
        }
        if own.link.release(&mut traffic.session) {
            let outward = (channel, traffic.session.id());
            self.on_session_up(outward, false);
            self.flush_to(host, peer);
        }
        Some(())
    }

    /// Fails the requests to a boot that the host's node has declared dead, or removed.
    pub(super) fn on_peer_dead(&mut self, host: usize, dead: Peer) -> Option<()> {
        let peer = self.index_of(dead.node)?;
        let traffic = self.hosts[host].process.as_mut()?.sessions.get_mut(peer)?;
        let mut outputs = LinkOutputs::default();
        traffic.on_dead(dead.boot, &mut |output| outputs.push(output));
        for output in outputs.for_host {
            if let LinkOutput::Ended(waiter, outcome) = output {
                self.on_send_ended(host, peer, waiter, outcome);
            }
        }
        Some(())
    }

    /// Ticks the sessions of `count` hosts. Stalled sessions probe, reconnect or give up.
    pub(super) fn tick_sessions(&mut self, first: usize, count: usize) {
        let (mut stalls, mut outputs, mut is_idle) = (Vec::new(), Vec::new(), true);
        let hosts = self.hosts.len();
        for index in (first..first + count).map(|index| index % hosts) {
            let host = &mut self.hosts[index];
            let Some(process) = host.process.as_mut().filter(|_| !host.paused) else {
                continue;
            };
            let now = process.clock.at(self.now);
            for (peer, traffic) in process.sessions.due(now) {
                let mut own = LinkOutputs::default();
                let stall = traffic.tick(now, &mut |output| own.push(output));
                outputs.extend(own.for_host.into_iter().map(|it| (index, peer, it)));
                stalls.extend(stall.map(|stall| (index, peer, stall, traffic.address())));
                is_idle &= traffic.deadline().is_none_or(|at| at > now);
            }
        }
        if !is_idle {
            let what = "a session's deadline is still due after its tick".to_string();
            self.verify("sends_end", Err(what));
        }
        for (host, peer, output) in outputs {
            if let LinkOutput::Ended(waiter, outcome) = output {
                self.on_send_ended(host, peer, waiter, outcome);
            } else if output == LinkOutput::Lost {
                // The abandoned messages belong to the old session, which the checkers recognize by
                // its id.
                self.on_session_lost(host, peer);
            }
        }
        for (host, peer, stall, address) in stalls {
            match stall {
                Stall::Failed(_) => {}
                Stall::Probe => self.flush_to(host, peer),
                Stall::Connect => self.dial_host(host, peer, address),
                Stall::Reconnect => {
                    if let Some((conn, end)) = self.carrier(host, peer) {
                        self.close_end(conn, end, false);
                    }
                    self.dial_host(host, peer, address);
                }
            }
        }
    }

    /// Dials another host at `address`, or else where it listens now.
    pub(super) fn dial_host(&mut self, host: usize, peer: usize, address: Option<SocketAddr>) {
        let other = &self.hosts[peer];
        let pending = PendingDial {
            address: address.unwrap_or(other.config.address),
            expected: Some(other.id),
            relay: None,
            is_solicited: false,
        };
        self.dial(host, pending);
    }

    /// The connection that carries the session of a host with another one.
    pub(super) fn carrier(&self, host: usize, peer: usize) -> Option<(usize, usize)> {
        let process = self.hosts[host].process.as_ref()?;
        let session = &process.sessions.get(peer)?.session;
        let carries = |(conn, end): &(usize, usize)| {
            let state = self.conns[*conn].as_ref();
            state.is_some_and(|state| {
                let (own, other) = (&state.ends[*end], &state.ends[1 - *end]);
                own.open && other.host == peer && own.link.carries(session)
            })
        };
        process.open_links.iter().rev().copied().find(carries)
    }
}
