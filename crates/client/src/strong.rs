//! Values of strong keyspaces, which all callers change in one order.

use std::any::Any;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rkv_messages::MAX_BODY;
use rkv_messages::request::{self, Request, STALE_GET, STRONG_SERVICE};
use rkv_resp::{Reply, ReplyLimits, ReplyParser};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::client::{Client, another_answer};
use crate::error::{Error, Result};
use crate::operation::Operation;
use crate::typed;

const GET: &str = "get";

/// Plain data: whatever serde can write and read again.
pub trait Data: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Data for T {}

/// A keyspace of strongly consistent values. Made by [`Client::strong`]; cheap to clone.
///
/// All callers see one order of changes, and a read sees every change that was acknowledged before it began. Any minority of
/// the nodes may die.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = rkv_client::TestCluster::start(3).await?;
/// # let client = cluster.client().await?;
/// let visits = client.strong::<i64>("strong");
/// assert_eq!(visits.add("home", 1).await?, 1);
/// visits.update("home", |n| *n *= 10).await?;
/// assert_eq!(visits.get("home").await?, Some(10));
///
/// let names = client.strong::<String>("strong");
/// assert!(names.insert("first", &"ada".into()).await?);
/// assert!(!names.insert("first", &"eva".into()).await?);
/// # Ok(())
/// # }
/// ```
///
/// # What is stored
///
/// Redis clients see the same keys: `redis-cli -n 1 get home`. [`String`], `Vec<u8>`, [`Bytes`] and the numbers of Rust are stored
/// as Redis has them, everything else as MessagePack with named fields.
///
/// # Errors
///
/// [`Error::Unknown`]: the change was sent, and no answer came in time. Everything else is a promise that nothing was changed.
pub struct Strong<V> {
    pub(crate) client: Client,
    pub(crate) keyspace: Arc<str>,
    timeout: Option<Duration>,
    is_stale: bool,
    values: PhantomData<fn() -> V>,
}

impl<V> Strong<V> {
    pub(crate) fn new(client: Client, keyspace: &str) -> Strong<V> {
        Strong {
            client,
            keyspace: keyspace.into(),
            timeout: None,
            is_stale: false,
            values: PhantomData,
        }
    }

    /// The same keys, with another time for each call. Default: the client's.
    pub fn within(&self, timeout: Duration) -> Strong<V> {
        Strong {
            timeout: Some(timeout),
            ..self.clone()
        }
    }

    /// The same keys, whose values [`get`](Strong::get) reads from any replica, leader or not: there also without a majority, and
    /// perhaps old.
    pub fn stale(&self) -> Strong<V> {
        Strong {
            is_stale: true,
            ..self.clone()
        }
    }

    /// Has a Redis command carried out; the key is its first argument.
    async fn ask<const N: usize>(&self, name: &'static str, args: [Bytes; N]) -> Result<Reply> {
        let key = args[0].clone();
        let bytes: usize = args.iter().map(Bytes::len).sum();
        if bytes > MAX_BODY / 2 {
            let message = format!("{bytes} bytes are more than a value can have");
            return Err(Error::invalid("value_too_large", message));
        }
        let mut command = vec![Bytes::from_static(name.as_bytes())];
        command.extend(args);
        self.run(name, key, command).await
    }

    /// Has a command carried out whose name and arguments are all there.
    pub(crate) async fn run(
        &self,
        name: &'static str,
        key: Bytes,
        command: Vec<Bytes>,
    ) -> Result<Reply> {
        let command = rmp_serde::to_vec(&command).map_err(|it| Error::Value(it.to_string()))?;
        let keyspace = Bytes::copy_from_slice(self.keyspace.as_bytes());
        let operation = Operation {
            name,
            led: (name != STALE_GET).then(|| keyspace.clone()),
            request: Request::Custom {
                service: STRONG_SERVICE.to_owned(),
                key: key.clone(),
                command: keyspace,
            },
            key,
            value: command.into(),
            is_repeatable: [GET, STALE_GET].contains(&name),
            timeout: self.client.within(self.timeout)?,
        };
        match self.client.run(&operation).await {
            Ok((request::Reply::Custom { .. }, reply)) => match read(reply) {
                Err(error @ Error::Protocol(_)) => Err(operation.bad_reply(error)),
                result => result,
            },
            Ok(_) => Err(operation.bad_reply(another_answer())),
            Err(Error::Invalid { reason, .. }) if reason == "no_such_service" => {
                let message = "the node that was asked is of a version without strong keyspaces";
                Err(Error::invalid(&reason, message))
            }
            Err(error) => Err(error),
        }
    }

