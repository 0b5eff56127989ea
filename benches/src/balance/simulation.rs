//! Servers and routers in simulated time. A server has eight workers and one queue; work takes
//! 10 ms on average, exponentially distributed, times how slow the server is. Requests come
//! at random moments to random routers, and the network takes no time: only the policy matters.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use super::policies::{Policy, ServerLoads, Token};

pub type Nanos = u64;
pub const SECOND: Nanos = 1_000_000_000;
const WORKERS: u32 = 8;
const MEAN_WORK_NS: f64 = 10_000_000.0;
/// The cap on recorded latencies. A request that times out is recorded with this value.
const LATENCY_MAX: Nanos = 20 * SECOND;

/// The servers' behaviour and the load in one scenario.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub name: &'static str,
    /// How slow each server is; 1 is normal.
    pub slowness: Vec<f64>,
    /// Each server is three times slower for a tenth of the time.
    pub has_antagonists: bool,
    /// The first server fails at once from second 8 to second 12.
    pub fails_fast: bool,
    /// The last server joins at second 10, and is three times slower for 3 s.
    pub joins_cold: bool,
    /// A third of the servers stop answering at second 10; membership detects it 3 s later.
    pub third_dies: bool,
    /// How old gossiped scores are.
    pub gossip_age: Nanos,
    pub routers: usize,
    /// The offered load, as a fraction of the total capacity.
    pub load: f64,
    pub seconds: u64,
}

impl Scenario {
    pub fn new(name: &'static str, slowness: Vec<f64>) -> Scenario {
        Scenario {
            name,
            slowness,
            has_antagonists: false,
            fails_fast: false,
            joins_cold: false,
            third_dies: false,
            gossip_age: SECOND,
            routers: 20,
            load: 0.7,
            seconds: 20,
        }
    }
}

/// The measurements of one run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Latency in milliseconds, like `p99` and `p999`.
    pub p50: f64,
    pub p99: f64,
    pub p999: f64,
    /// The highest ratio of a server's requests in one second to its share by capacity.
    pub busiest: f64,
    /// Failed or timed-out requests per 1000 recorded latencies.
    pub failed: f64,
}

/// A small generator, so that a run follows from its seed.
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    pub fn below(&mut self, bound: usize) -> usize {
        (self.next_u64() % bound.max(1) as u64) as usize
    }

    /// Exponentially distributed with mean 1.
    fn exponential(&mut self) -> f64 {
        let uniform = ((self.next_u64() >> 11) as f64 + 1.0) / (1_u64 << 53) as f64;
        -uniform.ln()
    }
}

struct Job {
    since: Nanos,
    router: usize,
    token: Token,
}

#[derive(Default)]
struct Server {
    slowness: f64,
    working: u32,
    queue: VecDeque<Job>,
    is_alive: bool,
    antagonist_until: Nanos,
}

impl Server {
    fn pending(&self) -> usize {
        self.working as usize + self.queue.len()
    }
}

enum Event {
    Arrival,
    Done { server: usize, job: Job },
    TimedOut { job: Job },
    Antagonists,
    Gossip,
    SecondElapsed(u64),
}

struct Scheduled(Nanos, u64, Event);

impl PartialEq for Scheduled {
    fn eq(&self, other: &Scheduled) -> bool {
        (self.0, self.1) == (other.0, other.1)
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Scheduled) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Scheduled) -> std::cmp::Ordering {
        (self.0, self.1).cmp(&(other.0, other.1))
    }
}

struct Simulation<'a> {
    scenario: &'a Scenario,
    servers: Vec<Server>,
    random: Random,
    events: BinaryHeap<Reverse<Scheduled>>,
    sequence: u64,
    latencies: Vec<u64>,
    failed: u64,
    /// Requests of each server in this second.
    window: Vec<u64>,
    busiest: f64,
}

/// Runs a policy through a scenario.
pub fn run(scenario: &Scenario, seed: u64, policy: &mut dyn Policy) -> Outcome {
    let servers = scenario
        .slowness
        .iter()
        .enumerate()
        .map(|(index, slowness)| Server {
            slowness: *slowness,
            is_alive: !(scenario.joins_cold && index + 1 == scenario.slowness.len()),
            ..Server::default()
        });
    let mut simulation = Simulation {
        scenario,
        servers: servers.collect(),
        random: Random::new(seed),
        events: BinaryHeap::new(),
        sequence: 0,
        latencies: Vec::new(),
        failed: 0,
        window: vec![0; scenario.slowness.len()],
        busiest: 0.0,
    };
    simulation.schedule(0, Event::Arrival);
    simulation.schedule(0, Event::Gossip);
    simulation.schedule(0, Event::Antagonists);
    for second in 1..=scenario.seconds {
        simulation.schedule(second * SECOND, Event::SecondElapsed(second));
    }
    if scenario.joins_cold {
        policy.leave(0, scenario.slowness.len() - 1);
    }
    while let Some(Reverse(Scheduled(now, _, event))) = simulation.events.pop() {
        if now > scenario.seconds * SECOND {
            break;
        }
        simulation.step(now, event, policy);
    }
    let mut sorted = std::mem::take(&mut simulation.latencies);
    sorted.sort_unstable();
    let quantile = |permille: usize| {
        let at = (sorted.len() * permille / 1000).min(sorted.len().saturating_sub(1));
        sorted.get(at).copied().unwrap_or(0) as f64 / 1e6
    };
    Outcome {
        p50: quantile(500),
        p99: quantile(990),
        p999: quantile(999),
        busiest: simulation.busiest,
        failed: simulation.failed as f64 * 1000.0 / sorted.len().max(1) as f64,
    }
}

