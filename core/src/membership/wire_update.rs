//! The encoding of what a node announces about itself: whether it is a witness, its zone, and which
//! feature levels its build knows.
//!
//! One byte, then the name of the zone if there is one, then the oldest and the newest level unless
//! both are the first. The byte holds three flags. That makes an update a byte shorter than a
//! derived encoding, or three for a node that knows only the first level.

use core::fmt;
use core::net::SocketAddr;

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::{SerializeStruct, SerializeTuple};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::message::{Evidence, State, Update};
use crate::id::{Incarnation, NodeId, Zone};
use crate::level::LevelRange;

const HAS_ZONE: u8 = 1;
const IS_WITNESS: u8 = 2;
const HAS_LEVELS: u8 = 4;

/// What a node announces about itself. It borrows the zone for writing and owns it after reading.
struct Attributes<Z = Zone> {
    zone: Option<Z>,
    is_witness: bool,
    levels: LevelRange,
}

impl Serialize for Attributes<&Zone> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let levels = Some(self.levels).filter(|levels| *levels != LevelRange::FIRST);
        let bit = |is_set, bit| if is_set { bit } else { 0 };
        let kind = bit(self.zone.is_some(), HAS_ZONE)
            | bit(self.is_witness, IS_WITNESS)
            | bit(levels.is_some(), HAS_LEVELS);
        let fields = 1 + usize::from(self.zone.is_some()) + usize::from(levels.is_some());
        let mut tuple = serializer.serialize_tuple(fields)?;
        tuple.serialize_element(&kind)?;
        if let Some(zone) = self.zone {
            tuple.serialize_element(zone)?;
        }
        if let Some(levels) = levels {
            tuple.serialize_element(&levels)?;
        }
        tuple.end()
    }
}

impl Serialize for Update {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let attributes = Attributes {
            zone: self.zone.as_ref(),
            is_witness: self.is_witness,
            levels: self.levels,
        };
        let mut fields = serializer.serialize_struct("Update", 6)?;
        fields.serialize_field("node", &self.node)?;
        fields.serialize_field("incarnation", &self.incarnation)?;
        fields.serialize_field("state", &self.state)?;
        fields.serialize_field("address", &self.address)?;
        fields.serialize_field("attributes", &attributes)?;
        fields.serialize_field("evidence", &self.evidence)?;
        fields.end()
    }
}

impl<'de> Deserialize<'de> for Attributes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Attributes, D::Error> {
        deserializer.deserialize_tuple(3, AttributesVisitor)
    }
}

struct AttributesVisitor;

impl<'de> Visitor<'de> for AttributesVisitor {
    type Value = Attributes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a byte of at most 7, a zone and levels if it says so")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut bytes: A) -> Result<Attributes, A::Error> {
        let ended = || A::Error::invalid_length(0, &AttributesVisitor);
        let kind: u8 = bytes.next_element()?.ok_or_else(ended)?;
        if kind > HAS_ZONE | IS_WITNESS | HAS_LEVELS {
            return Err(A::Error::custom("an unknown kind of member"));
        }
        let zone = match kind & HAS_ZONE {
            0 => None,
            _ => Some(bytes.next_element()?.ok_or_else(ended)?),
        };
        let levels = match kind & HAS_LEVELS {
            0 => LevelRange::FIRST,
            _ => bytes.next_element()?.ok_or_else(ended)?,
        };
        let is_witness = kind & IS_WITNESS != 0;
        Ok(Attributes {
            zone,
            is_witness,
            levels,
        })
    }
}

/// An update as it is read.
#[derive(Deserialize)]
pub(super) struct WireUpdate {
    node: NodeId,
    incarnation: Incarnation,
    state: State,
    address: SocketAddr,
    attributes: Attributes,
    evidence: Option<Evidence>,
}

impl From<WireUpdate> for Update {
    fn from(received: WireUpdate) -> Update {
        Update {
            node: received.node,
            incarnation: received.incarnation,
            state: received.state,
            address: received.address,
            zone: received.attributes.zone,
            is_witness: received.attributes.is_witness,
            levels: received.attributes.levels,
            evidence: received.evidence,
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::wire::codec;

    #[test]
    fn ordinary_update_has_the_bytes_of_an_optional_zone() {
        let zone = Zone::new("eu-1a").unwrap();
        for zone in [None, Some(zone)] {
            let bytes = |is_witness, levels| {
                let zone = zone.as_ref();
                let mut bytes = Vec::new();
                let attributes = Attributes {
                    zone,
                    is_witness,
                    levels,
                };
                codec::encode(&attributes, &mut bytes);
                bytes
            };
            let mut before = Vec::new();
            codec::encode(&zone, &mut before);
            assert_eq!(bytes(false, LevelRange::FIRST), before);
            for (is_witness, levels) in [
                (true, LevelRange::FIRST),
                (false, LevelRange::OURS),
                (true, LevelRange::OURS),
            ] {
                let received = bytes(is_witness, levels);
                assert!(codec::decode::<Option<Zone>>(&received).is_err());
                let attributes: Attributes = codec::decode(&received).unwrap();
                assert_eq!(
                    (attributes.zone, attributes.is_witness, attributes.levels),
                    (zone.clone(), is_witness, levels)
                );
            }
        }
        assert!(codec::decode::<Attributes>(&[4]).is_err());
        assert!(codec::decode::<Attributes>(&[8]).is_err());
    }
}
