//! Creation of keyspaces, their properties and their shards.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_ring::NodeName;
use rkv_ring::keyspace::Settings;

use crate::client::{Client, unexpected_reply};
use crate::error::Result;
use crate::strong::{INSPECT_KEYSPACE, Strong};

/// Name of the command that manages a keyspace.
pub(crate) const KEYSPACE_COMMAND: &str = "rkv.keyspace";

/// The properties of a keyspace or of `rkv_node::Node::machines`. The default describes a Raft
/// keyspace with a single shard, which suits most uses.
///
/// With several shards, all keys of one Redis script or transaction must share a hash slot, such as
/// `{ann}name` and `{ann}age`. Sharding changes nothing else for clients.
#[derive(Debug, Clone, Default, Eq)]
pub struct Policy {
    shards: Option<RangeInclusive<u16>>,
    properties: BTreeMap<String, String>,
}

impl PartialEq for Policy {
    fn eq(&self, other: &Policy) -> bool {
        self.shard_range() == other.shard_range() && self.properties == other.properties
    }
}

impl Policy {
    /// Describes a quorum keyspace in which the last write wins. It has no shards, and takes most
    /// of its properties through [`set`](Policy::set).
    pub fn quorum() -> Policy {
        Policy::default().set("rule", "lww")
    }

    /// Sets any property as `rkv keyspace create` takes it. The cluster validates it.
    ///
    /// ```
    /// # use rkv_client::Policy;
    /// let sessions = Policy::quorum().set("w", 3).set("ttl_ms", 60_000);
    /// let carts = Policy::quorum().set("rule", "siblings");
    /// ```
    pub fn set(mut self, name: &str, value: impl ToString) -> Policy {
        let value = value.to_string();
        if name == "shards"
            && let Some(shards) = parse_range(&value)
        {
            return self.shards(shards);
        }
        self.properties.insert(name.to_owned(), value);
        self
    }

    /// Retains changes for this long, rounded up to seconds, which enables
    /// [watches](crate::changes). Zero, the default, disables them.
    pub fn change_retention(self, retention: Duration) -> Policy {
        self.set("change_retention_s", seconds(retention))
    }

    /// Sets the minimum and maximum number of shards. Default: `1..=1`.
    pub fn shards(mut self, shards: RangeInclusive<u16>) -> Policy {
        self.properties.remove("shards");
        self.shards = Some(shards);
        self
    }

    /// Splits a shard that has more keys than this. Adjacent shards are merged when together they
    /// have fewer than half as many. Default: 1,000,000, unless another limit is set.
    pub fn keys_per_shard(self, keys: u64) -> Policy {
        self.set("keys_per_shard", keys)
    }

    /// Like [`keys_per_shard`](Policy::keys_per_shard), but limits the size in bytes. A state
    /// machine can [report](crate::Machine::reported_size) its own sizes.
    pub fn bytes_per_shard(self, bytes: u64) -> Policy {
        self.set("bytes_per_shard", bytes)
    }

    /// Like [`keys_per_shard`](Policy::keys_per_shard), but limits the commands per second. A state
    /// machine can weigh its [commands](crate::Cx::set_load) and
    /// [queries](crate::Machine::query_load).
    pub fn load_per_shard(self, commands: u64) -> Policy {
        self.set("load_per_shard", commands)
    }

    /// Merges adjacent shards that together use less than this fraction of the per-shard limits.
    /// Default: 0.5.
    pub fn merge_ratio(self, ratio: f64) -> Policy {
        self.set("merge_ratio", ratio)
    }

    /// Sets the load of a state machine's query for a key that has no state. Default: 1.
    pub fn missing_key_load(self, load: u32) -> Policy {
        self.set("missing_key_load", load)
    }

    /// Sets the minimum time between two measurements of a shard's size, which read all its keys.
    /// It is rounded up to seconds, and must be from 1 s, the default, to one day.
    pub fn stats_interval(self, interval: Duration) -> Policy {
        self.set("stats_interval_s", seconds(interval))
    }

    /// Sets the pause between two checks whether a shard must be split or merged. The default and
    /// the limits are those of [`stats_interval`](Policy::stats_interval).
    pub fn check_interval(self, interval: Duration) -> Policy {
        self.set("check_interval_s", seconds(interval))
    }

    /// Sets the time after a split or merge in which a shard is not changed again. Default: 10 s.
    /// The limits are those of [`stats_interval`](Policy::stats_interval).
    pub fn cooldown(self, cooldown: Duration) -> Policy {
        self.set("cooldown_s", seconds(cooldown))
    }

    /// Sets whether any replica may serve [`stale`](crate::Replicated::stale) reads. Default:
    /// `true`.
    pub fn stale_reads(self, enabled: bool) -> Policy {
        self.set("stale_reads", enabled)
    }

    /// Returns the minimum and maximum number of shards.
    pub fn shard_range(&self) -> RangeInclusive<u16> {
        self.shards.clone().unwrap_or(1..=1)
    }

