//! Linearizable values in Raft keyspaces.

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

use crate::client::{Client, ttl_ms, unexpected_reply};
use crate::dispatch::operation::Operation;
use crate::dispatch::order::WrittenKeys;
use crate::error::{Error, Result};
use crate::typed;

mod swap;
mod update;

use swap::Swap;
pub(crate) use update::UpdateQueues;

const PTTL: &str = "pttl";
/// Name of the operation for the keyspace commands that change nothing.
pub(crate) const INSPECT_KEYSPACE: &str = "inspect_keyspace";
const GET: &str = "get";
pub(crate) const SET: &str = "set";
pub(crate) const DEL: &str = "del";

/// Any owned, thread-safe type that serde can serialize and deserialize.
pub trait Data: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Data for T {}

/// A handle to a Raft keyspace. Created by [`Client::strong`]; cheap to clone.
///
/// Operations are linearizable: all callers see the same order of writes, and a read sees every
/// write that was acknowledged before it began. The keyspace tolerates the failure of any minority
/// of its replicas.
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
/// # Encoding
///
/// Redis clients see the same keys: `redis-cli -n 1 get home`. [`String`], `Vec<u8>`, [`Bytes`] and
/// primitive numbers are stored as Redis stores them. All other types are stored as MessagePack
/// with named fields.
///
/// # Errors
///
/// [`Error::Unknown`] means that a write was sent but its outcome is unknown. All other errors
/// guarantee that nothing was changed.
pub struct Strong<V> {
    pub(crate) client: Client,
    pub(crate) keyspace: Arc<str>,
    pub(crate) timeout: Option<Duration>,
    ttl: Option<Duration>,
    is_stale: bool,
    values: PhantomData<fn() -> V>,
}

/// # Strongly consistent values
impl Client {
    /// Returns a handle to values of type `V` in a Raft keyspace. Every cluster has
    /// one named `strong`, which is database 1 for Redis clients.
    pub fn strong<V>(&self, keyspace: &str) -> Strong<V> {
        Strong::new(self.clone(), keyspace)
    }
}

impl<V> Strong<V> {
    pub(crate) fn new(client: Client, keyspace: &str) -> Strong<V> {
        Strong {
            client,
            keyspace: keyspace.into(),
            timeout: None,
            ttl: None,
            is_stale: false,
            values: PhantomData,
        }
    }

    /// Returns a handle that uses `timeout` for each call instead of the client's timeout.
    pub fn within(&self, timeout: Duration) -> Strong<V> {
        Strong {
            timeout: Some(timeout),
            ..self.clone()
        }
    }

    /// Returns a handle whose [`get`](Strong::get) reads from any replica. Such reads work without
    /// a majority, but may return stale data.
    pub fn stale(&self) -> Strong<V> {
        Strong {
            is_stale: true,
            ..self.clone()
        }
    }

    /// Returns a handle whose writes make their key expire after `ttl`. Each write restarts the
    /// TTL, atomically with the new value.
    ///
    /// Without it, [`put`](Strong::put) removes a key's TTL, and the other writes keep it.
    ///
    /// ```no_run
    /// # async fn example(client: rkv_client::Client) -> rkv_client::Result<()> {
    /// let hour = std::time::Duration::from_secs(3600);
    /// let sessions = client.strong::<String>("strong").with_ttl(hour);
    /// sessions.put("session:7", &"ann".into()).await?;
    /// assert!(sessions.ttl("session:7").await? <= Some(hour));
    /// # Ok(())
    /// # }
    /// ```
    pub fn with_ttl(&self, ttl: Duration) -> Strong<V> {
        Strong {
            ttl: Some(ttl),
            ..self.clone()
        }
    }

    /// Returns the time until the key expires, or `None` if it does not exist or has no TTL.
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Option<Duration>> {
        match self.execute(PTTL, [copied(key)]).await? {
            Reply::Integer(ms) => Ok(u64::try_from(ms).ok().map(Duration::from_millis)),
            _ => Err(unexpected_reply()),
        }
    }

    fn ttl_ms(&self) -> Result<Option<u64>> {
        self.ttl.map(ttl_ms).transpose()
    }

