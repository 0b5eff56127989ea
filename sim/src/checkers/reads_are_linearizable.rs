//! A confirmed read sees every write acknowledged before it began, no value that was never
//! proposed, and nothing older than a read that ended before it began (Herlihy and Wing 1990).
//!
//! The workload makes this cheap to check: each client writes 1, 2, 3, … to its own register, one
//! write at a time. So a register is linearizable if no read returns less than the highest value
//! that any client had observed when the read began.

use std::collections::BTreeMap;

use super::Verdict;

/// The highest value of each register that a client has observed.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    observed: BTreeMap<usize, u64>,
}

impl Checker {
    /// A write of `value` to the register of a client was acknowledged.
    pub fn written(&mut self, register: usize, value: u64) {
        let observed = self.observed.entry(register).or_default();
        *observed = value.max(*observed);
    }

    /// The lowest value that a read may return if it begins now.
    #[must_use]
    pub fn begins(&self, register: usize) -> u64 {
        self.observed.get(&register).copied().unwrap_or(0)
    }

    /// A read that had to see at least `least` returned `value`, or 0 for an empty register. The
    /// client has proposed values up to `asked`.
    ///
    /// # Errors
    /// It saw something older, or something that was never written.
    pub fn read(&mut self, register: usize, least: u64, value: u64, asked: u64) -> Verdict {
        must!(
            value >= least,
            "a confirmed read of register {register} returns write {value}, but write {least} was \
             acknowledged or read before it began"
        )?;
        must!(
            value <= asked,
            "a confirmed read of register {register} returns write {value}, but only {asked} were \
             proposed"
        )?;
        self.written(register, value);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_read_is_rejected() {
        let mut checker = Checker::default();
        checker.written(1, 3);
        let first = checker.begins(1);
        checker.written(1, 4);
        assert_eq!(checker.read(1, first, 3, 5), Ok(()), "it began before");
        let second = checker.begins(1);
        assert!(checker.read(1, second, 3, 5).is_err());
        assert_eq!(checker.read(1, second, 5, 5), Ok(()), "it is on its way");
        assert!(checker.read(1, checker.begins(1), 4, 5).is_err(), "back");
        assert!(checker.read(1, second, 6, 5).is_err(), "out of thin air");
        assert_eq!(checker.read(2, checker.begins(2), 0, 0), Ok(()));
    }
}
