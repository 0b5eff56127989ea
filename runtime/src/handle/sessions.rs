//! Sessions that outlive the node they run on.

use std::fmt;
use std::mem::DropGuard;

use futures_lite::future::or;
use quorate_core::node::Refusal;
use quorate_core::payload::Payload;
use quorate_core::sessions::{
    self, Answer, Holder, REPLIES_BYTES_MAX, Record, Request, STATE_BYTES_MAX, SessionId, Turn,
};

use super::ClusterNetworkManager;
use crate::drain;
use crate::error::Error;
use crate::runtime::Runtime;
use crate::services::ServiceEvent;

/// Opens and resumes client sessions on this node. See [`ClusterNetworkManager::sessions`].
///
/// On a node that has left the cluster or is removed, a call fails with `Refusal::Left` if that
/// node stores the session, and with `Refusal::Unknown` if it gets no answer: resume the session on
/// a member. Without a quorum, a call may wait until there is one again.
pub struct Sessions<S: Runtime> {
    manager: ClusterNetworkManager<S>,
}

/// A session that this node holds. Dropping it does not end the session: any node can resume it.
pub struct Session<S: Runtime> {
    manager: ClusterNetworkManager<S>,
    id: SessionId,
    holder: Holder,
    record: Record,
}

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Returns the handle for sessions. A session is the state that a host keeps about one client.
    /// It is replicated, so that another node can continue when this one dies.
    ///
    /// ```no_run
    /// # use quorate_runtime::{ClusterNetworkManager, Error, SessionId, Turn};
    /// # use quorate_runtime::runtime::Runtime;
    /// # async fn serve<S: Runtime>(manager: ClusterNetworkManager<S>, shown: Option<SessionId>)
    /// # -> Result<(), Error> {
    /// let sessions = manager.sessions();
    /// let mut session = match shown {
    ///     Some(id) => sessions.resume(id).await?, // wherever the client was before
    ///     None => sessions.open().await?,
    /// };
    /// // The client's request 1, perhaps not for the first time.
    /// let reply = match session.turn(1) {
    ///     Turn::Done(reply) => reply.to_vec(),
    ///     Turn::Forgotten | Turn::Early { .. } => b"out of order".to_vec(),
    ///     Turn::New => {
    ///         let (state, reply) = (b"cart: 1 book", b"added".to_vec());
    ///         session.save(1, state, &reply).await?;
    ///         reply
    ///     }
    /// };
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn sessions(&self) -> Sessions<S> {
        Sessions {
            manager: self.clone(),
        }
    }

    async fn ask_session(
        &self,
        session: SessionId,
        holder: Holder,
        request: Request,
    ) -> Result<Answer, Error> {
        let context = self.context()?;
        let number = context.services.next_number();
        // Withdraws the request when its caller stops waiting. Otherwise it would be repeated until
        // it succeeds, and would take the session from its current holder.
        let asked = DropGuard::new(number, |number| {
            context.services.tell(ServiceEvent::Abandoned { number });
        });
        let (answer, answered) = async_channel::bounded(1);
        context.services.tell(ServiceEvent::Ask {
            number,
            session,
            holder,
            request,
            answer,
        });
        let answered = or(async { Ok(answered.recv().await) }, self.given_up()).await?;
        DropGuard::dismiss(asked);
        match answered.map_err(|_| self.stop_reason())? {
            Answer::Lost => Err(Error::SessionLost { session }),
            Answer::Moved => Err(Error::SessionMoved { session }),
            Answer::Full => Err(Refusal::Busy.into()),
            // A member would have retried at the new owner.
            Answer::NotOwner => Err(Refusal::Left.into()),
            answer @ (Answer::Held(_) | Answer::Saved | Answer::Ended) => Ok(answer),
        }
    }
}

