//! Hashes a user-defined state, so that replicas can compare theirs.
//!
//! The hash covers what serde serializes, but not its encoding:
//!
//! - The order of a map or a set does not matter. That of a `Vec`, `VecDeque`, `LinkedList`, array
//!   or tuple does.
//! - A field that is zero, `false`, `None` or empty counts as absent.
//! - The field names of every struct are collected in a [`Schema`]. Programs that disagree about
//!   them cannot be compared, because a new field may have any default.

use std::any::type_name;
use std::fmt;

use rkv_messages::groups::StateDigest;
use serde::ser::{self, Serialize};

/// Maximum number of entries in a schema.
const MAX_SCHEMA_ENTRIES: usize = 1_024;

/// The hash of the name of each struct in a state, with the hash of its field names.
pub type Schema = std::collections::BTreeSet<(u64, u64)>;

/// Returns the hash of `state`, and adds its structs to `schema`. Fails if serializing it does.
pub fn hash(state: &impl Serialize, schema: &mut Schema) -> Result<u64, String> {
    state.serialize(Hasher(schema)).map_err(|error| error.0)
}

/// Returns whether two replicas have the same state; `None` if their digests cannot be compared.
pub(crate) fn agree(ours: &StateDigest, theirs: &StateDigest) -> Option<bool> {
    let fields = |schema: &Schema, name| -> Vec<(u64, u64)> {
        let entries = schema.range((name, 0)..=(name, u64::MAX));
        entries.copied().collect()
    };
    let has_changed = |&(name, _): &(u64, u64)| {
        let theirs = fields(&theirs.schema, name);
        !theirs.is_empty() && theirs != fields(&ours.schema, name)
    };
    let is_same_type = ours.version == theirs.version && !ours.schema.iter().any(has_changed);
    is_same_type.then_some(ours.hash? == theirs.hash?)
}

/// Combines two hashes in order, with the finalizer of SplitMix64.
pub(crate) fn mix(first: u64, second: u64) -> u64 {
    let scramble = |mut x: u64| {
        x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    };
    scramble(scramble(first).wrapping_add(second))
}

/// Hashes a string; 0 if it is empty.
pub(crate) fn hash_bytes(bytes: &[u8]) -> u64 {
    let [a, b, c, d, e, f] = rkv_types::store::key_layout::hash(bytes);
    match bytes.is_empty() {
        true => 0,
        false => u64::from_be_bytes([0, 1, a, b, c, d, e, f]),
    }
}

fn hash_name(name: &str) -> u64 {
    hash_bytes(name.as_bytes())
}

/// Returns whether `I` is a sequence whose order is part of its value. Serde has only one kind of
/// sequence, so the type's name decides. An unknown name makes the hash weaker, but never wrong.
fn is_ordered<I>() -> bool {
    let name = type_name::<I>().trim_start_matches('&');
    let path = name.split('<').next().unwrap_or(name);
    let is_std = path.starts_with("alloc::");
    let kinds = ["::Vec", "::VecDeque", "::LinkedList"];
    name.starts_with('[') || is_std && kinds.iter().any(|kind| path.ends_with(kind))
}

#[derive(Debug)]
struct Error(String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

impl ser::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Error {
        Error(message.to_string())
    }
}

type Hashed = Result<u64, Error>;

struct Hasher<'a>(&'a mut Schema);

/// The hash of a compound value, as the sum of its parts.
struct Sum<'a> {
    schema: &'a mut Schema,
    sum: u64,
    /// The position of the next element of a tuple, or the hash of a map's pending key.
    label: u64,
    /// The entry for the schema, if the value is a struct.
    fields: Option<(u64, u64)>,
}

impl<'a> Hasher<'a> {
    /// Starts a compound value. `variant` is empty unless it is a variant of an enum.
    fn sum(self, variant: &str, name: Option<&str>) -> Result<Sum<'a>, Error> {
        Ok(Sum {
            schema: self.0,
            sum: hash_name(variant),
            label: 0,
            fields: name.map(|name| (mix(hash_name(name), hash_name(variant)), 0)),
        })
    }
}

