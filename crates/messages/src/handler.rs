//! The typed interface of a user-defined service.
//!
//! It is defined here because both sides need it: `rkv-vnode` hosts a [`Handler`], and `rkv-client`
//! takes the types of its calls from it.

mod actions;

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use rkv_ring::{NodeName, Partition};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::coverage::Cursor;
use crate::service::HANDLER_BUSY;

#[doc(hidden)]
pub use actions::{Action, BoxFuture};

/// The logic of a service on the ring. Each partition that a node owns has one handler.
///
/// rkv stores the service's entries, replicates and repairs them, and moves them when the
/// membership changes. One owner of each partition, its *executor*, runs the commands one at a time.
/// During a failure there can be two, and the later write of a key then wins.
///
/// A handler runs on a thread of its own, in the context of the node's tokio runtime. It may block,
/// which delays only its partition. Its fields are lost when the node restarts, the partition moves
/// or the ring is resized, so keep durable state in the entries, and load caches in
/// [`activate`](Handler::activate). An error or a panic fails only the call, which then writes
/// nothing. Through [`Entries`], a command can also set timers, send messages and start futures.
///
/// ```
/// # use bytes::Bytes;
/// # use rkv_messages::handler::{Entries, Handler, HandlerError};
/// struct Visits;
///
/// impl Handler for Visits {
///     type Value = u64;
///     type Command = u64;
///     type Reply = u64;
///     type Query = ();
///     type Item = u64;
///
///     fn handle_command(
///         &mut self,
///         entries: &mut Entries<'_, u64>,
///         visits: u64,
///     ) -> Result<u64, HandlerError> {
///         let key = entries.key();
///         let total = entries.get(key)?.unwrap_or(0) + visits;
///         entries.put(key, &total)?;
///         Ok(total)
///     }
///
///     fn handle_coverage(
///         &mut self,
///         (): (),
///         page: Vec<(Bytes, u64)>,
///     ) -> Result<Vec<u64>, HandlerError> {
///         Ok(vec![page.iter().map(|(_, visits)| visits).sum()])
///     }
/// }
/// ```
pub trait Handler: Send + 'static {
    /// The value of an entry. A new program must decode the values of the old one.
    type Value: Serialize + DeserializeOwned;
    /// A request for one key, usually an enum.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The result of a command.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// A read-only request to all partitions.
    type Query: Serialize + DeserializeOwned + Send + 'static;
    /// One result of a query.
    type Item: Serialize + DeserializeOwned + Send + 'static;

    /// Executes a command. Its writes are stored atomically if it returns `Ok`.
    ///
    /// If the executor changes meanwhile, the writes are discarded and the command runs again. Start
    /// side effects with [`Entries::spawn`], which waits until the writes are stored.
    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, Self::Value>,
        command: Self::Command,
    ) -> Result<Self::Reply, HandlerError>;

    /// Returns the results of a coverage query for one page of this partition's entries.
    ///
    /// It is called for every page, even an empty one. A page may be evaluated again after a
    /// timeout, but the caller receives only one evaluation. The default rejects the query.
    fn handle_coverage(
        &mut self,
        query: Self::Query,
        page: Vec<(Bytes, Self::Value)>,
    ) -> Result<Vec<Self::Item>, HandlerError> {
        let _ = (query, page);
        Err(NO_COVERAGE.into())
    }

    /// Called when this node becomes the executor, and before any command on an inactive handler.
    /// Until [`deactivate`](Handler::deactivate), only this handler's commands change the entries,
    /// so it can load a cache here. [`Entries::key`] is empty.
    ///
    /// After an error, commands fail as busy, and the activation is retried with a backoff. An
    /// activation is no lock: handlers on several nodes can be active at once.
    fn activate(&mut self, entries: &Entries<'_, Self::Value>) -> Result<(), HandlerError> {
        let _ = entries;
        Ok(())
    }

    /// Called after [`activate`](Handler::activate), even a failed one, once a cache may be wrong:
    /// when the executor changes, another node changes the entries, a command panics, or its writes
    /// are not stored.
    fn deactivate(&mut self) {}

    /// Returns whether a sloppy call may run on a fallback while no owner is up.
    ///
    /// A fallback has only the entries that were written during the outage, and its writes later
    /// replace those of the owners. That suits commands that overwrite a value or add a unique key;
    /// reject the others if [`Entries::is_fallback`] holds. [`start`](Handler::start) is not called
    /// on a fallback.
    fn runs_on_fallbacks() -> bool
    where
        Self: Sized,
    {
        false
    }

    /// Called when this node starts to own the partition: at boot, or after a ring change.
    fn start(&mut self) {}

    /// Called when this node stops owning the partition, or a resize replaces the partition. It is
    /// not called at shutdown; implement [`Drop`] for that.
    fn stop(&mut self) {}

    /// Called before the partition is handed off to `to`. An error postpones the handoff and is
    /// shown to the operator.
    fn handoff_starting(&mut self, to: &NodeName) -> Result<(), HandlerError> {
        let _ = to;
        Ok(())
    }

    /// Called when the partition has been handed off to `to`.
    fn handoff_finished(&mut self, to: &NodeName) {
        let _ = to;
    }

    /// Called when a handoff is aborted. The partition stays on this node.
    fn handoff_cancelled(&mut self) {}
}

