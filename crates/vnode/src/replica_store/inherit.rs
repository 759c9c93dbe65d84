//! Builds a replica's contents from its predecessors when the partition count changes.
//!
//! Range hashes are kept per slot, so they are exact immediately. When a replica is split, the
//! other totals are divided in proportion to the entry counts, so that the shares add up to the
//! original. These estimates are recounted later, one replica at a time.

use rkv_storage::{Space, Store};

use super::audit::Audit;
use super::count::Tally;
use super::{ReplicaStore, Vnode};

/// A replica with at most this many entries is recounted immediately.
const MAX_INLINE_RECOUNT: u64 = 1_024;

impl ReplicaStore {
    /// Takes over this replica's slots from `parts`, which must have no writes in flight.
    pub(crate) fn inherit(
        &mut self,
        parts: &[&ReplicaStore],
        store: &dyn Store,
        vnode: &dyn Vnode,
    ) {
        for part in parts {
            self.is_estimate |= self.tally.inherit(&part.tally) || part.is_estimate;
            self.miscounted |= part.miscounted;
            self.sizes = part.sizes;
            self.due.inherit(&part.due);
            self.schedule
                .inherit(&part.schedule, self.range(Space::Data));
            self.has_unstamped |= part.has_unstamped;
            for (keyspace, newest) in &part.newest {
                let existing = self.newest.entry(*keyspace).or_default();
                *existing = (*existing).max(*newest);
            }
            let deferred = part.deferred_purges.iter().map(|it| &it.1);
            let purge_queue = part
                .purge_queue
                .iter()
                .chain(deferred)
                .filter(|key| self.is_place_of(key));
            let purge_queue: Vec<_> = purge_queue.cloned().collect();
            self.purge_queue.extend(purge_queue);
            self.mask.set_floors(part.mask.floors().clone());
        }
        self.mask.set(parts.iter().any(|part| part.mask.is_on()));
        let counted = if !parts.iter().all(|part| part.is_counted()) {
            self.begin_count();
            Ok(())
        } else if self.miscounted
            || (self.is_estimate && self.tally.totals.entries <= MAX_INLINE_RECOUNT)
        {
            self.count_again(store, vnode)
        } else if parts.iter().any(|part| part.hints.count() > 0) {
            self.count_hints(store, vnode).map(drop)
        } else {
            Ok(())
        };
        self.miscounted |= counted.is_err();
    }

    /// Recounts the replica if its totals are estimates. A large one takes a step of an audit
    /// instead, so that its range hashes stay in use.
    pub(crate) fn count_estimate(&mut self, store: &dyn Store, vnode: &dyn Vnode) {
        if !self.is_estimate || !self.drops.is_empty() {
            return;
        }
        let counted = match self.is_slow_to_count() && !self.miscounted {
            true => self.audit_step(store, vnode).map(drop),
            false => self.count_again(store, vnode),
        };
        self.miscounted |= counted.is_err();
    }

    /// Returns whether some totals are estimates.
    pub(crate) fn is_estimate(&self) -> bool {
        self.is_estimate
    }
}

impl Tally {
    /// Adds the share of `other` that falls in this tally's slots. Returns whether it is an
    /// estimate.
    fn inherit(&mut self, other: &Tally) -> bool {
        if !matches!(other.audit, Audit::Unneeded) {
            self.audit.require();
        }
        let all = other.totals.entries;
        let (before, taken) = self.tree.inherit(&other.tree);
        let upto = |total: u64, entries: u64| {
            let share = u128::from(total) * u128::from(entries);
            u64::try_from(share.checked_div(u128::from(all)).unwrap_or(0)).unwrap_or(total)
        };
        let share = |total: u64| upto(total, before + taken.entries) - upto(total, before);
        self.totals.entries += taken.entries;
        self.totals.hash = self.totals.hash.wrapping_add(taken.hash);
        self.totals.bytes += share(other.totals.bytes);
        self.parts += share(other.parts);
        for keys in &other.keys {
            let counts = self.keyspace_counts(keys.keyspace);
            counts.live += share(keys.live);
            counts.ending += share(keys.ending);
        }
        taken.entries > 0 && taken.entries < all
    }
}
