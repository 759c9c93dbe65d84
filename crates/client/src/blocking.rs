//! A client for programs without an async runtime.
//!
//! ```no_run
//! # fn main() -> rkv_client::Result<()> {
//! let client = rkv_client::blocking::Client::connect(["127.0.0.1:7379"])?;
//! client.put("food", "nuts")?;
//! client.strong::<i64>("strong").update("visits", |n| *n += 1)?;
//! for key in client.scan("*") {
//!     println!("{:?}", key?);
//! }
//! // Any other call of the async client:
//! let pong = client.block_on(client.as_async().ping(1))?;
//! # Ok(())
//! # }
//! ```
//!
//! One background thread drives the connections, until the last handle is dropped. Any number of
//! threads can share a client.
//!
//! Within a tokio runtime, including `spawn_blocking`, every call fails with [`Error::Invalid`] and
//! the reason `cannot_block`. Use the async client there.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::builder::Builder;
use crate::changes::{self, ChangeStream, Token};
use crate::error::{Error, Result};
use crate::keyspaces::Policy;
use crate::outcome::{Outcome, ReadOptions, WriteOptions};
use crate::redis::{self, Arg, Command, FromValue, KeyEvent, Subscription, Value};
use crate::scan::Scan;
use crate::strong::Data;

/// The blocking form of [`crate::Client`].
pub type Client = Blocking<crate::Client>;
/// The blocking form of [`crate::Strong`].
pub type Strong<V> = Blocking<crate::Strong<V>>;
/// The blocking form of [`crate::Redis`].
pub type Redis = Blocking<redis::Redis>;
/// The blocking form of [`redis::Watch`].
pub type Watch = Blocking<redis::Watch>;
/// The blocking form of [`changes::Changes`].
pub type Changes = Blocking<changes::Changes>;

/// The blocking form of the async handle `T`.
#[derive(Debug, Clone)]
pub struct Blocking<T> {
    // Dropped before the runtime, which it may need.
    inner: T,
    runtime: Arc<Runtime>,
}

/// A runtime on its own thread, which exits when this is dropped.
#[derive(Debug)]
struct Runtime {
    handle: Handle,
    _stop: oneshot::Sender<()>,
}

impl Runtime {
    fn start() -> Result<Runtime> {
        check_can_block()?;
        let failed = |error| Error::Unreachable(format!("failed to start a runtime: {error}"));
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().map_err(failed)?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        let thread = std::thread::Builder::new().name("rkv-client".to_owned());
        thread
            .spawn(move || runtime.block_on(stopped))
            .map_err(failed)?;
        Ok(Runtime {
            handle,
            _stop: stop,
        })
    }

    fn block_on<T>(&self, future: impl Future<Output = Result<T>>) -> Result<T> {
        check_can_block()?;
        self.handle.block_on(future)
    }

    fn wrap<T>(self: &Arc<Self>, inner: T) -> Blocking<T> {
        let runtime = self.clone();
        Blocking { inner, runtime }
    }

    fn iterate<S>(self: &Arc<Self>, stream: S) -> Iter<S> {
        Iter(self.wrap(Some(stream)))
    }
}

fn check_can_block() -> Result<()> {
    match Handle::try_current() {
        Err(error) if error.is_missing_context() => Ok(()),
        _ => {
            let message = "the blocking client cannot be used within a tokio runtime or while a \
                           thread exits; use rkv_client::Client";
            Err(Error::invalid("cannot_block", message))
        }
    }
}

impl<T> Blocking<T> {
    /// Returns the async handle, for calls that have no blocking form.
    pub fn as_async(&self) -> &T {
        &self.inner
    }

    /// Waits for a call of an async handle.
    pub fn block_on<R>(&self, call: impl Future<Output = Result<R>>) -> Result<R> {
        self.runtime.block_on(call)
    }
}