impl<S: Runtime> Sessions<S> {
    /// Opens a new session. Give its id to the client, which presents it when it reconnects. Waits
    /// until the session's bucket has an owner; without a quorum that wait may not end.
    ///
    /// The id is not a secret and does not authenticate the client, so authenticate it separately.
    /// If the future is dropped, the id is lost and the session expires after an hour.
    ///
    /// # Errors
    /// [`Error::Refused`] with `Refusal::Busy` when there are too many sessions.
    pub async fn open(&self) -> Result<Session<S>, Error> {
        loop {
            let mut random = [0; 16];
            random.copy_from_slice(&self.manager.inner.runtime.entropy()[..16]);
            let id = SessionId(u128::from_le_bytes(random));
            match self.hold(id, Request::Open).await {
                // The session's owner was replaced meanwhile. No client has this id yet.
                Err(Error::SessionLost { .. }) => {}
                opened => return opened,
            }
        }
    }

    /// Resumes a session on this node, with its last saved state. Its previous holder can no
    /// longer save.
    ///
    /// Waits while the session's owner, the node that stores it, is being replaced. Without a
    /// quorum that wait does not end. If the future is dropped, the session may still have moved
    /// here, even after another node has resumed it: resume it again.
    ///
    /// # Errors
    /// [`Error::SessionLost`] when there is no such session: it has ended, it was unused for an
    /// hour, or both nodes that held it died or were cut off together. [`Error::SessionMoved`] when
    /// another node has resumed it meanwhile.
    pub async fn resume(&self, id: SessionId) -> Result<Session<S>, Error> {
        self.hold(id, Request::Resume).await
    }

    /// Moves the sessions that this node owns (stores) to other nodes, in preparation for a stop.
    /// [`Session`] values held on this node keep working. `progress` is called with the status
    /// before each round. A node that [drains](ClusterNetworkManager::drain) does this
    /// automatically. Without a drain, this node stays the backup of the sessions, and begins to
    /// get them back after 10 s. So use `drain`, unless only this node stops and it does so
    /// immediately. Two nodes that call this together can pass their sessions back and forth
    /// forever.
    ///
    /// A bucket of sessions moves when its backup has them all, which
    /// [`Status::copied_in`](sessions::Status::copied_in) estimates. Requests are served meanwhile.
    /// Without a quorum the call waits for one. If the future is dropped, moves that have begun
    /// continue.
    ///
    /// # Errors
    /// [`Error::NoSessionBackup`] when no other node can take the sessions for
    /// `control.proposal_timeout`. `Refusal::Unknown` when this node has left or is removed.
    /// [`Error`] when the node is not running.
    pub async fn hand_over(
        &self,
        progress: impl FnMut(&sessions::Status) + Send,
    ) -> Result<(), Error> {
        let context = self.manager.context()?;
        let handed_over = async {
            drain::hand_over(context, progress).await;
            match context.mailbox.is_closed() {
                true => Err(self.manager.stop_reason()),
                false => Ok(()),
            }
        };
        let has_no_backup = async {
            drain::until_without_backup(context).await;
            Err(Error::NoSessionBackup)
        };
        or(handed_over, or(has_no_backup, self.manager.given_up())).await
    }

    /// Returns how many sessions this node owns, and the progress of copying them to their backups.
    /// Sessions wait while it scans their buckets, so do not call it for each request.
    ///
    /// # Errors
    /// [`Error::NotStarted`].
    pub fn status(&self) -> Result<sessions::Status, Error> {
        let context = self.manager.context()?;
        Ok(context.services.sessions(context.runtime.now()))
    }

    async fn hold(&self, id: SessionId, request: Request) -> Result<Session<S>, Error> {
        let holder = Holder {
            peer: self.manager.view().await?.status.me,
            number: self.manager.context()?.services.next_number(),
        };
        let Answer::Held(record) = self.manager.ask_session(id, holder, request).await? else {
            return Err(Error::WrongAnswer);
        };
        Ok(Session {
            manager: self.manager.clone(),
            id,
            holder,
            record,
        })
    }
}

impl<S: Runtime> Session<S> {
    /// Returns the id with which any node can resume this session.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// Returns the last saved state, which is empty in a new session.
    #[must_use]
    pub fn state(&self) -> &Payload {
        &self.record.state
    }

