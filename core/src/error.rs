//! The error for an invalid name of a cluster, role, state machine, zone or certificate holder.

use core::fmt;

/// Why a text cannot be a name.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// The name is empty.
    #[error("{what} is empty")]
    Empty {
        /// The kind of name.
        what: &'static str,
    },
    /// Longer than allowed.
    #[error("{what} has {len} bytes, at most {max} are allowed")]
    TooLong {
        /// The kind of name.
        what: &'static str,
        /// Bytes given.
        len: usize,
        /// Bytes allowed.
        max: usize,
    },
    /// A character outside `a-z 0-9 -`, or a dash at an end.
    #[error("{what} must consist of a-z, 0-9 and inner dashes, to be valid in a certificate")]
    Malformed {
        /// The kind of name.
        what: &'static str,
    },
}

/// Prints the message, so that a `main` that returns this error shows readable text.
impl fmt::Debug for NameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
