//! Switches to a ring with a different partition count.
//!
//! 1. All replicas are closed. They accept no new work, and their in-flight writes complete.
//! 2. One batch, ordered after all their writes, replaces the replica records.
//! 3. Once that batch is on disk, the successor replicas take over and the node routes by the new
//!    ring.
//!
//! In the meantime, requests are rejected as if routed by another ring, and their senders retry.
//!
//! A crash may leave the new ring on disk with the old replica records. The next boot then
//! completes the conversion.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use rkv_messages::message::VnodeId;
use rkv_ring::{Partition, Ring};
use rkv_storage::{Error, Job};

use super::Host;
use crate::actor::{Actor, Event, Successor};
use crate::resize::{self, Records};

/// The state of a change of the partition count.
#[derive(Default)]
pub(super) struct ResizeState {
    /// Set while a change is in progress.
    is_in_progress: AtomicBool,
    change: Mutex<Option<Change>>,
}

struct Change {
    /// The latest adopted ring.
    ring: Arc<Ring>,
    /// The new replica records, once they have been submitted to the store.
    written: Option<Written>,
}

struct Written {
    /// The ring for which the records were computed.
    ring: Arc<Ring>,
    records: Records,
    /// The result of the write, once it has completed.
    landed: Arc<Mutex<Option<Result<(), Error>>>>,
}

impl Host {
    /// Returns whether the replicas must be resized before this node routes by `ring`. If so, makes
    /// `ring` the target of the resize.
    pub(super) fn schedule_resize(&self, ring: &Arc<Ring>) -> bool {
        let mut change = self.resize_state.change.lock();
        let ring = ring.clone();
        match change.as_mut() {
            Some(change) => change.ring = ring,
            None if self.view.load().ring().partitions == ring.partitions => return false,
            None => {
                let written = None;
                *change = Some(Change { ring, written });
            }
        }
        self.resize_state
            .is_in_progress
            .store(true, Ordering::Release);
        true
    }

    /// Returns whether a resize is in progress, so that this node does not yet route by the ring
    /// that it has adopted.
    pub fn renumbers(&self) -> bool {
        self.resize_state.is_in_progress.load(Ordering::Acquire)
    }

    /// Advances the resize as far as possible without waiting.
    pub(super) fn advance_resize(&self) {
        if !self.renumbers() {
            return;
        }
        let mut pending = self.resize_state.change.lock();
        while let Some(change) = pending.as_mut() {
            if !self.advance_change(change) {
                return;
            }
            if self.view.load().id() == change.ring.id() {
                *pending = None;
                self.resize_state
                    .is_in_progress
                    .store(false, Ordering::Release);
            }
        }
        drop(pending);
        self.unpark();
        self.events().routes_anew();
    }

    /// Runs the next steps of a change. Returns whether it has completed.
    fn advance_change(&self, change: &mut Change) -> bool {
        let Some(written) = &change.written else {
            self.notify_all(|| Event::Close);
            if !self
                .mailboxes()
                .all(|mailbox| self.look(mailbox, Actor::is_closed))
            {
                return false;
            }
            match self.write_successor_records(change.ring.clone()) {
                Ok(written) => change.written = Some(written),
                Err(error) => {
                    self.warn_of(&error);
                    return false;
                }
            }
            return self.advance_change(change);
        };
        let landed = written.landed.lock().clone();
        match landed {
            None => return false,
            Some(Err(error)) => {
                self.warn_of(&error);
                change.written = None;
                return false;
            }
            // Another thread may be about to deliver a replica's last write completion.
            Some(Ok(())) if !self.mailboxes().all(|mailbox| self.look(mailbox, is_idle)) => {
                return false;
            }
            Some(Ok(())) => {}
        }
        if let Some(written) = change.written.take() {
            let is_latest = change.ring.partitions == written.ring.partitions;
            let ring = if is_latest {
                &change.ring
            } else {
                &written.ring
            };
            self.install_successors(ring, &written.records);
        }
        true
    }

