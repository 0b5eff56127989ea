//! Batching: commands that arrive while earlier ones are in flight share one log entry.
//!
//! An example: 64 tasks call `apply` at once. The first command is proposed alone. The other 63
//! gather meanwhile and become one entry: they share its record, its messages and its sync. Each
//! task gets its own part of the replies.
//!
//! A guard and a request id apply to a whole entry. So only neighbours with the same guard share
//! one, and a command with a request id has its own.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use futures_channel::oneshot;
use quorate_core::control::{Guard, MACHINE_COMMAND_MAX};
use quorate_core::id::{ClientId, RequestId};
use quorate_core::node::Refusal;
use quorate_core::payload::Payload;
use quorate_core::replicated::{PART_HEAD, next_part, push_part};
use quorate_core::time::Time;
use quorate_core::wire::codec;
use serde::de::DeserializeOwned;

use super::pace::{Pace, Sent, cost_of};
use crate::error::Error;

/// The maximum size of the queued commands, in bytes.
const BYTES_MAX: usize = 64 << 20;
/// The overhead that each caller counts towards that limit. Otherwise millions of short commands
/// could wait.
const CALLER_BYTES: usize = 128;
/// The maximum size of the commands of one entry, in bytes. An external client sends them with the
/// name of the state, in one message.
pub(super) const COMMANDS_MAX: usize = MACHINE_COMMAND_MAX - 256;

/// Delivers the reply to a command.
pub(crate) type CommandWaiter = oneshot::Sender<Result<Reply, Error>>;

/// A caller that waits for the reply to a command.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(super) waiter: CommandWaiter,
    since: Time,
    pub(super) timeout: Duration,
}

impl Caller {
    pub(super) fn new(waiter: CommandWaiter, since: Time, timeout: Duration) -> Caller {
        Caller {
            waiter,
            since,
            timeout,
        }
    }

    /// Sends the error to the caller, and also returns it.
    pub(super) fn refuse(self, error: Error) -> Error {
        let _caller_gone = self.waiter.send(Err(error.clone()));
        error
    }

    pub(super) fn has_given_up(&self) -> bool {
        self.waiter.is_canceled()
    }
}

/// The reply to one command, as a range of the replies to its entry.
#[derive(Clone, Debug)]
pub(crate) struct Reply {
    all: Payload,
    part: Range<usize>,
}

impl Reply {
    pub(crate) fn decode<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let part = self.all.get(self.part.clone()).unwrap_or_default();
        codec::decode_large(part).map_err(|_| Error::WrongAnswer)
    }

    /// The replies to all commands of the entry.
    pub(crate) fn all(&self) -> &Payload {
        &self.all
    }
}

/// The conditions under which the commands of an entry take effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    pub(super) request: Option<(ClientId, RequestId)>,
    pub(super) guard: Option<Guard>,
}

impl Conditions {
    fn can_share_entry(&self, other: &Conditions) -> bool {
        self.request.is_none() && self == other
    }
}

/// Commands that go into the log together, and the caller of each.
#[derive(Debug)]
pub(crate) struct Commands {
    pub(crate) conditions: Conditions,
    pub(crate) data: Vec<u8>,
    pub(crate) callers: Vec<Caller>,
}

impl Commands {
    fn new(conditions: &Conditions) -> Commands {
        Commands {
            conditions: conditions.clone(),
            data: Vec::new(),
            callers: Vec::new(),
        }
    }

    fn bytes(&self) -> usize {
        self.data.len() + CALLER_BYTES * self.callers.len()
    }

    fn add(&mut self, command: &[u8], caller: Caller) {
        push_part(&mut self.data, |data| data.extend_from_slice(command));
        self.callers.push(caller);
    }
}

/// The commands, or the replies, of one entry.
pub(super) fn parts(mut all: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (part, behind) = next_part(all)?;
        all = behind;
        Some(part)
    })
}

/// Answers the callers of one entry.
pub(crate) fn answer(waiters: Vec<CommandWaiter>, replies: Result<Payload, Error>) {
    let all = match replies {
        Ok(all) => all,
        Err(error) => {
            for waiter in waiters {
                let _caller_gone = waiter.send(Err(error.clone()));
            }
            return;
        }
    };
    let mut at = 0;
    for waiter in waiters {
        let len = next_part(&all[at..]).map_or(0, |(part, _)| part.len());
        let part = at + PART_HEAD..at + PART_HEAD + len;
        at = part.end.min(all.len());
        let all = all.clone();
        let _caller_gone = waiter.send(Ok(Reply { all, part }));
    }
}

/// Whether an entry gains anything by waiting for earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ready {
    /// More commands with the same conditions may still join it.
    Gathering,
    /// It has a request id, or the next command has different conditions.
    Complete,
}

/// Commands that wait for the next entry.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    entries: VecDeque<Commands>,
    bytes: usize,
    pub(super) pace: Pace,
}

