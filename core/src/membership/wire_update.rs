//! The encoding of an [`Update`]. Its fields follow in order, but three are packed: whether the
//! node is a witness, its zone, and which feature levels its build knows.
//!
//! One byte, then the name of the zone if there is one, then the oldest and the newest level unless
//! both are the first. The byte holds three flags. That makes an update a byte shorter than a
//! derived encoding, or three for a node that knows only the first level.

use core::fmt;

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::message::Update;
use crate::level::LevelRange;

const HAS_ZONE: u8 = 1;
const IS_WITNESS: u8 = 2;
const HAS_LEVELS: u8 = 4;

impl Serialize for Update {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let levels = Some(self.levels).filter(|levels| *levels != LevelRange::FIRST);
        let bit = |is_set, bit| if is_set { bit } else { 0 };
        let flags = bit(self.zone.is_some(), HAS_ZONE)
            | bit(self.is_witness, IS_WITNESS)
            | bit(levels.is_some(), HAS_LEVELS);
        let fields = 3 + usize::from(self.zone.is_some()) + usize::from(levels.is_some());
        let mut tuple = serializer.serialize_tuple(fields)?;
        tuple.serialize_element(&(self.node, self.incarnation, self.state, &self.address))?;
        tuple.serialize_element(&flags)?;
        if let Some(zone) = &self.zone {
            tuple.serialize_element(zone)?;
        }
        if let Some(levels) = levels {
            tuple.serialize_element(&levels)?;
        }
        tuple.serialize_element(&self.evidence)?;
        tuple.end()
    }
}

impl<'de> Deserialize<'de> for Update {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Update, D::Error> {
        deserializer.deserialize_tuple(5, UpdateVisitor)
    }
}

struct UpdateVisitor;

impl<'de> Visitor<'de> for UpdateVisitor {
    type Value = Update;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an update about a member")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Update, A::Error> {
        let ended = || A::Error::invalid_length(0, &self);
        let (node, incarnation, state, address) = fields.next_element()?.ok_or_else(ended)?;
        let flags: u8 = fields.next_element()?.ok_or_else(ended)?;
        if flags > HAS_ZONE | IS_WITNESS | HAS_LEVELS {
            return Err(A::Error::custom("an unknown kind of member"));
        }
        let zone = match flags & HAS_ZONE {
            0 => None,
            _ => Some(fields.next_element()?.ok_or_else(ended)?),
        };
        let levels = match flags & HAS_LEVELS {
            0 => LevelRange::FIRST,
            _ => fields.next_element()?.ok_or_else(ended)?,
        };
        Ok(Update {
            node,
            incarnation,
            state,
            address,
            zone,
            is_witness: flags & IS_WITNESS != 0,
            levels,
            evidence: fields.next_element()?.ok_or_else(ended)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;
    use core::net::SocketAddr;

    use super::*;
    use crate::id::{Incarnation, NodeId, Zone};
    use crate::membership::{Evidence, State};
    use crate::wire::codec;

    type Head = (NodeId, Incarnation, State, SocketAddr);

    fn bytes(value: impl Serialize) -> Vec<u8> {
        let mut bytes = Vec::new();
        codec::encode(&value, &mut bytes);
        bytes
    }

    #[test]
    fn ordinary_update_has_the_bytes_of_an_optional_zone() {
        let address = "10.0.0.1:7000".parse().unwrap();
        let head: Head = (NodeId(1), Incarnation(2), State::Alive, address);
        for zone in [None, Some(Zone::new("eu-1a").unwrap())] {
            let derived = bytes((head, &zone, None::<Evidence>));
            let mut update: Update = codec::decode(&derived).unwrap();
            assert_eq!(
                (&update.zone, update.is_witness, update.levels),
                (&zone, false, LevelRange::FIRST)
            );
            assert_eq!(bytes(&update), derived);
            for attributes in [
                (true, LevelRange::FIRST),
                (false, LevelRange::OURS),
                (true, LevelRange::OURS),
            ] {
                (update.is_witness, update.levels) = attributes;
                let sent = bytes(&update);
                assert!(codec::decode::<(Head, Option<Zone>, Option<Evidence>)>(&sent).is_err());
                assert_eq!(codec::decode::<Update>(&sent).unwrap(), update);
            }
        }
        for flags in [HAS_LEVELS, 8] {
            assert!(codec::decode::<Update>(&bytes((head, flags, None::<Evidence>))).is_err());
        }
    }
}
