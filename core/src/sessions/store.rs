//! The sessions of one bucket, as each of its replicas stores them.

use alloc::collections::BTreeMap;

use super::{
    Answer, Ask, BUCKET_BYTES_MAX, Holder, Record, Request, SESSIONS_MAX, SessionId, Stamp,
};
use crate::time::Time;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Store {
    pub(super) records: BTreeMap<SessionId, Stored>,
    /// The size of all states and replies.
    pub(super) bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Stored {
    pub(super) record: Record,
    /// The previous holder. A late repetition of its request does not bring it back.
    replaced: Option<Holder>,
    pub(super) stamp: Stamp,
    pub(super) changed_at: Time,
}

impl Store {
    /// The owner executes a request. Returns the answer, and whether the backup must learn of it.
    /// The answer that a session does not exist needs the backup's confirmation, since this owner
    /// may have been replaced.
    pub(super) fn execute(&mut self, now: Time, stamp: Stamp, ask: &Ask) -> (Answer, bool) {
        let is_full = self.records.len() >= SESSIONS_MAX || self.bytes >= BUCKET_BYTES_MAX;
        let Some(stored) = self.records.get_mut(&ask.session) else {
            return match &ask.request {
                Request::Open if is_full => (Answer::Full, false),
                Request::Open => {
                    self.insert(now, ask.session, stamp, Record::new(ask.holder));
                    (Answer::Held(Record::new(ask.holder)), true)
                }
                Request::End => (Answer::Ended, true),
                Request::Resume | Request::Save { .. } => (Answer::Lost, true),
            };
        };
        let record = &mut stored.record;
        let is_holder = record.holder == ask.holder;
        let may_resume = ask.request == Request::Resume && stored.replaced != Some(ask.holder);
        if !is_holder && !may_resume {
            return (Answer::Moved, false);
        }
        let (answer, is_changed) = match &ask.request {
            Request::Resume if record.holder != ask.holder => {
                stored.replaced = Some(core::mem::replace(&mut record.holder, ask.holder));
                (Answer::Held(record.clone()), true)
            }
            Request::Open | Request::Resume => (Answer::Held(record.clone()), false),
            Request::Save {
                sequence,
                state,
                reply,
                may_lag: _,
            } => {
                if record.conflicts_with(*sequence, state, reply) {
                    return (Answer::Moved, false);
                }
                let mut saved = record.clone();
                let is_changed = saved.save(*sequence, state, reply);
                let bytes = self.bytes - record.bytes() + saved.bytes();
                // A full bucket still accepts a save that does not grow the session.
                if !saved.is_within_bounds() || bytes > BUCKET_BYTES_MAX.max(self.bytes) {
                    return (Answer::Full, false);
                }
                (self.bytes, *record) = (bytes, saved);
                (Answer::Saved, is_changed)
            }
            Request::End => {
                self.remove(ask.session);
                return (Answer::Ended, true);
            }
        };
        if is_changed {
            (stored.stamp, stored.changed_at) = (stamp, now);
        }
        (answer, is_changed)
    }

    /// The backup takes a copy, unless it has a newer one. False if the copy does not fit.
    pub(super) fn accept_copy(
        &mut self,
        now: Time,
        session: SessionId,
        stamp: Stamp,
        record: Option<Record>,
    ) -> bool {
        let known = self.records.get(&session);
        if known.is_none_or(|known| known.stamp < stamp) {
            match record {
                // An honest owner refuses what is too large, so this one breaks the protocol.
                Some(record) if !self.has_room(&record) => return false,
                Some(record) => self.insert(now, session, stamp, record),
                None => self.remove(session),
            }
        }
        true
    }

    /// A backup has room for twice as much as an owner, since it may learn of new sessions before
    /// it learns of ended ones.
    fn has_room(&self, record: &Record) -> bool {
        record.is_within_bounds()
            && self.records.len() < 2 * SESSIONS_MAX
            && self.bytes + record.bytes() <= 2 * BUCKET_BYTES_MAX
    }

    fn insert(&mut self, now: Time, session: SessionId, stamp: Stamp, record: Record) {
        self.bytes += record.bytes();
        let stored = Stored {
            record,
            replaced: None,
            stamp,
            changed_at: now,
        };
        let old = self.records.insert(session, stored);
        self.bytes -= old.map_or(0, |old| old.record.bytes());
    }

    pub(super) fn remove(&mut self, session: SessionId) {
        let old = self.records.remove(&session);
        self.bytes -= old.map_or(0, |old| old.record.bytes());
    }
}
