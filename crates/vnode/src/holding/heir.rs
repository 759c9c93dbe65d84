//! The contents of a copy that takes over the slots of others, when the number of partitions changes.
//!
//! The sums that copies are compared by are kept by slot, so they are exact at once. The rest is shared out by the number of entries
//! where a copy is split, so that all parts amount to the whole; it is counted later, one copy after the other.

use rkv_messages::message::KeyCount;
use rkv_storage::Store;

use super::count::{Tally, earlier};
use super::{Holding, Vnode};

/// A copy of up to so many entries is counted at once.
const AT_ONCE: u64 = 1_024;

impl Holding {
    /// Takes over what `parts` hold of its slots. All their writes have landed.
    pub(crate) fn inherit(&mut self, parts: &[&Holding], store: &dyn Store, vnode: &dyn Vnode) {
        for part in parts {
            self.is_estimate |= self.tally.inherit(&part.tally) || part.is_estimate;
            self.miscounted |= part.miscounted;
            self.first_end_ms = earlier(self.first_end_ms, part.first_end_ms);
            self.oldest_trace_ms = earlier(self.oldest_trace_ms, part.oldest_trace_ms);
            self.has_unstamped |= part.has_unstamped;
            for (keyspace, newest) in &part.newest {
                let known = self.newest.entry(*keyspace).or_default();
                *known = (*known).max(*newest);
            }
            let buried = part.buried.iter().filter(|key| self.is_place_of(key));
            let buried: Vec<_> = buried.cloned().collect();
            self.buried.extend(buried);
            self.mask.set_floors(part.mask.floors().clone());
        }
        self.mask.set(parts.iter().any(|part| part.mask.is_on()));
        let counted =
            if self.miscounted || (self.is_estimate && self.tally.totals.entries <= AT_ONCE) {
                self.count(store, vnode)
            } else if parts.iter().any(|part| part.hints.count() > 0) {
                self.count_hints(store, vnode).map(drop)
            } else {
                Ok(())
            };
        self.miscounted |= counted.is_err();
    }

    /// Counts what was estimated.
    pub(crate) fn count_estimate(&mut self, store: &dyn Store, vnode: &dyn Vnode) {
        let may_count = self.is_estimate && self.drops.is_empty();
        if may_count && self.count(store, vnode).is_err() {
            self.miscounted = true;
        }
    }

    /// Whether some of what it tells of its entries is an estimate.
    pub(crate) fn is_estimate(&self) -> bool {
        self.is_estimate
    }
}

impl Tally {
    /// Adds what `other` has in these slots. Says whether some of that is an estimate.
    fn inherit(&mut self, other: &Tally) -> bool {
        let all = other.totals.entries;
        let (before, taken) = self.tree.inherit(&other.tree);
        let upto = |whole: u64, entries: u64| {
            let share = u128::from(whole) * u128::from(entries);
            u64::try_from(share.checked_div(u128::from(all)).unwrap_or(0)).unwrap_or(whole)
        };
        let share = |whole: u64| upto(whole, before + taken.entries) - upto(whole, before);
        self.totals.entries += taken.entries;
        self.totals.hash = self.totals.hash.wrapping_add(taken.hash);
        self.totals.bytes += share(other.totals.bytes);
        self.parts += share(other.parts);
        for keys in &other.keys {
            let known = self.keys.iter().position(|it| it.keyspace == keys.keyspace);
            let at = known.unwrap_or_else(|| {
                self.keys.push(KeyCount {
                    keyspace: keys.keyspace,
                    ..KeyCount::default()
                });
                self.keys.len() - 1
            });
            self.keys[at].live += share(keys.live);
            self.keys[at].ending += share(keys.ending);
        }
        taken.entries > 0 && taken.entries < all
    }
}
