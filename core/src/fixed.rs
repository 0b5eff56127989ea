//! Fixed-point numbers: the core uses no floats, so that every platform computes the same scores.

use core::fmt;

use serde::{Deserialize, Serialize};

/// A fraction in thousandths, 0..=1000.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Permille(u16);

impl Permille {
    /// Clamps `value` to 1000.
    #[must_use]
    pub const fn new(value: u16) -> Permille {
        Permille(if value > 1000 { 1000 } else { value })
    }

    /// The number, 0..=1000.
    #[must_use]
    pub const fn get(self) -> u16 {
        self.0
    }
}

impl fmt::Display for Permille {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}%", self.0 / 10, self.0 % 10)
    }
}

/// The decimal digits of `n`: `1 + floor(log10(n))`, 1 for 0. SWIM's retransmission limits grow
/// with it.
#[must_use]
pub const fn digits(n: u64) -> u32 {
    match n.checked_ilog10() {
        Some(log) => log + 1,
        None => 1,
    }
}

/// The decimal logarithm of `n` in thousandths, rounded down; 0 for 0 and 1. It interpolates
/// linearly between powers of two, so it is at most 26 thousandths too small.
#[must_use]
pub const fn log10_permille(n: u64) -> u32 {
    /// `log10(2)` in millionths.
    const LOG10_OF_2: u128 = 301_030;
    if n < 2 {
        return 0;
    }
    let whole = n.ilog2();
    let above = (n - (1 << whole)) as u128;
    let millionths = (whole as u128 * LOG10_OF_2) + ((above * LOG10_OF_2) >> whole);
    (millionths / 1000) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_clamp_and_print_as_percent() {
        assert_eq!(Permille::new(1001).get(), 1000);
        assert_eq!(alloc::format!("{}", Permille::new(125)), "12.5%");
    }

    #[test]
    fn logarithms_are_exact_at_their_steps() {
        assert_eq!([0, 1, 9, 10, 99, 100].map(digits), [1, 1, 1, 2, 2, 3]);
        let sizes = [0, 1, 2, 10, 100, 128, 1000, 10_000, u64::MAX];
        let logs = [0, 0, 301, 978, 1975, 2107, 2996, 3979, 19265];
        assert_eq!(sizes.map(log10_permille), logs);
    }
}