    fn warn_of(&self, error: &Error) {
        let text = format!("failed to apply the new partition count; will retry: {error}");
        self.warn(text);
    }

    /// Submits the replica records for the partition count of `ring`.
    fn write_successor_records(&self, ring: Arc<Ring>) -> Result<Written, Error> {
        let from = self.view.load().ring().partitions;
        // Includes the records of services that this program does not run.
        let mut before = resize::stored(&*self.store)?;
        let keys: BTreeSet<VnodeId> = before.keys().copied().collect();
        for running in self.services.iter().filter(|r| r.service.has_entries()) {
            for mailbox in running.mailboxes(from) {
                let actor = mailbox.actor.lock();
                match actor.current_record() {
                    Some(record) => before.insert(actor.id(), record),
                    None => before.remove(&actor.id()),
                };
            }
        }
        let records = resize::resized_records(&before, (from, ring.partitions));
        // Records whose writes are in flight may not be visible in the store yet.
        let gone = keys
            .union(&before.keys().copied().collect())
            .copied()
            .collect::<Vec<_>>();
        let batch = resize::batch(&gone, &records, ring.partitions);
        let landed = Arc::new(Mutex::new(None));
        let result_slot = landed.clone();
        self.store.submit(Job {
            batch,
            sync: true,
            done: Box::new(move |result| *result_slot.lock() = Some(result)),
        });
        Ok(Written {
            ring,
            records,
            landed,
        })
    }

    /// Replaces the replicas with their successors under `ring`, and routes by that ring.
    fn install_successors(&self, ring: &Arc<Ring>, records: &Records) {
        let (from, to) = (self.view.load().ring().partitions, ring.partitions);
        let mut active = BTreeSet::new();
        for running in &self.services {
            let olds = running.mailboxes(from);
            let successor = |partition| {
                let sources = &olds[resize::sources((from, to), partition)];
                let mut parts: Vec<MutexGuard<'_, Actor>> =
                    sources.iter().map(|mailbox| mailbox.actor.lock()).collect();
                let id = VnodeId {
                    service: running.service.id(),
                    partition,
                };
                let successor = Successor {
                    id,
                    partitions: to,
                    record: records.get(&id).cloned(),
                    vnode: running.service.vnode(partition),
                    seed: self.seed_of(ring, partition),
                    now_ms: self.env.now_ms(),
                };
                Actor::successor(successor, &mut parts)
            };
            let successors: Vec<Actor> = to.partitions().map(successor).collect();
            let with_work = successors
                .iter()
                .filter(|successor| successor.has_background_work());
            active.extend(with_work.map(|successor| successor.id()));
            for mailbox in olds {
                // No tick reaches a closed replica, so an event that found it locked would stay.
                self.serve_queued(mailbox);
                mailbox.active.store(false, Ordering::Relaxed);
            }
            running.put(successors);
            for (partition, mailbox) in to.partitions().zip(running.mailboxes(to)) {
                let service = running.service.id();
                let has_background_work = active.contains(&VnodeId { service, partition });
                mailbox.active.store(has_background_work, Ordering::Relaxed);
            }
        }
        *self.active.lock() = active;
        *self.hints.lock() = super::PeerHints::default();

        self.route_by(ring.clone());
        self.notify_all(|| Event::View);
    }

    /// Returns a seed that differs from that of any earlier replica with this partition number.
    fn seed_of(&self, ring: &Ring, partition: Partition) -> u64 {
        let mut input = self.settings.boot.to_le_bytes().to_vec();
        input.extend(ring.lineage.to_le_bytes());
        input.extend(ring.epoch.0.to_le_bytes());
        input.extend(partition.0.to_le_bytes());
        xxhash_rust::xxh3::xxh3_64(&input)
    }
}

fn is_idle(actor: &Actor) -> bool {
    actor.replica().in_flight() == 0
}