/// Defines methods that wait for the async method of the same name.
macro_rules! blocking_methods {
    ($async_type:literal: $(fn $name:ident($($arg:ident: $type:ty),*) -> $output:ty;)*) => {
        $(#[doc = concat!("See [`", $async_type, "::", stringify!($name), "`].")]
        pub fn $name(&self, $($arg: $type),*) -> Result<$output> {
            self.block_on(self.inner.$name($($arg),*))
        })*
    };
}

impl Builder {
    /// Like [`build`](Builder::build), but returns a [blocking client](crate::blocking).
    pub fn build_blocking(self) -> Result<Client> {
        let runtime = Arc::new(Runtime::start()?);
        Ok(runtime.wrap(runtime.block_on(self.build())?))
    }
}

impl Client {
    /// Connects with the default settings. For others, use [`Builder::build_blocking`].
    pub fn connect(seeds: impl IntoIterator<Item = impl Into<String>>) -> Result<Client> {
        Builder::new().seeds(seeds).build_blocking()
    }

    /// See [`crate::Client::keyspace`].
    pub fn keyspace(&self, name: &str) -> Client {
        self.runtime.wrap(self.inner.keyspace(name))
    }

    /// See [`crate::Client::within`].
    pub fn within(&self, timeout: Duration) -> Client {
        self.runtime.wrap(self.inner.within(timeout))
    }

    /// See [`crate::Client::changes`].
    pub fn changes(&self) -> Changes {
        self.runtime.wrap(self.inner.changes())
    }

    /// See [`crate::Client::alter_keyspace`].
    pub fn alter_keyspace(&self, name: &str, policy: Policy) -> Result<(), crate::KeyspaceError> {
        self.block_on(async { Ok(self.inner.alter_keyspace(name, policy).await) })?
    }

    /// See [`crate::Client::strong`].
    pub fn strong<V>(&self, keyspace: &str) -> Strong<V> {
        self.runtime.wrap(self.inner.strong(keyspace))
    }

    /// See [`crate::Client::redis`].
    pub fn redis(&self) -> Redis {
        self.runtime.wrap(self.inner.redis())
    }

    blocking_methods! { "crate::Client":
        fn set_secret(secret: &str) -> ();
        fn set_user(name: &str, password: &str) -> ();
        fn get(key: impl AsRef<[u8]>) -> Option<Bytes>;
        fn put(key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> ();
        fn delete(key: impl AsRef<[u8]>) -> ();
        fn get_with(key: impl AsRef<[u8]>, options: &ReadOptions) -> Outcome<Option<Bytes>>;
        fn put_with(key: impl AsRef<[u8]>, value: impl Into<Bytes>, options: &WriteOptions) -> Outcome;
        fn delete_with(key: impl AsRef<[u8]>, options: &WriteOptions) -> Outcome;
        fn create(keyspace: &str, policy: Policy) -> bool;
    }

    /// See [`crate::Client::get_many`].
    #[must_use = "each key has its own result"]
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Vec<Result<Option<Bytes>>> {
        match check_can_block() {
            Ok(()) => self.runtime.handle.block_on(self.inner.get_many(keys)),
            Err(error) => vec![Err(error); keys.into_iter().count()],
        }
    }

    /// See [`crate::Client::put_many`].
    #[must_use = "each key has its own result"]
    pub fn put_many(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Into<Bytes>)>,
    ) -> Vec<Result<()>> {
        match check_can_block() {
            Ok(()) => self.runtime.handle.block_on(self.inner.put_many(entries)),
            Err(error) => vec![Err(error); entries.into_iter().count()],
        }
    }

    /// See [`crate::Client::scan`].
    pub fn scan(&self, pattern: impl AsRef<[u8]>) -> Iter<Scan> {
        self.runtime.iterate(self.inner.scan(pattern))
    }

    /// See [`crate::Client::scan_entries`].
    pub fn scan_entries(&self, pattern: impl AsRef<[u8]>) -> Iter<Scan<(Bytes, Bytes)>> {
        self.runtime.iterate(self.inner.scan_entries(pattern))
    }

