//! Shares `limits.change_log_bytes` among the change logs of a node.

use std::collections::BTreeMap;

use rkv_raft::GroupId;

/// The limit while a store is almost full, if a sixteenth of the usual one is more. It lets
/// consumers that keep up continue.
const MAX_SCARCE_BYTES: u64 = 32 << 20;

/// The space for change logs.
#[derive(Debug)]
pub(crate) struct ChangeSpace {
    /// The limit on the sum of the logs.
    pub(crate) max_bytes: u64,
    /// Whether this node's store is almost full.
    pub(crate) is_low: bool,
    /// The limit on each log.
    share: u64,
    /// The lower limit of each group that has a replica in an almost full store.
    scarce: BTreeMap<GroupId, u64>,
}

impl Default for ChangeSpace {
    fn default() -> ChangeSpace {
        ChangeSpace {
            max_bytes: u64::MAX,
            is_low: false,
            share: u64::MAX,
            scarce: BTreeMap::new(),
        }
    }
}

impl ChangeSpace {
    /// Returns the limit on a group's log.
    pub(crate) fn limit(&self, group_id: GroupId) -> u64 {
        self.scarce.get(&group_id).copied().unwrap_or(self.share)
    }

    /// Divides the space anew. Each log comes with its size, and whether a voter's store is full.
    pub(crate) fn review(&mut self, mut logs: Vec<(GroupId, u64, bool)>) {
        self.share = share(self.max_bytes, logs.iter().map(|it| it.1));
        logs.retain(|(_, _, is_full)| *is_full || self.is_low);
        let scarce = share(
            MAX_SCARCE_BYTES.min(self.max_bytes / 16),
            logs.iter().map(|it| it.1),
        );
        self.scarce = logs
            .iter()
            .map(|it| (it.0, scarce.min(self.share)))
            .collect();
    }
}

/// Returns the limit at which small logs keep their size, and the largest share the rest equally.
fn share(mut remaining: u64, sizes: impl Iterator<Item = u64>) -> u64 {
    let (mut sizes, mut share) = (Vec::from_iter(sizes), remaining);
    sizes.sort_unstable();
    for (index, bytes) in sizes.iter().enumerate() {
        share = remaining / (sizes.len() - index) as u64;
        remaining -= share.min(*bytes);
    }
    share
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_logs_and_those_in_full_stores_are_trimmed_first() {
        let mut space = ChangeSpace {
            max_bytes: 1_600,
            ..ChangeSpace::default()
        };
        let [a, b, c] = [1, 2, 3].map(|number| GroupId {
            cluster: rkv_ring::ClusterId(1),
            number,
            generation: 1,
        });
        space.review(vec![(a, 0, false), (b, 100, false), (c, 300, false)]);
        assert_eq!(space.limit(c), 1_500);
        space.review(vec![(a, 900, false), (b, 200, true), (c, 1_000, false)]);
        assert_eq!([a, b, c].map(|it| space.limit(it)), [700, 100, 700]);
    }
}