    /// Executes the Redis command `name`. The first argument must be the key.
    pub(crate) async fn execute<const N: usize>(
        &self,
        name: &'static str,
        args: [Bytes; N],
    ) -> Result<Reply> {
        let key = args[0].clone();
        let bytes: usize = args.iter().map(Bytes::len).sum();
        if bytes > MAX_BODY / 2 {
            let message = format!("the value is too large: {bytes} bytes");
            return Err(Error::invalid("value_too_large", message));
        }
        let mut command = vec![Bytes::from_static(name.as_bytes())];
        command.extend(args);
        self.run(name, key, command).await
    }

    /// Executes `command`, which contains the command name and all arguments.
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
            written: WrittenKeys::one(Some(&self.keyspace), &key),
            leader_scope: (name != STALE_GET).then(|| keyspace.clone()),
            target: None,
            request: Request::Custom {
                service: STRONG_SERVICE.to_owned(),
                key: key.clone(),
                command: keyspace,
            },
            key,
            value: command.into(),
            is_repeatable: [GET, STALE_GET, PTTL, INSPECT_KEYSPACE].contains(&name),
            timeout: self.client.timeout_for(self.timeout)?,
        };
        match self.client.run(&operation).await {
            Ok((request::Reply::Custom { .. }, reply)) => match parse_reply(reply) {
                Err(error @ Error::Protocol(_)) => Err(operation.bad_reply(error)),
                result => {
                    let was_rejected = || !operation.is_repeatable && result.is_err();
                    self.client.writes.remove_if(was_rejected);
                    result
                }
            },
            Ok(_) => Err(operation.bad_reply(unexpected_reply())),
            Err(Error::Invalid { reason, .. }) if reason == "no_such_service" => {
                let message = "the node runs a version that does not support Raft keyspaces";
                Err(Error::invalid(&reason, message))
            }
            Err(error) => Err(error),
        }
    }

    /// Reads the encoded value with the command `get`.
    async fn read(&self, get: &'static str, key: &Bytes) -> Result<Option<Bytes>> {
        match self.execute(get, [key.clone()]).await? {
            Reply::Null => Ok(None),
            Reply::Bulk(bytes) => Ok(Some(bytes)),
            _ => Err(unexpected_reply()),
        }
    }
}

impl<V: Data> Strong<V> {
    /// Returns the value, or `None` if the key does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<V>> {
        let get = if self.is_stale { STALE_GET } else { GET };
        let bytes = self.read(get, &copied(key)).await?;
        bytes.map(|bytes| decode(&bytes)).transpose()
    }

    /// Writes `value`, replacing any existing value.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: &V) -> Result<()> {
        let (key, value) = (copied(key), encode(value)?);
        match self.ttl_ms()?.map(|ms| Bytes::from(ms.to_string())) {
            Some(ms) => self.execute(SET, [key, value, "px".into(), ms]).await?,
            None => self.execute(SET, [key, value]).await?,
        };
        Ok(())
    }

    /// Deletes the key. Succeeds if it does not exist.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<()> {
        self.execute(DEL, [copied(key)]).await?;
        Ok(())
    }

    /// Writes `value` if the key does not exist. Returns whether it was written.
    pub async fn insert(&self, key: impl AsRef<[u8]>, value: &V) -> Result<bool> {
        let (key, value) = (copied(key), encode(value)?);
        let Some(ms) = self.ttl_ms()? else {
            return Ok(number(self.execute("setnx", [key, value]).await?)? == 1);
        };
        let args = [key, value, "nx".into(), "px".into(), ms.to_string().into()];
        Ok(self.execute(SET, args).await? != Reply::Null)
    }

    /// Atomically replaces `expected` with `new`. Returns `false`, and writes nothing, if the key
    /// has another value. `None` stands for a missing key, so this can also insert and delete.
    ///
    /// Values are compared by their encoding. Use [`update`](Strong::update) for a type whose equal
    /// values can differ in that, such as a `HashMap`.
    ///
    /// ```no_run
    /// # async fn example(client: rkv_client::Client) -> rkv_client::Result<()> {
    /// let versions = client.strong::<u32>("strong");
    /// assert!(versions.compare_and_swap("schema", None, Some(&1)).await?);
    /// assert!(versions.compare_and_swap("schema", Some(&1), Some(&2)).await?);
    /// assert!(!versions.compare_and_swap("schema", Some(&1), None).await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<&V>,
        new: Option<&V>,
    ) -> Result<bool> {
        let values = (
            expected.map(encode).transpose()?,
            new.map(encode).transpose()?,
        );
        let swap = self.swap(&copied(key), values, self.ttl_ms()?).await?;
        Ok(matches!(swap, Swap::Done))
    }

    /// Atomically modifies the value with compare-and-swap, and returns the result of `change`.
    ///
    /// A missing key starts from the default value. `change` runs in this process, and runs again
    /// if another client wrote first, so it should have no side effects.
    ///
    /// A client's concurrent updates of one key run in arrival order and share their writes.
    /// Different clients retry with a random backoff until the timeout.
    pub async fn update<R>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(&mut V) -> R,
    ) -> Result<R>
    where
        V: Default,
    {
        let change = move |before: Option<&Bytes>| {
            let mut value: V = before.map(decode).transpose()?.unwrap_or_default();
            Ok((change(&mut value), encode(&value)?))
        };
        self.update_bytes(copied(key), change).await
    }
}

