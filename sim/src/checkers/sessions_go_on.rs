//! Sessions: a client request takes effect once and has one reply, a session resumed on another
//! node has every acknowledged change, and no node reports a session as lost that it holds itself.

use std::collections::BTreeMap;

use quorate_core::control::sessions::{Bucket, Replica};

use super::Verdict;

/// What the client of one session knows.
#[derive(Clone, Debug, Default)]
struct Client {
    /// The replies to its requests, the first one first.
    replies: Vec<u64>,
    /// Who held the session when the last of them was acknowledged.
    holders: Vec<Replica>,
}

/// All clients.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    clients: BTreeMap<usize, Client>,
}

impl Checker {
    /// A client begins a new session.
    pub fn begun(&mut self, client: usize) {
        self.clients.insert(client, Client::default());
    }

    /// A bucket's owner reports a change as saved. From now on only the owner and the backup are
    /// certain to hold the session.
    pub fn saved(&mut self, client: usize, bucket: &Bucket) {
        let holders = [Some(bucket.owner), bucket.backup];
        let client = self.clients.entry(client).or_default();
        client.holders = holders.into_iter().flatten().collect();
    }

    /// A client is told the reply to a request.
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
                "client {client} is told {reply} for request {request}, and knows {before:?}"
            )),
        }
    }

    /// A session resumes with `done` requests applied.
    ///
    /// # Errors
    /// The client has replies to more.
    pub fn resumed(&self, client: usize, done: u64) -> Verdict {
        let known = self.clients.get(&client).map_or(0, |it| it.replies.len());
        must!(
            done >= known as u64,
            "the session of client {client} goes on after {done} requests, and {known} were \
             acknowledged"
        )
    }

    /// The owner of a bucket says that a session is lost.
    ///
    /// # Errors
    /// This replica held the session when its last change was saved.
    pub fn lost(&self, client: usize, by: Replica) -> Verdict {
        let known = self.clients.get(&client);
        must!(
            !known.is_some_and(|it| it.holders.contains(&by)),
            "{} says that the session of client {client} is lost, and held it",
            by.peer
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::{Epoch, NodeId, Peer};

    fn replica(node: u64, since: u64) -> Replica {
        let (node, boot) = (NodeId(node), 1);
        Replica {
            peer: Peer { node, boot },
            since: Epoch(since),
        }
    }

    #[test]
    fn a_request_has_one_reply_and_none_is_forgotten() {
        let mut checker = Checker::default();
        checker.begun(0);
        assert_eq!(checker.replied(0, 1, 70), Ok(()));
        assert_eq!(checker.replied(0, 1, 70), Ok(()), "repeated");
        assert!(checker.replied(0, 1, 71).is_err());
        assert!(checker.replied(0, 3, 72).is_err());
        assert_eq!(checker.resumed(0, 1), Ok(()));
        assert_eq!(checker.resumed(0, 2), Ok(()), "the reply was lost");
        assert!(checker.resumed(0, 0).is_err());
    }

    #[test]
    fn only_those_that_do_not_hold_a_session_may_call_it_lost() {
        let mut checker = Checker::default();
        let bucket = Bucket {
            epoch: Epoch(9),
            owner: replica(1, 4),
            backup: Some(replica(2, 9)),
        };
        checker.saved(0, &bucket);
        assert!(checker.lost(0, replica(1, 4)).is_err());
        assert!(checker.lost(0, replica(2, 9)).is_err());
        assert_eq!(checker.lost(0, replica(3, 12)), Ok(()));
        assert_eq!(checker.lost(0, replica(2, 15)), Ok(()), "it began anew");
    }
}
