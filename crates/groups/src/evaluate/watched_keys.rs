//! The exact log index at which each watched key last changed.
//!
//! A client can vanish without a word, so a key stays in the table only for a lease. The client's
//! node renews the lease by repeating the WATCH.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// The interval at which the node of a client must repeat a WATCH to keep it exact.
pub const WATCH_RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// A key stays in the table for at least this long after a WATCH, and at most twice as long.
const LEASE_MS: u64 = 10_000;
/// Maximum number of keys in the table.
const MAX_KEYS: usize = 1 << 20;

/// A 64-bit hash of a key. A collision aborts a transaction needlessly.
pub(crate) type KeyHash = u64;

#[derive(Debug)]
struct WatchedKey {
    /// No entry after this one has changed the key.
    unchanged_since: u64,
    is_renewed: bool,
}

/// The keys that clients have recently watched on a leader.
#[derive(Debug, Default)]
pub(crate) struct WatchedKeys {
    keys: HashMap<KeyHash, WatchedKey>,
    /// The changes of unapplied entries, in log order. A WATCH that arrives now does not see them.
    unapplied: VecDeque<(u64, KeyHash)>,
    applied: u64,
    next_expiry_ms: u64,
}

impl WatchedKeys {
    pub(crate) fn new(applied: u64) -> WatchedKeys {
        WatchedKeys {
            applied,
            ..WatchedKeys::default()
        }
    }

    /// Starts tracking the keys, or renews their leases.
    pub(crate) fn watch(&mut self, keys: impl Iterator<Item = KeyHash>) {
        let before = self.keys.len();
        for key in keys {
            if let Some(watched) = self.keys.get_mut(&key) {
                watched.is_renewed = true;
            } else if self.keys.len() < MAX_KEYS {
                let watched = WatchedKey {
                    unchanged_since: self.applied,
                    is_renewed: true,
                };
                self.keys.insert(key, watched);
            }
        }
        if self.keys.len() > before {
            for (index, key) in &self.unapplied {
                if let Some(watched) = self.keys.get_mut(key) {
                    watched.unchanged_since = *index;
                }
            }
        }
    }

    /// Records that an appended entry changes a key.
    pub(crate) fn record(&mut self, key: KeyHash, index: u64) {
        self.unapplied.push_back((index, key));
        if let Some(watched) = self.keys.get_mut(&key) {
            watched.unchanged_since = index;
        }
    }

    /// Returns whether the key is known not to have changed after the entry at `index`.
    pub(crate) fn is_unchanged(&self, key: KeyHash, index: u64) -> bool {
        (self.keys.get(&key)).is_some_and(|it| it.unchanged_since <= index)
    }

    /// Forgets the changes up to `applied`, and the keys whose leases have expired.
    pub(crate) fn advance(&mut self, now_ms: u64, applied: u64) {
        self.applied = applied;
        let count = self.unapplied.partition_point(|it| it.0 <= applied);
        self.unapplied.drain(..count);
        if now_ms >= self.next_expiry_ms {
            self.next_expiry_ms = now_ms + LEASE_MS;
            self.keys.retain(|_, it| std::mem::take(&mut it.is_renewed));
            self.keys.shrink_to_fit();
            self.unapplied.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_accounts_for_entries_that_are_not_applied_yet() {
        let mut table = WatchedKeys::new(10);
        table.record(1, 11);
        table.record(2, 12);
        table.advance(0, 11);
        table.watch([1, 2, 3].into_iter());
        let unchanged = [1, 2, 3].map(|key| table.is_unchanged(key, 11));
        assert_eq!(unchanged, [true, false, true]);
        assert!(!table.is_unchanged(3, 10), "not tracked at that time");
    }

    #[test]
    fn only_renewed_keys_outlive_their_lease() {
        let mut table = WatchedKeys::new(10);
        table.watch([1, 2].into_iter());
        for now_ms in (0..=2 * LEASE_MS).step_by(1_000) {
            table.advance(now_ms, 20);
            table.watch([1].into_iter());
            assert!(table.is_unchanged(1, 10));
            assert_eq!(table.is_unchanged(2, 10), now_ms < LEASE_MS);
        }
        assert_eq!(table.keys.len(), 1);
    }
}
