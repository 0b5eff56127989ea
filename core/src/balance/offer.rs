//! The offer that a node advertises to routers: its capacity, its data centre and its tables.
//! Gossip carries it under [`OFFER_KEY`].
//!
//! A table belongs to a role, and the holder of the role owns the table. Example: n1, n2 and n3
//! each offer `orders` under the role `primary`. The control log grants `primary` to
//! n2: writes to `orders` go to n2 under the epoch of that grant, reads to n1 and n3. When n3 gets
//! the role, the writes follow it without any change to the offers.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::gossip::{StateRefused, VALUE_BYTES_MAX};
use crate::id::{RoleName, Zone};
use crate::payload::Payload;
use crate::wire::codec;

/// The key of a node's own state that holds its [`Offer`].
pub const OFFER_KEY: &str = "quorate/offer";
/// The capacity of a node that has not set one.
pub const CAPACITY_DEFAULT: u16 = 100;
/// The largest capacity.
pub const CAPACITY_MAX: u16 = 1000;

/// What a node offers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Offer {
    /// Its share of the requests, relative to a node that offers 100.
    pub capacity: u16,
    /// Its data centre.
    pub datacenter: Option<Zone>,
    /// It wants no further requests, except under roles that it still holds.
    pub is_draining: bool,
    /// The tables it has, each with the role whose holder owns it. A table without a role is
    /// read-only. A name that ends in `*` matches all tables with that prefix.
    pub tables: BTreeMap<String, Option<RoleName>>,
}

impl Default for Offer {
    fn default() -> Offer {
        Offer {
            capacity: CAPACITY_DEFAULT,
            datacenter: None,
            is_draining: false,
            tables: BTreeMap::new(),
        }
    }
}

/// A change of what this node offers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// Its share of the requests, relative to a node that offers 100: from 1 to [`CAPACITY_MAX`].
    Capacity(u16),
    /// Whether it wants no further requests.
    Draining(bool),
    /// Replaces the tables that it offers under a role.
    Tables {
        /// The role whose holder owns them.
        role: Option<RoleName>,
        /// The table names, as they appear in statements.
        names: Vec<String>,
    },
}

impl Offer {
    /// The role that owns a table, if the node has the table. The longest matching name wins.
    #[must_use]
    pub fn find(&self, table: &str) -> Option<Option<&RoleName>> {
        lookup(&self.tables, table).map(Option::as_ref)
    }

    pub(crate) fn apply(&mut self, change: Change) {
        match change {
            Change::Capacity(capacity) => self.capacity = capacity.clamp(1, CAPACITY_MAX),
            Change::Draining(is_draining) => self.is_draining = is_draining,
            Change::Tables { role, names } => {
                self.tables.retain(|_, owner| *owner != role);
                let added = names.into_iter().map(|name| (name, role.clone()));
                self.tables.extend(added);
            }
        }
    }

    /// The bytes that gossip carries.
    pub(crate) fn encode(&self) -> Result<Payload, StateRefused> {
        let bytes = codec::to_vec(self);
        match bytes.len() {
            len if len > VALUE_BYTES_MAX => Err(StateRefused::Value { len }),
            _ => Ok(Payload::from(bytes)),
        }
    }

    /// Bytes that cannot be decoded yield the default offer.
    pub(crate) fn decode(bytes: &[u8]) -> Offer {
        if bytes.len() > VALUE_BYTES_MAX {
            return Offer::default();
        }
        let mut offer: Offer = codec::decode(bytes).unwrap_or_default();
        offer.capacity = offer.capacity.clamp(1, CAPACITY_MAX);
        offer
    }
}

/// The entry of `names` for a table: under its own name, or else under the longest `prefix*` of it.
pub(super) fn lookup<'a, T>(names: &'a BTreeMap<String, T>, table: &str) -> Option<&'a T> {
    names.get(table).or_else(|| {
        let fitting = names.iter().filter(|(name, _)| is_prefix(name, table));
        fitting.max_by_key(|(name, _)| name.len()).map(|it| it.1)
    })
}

/// Whether `name` ends in `*` and `table` begins with the rest.
pub(super) fn is_prefix(name: &str, table: &str) -> bool {
    let prefix = name.strip_suffix('*');
    prefix.is_some_and(|prefix| table.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;
    use core::assert_matches;

    use super::*;

    #[test]
    fn longest_matching_name_decides_the_role_of_a_table() {
        let role = |name| RoleName::new(name).unwrap();
        let mut offer = Offer::default();
        for (role, names) in [
            (Some(role("all")), vec!["*"]),
            (Some(role("shop")), vec!["shop.*", "shop.orders"]),
            (None, vec!["shop.countries"]),
        ] {
            let names = names.into_iter().map(str::to_string).collect();
            offer.apply(Change::Tables { role, names });
        }
        assert_eq!(offer.find("users"), Some(Some(&role("all"))));
        assert_eq!(offer.find("shop.items"), Some(Some(&role("shop"))));
        assert_eq!(offer.find("shop.countries"), Some(None));
        offer.apply(Change::Tables {
            role: Some(role("all")),
            names: Vec::new(),
        });
        assert_eq!(offer.find("users"), None);
        assert_eq!(Offer::decode(&offer.encode().unwrap()), offer);
        assert_eq!(Offer::decode(b"?"), Offer::default());
        let tables = [("t".repeat(VALUE_BYTES_MAX), None)].into();
        let too_long = codec::to_vec(&Offer { tables, ..offer });
        assert_eq!(Offer::decode(&too_long), Offer::default());
    }

    #[test]
    fn offer_that_gossip_cannot_carry_is_refused() {
        let mut offer = Offer::default();
        let names = (0..500)
            .map(|number| alloc::format!("table_{number}"))
            .collect();
        offer.apply(Change::Tables { role: None, names });
        let refused = offer.encode();
        assert_matches!(refused, Err(StateRefused::Value { .. }));
    }
}
