//! Chooses the phase in which each replica starts when its node boots.

use std::sync::Arc;

use rkv_messages::message::VnodeId;
use rkv_ring::{Partition, PartitionCount};
use rkv_storage::{Error, Space, Store, StoreKey};

use super::BootKind;
use super::mailbox::Running;
use crate::actor::Actor;
use crate::fault::Fault;
use crate::phase::{Phase, Record, phase_key};
use crate::replica_store::Summary;
use crate::resize::{self, Records};
use crate::service::Service;
use crate::settings::Settings;
use crate::view::View;

/// The inputs for opening replicas.
pub(super) struct Opening<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) view: &'a View,
    pub(super) settings: &'a Settings,
    pub(super) boot_kind: BootKind,
    pub(super) wall_ms: u64,
}

impl Opening<'_> {
    /// Opens every replica of a service.
    pub(super) fn service(&self, service: Arc<dyn Service>) -> Result<Running, Error> {
        let partitions = self.view.ring().partitions.partitions();
        let actors = partitions.map(|partition| self.open_replica(&*service, partition));
        let actors: Result<Vec<Actor>, Error> = actors.collect();
        Ok(Running::new(service, actors?))
    }

    /// Converts the stored replica records to the ring's partition count. The previous process may
    /// have exited after saving the ring but before converting them.
    pub(super) fn resize_records(&self, services: &[Arc<dyn Service>]) -> Result<(), Error> {
        let to = self.view.ring().partitions;
        let stored_count = resize::stored_count(self.store)?;
        if stored_count == Some(to) {
            return Ok(());
        }
        let from = stored_count.unwrap_or(to);
        let (mut before, mut successors) = (Records::new(), Records::new());
        if from != to {
            before = resize::stored(self.store)?;
            let mut local_records = before.clone();
            for service in services.iter().filter(|service| service.has_entries()) {
                self.turn_foreign_data_to_hints(&**service, from, &mut local_records)?;
            }
            successors = resize::resized_records(&local_records, (from, to));
        }
        self.store
            .apply(&resize::batch(before.keys(), &successors, to))
    }

    /// Marks the replicas of the services that this program lacks as incomplete. The other owners
    /// form quorums without them from now on: see [`custody`](crate::repair::custody).
    pub(super) fn mark_retained_replicas(
        &self,
        services: &[Arc<dyn Service>],
    ) -> Result<(), Error> {
        let mut retained = match resize::stored(self.store) {
            Ok(records) => records,
            // The repair of the store has all replicas rebuilt.
            Err(Error::Corrupt(_)) => return Ok(()),
            Err(error) => return Err(error),
        };
        retained.retain(|vnode_id, record| {
            services
                .iter()
                .all(|service| service.id() != vnode_id.service)
                && matches!(
                    record.phase,
                    Phase::Serving | Phase::CatchingUp { lost: false, .. }
                )
        });
        if retained.is_empty() {
            return Ok(());
        }
        for record in retained.values_mut() {
            record.phase = self.lost();
        }
        self.store
            .apply(&resize::batch([], &retained, self.view.ring().partitions))
    }

    /// Converts entries that belong to no replica of this cluster into hints, so that they do not
    /// become part of a resized replica.
    fn turn_foreign_data_to_hints(
        &self,
        service: &dyn Service,
        from: PartitionCount,
        local_records: &mut Records,
    ) -> Result<(), Error> {
        let cluster = self.view.ring().cluster;
        for partition in from.partitions() {
            let vnode_id = VnodeId {
                service: service.id(),
                partition,
            };
            if local_records
                .get(&vnode_id)
                .is_some_and(|it| it.cluster == cluster)
            {
                continue;
            }
            let is_foreign = local_records.remove(&vnode_id).is_some();
            let slots = from.slots(partition);
            let (start, end) = StoreKey::range(Space::Data, vnode_id.service.0, slots);
            match self.store.is_empty(&start, &end) {
                Ok(false) => {}
                Ok(true) => continue,
                Err(Error::Corrupt(_)) if !is_foreign => continue,
                Err(error) => return Err(error),
            }
            let (vnode, seed) = (service.vnode(partition), self.settings.boot);
            let mut actor = Actor::new(vnode_id, cluster, from, Phase::Absent, vnode, seed);
            actor.load(self.store)?;
            actor.import(self.store, self.view, self.settings.boot, is_foreign)?;
        }
        Ok(())
    }

    fn open_replica(&self, service: &dyn Service, partition: Partition) -> Result<Actor, Error> {
        let ring = self.view.ring();
        let vnode_id = VnodeId {
            service: service.id(),
            partition,
        };
        let owns = self.view.owns(partition);
        let stored = self.store.get(&phase_key(vnode_id))?;
        let record = stored.as_deref().and_then(Record::decode);
        let foreign = record.as_ref().is_none_or(|r| r.cluster != ring.cluster);
        let is_foreign = foreign && record.is_some();
        let founded = self.boot_kind == BootKind::Founded;
        let local_record = record.as_ref().filter(|_| !foreign);
        let (places, reaped) = local_record.map_or((None, 0), |r| (r.places, r.reaped));
        let phase = match record {
            _ if !service.has_entries() && owns => Phase::Serving,
            _ if !service.has_entries() => Phase::Absent,
            Some(record) if !foreign => self.after_restart(record.phase),
            None if founded && owns => Phase::Serving,
            _ if owns => self.lost(),
            _ => Phase::Absent,
        };
        let vnode = service.vnode(partition);
        let seed = self.settings.boot ^ (u64::from(partition.0) << 20);
        let mut actor = Actor::new(vnode_id, ring.cluster, ring.partitions, phase, vnode, seed);
        if !service.has_entries() {
            return Ok(actor);
        }
        actor.restore(places, reaped);
        // The entries are counted under the flush watermarks, so those come first.
        let floors = self.view.floors_of(vnode_id.service);
        if !foreign && self.settings.fault.active() != Fault::FloorNotAppliedAtOpening {
            actor.replica_mut().rename_floors(floors);
        }
        let summary = stored
            .as_deref()
            .filter(|_| !foreign && self.is_intact())
            .and_then(Summary::decode_from);
        // Another cluster's entries must all become hints, so they must all be readable.
        match is_foreign {
            true => actor.load(self.store)?,
            false => actor.begin_load(self.store, summary)?,
        }
        if foreign && !founded && actor.replica().totals().entries > 0 {
            actor.import(self.store, self.view, self.settings.boot, is_foreign)?;
        }
        actor.replica_mut().rename_floors(floors);
        // This also removes the summary, which the next write would make wrong.
        actor.write_phase(self.store)?;
        Ok(actor)
    }

    /// Returns whether the store has all that the previous boot wrote.
    fn is_intact(&self) -> bool {
        self.boot_kind == BootKind::Intact
            && self.store.losses().is_none_or(|losses| losses.is_empty())
    }

    /// Returns the phase after a restart, given the persisted phase.
    fn after_restart(&self, before: Phase) -> Phase {
        let alone = self.view.peers().next().is_none();
        match (before, self.boot_kind) {
            (Phase::Serving | Phase::CatchingUp { .. }, BootKind::Lossy) => self.lost(),
            // Fallbacks may have acknowledged writes while this node was down.
            (Phase::Serving, _) if !alone => Phase::CatchingUp {
                lost: false,
                floor: 0,
            },
            (Phase::CatchingUp { lost: true, .. }, _) => self.lost(),
            (phase, BootKind::Lossy) => phase.incomplete(),
            (phase, _) => phase,
        }
    }

    /// Returns the phase of a replica that may have lost acknowledged writes.
    fn lost(&self) -> Phase {
        Phase::CatchingUp {
            lost: true,
            floor: self.settings.floor(self.wall_ms),
        }
    }
}
