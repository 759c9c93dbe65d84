//! Decodes rkv's own messages and files, which `rmp_serde` encodes as MessagePack.
//!
//! The deserializer of `rmp_serde` compiles a complete parser for every struct, variant and set of
//! field names, in every crate that decodes them. Here the parser is not generic (`reader`), and a
//! type is offered only the forms that it can have. The generic methods are `#[inline(never)]`,
//! which lets a crate reuse the instances in its dependencies.
//!
//! Extension types are rejected. The types of applications, which may use them, are decoded by
//! `rmp_serde`.

mod reader;
#[cfg(test)]
mod tests;

use rmp_serde::decode;
use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, Unexpected, Visitor};

use reader::{Error, Identifier, Reader, Token};

/// Decodes the value at the start of `bytes`, and ignores what follows it.
pub fn from_slice<'de, T: Deserialize<'de>>(mut bytes: &'de [u8]) -> Result<T, decode::Error> {
    take(&mut bytes)
}

/// Decodes the value at the start of `bytes`, and advances `bytes` past it.
pub fn take<'de, T: Deserialize<'de>>(bytes: &mut &'de [u8]) -> Result<T, decode::Error> {
    let mut reader = Reader::new(bytes);
    let value = T::deserialize(&mut reader);
    *bytes = reader.rest();
    value.map_err(Error::into_inner)
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    #[inline(never)]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.token()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::Float(value) => visitor.visit_f64(value),
            Token::Str(bytes) => match str::from_utf8(bytes) {
                Ok(text) => visitor.visit_borrowed_str(text),
                Err(_) => visitor.visit_borrowed_bytes(bytes),
            },
            Token::Bin(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Array(len) => Items::visit(self, len, |items| visitor.visit_seq(items)),
            Token::Map(len) => Items::visit(self, len, |items| visitor.visit_map(items)),
        }
    }

    serde::forward_to_deserialize_any! {
        bool u8 u16 u32 u64 i8 i16 i32 i64 f32 f64 char str string bytes byte_buf unit ignored_any
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u128(self.wide_integer()?.cast_unsigned())
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_i128(self.wide_integer()?)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.identifier()? {
            Identifier::Name(name) => visitor.visit_borrowed_str(name),
            Identifier::Index(index) => visitor.visit_u64(index),
        }
    }

    #[inline(never)]
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.skip_nil() {
            true => visitor.visit_none(),
            false => visitor.visit_some(self),
        }
    }

    #[inline(never)]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let len = self.sequence_len(&visitor)?;
        Items::visit(self, len, |items| visitor.visit_seq(items))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    #[inline(never)]
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.token()? {
            Token::Map(len) => Items::visit(self, len, |items| visitor.visit_map(items)),
            other => Err(other.mismatch(&visitor)),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.token()? {
            Token::Nil | Token::Array(0) => visitor.visit_unit(),
            other => Err(other.mismatch(&visitor)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    #[inline(never)]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (len, is_named) = self.struct_header(&visitor)?;
        Items::visit(self, len, |items| match is_named {
            true => visitor.visit_map(items),
            false => visitor.visit_seq(items),
        })
    }

    #[inline(never)]
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let has_content = self.variant_header()?;
        visitor.visit_enum(Variant {
            reader: self,
            has_content,
        })
    }
}

/// The unread elements of an array, or entries of a map.
struct Items<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: u32,
}

impl<'a, 'de> Items<'a, 'de> {
    /// Passes the next `len` items to `visit`. Fails if it leaves any of them unread.
    fn visit<T>(
        reader: &'a mut Reader<'de>,
        len: u32,
        visit: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        reader.descend()?;
        let mut items = Items { reader, left: len };
        let mut result = visit(&mut items);
        items.reader.ascend();
        if items.left > 0 && result.is_ok() {
            result = Err(decode::Error::LengthMismatch(len - items.left).into());
        }
        result
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    #[inline(never)]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        de::MapAccess::next_key_seed(self, seed)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left as usize)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.reader)
    }
}

/// A variant of an enum: an identifier, which content may follow.
struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Result<&'a mut Reader<'de>, Error> {
        match self.has_content {
            true => Ok(self.reader),
            false => Err(de::Error::invalid_type(
                Unexpected::UnitVariant,
                &"a variant with content",
            )),
        }
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self.reader)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        match self.has_content {
            true => <()>::deserialize(self.reader),
            false => Ok(()),
        }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.content()?.deserialize_struct("", &[], visitor)
    }
}
