//! Converts the replies to Redis commands to Rust types.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, Hash};

use bytes::Bytes;

use super::Value;
use crate::error::{Error, Result};

/// A type that [`Redis::query`](super::Redis::query) and [`Value::parse`] can return.
///
/// | type | accepts |
/// |---|---|
/// | integers, `f32`, `f64` | an integer, or a string that is such a number |
/// | `bool` | 1 and `OK`; 0 and nil |
/// | `String`, `Bytes`, `Vec<u8>` | a string, a status or an integer |
/// | `Option<T>` | nil, or a `T` |
/// | `Vec<T>`, sets | an array; nil is empty |
/// | tuples of up to six | an array of that length |
/// | maps, `Vec<(K, V)>` | an array of pairs, or of alternating keys and values |
/// | `()` | any reply but an error |
pub trait FromValue: Sized {
    /// Converts a reply. Fails with [`Error::Value`] if it has another type or is out of range.
    fn from_value(value: Value) -> Result<Self>;

    /// Converts a reply to a sequence. Bytes and tuples have further representations.
    #[doc(hidden)]
    fn sequence_from(value: Value) -> Result<Vec<Self>> {
        elements::<Vec<Self>>(value)?
            .into_iter()
            .map(Self::from_value)
            .collect()
    }
}

/// Omits the content of a string, which may be large or confidential.
fn mismatch<T>(value: &Value) -> Error {
    let found = match value {
        Value::Nil => "nil".to_owned(),
        Value::Int(number) => format!("the integer {number}"),
        Value::Bytes(bytes) => format!("a string of {} bytes", bytes.len()),
        Value::Status(text) => format!("the status {text:?}"),
        Value::Array(elements) => format!("an array of {} elements", elements.len()),
        Value::Error(text) => format!("the error {text:?}"),
    };
    Error::Value(format!("cannot convert {found} to {}", type_name::<T>()))
}

fn elements<T>(value: Value) -> Result<Vec<Value>> {
    match value {
        Value::Array(elements) => Ok(elements),
        Value::Nil => Ok(Vec::new()),
        other => Err(mismatch::<T>(&other)),
    }
}

/// Converts an array of rows, or a flat array with `width` elements for each row.
fn rows<T: FromValue>(value: Value, width: usize) -> Result<Vec<T>> {
    let mut rest = elements::<Vec<T>>(value)?.into_iter();
    if rest.as_slice().iter().all(|it| it.as_array().is_some()) {
        return rest.map(T::from_value).collect();
    }
    let count = rest.len().div_ceil(width);
    let row = |_| Value::Array(rest.by_ref().take(width).collect()).parse();
    (0..count).map(row).collect()
}

fn integer<T: TryFrom<i64> + std::str::FromStr>(value: &Value) -> Result<T> {
    let number = match value {
        Value::Int(number) => T::try_from(*number).ok(),
        other => other.as_str().and_then(|text| text.parse().ok()),
    };
    number.ok_or_else(|| mismatch::<T>(value))
}

macro_rules! integers {
    ($($type:ty),*) => {
        $(impl FromValue for $type {
            fn from_value(value: Value) -> Result<Self> {
                integer(&value)
            }
        })*
    };
}

integers!(i8, i16, i32, i64, i128, isize, u16, u32, u64, u128, usize);

impl FromValue for u8 {
    fn from_value(value: Value) -> Result<Self> {
        integer(&value)
    }

    fn sequence_from(value: Value) -> Result<Vec<u8>> {
        match value {
            Value::Array(elements) => elements.iter().map(integer).collect(),
            other => Bytes::from_value(other).map(Vec::from),
        }
    }
}

impl FromValue for f64 {
    fn from_value(value: Value) -> Result<Self> {
        value.as_float().ok_or_else(|| mismatch::<Self>(&value))
    }
}

impl FromValue for f32 {
    fn from_value(value: Value) -> Result<Self> {
        f64::from_value(value).map(|number| number as f32)
    }
}

impl FromValue for bool {
    fn from_value(value: Value) -> Result<Self> {
        match (&value, value.as_int()) {
            (Value::Nil, _) | (_, Some(0)) => Ok(false),
            (_, Some(1)) => Ok(true),
            (Value::Status(text), _) if text == "OK" => Ok(true),
            _ => Err(mismatch::<Self>(&value)),
        }
    }
}

