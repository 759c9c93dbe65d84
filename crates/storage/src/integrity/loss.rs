//! The data that a store has lost while it was open, and the fence that hides the gap.
//!
//! ```text
//! store:   finds corruption -> removes it -> records the loss      ... reads of the range fail ...
//! owners:                                    mark their replicas for a rebuild -> acknowledge
//! ```
//!
//! **Invariant:** a read never takes lost data for absent data. It fails until every owner has
//! durably recorded that its replicas in the range are incomplete, or has written the data again.
//!
//! **Invariant:** a running node gives up its whole store only once its peers can spare it.
//!
//! This module does no I/O, so the simulator's disk uses it too.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::error::Error;
use crate::key_encoding::Space;

/// The key ranges that describe replicas instead of holding their data: node metadata, the records
/// that follow the last slot of the Raft states, and everything from the Raft logs onwards.
pub const METADATA_RANGES: [Range<&[u8]>; 3] = [
    &[]..&[Space::Data as u8],
    &[Space::Data as u8, 2, 0xff, 0xff]..&[Space::Data as u8, 3],
    &[Space::Log as u8]..&[0xff, 0xff],
];

/// The keys of all Raft logs, with their votes and replica records.
#[doc(hidden)]
pub const LOGS: Range<&[u8]> = &[Space::Log as u8]..&[Space::Log as u8 + 1];

/// The keys between the node's metadata and the engines' own records.
pub(crate) const REPLICA_KEYS: Range<&[u8]> = &[Space::Data as u8]..&[0xff];

/// Length of the prefix that all keys of one Raft log share.
const LOG_PREFIX_BYTES: usize = 29;

/// Follows that prefix in the key of the last record before the log's entries.
const LOG_BASE: &[u8] = &[3];

/// Returns whether `range` has nothing but entries of one Raft log.
fn has_only_log_entries(range: &Range<Bytes>) -> bool {
    let start = range.start.split_at_checked(LOG_PREFIX_BYTES);
    start.is_some_and(|(log, rest)| {
        log.starts_with(LOGS.start) && rest > LOG_BASE && range.end.starts_with(log)
    })
}

/// A component of a node that keeps replicas in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// The vnodes of quorum keyspaces and services.
    Vnodes,
    /// The Raft groups.
    Groups,
}

/// What a store has lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LossExtent {
    /// Any entry in this key range may be missing. None has reverted to an older value.
    Range(Range<Bytes>),
    /// The writes since the last successful sync may be missing, although they were visible. State
    /// in memory no longer matches the store, so the node must restart.
    Unsynced,
    /// The store cannot be repaired in place. Intact entries can still be read. The next open
    /// rejects a sole copy, and replaces a store that is unusable or that its peers can spare.
    Store,
}

impl LossExtent {
    /// Returns the extent of a loss in `range`, for a node that has nothing in memory: the whole
    /// store if the range has any metadata other than log entries.
    pub fn of_range(range: Range<Bytes>) -> LossExtent {
        let mut metadata = METADATA_RANGES.iter();
        match metadata.any(|it| overlaps(&range, it.start, it.end)) && !has_only_log_entries(&range)
        {
            true => LossExtent::Store,
            false => LossExtent::Range(range),
        }
    }
}

/// A callback that reports missing synced writes, before recovery destroys the evidence. Returning
/// an error aborts the open.
pub type DataLossCallback<'a> = &'a dyn Fn(&str) -> Result<(), Error>;

/// A [`DataLossCallback`] that aborts the open.
pub(crate) fn fail_on_missing(cause: &str) -> Result<(), Error> {
    Err(Error::Corrupt(cause.to_owned()))
}

fn overlaps(range: &Range<Bytes>, start: &[u8], end: &[u8]) -> bool {
    *start < range.end[..] && range.start[..] < *end
}

/// Returns the parts of `keys` outside the ranges `lost`, which must be ordered by their starts.
#[doc(hidden)]
pub fn intact_parts(mut keys: Range<Bytes>, lost: &[Range<Bytes>]) -> Vec<Range<Bytes>> {
    let mut parts = Vec::new();
    for range in lost {
        parts.push(keys.start.clone()..range.start.clone().min(keys.end.clone()));
        keys.start = keys.start.max(range.end.clone());
    }
    parts.push(keys);
    parts.retain(|part| !part.is_empty());
    parts
}

/// One loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// Identifies the loss until the store is closed.
    pub id: u64,
    /// What is lost.
    pub extent: LossExtent,
    /// Names the file and the fault.
    pub cause: String,
}

impl Loss {
    /// Returns whether only records of Raft logs are lost, which a running node restores by itself.
    #[doc(hidden)]
    pub fn is_within_logs(&self) -> bool {
        matches!(&self.extent, LossExtent::Range(range) if *range.start >= *LOGS.start)
    }

