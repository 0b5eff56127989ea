//! How many notifications a member gets for ten simultaneous crashes, and for fifty joins. Ours
//! reports both single changes and batched views; this counts its views.

use std::time::Duration;

use super::Effort;
use crate::comparison::Figure;
use crate::membership::foca;
use crate::membership::machine::{Detector, Event, Machine, Setup};
use crate::membership::net::Net;
use crate::membership::ours::Ours;
use crate::membership::score::{fewer_is_better, less_is_better};

const BURST: usize = 10;
const JOINS: usize = 50;

struct Notifications {
    /// Announcements to a survivor, on average: views of ours, single deaths of theirs.
    per_member: f64,
    /// Seconds from the crashes to the last notification at any survivor.
    last: f64,
}

/// Three figures.
pub fn run(effort: &Effort) -> Vec<Figure> {
    let size = 1000;
    let seeds = effort.choose(1..=1, 1..=5);
    let of_ours = |event: &Event| matches!(event, Event::View);
    let of_theirs = |event: &Event| matches!(event, Event::Died(_));
    let pairs: Vec<(Notifications, Notifications)> = seeds
        .clone()
        .map(|seed| {
            let ours = crashes::<Ours>(size, seed, of_ours);
            (ours, crashes::<foca::Peer>(size, seed, of_theirs))
        })
        .collect();
    let of = |part: fn(&Notifications) -> f64| {
        let parts = pairs.iter().map(|(us, them)| (part(us), part(them)));
        parts.collect::<Vec<_>>()
    };
    let peer = foca::Peer::NAME;
    let count_case = format!("{BURST} crashes at a moment, announcements per member, N={size}");
    let last = format!("{BURST} crashes at a moment, everyone was told, N={size}");
    let joins: Vec<(f64, f64)> = seeds
        .map(|seed| (joins(size, seed), JOINS as f64))
        .collect();
    let case = format!("{JOINS} joins within a second, views per member, N={size}");
    vec![
        less_is_better(count_case, "1", peer, &of(|notified| notified.per_member)),
        less_is_better(last, "s", peer, &of(|notified| notified.last)),
        fewer_is_better(case, "1", "one by one", &joins),
    ]
}

fn setup(size: usize, seed: u64) -> Setup {
    Setup {
        size,
        seed,
        detector: Detector::Lan,
    }
}

fn crashes<M: Machine>(size: usize, seed: u64, counts: fn(&Event) -> bool) -> Notifications {
    let mut net = Net::<M>::settled(&setup(size, seed));
    net.events.clear();
    (0..BURST).for_each(|node| net.crash(node * size / BURST));
    let start = net.now;
    net.run(Duration::from_secs(40));
    let notified = net.events.iter().filter(|(_, _, event)| counts(event));
    let last = notified.clone().map(|(at, _, _)| at.since(start)).max();
    Notifications {
        per_member: notified.count() as f64 / (size - BURST) as f64,
        last: last.unwrap_or_default().as_secs_f64(),
    }
}

fn joins(size: usize, seed: u64) -> f64 {
    let mut net = Net::<Ours>::new(&setup(size + JOINS, seed));
    for node in 0..size {
        net.preload(node, size);
    }
    net.run(Duration::from_secs(20));
    net.events.clear();
    for node in size..size + JOINS {
        net.run(Duration::from_millis(20));
        net.start(node, Some(0));
    }
    net.run(Duration::from_secs(30));
    let views = net
        .events
        .iter()
        .filter(|(_, node, event)| *node < size && matches!(event, Event::View));
    views.count() as f64 / size as f64
}
