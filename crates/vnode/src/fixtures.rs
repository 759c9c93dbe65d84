//! The surroundings of one replica, for the unit tests of its components.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, RequestId, ServiceId, VnodeId};
use rkv_ring::{ClusterId, FlushWatermarks, Member, Partition, PartitionCount, Ring, Status};
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_storage::{Faults, Space, Store, StoreKey};

use crate::background::Slices;
use crate::cx::{BarrierTime, Cx};
use crate::effect::Effect;
use crate::fault::Fault;
use crate::metrics::Counters;
use crate::replica_store::{ReplicaStore, Write};
use crate::reply::ReplyTo;
use crate::service::call::{Caller, Mode, PendingCall};
use crate::service::resources::ServiceResources;
use crate::service::{Context, Decision, ElementAction, EntryMeta, FlushFilter, Merged, Vnode};
use crate::settings::Settings;
use crate::transfer::budget::Budget;
use crate::transfer::permits::TransferPermits;
use crate::view::View;

pub(crate) const ID: VnodeId = VnodeId {
    service: ServiceId(1),
    partition: Partition(0),
};

/// The entries that [`TestVnode`] understands. All were written at [`WRITTEN_AT`], long ago.
pub(crate) const VALUE: Bytes = Bytes::from_static(b"value");
pub(crate) const EXPIRED: Bytes = Bytes::from_static(b"expired");
pub(crate) const TOMBSTONE: Bytes = Bytes::from_static(b"tombstone");
pub(crate) const DELETED_COLLECTION: Bytes = Bytes::from_static(b"deleted collection");
pub(crate) const WRITTEN_AT: u64 = 7;

/// Returns a store key of the replica [`ID`].
pub(crate) fn key(number: u8) -> Bytes {
    StoreKey::entry(Space::Data, ID.service.0, 0, 0, &[number])
}

/// Returns watermarks under which every entry is flushed.
pub(crate) fn flushed() -> FlushWatermarks {
    let mut keyspaces = rkv_ring::Keyspaces::default();
    keyspaces.raise(0, WRITTEN_AT);
    keyspaces.floors()
}

/// Returns the replies to commands among `effects`.
pub(crate) fn replies(effects: &[Effect]) -> Vec<Answer> {
    let reply = |effect: &Effect| match effect {
        Effect::Answer { answer, .. } => Some(answer.clone()),
        _ => None,
    };
    effects.iter().filter_map(reply).collect()
}

/// Returns a client's call that arrives at a new [`Fixture`], with a timeout of 100 ms.
pub(crate) fn client_call() -> PendingCall {
    PendingCall {
        caller: Caller::Request(ReplyTo::Local(RequestId(1))),
        key: VALUE,
        command: VALUE,
        scope: Default::default(),
        extras: Default::default(),
        mode: Mode::Executor,
        since_ms: 1_000,
        until_ms: 1_100,
        admin: None,
    }
}

/// Like [`client_call`], for a timer.
pub(crate) fn timer_call() -> PendingCall {
    PendingCall {
        caller: Caller::Timer(VALUE),
        ..client_call()
    }
}

pub(crate) struct TestVnode;

impl Vnode for TestVnode {
    fn handle_command(&mut self, _: &Context<'_>, _: Command, _: Bytes) -> Decision {
        unreachable!("components execute no commands")
    }

    fn merge(&self, _: Option<&Bytes>, incoming: &Bytes) -> Merged {
        Merged::Changed(incoming.clone())
    }

    fn nature(&self, entry: &[u8]) -> EntryMeta {
        EntryMeta {
            digest: self.digest(entry),
            newest: WRITTEN_AT,
            is_value: entry != TOMBSTONE,
            ends_ms: (entry == EXPIRED).then_some(1),
            trace_ms: (entry == TOMBSTONE).then_some(1),
            buries: u64::from(entry == DELETED_COLLECTION),
            needs_parts: false,
        }
    }

    fn parts(&self, key: &Bytes, entry: &[u8]) -> Option<(Bytes, Bytes)> {
        (entry == DELETED_COLLECTION).then(|| StoreKey::parts_of(key))
    }

    fn fate(&self, _: &[u8], _: &Bytes, _: u64) -> ElementAction {
        ElementAction::Becomes(TOMBSTONE)
    }

