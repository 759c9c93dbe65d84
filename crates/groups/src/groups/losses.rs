//! Maps the key ranges that the store has lost to the records that must be written again, and to
//! the states that must be rebuilt.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use rkv_storage::integrity::loss::METADATA_RANGES;
use rkv_storage::key_encoding::after;
use rkv_storage::{Batch, Error, Job, Loss, LossExtent, Losses, Op, Owner, Store};

use super::Groups;
use super::consent::Consent;
use crate::event::ListedGroup;
use crate::replica::Replica;
use crate::replica::restore::Restore;
use crate::store::layout::{self, Row};
use crate::store::log_gaps::LOST_ENTRIES;
use crate::store::to_msgpack;

/// Interval between checks whether the restored tombstones are durable.
const POLL_MS: u64 = 50;

/// The groups' link to the losses of their store.
pub(super) struct LossWatch {
    pub(super) losses: Option<Arc<Losses>>,
    /// See [`Event::AwaitsRebuild`](crate::Event::AwaitsRebuild).
    pub(super) awaits_rebuild: bool,
    pub(super) consent: Consent,
    /// Whether the write of the lost tombstones has succeeded, by the ID of the loss.
    tombstone_writes: BTreeMap<u64, Arc<OnceLock<bool>>>,
}

impl LossWatch {
    pub(super) fn new(store: &dyn Store, seed: u64) -> LossWatch {
        LossWatch {
            losses: store.losses(),
            awaits_rebuild: false,
            consent: Consent::new(seed),
            tombstone_writes: BTreeMap::new(),
        }
    }

    pub(super) fn is_store_lost(&self) -> bool {
        self.losses.as_ref().is_some_and(|it| it.is_store_lost())
    }

    pub(super) fn is_store_obsolete(&self) -> bool {
        self.losses.as_ref().is_some_and(|it| it.is_obsolete())
    }

    /// Returns whether the store in use waits for its replacement.
    pub(super) fn awaits_replacement(&self) -> bool {
        self.is_store_lost() || self.is_store_obsolete()
    }

    /// Returns whether a vnode or a lost range depends on the peers' stores.
    pub(super) fn is_rebuilding(&self) -> bool {
        (self.losses.as_ref()).is_some_and(|it| it.is_rebuilding() || !it.lost_ranges().is_empty())
    }

    /// Gives up the store if `error` is the corruption of records that are not in memory. Returns
    /// whether it is.
    pub(super) fn give_up_on(&self, error: &Error) -> bool {
        let (Some(losses), Error::Corrupt(cause)) = (&self.losses, error) else {
            return false;
        };
        losses.record(LossExtent::Store, cause.clone());
        true
    }

    /// Returns whether a snapshot could be read back if it were stored now.
    pub(super) fn accepts_snapshots(&self) -> bool {
        let (start, end) = layout::states();
        (self.losses.as_ref()).is_none_or(|losses| losses.check_range(&start, &end).is_ok())
    }
}

/// What a node's replicas still lack after a loss of data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RebuildStatus {
    /// Whether each group that the ring places here has a local voter with its state.
    pub is_whole: bool,
    /// For each replica that has lost its state or log entries to corruption, the cause.
    pub corrupt: Vec<String>,
    /// Whether another node awaits its rebuild after setting a store aside.
    pub has_peer_set_aside: bool,
    /// Whether every other node that is up has reported that it does not.
    pub are_peers_intact: bool,
}

impl Groups {
    /// Marks or restores the replicas in each lost range, and acknowledges the range once that is durable.
    pub(super) fn watch_losses(&mut self, now: u64) {
        self.loss_reporter
            .review(|| self.loss_watch.is_rebuilding());
        let Some(losses) = self.loss_watch.losses.as_ref().filter(|it| !it.is_empty()) else {
            return;
        };
        // Some of the data belongs to a replica that is about to be opened.
        if self.shards.is_founding() || !self.recovery.successions.is_empty() {
            return;
        }
        let losses = losses.clone();
        let pending = losses.pending(Owner::Groups);
        let mut is_new = false;
        for loss in &pending {
            is_new |= self.loss_reporter.record_damage(loss);
        }
        if is_new {
            self.send_hellos(true);
        }
        for loss in pending {
            self.deliver_mail(now);
            let mut is_recorded = true;
            self.with_each(now, |it, env| is_recorded &= it.handle_loss(&loss, env));
            let has_metadata = METADATA_RANGES
                .iter()
                .any(|it| loss.overlaps(it.start, it.end));
            let is_restored = !has_metadata || self.restore_replicas(now, &loss);
            if is_recorded && is_restored && self.restore_tombstones(now, &loss) {
                losses.acknowledge(Owner::Groups, loss.id);
            }
        }
    }

