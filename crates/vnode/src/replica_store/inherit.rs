//! Builds a replica's contents from its predecessors when the partition count changes.
//!
//! Range hashes are kept per slot, so they are exact immediately. When a replica is split, the
//! other totals are divided in proportion to the entry counts, so that the shares add up to the
//! original. An audit replaces these estimates.

use rkv_storage::Space;

use super::ReplicaStore;
use super::audit::Audit;
use super::count::EntryCounts;

impl ReplicaStore {
    /// Takes over this replica's slots from `parts`, which must have no writes in flight.
    pub(crate) fn inherit(&mut self, parts: &[&ReplicaStore]) {
        for part in parts {
            self.is_estimate |= self.tally.inherit(&part.tally) || part.is_estimate;
            self.miscounted |= part.miscounted;
            self.sizes = part.sizes;
            self.due.inherit(&part.due);
            self.keyspace_slots.inherit(&part.keyspace_slots);
            self.schedule
                .inherit(&part.schedule, self.range(Space::Data));
            self.has_unstamped |= part.has_unstamped;
            for (keyspace, newest) in &part.newest {
                let existing = self.newest.entry(*keyspace).or_default();
                *existing = (*existing).max(*newest);
            }
            let purge_queue = part.purge_queue.all().filter(|key| self.owns_key(key));
            let purge_queue: Vec<_> = purge_queue.cloned().collect();
            self.purge_queue.extend(purge_queue);
            self.mask.set_floors(part.mask.floors().clone());
        }
        self.mask.set(parts.iter().any(|part| part.mask.is_on()));
        if parts.iter().any(|part| part.counting.is_counting_entries()) {
            self.begin_count();
        } else if self.miscounted || parts.iter().any(|part| part.counting.flush.is_some()) {
            self.count_again();
        } else if parts.iter().any(|part| part.may_have_hints()) {
            self.begin_hint_count();
        }
    }
}

impl EntryCounts {
    /// Adds the share of `other` that falls in this tally's slots. Returns whether it is an
    /// estimate.
    fn inherit(&mut self, other: &EntryCounts) -> bool {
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
        self.removals.inherit(&other.removals, self.tree.slots());
        for keys in &other.keys {
            let counts = self.keyspace_counts(keys.keyspace);
            counts.live += share(keys.live);
            counts.ending += share(keys.ending);
        }
        taken.entries > 0 && taken.entries < all
    }
}
