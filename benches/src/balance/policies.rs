//! Balancing policies: our strategies run their real code, the others are small models.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_core::balance::{
    Holders, InFlight, Report, Request, Routes, Snapshot, Target, Viewpoint,
};
use quorate_core::control::Strategy;
use quorate_core::id::{NodeId, Peer};
use quorate_core::time::Time;

use super::simulation::{Nanos, Random};

/// The true load of each server, which only an oracle or a probe can see.
pub struct ServerLoads<'a> {
    pub pending: &'a dyn Fn(usize) -> usize,
}

/// The state that a policy attaches to a request.
pub enum Token {
    Ours(InFlight<()>),
    Theirs { server: usize, since: Nanos },
}

pub trait Policy {
    fn pick(&mut self, now: Nanos, router: usize, loads: &ServerLoads<'_>) -> (usize, Token);
    fn done(&mut self, now: Nanos, router: usize, token: Token, pending: usize);
    fn fail(&mut self, now: Nanos, router: usize, token: Token);
    fn gossip(&mut self, _pending: &[usize]) {}
    /// Called once per simulated second.
    fn refresh(&mut self, _now: Nanos) {}
    fn join(&mut self, _now: Nanos, _server: usize) {}
    fn leave(&mut self, _now: Nanos, _server: usize) {}
}

/// The library's own routing table, one per router.
pub struct Ours {
    targets: Vec<Target>,
    strategy: Strategy,
    routers: Vec<(Routes<()>, u64)>,
    request: Request,
}

/// Offset added to the clock, so that the slow start of the initial servers is over.
const START: Nanos = 100_000_000_000;

fn peer(server: usize) -> Peer {
    Peer {
        node: NodeId(server as u64 + 1),
        boot: 1,
    }
}

fn target(server: usize) -> Target {
    Target::new(peer(server), SocketAddr::from(([10, 0, 0, 1], 7000)))
}

impl Ours {
    pub fn new(strategy: Strategy, servers: usize, routers: usize, seed: u64) -> Ours {
        let mut random = Random::new(seed ^ 77);
        let new = |_| {
            let routes = Routes::new(Viewpoint::default(), Time::ZERO);
            (routes, random.next_u64() >> 32)
        };
        let mut ours = Ours {
            targets: (0..servers).map(target).collect(),
            strategy,
            routers: (0..routers).map(new).collect(),
            request: Request::default(),
        };
        ours.publish(Time::ZERO);
        ours
    }

    fn publish(&mut self, now: Time) {
        let snapshot = Snapshot::new(self.targets.clone(), Holders::new(), self.strategy);
        let snapshot = Arc::new(snapshot);
        for (routes, _) in &mut self.routers {
            *routes = routes.next(Arc::clone(&snapshot), None, now, |_| ());
        }
    }
}

impl Policy for Ours {
    fn pick(&mut self, now: Nanos, router: usize, _: &ServerLoads<'_>) -> (usize, Token) {
        let (routes, counter) = &mut self.routers[router];
        *counter += 1;
        let now = Time(START + now);
        let pick = routes
            .pick(&self.request, now, *counter)
            .expect("somebody is there");
        let server = pick.target().peer.node.0 as usize - 1;
        (server, Token::Ours(pick.begin(now)))
    }

    fn done(&mut self, now: Nanos, _: usize, token: Token, pending: usize) {
        if let Token::Ours(it) = token {
            let report = Report {
                pending: u16::try_from(pending).unwrap_or(u16::MAX),
                ..Report::default()
            };
            it.done(Time(START + now), Some(report));
        }
    }

    fn fail(&mut self, now: Nanos, _: usize, token: Token) {
        if let Token::Ours(it) = token {
            it.failed(Time(START + now));
        }
    }

    fn refresh(&mut self, now: Nanos) {
        self.publish(Time(START + now));
    }

    fn join(&mut self, now: Nanos, server: usize) {
        self.targets.retain(|it| it.peer != peer(server));
        self.targets.push(target(server));
        self.publish(Time(START + now));
    }

    fn leave(&mut self, now: Nanos, server: usize) {
        self.targets.retain(|it| it.peer != peer(server));
        self.publish(Time(START + now));
    }
}

/// The rule of a [`Model`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rule {
    /// The fewest requests in flight, of all routers.
    Oracle,
    /// The fewest requests in flight according to the latest gossip.
    BestScore,
    /// Power of two choices, by this router's requests in flight.
    TwoByConnections,
    /// Power of two choices, by requests in flight times peak-EWMA, as in tower and Finagle.
    TwoByPeakEwma,
    /// Probes three servers per request and picks the fastest one that is not hot.
    Prequal,
}

