//! Limits the nesting depth of the host's commands and questions.
//!
//! Serde recurses once for each level of a value, and bincode limits only bytes. With a recursive
//! type such as `struct List(Option<Box<List>>)`, each byte is another level, and a few kilobytes
//! overflow the stack. So [`Shallow`] puts a counter between the type and the decoder.
//!
//! It counts levels instead of measuring the stack, because all nodes must accept the same
//! commands, whatever their build.

use core::fmt;
use core::marker::PhantomData;

use quorate_core::wire::codec::{self, DecodeError};
use serde::de::{
    self, Deserialize, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};

/// How many structs, tuples, enums, collections and `Some`s may enclose each other.
pub(super) const DEPTH_MAX: u8 = 128;
const TOO_DEEP: &str = "nested too deeply";

/// A `T` that was decoded with at most [`DEPTH_MAX`] levels.
pub(super) struct Shallow<T>(pub(super) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Shallow<T> {
    #[inline]
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Shallow<T>, D::Error> {
        T::deserialize(Counted(from, DEPTH_MAX)).map(Shallow)
    }
}

/// Whether bytes fail as a [`Shallow<T>`] because of their depth. The codec drops serde's message,
/// and a decoding without the bound could overflow the stack, so this inspects the error from
/// inside a `Deserialize` implementation.
pub(super) fn is_too_deep<T: DeserializeOwned>(bytes: &[u8]) -> bool {
    struct TooDeep<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Deserialize<'de> for TooDeep<T> {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            match Shallow::<T>::deserialize(from) {
                Err(error) if error.to_string().contains(TOO_DEEP) => Ok(TooDeep(PhantomData)),
                Ok(_) | Err(_) => Err(de::Error::custom("not too deep")),
            }
        }
    }

    let decoded = codec::decode::<TooDeep<T>>(bytes);
    matches!(decoded, Ok(_) | Err(DecodeError::Trailing { .. }))
}

/// One of serde's decoders, visitors or accessors, and how many levels are left. It wraps each one
/// that it passes on, so the count follows the recursion.
struct Counted<T>(T, u8);

/// Forwards methods that visit a value without parts, which needs no count.
macro_rules! forward_flat {
    ($($method:ident)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
            self.0.$method(visitor)
        }
    )*};
}

/// Forwards methods that visit a value with parts.
macro_rules! forward_nested {
    ($($method:ident($($name:ident: $type:ty),*);)*) => {$(
        #[inline]
        fn $method<V>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Self::Error>
        where
            V: Visitor<'de>,
        {
            self.0.$method($($name,)* Counted(visitor, self.1))
        }
    )*};
}

/// Forwards methods of a visitor that go one level down.
macro_rules! descend {
    ($($method:ident($parts:ident);)*) => {$(
        #[inline]
        fn $method<P: $parts<'de>>(self, parts: P) -> Result<Self::Value, P::Error> {
            match self.1.checked_sub(1) {
                Some(left) => self.0.$method(Counted(parts, left)),
                None => Err(de::Error::custom(TOO_DEEP)),
            }
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Counted<D> {
    type Error = D::Error;

    // bincode refuses the last three.
    forward_flat! {
        deserialize_bool deserialize_char deserialize_unit deserialize_f32 deserialize_f64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
        deserialize_any deserialize_identifier deserialize_ignored_any
    }

    forward_nested! {
        deserialize_option();
        deserialize_seq();
        deserialize_map();
        deserialize_tuple(len: usize);
        deserialize_unit_struct(name: &'static str);
        deserialize_newtype_struct(name: &'static str);
        deserialize_tuple_struct(name: &'static str, len: usize);
        deserialize_struct(name: &'static str, fields: &'static [&'static str]);
        deserialize_enum(name: &'static str, variants: &'static [&'static str]);
    }

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Counted<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    fn visit_none<E: de::Error>(self) -> Result<V::Value, E> {
        self.0.visit_none()
    }

    fn visit_unit<E: de::Error>(self) -> Result<V::Value, E> {
        self.0.visit_unit()
    }

    descend! {
        visit_some(Deserializer);
        visit_newtype_struct(Deserializer);
        visit_seq(SeqAccess);
        visit_map(MapAccess);
        visit_enum(EnumAccess);
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Counted<S> {
    type Value = S::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(Counted(from, self.1))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Counted<A> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        self.0.next_element_seed(Counted(seed, self.1))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Counted<A> {
    type Error = A::Error;

    #[inline]
    fn next_key_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        self.0.next_key_seed(Counted(seed, self.1))
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(Counted(seed, self.1))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: EnumAccess<'de>> EnumAccess<'de> for Counted<A> {
    type Error = A::Error;
    type Variant = Counted<A::Variant>;

    #[inline]
    fn variant_seed<S>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        let (tag, variant) = self.0.variant_seed(seed)?;
        Ok((tag, Counted(variant, self.1)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Counted<A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.0.unit_variant()
    }

    #[inline]
    fn newtype_variant_seed<S>(self, seed: S) -> Result<S::Value, A::Error>
    where
        S: DeserializeSeed<'de>,
    {
        self.0.newtype_variant_seed(Counted(seed, self.1))
    }

    forward_nested! {
        tuple_variant(len: usize);
        struct_variant(fields: &'static [&'static str]);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_core::wire::codec;
    use serde::{Deserialize, Serialize};

    use super::{DEPTH_MAX, Shallow};

    #[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    enum Tree {
        Leaf((), bool, char, i128, String, Option<u8>),
        Newtype(Box<Tree>),
        Tuple(u8, Box<Tree>),
        Struct { next: Box<Tree> },
        Optional(Option<Box<Tree>>),
        List(Vec<Tree>),
        Keys(BTreeMap<Tree, u8>),
        Values(BTreeMap<u8, Tree>),
    }

    #[test]
    fn every_kind_of_nesting_counts_towards_the_limit() {
        type Wrap = fn(Tree) -> Tree;
        let kinds: [(Wrap, u8); 7] = [
            (|it| Tree::Newtype(it.into()), 1),
            (|it| Tree::Tuple(7, it.into()), 2),
            (|it| Tree::Struct { next: it.into() }, 2),
            (|it| Tree::Optional(Some(it.into())), 2),
            (|it| Tree::List(vec![it]), 2),
            (|it| Tree::Keys([(it, 7)].into()), 2),
            (|it| Tree::Values([(7, it)].into()), 2),
        ];
        let read = |tree: &Tree| {
            let bytes = codec::to_vec(tree);
            codec::decode(&bytes).ok().map(|Shallow::<Tree>(it)| it)
        };
        for (wrap, levels) in kinds {
            // The leaf has two levels: the enum and its fields.
            let leaf = Tree::Leaf((), true, 'x', -1, "text".into(), None);
            let deepest = (0..(DEPTH_MAX - 2) / levels).fold(leaf, |tree, _| wrap(tree));
            assert_eq!(read(&deepest).as_ref(), Some(&deepest));
            assert_eq!(read(&wrap(deepest)), None);
        }
    }
}
