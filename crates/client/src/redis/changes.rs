//! Watches: the changes of a keyspace, as a stream that survives node failures.
//!
//! The keyspace needs a [retention](crate::Policy::change_retention). A Raft keyspace reports its
//! committed transactions in order. A quorum keyspace reports the current state of each changed
//! key, possibly more than once, and in no order across keys; once writes stop, the last report is
//! the final state.
//!
//! ```no_run
//! # async fn example(client: rkv_client::Client) -> rkv_client::Result<()> {
//! let users = client.keyspace("orders").changes().prefix("user:");
//! let token = users.latest().await?;
//! // Load the current keys here; the stream then has every change since the token.
//! let mut changes = users.after(token).await?;
//! while let Some(batch) = changes.try_next().await? {
//!     println!("{:?}; resume after {}", batch.changes, batch.token);
//! }
//! # Ok(())
//! # }
//! ```

mod entries;

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use rkv_messages::tunnel::TunnelMode;
use rkv_resp::change_feed::Feed;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::entries::{Batcher, field};
use super::Redis;
use super::command::{Arg, Command, Input};
use super::tunnel::Tunnel;
use super::value::{Value, to_result};
use crate::client::{Client, unexpected_reply};
use crate::error::{Error, Result};
use crate::retry::jittered_delay;

pub use entries::{Batch, Change, Token};

/// How long a running stream retries failed reads before the caller gets the error.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The selection of a watch. Created by [`Client::changes`].
#[derive(Debug, Clone)]
pub struct Changes {
    redis: Redis,
    feed: Feed,
}

/// # Watches
impl Client {
    /// Selects all [changes](crate::changes) of this client's [`keyspace`](Client::keyspace).
    pub fn changes(&self) -> Changes {
        Changes {
            redis: self.redis(),
            feed: Feed::Prefix(Bytes::new()),
        }
    }
}

impl Changes {
    /// Selects the keys that start with `prefix` instead.
    #[must_use]
    pub fn prefix(self, prefix: impl Arg) -> Changes {
        let feed = Feed::Prefix(prefix.to_arg());
        Changes { feed, ..self }
    }

    /// Selects one key instead.
    #[must_use]
    pub fn key(self, key: impl Arg) -> Changes {
        let feed = Feed::Key(key.to_arg());
        Changes { feed, ..self }
    }

    /// Returns the current position. Every write that starts later follows it.
    pub async fn latest(&self) -> Result<Token> {
        let command = ("XINFO", "STREAM", self.feed.name());
        let info = self.connection().call(command.into()).await?;
        Token::decode(field(&info, "last-generated-id"))
    }

    /// Starts a watch at the current position.
    pub async fn start(&self) -> Result<ChangeStream> {
        let limit = self.redis.timeout()?;
        let deadline = Instant::now() + limit;
        // `latest` has the same limit, and reports its last failure when that expires.
        let token = self.latest().await?;
        let started = timeout_at(deadline, self.after(token));
        started.await.unwrap_or(Err(Error::Timeout(limit)))
    }

    /// Starts a watch after `token`. Fails with [`Error::Compacted`] if the changes after it are no
    /// longer retained. The token must come from the same keyspace.
    pub async fn after(&self, token: Token) -> Result<ChangeStream> {
        let mut watcher = Watcher {
            connection: self.connection(),
            name: self.feed.name(),
            batcher: Batcher::after(token),
        };
        let first = watcher.read(&[]).await?;
        let rest = stream::unfold(Some(watcher), |watcher| async move {
            let mut watcher = watcher?;
            let result = watcher.next().await;
            let may_recover = watcher.connection.check_not_stopped().is_ok();
            let error = result.as_ref().err();
            let continues = error.is_none_or(|it| may_recover && it.is_retryable());
            Some((result, continues.then_some(watcher)))
        });
        let all = stream::iter(first.map(Ok)).chain(rest);
        Ok(ChangeStream(all.fuse().boxed()))
    }