    /// See [`crate::Client::lock`].
    pub fn lock(&self, name: impl AsRef<[u8]>, lease: Duration, wait: Duration) -> Result<Lock> {
        let lock = self.block_on(self.inner.lock(name, lease, wait))?;
        Ok(Lock(self.runtime.wrap(lock)))
    }

    /// See [`crate::Client::try_lock`].
    pub fn try_lock(&self, name: impl AsRef<[u8]>, lease: Duration) -> Result<Option<Lock>> {
        let lock = self.block_on(self.inner.try_lock(name, lease))?;
        Ok(lock.map(|lock| Lock(self.runtime.wrap(lock))))
    }
}

impl<V: Data> Strong<V> {
    /// See [`crate::Strong::with_ttl`].
    pub fn with_ttl(&self, ttl: Duration) -> Strong<V> {
        self.runtime.wrap(self.inner.with_ttl(ttl))
    }

    blocking_methods! { "crate::Strong":
        fn get(key: impl AsRef<[u8]>) -> Option<V>;
        fn put(key: impl AsRef<[u8]>, value: &V) -> ();
        fn insert(key: impl AsRef<[u8]>, value: &V) -> bool;
        fn delete(key: impl AsRef<[u8]>) -> ();
        fn compare_and_swap(key: impl AsRef<[u8]>, expected: Option<&V>, new: Option<&V>) -> bool;
        fn ttl(key: impl AsRef<[u8]>) -> Option<Duration>;
    }

    /// See [`crate::Strong::update`].
    pub fn update<R>(&self, key: impl AsRef<[u8]>, change: impl FnMut(&mut V) -> R) -> Result<R>
    where
        V: Default,
    {
        self.block_on(self.inner.update(key, change))
    }
}

impl Strong<i64> {
    blocking_methods! { "crate::Strong":
        fn add(key: impl AsRef<[u8]>, by: i64) -> i64;
    }
}

impl Changes {
    /// See [`changes::Changes::prefix`].
    #[must_use]
    pub fn prefix(self, prefix: impl Arg) -> Changes {
        self.runtime.wrap(self.inner.prefix(prefix))
    }

    /// See [`changes::Changes::key`].
    #[must_use]
    pub fn key(self, key: impl Arg) -> Changes {
        self.runtime.wrap(self.inner.key(key))
    }

    blocking_methods! { "changes::Changes":
        fn latest() -> Token;
    }

    /// See [`changes::Changes::start`].
    pub fn start(&self) -> Result<Iter<ChangeStream>> {
        Ok(self.runtime.iterate(self.block_on(self.inner.start())?))
    }

    /// See [`changes::Changes::after`]. After an error has ended the iterator, call this again with
    /// the token of the last batch.
    pub fn after(&self, token: Token) -> Result<Iter<ChangeStream>> {
        Ok(self
            .runtime
            .iterate(self.block_on(self.inner.after(token))?))
    }
}

impl Redis {
    /// See [`crate::Redis::query`].
    pub fn query<T: FromValue>(&self, command: impl Into<Command>) -> Result<T> {
        self.block_on(self.inner.query(command))
    }

    blocking_methods! { "crate::Redis":
        fn command(command: impl Into<Command>) -> Value;
        fn pipeline(commands: impl IntoIterator<Item = impl Into<Command>>) -> Vec<Result<Value>>;
        fn transaction(commands: impl IntoIterator<Item = impl Into<Command>>) -> Vec<Result<Value>>;
        fn eval(script: &str, keys: &[impl Arg], args: &[impl Arg]) -> Value;
        fn publish(channel: impl Arg, payload: impl Arg) -> u64;
    }

    /// See [`crate::Redis::watch`].
    pub fn watch(&self, keys: impl IntoIterator<Item = impl Arg>) -> Result<Watch> {
        Ok(self.runtime.wrap(self.block_on(self.inner.watch(keys))?))
    }

