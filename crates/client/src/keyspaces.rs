//! Strong keyspaces: how they are created, and how their keys are spread.

use std::ops::RangeInclusive;

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_ring::NodeName;
use rkv_ring::keyspace::Settings;

use crate::client::{Client, another_answer};
use crate::error::Result;
use crate::strong::Strong;

/// What the first argument is of commands about a keyspace.
const NAME: &str = "rkv.keyspace";

/// How the keys of a strong keyspace, or the states of `rkv_node::Node::machines`, are spread. What is left out is as good for most: one
/// shard.
///
/// With several, the commands of one script or transaction of Redis clients have keys that share a slot, such as `{ann}name` and
/// `{ann}age`. Nothing else differs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    shards: RangeInclusive<u16>,
    properties: Vec<(&'static str, String)>,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            shards: 1..=1,
            properties: Vec::new(),
        }
    }
}

impl Policy {
    /// How few and how many shards there may be. Default: one.
    pub fn shards(self, shards: RangeInclusive<u16>) -> Policy {
        Policy { shards, ..self }
    }

    /// A shard with more keys is split, and neighbours are merged that together have less than half as many. Default: 1,000,000,
    /// unless another limit is set.
    pub fn keys_per_shard(self, keys: u64) -> Policy {
        self.with("keys_per_shard", keys.to_string())
    }

    /// The same by bytes.
    pub fn bytes_per_shard(self, bytes: u64) -> Policy {
        self.with("bytes_per_shard", bytes.to_string())
    }

    /// The same by commands a second.
    pub fn load_per_shard(self, commands: u64) -> Policy {
        self.with("load_per_shard", commands.to_string())
    }

    /// Neighbours are merged that together use less than this part of what one may. Default: 0.5.
    pub fn merge_ratio(self, ratio: f64) -> Policy {
        self.with("merge_ratio", ratio.to_string())
    }

    /// Whether any replica may answer [`stale`](crate::Replicated::stale) reads. Default: yes.
    pub fn stale_reads(self, are_taken: bool) -> Policy {
        self.with("stale_reads", are_taken.to_string())
    }

    fn with(mut self, name: &'static str, value: String) -> Policy {
        self.properties.retain(|(known, _)| *known != name);
        self.properties.push((name, value));
        self
    }

    /// As the ring is told it.
    #[doc(hidden)]
    pub fn settings(&self) -> Settings {
        let (least, most) = (self.shards.start(), self.shards.end());
        let shards = ("shards", format!("{least}..{most}"));
        let all = (*self != Policy::default()).then_some(shards).into_iter();
        let all = all.chain(self.properties.iter().cloned());
        Settings(all.map(|(name, value)| (name.to_owned(), value)).collect())
    }

    fn arguments(&self) -> Vec<Bytes> {
        let all = self.settings().0.into_iter();
        all.flat_map(|(name, value)| [name.into(), value.into()])
            .collect()
    }
}

/// Keys that one group of replicas has.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shard {
    /// The hash slots of its keys, as Redis Cluster counts them.
    pub slots: RangeInclusive<u16>,
    /// How many keys it has.
    pub keys: u64,
    /// Who leads it, if somebody does.
    pub leader: Option<NodeName>,
}

impl Client {
    /// Creates a strong keyspace. False: it is there, with the same policy.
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
    /// [`Error::Invalid`](crate::Error::Invalid): there is one of this name with another policy, or no keyspace can be called so or have that policy.
    pub async fn create(&self, keyspace: &str, policy: Policy) -> Result<bool> {
        let mut args = vec![Bytes::from_static(b"create")];
        args.extend(policy.arguments());
        match self.about(keyspace, args).await? {
            Reply::Integer(created) => Ok(created == 1),
            _ => Err(another_answer().after_write()),
        }
    }

    /// How the keys of a keyspace are spread now.
    pub(crate) async fn shards(&self, keyspace: &str) -> Result<Vec<Shard>> {
        let args = vec![Bytes::from_static(b"shards")];
        let reply = self.about(keyspace, args).await?;
        let Reply::Array(fields) = reply else {
            return Err(another_answer());
        };
        let shards = fields.chunks_exact(4).map(read);
        shards.collect::<Option<_>>().ok_or_else(another_answer)
    }

    async fn about(&self, keyspace: &str, args: Vec<Bytes>) -> Result<Reply> {
        let name = Bytes::from_static(NAME.as_bytes());
        let command = [name].into_iter().chain(args).collect();
        let key = Bytes::copy_from_slice(keyspace.as_bytes());
        let keys = Strong::<()>::new(self.clone(), keyspace);
        keys.run("keyspace", key, command).await
    }
}

impl<V> Strong<V> {
    /// How the keys are spread now.
    pub async fn shards(&self) -> Result<Vec<Shard>> {
        self.client.shards(&self.keyspace).await
    }
}

fn read(fields: &[Reply]) -> Option<Shard> {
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
