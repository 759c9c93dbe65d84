//! Transactions: MULTI, EXEC and WATCH.

use std::fmt;

use rkv_messages::tunnel::TunnelMode;
use rkv_resp::Reply;
use tokio::time::Instant;

use super::command::{Arg, Command, Input};
use super::tunnel::Tunnel;
use super::value::{Value, to_result};
use super::{FromValue, Redis};
use crate::client::unexpected_reply;
use crate::error::{Error, Result};

/// The results of a transaction's commands.
type Results = Vec<Result<Value>>;

/// Watched keys, on which a transaction depends. Created by [`Redis::watch`]. Dropping it ends the
/// watch, and so do 60 seconds without a call.
///
/// ```no_run
/// # async fn example(redis: rkv_client::Redis) -> rkv_client::Result<()> {
/// loop {
///     let mut watch = redis.watch(["stock"]).await?;
///     if watch.command(["GET", "stock"]).await?.as_int() < Some(1) {
///         break;
///     }
///     let commands = [("INCRBY", "stock", -1), ("INCRBY", "sold", 1)];
///     if watch.exec(commands).await?.is_some() {
///         break;
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct Watch {
    /// `None` after a call has failed or was cancelled.
    tunnel: Option<Tunnel>,
}

impl Redis {
    /// Runs commands between MULTI and EXEC, and returns the result of each.
    ///
    /// The transaction is atomic only on a Raft keyspace, and a quorum keyspace rejects one that
    /// both reads and writes. As in Redis, an invalid command rejects the whole transaction, but
    /// one that fails during execution does not undo the others.
    pub async fn transaction(
        &self,
        commands: impl IntoIterator<Item = impl Into<Command>>,
    ) -> Result<Vec<Result<Value>>> {
        let (body, started) = (transaction_body(commands)?, Instant::now());
        let mut multi = multi()?;
        multi.key = body.key.clone();
        let (mut tunnel, replies) = Tunnel::open(self, TunnelMode::Session, &multi).await?;
        check_accepted(replies)?;
        let results = exec(&mut tunnel, &body, started).await?;
        results.ok_or_else(unexpected_reply)
    }

    /// Watches keys of a Raft keyspace, for a transaction that runs only if they do not change.
    pub async fn watch(&self, keys: impl IntoIterator<Item = impl Arg>) -> Result<Watch> {
        let watch = Input::unchecked(&[Command::new("WATCH").args(keys)])?;
        let (tunnel, replies) = Tunnel::open(self, TunnelMode::Session, &watch).await?;
        check_accepted(replies)?;
        let tunnel = Some(tunnel);
        Ok(Watch { tunnel })
    }
}

impl Watch {
    /// Runs a command now, usually to read a watched key.
    pub async fn command(&mut self, command: impl Into<Command>) -> Result<Value> {
        self.query(command).await
    }

    /// Like [`command`](Watch::command), and converts the reply as [`Redis::query`] does.
    pub async fn query<T: FromValue>(&mut self, command: impl Into<Command>) -> Result<T> {
        let input = Input::of(&[command.into()])?;
        let connection_lost = || Error::Unreachable("the watch has lost its connection".to_owned());
        let mut tunnel = self.tunnel.take().ok_or_else(connection_lost)?;
        let result = input.results(tunnel.call(&input).await?).pop();
        self.tunnel = Some(tunnel);
        input.convert(result.ok_or_else(unexpected_reply)??)
    }

    /// Runs commands like [`Redis::transaction`]. Returns `None`, and applies nothing, if a watched
    /// key has changed or the watch was lost with its node.
    pub async fn exec(
        self,
        commands: impl IntoIterator<Item = impl Into<Command>>,
    ) -> Result<Option<Vec<Result<Value>>>> {
        let (body, started) = (transaction_body(commands)?, Instant::now());
        let Some(mut tunnel) = self.tunnel else {
            return Ok(None);
        };
        match tunnel.call(&multi()?).await {
            Ok(replies) => check_accepted(replies)?,
            Err(error) if error.is_retryable() => return Ok(None),
            Err(error) => return Err(error),
        }
        exec(&mut tunnel, &body, started).await
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

/// Returns MULTI. It is sent on its own, because if the user's rules deny it, the commands after it
/// would run one by one.
fn multi() -> Result<Input> {
    Input::unchecked(&[Command::new("MULTI")])
}

/// Returns the commands, followed by EXEC.
fn transaction_body(commands: impl IntoIterator<Item = impl Into<Command>>) -> Result<Input> {
    let mut commands: Vec<Command> = commands.into_iter().map(Into::into).collect();
    commands.iter().try_for_each(Command::check)?;
    commands.push(Command::new("EXEC"));
    let mut body = Input::unchecked(&commands)?;
    body.may_block = false;
    Ok(body)
}

/// Fails with the first error among the replies to commands that write nothing.
fn check_accepted(replies: Vec<Reply>) -> Result<()> {
    let mut replies = replies.into_iter();
    replies.try_for_each(|reply| to_result(reply, false).map(drop))
}

/// Sends the body of an open transaction. Returns `None` if a watched key has changed.
async fn exec(tunnel: &mut Tunnel, body: &Input, started: Instant) -> Result<Option<Results>> {
    let mut replies = tunnel.call_since(body, started).await?;
    match replies.pop() {
        Some(Reply::Array(results)) => Ok(Some(body.results(results))),
        Some(Reply::Null | Reply::NullArray) => Ok(None),
        // The rejection of a command says more than EXEC's own error.
        rejection => {
            replies.extend(rejection);
            check_accepted(replies)?;
            Err(unexpected_reply().after_write())
        }
    }
}
