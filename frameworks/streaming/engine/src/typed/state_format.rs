//! The serde format of user state in snapshots. It is self-describing, so later versions of a type can read it. Unlike
//! JSON, it supports NaN and keys that are not strings.
//!
//! ```text
//! value: tag u8 · payload. The payload of each tag (other tags have none):
//!   UNSIGNED: varint                       NEGATIVE: varint of the complement     FLOAT: f64, little-endian
//!   TEXT, BYTES: length varint · bytes     SOME: value                            VARIANT: name as TEXT · value
//!   SEQUENCE: values · END                 MAP (also structs): alternating keys and values · END
//! ```

use std::fmt;

use serde::de::{self, DeserializeOwned, DeserializeSeed, IntoDeserializer, Visitor};
use serde::ser::{self, Serialize};

use crate::encoding::varint;

const END: u8 = 0;
const UNIT: u8 = 1;
const FALSE: u8 = 2;
const TRUE: u8 = 3;
const UNSIGNED: u8 = 4;
const NEGATIVE: u8 = 5;
const FLOAT: u8 = 6;
const TEXT: u8 = 7;
const BYTES: u8 = 8;
const NONE: u8 = 9;
const SOME: u8 = 10;
const SEQUENCE: u8 = 11;
const MAP: u8 = 12;
const VARIANT: u8 = 13;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct FormatError(String);

impl ser::Error for FormatError {
    fn custom<T: fmt::Display>(message: T) -> FormatError {
        FormatError(message.to_string())
    }
}

impl de::Error for FormatError {
    fn custom<T: fmt::Display>(message: T) -> FormatError {
        FormatError(message.to_string())
    }
}

pub(super) fn write<T: Serialize>(value: &T, bytes: &mut Vec<u8>) -> Result<(), FormatError> {
    value.serialize(&mut Writer(bytes))
}

/// Reads a value that must use all of the bytes.
pub(super) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FormatError> {
    let mut reader = Reader(bytes);
    let value = T::deserialize(&mut reader)?;
    if reader.0.is_empty() {
        Ok(value)
    } else {
        Err(FormatError(
            "the stored state has unexpected bytes after its value".to_owned(),
        ))
    }
}

struct Writer<'a>(&'a mut Vec<u8>);

impl Writer<'_> {
    fn length_prefixed(&mut self, tag: u8, bytes: &[u8]) {
        self.0.push(tag);
        varint::write(bytes.len() as u64, self.0);
        self.0.extend_from_slice(bytes);
    }

    fn variant(&mut self, name: &str) {
        self.0.push(VARIANT);
        self.length_prefixed(TEXT, name.as_bytes());
    }
}

type WriteResult = Result<(), FormatError>;

/// Serializes narrow numbers as their 64-bit type.
macro_rules! widen {
    ($($method:ident($narrow:ty) => $wide:ident;)*) => {
        $(fn $method(self, value: $narrow) -> WriteResult {
            self.$wide(value.into())
        })*
    };
}

impl<'w, 'a> ser::Serializer for &'w mut Writer<'a> {
    type Ok = ();
    type Error = FormatError;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_bool(self, value: bool) -> WriteResult {
        self.0.push(if value { TRUE } else { FALSE });
        Ok(())
    }

    widen! {
        serialize_i8(i8) => serialize_i64;
        serialize_i16(i16) => serialize_i64;
        serialize_i32(i32) => serialize_i64;
        serialize_u8(u8) => serialize_u64;
        serialize_u16(u16) => serialize_u64;
        serialize_u32(u32) => serialize_u64;
        serialize_f32(f32) => serialize_f64;
    }

    fn serialize_i64(self, value: i64) -> WriteResult {
        let negative = value < 0;
        self.0.push(if negative { NEGATIVE } else { UNSIGNED });
        varint::write(if negative { !value } else { value } as u64, self.0);
        Ok(())
    }

    fn serialize_u64(self, value: u64) -> WriteResult {
        self.0.push(UNSIGNED);
        varint::write(value, self.0);
        Ok(())
    }

    fn serialize_f64(self, value: f64) -> WriteResult {
        self.0.push(FLOAT);
        self.0.extend_from_slice(&value.to_le_bytes());
        Ok(())
    }