    async fn bytes(&self, key: &Bytes) -> Result<Option<Bytes>> {
        let get = if self.is_stale { STALE_GET } else { GET };
        match self.ask(get, [key.clone()]).await? {
            Reply::Null => Ok(None),
            Reply::Bulk(bytes) => Ok(Some(bytes)),
            _ => Err(another_answer()),
        }
    }

    /// Whether there was nothing yet, and `value` was written.
    async fn set_first(&self, key: &Bytes, value: Bytes) -> Result<bool> {
        number(self.ask("setnx", [key.clone(), value]).await?).map(|set| set == 1)
    }
}

impl<V: Data> Strong<V> {
    /// The value; `None`: there is none.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<V>> {
        let bytes = self.bytes(&copied(key)).await?;
        bytes.map(|bytes| decode(&bytes)).transpose()
    }

    /// Writes, whatever was there.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: &V) -> Result<()> {
        self.ask("set", [copied(key), encode(value)?]).await?;
        Ok(())
    }

    /// Deletes. That there was nothing is no error.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<()> {
        self.ask("del", [copied(key)]).await?;
        Ok(())
    }

    /// Writes if there is nothing yet; says whether it did.
    pub async fn insert(&self, key: impl AsRef<[u8]>, value: &V) -> Result<bool> {
        self.set_first(&copied(key), encode(value)?).await
    }

    /// Changes the value in place and returns what `change` returns. No change of anybody else is lost.
    ///
    /// A key without a value begins with the default. `change` runs in this process, and again when somebody else was quicker: it
    /// should do nothing but change the value.
    pub async fn update<R>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(&mut V) -> R,
    ) -> Result<R>
    where
        V: Default,
    {
        let key = copied(key);
        let timeout = self.client.within(self.timeout)?;
        let until = Instant::now() + timeout;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(Error::Timeout(timeout));
            }
            let keys = Strong {
                is_stale: false,
                ..self.within(left.max(Duration::from_millis(1)))
            };
            let before = keys.bytes(&key).await?;
            let (result, after) = {
                let held = before.as_ref().map(decode).transpose()?;
                let mut value = held.unwrap_or_default();
                (change(&mut value), encode(&value)?)
            };
            let is_done = match before {
                Some(before) if before == after => true,
                Some(before) => {
                    let swapped = keys.ask("rkv.swap", [key.clone(), before, after]).await?;
                    number(swapped)? == 1
                }
                None => keys.set_first(&key, after).await?,
            };
            if is_done {
                return Ok(result);
            }
        }
    }
}

impl Strong<i64> {
    /// Adds `by`, of which nothing is lost and nothing counted twice, and returns the sum. A key without a value begins at 0.
    pub async fn add(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64> {
        let by = Bytes::from(by.to_string());
        number(self.ask("incrby", [copied(key), by]).await?)
    }
}

impl<V> Clone for Strong<V> {
    fn clone(&self) -> Strong<V> {
        Strong {
            client: self.client.clone(),
            keyspace: self.keyspace.clone(),
            timeout: self.timeout,
            is_stale: self.is_stale,
            values: PhantomData,
        }
    }
}

impl<V> fmt::Debug for Strong<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Strong")
            .field("keyspace", &self.keyspace)
            .finish_non_exhaustive()
    }
}

fn copied(key: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}

/// Returns the integer that a write has replied with.
fn number(reply: Reply) -> Result<i64> {
    match reply {
        Reply::Integer(number) => Ok(number),
        _ => Err(another_answer().after_write()),
    }
}

