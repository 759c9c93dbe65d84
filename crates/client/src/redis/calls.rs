//! Runs single commands, pipelines and scripts.

use std::time::Duration;

use rkv_messages::tunnel::TunnelMode;
use tokio::time::{Instant, sleep};

use super::command::Input;
use super::tunnel::Tunnel;
use super::{Arg, Command, FromValue, Redis, Value};
use crate::client::unexpected_reply;
use crate::error::Result;

impl Redis {
    /// Returns a handle that uses `timeout` for each call instead of the client's timeout.
    pub fn within(&self, timeout: Duration) -> Redis {
        Redis {
            client: self.client.clone(),
            timeout: Some(timeout),
        }
    }

    pub(super) fn timeout(&self) -> Result<Duration> {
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

    pub(super) async fn execute(&self, input: &Input) -> Result<Vec<Result<Value>>> {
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
