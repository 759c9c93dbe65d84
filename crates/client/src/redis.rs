//! Redis commands, transactions, scripts and subscriptions over the client's own connections.
//!
//! A node executes them as it does for a Redis client. `crates/redis/COMMANDS.md` lists the
//! commands of each kind of keyspace.
//!
//! ```no_run
//! # async fn example(client: rkv_client::Client) -> rkv_client::Result<()> {
//! let redis = client.keyspace("strong").redis();
//! redis.command(("ZADD", "scores", 42, "ann")).await?;
//! let rank: Option<u64> = redis.query(["ZRANK", "scores", "ann"]).await?;
//! assert_eq!(rank, Some(0));
//!
//! let job = redis.command(("BLPOP", "jobs", 30)).await?;
//! let sum = redis.eval("return ARGV[1] + redis.call('ZCARD', KEYS[1])", &["scores"], &[1]).await?;
//! # Ok(())
//! # }
//! ```

use std::time::Duration;

use rkv_messages::tunnel::TunnelMode;
use tokio::time::{Instant, sleep};

use crate::client::{Client, unexpected_reply};
use crate::error::Result;
use crate::strong::Strong;

pub mod changes;
mod command;
mod from_value;
mod subscription;
mod transaction;
mod tunnel;
mod value;

use command::Input;
use tunnel::Tunnel;

pub use command::{Arg, Command};
pub use from_value::FromValue;
pub use subscription::{Event, KeyEvent, Message, Subscription};
pub use transaction::Watch;
pub use value::Value;

/// A handle that runs Redis commands on one keyspace. Created by [`Client::redis`]; cheap to clone.
///
/// Each call has a Redis connection of its own, so a blocking command delays no other call, and no
/// state carries over from one call to the next.
///
/// # Errors
///
/// An error reply becomes [`Error::Redis`](crate::Error::Redis), except where another variant
/// describes it. A node without the Redis front end fails calls with
/// [`Error::Invalid`](crate::Error::Invalid) and the reason `no_redis`.
#[derive(Debug, Clone)]
pub struct Redis {
    client: Client,
    timeout: Option<Duration>,
}

/// # Redis commands
impl Client {
    /// Returns a handle that runs Redis commands on this client's [`keyspace`](Client::keyspace).
    /// Lists, streams, scripts and WATCH need a Raft keyspace:
    /// `client.keyspace("strong").redis()`.
    pub fn redis(&self) -> Redis {
        Redis {
            client: self.clone(),
            timeout: None,
        }
    }
}

impl<V> Strong<V> {
    /// Returns a handle that runs Redis commands on this keyspace.
    pub fn redis(&self) -> Redis {
        Redis {
            client: self.client.keyspace(&self.keyspace),
            timeout: self.timeout,
        }
    }
}

impl Redis {
    /// Returns a handle that uses `timeout` for each call instead of the client's timeout.
    pub fn within(&self, timeout: Duration) -> Redis {
        Redis {
            client: self.client.clone(),
            timeout: Some(timeout),
        }
    }

    fn timeout(&self) -> Result<Duration> {
        self.client.timeout_for(self.timeout)
    }

    /// Runs one command: an array, a tuple or a [`Command`].
    ///
    /// A blocking command such as BLPOP waits for its own timeout instead of the client's. Dropping
    /// the future cancels it; as in Redis, an element that was popped just before is lost.
    pub async fn command(&self, command: impl Into<Command>) -> Result<Value> {
        self.query(command).await
    }

    /// Like [`command`](Redis::command), and [converts](FromValue) the reply to `T`.
    ///
    /// ```no_run
    /// # use std::collections::HashMap;
    /// # async fn example(redis: rkv_client::Redis) -> rkv_client::Result<()> {
    /// let name: Option<String> = redis.query(["GET", "name"]).await?;
    /// let stock: HashMap<String, u32> = redis.query(["HGETALL", "stock"]).await?;
    /// let top: Vec<(String, f64)> = redis.query(("ZRANGE", "scores", 0, 9, "WITHSCORES")).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// A reply of another type fails with [`Error::Value`](crate::Error::Value) if the command is
    /// read-only, and otherwise with [`Error::Unknown`](crate::Error::Unknown), because the command
    /// has run. The client treats every custom command as a write.
    pub async fn query<T: FromValue>(&self, command: impl Into<Command>) -> Result<T> {
        let input = Input::of(&[command.into()])?;
        let deadline = Instant::now() + self.timeout()?;
        let (mut redis, mut tries) = (self.clone(), 0);
        loop {
            let result = redis.execute(&input).await?.pop();
            let error = match result.ok_or_else(unexpected_reply)? {
                Ok(value) => return input.convert(value),
                Err(error) => error,
            };
            tries += 1;
            let left = deadline - Instant::now();
            let delay = self.client.inner().dispatcher.retry.after(tries, &error);
            match delay.filter(|delay| left.saturating_sub(*delay).as_millis() > 0) {
                Some(delay) => {
                    sleep(delay).await;
                    redis = self.within(left - delay);
                }
                None => return Err(error),
            }
        }
    }

    /// Sends several commands in one request, and returns the result of each. They are not atomic,
    /// and a command that fails is not retried.
    pub async fn pipeline(
        &self,
        commands: impl IntoIterator<Item = impl Into<Command>>,
    ) -> Result<Vec<Result<Value>>> {
        let input = Input::of(&Vec::from_iter(commands.into_iter().map(Into::into)))?;
        self.execute(&input).await
    }

    /// Runs a Lua script on a Raft keyspace, with `keys` as `KEYS` and `args` as `ARGV`. Write
    /// `&[""; 0]` for an empty list.
    pub async fn eval(&self, script: &str, keys: &[impl Arg], args: &[impl Arg]) -> Result<Value> {
        let command = Command::from(("EVAL", script, keys.len()));
        self.command(command.args(keys).args(args)).await
    }

    async fn execute(&self, input: &Input) -> Result<Vec<Result<Value>>> {
        if input.is_empty() {
            return Ok(Vec::new());
        }
        let replies = if input.may_block {
            // A blocking command is sent only once there is a tunnel to close if it is cancelled.
            let mode = TunnelMode::Session;
            let (mut tunnel, _) = Tunnel::open(self, mode, &input.routing_only()).await?;
            tunnel.call(input).await?
        } else {
            Tunnel::open(self, TunnelMode::OneShot, input).await?.1
        };
        Ok(input.results(replies))
    }
}