    /// Returns whether all replicas have durably restored their records.
    fn restore_replicas(&mut self, now: u64, loss: &Loss) -> bool {
        let mut worst = Restore::Complete;
        self.with_each(now, |it, env| worst = worst.min(it.restore(loss, env)));
        // Lost entries can wait for the next start, which closes the gap.
        if let (Restore::Impossible, LossExtent::Range(range)) = (worst, &loss.extent)
            && LossExtent::of_range(range.clone()) == LossExtent::Store
        {
            self.loss_watch
                .give_up_on(&Error::Corrupt(loss.cause.clone()));
        }
        worst == Restore::Complete
    }

    /// Returns whether the tombstones are durably restored. Call it only while all replicas have
    /// completed their restores, so that none has a tombstone in its write queue.
    fn restore_tombstones(&mut self, now: u64, loss: &Loss) -> bool {
        let storage = self.storage.lock();
        let all = storage
            .tombstones
            .iter()
            .map(|(id, it)| (layout::row(*id, Row::Stone), it));
        let lost = all.filter(|(key, _)| loss.overlaps(key, &after(key)));
        let batch = Batch {
            ops: lost.map(|(key, it)| Op::Put(key, to_msgpack(it))).collect(),
            without_values: true,
        };
        drop(storage);
        if batch.is_empty() {
            return true;
        }
        self.schedule.maintenance_at = self.schedule.maintenance_at.min(now + POLL_MS);
        let writes = &mut self.loss_watch.tombstone_writes;
        let result = writes.entry(loss.id).or_insert_with(|| {
            let result = Arc::<OnceLock<bool>>::default();
            let shared = result.clone();
            let done = Box::new(move |written: Result<(), Error>| _ = shared.set(written.is_ok()));
            self.store.submit(Job {
                batch,
                sync: true,
                done,
            });
            result
        });
        let Some(&has_succeeded) = result.get() else {
            return false;
        };
        writes.remove(&loss.id);
        has_succeeded
    }

    /// Returns whether each selected group that the ring places here has an intact local voter.
    pub(super) fn has_intact_voters(&self, is_selected: impl Fn(&ListedGroup) -> bool) -> bool {
        let is_intact = |it: &Replica| {
            it.raft.votes() && !it.has_lost_state() && it.raft.lost_through().is_none()
        };
        self.view.as_ref().is_some_and(|view| {
            let ring_groups = view.groups.iter().filter(|it| is_selected(it));
            let mut here = ring_groups.filter(|it| it.row.contains(&self.me.node));
            here.all(|it| self.replicas.get(&it.group).is_some_and(is_intact))
        })
    }

    /// Returns whether some node has set aside a store that may hold the only data of a group.
    pub(super) fn is_data_set_aside(&self) -> bool {
        self.loss_watch.awaits_rebuild || self.hellos.values().any(|hello| hello.awaits_rebuild)
    }

    /// Returns the progress of rebuilding this node's replicas.
    pub fn rebuild_status(&self) -> RebuildStatus {
        let is_whole = self.has_intact_voters(|it| !it.is_expected);
        let lost = self.replicas.values().filter(|it| it.has_lost_state());
        let corrupt = lost.filter_map(|it| it.state().corruption());
        let corrupt = corrupt.chain(self.lost_entries().map(|_| LOST_ENTRIES));
        let is_intact = |node| self.hellos.get(node).is_some_and(|it| !it.awaits_rebuild);
        let are_peers_intact = (self.view.as_ref()).is_some_and(|view| {
            let mut others = view.others.iter();
            others.all(|(node, is_up)| !is_up || is_intact(node))
        });
        RebuildStatus {
            has_peer_set_aside: self.hellos.values().any(|hello| hello.awaits_rebuild),
            are_peers_intact,
            is_whole,
            corrupt: corrupt.map(str::to_owned).collect(),
        }
    }
}
