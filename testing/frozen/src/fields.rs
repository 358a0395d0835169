//! Finds fields that have no sample. A round trip can't reveal a new field that is omitted while it is unset.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, VariantAccess, Visitor,
};
use serde_json::{Error, Value};

type Names = &'static [&'static str];

/// Whether a sample has each field, keyed by the field and all fields of its struct.
type Seen = RefCell<BTreeMap<(&'static str, Names), bool>>;

/// Asserts that every field of every struct and variant in `messages/NAME.jsonl` occurs in at least one sample.
///
/// Does not descend into untagged or internally tagged enums.
pub fn assert_fields_have_samples<T: DeserializeOwned>(name: &str) {
    let seen = Seen::default();
    for (place, line) in crate::messages::samples(name) {
        let value = serde_json::from_str(&line).unwrap();
        T::deserialize(Reader(&value, &seen)).unwrap_or_else(|error| panic!("cannot read {place}: {error}"));
    }
    let unsampled: Vec<_> = seen.take().into_iter().filter(|(_, seen)| !seen).map(|((field, _), _)| field).collect();
    assert!(
        unsampled.is_empty(),
        "the fields {unsampled:?} have no sample; add them to messages/{name}.jsonl of the level that introduces them"
    );
}

/// A deserializer for a JSON value that records which fields are requested.
#[derive(Clone, Copy)]
struct Reader<'a>(&'a Value, &'a Seen);

impl<'de> IntoDeserializer<'de, Error> for Reader<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Reader<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(items) => visitor.visit_seq(SeqDeserializer::new(items.iter().map(|it| Reader(it, self.1)))),
            Value::Object(entries) => {
                let entries = entries.iter().map(|(key, item)| (Key(key), Reader(item, self.1)));
                visitor.visit_map(MapDeserializer::new(entries))
            }
            other => other.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, fields: Names, visitor: V) -> Result<V::Value, Error> {
        for field in fields {
            *self.1.borrow_mut().entry((field, fields)).or_default() |= self.0.get(field).is_some();
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, name: &'static str, all: Names, visitor: V) -> Result<V::Value, Error> {
        match self.0.as_object().and_then(|entries| entries.iter().next()) {
            Some((variant, content)) => visitor.visit_enum(Variant(variant, Reader(content, self.1))),
            None => self.0.deserialize_enum(name, all, visitor),
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct
        map identifier ignored_any
    }
}

/// An object key, which JSON writes as a string even if it is a number.
struct Key<'a>(&'a str);

impl<'de> IntoDeserializer<'de, Error> for Key<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Key<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(self.0)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u64(serde_json::from_str(self.0)?)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: Names, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_enum(self.0.into_deserializer())
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }
}

/// A variant's name and content.
struct Variant<'a>(&'a str, Reader<'a>);

impl<'de> EnumAccess<'de> for Variant<'de> {
    type Error = Error;
    type Variant = Reader<'de>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Reader<'de>), Error> {
        seed.deserialize(self.0.into_deserializer()).map(|variant| (variant, self.1))
    }
}

impl<'de> VariantAccess<'de> for Reader<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", fields, visitor)
    }
}