    /// Returns another property, such as `keys_per_shard` or `cooldown_s`, as `rkv keyspace show`
    /// prints it. `None` if it has its default.
    pub fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(String::as_str)
    }

    /// Returns the policy with these properties of the ring; `None` if they are malformed.
    pub(crate) fn from_settings(Settings(mut properties): Settings) -> Option<Policy> {
        let shards = properties.remove("shards");
        let shards = Some(parse_range(shards.as_deref().unwrap_or("1"))?);
        Some(Policy { shards, properties })
    }

    /// Returns the policy as the keyspace properties that the ring stores.
    #[doc(hidden)]
    pub fn settings(&self) -> Settings {
        self.settings_with(*self != Policy::default())
    }

    fn settings_with(&self, names_shards: bool) -> Settings {
        let (min, max) = self.shard_range().into_inner();
        let shards = names_shards.then(|| ("shards".to_owned(), format!("{min}..{max}")));
        Settings(shards.into_iter().chain(self.properties.clone()).collect())
    }

    /// Returns the whole policy, as alternating names and values.
    pub(crate) fn arguments(&self) -> Vec<Bytes> {
        flatten(self.settings())
    }

    /// Returns `verb`, followed by only the properties that the caller has named.
    pub(crate) fn named_arguments(&self, verb: &'static str) -> Vec<Bytes> {
        let named = self.settings_with(self.shards.is_some());
        [vec![verb.into()], flatten(named)].concat()
    }
}

fn flatten(Settings(properties): Settings) -> Vec<Bytes> {
    let pairs = properties.into_iter();
    pairs
        .flat_map(|(name, value)| [name.into(), value.into()])
        .collect()
}

/// Parses `4`, `1..16` or `1..=16`. Both range forms are inclusive.
fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (min, max) = text.split_once("..").unwrap_or((text, text));
    Some(min.parse().ok()?..=max.strip_prefix('=').unwrap_or(max).parse().ok()?)
}

fn seconds(duration: Duration) -> String {
    duration.as_nanos().div_ceil(1_000_000_000).to_string()
}

/// A range of keys that one Raft group replicates.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shard {
    /// The Redis Cluster hash slots of the shard.
    pub slots: RangeInclusive<u16>,
    /// The number of keys in the shard.
    pub keys: u64,
    /// The leader's node, if there is a leader.
    pub leader: Option<NodeName>,
}

/// # Creating keyspaces
impl Client {
    /// Creates a keyspace. Returns `false` if it already exists with the properties that `policy`
    /// names, so a program can call this at every start. Other properties are not compared, except
    /// that a bare `Policy::default()` asks for a single shard.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = rkv_client::TestCluster::start(1).await?;
    /// # let client = cluster.client().await?;
    /// use rkv_client::Policy;
    ///
    /// let policy = Policy::default().shards(1..=16).keys_per_shard(100_000);
    /// assert!(client.create("accounts", policy).await?);
    /// let accounts = client.strong::<i64>("accounts");
    /// accounts.add("ann", 5).await?;
    /// assert_eq!(accounts.shards().await?.len(), 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Invalid`](crate::Error::Invalid) if the keyspace exists with another
    /// rule or another value of a named property, or if the name or the policy is invalid.
    /// [`alter_keyspace`](Client::alter_keyspace) changes an existing keyspace.
    pub async fn create(&self, keyspace: &str, policy: Policy) -> Result<bool> {
        let (args, started) = (policy.named_arguments("ensure"), Instant::now());
        let reply = match self.keyspace_command(keyspace, args).await {
            // An older node creates only Raft keyspaces, and compares the whole policy.
            Err(error) if error.has_reason("bad_command") && policy.property("rule").is_none() => {
                let args = [vec!["create".into()], policy.arguments()].concat();
                let left = self.timeout_for(None)?.saturating_sub(started.elapsed());
                let client = self.within(left.max(Duration::from_millis(1)));
                client.keyspace_command(keyspace, args).await
            }
            reply => reply,
        };
        match reply? {
            Reply::Integer(created) => Ok(created == 1),
            _ => Err(unexpected_reply().after_write()),
        }
    }

    /// Returns the current shards of a keyspace.
    pub(crate) async fn shards(&self, keyspace: &str) -> Result<Vec<Shard>> {
        let args = vec![Bytes::from_static(b"shards")];
        let reply = self.keyspace_command(keyspace, args).await?;
        let Reply::Array(fields) = reply else {
            return Err(unexpected_reply());
        };
        let (shards, _) = fields.as_chunks::<4>();
        let shards = shards.iter().map(|fields| parse_shard(fields));
        shards.collect::<Option<_>>().ok_or_else(unexpected_reply)
    }

    pub(crate) async fn keyspace_command(&self, keyspace: &str, args: Vec<Bytes>) -> Result<Reply> {
        let operation = match args.first().map(|verb| &verb[..]) {
            Some(b"shards" | b"describe" | b"properties" | b"list") => INSPECT_KEYSPACE,
            _ => "keyspace",
        };
        let name = Bytes::from_static(KEYSPACE_COMMAND.as_bytes());
        let command = [name].into_iter().chain(args).collect();
        let key = Bytes::copy_from_slice(keyspace.as_bytes());
        let keys = Strong::<()>::new(self.clone(), keyspace);
        keys.run(operation, key, command).await
    }
}

impl<V> Strong<V> {
    /// Returns the current shards of the keyspace.
    pub async fn shards(&self) -> Result<Vec<Shard>> {
        self.client
            .with_timeout(self.timeout)
            .shards(&self.keyspace)
            .await
    }
}

fn parse_shard(fields: &[Reply]) -> Option<Shard> {
    let text = |at: usize| match fields.get(at) {
        Some(Reply::Bulk(bytes)) => str::from_utf8(bytes).ok(),
        _ => None,
    };
    Some(Shard {
        slots: text(0)?.parse().ok()?..=text(1)?.parse().ok()?,
        keys: text(2)?.parse().ok()?,
        leader: Some(text(3)?)
            .filter(|it| !it.is_empty())
            .map(NodeName::from),
    })
}