    /// Returns whether entries of `start..end` may be missing because of a lost range.
    pub fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        matches!(&self.extent, LossExtent::Range(range) if overlaps(range, start, end))
    }
}

/// The unresolved losses of one store.
#[derive(Debug, Default)]
pub struct Losses {
    state: Mutex<State>,
    /// Whether there are any, so that reads of a healthy store take no lock.
    is_any: AtomicBool,
    /// Incremented whenever a loss is recorded or resolved.
    changes: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    last_id: u64,
    /// Each loss, and the owners that have not acknowledged it.
    unresolved: Vec<(Loss, Vec<Owner>)>,
    is_repairable: bool,
    /// See [`Losses::set_replicated_losses`].
    replicated_losses: Vec<u64>,
    restarts_on_unsynced: bool,
    /// See [`Losses::attach_groups`].
    has_groups: bool,
    is_spared: bool,
    is_obsolete: bool,
    is_rebuilding: bool,
    /// Number of removals of damaged data that are in progress.
    removals: usize,
}

impl Losses {
    /// Sets whether other nodes have replicas of all data in the store. While they do not, which is
    /// the initial state, lost ranges outside the Raft logs are not offered to the owners, and
    /// stay unreadable.
    pub fn set_repairable(&self, is_repairable: bool) {
        self.state.lock().is_repairable = is_repairable;
    }

    /// See [`Losses::set_repairable`].
    pub fn is_repairable(&self) -> bool {
        self.state.lock().is_repairable
    }

    /// Sets the IDs of the lost ranges that affect no sole copy. They are offered to the owners even
    /// if the store as a whole is not repairable.
    #[doc(hidden)]
    pub fn set_replicated_losses(&self, ids: Vec<u64>) {
        self.state.lock().replicated_losses = ids;
    }

    /// Declares that the Raft groups have their logs and metadata in memory, and write them again if
    /// they are lost. From now on, a lost store is replaced only after [`Losses::set_spared`].
    #[doc(hidden)]
    pub fn attach_groups(&self) {
        self.state.lock().has_groups = true;
    }

