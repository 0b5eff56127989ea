//! Settings of the failure detector and of dissemination.

use core::time::Duration;

use crate::settings::{ms, secs, settings};

settings! {
    /// Settings of the failure detector.
    pub struct Config in "membership" {
        /// Time between two probes of this node. Shorter detects sooner and costs two messages per
        /// period.
        probe_interval: Duration = secs(1), wan secs(5); ms(10) => secs(60);
        /// How long a direct probe may take before relays are asked; below `probe_interval`.
        probe_timeout: Duration = ms(500), wan secs(3), local ms(200); ms(1) => secs(30);
        /// Relays asked when a direct probe fails (SWIM's k).
        indirect_relays: usize = 3, local 1; 0 => 16;
        /// Members that get each gossip tick.
        gossip_fanout: usize = 3; 1 => 16;
        /// Time between two gossip ticks, while there are updates to send.
        gossip_interval: Duration = ms(200), wan ms(500), local ms(100); ms(10) => secs(60);
        /// The shortest suspicion is this many thousandths of `log10(cluster size)` probe
        /// intervals, and at least one interval (Lifeguard's α). Shorter declares sooner, and a
        /// node that stops for longer is declared dead.
        suspicion_permille: u32 = 550; 1 => 100_000;
        /// How many times longer the suspicion timeout is without confirmations (Lifeguard's β).
        suspicion_stretch: u32 = 6; 1 => 100;
        /// Each update is retransmitted `retransmit_factor` × digits(cluster size) times.
        retransmit_factor: u32 = 4; 1 => 100;
        /// Time between two attempts to reach a seed or a dead member again; doubles up to
        /// `rejoin_interval_max`.
        rejoin_interval: Duration = secs(1), local ms(500); ms(100) => secs(600);
        /// The longest pause between two such attempts: bounds how late a healed partition
        /// re-merges. With many dead members, that takes several attempts.
        rejoin_interval_max: Duration = secs(8), wan secs(30), local secs(4); ms(100) => secs(3600);
        /// How long `join` may take before it is answered with a refusal (dialling goes on).
        join_timeout: Duration = secs(10); ms(100) => secs(600);
        /// How long a node that leaves waits until its vote is handed over; after that it stays a
        /// member. Also how long it hands over sessions before that, how long it waits for its
        /// transactions, and how long the news that it has left may take to spread.
        leave_timeout: Duration = secs(5), wan secs(15); ms(100) => secs(600);
        /// Dead and left members remembered; the oldest are forgotten beyond that.
        tombstones_max: usize = 4096; 16 => 65_536;
        table lifeguard: Lifeguard =
            "Which of Lifeguard's extensions are in force; fewer only to measure what each does.";
    }
}

settings! {
    /// The extensions of Lifeguard (Dadgar, Phillips, Currey 2018), one switch each.
    pub struct Lifeguard in "membership.lifeguard" {
        /// The worst score of a node's own health; probes and suspicions take up to `health_max` +
        /// 1 times as long (§IV-A). 0 switches it off.
        health_max: u32 = 8; 0 => 64;
        /// Suspicion timeouts shrink with each independent confirmation, and a suspicion counts
        /// once two members confirm it (§IV-B). When off, every timeout is short and one member is
        /// enough.
        dogpile: bool = true; false => true;
        /// Every message to a suspect tells it of the suspicion, and confirmers probe it again
        /// (§IV-C).
        buddy: bool = true; false => true;
        /// Relays send a negative answer when the target does not answer (§IV-A).
        nacks: bool = true; false => true;
    }
}