    fn cut(&self) -> FlushFilter {
        |entry, floor| (floor < WRITTEN_AT).then(|| entry.clone())
    }

    fn shrunk(&self, _: &Bytes, _: u64) -> Option<Bytes> {
        Some(TOMBSTONE)
    }
}

/// Everything that a [`Cx`] borrows, on the node `a`.
pub(crate) struct Fixture {
    pub(crate) now_ms: u64,
    pub(crate) view: View,
    pub(crate) store: Direct,
    pub(crate) settings: Settings,
    pub(crate) quiet_at: Option<BarrierTime>,
    permits: TransferPermits,
    slices: Slices<'static>,
    budget: Budget,
    counters: Counters,
    services: ServiceResources,
}

impl Fixture {
    /// Creates a node whose ring gives every partition to `owners`, which are up.
    pub(crate) fn new(owners: &[&str]) -> Fixture {
        let (partitions, n) = (PartitionCount::new(8).unwrap(), owners.len());
        let member = |number| Member::for_test(number, Status::Valid);
        let mut ring = Ring::found(
            ClusterId(1),
            "test",
            partitions,
            n as u8,
            "a".into(),
            member(1),
        );
        for (number, owner) in (1..).zip(owners) {
            ring.members.insert((*owner).into(), member(number));
        }
        ring.rows
            .fill(owners.iter().map(|owner| (*owner).into()).collect());
        let mut fixture = Fixture {
            now_ms: 1_000,
            view: View::new("a".into(), Arc::new(ring)),
            store: Direct::new(Arc::new(Memory::new()), Faults::default()),
            settings: Settings {
                boot: 1,
                max_drift_ms: 500,
                transfers: 2,
                bytes_per_s: 0,
                grace_ms: 1_000,
                delete_grace_ms: 60_000,
                void_after_ms: 5_000,
                anti_entropy_ms: 10_000,
                fault: Fault::default(),
            },
            quiet_at: None,
            permits: TransferPermits::default(),
            slices: Slices::default(),
            budget: Budget::new(0),
            counters: Counters::default(),
            services: ServiceResources::default(),
        };
        owners.iter().for_each(|owner| fixture.set_up(owner, true));
        fixture
    }

    pub(crate) fn set_up(&mut self, node: &str, is_up: bool) {
        self.view = self.view.with_node(&node.into(), is_up);
    }

    pub(crate) fn cx(&self) -> Cx<'_> {
        Cx {
            now_ms: self.now_ms,
            wall_ms: 1_000_000 + self.now_ms,
            view: &self.view,
            store: &self.store,
            settings: &self.settings,
            places: &self.permits,
            #[allow(deprecated)]
            sweeps: crate::compat::unused_limits(),
            slices: &self.slices,
            budget: &self.budget,
            figures: &self.counters,
            hint_holders: None,
            quiet_at: self.quiet_at,
            max_reap_cutoff_ms: u64::MAX,
            clock_fits: true,
            has_entries: true,
            is_coordinated: true,
            is_stopping: false,
            is_clock_disputed: false,
            may_park: true,
            services: &self.services,
        }
    }

    /// Returns the replica [`ID`] with entries under these [`key`] numbers.
    pub(crate) fn replica_with(&self, entries: &[(u8, Bytes)]) -> ReplicaStore {
        let mut replica = ReplicaStore::new(ID, self.view.ring().partitions, TestVnode.cut());
        let put = |(number, entry): &(u8, Bytes)| Write::put(key(*number), entry.clone());
        self.apply(&mut replica, entries.iter().map(put));
        replica
    }

    /// Submits and completes a batch.
    pub(crate) fn apply(
        &self,
        replica: &mut ReplicaStore,
        writes: impl IntoIterator<Item = Write>,
    ) {
        self.apply_as(&TestVnode, replica, writes);
    }

    /// Like [`Fixture::apply`], for the entries of `vnode`.
    pub(crate) fn apply_as(
        &self,
        vnode: &dyn Vnode,
        replica: &mut ReplicaStore,
        writes: impl IntoIterator<Item = Write>,
    ) {
        let mut effects = Vec::new();
        let token = replica.write(&self.store, vnode, writes, false, &mut effects);
        let [Effect::Write { batch, .. }] = &effects[..] else {
            panic!("expected one write");
        };
        replica.write_completed(token, &self.store.apply(batch));
    }
}