impl Strong<i64> {
    /// Atomically adds `by` and returns the new value. A missing key starts at 0.
    pub async fn add(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64> {
        if self.ttl.is_some() {
            // INCRBY cannot set a TTL.
            let add = move |before: Option<&Bytes>| {
                let sum = before.map_or(Ok(0), decode::<i64>)?.checked_add(by);
                let overflow = || Error::Value("increment or decrement would overflow".to_owned());
                let sum = sum.ok_or_else(overflow)?;
                Ok((sum, encode(&sum)?))
            };
            return self.update_bytes(copied(key), add).await;
        }
        let by = Bytes::from(by.to_string());
        number(self.execute("incrby", [copied(key), by]).await?)
    }
}

impl<V> Clone for Strong<V> {
    fn clone(&self) -> Strong<V> {
        Strong {
            client: self.client.clone(),
            keyspace: self.keyspace.clone(),
            timeout: self.timeout,
            ttl: self.ttl,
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
        _ => Err(unexpected_reply().after_write()),
    }
}

/// Parses a RESP reply. An error reply, such as a type mismatch, becomes [`Error::Value`].
pub(crate) fn parse_reply(reply: Bytes) -> Result<Reply> {
    let mut parser = ReplyParser::new(ReplyLimits::default());
    match parser.next(&mut BytesMut::from(reply)) {
        Ok(Some(Reply::Error(text))) => {
            let text = text.strip_prefix("ERR ").unwrap_or(&text);
            Err(Error::Value(text.to_owned()))
        }
        Ok(Some(reply)) => Ok(reply),
        Ok(None) => Err(unexpected_reply()),
        Err(error) => Err(Error::Protocol(error.to_string())),
    }
}

/// Invokes the macro `$with` with all primitive number types.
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
                return value.ok_or_else(|| type_mismatch(stringify!($number)));
            })*
        };
    }
    for_numbers!(from_text);
    if let Some(slot) = any.downcast_mut::<Option<String>>() {
        *slot = text().map(str::to_owned);
        value.ok_or_else(|| type_mismatch("text"))
    } else if let Some(slot) = any.downcast_mut::<Option<Vec<u8>>>() {
        *slot = Some(bytes.to_vec());
        value.ok_or_else(|| type_mismatch("bytes"))
    } else if let Some(slot) = any.downcast_mut::<Option<Bytes>>() {
        *slot = Some(bytes.clone());
        value.ok_or_else(|| type_mismatch("bytes"))
    } else {
        typed::decode(bytes)
    }
}

fn type_mismatch(expected: &str) -> Error {
    Error::Value(format!("the stored value is not valid {expected}"))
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

    #[test]
    fn numbers_and_strings_use_the_redis_encoding() {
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

    #[test]
    fn handles_are_send_and_sync() {
        fn is_shareable<T: Send + Sync + Clone + 'static>() {}
        fn is_send<T: Send>(_: T) {}
        is_shareable::<Client>();
        is_shareable::<Strong<Vec<u8>>>();
        let _ = |values: &'static Strong<u64>| is_send(values.update("k", |n| *n += 1));
    }
}