impl Waiting {
    /// Adds a command of at most [`COMMANDS_MAX`] bytes, including its header. It shares an entry
    /// with earlier ones if that stays within `batch_max` bytes.
    pub(crate) fn add(
        &mut self,
        conditions: &Conditions,
        command: &[u8],
        caller: Caller,
        batch_max: usize,
    ) -> Result<(), Error> {
        let len = command.len() + PART_HEAD;
        while self.bytes + len + CALLER_BYTES > BYTES_MAX {
            // During a long outage, nothing else takes abandoned commands out.
            let is_abandoned = |it: &mut Commands| it.callers.iter().all(Caller::has_given_up);
            let Some(abandoned) = self.entries.pop_front_if(is_abandoned) else {
                return Err(caller.refuse(Refusal::Busy.into()));
            };
            self.bytes -= abandoned.bytes();
        }
        let has_room = |last: &Commands| {
            last.conditions.can_share_entry(conditions) && last.data.len() + len <= batch_max
        };
        if !self.entries.back().is_some_and(has_room) {
            self.entries.push_back(Commands::new(conditions));
        }
        if let Some(last) = self.entries.back_mut() {
            last.add(command, caller);
        }
        self.bytes += len + CALLER_BYTES;
        Ok(())
    }

    /// Puts refused commands back at the front, as two entries. Repeating this isolates the command
    /// that caused the refusal.
    pub(crate) fn retry_in_halves(
        &mut self,
        conditions: &Conditions,
        data: &[u8],
        mut callers: Vec<Caller>,
    ) {
        let middle = callers.len() / 2;
        self.put_back(
            conditions,
            parts(data).skip(middle).zip(callers.drain(middle..)),
        );
        self.put_back(conditions, parts(data).zip(callers));
    }

    /// Puts commands back at the front, as one entry.
    pub(super) fn put_back<'a>(
        &mut self,
        conditions: &Conditions,
        commands: impl Iterator<Item = (&'a [u8], Caller)>,
    ) {
        let mut entry = Commands::new(conditions);
        commands.for_each(|(command, caller)| entry.add(command, caller));
        if !entry.callers.is_empty() {
            self.bytes += entry.bytes();
            self.entries.push_front(entry);
        }
    }

    /// The commands of the next entry, without those whose callers have given up: they may have
    /// written something newer by another path since. Refuses those that are too late.
    pub(super) fn next(&mut self, now: Time) -> Option<(Commands, Sent)> {
        while let Some(first) = self.entries.pop_front() {
            self.bytes -= first.bytes();
            let Commands {
                conditions,
                data,
                callers,
            } = first;
            let (mut cost, limit) = (0, self.pace.limit());
            let mut next = Commands {
                conditions: conditions.clone(),
                data: Vec::with_capacity(data.len().min(limit)),
                callers: Vec::with_capacity(callers.len()),
            };
            let mut rest = parts(&data).zip(callers).peekable();
            while let Some((command, caller)) =
                rest.next_if(|it| cost == 0 || cost + cost_of(it.0) <= limit)
            {
                if self
                    .pace
                    .is_too_late(now.since(caller.since), caller.timeout)
                {
                    caller.refuse(Refusal::Busy.into());
                } else if !caller.has_given_up() {
                    cost += cost_of(command);
                    next.add(command, caller);
                }
            }
            self.put_back(&conditions, rest);
            if !next.callers.is_empty() {
                return Some((next, self.pace.on_sent(now, cost)));
            }
        }
        None
    }

    /// The kind of the next entry, if one is queued and the pacer allows sending it.
    pub(super) fn ready(&self) -> Option<Ready> {
        let first = self.entries.front().filter(|_| !self.pace.is_full())?;
        let second = self.entries.get(1).unwrap_or(first);
        Some(match first.conditions.can_share_entry(&second.conditions) {
            true => Ready::Gathering,
            false => Ready::Complete,
        })
    }

