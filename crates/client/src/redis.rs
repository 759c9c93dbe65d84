//! Redis commands, transactions, scripts and subscriptions over the client's own connections.
//!
//! A node executes them as it does for a Redis client. `rel/redis/COMMANDS.md` lists the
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

use crate::client::Client;
use crate::strong::Strong;

mod calls;
pub mod changes;
mod command;
mod from_value;
mod subscription;
mod transaction;
mod tunnel;
mod value;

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