    /// Sets whether all peers have agreed that this node may discard a store.
    #[doc(hidden)]
    pub fn set_spared(&self, is_spared: bool) {
        if std::mem::replace(&mut self.state.lock().is_spared, is_spared) != is_spared {
            // The loss file records it.
            self.changes.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Returns whether a lost store stays in use, because its peers have not agreed to its replacement.
    pub(crate) fn defers_replacement(&self) -> bool {
        let state = self.state.lock();
        state.is_repairable && state.has_groups && !state.is_spared
    }

    /// See [`Losses::set_spared`].
    #[doc(hidden)]
    pub fn is_spared(&self) -> bool {
        self.state.lock().is_spared
    }

    /// Sets whether the store is too old to merge, and needs the peers' consent to its replacement.
    #[doc(hidden)]
    pub fn set_obsolete(&self, is_obsolete: bool) {
        self.state.lock().is_obsolete = is_obsolete;
    }

    /// See [`Losses::set_obsolete`].
    #[doc(hidden)]
    pub fn is_obsolete(&self) -> bool {
        self.state.lock().is_obsolete
    }

    /// Sets whether some vnodes lack acknowledged writes, and so depend on their peers' stores.
    #[doc(hidden)]
    pub fn set_rebuilding(&self, is_rebuilding: bool) {
        self.state.lock().is_rebuilding = is_rebuilding;
    }

    /// See [`Losses::set_rebuilding`].
    #[doc(hidden)]
    pub fn is_rebuilding(&self) -> bool {
        self.state.lock().is_rebuilding
    }

    /// Like [`LossExtent::of_range`], but takes into account what the Raft groups can restore.
    #[doc(hidden)]
    pub fn extent_of(&self, range: Range<Bytes>) -> LossExtent {
        let state = self.state.lock();
        let first = if state.is_repairable {
            REPLICA_KEYS.start
        } else {
            LOGS.start
        };
        match state.has_groups && *first <= *range.start && *range.end <= *REPLICA_KEYS.end {
            true => LossExtent::Range(range),
            false => LossExtent::of_range(range),
        }
    }

    /// Returns whether the store cannot be repaired in place.
    #[doc(hidden)]
    pub fn is_store_lost(&self) -> bool {
        !self.is_empty()
            && (self.state.lock().unresolved.iter()).any(|it| it.0.extent == LossExtent::Store)
    }

    /// Returns the unresolved lost ranges, ordered by their starts.
    #[doc(hidden)]
    pub fn lost_ranges(&self) -> Vec<Range<Bytes>> {
        let ranges = self
            .unresolved()
            .into_iter()
            .filter_map(|loss| match loss.extent {
                LossExtent::Range(range) => Some(range),
                LossExtent::Unsynced | LossExtent::Store => None,
            });
        let mut ranges = Vec::from_iter(ranges);
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        ranges
    }

    /// Declares that the store's user reopens it after [`LossExtent::Unsynced`]. All reads and
    /// writes then fail from such a loss onwards. Without this call, those losses are ignored.
    pub fn restart_on_unsynced(&self) {
        self.state.lock().restarts_on_unsynced = true;
    }

    /// Records a loss, once for each extent that is unresolved and unacknowledged. The store
    /// must call this before any read can miss the data.
    pub fn record(&self, extent: LossExtent, cause: String) {
        let state = &mut *self.state.lock();
        let owners = vec![Owner::Vnodes, Owner::Groups];
        let is_known = |it: &(Loss, Vec<Owner>)| it.0.extent == extent && it.1 == owners;
        if matches!(extent, LossExtent::Range(_)) {
            // It needs a new ID: any data that an owner has since restored is lost again.
            state.unresolved.retain(|it| !is_known(it));
        }
        if state.unresolved.iter().any(is_known)
            || extent == LossExtent::Unsynced && !state.restarts_on_unsynced
        {
            return;
        }
        state.last_id += 1;
        let id = state.last_id;
        state.unresolved.push((Loss { id, extent, cause }, owners));
        self.is_any.store(true, Ordering::SeqCst);
        self.changes.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns a number that changes with the set of unresolved losses. Takes no lock.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// Keeps all losses from being offered to the owners or resolved until
    /// [`Losses::end_removal`], because outdated entries may remain in their ranges until then.
    pub(crate) fn begin_removal(&self) {
        self.state.lock().removals += 1;
    }

    pub(crate) fn end_removal(&self) {
        let state = &mut *self.state.lock();
        state.removals -= 1;
        self.resolve(state);
    }

    /// Returns whether no loss is unresolved. Takes no lock.
    pub fn is_empty(&self) -> bool {
        !self.is_any.load(Ordering::SeqCst)
    }

    /// Returns all unresolved losses.
    pub fn unresolved(&self) -> Vec<Loss> {
        let state = self.state.lock();
        state.unresolved.iter().map(|it| it.0.clone()).collect()
    }

    /// Returns the lost ranges that `owner` has yet to acknowledge.
    pub fn pending(&self, owner: Owner) -> Vec<Loss> {
        if self.is_empty() {
            return Vec::new();
        }
        let state = self.state.lock();
        let pending = state.unresolved.iter().filter(|(loss, owners)| {
            (state.is_repairable
                || loss.is_within_logs()
                || state.replicated_losses.contains(&loss.id))
                && state.removals == 0
                && matches!(loss.extent, LossExtent::Range(_))
                && owners.contains(&owner)
        });
        pending.map(|it| it.0.clone()).collect()
    }

    /// Records that `owner` has durably marked its replicas in a lost range as incomplete. The
    /// range is readable again once all owners have.
    pub fn acknowledge(&self, owner: Owner, id: u64) {
        let state = &mut *self.state.lock();
        if let Some((_, owners)) = state.unresolved.iter_mut().find(|it| it.0.id == id) {
            owners.retain(|it| *it != owner);
        }
        self.resolve(state);
    }

    /// Forgets the losses that all owners have acknowledged.
    fn resolve(&self, state: &mut State) {
        let unresolved = &mut state.unresolved;
        if state.removals == 0 && unresolved.iter().any(|(_, owners)| owners.is_empty()) {
            // Count first, so that a read that finds no loss also sees the change.
            self.changes.fetch_add(1, Ordering::SeqCst);
            unresolved.retain(|(_, owners)| !owners.is_empty());
            self.is_any.store(!unresolved.is_empty(), Ordering::SeqCst);
        }
    }

    /// Returns the loss because of which the node must restart, if there is one.
    pub fn needs_restart(&self) -> Option<Loss> {
        if self.is_empty() {
            return None;
        }
        let state = self.state.lock();
        let mut losses = state.unresolved.iter().map(|it| &it.0);
        let loss = losses.find(|loss| match loss.extent {
            LossExtent::Range(_) => false,
            LossExtent::Unsynced => true,
            LossExtent::Store => state.is_repairable && (state.is_spared || !state.has_groups),
        });
        loss.cloned()
    }

    /// Fails if a read that has covered `start..end` may have missed entries. Call it after the
    /// read, because a loss may be recorded meanwhile.
    pub fn check_range(&self, start: &[u8], end: &[u8]) -> Result<(), Error> {
        self.check(|loss| loss.overlaps(start, end))
    }

    /// Like [`Losses::check_range`], for one key.
    pub fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        self.check(|loss| match &loss.extent {
            LossExtent::Range(range) => range.start[..] <= *key && *key < range.end[..],
            LossExtent::Unsynced | LossExtent::Store => false,
        })
    }

    /// Fails if a write could follow lost ones, and so leave a gap in the order of writes.
    pub fn check_write(&self) -> Result<(), Error> {
        self.check(|_| false)
    }

    fn check(&self, is_affected_by: impl Fn(&Loss) -> bool) -> Result<(), Error> {
        if self.is_empty() {
            return Ok(());
        }
        for (loss, _) in &self.state.lock().unresolved {
            if loss.extent == LossExtent::Unsynced {
                return Err(Error::Broken(loss.cause.clone()));
            } else if is_affected_by(loss) {
                return Err(Error::Corrupt(loss.cause.clone()));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static [u8], end: &'static [u8]) -> Range<Bytes> {
        Bytes::from_static(start)..Bytes::from_static(end)
    }

    fn with_lost_range() -> Losses {
        let losses = Losses::default();
        let extent = LossExtent::of_range(range(&[1, 1, 5], &[1, 1, 7]));
        losses.record(extent, "table 4".to_owned());
        losses
    }

    #[test]
    fn lost_range_is_unreadable_until_all_owners_acknowledge() {
        let losses = with_lost_range();
        losses.set_repairable(true);
        assert!(losses.check_key(&[1, 1, 7]).is_ok());
        assert!(losses.check_range(&[1], &[1, 1, 5]).is_ok());
        assert!(losses.check_write().is_ok());
        for owner in [Owner::Groups, Owner::Vnodes] {
            let corrupt = Err(Error::Corrupt("table 4".to_owned()));
            assert_eq!(losses.check_key(&[1, 1, 5]), corrupt);
            assert_eq!(losses.check_range(&[1], &[2]), corrupt);
            losses.acknowledge(owner, losses.pending(owner)[0].id);
            assert!(losses.pending(owner).is_empty());
        }
        assert!(losses.is_empty() && losses.check_key(&[1, 1, 5]).is_ok());
    }

    #[test]
    fn sole_copy_is_neither_repaired_nor_replaced() {
        let losses = with_lost_range();
        losses.record(LossExtent::Store, "manifest".to_owned());
        assert!(losses.pending(Owner::Vnodes).is_empty());
        assert_eq!(losses.needs_restart(), None);
        losses.set_repairable(true);
        assert_eq!(losses.needs_restart().unwrap().extent, LossExtent::Store);
    }

    #[test]
    fn lost_metadata_is_a_loss_of_the_store() {
        let of = |start, end| LossExtent::of_range(range(start, end));
        assert_eq!(of(&[0, 9], &[1, 1]), LossExtent::Store);
        assert_eq!(of(&[1, 2, 0x3f], &[2]), LossExtent::Store);
        assert_eq!(of(&[2, 1], &[4, 1]), LossExtent::Store);
        assert!(matches!(of(&[1, 1], &[1, 2, 0x40]), LossExtent::Range(_)));
    }

    #[test]
    fn unsynced_loss_fences_a_store_whose_user_restarts() {
        let losses = Losses::default();
        losses.record(LossExtent::Unsynced, "sync failed".to_owned());
        assert!(losses.is_empty());
        losses.restart_on_unsynced();
        losses.record(LossExtent::Unsynced, "sync failed".to_owned());
        assert!(losses.check_write().is_err() && losses.check_key(b"k").is_err());
        assert!(losses.needs_restart().is_some());
    }

    #[test]
    fn running_groups_narrow_a_loss_and_delay_the_replacement_of_the_store() {
        let losses = Losses::default();
        let are_fatal = || {
            [range(&[0], &[2]), range(&[1], &[5]), range(&[4], &[5])]
                .map(|it| losses.extent_of(it) == LossExtent::Store)
        };
        assert_eq!(are_fatal(), [true, true, true]);
        losses.attach_groups();
        assert_eq!(are_fatal(), [true, true, false]);
        losses.set_repairable(true);
        assert_eq!(are_fatal(), [true, false, false]);
        losses.record(LossExtent::Store, "manifest".to_owned());
        assert_eq!(losses.needs_restart(), None);
        losses.set_spared(true);
        assert!(losses.needs_restart().is_some());
    }

    #[test]
    fn intact_parts_exclude_nested_and_outlying_losses() {
        let lost = [
            range(b"a", b"c"),
            range(b"e", b"k"),
            range(b"f", b"g"),
            range(b"x", b"z"),
        ];
        assert_eq!(
            intact_parts(range(b"b", b"m"), &lost),
            [range(b"c", b"e"), range(b"k", b"m")]
        );
    }
}
