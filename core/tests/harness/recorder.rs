//! A recording in memory.

#![allow(dead_code)] // Not every suite replays.

use quorate_core::node::{Action, Event, Node};
use quorate_core::recording::{End, Fingerprint, Start, TooLong, Writer, encode_end, encode_start};
use quorate_core::time::Time;

/// A recording of one boot of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Recording {
    /// The input that the node started from.
    pub(crate) start: Start,
    /// The events that it was stepped with.
    pub(crate) events: Vec<(Time, Event)>,
}

impl Recording {
    /// Replays it, and returns the fingerprint of all actions.
    pub(crate) fn replay(&self) -> Fingerprint {
        let mut recorder = Recorder::new(self.start.clone());
        for (now, event) in &self.events {
            recorder.step(*now, event.clone(), &mut Vec::new());
        }
        recorder.fingerprint
    }

    /// Encodes it as a [`Writer`] beside a running node would; replays it for the fingerprints.
    ///
    /// # Errors
    /// [`TooLong`] when an event or an entry is longer than a frame may be.
    pub(crate) fn to_bytes(&self) -> Result<Vec<u8>, TooLong> {
        let (mut bytes, mut writer) = (Vec::new(), Writer::new());
        encode_start(&self.start, None, &mut bytes)?;
        let (mut node, mut actions) = (self.start.node(), Vec::new());
        for (now, event) in &self.events {
            writer.before(*now, event)?;
            node.step(*now, event.clone(), &mut actions);
            writer.after(&actions);
            actions.clear();
        }
        bytes.extend(writer.take());
        encode_end(writer.next(), End::Stopped, &mut bytes);
        Ok(bytes)
    }
}

/// A node with a recording in memory.
#[derive(Clone, Debug)]
pub(crate) struct Recorder {
    node: Node,
    recording: Recording,
    fingerprint: Fingerprint,
    scratch: Vec<u8>,
}

impl Recorder {
    /// Starts a node and its recording.
    pub(crate) fn new(start: Start) -> Recorder {
        let events = Vec::new();
        Recorder {
            node: start.node(),
            recording: Recording { start, events },
            fingerprint: Fingerprint::default(),
            scratch: Vec::new(),
        }
    }

    /// Records the event, and steps the node.
    pub(crate) fn step(&mut self, now: Time, event: Event, actions: &mut Vec<Action>) {
        let before = actions.len();
        self.recording.events.push((now, event.clone()));
        self.node.step(now, event, actions);
        self.fingerprint.fold(&actions[before..], &mut self.scratch);
    }

    /// The node after the steps so far.
    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// The recording so far.
    pub(crate) fn recording(&self) -> &Recording {
        &self.recording
    }

    /// The fingerprint of all its actions so far.
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }
}