/// A rule with what each router has measured.
pub struct Model {
    rule: Rule,
    random: Random,
    is_member: Vec<bool>,
    gossiped: Vec<usize>,
    /// Per router and server: requests in flight, the EWMA, and when it was updated.
    stats: Vec<Vec<(usize, f64, Nanos)>>,
}

/// How fast a peak is forgotten (tower's and Finagle's default).
const DECAY: f64 = 10e9;

impl Model {
    pub fn new(rule: Rule, servers: usize, routers: usize, seed: u64) -> Model {
        Model {
            rule,
            random: Random::new(seed ^ 99),
            is_member: vec![true; servers],
            gossiped: vec![0; servers],
            stats: vec![vec![(0, 10e6, 0); servers]; routers],
        }
    }

    /// Draws a member that is not in `drawn`. Every scenario keeps more than three members.
    fn random_member(&mut self, drawn: &[usize]) -> usize {
        loop {
            let server = self.random.below(self.is_member.len());
            if self.is_member[server] && !drawn.contains(&server) {
                return server;
            }
        }
    }

    fn end(&mut self, now: Nanos, router: usize, token: &Token) {
        if let Token::Theirs { server, since } = token {
            let (in_flight, ewma, at) = &mut self.stats[router][*server];
            *in_flight -= 1;
            let latency = (now - since) as f64;
            let weight = (-((now - *at) as f64) / DECAY).exp();
            *ewma = if latency > *ewma {
                latency
            } else {
                *ewma * weight + latency * (1.0 - weight)
            };
            *at = now;
        }
    }

    fn choose(&mut self, now: Nanos, router: usize, loads: &ServerLoads<'_>) -> usize {
        let members = |is_member: &[bool]| {
            let all = is_member.iter().enumerate().filter(|it| *it.1);
            all.map(|it| it.0).collect::<Vec<_>>()
        };
        let a = self.random_member(&[]);
        let b = self.random_member(&[a]);
        let stats = &self.stats[router];
        match self.rule {
            Rule::Oracle => {
                let turn = self.random.below(self.is_member.len());
                let all = members(&self.is_member);
                let order = all.iter().cycle().skip(turn).take(all.len());
                order
                    .copied()
                    .min_by_key(|it| (loads.pending)(*it))
                    .unwrap_or(a)
            }
            Rule::BestScore => {
                let all = members(&self.is_member);
                all.into_iter()
                    .min_by_key(|it| self.gossiped[*it])
                    .unwrap_or(a)
            }
            Rule::TwoByConnections => {
                if stats[b].0 < stats[a].0 {
                    b
                } else {
                    a
                }
            }
            Rule::TwoByPeakEwma => {
                // As in tower and Finagle, an estimate decays whenever it is read.
                let mut cost = |it: usize| {
                    let (in_flight, ewma, at) = &mut self.stats[router][it];
                    *ewma *= (-((now - *at) as f64) / DECAY).exp();
                    *at = now;
                    (*in_flight as f64 + 1.0) * *ewma
                };
                if cost(b) < cost(a) { b } else { a }
            }
            Rule::Prequal => {
                let c = self.random_member(&[a, b]);
                let stats = &self.stats[router];
                let probes = [a, b, c].map(|it| ((loads.pending)(it), stats[it].1, it));
                // A server is hot if its requests in flight exceed the 60th percentile.
                let mut all = members(&self.is_member)
                    .into_iter()
                    .map(|it| (loads.pending)(it))
                    .collect::<Vec<_>>();
                all.sort_unstable();
                let hot = all[(all.len() * 6 / 10).min(all.len() - 1)];
                let cold = probes.iter().filter(|it| it.0 <= hot);
                let fastest = cold.min_by(|a, b| a.1.total_cmp(&b.1));
                fastest
                    .or(probes.iter().min_by_key(|it| it.0))
                    .map_or(a, |it| it.2)
            }
        }
    }
}

impl Policy for Model {
    fn pick(&mut self, now: Nanos, router: usize, loads: &ServerLoads<'_>) -> (usize, Token) {
        let server = self.choose(now, router, loads);
        self.stats[router][server].0 += 1;
        (server, Token::Theirs { server, since: now })
    }

    fn done(&mut self, now: Nanos, router: usize, token: Token, _: usize) {
        self.end(now, router, &token);
    }

    fn fail(&mut self, now: Nanos, router: usize, token: Token) {
        self.end(now, router, &token);
    }

    fn gossip(&mut self, pending: &[usize]) {
        self.gossiped = pending.to_vec();
    }

    fn join(&mut self, _: Nanos, server: usize) {
        self.is_member[server] = true;
    }

    fn leave(&mut self, _: Nanos, server: usize) {
        self.is_member[server] = false;
    }
}
