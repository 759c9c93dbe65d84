//! What a command can start besides its writes: timers, messages and futures.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;

use super::{Entries, Handler, HandlerError, encode};

/// A future that a command has started.
#[doc(hidden)]
pub type BoxFuture<T = ()> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A call of the method of [`Entries`] with the same name.
#[doc(hidden)]
pub enum Action<'a> {
    Schedule {
        name: &'a [u8],
        delay: Duration,
        command: Bytes,
    },
    Cancel {
        name: &'a [u8],
    },
    Send {
        service: &'a str,
        key: &'a [u8],
        command: Bytes,
    },
    Spawn(BoxFuture),
    Defer(BoxFuture<Result<Bytes, HandlerError>>),
    Discard,
}

/// # Timers, messages and futures
///
/// They take effect only if the command succeeds, and only once a majority of the owners has its
/// writes.
impl<V> Entries<'_, V> {
    /// Sets the timer `name` of the call's key, which executes `command` on that key after `delay`.
    /// It replaces the key's timer of the same name. Call it as `entries.schedule::<Self>(..)`.
    ///
    /// The timer is stored with the command's writes, so it survives restarts and moves with its
    /// partition. If its command fails with [`HandlerError::Rejected`], the error is logged and the
    /// timer is deleted. After any other error, or a panic, it runs again.
    ///
    /// Fails with [`HandlerError::Busy`] if the partition has 100,000 timers and messages, and with
    /// [`HandlerError::Unsupported`] in a call without a majority quorum.
    pub fn schedule<H: Handler<Value = V>>(
        &mut self,
        name: impl AsRef<[u8]>,
        delay: Duration,
        command: &H::Command,
    ) -> Result<(), HandlerError> {
        let action = Action::Schedule {
            name: name.as_ref(),
            delay,
            command: encode(command, "the timer's command")?,
        };
        self.raw.perform(self.key, action)
    }

    /// Deletes the timer `name` of the call's key, if there is one.
    pub fn cancel(&mut self, name: impl AsRef<[u8]>) -> Result<(), HandlerError> {
        let name = name.as_ref();
        self.raw.perform(self.key, Action::Cancel { name })
    }

    /// Sends `command` to `key` of `service`, whose handler is `H`. The reply is discarded.
    ///
    /// The message is stored with the command's writes, and is delivered until the receiver has
    /// executed or rejected it. The receiver ignores repetitions. Messages arrive in no particular
    /// order.
    ///
    /// Fails like [`schedule`](Entries::schedule), if no member runs `service`, and if this node's
    /// handler of that name cannot decode `command`.
    pub fn send<H: Handler>(
        &mut self,
        service: &str,
        key: impl AsRef<[u8]>,
        command: &H::Command,
    ) -> Result<(), HandlerError> {
        let action = Action::Send {
            service,
            key: key.as_ref(),
            command: encode(command, "the message")?,
        };
        self.raw.perform(self.key, action)
    }

    /// Runs `future` on the node's runtime, at most once. It is dropped if the node stops.
    ///
    /// Fails with [`HandlerError::Busy`] if the partition has 1,024 unfinished futures.
    pub fn spawn(
        &mut self,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), HandlerError> {
        self.raw.perform(self.key, Action::Spawn(Box::pin(future)))
    }

    /// Stores the command's writes, and replies with the result of `future`. The partition executes
    /// other commands meanwhile. Use it as `return entries.defer::<Self>(async move { .. })`.
    ///
    /// The future is dropped at the call's deadline. If it fails, the caller gets an error that
    /// counts as maybe applied, because the writes stay. The limit of [`spawn`](Entries::spawn)
    /// applies.
    pub fn defer<H: Handler<Value = V>>(
        &mut self,
        future: impl Future<Output = Result<H::Reply, HandlerError>> + Send + 'static,
    ) -> Result<H::Reply, HandlerError> {
        let encoded = Box::pin(async { encode(&future.await?, "the reply") });
        self.raw.perform(self.key, Action::Defer(encoded))?;
        Err(HandlerError::Deferred)
    }

    /// Undoes the writes, timers, messages and futures of this command so far. Use it before you
    /// return a typed error as a reply.
    pub fn discard(&mut self) {
        // Discarding cannot fail.
        let _ = self.raw.perform(self.key, Action::Discard);
    }
}
