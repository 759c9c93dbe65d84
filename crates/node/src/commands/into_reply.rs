//! Converts the return values of handlers to replies.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use rkv_client::redis::Value;
use rkv_resp::Reply;

/// A value that the handler of a [typed command](crate::Node::typed_command) can return.
///
/// | type | reply |
/// |---|---|
/// | `()` | `OK` |
/// | integers | an integer; decimal text beyond the range of `i64` |
/// | `bool` | the integer 1 or 0, as from SISMEMBER |
/// | `f32`, `f64` | a double |
/// | `String`, `&str`, `Bytes`, `Vec<u8>` | a string |
/// | `Option<T>` | nil, or the reply of `T` |
/// | `Vec<T>`, tuples of up to six | an array |
/// | maps, sets | a map or a set, which is an array in RESP2 |
/// | [`Reply`], [`Value`] | the same reply |
///
/// Requires the Cargo feature `redis`.
pub trait IntoReply: Sized {
    /// Returns the reply.
    fn into_reply(self) -> Reply;

    /// Returns the reply for a vector, which is an array unless it holds bytes.
    #[doc(hidden)]
    fn sequence_into_reply(items: Vec<Self>) -> Reply {
        Reply::Array(replies(items))
    }
}

fn replies(items: impl IntoIterator<Item = impl IntoReply>) -> Vec<Reply> {
    items.into_iter().map(IntoReply::into_reply).collect()
}

fn map(entries: impl IntoIterator<Item = (impl IntoReply, impl IntoReply)>) -> Reply {
    let entries = entries.into_iter();
    let pairs = entries.map(|(key, value)| (key.into_reply(), value.into_reply()));
    Reply::Map(pairs.collect())
}

fn integer(number: impl TryInto<i64> + ToString + Copy) -> Reply {
    let text = |_| Reply::bulk(number.to_string());
    number.try_into().map_or_else(text, Reply::Integer)
}

fn double(number: impl Into<f64>) -> Reply {
    Reply::Double(number.into())
}

macro_rules! scalars {
    ($convert:path; $($type:ty),*) => {
        $(impl IntoReply for $type {
            fn into_reply(self) -> Reply {
                $convert(self)
            }
        })*
    };
}

scalars!(integer; bool, i8, i16, i32, i64, i128, isize, u16, u32, u64, u128, usize);
scalars!(double; f32, f64);
scalars!(Reply::bulk; String, Bytes);

impl IntoReply for u8 {
    fn into_reply(self) -> Reply {
        integer(self)
    }

    fn sequence_into_reply(bytes: Vec<u8>) -> Reply {
        Reply::bulk(bytes)
    }
}

impl IntoReply for &str {
    fn into_reply(self) -> Reply {
        Reply::bulk(self.to_owned())
    }
}

impl IntoReply for () {
    fn into_reply(self) -> Reply {
        Reply::OK
    }
}

impl IntoReply for Reply {
    fn into_reply(self) -> Reply {
        self
    }
}

impl IntoReply for Value {
    fn into_reply(self) -> Reply {
        match self {
            Value::Nil => Reply::Null,
            Value::Int(number) => Reply::Integer(number),
            Value::Bytes(bytes) => Reply::Bulk(bytes),
            Value::Status(text) => Reply::simple(text),
            Value::Array(elements) => elements.into_reply(),
            Value::Error(text) => Reply::error(text),
            _ => Reply::error("UNKNOWN the reply has an unsupported type"),
        }
    }
}

impl<T: IntoReply> IntoReply for Option<T> {
    fn into_reply(self) -> Reply {
        self.map_or(Reply::Null, T::into_reply)
    }
}

impl<T: IntoReply> IntoReply for Vec<T> {
    fn into_reply(self) -> Reply {
        T::sequence_into_reply(self)
    }
}

impl<T: IntoReply> IntoReply for BTreeSet<T> {
    fn into_reply(self) -> Reply {
        Reply::Set(replies(self))
    }
}

impl<T: IntoReply, S> IntoReply for HashSet<T, S> {
    fn into_reply(self) -> Reply {
        Reply::Set(replies(self))
    }
}

impl<K: IntoReply, V: IntoReply> IntoReply for BTreeMap<K, V> {
    fn into_reply(self) -> Reply {
        map(self)
    }
}

impl<K: IntoReply, V: IntoReply, S> IntoReply for HashMap<K, V, S> {
    fn into_reply(self) -> Reply {
        map(self)
    }
}

macro_rules! tuples {
    ($($($type:ident)+;)*) => {
        $(impl<$($type: IntoReply),+> IntoReply for ($($type,)+) {
            #[allow(non_snake_case, reason = "the types also name their values")]
            fn into_reply(self) -> Reply {
                let ($($type,)+) = self;
                Reply::Array(vec![$($type.into_reply()),+])
            }
        })*
    };
}

tuples!(A; A B; A B C; A B C D; A B C D E; A B C D E F;);