    /// Says whether the client's request `sequence` is new, already done, or ahead of missing ones.
    /// The client numbers its requests from 1 and reuses the number when it retries. Request 0
    /// counts as done, so its turn is [`Turn::Forgotten`].
    #[must_use]
    pub fn turn(&self, sequence: u64) -> Turn {
        self.record.turn(sequence)
    }

    /// Returns the sequence number of the next request, for hosts whose clients do not number
    /// theirs.
    #[must_use]
    pub fn next_sequence(&self) -> u64 {
        self.record.sequence.saturating_add(1)
    }

    /// Saves the new state and the reply of request `sequence`, so that both survive a failure of
    /// this node. Reply to the client only after this returns. Saving a request that is already
    /// done changes nothing. Numbers begin at 1, and those that `sequence` skips count as done.
    ///
    /// Returns when the session's owner and its backup both have the change, so it survives the
    /// loss of any one node. If the future is dropped, the change may or may not be saved: resume
    /// the session to find out.
    ///
    /// # Errors
    /// [`Error::SessionMoved`] when the session was resumed elsewhere, or the request was already
    /// done and its result differs or is forgotten: do not reply. [`Error::SessionLost`] when the
    /// session no longer exists. [`Error::TooLarge`] when the state or the reply is too long.
    /// [`Error::Refused`] with `Refusal::Busy` when there is no room. A retransmission may find
    /// room after all, so repeat the same save, or resume the session. [`Error::ZeroSequence`] when
    /// `sequence` is 0.
    pub async fn save(
        &mut self,
        sequence: u64,
        state: impl AsRef<[u8]> + Send,
        reply: impl AsRef<[u8]> + Send,
    ) -> Result<(), Error> {
        self.save_as(sequence, state.as_ref(), reply.as_ref(), false)
            .await
    }

    /// Saves like [`save`](Self::save), but does not wait for the backup while the backup lags by
    /// at most 64 changes. If the session's owner dies, those changes are lost. After a `resume`,
    /// [`turn`](Self::turn) reports which requests the client must repeat. If the future is
    /// dropped, the change may or may not be saved.
    ///
    /// # Errors
    /// As [`save`](Self::save).
    pub async fn save_soon(
        &mut self,
        sequence: u64,
        state: impl AsRef<[u8]> + Send,
        reply: impl AsRef<[u8]> + Send,
    ) -> Result<(), Error> {
        self.save_as(sequence, state.as_ref(), reply.as_ref(), true)
            .await
    }

    /// Ends the session everywhere. If the future is dropped, the session may still end.
    ///
    /// # Errors
    /// [`Error::SessionMoved`] when it was resumed elsewhere.
    pub async fn end(self) -> Result<(), Error> {
        let ended = self.manager.ask_session(self.id, self.holder, Request::End);
        ended.await.map(drop)
    }

    async fn save_as(
        &mut self,
        sequence: u64,
        state: &[u8],
        reply: &[u8],
        may_lag: bool,
    ) -> Result<(), Error> {
        if sequence == 0 {
            return Err(Error::ZeroSequence);
        }
        for (len, max) in [
            (state.len(), STATE_BYTES_MAX),
            (reply.len(), REPLIES_BYTES_MAX),
        ] {
            if len > max {
                return Err(Error::TooLarge { len, max });
            }
        }
        let (state, reply) = (Payload::copy_from(state), Payload::copy_from(reply));
        let request = Request::Save {
            sequence,
            state: state.clone(),
            reply: reply.clone(),
            may_lag,
        };
        let saved = self.manager.ask_session(self.id, self.holder, request);
        saved.await?;
        self.record.save(sequence, &state, &reply);
        Ok(())
    }
}

impl<S: Runtime> fmt::Debug for Sessions<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sessions").finish_non_exhaustive()
    }
}

impl<S: Runtime> fmt::Debug for Session<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("id", &self.id)
            .field("sequence", &self.record.sequence)
            .finish_non_exhaustive()
    }
}
