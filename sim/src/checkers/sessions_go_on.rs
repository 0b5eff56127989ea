//! Sessions: a client request takes effect once and has one reply, a session resumed on another
//! node has every acknowledged change, its former holder can save no more, and no node reports a
//! session as lost that it holds itself, unless it has expired. A bucket switches over only to
//! replicas that have every acknowledged change.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::control::sessions::{Bucket, Replica};
use quorate_core::id::{Epoch, Peer};
use quorate_core::sessions::{Holder, IDLE};

use super::Verdict;

/// What the client of one session knows.
#[derive(Clone, Debug, Default)]
struct Client {
    /// The replies to its requests, the first one first.
    replies: Vec<u64>,
    /// The nodes that stored the session when the last of them was acknowledged.
    replicas: Vec<Replica>,
    /// The latest epoch of its bucket under which a change was saved.
    saved_under: Epoch,
    /// The holder that opened or resumed the session last.
    holder: Option<Holder>,
    /// When it sent its latest request, and the latest one that was saved. Both include the jumps.
    asked_at: u64,
    used_at: u64,
}

/// All clients.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    clients: BTreeMap<usize, Client>,
    /// The sum of all clock jumps, since a session may move to each host that jumps.
    jumped_ns: u64,
}

impl Checker {
    /// A client begins a new session.
    pub fn begun(&mut self, client: usize) {
        self.clients.insert(client, Client::default());
    }

    /// Some clock jumps ahead.
    pub fn jumps(&mut self, ahead_ns: u64) {
        self.jumped_ns = self.jumped_ns.saturating_add(ahead_ns);
    }

    /// A client sends a request.
    pub fn asked(&mut self, client: usize, now: u64) {
        self.clients.entry(client).or_default().asked_at = now.saturating_add(self.jumped_ns);
    }

    /// Whether a client's session may have been unused for [`IDLE`] by some clock.
    #[must_use]
    pub fn may_have_expired(&self, client: usize, now: u64) -> bool {
        let now = now.saturating_add(self.jumped_ns);
        let known = self.clients.get(&client);
        known.is_some_and(|it| Duration::from_nanos(now - it.used_at) >= IDLE)
    }

    /// A bucket's owner reports a change as saved. From now on only the owner and the backup are
    /// certain to hold the session.
    pub fn saved(&mut self, client: usize, bucket: &Bucket) {
        let replicas = [Some(bucket.owner), bucket.backup];
        let client = self.clients.entry(client).or_default();
        client.replicas = replicas.into_iter().flatten().collect();
        client.saved_under = bucket.epoch.max(client.saved_under);
        client.used_at = client.asked_at;
    }

    /// A client gets the reply to a request.
    ///
    /// # Errors
    /// It differs from an earlier reply, or a request was skipped.
    pub fn replied(&mut self, client: usize, request: u64, reply: u64) -> Verdict {
        let known = self.clients.entry(client).or_default();
        let index = usize::try_from(request).unwrap_or(usize::MAX) - 1;
        match known.replies.get(index) {
            None if known.replies.len() == index => {
                known.replies.push(reply);
                Ok(())
            }
            Some(before) if *before == reply => Ok(()),
            before => Err(format!(
                "client {client} gets reply {reply} to request {request}, but its earlier reply is \
                 {before:?}"
            )),
        }
    }

    /// `holder` opens or resumes a session, with `done` requests applied.
    ///
    /// # Errors
    /// The client has replies to more requests.
    pub fn resumed(&mut self, client: usize, holder: Holder, done: u64) -> Verdict {
        let known = self.clients.entry(client).or_default();
        known.holder = Some(holder);
        let known = known.replies.len();
        must!(
            done >= known as u64,
            "the session of client {client} resumes with {done} requests applied, but {known} were \
             acknowledged"
        )
    }

    /// `holder` gets the confirmation that its change is saved.
    ///
    /// # Errors
    /// Another holder had resumed the session before it asked.
    pub fn saved_for(&self, client: usize, holder: Holder) -> Verdict {
        must!(
            self.clients.get(&client).and_then(|it| it.holder) == Some(holder),
            "{} saves the session of client {client}, which another holder has resumed",
            holder.peer
        )
    }

