//! Follows a ring with another number of partitions.
//!
//! In three steps. All copies are closed: they take nothing on any more, and what they have begun lands. One batch changes what is
//! noted of them, behind all that they have written. When it is on the disk, the copies of the new number take over, and the node
//! routes by the new ring. Requests meanwhile are refused as those of another ring are, and asked again.
//!
//! After a crash in between, the store is still numbered as before, while the ring on the disk is the new one: then the start
//! carries out what was begun.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use rkv_messages::message::CopyId;
use rkv_ring::{Partition, Ring};
use rkv_storage::{Error, Job};

use super::Host;
use crate::actor::{Actor, Event, Heir};
use crate::renumber::{self, Records};

/// A change of the number of partitions.
#[derive(Default)]
pub(super) struct Renumbering {
    /// While there is one.
    is_under_way: AtomicBool,
    change: Mutex<Option<Change>>,
    /// Whether some copies are only estimated.
    has_estimates: AtomicBool,
}

struct Change {
    /// The latest ring that was adopted.
    ring: Arc<Ring>,
    /// What is noted of the copies, on its way to the disk or there.
    written: Option<Written>,
}

struct Written {
    /// The ring that it was made for.
    ring: Arc<Ring>,
    records: Records,
    /// How it went, as soon as it has landed.
    landed: Arc<Mutex<Option<Result<(), Error>>>>,
}

impl Host {
    /// Whether copies have to be numbered anew before this node routes by `ring`.
    pub(super) fn is_to_renumber(&self, ring: &Arc<Ring>) -> bool {
        let mut change = self.renumbering.change.lock();
        let ring = ring.clone();
        match change.as_mut() {
            Some(change) => change.ring = ring,
            None if self.view.load().ring().partitions == ring.partitions => return false,
            None => {
                let written = None;
                *change = Some(Change { ring, written });
            }
        }
        self.renumbering.is_under_way.store(true, Ordering::Release);
        true
    }

    /// Whether copies are being numbered anew, so that this node does not route yet by the ring that it has adopted.
    pub fn renumbers(&self) -> bool {
        self.renumbering.is_under_way.load(Ordering::Acquire)
    }

    /// Goes on with that as far as nothing has to be waited for.
    pub(super) fn renumber(&self) {
        if !self.renumbers() {
            return;
        }
        let mut under_way = self.renumbering.change.lock();
        while let Some(change) = under_way.as_mut() {
            if !self.is_renumbered(change) {
                return;
            }
            if self.view.load().id() == change.ring.id() {
                *under_way = None;
                self.renumbering
                    .is_under_way
                    .store(false, Ordering::Release);
            }
        }
        drop(under_way);
        self.unpark();
        self.upward().routes_anew();
    }

    /// Takes the next steps of a change; whether it came to its end.
    fn is_renumbered(&self, change: &mut Change) -> bool {
        let Some(written) = &change.written else {
            self.tell_all(|| Event::Close);
            if !self.desks().all(|desk| self.look(desk, Actor::is_closed)) {
                return false;
            }
            match self.note_heirs(change.ring.clone()) {
                Ok(written) => change.written = Some(written),
                Err(error) => {
                    self.warn_of(&error);
                    return false;
                }
            }
            return self.is_renumbered(change);
        };
        let landed = written.landed.lock().clone();
        match landed {
            None => return false,
            Some(Err(error)) => {
                self.warn_of(&error);
                change.written = None;
                return false;
            }
            // Somebody else may be about to tell a copy that its last write has landed.
            Some(Ok(())) if !self.desks().all(|desk| self.look(desk, is_at_rest)) => return false,
            Some(Ok(())) => {}
        }
        if let Some(written) = change.written.take() {
            let is_latest = change.ring.partitions == written.ring.partitions;
            let ring = if is_latest {
                &change.ring
            } else {
                &written.ring
            };
            self.hand_to_heirs(ring, &written.records);
        }
        true
    }

    fn warn_of(&self, error: &Error) {
        let text = format!("copies cannot be numbered by the new ring yet: {error}");
        if self.is_due(&text) {
            self.upward().warn(text);
        }
    }