/// The error text of a service that implements no coverage queries.
pub const NO_COVERAGE: &str = "the service does not support coverage queries";

/// The reason why a call of a [`Handler`] failed. The caller receives its text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandlerError {
    /// The handler rejected the call. Strings convert into this variant.
    #[error("{0}")]
    Rejected(String),
    /// This key belongs to another partition.
    #[error(
        "the key '{}' is in another partition; give it the hash tag of the call's key",
        .0.escape_ascii()
    )]
    OtherPartition(Bytes),
    /// A key, or the writes of the command together, exceed a limit.
    #[error("{0}")]
    TooLarge(String),
    /// A value, command or reply cannot be encoded or decoded.
    #[error("{0}")]
    Codec(String),
    /// The store cannot be read.
    #[error("failed to read the store: {0}")]
    Storage(String),
    /// The command cannot run now, for this reason. The caller gets a retryable error, and a timer
    /// or message runs again later.
    #[error("{HANDLER_BUSY}{0}")]
    Busy(String),
    /// The call or the cluster does not allow this timer, message or future.
    #[error("{0}")]
    Unsupported(String),
    /// The result of [`Entries::defer`], which is no failure: the command's writes are stored.
    #[error("the command has deferred its reply without a future")]
    Deferred,
}

impl From<String> for HandlerError {
    fn from(text: String) -> HandlerError {
        HandlerError::Rejected(text)
    }
}

impl From<&str> for HandlerError {
    fn from(text: &str) -> HandlerError {
        text.to_owned().into()
    }
}

/// One page of a [`scan`](Entries::scan).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanPage<V> {
    /// The keys and values, ordered by slot and then by key.
    pub entries: Vec<(Bytes, V)>,
    /// The start of the next page. `None` if this is the last one.
    pub next: Option<Cursor>,
}

/// The encoded entries behind [`Entries`]. Implemented by the node.
#[doc(hidden)]
pub trait RawEntries {
    fn node(&self) -> &NodeName;
    fn partition(&self) -> Partition;
    fn unix_ms(&self) -> u64;
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, HandlerError>;
    /// Stores a value, or deletes the key if it is `None`.
    fn write(&mut self, key: &[u8], value: Option<Bytes>) -> Result<(), HandlerError>;
    fn scan(
        &self,
        prefix: &[u8],
        from: Cursor,
        limit: usize,
    ) -> Result<ScanPage<Bytes>, HandlerError>;
    fn is_fallback(&self) -> bool {
        false
    }
    /// Returns whether a scan may omit `key`, whose value cannot be decoded.
    fn may_skip(&self, key: &Bytes, error: &HandlerError) -> bool {
        let _ = (key, error);
        false
    }
    /// Buffers an action of the command on `call_key`.
    fn perform(&mut self, call_key: &[u8], action: Action<'_>) -> Result<(), HandlerError> {
        let _ = (call_key, action);
        let text = "these entries support only reads and writes";
        Err(HandlerError::Unsupported(text.to_owned()))
    }
}

/// The entries of a partition, as one command sees them. Reads include the command's own writes.
///
/// Keys map to partitions by hash slot. Only keys with the same `{hash tag}` as the call's
/// [`key`](Entries::key) are certain to be in this partition; using a key of another partition
/// fails with [`HandlerError::OtherPartition`].
pub struct Entries<'a, V> {
    key: &'a [u8],
    raw: &'a mut dyn RawEntries,
    values: PhantomData<fn() -> V>,
}

