//! The gate: a message that promises something waits until the records it depends on are durable.
//!
//! Example: records up to 7 are durable. The node votes, which writes record 8, and the gate holds
//! the vote. It appends an entry as record 9, and the gate holds the acknowledgement. The disk
//! reports 8, and only the vote leaves. A crash now loses an entry that no leader has counted.

use alloc::collections::VecDeque;

use crate::id::Lsn;

/// Numbers the records of the durable stream and holds items until everything recorded before them
/// is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Gate<T> {
    written: Lsn,
    durable: Lsn,
    held: VecDeque<(Lsn, T)>,
}

impl<T> Gate<T> {
    /// A gate over a stream whose records up to `durable` survive.
    #[must_use]
    pub fn new(durable: Lsn) -> Gate<T> {
        Gate {
            written: durable,
            durable,
            held: VecDeque::new(),
        }
    }

    /// Counts one more record as written, and returns its number.
    pub fn write(&mut self) -> Lsn {
        self.written = self.written.next();
        self.written
    }

    /// Holds an item until all records written so far are durable.
    pub fn hold(&mut self, item: T) {
        self.held.push_back((self.written, item));
    }

    /// Drops the last item if it waits for the last record written and `is_superseded`.
    pub fn drop_last_if(&mut self, is_superseded: impl FnOnce(&T) -> bool) {
        self.held
            .pop_back_if(|(lsn, item)| *lsn == self.written && is_superseded(item));
    }

    /// All records up to `lsn` are durable. A number beyond what was written is ignored.
    pub fn persisted(&mut self, lsn: Lsn) {
        if lsn <= self.written && lsn > self.durable {
            self.durable = lsn;
        }
    }

    /// The next item whose records are durable, in the order they were held.
    pub fn release(&mut self) -> Option<T> {
        self.peek()?;
        self.held.pop_front().map(|(_, item)| item)
    }

    /// The item that [`release`](Self::release) would return.
    #[must_use]
    pub fn peek(&self) -> Option<&T> {
        let (lsn, item) = self.held.front()?;
        (*lsn <= self.durable).then_some(item)
    }

    /// Whether an item would be released as soon as it is held.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.held.is_empty() && self.written == self.durable
    }

    /// Whether an item already waits for the last record written.
    #[must_use]
    pub fn waits_for_last_write(&self) -> bool {
        self.durable < self.written && self.held.back().is_some_and(|it| it.0 == self.written)
    }

    /// The last record written.
    #[must_use]
    pub fn written(&self) -> Lsn {
        self.written
    }

    /// The last record known to be durable.
    #[must_use]
    pub fn durable(&self) -> Lsn {
        self.durable
    }

    /// Items waiting.
    #[must_use]
    pub fn len(&self) -> usize {
        self.held.len()
    }

    /// True when nothing waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_pass_only_when_everything_before_them_is_durable() {
        let mut gate = Gate::new(Lsn(0));
        gate.hold('a');
        assert_eq!(
            gate.release(),
            Some('a'),
            "nothing was written, nothing to wait for"
        );
        assert_eq!((gate.write(), gate.write()), (Lsn(1), Lsn(2)));
        gate.hold('b');
        gate.persisted(Lsn(1));
        assert_eq!(gate.release(), None);
        gate.persisted(Lsn(9));
        assert_eq!(
            gate.release(),
            None,
            "a completion of something never written is no completion"
        );
        gate.persisted(Lsn(2));
        gate.persisted(Lsn(1));
        assert_eq!((gate.release(), gate.release()), (Some('b'), None));
        assert_eq!((gate.durable(), gate.len()), (Lsn(2), 0));
    }
}