    fn serialize_char(self, value: char) -> WriteResult {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> WriteResult {
        self.length_prefixed(TEXT, value.as_bytes());
        Ok(())
    }

    fn serialize_bytes(self, value: &[u8]) -> WriteResult {
        self.length_prefixed(BYTES, value);
        Ok(())
    }

    fn serialize_none(self) -> WriteResult {
        self.0.push(NONE);
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> WriteResult {
        self.0.push(SOME);
        value.serialize(self)
    }

    fn serialize_unit(self) -> WriteResult {
        self.0.push(UNIT);
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> WriteResult {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> WriteResult {
        self.variant(variant);
        self.serialize_unit()
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> WriteResult {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> WriteResult {
        self.variant(variant);
        value.serialize(self)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, FormatError> {
        self.0.push(SEQUENCE);
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, FormatError> {
        self.serialize_seq(None)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, FormatError> {
        self.serialize_seq(None)
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, variant: &str, _: usize) -> Result<Self, FormatError> {
        self.variant(variant);
        self.serialize_seq(None)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, FormatError> {
        self.0.push(MAP);
        Ok(self)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, FormatError> {
        self.serialize_map(None)
    }

    fn serialize_struct_variant(self, _: &str, _: u32, variant: &str, _: usize) -> Result<Self, FormatError> {
        self.variant(variant);
        self.serialize_map(None)
    }
}

macro_rules! values {
    ($($trait_name:ident $add:ident;)*) => {
        $(impl ser::$trait_name for &mut Writer<'_> {
            type Ok = ();
            type Error = FormatError;

            fn $add<T: Serialize + ?Sized>(&mut self, value: &T) -> WriteResult {
                value.serialize(&mut **self)
            }

            fn end(self) -> WriteResult {
                self.0.push(END);
                Ok(())
            }
        })*
    };
}

values! {
    SerializeSeq serialize_element;
    SerializeTuple serialize_element;
    SerializeTupleStruct serialize_field;
    SerializeTupleVariant serialize_field;
}

impl ser::SerializeMap for &mut Writer<'_> {
    type Ok = ();
    type Error = FormatError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> WriteResult {
        key.serialize(&mut **self)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> WriteResult {
        value.serialize(&mut **self)
    }

    fn end(self) -> WriteResult {
        self.0.push(END);
        Ok(())
    }
}

macro_rules! fields {
    ($($trait_name:ident)*) => {
        $(impl ser::$trait_name for &mut Writer<'_> {
            type Ok = ();
            type Error = FormatError;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, key: &'static str, value: &T) -> WriteResult {
                self.length_prefixed(TEXT, key.as_bytes());
                value.serialize(&mut **self)
            }

            fn end(self) -> WriteResult {
                self.0.push(END);
                Ok(())
            }
        })*
    };
}

fields!(SerializeStruct SerializeStructVariant);

struct Reader<'a>(&'a [u8]);

fn truncated() -> FormatError {
    FormatError("the stored state is truncated".to_owned())
}

impl<'a> Reader<'a> {
    fn peek(&self) -> Result<u8, FormatError> {
        self.0.first().copied().ok_or_else(truncated)
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8], FormatError> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or_else(truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    fn varint(&mut self) -> Result<u64, FormatError> {
        varint::read(&mut self.0).ok_or_else(|| match self.0.len() < varint::BYTES_MAX {
            true => truncated(),
            false => FormatError("the stored state has an integer of more than 64 bits".to_owned()),
        })
    }

    fn length_prefixed(&mut self) -> Result<&'a [u8], FormatError> {
        let length = self.varint()?;
        self.take(usize::try_from(length).map_err(|_| truncated())?)
    }

    fn text(&mut self) -> Result<&'a str, FormatError> {
        std::str::from_utf8(self.length_prefixed()?).map_err(|error| FormatError(error.to_string()))
    }

    /// Fails if the visitor of a collection left elements unread.
    fn end<T>(&mut self, value: T) -> Result<T, FormatError> {
        match self.take(1)?[0] {
            END => Ok(value),
            _ => Err(FormatError(
                "the stored state has a sequence with more elements than its type expects".to_owned(),
            )),
        }
    }
}

impl<'de> de::Deserializer<'de> for &mut Reader<'de> {
    type Error = FormatError;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FormatError> {
        match self.take(1)?[0] {
            UNIT => visitor.visit_unit(),
            FALSE => visitor.visit_bool(false),
            TRUE => visitor.visit_bool(true),
            UNSIGNED => visitor.visit_u64(self.varint()?),
            NEGATIVE => visitor.visit_i64(!(self.varint()? as i64)),
            FLOAT => {
                let bytes = self.take(8)?.try_into().map_err(|_| truncated())?;
                visitor.visit_f64(f64::from_le_bytes(bytes))
            }
            TEXT => visitor.visit_borrowed_str(self.text()?),
            BYTES => visitor.visit_borrowed_bytes(self.length_prefixed()?),
            NONE => visitor.visit_none(),
            SOME => visitor.visit_some(self),
            SEQUENCE => {
                let value = visitor.visit_seq(Values(self))?;
                self.end(value)
            }
            MAP => {
                let value = visitor.visit_map(Values(self))?;
                self.end(value)
            }
            VARIANT => visitor.visit_enum(Variant(self)),
            tag => Err(FormatError(format!("the stored state has the unknown type tag {tag}"))),
        }
    }

    /// A later version of a type may have wrapped a field in an `Option`.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, FormatError> {
        match self.peek()? {
            NONE | SOME => self.deserialize_any(visitor),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, FormatError> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct enum identifier ignored_any
    }
}

/// The values of a sequence, or the keys and values of a map.
struct Values<'r, 'a>(&'r mut Reader<'a>);

impl<'de> de::SeqAccess<'de> for Values<'_, 'de> {
    type Error = FormatError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, FormatError> {
        match self.0.peek()? {
            END => Ok(None),
            _ => seed.deserialize(&mut *self.0).map(Some),
        }
    }
}

impl<'de> de::MapAccess<'de> for Values<'_, 'de> {
    type Error = FormatError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, FormatError> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, FormatError> {
        seed.deserialize(&mut *self.0)
    }
}

struct Variant<'r, 'a>(&'r mut Reader<'a>);

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = FormatError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), FormatError> {
        if self.0.take(1)?[0] != TEXT {
            return Err(FormatError(
                "the stored state has an enum variant without a name".to_owned(),
            ));
        }
        let name = self.0.text()?;
        let name: de::value::StrDeserializer<'_, FormatError> = name.into_deserializer();
        Ok((seed.deserialize(name)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = FormatError;

    fn unit_variant(self) -> Result<(), FormatError> {
        de::Deserialize::deserialize(self.0)
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, FormatError> {
        seed.deserialize(self.0)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, FormatError> {
        de::Deserializer::deserialize_any(self.0, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value, FormatError> {
        de::Deserializer::deserialize_any(self.0, visitor)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    enum Shape {
        Nothing,
        Number(i64),
        Two(u8, String),
        Named { at: Option<Option<i32>>, of: Vec<f32> },
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct Before {
        shape: Shape,
        counts: BTreeMap<(i32, String), u64>,
        gone: Vec<Shape>,
        sign: char,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct After {
        #[serde(default)]
        new: Option<String>,
        sign: Option<char>,
        shape: Shape,
    }

    fn shape() -> impl Strategy<Value = Shape> {
        prop_oneof![
            Just(Shape::Nothing),
            any::<i64>().prop_map(Shape::Number),
            (any::<u8>(), ".*").prop_map(|(number, text)| Shape::Two(number, text)),
            (any::<Option<Option<i32>>>(), prop::collection::vec(any::<f32>(), 0..4))
                .prop_map(|(at, of)| Shape::Named { at, of }),
        ]
    }

    proptest! {
        #[test]
        fn values_come_back_and_later_versions_of_a_type_read_them(
            (shape, gone) in (shape(), prop::collection::vec(shape(), 0..4)),
            counts in prop::collection::btree_map((any::<i32>(), ".*"), any::<u64>(), 0..4),
            sign: char,
        ) {
            let before = Before { shape, counts, gone, sign };
            let mut bytes = Vec::new();
            write(&before, &mut bytes).unwrap();
            prop_assert_eq!(&read::<Before>(&bytes).unwrap(), &before);
            let after = After { new: None, sign: Some(before.sign), shape: before.shape.clone() };
            prop_assert_eq!(read::<After>(&bytes).unwrap(), after);
            for length in 0..bytes.len() {
                prop_assert!(read::<Before>(&bytes[..length]).is_err());
            }
        }
    }

    #[test]
    fn nan_and_non_string_keys_round_trip() {
        let mut bytes = Vec::new();
        write(&(f64::INFINITY, f64::NAN), &mut bytes).unwrap();
        let (one, other): (f64, f64) = read(&bytes).unwrap();
        assert!(one == f64::INFINITY && other.is_nan());
    }
}
