//! The retention of a keyspace's log and the lag of its consumers, as its leaders compute them.

use serde::{Deserialize, Serialize};

use crate::Position;
use crate::protocol::ShardStatus;

/// The state of a keyspace's change log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The lowest position after which the log can be read.
    pub oldest: Position,
    /// The position of the last record, or `oldest` if that is later.
    pub last: Position,
    /// The change time minus Unix time.
    pub clock_offset_ms: i64,
    /// The number of keys in the keyspace.
    pub keys: u64,
    /// The size of one replica of the log.
    pub retained_bytes: u64,
    /// The time since a lack of space last removed records that were still to be retained.
    pub dropped_ago_ms: Option<u64>,
    /// The backups and standby clusters.
    pub consumers: Vec<ConsumerStatus>,
}

/// The progress of a consumer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerStatus {
    /// Its name in the ring.
    pub name: String,
    /// The position that it has acknowledged to all shards.
    pub acknowledged: Option<Position>,
    /// The age of the oldest record that it has not acknowledged, or 0 if there is none. Before its
    /// first acknowledgement, the time since it was added.
    pub lag_ms: u64,
    /// Whether records after its acknowledged position are gone.
    pub has_gap: bool,
}

impl Status {
    /// Includes a shard. The worst shard determines a consumer's progress.
    pub(crate) fn add(&mut self, shard: ShardStatus) {
        self.keys += shard.keys;
        self.retained_bytes += shard.retained_bytes;
        self.dropped_ago_ms = self
            .dropped_ago_ms
            .into_iter()
            .chain(shard.dropped_ago_ms)
            .min();
        for consumer in shard.consumers {
            match self
                .consumers
                .iter_mut()
                .find(|it| it.name == consumer.name)
            {
                Some(total) => {
                    total.acknowledged = total.acknowledged.min(consumer.acknowledged);
                    total.lag_ms = total.lag_ms.max(consumer.lag_ms);
                    total.has_gap |= consumer.has_gap;
                }
                None => self.consumers.push(consumer),
            }
        }
    }
}
