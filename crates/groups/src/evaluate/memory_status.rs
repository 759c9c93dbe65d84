//! A shard's usage of `maxmemory`, and the internal command by which any node reads it from the
//! leaders of a keyspace.

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_ring::keyspace::{Eviction, EvictionPolicy};

use crate::request::keyspace_commands::KeyspaceCommand;
use crate::request::{Replies, Request};

/// The error for a command that would add data to a keyspace that is over its limit.
pub const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The status of one shard, according to its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryStatus {
    /// The settings that the leader enforces.
    pub settings: Eviction,
    /// The stored bytes that have been counted so far. 0 without a limit.
    pub used_bytes: u64,
    /// Whether commands that add data are rejected.
    pub is_out_of_memory: bool,
    /// Whether the leader is still measuring the shard or evicting keys.
    pub is_busy: bool,
}

impl MemoryStatus {
    /// Returns the request for the status of all shards.
    pub fn request() -> Request {
        let name = Bytes::from_static(KeyspaceCommand::MEMORY_STATUS.as_bytes());
        Request::single(vec![name])
    }

    /// Returns the reply of one shard: an array with one line, so that those of all shards can be
    /// concatenated.
    pub(crate) fn reply(&self) -> Reply {
        let Eviction {
            maxmemory,
            policy,
            samples,
        } = self.settings;
        Reply::Array(vec![Reply::simple(format!(
            "{maxmemory} {} {samples} {} {} {}",
            policy.as_str(),
            self.used_bytes,
            self.is_out_of_memory,
            self.is_busy
        ))])
    }

    /// Decodes the replies to [`MemoryStatus::request`]. `None` if a leader does not know the
    /// command.
    pub fn decode(replies: &[u8]) -> Option<Vec<MemoryStatus>> {
        let reply = std::str::from_utf8(Replies::each(replies).next()?).ok()?;
        let shard = |line: &str| {
            let mut words = line.strip_prefix('+')?.split(' ');
            Some(MemoryStatus {
                settings: Eviction {
                    maxmemory: words.next()?.parse().ok()?,
                    policy: EvictionPolicy::parse(words.next()?)?,
                    samples: words.next()?.parse().ok()?,
                },
                used_bytes: words.next()?.parse().ok()?,
                is_out_of_memory: words.next()?.parse().ok()?,
                is_busy: words.next()?.parse().ok()?,
            })
        };
        let shards = reply.strip_prefix('*')?.lines().skip(1);
        shards.map(shard).collect()
    }
}