impl FromValue for Bytes {
    fn from_value(value: Value) -> Result<Self> {
        match value {
            Value::Bytes(bytes) => Ok(bytes),
            Value::Status(text) => Ok(text.into()),
            Value::Int(number) => Ok(number.to_string().into()),
            other => Err(mismatch::<Self>(&other)),
        }
    }
}

impl FromValue for String {
    fn from_value(value: Value) -> Result<Self> {
        match (&value, value.as_str()) {
            (_, Some(text)) => Ok(text.to_owned()),
            (Value::Int(number), _) => Ok(number.to_string()),
            _ => Err(mismatch::<Self>(&value)),
        }
    }
}

impl FromValue for Value {
    fn from_value(value: Value) -> Result<Self> {
        Ok(value)
    }
}

impl FromValue for () {
    fn from_value(value: Value) -> Result<Self> {
        match value {
            Value::Error(_) => Err(mismatch::<Self>(&value)),
            _ => Ok(()),
        }
    }
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Value) -> Result<Self> {
        (!value.is_nil()).then(|| value.parse()).transpose()
    }
}

impl<T: FromValue> FromValue for Vec<T> {
    fn from_value(value: Value) -> Result<Self> {
        T::sequence_from(value)
    }
}

impl<T: FromValue + Ord> FromValue for BTreeSet<T> {
    fn from_value(value: Value) -> Result<Self> {
        T::sequence_from(value).map(Self::from_iter)
    }
}

impl<T: FromValue + Eq + Hash, S: BuildHasher + Default> FromValue for HashSet<T, S> {
    fn from_value(value: Value) -> Result<Self> {
        T::sequence_from(value).map(Self::from_iter)
    }
}

impl<K: FromValue + Ord, V: FromValue> FromValue for BTreeMap<K, V> {
    fn from_value(value: Value) -> Result<Self> {
        <(K, V)>::sequence_from(value).map(Self::from_iter)
    }
}

impl<K: FromValue + Eq + Hash, V: FromValue, S: BuildHasher + Default> FromValue
    for HashMap<K, V, S>
{
    fn from_value(value: Value) -> Result<Self> {
        <(K, V)>::sequence_from(value).map(Self::from_iter)
    }
}

macro_rules! tuples {
    ($($width:literal: $($type:ident)*;)*) => {
        $(impl<$($type: FromValue),*> FromValue for ($($type,)*) {
            #[allow(non_snake_case, reason = "the types also name their values")]
            fn from_value(value: Value) -> Result<Self> {
                let Value::Array(elements) = value else {
                    return Err(mismatch::<Self>(&value));
                };
                match <[Value; $width]>::try_from(elements) {
                    Ok([$($type),*]) => Ok(($($type.parse()?,)*)),
                    Err(elements) => Err(mismatch::<Self>(&Value::Array(elements))),
                }
            }

            fn sequence_from(value: Value) -> Result<Vec<Self>> {
                rows(value, $width)
            }
        })*
    };
}

tuples!(1: A; 2: A B; 3: A B C; 4: A B C D; 5: A B C D E; 6: A B C D E F;);

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &'static str) -> Value {
        Value::Bytes(text.into())
    }

    #[test]
    fn scalars_convert_only_without_loss() {
        assert_eq!(text("18446744073709551615").parse(), Ok(u64::MAX));
        assert_eq!(text("-inf").parse(), Ok(f64::NEG_INFINITY));
        assert_eq!(text("12").parse(), Ok(b"12".to_vec()));
        assert_eq!(Value::Nil.parse(), Ok(None::<String>));
        assert!(Value::Nil.parse::<String>().is_err());
        assert!(Value::Int(-1).parse::<u64>().is_err());
        assert!(Value::Int(2).parse::<bool>().is_err());
        assert!(Value::Bytes(vec![255].into()).parse::<String>().is_err());
        assert!(Value::Error("ERR".into()).parse::<Option<bool>>().is_err());
    }

    #[test]
    fn pairs_convert_from_flat_and_nested_arrays() {
        let flat = Value::Array(vec![text("1"), text("2")]);
        let nested = Value::Array(vec![flat.clone()]);
        for value in [flat, nested] {
            assert_eq!(value.clone().parse(), Ok(vec![(1, 2.0)]));
            assert_eq!(value.parse(), Ok(BTreeMap::from([(1, 2)])));
        }
        let odd = Value::Array(vec![text("1"); 3]);
        assert!(odd.parse::<HashMap<u8, u8>>().is_err());
    }
}