    /// See [`crate::Redis::subscribe`].
    pub fn subscribe(
        &self,
        channels: impl IntoIterator<Item = impl Arg>,
    ) -> Result<Iter<Subscription>> {
        let subscription = self.block_on(self.inner.subscribe(channels))?;
        Ok(self.runtime.iterate(subscription))
    }

    /// See [`crate::Redis::psubscribe`].
    pub fn psubscribe(
        &self,
        patterns: impl IntoIterator<Item = impl Arg>,
    ) -> Result<Iter<Subscription>> {
        let subscription = self.block_on(self.inner.psubscribe(patterns))?;
        Ok(self.runtime.iterate(subscription))
    }

    /// See [`crate::Redis::keyspace_events`].
    pub fn keyspace_events(&self, pattern: impl Arg) -> Result<Iter<Subscription<KeyEvent>>> {
        let subscription = self.block_on(self.inner.keyspace_events(pattern))?;
        Ok(self.runtime.iterate(subscription))
    }
}

impl Watch {
    /// See [`redis::Watch::command`].
    pub fn command(&mut self, command: impl Into<Command>) -> Result<Value> {
        self.runtime.block_on(self.inner.command(command))
    }

    /// See [`redis::Watch::query`].
    pub fn query<T: FromValue>(&mut self, command: impl Into<Command>) -> Result<T> {
        self.runtime.block_on(self.inner.query(command))
    }

    /// See [`redis::Watch::exec`].
    pub fn exec(
        self,
        commands: impl IntoIterator<Item = impl Into<Command>>,
    ) -> Result<Option<Vec<Result<Value>>>> {
        self.runtime.block_on(self.inner.exec(commands))
    }
}

/// The blocking form of [`crate::Lock`]. Dropping it waits for the release.
#[derive(Debug)]
#[must_use = "the lock is released when it is dropped"]
pub struct Lock(Blocking<crate::Lock>);

impl Lock {
    /// See [`crate::Lock::token`].
    pub fn token(&self) -> u64 {
        self.0.inner.token()
    }

    /// See [`crate::Lock::valid_until`].
    pub fn valid_until(&self) -> Instant {
        self.0.inner.valid_until()
    }

    /// See [`crate::Lock::renew`].
    pub fn renew(&mut self) -> Result<()> {
        self.0.runtime.block_on(self.0.inner.renew())
    }

    /// See [`crate::Lock::release`].
    pub fn release(mut self) -> Result<()> {
        self.0.runtime.block_on(self.0.inner.release_in_place())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // If this fails, the lease ends the lock.
        let _ = self.0.runtime.block_on(self.0.inner.release_in_place());
    }
}

/// An [`Iterator`] over a [`Scan`], a [`Subscription`] or a [`ChangeStream`]. It ends after the
/// first error.
#[derive(Debug)]
#[must_use = "an iterator does nothing unless it is consumed"]
pub struct Iter<S>(Blocking<Option<S>>);

impl<T, S: Stream<Item = Result<T>> + Unpin> Iter<S> {
    /// Like `next`, but yields [`Error::Timeout`] if no item arrives in time. That loses no item
    /// and does not end the iterator.
    pub fn next_within(&mut self, timeout: Duration) -> Option<Result<T>> {
        let Blocking { inner, runtime } = &mut self.0;
        let stream = inner.as_mut()?;
        let next = async { Ok(tokio::time::timeout(timeout, stream.next()).await) };
        let item = match runtime.block_on(next) {
            Ok(Ok(item)) => item?,
            Ok(Err(_)) => return Some(Err(Error::Timeout(timeout))),
            Err(error) => Err(error),
        };
        if item.is_err() {
            *inner = None;
        }
        Some(item)
    }
}

impl<T, S: Stream<Item = Result<T>> + Unpin> Iterator for Iter<S> {
    type Item = Result<T>;

    fn next(&mut self) -> Option<Result<T>> {
        self.next_within(Duration::MAX)
    }
}
