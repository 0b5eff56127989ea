//! The interface between the simulated network and a membership implementation.

use std::rc::Rc;
use std::time::Duration;

use quorate_core::time::Time;

/// The number of a node in the network, from 0.
pub type Node = usize;

/// The outputs of one step of a machine.
#[derive(Debug)]
pub struct Out<T> {
    /// Packets, as bytes.
    pub sends: Vec<(Node, Rc<[u8]>)>,
    /// Timers to be handed back later.
    pub timers: Vec<(Time, T)>,
    /// Connections to open.
    pub dials: Vec<Node>,
    /// The membership changes that the machine reports.
    pub events: Vec<Event>,
}

impl<T> Default for Out<T> {
    fn default() -> Out<T> {
        Out {
            sends: Vec::new(),
            timers: Vec::new(),
            dials: Vec::new(),
            events: Vec::new(),
        }
    }
}

/// A change of a member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A probe of the node failed, or another member reported it as suspect.
    Suspected(Node),
    /// It is declared dead.
    Died(Node),
    /// It is a live member again, or for the first time.
    Joined(Node),
    /// A new view, which batches several changes.
    View,
}

/// How a machine is built.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// The size of the cluster, which foca needs for its configuration.
    pub size: usize,
    /// The seed of its random generator.
    pub seed: u64,
    /// The failure detector's settings.
    pub detector: Detector,
}

/// The knobs of Lifeguard's experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detector {
    /// The preset for a LAN.
    Lan,
    /// The parameters of the paper, with the given parts switched on.
    Paper {
        /// The local health multiplier.
        health: bool,
        /// Suspicion that shrinks with confirmations.
        dogpile: bool,
        /// The buddy system: a ping tells a suspected member of the suspicion.
        buddy: bool,
        /// Relays of an indirect probe send a nack if the target does not answer.
        nacks: bool,
    },
}

/// A contender.
pub trait Machine: Sized {
    /// The payload of its timers.
    type Timer;

    /// Its name in the figures.
    const NAME: &'static str;

    /// Creates a machine whose member list holds only itself.
    fn new(node: Node, setup: &Setup) -> Self;

    /// Starts the machine, which joins through `seed` if there is one.
    fn start(&mut self, now: Time, seed: Option<Node>, out: &mut Out<Self::Timer>);

    /// Adds the first `size` nodes to the member list directly, without network traffic.
    fn preload(&mut self, now: Time, size: usize, out: &mut Out<Self::Timer>);

    /// A packet arrived.
    fn receive(&mut self, now: Time, from: Node, packet: &[u8], out: &mut Out<Self::Timer>);

    /// A timer is due.
    fn fire(&mut self, now: Time, timer: Self::Timer, out: &mut Out<Self::Timer>);

    /// A connection is up.
    fn link_up(&mut self, now: Time, other: Node, dialed: bool, out: &mut Out<Self::Timer>);

    /// A dial failed.
    fn dial_failed(&mut self, now: Time, other: Node, out: &mut Out<Self::Timer>);

    /// How many live members it knows, itself included.
    fn live(&self) -> usize;
}

/// CPU time of this thread.
pub fn cpu_time() -> Duration {
    cpu_time::ThreadTime::now().as_duration()
}