impl<'a, V: Serialize + DeserializeOwned> Entries<'a, V> {
    /// Creates the context of a command. For use by the node only.
    #[doc(hidden)]
    pub fn new(key: &'a [u8], raw: &'a mut dyn RawEntries) -> Entries<'a, V> {
        let values = PhantomData;
        Entries { key, raw, values }
    }

    /// Returns the key by which the call was routed.
    pub fn key(&self) -> &'a [u8] {
        self.key
    }

    /// Returns the name of this node.
    pub fn node(&self) -> &NodeName {
        self.raw.node()
    }

    /// Returns the partition.
    pub fn partition(&self) -> Partition {
        self.raw.partition()
    }

    /// Returns this node's Unix time in milliseconds.
    pub fn unix_ms(&self) -> u64 {
        self.raw.unix_ms()
    }

    /// Returns whether the command runs on a fallback, which lacks most entries. See
    /// [`Handler::runs_on_fallbacks`].
    pub fn is_fallback(&self) -> bool {
        self.raw.is_fallback()
    }

    /// Returns the value of `key`, or `None` if it does not exist. Fails if the value cannot be
    /// decoded.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<V>, HandlerError> {
        let key = key.as_ref();
        let value = self.raw.get(key)?;
        value.map(|value| decode_value(key, &value)).transpose()
    }

    /// Sets the value of `key`. Fails if the key exceeds 4 KiB, or the command's writes exceed
    /// 10,000 keys or 16 MiB.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: &V) -> Result<(), HandlerError> {
        let value = encode(value, "the value")?;
        self.raw.write(key.as_ref(), Some(value))
    }

    /// Deletes `key`, whether or not it exists. The limits of [`put`](Entries::put) apply.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<(), HandlerError> {
        self.raw.write(key.as_ref(), None)
    }

    /// Returns up to `limit` of the partition's entries whose keys start with `prefix`, beginning
    /// at `from` or, for `None`, at the first one.
    ///
    /// The work per page is bounded, so a page can be short or empty without being the last one.
    ///
    /// A value that cannot be decoded fails the scan, except in [`Handler::activate`]. There it is
    /// omitted, and the commands that use its key fail instead.
    pub fn scan(
        &self,
        prefix: impl AsRef<[u8]>,
        from: Option<Cursor>,
        limit: usize,
    ) -> Result<ScanPage<V>, HandlerError> {
        let from = from.unwrap_or_default();
        let ScanPage { entries, next } = self.raw.scan(prefix.as_ref(), from, limit)?;
        let mut decoded = Vec::with_capacity(entries.len());
        for (key, value) in entries {
            match decode_value(&key, &value) {
                Ok(value) => decoded.push((key, value)),
                Err(error) if self.raw.may_skip(&key, &error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(ScanPage {
            entries: decoded,
            next,
        })
    }
}

impl<V> fmt::Debug for Entries<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entries")
            .field("partition", &self.raw.partition())
            .finish_non_exhaustive()
    }
}

/// Maximum length of a decode error, which may quote the value that it failed at.
const MAX_ERROR_CHARS: usize = 300;

/// Encodes one of a handler's types as MessagePack. The error names `description`.
pub fn encode(value: &impl Serialize, description: &str) -> Result<Bytes, HandlerError> {
    let encoded = rmp_serde::to_vec_named(value).map(Bytes::from);
    encoded.map_err(|error| HandlerError::Codec(format!("cannot encode {description}: {error}")))
}

/// Decodes the result of [`encode`]. The error names `description`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], description: &str) -> Result<T, HandlerError> {
    rmp_serde::from_slice(bytes).map_err(|error| {
        let text = format!("cannot decode {description}: {error}");
        HandlerError::Codec(text.chars().take(MAX_ERROR_CHARS).collect())
    })
}

/// Decodes the stored value of `key`. The error names the key.
#[doc(hidden)]
pub fn decode_value<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, HandlerError> {
    rmp_serde::from_slice(value).map_err(|error| undecodable_value(key, &error))
}

fn undecodable_value(key: &[u8], error: &rmp_serde::decode::Error) -> HandlerError {
    let cause: String = error.to_string().chars().take(MAX_ERROR_CHARS).collect();
    let key = key.escape_ascii();
    HandlerError::Codec(format!(
        "cannot decode a stored value, of the key '{key}': {cause}"
    ))
}