/// What the keyspace replied. An error is about the value: it is of another type, say.
fn read(reply: Bytes) -> Result<Reply> {
    let mut parser = ReplyParser::new(ReplyLimits::default());
    match parser.next(&mut BytesMut::from(reply)) {
        Ok(Some(Reply::Error(text))) => {
            let text = text.strip_prefix("ERR ").unwrap_or(&text);
            Err(Error::Value(text.to_owned()))
        }
        Ok(Some(reply)) => Ok(reply),
        Ok(None) => Err(another_answer()),
        Err(error) => Err(Error::Protocol(error.to_string())),
    }
}

/// Does the same for each of these types, if `$any` is one of them.
macro_rules! for_numbers {
    ($with:ident) => {
        $with!(i8 i16 i32 i64 i128 isize u8 u16 u32 u64 u128 usize f32 f64)
    };
}

fn encode<V: Data>(value: &V) -> Result<Bytes> {
    let any: &dyn Any = value;
    macro_rules! as_text {
        ($($number:ty)*) => {
            $(if let Some(number) = any.downcast_ref::<$number>() {
                return Ok(number.to_string().into());
            })*
        };
    }
    for_numbers!(as_text);
    if let Some(text) = any.downcast_ref::<String>() {
        Ok(copied(text))
    } else if let Some(bytes) = any.downcast_ref::<Vec<u8>>() {
        Ok(copied(bytes))
    } else if let Some(bytes) = any.downcast_ref::<Bytes>() {
        Ok(bytes.clone())
    } else {
        typed::encode(value)
    }
}

fn decode<V: Data>(bytes: &Bytes) -> Result<V> {
    let mut value: Option<V> = None;
    let any: &mut dyn Any = &mut value;
    let text = || str::from_utf8(bytes).ok();
    macro_rules! from_text {
        ($($number:ty)*) => {
            $(if let Some(slot) = any.downcast_mut::<Option<$number>>() {
                *slot = text().and_then(|text| text.parse().ok());
                return value.ok_or_else(|| is_no(stringify!($number)));
            })*
        };
    }
    for_numbers!(from_text);
    if let Some(slot) = any.downcast_mut::<Option<String>>() {
        *slot = text().map(str::to_owned);
        value.ok_or_else(|| is_no("text"))
    } else if let Some(slot) = any.downcast_mut::<Option<Vec<u8>>>() {
        *slot = Some(bytes.to_vec());
        value.ok_or_else(|| is_no("bytes"))
    } else if let Some(slot) = any.downcast_mut::<Option<Bytes>>() {
        *slot = Some(bytes.clone());
        value.ok_or_else(|| is_no("bytes"))
    } else {
        typed::decode(bytes)
    }
}

fn is_no(wanted: &str) -> Error {
    Error::Value(format!("what is stored is no {wanted}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn stored<V: Data + PartialEq + fmt::Debug>(value: V) -> Bytes {
        let bytes = encode(&value).unwrap();
        assert_eq!(decode::<V>(&bytes), Ok(value));
        bytes
    }

    /// Lost without it: a Redis client reads something else than what a program has written, or the reverse.
    #[test]
    fn numbers_and_text_are_stored_as_redis_has_them() {
        assert_eq!(stored(-7_i64), "-7");
        assert_eq!(stored(u128::MAX), u128::MAX.to_string());
        assert_eq!(stored(0.5_f64), "0.5");
        assert_eq!(stored(String::from("é")), "é");
        assert_eq!(stored(vec![0_u8, 255]), &b"\x00\xff"[..]);
        assert_eq!(stored(Bytes::from_static(b"\xff")), &b"\xff"[..]);
        let pairs = BTreeMap::from([("a".to_owned(), 1)]);
        assert_eq!(stored(pairs), &b"\x81\xa1a\x01"[..]);
        assert!(matches!(decode::<u8>(&"256".into()), Err(Error::Value(_))));
        let latin = Bytes::from_static(b"\xe9");
        assert!(matches!(decode::<String>(&latin), Err(Error::Value(_))));
    }

    /// Lost without it: calls cannot be spawned, or a handle cannot be kept in a `static`.
    #[test]
    fn what_callers_hold_is_send_and_sync() {
        fn is_fit<T: Send + Sync + Clone + 'static>() {}
        fn is_send<T: Send>(_: T) {}
        is_fit::<Client>();
        is_fit::<Strong<Vec<u8>>>();
        let _ = |values: &'static Strong<u64>| is_send(values.update("k", |n| *n += 1));
    }
}
