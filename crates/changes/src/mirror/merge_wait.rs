//! Pauses a follower whose source needs one shard, because the shards of its mirror merge only while
//! they are at the same position.

use super::error::MirrorError;
use super::shards::Status;

/// The time without a merge after which the shards count as too large to merge.
const TIMEOUT_MS: u64 = 60_000;
/// The most that one round adds to that time, so that an outage does not cost the copy.
const MAX_ROUND_MS: u64 = 1_000;

/// The time for which a mirror has had its number of shards.
#[derive(Default)]
pub(super) struct MergeWait {
    shards: usize,
    waited_ms: u64,
    checked_at: u64,
}

impl MergeWait {
    /// Fails transiently while the shards can merge, and with [`MirrorError::NeedsSingleShard`]
    /// after the timeout. Succeeds if they first need a round to reach the same position.
    pub(super) fn check(&mut self, mirror: &Status, now_ms: u64) -> Result<(), MirrorError> {
        let mut neighbours = mirror.states().zip(mirror.states().skip(1));
        if !neighbours.all(|(left, right)| left.allows_merge_with(right)) {
            return Ok(());
        }
        let shards = mirror.shards.len();
        self.waited_ms = match shards == self.shards {
            true => self.waited_ms + now_ms.saturating_sub(self.checked_at).min(MAX_ROUND_MS),
            false => 0,
        };
        (self.shards, self.checked_at) = (shards, now_ms);
        if self.waited_ms >= TIMEOUT_MS {
            return Err(MirrorError::NeedsSingleShard);
        }
        Err(MirrorError::unavailable(&format!(
            "paused until the copy's {shards} shards have merged, because its source cannot be split"
        )))
    }
}
