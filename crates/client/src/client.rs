//! The client and its operations.

mod write_count;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::MAX_BODY;
use rkv_messages::request::{Reply, Request};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use self::write_count::WriteCount;
use crate::dispatch::Dispatcher;
use crate::dispatch::operation::Operation;
use crate::dispatch::order::WrittenKeys;
use crate::dispatch::topology::Shared;
use crate::error::{Error, Result};
use crate::outcome::{Outcome, ReadOptions, WriteOptions};
use crate::strong::UpdateQueues;

/// Requests carry their timeout as a `u32` of milliseconds.
pub(crate) const MAX_TIMEOUT: Duration = Duration::from_millis(u32::MAX as u64);

/// A handle to a cluster.
///
/// Cheap to clone: all clones share one connection per node. Every method takes `&self`, so one
/// client can serve any number of tasks. The crate's guide explains [timeouts](crate#timeouts),
/// [cancellation](crate#cancellation) and [errors](crate#errors) for all calls.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
    keyspace: Option<Arc<str>>,
    /// Replaces the builder's timeout.
    pub(crate) timeout: Option<Duration>,
    pub(crate) writes: WriteCount,
}

pub(crate) struct Inner {
    pub(crate) dispatcher: Dispatcher,
    /// Limits the keys in the batches of `get_many` and `put_many`.
    pub(crate) batch_keys: Semaphore,
    pub(crate) updates: UpdateQueues,
    /// The runtime that drives the connections, for work that outlives a call.
    pub(crate) runtime: Handle,
    pub(crate) timeout: Duration,
    pub(crate) refresher: AbortHandle,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.refresher.abort();
    }
}

/// # Keys and values
impl Client {
    pub(crate) fn new(inner: Inner) -> Client {
        Client {
            inner: Arc::new(inner),
            keyspace: None,
            timeout: None,
            writes: WriteCount::default(),
        }
    }

    pub(crate) fn inner(&self) -> &Inner {
        &self.inner
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.inner.dispatcher.shared
    }

    /// Executes `operation` within its timeout.
    pub(crate) async fn run(&self, operation: &Operation) -> Result<(Reply, Bytes)> {
        let is_write = !operation.is_repeatable;
        if is_write {
            self.writes.add();
        }
        let result = self.inner.dispatcher.run(operation).await;
        if let Err(error) = &result {
            self.writes
                .remove_if(|| is_write && !error.was_maybe_applied());
        }
        result
    }

    /// Returns a client that records whether it, or a handle made from it, has written.
    #[doc(hidden)]
    pub fn tracking_writes(&self) -> Client {
        Client {
            writes: WriteCount::enabled(),
            ..self.clone()
        }
    }

    /// Returns whether a write may have been applied since `tracking_writes`.
    #[doc(hidden)]
    pub fn may_have_written(&self) -> bool {
        self.writes.is_positive()
    }

    /// Returns a client for the keyspace `name`. If the keyspace does not exist, its first
    /// operation fails.
    pub fn keyspace(&self, name: &str) -> Client {
        Client {
            keyspace: Some(name.into()),
            ..self.clone()
        }
    }

    /// Returns a client that uses `timeout` for each call, as do the handles made from it. It
    /// shares this client's connections.
    pub fn within(&self, timeout: Duration) -> Client {
        self.with_timeout(Some(timeout))
    }

    /// Returns a client with the timeout of a handle, if the handle has one.
    pub(crate) fn with_timeout(&self, timeout: Option<Duration>) -> Client {
        Client {
            timeout: timeout.or(self.timeout),
            ..self.clone()
        }
    }

    /// Writes `value` with the keyspace's write quorum, by default a majority of the key's
    /// replicas. For borrowed strings and bytes, use [`put_slice`](Client::put_slice).
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<(), Error> {
        let put = self.put_with(key, value, &WriteOptions::default()).await;
        put.map(drop)
    }

    /// Like [`put`](Client::put), but copies `value`: `put_slice("name", name.as_str())`.
    pub async fn put_slice(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let value = Bytes::copy_from_slice(value.as_ref());
        self.put(key, value).await
    }

