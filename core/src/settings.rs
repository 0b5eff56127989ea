//! Settings, each declared once: what it is for, its value in each preset, and its bounds.
//!
//! ```text
//! settings! {
//!     /// Settings of consensus.
//!     pub struct Config in "raft" {
//!         /// Time between two heartbeats of the leader.
//!         heartbeat_interval: Duration = ms(50), wan ms(250); ms(1) => ms(60_000);
//!     }
//! }
//! ```
//!
//! declares the key `raft.heartbeat_interval`. It is 50 ms in the presets `lan` and `local`, 250 ms
//! in `wan`, and a configuration with less than 1 ms or more than a minute is rejected. The struct,
//! its presets, the check and the row in `docs/configuration.md` follow from these two lines. How
//! settings relate to each other is checked in `node::config`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::time::Duration;

/// The upper bound of `control.forward_interval`. `raft` needs it too, and cannot import `control`.
pub(crate) const FORWARD_INTERVAL_MAX: Duration = secs(60);

/// One problem of a configuration: which key, what is wrong, what to change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The key, such as `raft.election_timeout_min`.
    pub key: &'static str,
    /// What is wrong and what to change.
    pub what: String,
}

/// The problems found so far, so that all of them are reported together.
#[derive(Default)]
pub(crate) struct Problems(pub(crate) Vec<Problem>);

impl Problems {
    pub(crate) fn unless(&mut self, holds: bool, key: &'static str, what: impl FnOnce() -> String) {
        if !holds {
            self.0.push(Problem { key, what: what() });
        }
    }

    pub(crate) fn within<T: PartialOrd + Debug>(
        &mut self,
        key: &'static str,
        value: &T,
        min: &T,
        max: &T,
    ) {
        self.unless((min..=max).contains(&value), key, || {
            format!("{value:?} is outside {min:?} to {max:?}")
        });
    }
}

/// One key, for the reference page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    /// Its name in the configuration file.
    pub name: &'static str,
    /// What it is for.
    pub about: String,
    /// Its value in the presets `lan`, `wan` and `local`.
    pub presets: [String; 3],
    /// The least and the greatest value it may have.
    pub bounds: [String; 2],
}

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

macro_rules! settings {
    (
        $(#[$attribute:meta])*
        pub struct $Config:ident in $section:literal {
            $(
                $(#[doc = $about:literal])+
                $key:ident: $Type:ty = $lan:expr $(, wan $wan:expr)? $(, local $local:expr)?;
                    $min:expr => $max:expr;
            )+
            $(
                table $table:ident: $Table:ty = $table_about:literal;
            )*
        }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct $Config {
            $(
                $(#[doc = $about])+
                pub $key: $Type,
            )+
            $(
                #[doc = $table_about]
                pub $table: $Table,
            )*
        }

        impl $Config {
            /// The preset for one data centre.
            pub const LAN: $Config = $Config {
                $($key: $lan,)+
                $($table: <$Table>::LAN,)*
            };

            /// The preset for links with tens of milliseconds.
            pub const WAN: $Config = $Config {
                $($key: $crate::settings::last!($lan $(, $wan)?),)+
                $($table: <$Table>::WAN,)*
            };

            /// The preset for several nodes on one machine.
            pub const LOCAL: $Config = $Config {
                $($key: $crate::settings::last!($lan $(, $local)?),)+
                $($table: <$Table>::LOCAL,)*
            };

            /// Reports each key that is outside its bounds.
            pub(crate) fn check(&self, problems: &mut $crate::settings::Problems) {
                $(problems.within(
                    concat!($section, ".", stringify!($key)),
                    &self.$key,
                    &$min,
                    &$max,
                );)+
                $(self.$table.check(problems);)*
            }

            /// Every key, in the order of its declaration.
            pub(crate) fn keys() -> alloc::vec::Vec<$crate::settings::Key> {
                use alloc::format;
                let (lan, wan, local) = ($Config::LAN, $Config::WAN, $Config::LOCAL);
                let min = $Config { $($key: $min,)+ $($table: <$Table>::LAN,)* };
                let max = $Config { $($key: $max,)+ $($table: <$Table>::LAN,)* };
                #[allow(unused_mut)]
                let mut keys = alloc::vec![$($crate::settings::Key {
                    name: concat!($section, ".", stringify!($key)),
                    about: concat!($($about),+).trim().into(),
                    presets: [&lan, &wan, &local].map(|it| format!("{:?}", it.$key)),
                    bounds: [&min, &max].map(|it| format!("{:?}", it.$key)),
                },)+];
                $(keys.extend(<$Table>::keys());)*
                keys
            }
        }
    };
}

/// The last of one or two values: the preset's own value if it has one, or else that of `lan`.
macro_rules! last {
    ($first:expr) => {
        $first
    };
    ($first:expr, $second:expr) => {
        $second
    };
}

pub(crate) use {last, settings};