impl Simulation<'_> {
    fn schedule(&mut self, at: Nanos, event: Event) {
        self.sequence += 1;
        self.events
            .push(Reverse(Scheduled(at, self.sequence, event)));
    }

    /// The total capacity of all servers, in requests per nanosecond.
    fn capacity(&self) -> f64 {
        let slowed = if self.scenario.has_antagonists {
            0.9 + 0.1 / 3.0
        } else {
            1.0
        };
        let speeds = self.scenario.slowness.iter().map(|slowness| 1.0 / slowness);
        f64::from(WORKERS) / MEAN_WORK_NS * slowed * speeds.sum::<f64>()
    }

    fn step(&mut self, now: Nanos, event: Event, policy: &mut dyn Policy) {
        match event {
            Event::Arrival => {
                let gap = self.random.exponential() / (self.capacity() * self.scenario.load);
                self.schedule(now + gap as u64 + 1, Event::Arrival);
                self.arrive(now, policy);
            }
            Event::Done { server, job } => self.finish(now, server, job, policy),
            Event::TimedOut { job } => {
                self.failed += 1;
                self.latencies.push(LATENCY_MAX);
                policy.fail(now, job.router, job.token);
            }
            Event::Antagonists => {
                for index in 0..self.servers.len() {
                    if self.scenario.has_antagonists && self.random.below(100) < 10 {
                        self.servers[index].antagonist_until = now + SECOND;
                    }
                }
                self.schedule(now + SECOND, Event::Antagonists);
            }
            Event::Gossip => {
                let pending: Vec<usize> = self.servers.iter().map(Server::pending).collect();
                policy.gossip(&pending);
                self.schedule(now + self.scenario.gossip_age, Event::Gossip);
            }
            Event::SecondElapsed(second) => {
                self.close_window(second);
                policy.refresh(now);
                self.change_membership(now, second, policy);
            }
        }
    }

    fn arrive(&mut self, now: Nanos, policy: &mut dyn Policy) {
        let router = self.random.below(self.scenario.routers);
        let pending = |server: usize| self.servers[server].pending();
        let loads = ServerLoads { pending: &pending };
        let (server, token) = policy.pick(now, router, &loads);
        self.window[server] += 1;
        let job = Job {
            since: now,
            router,
            token,
        };
        let is_failing =
            self.scenario.fails_fast && server == 0 && (8 * SECOND..12 * SECOND).contains(&now);
        if is_failing {
            self.failed += 1;
            return policy.fail(now + 50_000, router, job.token);
        }
        if !self.servers[server].is_alive {
            return self.schedule(now + SECOND, Event::TimedOut { job });
        }
        if self.servers[server].working < WORKERS {
            self.servers[server].working += 1;
            self.work(now, server, job);
        } else {
            self.servers[server].queue.push_back(job);
        }
    }

    fn work(&mut self, now: Nanos, server: usize, job: Job) {
        let it = &self.servers[server];
        let slowed = if it.antagonist_until > now { 3.0 } else { 1.0 };
        let took = self.random.exponential() * MEAN_WORK_NS * it.slowness * slowed;
        self.schedule(now + took as u64, Event::Done { server, job });
    }

    fn finish(&mut self, now: Nanos, server: usize, job: Job, policy: &mut dyn Policy) {
        if !self.servers[server].is_alive {
            return policy.fail(now, job.router, job.token);
        }
        if now > 3 * SECOND {
            self.latencies.push((now - job.since).min(LATENCY_MAX));
        }
        let pending = self.servers[server].pending();
        policy.done(now, job.router, job.token, pending);
        match self.servers[server].queue.pop_front() {
            Some(next) => self.work(now, server, next),
            None => self.servers[server].working -= 1,
        }
    }

    /// Ends a one-second window and records the highest ratio of requests to fair share.
    fn close_window(&mut self, second: u64) {
        let total: u64 = self.window.iter().sum();
        // Dead servers have no share.
        let speed = |server: &Server| f64::from(u8::from(server.is_alive)) / server.slowness;
        let speeds: f64 = self.servers.iter().map(speed).sum();
        for (server, count) in self.servers.iter().zip(&mut self.window) {
            let fair = total as f64 * speed(server) / speeds;
            // Fewer than 100 choices say more about chance than about the policy.
            if second > 3 && fair >= 100.0 {
                self.busiest = self.busiest.max(*count as f64 / fair);
            }
            *count = 0;
        }
    }

    fn change_membership(&mut self, now: Nanos, second: u64, policy: &mut dyn Policy) {
        let last = self.servers.len() - 1;
        if self.scenario.joins_cold && second == 10 {
            let cold_until = now + 3 * SECOND;
            (
                self.servers[last].is_alive,
                self.servers[last].antagonist_until,
            ) = (true, cold_until);
            policy.join(now, last);
        }
        if self.scenario.third_dies {
            for server in (0..=last).step_by(3) {
                match second {
                    10 => {
                        self.servers[server].is_alive = false;
                        for job in std::mem::take(&mut self.servers[server].queue) {
                            self.schedule(now + SECOND, Event::TimedOut { job });
                        }
                    }
                    13 => policy.leave(now, server),
                    _ => {}
                }
            }
        }
    }
}