    fn connection(&self) -> Connection {
        Connection {
            redis: self.redis.clone(),
            tunnel: None,
        }
    }
}

/// A [`Stream`] of the changes after a token, without a gap and, in a Raft keyspace, each once
/// and in order.
///
/// If its node fails, the stream resumes on another. After a minute without success it yields a
/// [retryable](Error::is_retryable) error, and can be polled again. Any other error ends it, such
/// as [`Error::Compacted`] once it is further behind than the keyspace's retention.
///
/// On an embedded node's own client, it ends with [`Error::Unreachable`] once that node has stopped.
#[must_use = "a stream reads nothing unless it is polled"]
pub struct ChangeStream(BoxStream<'static, Result<Batch>>);

impl ChangeStream {
    /// Waits for the next batch. Cancelling the call loses no change.
    pub async fn try_next(&mut self) -> Result<Option<Batch>> {
        self.0.next().await.transpose()
    }
}

impl Stream for ChangeStream {
    type Item = Result<Batch>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx)
    }
}

impl fmt::Debug for ChangeStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChangeStream").finish_non_exhaustive()
    }
}

/// The state of a [`ChangeStream`].
struct Watcher {
    connection: Connection,
    name: Bytes,
    batcher: Batcher,
}

impl Watcher {
    async fn next(&mut self) -> Result<Batch> {
        loop {
            if let Some(batch) = self.read(&["BLOCK", "0"]).await? {
                return Ok(batch);
            }
        }
    }

    /// Sends one XREAD. Returns `None` if its entries complete no transaction.
    async fn read(&mut self, options: &[&str]) -> Result<Option<Batch>> {
        let command = Command::new("XREAD").args(options).arg("STREAMS");
        let position = self.batcher.position().to_string();
        let command = command.arg(&self.name).arg(position);
        let reply = self.connection.call(command).await?;
        self.batcher.add(&reply)
    }
}

/// A Redis connection that moves to another node when a read fails.
struct Connection {
    redis: Redis,
    tunnel: Option<Tunnel>,
}

impl Connection {
    fn check_not_stopped(&self) -> Result<()> {
        self.redis.client.shared().check_not_stopped()
    }

    /// Runs a read. One that does not wait for changes has the client's timeout.
    async fn call(&mut self, command: Command) -> Result<Value> {
        let mut input = Input::of(&[command])?;
        // Routing by the stream's name would choose the same node after each failure.
        input.key = None;
        if input.may_block {
            return self.retry(&input, &mut None).await;
        }
        let (limit, mut last_error) = (self.redis.timeout()?, None);
        let result = timeout(limit, self.retry(&input, &mut last_error)).await;
        result.unwrap_or_else(|_| Err(last_error.unwrap_or(Error::Timeout(limit))))
    }

    async fn retry(&mut self, input: &Input, last_error: &mut Option<Error>) -> Result<Value> {
        let (mut attempts, mut first_failure) = (0, None);
        loop {
            match self.attempt(input).await {
                Err(error) if error.is_retryable() => {
                    self.check_not_stopped()?;
                    if first_failure.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT {
                        return Err(error);
                    }
                    tracing::debug!(%error, "failed to read changes; retrying");
                    *last_error = Some(error);
                    attempts += 1;
                    sleep(jittered_delay(attempts, MAX_RETRY_DELAY)).await;
                }
                Err(Error::Redis { code, message, .. }) if code == "COMPACTED" => {
                    return Err(Error::Compacted(message));
                }
                result => return result,
            }
        }
    }

    async fn attempt(&mut self, input: &Input) -> Result<Value> {
        let (mode, routing) = (TunnelMode::Session, input.routing_only());
        let mut tunnel = match self.tunnel.take() {
            Some(tunnel) => tunnel,
            None => Tunnel::open(&self.redis, mode, &routing).await?.0,
        };
        let reply = tunnel.call(input).await?.pop();
        let value = to_result(reply.ok_or_else(unexpected_reply)?, false)?;
        self.tunnel = Some(tunnel);
        Ok(value)
    }
}
