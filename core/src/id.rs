//! Identifiers and names. Each is a newtype, so that a term cannot be mistaken for an index.

use alloc::sync::Arc;
use core::fmt;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::NameError;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// The next number; saturates, so a counter at its maximum never wraps to a small one.
            #[must_use]
            pub const fn next(self) -> Self {
                $name(self.0.saturating_add(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

number!(
    /// A node of the cluster, stable over restarts; carried in its certificate. Shown as `n3`.
    NodeId,
    "n"
);
number!(
    /// A Raft term (Raft thesis §3.3).
    Term,
    ""
);
number!(
    /// A position in the control log; the first entry is 1, 0 means "before the log".
    LogIndex,
    ""
);
number!(
    /// A fencing epoch: the log index of a role's grant, so it is unique and only grows. After a
    /// disaster recovery the [`Generation`] is added, so that it also exceeds all lost epochs.
    Epoch,
    "e"
);
number!(
    /// Distinguishes clusters that were bootstrapped under the same name. The first leader draws it
    /// at random and writes it into the first entry of the log.
    BootstrapId,
    "b"
);
number!(
    /// Which generation of its cluster a log belongs to: 0 after the bootstrap. Each recovery from
    /// a lost majority or from a backup begins another one, numbered by the time in microseconds
    /// since 1970. Nodes of different generations refuse each other.
    Generation,
    "g"
);
number!(
    /// A log sequence number: a position in a node's stream of durable records.
    Lsn,
    ""
);
number!(
    /// Correlates a command with its answer; chosen by the driver, unique per process.
    Ticket,
    "t"
);
number!(
    /// One connection, chosen by the driver, never reused within a process.
    LinkId,
    "l"
);
number!(
    /// A client that retries commands, each of which takes effect once.
    ClientId,
    "c"
);
number!(
    /// A client's request; grows by at least one with each new request.
    RequestId,
    "r"
);

/// The tickets of the node's own requests. Drivers count theirs from 1.
impl Ticket {
    /// A node that has lost its log proposes its own demotion.
    pub(crate) const REBUILD: Ticket = Ticket(u64::MAX);
    /// A node announces or renews the lease of its roles.
    pub(crate) const LEASE: Ticket = Ticket(u64::MAX - 1);
}

/// The incarnation of a member (SWIM §4.2).
///
/// The high 40 bits hold the number of the boot (made durable before the node sends anything), the
/// low 24 bits count refutations within that boot. So one durable write per start is enough: the
/// incarnation of the next boot is above all refutations of this one.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Incarnation(pub u64);

/// The highest boot number that is derived from the wall clock: the year 2144, in units of 10 ms
/// since 1970.
pub const CLOCK_BOOT_MAX: u64 = 1 << 39;

impl Incarnation {
    const REFUTATION_BITS: u32 = 24;

    /// The first incarnation of the `boot`-th start.
    #[must_use]
    pub const fn of_boot(boot: u64) -> Incarnation {
        let max = u64::MAX >> Self::REFUTATION_BITS;
        Incarnation((if boot > max { max } else { boot }) << Self::REFUTATION_BITS)
    }

    /// The boot number, which grows with each start of the process.
    #[must_use]
    pub const fn boot(self) -> u64 {
        self.0 >> Self::REFUTATION_BITS
    }

    /// How often this boot has refuted a suspicion.
    #[must_use]
    pub const fn refutations(self) -> u64 {
        self.0 & ((1 << Self::REFUTATION_BITS) - 1)
    }

    /// The incarnation that overrides `accusation` as well as `self`; saturates.
    #[must_use]
    pub fn above(self, accusation: Incarnation) -> Incarnation {
        Incarnation(self.0.max(accusation.0).saturating_add(1))
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.boot(), self.refutations())
    }
}

/// One boot of one node: the identity of a member. A restarted process is another peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Peer {
    /// The id in its certificate, the same for all its boots.
    pub node: NodeId,
    /// The boot number, which grows with each start of its process.
    pub boot: u64,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.node, self.boot)
    }
}

/// A checked text. Its clones share the bytes, which keeps commands and events small.
macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $what:literal, $max:literal) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Longest name, in bytes.
            pub const MAX_LEN: usize = $max;
            const WHAT: &'static str = $what;

            /// Checks and wraps a name: 1 to [`Self::MAX_LEN`] of `a-z 0-9 -`, with no dash at
            /// either end, so that it is a valid DNS label in a certificate and never carries
            /// control characters into a log.
            ///
            /// # Errors
            /// [`NameError`] says which rule the text breaks.
            pub fn new(text: &str) -> Result<$name, NameError> {
                check_name(Self::WHAT, text, $max)?;
                Ok($name(text.into()))
            }

            /// The text.
            #[inline]
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                self.as_str()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<$name, D::Error> {
                struct Name;

                impl Visitor<'_> for Name {
                    type Value = $name;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        write!(f, "a {}", $what)
                    }

                    fn visit_str<E: de::Error>(self, text: &str) -> Result<$name, E> {
                        $name::new(text).map_err(E::custom)
                    }
                }

                deserializer.deserialize_str(Name)
            }
        }
    };
}

name!(
    /// The cluster's name: checked in the certificate and in every connection, so that two clusters
    /// never merge.
    ClusterId,
    "cluster id",
    32
);
name!(
    /// A role that one node at a time may hold, such as `primary`. Unlike other names, a role name
    /// may contain inner slashes, as in `orders/primary`.
    RoleName,
    "role",
    63
);
name!(
    /// A state machine of the host, such as `catalog`.
    MachineName,
    "name of a state machine",
    31
);
name!(
    /// A failure domain, such as a rack or an availability zone.
    Zone,
    "zone",
    63
);
name!(
    /// The name of an operator or a client in its certificate, such as `anna`.
    HolderName,
    "name of an operator or client",
    48
);

fn check_name(what: &'static str, text: &str, max: usize) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(NameError::Empty { what });
    }
    if text.len() > max {
        let len = text.len();
        return Err(NameError::TooLong { what, len, max });
    }
    let is_separator = |c| c == '-' || c == '/' && what == RoleName::WHAT;
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || is_separator(c);
    let has_outer_separator = text.starts_with(is_separator) || text.ends_with(is_separator);
    if has_outer_separator || !text.chars().all(is_allowed) {
        return Err(NameError::Malformed { what });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_boot_is_above_every_refutation_of_the_last() {
        let first = Incarnation::of_boot(1);
        let refuted = first.above(first).above(first);
        assert_eq!((refuted.boot(), refuted.refutations()), (1, 2));
        let thrice = refuted.above(refuted).above(Incarnation(refuted.0 + 5));
        assert!(thrice > refuted && Incarnation::of_boot(2) > thrice);
        assert_eq!(Incarnation(u64::MAX).above(first), Incarnation(u64::MAX));
        assert_eq!(Incarnation::of_boot(u64::MAX).refutations(), 0);
    }

    #[test]
    fn names_are_valid_dns_labels() {
        assert!(ClusterId::new("prod-a").is_ok() && RoleName::new("7").is_ok());
        assert_eq!(Zone::new(""), Err(NameError::Empty { what: "zone" }));
        assert_eq!(
            RoleName::new("-a"),
            Err(NameError::Malformed { what: "role" })
        );
        assert_eq!(
            RoleName::new("a\u{1b}[0m"),
            Err(NameError::Malformed { what: "role" })
        );
        let long = "x".repeat(33);
        assert_eq!(
            ClusterId::new(&long),
            Err(NameError::TooLong {
                what: "cluster id",
                len: 33,
                max: 32
            })
        );
    }
}