impl Sum<'_> {
    fn hash(&mut self, value: &(impl Serialize + ?Sized)) -> Hashed {
        value.serialize(Hasher(self.schema))
    }

    fn add(&mut self, label: u64, hash: u64) {
        self.sum = self.sum.wrapping_add(mix(label, hash));
    }

    fn declare(&mut self, label: u64) {
        if let Some((_, fields)) = &mut self.fields {
            *fields = fields.wrapping_add(mix(label, 0));
        }
    }

    fn field(&mut self, label: u64, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        self.declare(label);
        match self.hash(value)? {
            0 => {}
            hash => self.add(label, hash),
        }
        Ok(())
    }

    fn finish(self) -> Hashed {
        if self.schema.len() < MAX_SCHEMA_ENTRIES {
            self.schema.extend(self.fields);
        }
        Ok(self.sum)
    }
}

/// Defines the methods for integers. A number has the same hash in every type.
macro_rules! integers {
    ($($method:ident: $type:ty),*) => {
        $(fn $method(self, value: $type) -> Hashed {
            self.serialize_i128(value.into())
        })*
    };
}

impl<'a> ser::Serializer for Hasher<'a> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Sum<'a>;
    type SerializeTuple = Sum<'a>;
    type SerializeTupleStruct = Sum<'a>;
    type SerializeTupleVariant = Sum<'a>;
    type SerializeMap = Sum<'a>;
    type SerializeStruct = Sum<'a>;
    type SerializeStructVariant = Sum<'a>;

    integers!(serialize_bool: bool, serialize_i8: i8, serialize_i16: i16, serialize_i32: i32);
    integers!(serialize_i64: i64, serialize_u8: u8, serialize_u16: u16, serialize_u32: u32);
    integers!(serialize_u64: u64);

    fn serialize_i128(self, value: i128) -> Hashed {
        self.serialize_u128(value as u128)
    }

    fn serialize_u128(self, value: u128) -> Hashed {
        Ok(match value {
            0 => 0,
            _ => mix((value >> 64) as u64, value as u64),
        })
    }

    fn serialize_f32(self, value: f32) -> Hashed {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Hashed {
        // The bits of a NaN depend on the processor.
        self.serialize_u64(if value.is_nan() { 1 } else { value.to_bits() })
    }

    fn serialize_char(self, value: char) -> Hashed {
        self.serialize_u32(value.into())
    }

    fn serialize_str(self, value: &str) -> Hashed {
        Ok(hash_name(value))
    }

    fn serialize_bytes(self, value: &[u8]) -> Hashed {
        Ok(hash_bytes(value))
    }

    fn serialize_none(self) -> Hashed {
        Ok(0)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Hashed {
        // MessagePack stores `Some(())` and `Some(None)` as `None`, so a restart changes them.
        let name = type_name::<T>();
        let may_be_nil = size_of_val(value) == 0 || name.starts_with("core::option::Option<");
        match value.serialize(self)? {
            0 if may_be_nil => Ok(0),
            hash => Ok(mix(1, hash)),
        }
    }

    fn serialize_unit(self) -> Hashed {
        Ok(0)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Hashed {
        Ok(0)
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Hashed {
        Ok(hash_name(variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Hashed {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Hashed {
        Ok(mix(hash_name(variant), value.serialize(self)?))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Sum<'a>, Error> {
        self.sum("", None)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Hashed {
        let (mut sum, step) = (self.sum("", None)?, u64::from(is_ordered::<I>()));
        for (position, item) in (0..).zip(items) {
            let hash = sum.hash(&item)?;
            sum.add(position * step, hash);
        }
        sum.finish()
    }

    fn serialize_tuple(self, _: usize) -> Result<Sum<'a>, Error> {
        self.sum("", None)
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Sum<'a>, Error> {
        self.sum("", Some(name))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Sum<'a>, Error> {
        self.sum(variant, Some(name))
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Sum<'a>, Error> {
        // A struct with `#[serde(flatten)]` is a map of unknown length.
        self.sum("", length.is_none().then_some(""))
    }

    fn collect_map<K, V, I>(self, entries: I) -> Hashed
    where
        K: Serialize,
        V: Serialize,
        I: IntoIterator<Item = (K, V)>,
    {
        let mut sum = self.sum("", None)?;
        for (key, value) in entries {
            let (key, value) = (sum.hash(&key)?, sum.hash(&value)?);
            sum.add(key, value);
        }
        sum.finish()
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Sum<'a>, Error> {
        self.sum("", Some(name))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Sum<'a>, Error> {
        self.sum(variant, Some(name))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Implements a trait for compound values, given its methods other than `end`.
macro_rules! compound {
    ($($name:ident),+: $methods:tt) => { $(compound!(@one $name $methods);)+ };
    (@one $name:ident { $($methods:tt)* }) => {
        impl ser::$name for Sum<'_> {
            type Ok = u64;
            type Error = Error;

            $($methods)*

            fn end(self) -> Hashed {
                self.finish()
            }
        }
    };
}

compound!(SerializeSeq: {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.hash(value).map(|hash| self.add(0, hash))
    }
});

compound!(SerializeTuple: {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.label += 1;
        self.field(self.label, value)
    }
});

compound!(SerializeTupleStruct, SerializeTupleVariant: {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        ser::SerializeTuple::serialize_element(self, value)
    }
});

compound!(SerializeMap: {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.hash(key).map(|hash| self.label = hash)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.field(self.label, value)
    }
});

compound!(SerializeStruct, SerializeStructVariant: {
    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.field(hash_name(name), value)
    }

    fn skip_field(&mut self, name: &'static str) -> Result<(), Error> {
        self.declare(hash_name(name));
        Ok(())
    }
});

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet, VecDeque};

    use super::*;

    fn compare(ours: impl Serialize, theirs: impl Serialize) -> Option<bool> {
        fn digest(state: impl Serialize) -> StateDigest {
            let mut schema = Schema::new();
            StateDigest {
                version: 1,
                hash: hash(&state, &mut schema).ok(),
                schema,
            }
        }
        let (ours, theirs) = (digest(ours), digest(theirs));
        assert_eq!(agree(&ours, &theirs), agree(&theirs, &ours));
        agree(&ours, &theirs)
    }

    #[test]
    fn iteration_order_of_maps_and_sets_does_not_matter() {
        let sets = || -> HashMap<u32, HashSet<u32>> {
            (0..50).map(|key| (key, (0..key).collect())).collect()
        };
        assert_eq!(compare(sets(), sets()), Some(true));
        let mut fewer = sets();
        fewer.get_mut(&9).unwrap().remove(&0);
        assert_eq!(compare(sets(), fewer), Some(false));
        let heaps = [[1, 2, 3], [3, 1, 2]].map(BinaryHeap::from);
        assert_eq!(compare(&heaps[0], &heaps[1]), Some(true));
    }

    #[test]
    fn different_values_have_different_hashes() {
        let map = |pairs: &[(u8, u8)]| BTreeMap::from_iter(pairs.iter().copied());
        for result in [
            compare(vec![1, 2], vec![2, 1]),
            compare(VecDeque::from([1, 2]), VecDeque::from([2, 1])),
            compare(vec![0], vec![0, 0]),
            compare((0, 1), (1, 0)),
            compare(Some(0), None::<u8>),
            compare(Ok::<u8, u8>(0), Err::<u8, u8>(0)),
            compare(map(&[(0, 0)]), map(&[])),
            compare(map(&[(1, 2), (3, 4)]), map(&[(1, 4), (3, 2)])),
            compare("a", "b"),
            compare(0.5, 0.25),
        ] {
            assert_eq!(result, Some(false));
        }
    }

    #[test]
    fn value_and_its_stored_form_agree() {
        assert_eq!(compare(Some(None::<u8>), None::<u8>), Some(true));
        assert_eq!(compare(Some(()), None::<()>), Some(true));
    }

    #[test]
    fn added_field_is_not_a_divergence() {
        #[derive(serde::Serialize)]
        struct Account {
            sum: u32,
        }
        #[derive(serde::Serialize)]
        #[serde(rename = "Account")]
        struct WithLimit {
            sum: u32,
            limit: u32,
        }
        #[derive(serde::Serialize)]
        struct Renamed {
            sum: u64,
            tags: Vec<String>,
        }
        let old = |sum| vec![Account { sum }];
        let (sum, limit, tags) = (5, 100, Vec::new());
        assert_eq!(compare(old(5), vec![WithLimit { sum, limit }]), None);
        assert_eq!(compare(old(5), vec![Renamed { sum: 5, tags }]), Some(true));
        assert_eq!(compare(old(5), old(6)), Some(false));
    }
}
