//! Sessions that outlive the node they run on.

use std::fmt;

use quorate_core::node::Refusal;
use quorate_core::payload::Payload;
use quorate_core::sessions::{
    self, Answer, Holder, REPLIES_BYTES_MAX, Record, Request, STATE_BYTES_MAX, SessionId, Turn,
};

use super::ClusterNetworkManager;
use crate::error::Error;
use crate::runtime::Runtime;
use crate::services::{ServiceEvent, Services, service_task};

/// The sessions of the cluster, as one node reaches them.
pub struct Sessions<S: Runtime> {
    manager: ClusterNetworkManager<S>,
}

/// A session that this node holds. Dropping it ends nothing: any node can resume it.
pub struct Session<S: Runtime> {
    manager: ClusterNetworkManager<S>,
    id: SessionId,
    holder: Holder,
    record: Record,
}

impl<S: Runtime> ClusterNetworkManager<S> {
    /// The sessions of the cluster: what hosts remember of their clients, so that another node can
    /// go on where one has died.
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
    ///     _ => {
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
        let context = &self.running()?.context;
        // Dropped after the receiver, so that the task finds nobody waiting.
        let mut asked = Asked {
            services: &context.services,
            question: Some((session, holder)),
        };
        let (answer, answered) = async_channel::bounded(1);
        context.services.tell(ServiceEvent::Ask {
            session,
            holder,
            request,
            answer,
        });
        let answered = answered.recv().await;
        asked.question = None;
        match answered.map_err(|_| self.stop_reason())? {
            Answer::Lost => Err(Error::SessionLost { session }),
            Answer::Moved => Err(Error::SessionMoved { session }),
            Answer::Full => Err(Refusal::Busy.into()),
            answer @ (Answer::Held(_) | Answer::Saved | Answer::Ended | Answer::NotOwner) => {
                Ok(answer)
            }
        }
    }
}

/// A question that is withdrawn if nobody waits for its answer any more: it would otherwise be
/// repeated until it succeeds, and take the session from its present holder.
struct Asked<'a> {
    services: &'a Services,
    question: Option<(SessionId, Holder)>,
}

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        if let Some((session, holder)) = self.question {
            let abandoned = sessions::Input::Abandoned { session, holder };
            self.services.tell(ServiceEvent::Sessions(abandoned));
        }
    }
}

impl<S: Runtime> Sessions<S> {
    /// Begins a session. Give its id to the client, who shows it when it comes back.
    ///
    /// The id is no secret that proves who somebody is: check that as before. If the future is
    /// dropped, nobody learns the id, and the session is forgotten after an hour.
    ///
    /// # Errors
    /// [`Error::Refused`] with `Refusal::Busy` when there are too many sessions.
    pub async fn open(&self) -> Result<Session<S>, Error> {
        loop {
            let mut random = [0; 16];
            random.copy_from_slice(&self.manager.inner.runtime.entropy()[..16]);
            let id = SessionId(u128::from_le_bytes(random));
            match self.hold(id, Request::Open).await {
                // Its node was replaced meanwhile. Nobody else knows this id.
                Err(Error::SessionLost { .. }) => {}
                opened => return opened,
            }
        }
    }

    /// Resumes a session on this node, with its last saved state. Its previous holder can no
    /// longer save.
    ///
    /// Waits while the session's node is being replaced, for ever without a quorum. If the future
    /// is dropped, the session may have moved here all the same: resume it again.
    ///
    /// # Errors
    /// [`Error::SessionLost`] when there is no such session: it has ended, nobody has used it for
    /// an hour, or both nodes that held it have died at once.
    pub async fn resume(&self, id: SessionId) -> Result<Session<S>, Error> {
        self.hold(id, Request::Resume).await
    }

    /// Has other nodes answer for the sessions that this one answers for, before it stops. Those
    /// that run here go on. `progress` is called with the status before each round. A node that
    /// [drains](ClusterNetworkManager::drain) does it by itself.
    ///
    /// It waits until nearly all sessions are copied, which
    /// [`Status::copied_in`](sessions::Status::copied_in) estimates, and then holds changes up for
    /// as long as the log takes to decide, 500 ms at most. If the future is dropped, the sessions
    /// that are left stay here.
    ///
    /// # Errors
    /// [`Error`] when the node is not running.
    pub async fn hand_over(
        &self,
        progress: impl FnMut(&sessions::Status) + Send,
    ) -> Result<(), Error> {
        let context = &self.manager.running()?.context;
        service_task::hand_over(context, progress).await;
        match context.mailbox.is_closed() {
            true => Err(self.manager.stop_reason()),
            false => Ok(()),
        }
    }

    /// How many sessions this node answers for, and how far their copies are.
    ///
    /// # Errors
    /// [`Error::NotStarted`].
    pub fn status(&self) -> Result<sessions::Status, Error> {
        Ok(self.manager.running()?.context.services.stats().sessions)
    }

    async fn hold(&self, id: SessionId, request: Request) -> Result<Session<S>, Error> {
        let holder = Holder {
            peer: self.manager.me(),
            number: self.manager.running()?.context.services.next_holder(),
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
    /// Its name, with which any node can resume it.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// What was last saved; empty at the beginning.
    #[must_use]
    pub fn state(&self) -> &Payload {
        &self.record.state
    }

    /// What to do with a request of the client. The client numbers its requests from 1 and repeats
    /// the number with the request.
    #[must_use]
    pub fn turn(&self, sequence: u64) -> Turn {
        self.record.turn(sequence)
    }

    /// The number of the next request, for hosts whose clients do not number theirs.
    #[must_use]
    pub fn next_sequence(&self) -> u64 {
        self.record.sequence + 1
    }

    /// A request is done: its effect on the state and its reply survive this node from here on.
    /// Reply to the client after that. Saving a request that is done changes nothing.
    ///
    /// Returns when the session's node and its backup have it, so any one node may die. If the
    /// future is dropped, it may be saved or not: resume the session to find out.
    ///
    /// # Errors
    /// [`Error::SessionMoved`] when the session was resumed elsewhere: do not reply.
    /// [`Error::SessionLost`], [`Error::TooLarge`].
    /// [`Error::Refused`] with `Refusal::Busy` when there is no room.
    pub async fn save(
        &mut self,
        sequence: u64,
        state: impl AsRef<[u8]> + Send,
        reply: impl AsRef<[u8]> + Send,
    ) -> Result<(), Error> {
        self.save_as(sequence, state.as_ref(), reply.as_ref(), false)
            .await
    }

    /// The same without waiting for the backup, as long as it lags by at most 64 changes. If the
    /// session's node dies, the last of them are lost: [`turn`](Self::turn) then asks the client
    /// for the requests that are missing. If the future is dropped, the request may be saved or
    /// not.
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

    /// Ends the session everywhere. If the future is dropped, the session may end all the same.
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