    /// Reads with the keyspace's read quorum, by default a majority of the key's replicas. Returns
    /// `None` if the key does not exist.
    ///
    /// If the key holds a hash, a quorum keyspace returns `None`, whereas a Raft keyspace fails
    /// with a `WRONGTYPE` message. Read collections through [`redis`](Client::redis).
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        let got = self.get_with(key, &ReadOptions::default()).await;
        got.map(|got| got.value)
    }

    /// Deletes the key with the keyspace's write quorum, by default a majority of its replicas.
    /// Succeeds if the key does not exist.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<(), Error> {
        let deleted = self.delete_with(key, &WriteOptions::default()).await;
        deleted.map(drop)
    }

    /// Writes to the first `n` of the key's replicas and waits for `w` acknowledgements.
    ///
    /// Fails with [`Error::QuorumNotMet`], which also lists the replicas' results, if fewer than
    /// `w` acknowledge. [`was_maybe_applied`](Error::was_maybe_applied) then reports whether a
    /// replica may have stored the value anyway.
    pub async fn put_quorum(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        n: u32,
        w: u32,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        let options = WriteOptions::default().n(n).w(w).timeout(timeout);
        self.put_with(key, value, &options).await
    }

    /// Reads from the first `n` of the key's replicas and waits for `r` replies. With r + w > n a
    /// read sees every acknowledged write, unless a fallback counted towards either quorum.
    pub async fn get_quorum(
        &self,
        key: impl AsRef<[u8]>,
        n: u32,
        r: u32,
        timeout: Duration,
    ) -> Result<Outcome<Option<Bytes>>, Error> {
        let options = ReadOptions::default().n(n).r(r).timeout(timeout);
        self.get_with(key, &options).await
    }

    /// Deletes from the first `n` of the key's replicas and waits for `w` of them.
    pub async fn delete_quorum(
        &self,
        key: impl AsRef<[u8]>,
        n: u32,
        w: u32,
        timeout: Duration,
    ) -> Result<Outcome, Error> {
        let options = WriteOptions::default().n(n).w(w).timeout(timeout);
        self.delete_with(key, &options).await
    }

    /// Writes with explicit quorums, TTL and timeout.
    pub async fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<Outcome, Error> {
        let (key, value) = (Bytes::copy_from_slice(key.as_ref()), value.into());
        if value.len() > MAX_BODY {
            let message = format!(
                "the value has {} bytes; the maximum is {MAX_BODY}",
                value.len()
            );
            return Err(Error::invalid("value_too_large", message));
        }
        let ttl_ms = options.ttl.map(ttl_ms).transpose()?;
        let request = Request::Put {
            keyspace: self.space(),
            key: key.clone(),
            ttl_ms,
            n: options.n,
            w: options.w,
            pw: options.pw,
        };
        let operation = self.write_operation("put", key, request, value, options)?;
        written(self.run(&operation).await?)
    }

    /// Deletes with explicit quorums and timeout.
    pub async fn delete_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &WriteOptions,
    ) -> Result<Outcome, Error> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let request = Request::Delete {
            keyspace: self.space(),
            key: key.clone(),
            n: options.n,
            w: options.w,
            pw: options.pw,
        };
        let operation = self.write_operation("delete", key, request, Bytes::new(), options)?;
        written(self.run(&operation).await?)
    }

    /// Reads with explicit quorums and timeout.
    pub async fn get_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &ReadOptions,
    ) -> Result<Outcome<Option<Bytes>>, Error> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let request = Request::Get {
            keyspace: self.space(),
            key: key.clone(),
            n: options.n,
            r: options.r,
            pr: options.pr,
        };
        let operation = Operation {
            name: "get",
            key,
            request,
            value: Bytes::new(),
            leader_scope: None,
            target: None,
            is_repeatable: true,
            written: WrittenKeys::default(),
            timeout: self.timeout_for(options.timeout)?,
        };
        match self.run(&operation).await? {
            (
                Reply::Got {
                    found, replicas, ..
                },
                body,
            ) => Ok(Outcome::finished(found.then_some(body), replicas)),
            _ => Err(unexpected_reply()),
        }
    }

    fn write_operation(
        &self,
        name: &'static str,
        key: Bytes,
        request: Request,
        value: Bytes,
        options: &WriteOptions,
    ) -> Result<Operation, Error> {
        Ok(Operation {
            name,
            written: WrittenKeys::one(self.keyspace.as_deref(), &key),
            key,
            request,
            value,
            leader_scope: None,
            target: None,
            is_repeatable: false,
            timeout: self.timeout_for(options.timeout)?,
        })
    }

    pub(crate) fn space(&self) -> Option<String> {
        self.keyspace.as_deref().map(str::to_owned)
    }

    /// Returns the requested timeout, or the client's default. Fails if it is below 1 ms.
    pub(crate) fn timeout_for(&self, requested: Option<Duration>) -> Result<Duration, Error> {
        let timeout = requested.or(self.timeout).unwrap_or(self.inner.timeout);
        match timeout.as_millis() {
            0 => Err(Error::invalid(
                "bad_timeout",
                "the timeout must be at least 1 ms",
            )),
            _ => Ok(timeout.min(MAX_TIMEOUT)),
        }
    }
}

/// Converts a TTL to milliseconds, capped at the most that Redis commands accept. Fails if it is
/// below 1 ms.
pub(crate) fn ttl_ms(ttl: Duration) -> Result<u64> {
    const MAX_TTL_MS: u128 = 1 << 62;
    match ttl.as_millis().min(MAX_TTL_MS) {
        0 => {
            let message = "the TTL must be at least 1 ms; to remove a value now, delete it";
            Err(Error::invalid("bad_ttl", message))
        }
        ms => Ok(ms as u64),
    }
}

fn written((reply, _): (Reply, Bytes)) -> Result<Outcome, Error> {
    match reply {
        Reply::Written { replicas, .. } => Ok(Outcome::finished((), replicas)),
        _ => Err(unexpected_reply().after_write()),
    }
}

pub(crate) fn unexpected_reply() -> Error {
    Error::Protocol("the reply does not match the request".to_owned())
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("seeds", &self.shared().seeds)
            .field("keyspace", &self.keyspace)
            .finish_non_exhaustive()
    }
}