    /// Whether commands wait, but less than about half as many bytes as are in flight.
    pub(super) fn is_short_batch(&self) -> bool {
        !self.is_empty() && 2 * self.bytes < self.pace.unanswered()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Conditions = Conditions {
        request: None,
        guard: None,
    };
    const SECOND: Duration = Duration::from_secs(1);

    fn caller() -> (Caller, oneshot::Receiver<Result<Reply, Error>>) {
        let (waiter, reply) = oneshot::channel();
        (Caller::new(waiter, Time::ZERO, 10 * SECOND), reply)
    }

    /// The next entry on a fast link.
    fn next(waiting: &mut Waiting) -> Option<Commands> {
        let sent = waiting.pace.on_sent(Time::ZERO, 0);
        waiting
            .pace
            .on_end(Time::ZERO, sent, Some(COMMANDS_MAX), SECOND);
        Some(waiting.next(Time::ZERO)?.0)
    }

    #[test]
    fn entries_keep_the_limit_and_the_order_and_a_longer_command_goes_alone() {
        let mut waiting = Waiting::default();
        let _replies = [30, 31, 32, 100, 1, 2].map(|kib| {
            let (caller, reply) = caller();
            waiting
                .add(&PLAIN, &vec![0; kib << 10], caller, COMMANDS_MAX)
                .unwrap();
            reply
        });
        for expected in [&[30, 31][..], &[32], &[100], &[1, 2]] {
            let (entry, _) = waiting.next(Time::ZERO).unwrap();
            assert_eq!(
                Vec::from_iter(parts(&entry.data).map(|it| it.len() >> 10)),
                expected
            );
        }
        assert!(waiting.is_empty() && waiting.bytes == 0);
    }

    /// Each second, 20 commands come, and the link carries one entry of 6.
    #[test]
    fn overloaded_queue_answers_in_time_what_the_link_carries_and_refuses_the_rest() {
        let mut waiting = Waiting::default();
        let mut replies = Vec::new();
        for since in (0..60).map(|it| Time::ZERO + it * SECOND) {
            for (caller, reply) in [(); 20].map(|()| caller()) {
                waiting
                    .add(&PLAIN, &[0; 10_000], Caller { since, ..caller }, 60_024)
                    .unwrap();
                replies.push(reply);
            }
            let (entry, sent) = waiting.next(since).unwrap();
            assert!(
                entry
                    .callers
                    .iter()
                    .all(|it| since + SECOND < it.since + it.timeout)
            );
            waiting
                .pace
                .on_end(since + SECOND, sent, Some(entry.data.len()), 10 * SECOND);
        }
        let errors = replies
            .iter_mut()
            .filter_map(|it| it.try_recv().ok()??.err());
        assert!(errors.filter(|it| !it.may_have_happened()).count() > 600);
    }

    #[test]
    fn each_caller_gets_its_part_of_the_replies() {
        let mut waiting = Waiting::default();
        let (one, mut first) = caller();
        let (two, mut second) = caller();
        waiting.add(&PLAIN, b"a", one, COMMANDS_MAX).unwrap();
        waiting.add(&PLAIN, b"b", two, COMMANDS_MAX).unwrap();
        let commands = next(&mut waiting).unwrap();
        assert!(waiting.is_empty() && waiting.bytes == 0);
        let mut replies = Vec::new();
        for reply in [7_u64, 8] {
            push_part(&mut replies, |bytes| codec::encode(&reply, bytes));
        }
        let waiters = commands.callers.into_iter().map(|it| it.waiter);
        answer(waiters.collect(), Ok(replies.into()));
        let reply = |it: &mut oneshot::Receiver<Result<Reply, Error>>| {
            let reply = it.try_recv().unwrap().unwrap().unwrap();
            reply.decode::<u64>()
        };
        assert_eq!((reply(&mut first), reply(&mut second)), (Ok(7), Ok(8)));
    }

    #[test]
    fn commands_fill_entries_and_are_refused_when_too_many_wait() {
        let (mut waiting, half) = (Waiting::default(), vec![7; COMMANDS_MAX / 2 - 8]);
        let mut receivers = Vec::new();
        let refused = loop {
            let (waiter, receiver) = caller();
            receivers.push(receiver);
            if let Err(error) = waiting.add(&PLAIN, &half, waiter, COMMANDS_MAX) {
                break error;
            }
        };
        assert!(!refused.may_have_happened());
        assert_eq!(next(&mut waiting).map(|it| it.callers.len()), Some(2));
        let [(one, _first), (two, _second), (three, _third)] = [(); 3].map(|()| caller());
        assert_eq!(waiting.add(&PLAIN, &half, one, COMMANDS_MAX), Ok(()));
        // Commands whose callers have given up make room.
        receivers.clear();
        assert_eq!(waiting.add(&PLAIN, &half, two, COMMANDS_MAX), Ok(()));
        assert_eq!(waiting.add(&PLAIN, &half, three, COMMANDS_MAX), Ok(()));
    }

    #[test]
    fn command_is_dropped_when_its_caller_has_given_up_before_it_is_proposed() {
        let mut waiting = Waiting::default();
        let [(one, first), (two, _second), (three, third)] = [(); 3].map(|()| caller());
        waiting.add(&PLAIN, b"a", one, COMMANDS_MAX).unwrap();
        waiting.add(&PLAIN, b"b", two, COMMANDS_MAX).unwrap();
        drop(first);
        let commands = next(&mut waiting).unwrap();
        assert_eq!(parts(&commands.data).collect::<Vec<_>>(), [b"b"]);
        assert_eq!(commands.callers.len(), 1);
        waiting.add(&PLAIN, b"c", three, COMMANDS_MAX).unwrap();
        drop(third);
        assert!(next(&mut waiting).is_none() && waiting.bytes == 0);
    }

    #[test]
    fn reply_above_the_usual_decoding_limit_is_decoded() {
        let all = codec::to_vec(&"x".repeat(codec::BYTES_MAX));
        let reply = Reply {
            part: 0..all.len(),
            all: all.into(),
        };
        assert_eq!(
            reply.decode::<String>().map(|it| it.len()),
            Ok(codec::BYTES_MAX)
        );
    }
}