    /// An owner that holds a session proposes the switchover of its bucket under `epoch`. The copy
    /// of `replica`, if it has one, has `done` requests applied.
    ///
    /// # Errors
    /// The replica lacks an acknowledged request, and no later owner has saved the session.
    pub fn switches_over(
        &self,
        client: usize,
        epoch: Epoch,
        replica: Peer,
        done: Option<u64>,
    ) -> Verdict {
        let known = self.clients.get(&client);
        let known = known.filter(|it| it.saved_under <= epoch);
        let (done, known) = (done.unwrap_or(0), known.map_or(0, |it| it.replies.len()));
        must!(
            done >= known as u64,
            "the session of client {client} switches over while {replica} has {done} of its \
             {known} acknowledged requests"
        )
    }

    /// The owner of a bucket reports a session as lost.
    ///
    /// # Errors
    /// This replica held the session when its last change was saved.
    pub fn lost(&self, client: usize, by: Replica) -> Verdict {
        let known = self.clients.get(&client);
        must!(
            !known.is_some_and(|it| it.replicas.contains(&by)),
            "{} reports the session of client {client} as lost, although it held a copy",
            by.peer
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::NodeId;

    fn replica(node: u64, since: u64) -> Replica {
        let (node, boot) = (NodeId(node), 1);
        Replica {
            peer: Peer { node, boot },
            since: Epoch(since),
        }
    }

    fn holder(number: u64) -> Holder {
        let peer = replica(1, 1).peer;
        Holder { peer, number }
    }

    #[test]
    fn only_the_latest_holder_saves() {
        let mut checker = Checker::default();
        assert_eq!(checker.resumed(0, holder(1), 0), Ok(()));
        assert_eq!(checker.saved_for(0, holder(1)), Ok(()));
        assert_eq!(checker.resumed(0, holder(2), 0), Ok(()));
        assert_eq!(checker.saved_for(0, holder(2)), Ok(()));
        assert!(checker.saved_for(0, holder(1)).is_err());
    }

    #[test]
    fn a_request_has_one_reply_and_none_is_forgotten() {
        let mut checker = Checker::default();
        checker.begun(0);
        assert_eq!(checker.replied(0, 1, 70), Ok(()));
        assert_eq!(checker.replied(0, 1, 70), Ok(()), "repeated");
        assert!(checker.replied(0, 1, 71).is_err());
        assert!(checker.replied(0, 3, 72).is_err());
        assert_eq!(checker.resumed(0, holder(1), 1), Ok(()));
        assert_eq!(
            checker.resumed(0, holder(1), 2),
            Ok(()),
            "the reply was lost"
        );
        assert!(checker.resumed(0, holder(1), 0).is_err());
    }

    #[test]
    fn only_those_that_do_not_hold_a_session_may_call_it_lost() {
        let mut checker = Checker::default();
        let bucket = Bucket {
            epoch: Epoch(9),
            owner: replica(1, 4),
            backup: Some(replica(2, 9)),
            target: None,
        };
        checker.saved(0, &bucket);
        assert_eq!(checker.replied(0, 1, 70), Ok(()));
        let switches = |epoch, done| checker.switches_over(0, Epoch(epoch), holder(1).peer, done);
        assert_eq!(switches(9, Some(1)), Ok(()));
        assert!(switches(9, None).is_err());
        assert_eq!(switches(8, None), Ok(()), "a replaced owner");
        assert!(checker.lost(0, replica(1, 4)).is_err());
        assert!(checker.lost(0, replica(2, 9)).is_err());
        assert_eq!(checker.lost(0, replica(3, 12)), Ok(()));
        assert_eq!(checker.lost(0, replica(2, 15)), Ok(()), "it began anew");

        let hour = 3_600_000_000_000;
        checker.jumps(hour);
        checker.asked(0, 5);
        assert!(checker.may_have_expired(0, 5));
        checker.saved(0, &bucket);
        assert!(!checker.may_have_expired(0, hour + 4));
        assert!(checker.may_have_expired(0, hour + 5));
    }
}
