//! Commands that go into the log together: those that come while earlier ones are on their way.
//!
//! An example: 64 tasks call `apply` at once. The first command is proposed alone. The other 63
//! gather meanwhile and become one entry: they share its record, its messages and its sync. Each
//! task gets its own part of the replies.

use std::collections::VecDeque;
use std::ops::Range;

use futures_channel::oneshot;
use quorate_core::control::MACHINE_COMMAND_MAX;
use quorate_core::node::Refusal;
use quorate_core::payload::Payload;
use quorate_core::replicated::{PART_HEAD, next_part, push_part};
use quorate_core::wire::codec;
use serde::de::DeserializeOwned;

use crate::error::Error;

/// Bytes of commands that may wait.
const BYTES_MAX: usize = 64 << 20;
/// Bytes of the commands of one entry. An external client sends them with the name of the state, in
/// one message.
pub(super) const COMMANDS_MAX: usize = MACHINE_COMMAND_MAX - 256;

/// Gets the reply to a command.
pub(crate) type CommandWaiter = oneshot::Sender<Result<Reply, Error>>;

/// A caller that waits for the reply to a command.
pub(crate) trait Waiter {
    fn has_given_up(&self) -> bool;
}

impl Waiter for CommandWaiter {
    fn has_given_up(&self) -> bool {
        self.is_canceled()
    }
}

/// The reply to a command, among those to its entry.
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

/// Commands that go into the log together, and who waits for their replies: one caller for each, or
/// one for all.
#[derive(Debug)]
pub(crate) struct Commands<W = CommandWaiter> {
    pub(crate) data: Vec<u8>,
    pub(crate) waiters: Vec<W>,
}

impl<W> Default for Commands<W> {
    fn default() -> Self {
        let (data, waiters) = (Vec::new(), Vec::new());
        Commands { data, waiters }
    }
}

impl<W> Commands<W> {
    fn add(&mut self, command: &[u8], waiter: W) {
        push_part(&mut self.data, |data| data.extend_from_slice(command));
        self.waiters.push(waiter);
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

/// Commands that wait for the next entry.
#[derive(Debug)]
pub(crate) struct Waiting<W = CommandWaiter> {
    entries: VecDeque<Commands<W>>,
    bytes: usize,
}

impl<W> Default for Waiting<W> {
    fn default() -> Self {
        let entries = VecDeque::new();
        Waiting { entries, bytes: 0 }
    }
}

impl<W: Waiter> Waiting<W> {
    /// Adds a command of at most [`COMMANDS_MAX`] bytes with its head. It shares an entry with
    /// earlier ones if that stays within `batch_max` bytes.
    pub(crate) fn add(&mut self, command: &[u8], waiter: W, batch_max: usize) -> Result<(), Error> {
        let len = command.len() + PART_HEAD;
        while self.bytes + len > BYTES_MAX {
            // During a long outage, nothing else takes abandoned commands out.
            let is_abandoned = |it: &&Commands<W>| it.waiters.iter().all(W::has_given_up);
            let abandoned = self.entries.front().filter(is_abandoned);
            self.bytes -= abandoned.ok_or(Error::Refused(Refusal::Busy))?.data.len();
            self.entries.pop_front();
        }
        let has_room = |last: &Commands<W>| last.data.len() + len <= batch_max;
        if !self.entries.back().is_some_and(has_room) {
            self.entries.push_back(Commands::default());
        }
        if let Some(last) = self.entries.back_mut() {
            last.add(command, waiter);
        }
        self.bytes += len;
        Ok(())
    }

    /// Puts refused commands back at the front, as two entries. Repeated, this isolates the command
    /// that was the reason.
    pub(crate) fn retry_in_halves(&mut self, data: &[u8], waiters: Vec<W>) {
        let middle = waiters.len() / 2;
        let mut halves = [Commands::default(), Commands::default()];
        for (place, (command, waiter)) in parts(data).zip(waiters).enumerate() {
            halves[usize::from(place >= middle)].add(command, waiter);
        }
        for half in halves.into_iter().rev() {
            self.bytes += half.data.len();
            self.entries.push_front(half);
        }
    }

    /// The commands of the next entry, without those whose callers have given up: they may have
    /// written something newer by another path since.
    pub(crate) fn next(&mut self) -> Option<Commands<W>> {
        while let Some(Commands { data, waiters }) = self.entries.pop_front() {
            self.bytes -= data.len();
            let mut next = Commands {
                data: Vec::with_capacity(data.len()),
                waiters: Vec::with_capacity(waiters.len()),
            };
            for (command, waiter) in parts(&data).zip(waiters) {
                if !waiter.has_given_up() {
                    next.add(command, waiter);
                }
            }
            if !next.waiters.is_empty() {
                return Some(next);
            }
        }
        None
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiter() -> (CommandWaiter, oneshot::Receiver<Result<Reply, Error>>) {
        oneshot::channel()
    }

    #[test]
    fn each_caller_gets_its_part_of_the_replies() {
        let mut waiting = Waiting::default();
        let (one, mut first) = waiter();
        let (two, mut second) = waiter();
        waiting.add(b"a", one, COMMANDS_MAX).unwrap();
        waiting.add(b"b", two, COMMANDS_MAX).unwrap();
        let commands = waiting.next().unwrap();
        assert!(waiting.is_empty() && waiting.bytes == 0);
        let mut replies = Vec::new();
        for reply in [7_u64, 8] {
            push_part(&mut replies, |bytes| codec::encode(&reply, bytes));
        }
        answer(commands.waiters, Ok(replies.into()));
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
            let (waiter, receiver) = waiter();
            receivers.push(receiver);
            if let Err(error) = waiting.add(&half, waiter, COMMANDS_MAX) {
                break error;
            }
        };
        assert!(!refused.may_have_happened());
        assert_eq!(waiting.next().map(|it| it.waiters.len()), Some(2));
        let [(one, _first), (two, _second), (three, _third)] = [(); 3].map(|()| waiter());
        assert_eq!(waiting.add(&half, one, COMMANDS_MAX), Ok(()));
        // Commands whose callers have given up make room.
        receivers.clear();
        assert_eq!(waiting.add(&half, two, COMMANDS_MAX), Ok(()));
        assert_eq!(waiting.add(&half, three, COMMANDS_MAX), Ok(()));
    }

    #[test]
    fn command_is_dropped_when_its_caller_has_given_up_before_it_is_proposed() {
        let mut waiting = Waiting::default();
        let [(one, first), (two, _second), (three, third)] = [(); 3].map(|()| waiter());
        waiting.add(b"a", one, COMMANDS_MAX).unwrap();
        waiting.add(b"b", two, COMMANDS_MAX).unwrap();
        drop(first);
        let commands = waiting.next().unwrap();
        assert_eq!(parts(&commands.data).collect::<Vec<_>>(), [b"b"]);
        assert_eq!(commands.waiters.len(), 1);
        waiting.add(b"c", three, COMMANDS_MAX).unwrap();
        drop(third);
        assert!(waiting.next().is_none() && waiting.bytes == 0);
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