    /// Writes down what is noted of the copies that `ring` has.
    fn note_heirs(&self, ring: Arc<Ring>) -> Result<Written, Error> {
        let from = self.view.load().ring().partitions;
        // Also of services that this program does not have.
        let mut before = renumber::stored(&*self.store)?;
        let keys: BTreeSet<CopyId> = before.keys().copied().collect();
        for running in self.services.iter().filter(|r| r.service.has_entries()) {
            for desk in running.desks(from) {
                let actor = desk.actor.lock();
                match actor.kept() {
                    Some(record) => before.insert(actor.id, record),
                    None => before.remove(&actor.id),
                };
            }
        }
        let records = renumber::renumbered(&before, (from, ring.partitions));
        // What is on its way to the disk may not be seen there yet.
        let gone = keys
            .union(&before.keys().copied().collect())
            .copied()
            .collect::<Vec<_>>();
        let batch = renumber::batch(&gone, &records, ring.partitions);
        let landed = Arc::new(Mutex::new(None));
        let tell = landed.clone();
        self.store.submit(Job {
            batch,
            sync: true,
            done: Box::new(move |result| *tell.lock() = Some(result)),
        });
        Ok(Written {
            ring,
            records,
            landed,
        })
    }

    /// The copies of `ring` take over what is there, and this node routes by it.
    fn hand_to_heirs(&self, ring: &Arc<Ring>, records: &Records) {
        let (from, to) = (self.view.load().ring().partitions, ring.partitions);
        let mut restless = BTreeSet::new();
        for running in &self.services {
            let olds = running.desks(from);
            let heir = |partition| {
                let sources = &olds[renumber::sources((from, to), partition)];
                let mut parts: Vec<MutexGuard<'_, Actor>> =
                    sources.iter().map(|desk| desk.actor.lock()).collect();
                let id = CopyId {
                    service: running.service.id(),
                    partition,
                };
                let heir = Heir {
                    id,
                    partitions: to,
                    record: records.get(&id).cloned(),
                    vnode: running.service.vnode(partition),
                    seed: self.seed_of(ring, partition),
                    now_ms: self.world.now_ms(),
                };
                Actor::heir(heir, &mut parts, &*self.store)
            };
            let heirs: Vec<Actor> = to.partitions().map(heir).collect();
            let wants_time = heirs.iter().filter(|heir| heir.is_restless());
            restless.extend(wants_time.map(|heir| heir.id));
            for desk in olds {
                desk.restless.store(false, Ordering::Relaxed);
            }
            running.put(heirs);
            for (partition, desk) in to.partitions().zip(running.desks(to)) {
                let service = running.service.id();
                let is_restless = restless.contains(&CopyId { service, partition });
                desk.restless.store(is_restless, Ordering::Relaxed);
            }
        }
        *self.restless.lock() = restless;
        *self.hints.lock() = super::HintsHeard::default();
        self.renumbering
            .has_estimates
            .store(true, Ordering::Relaxed);
        self.route_by(ring.clone());
        self.tell_all(|| Event::View);
    }

    /// Differs from that of any copy which had this number before.
    fn seed_of(&self, ring: &Ring, partition: Partition) -> u64 {
        let mut of = self.settings.boot.to_le_bytes().to_vec();
        of.extend(ring.lineage.to_le_bytes());
        of.extend(ring.epoch.0.to_le_bytes());
        of.extend(partition.0.to_le_bytes());
        xxhash_rust::xxh3::xxh3_64(&of)
    }

    /// Counts one of the copies of which much is only estimated since they were split.
    pub(super) fn count_one(&self) {
        if self.renumbers() || !self.renumbering.has_estimates.load(Ordering::Relaxed) {
            return;
        }
        let is_estimate = |actor: &Actor| actor.holding.is_estimate();
        let Some(desk) = self.desks().find(|desk| self.look(desk, is_estimate)) else {
            return self
                .renumbering
                .has_estimates
                .store(false, Ordering::Relaxed);
        };
        desk.actor.lock().count_estimated(&*self.store);
        // Serves what was left for it meanwhile.
        self.look(desk, |_| ());
    }
}

fn is_at_rest(actor: &Actor) -> bool {
    actor.holding.in_flight() == 0
}
