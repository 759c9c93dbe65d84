//! A single-node fixture for this crate's tests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rkv_messages::message::Message;
use rkv_quorum::clock::{Clock, Drift};
use rkv_quorum::policy::Defaults;
use rkv_ring::cluster::{ClusterMessage, Event, GossipState, Target};
use rkv_ring::{Addresses, ClusterId, Incarnation, Member, NodeName, PartitionCount, Ring, Status};
use rkv_storage::{BackendKind, Durability, Store};
use rkv_vnode::{BootKind, Fault, Host, Settings, World};

use crate::{Environment, Keyspace, KvService, NodeCore, NodeLimits};

/// An environment that discards all outgoing messages.
struct NullWorld(Instant);

impl World for NullWorld {
    fn now_ms(&self) -> u64 {
        1 + self.0.elapsed().as_millis() as u64
    }

    fn wall_ms(&self) -> u64 {
        1_700_000_000_000 + self.now_ms()
    }

    fn send(&self, _: &NodeName, _: Message) {}
}

impl Environment for NullWorld {
    fn tell_keeper(&self, _: Event) {}
    fn send_cluster(&self, _: Target, _: ClusterMessage) {}
    fn publish(&self, _: GossipState) {}
    fn adopted(&self, _: &Arc<Ring>) {}
    fn left(&self) {}
    fn warn(&self, _: String) {}
}

/// Returns a ring of 16 partitions with `a` as its only member.
pub(crate) fn ring() -> Ring {
    let member = Member {
        incarnation: Incarnation(1),
        status: Status::Valid,
        addresses: Addresses::default(),
        zone: None,
        weight: 1.0,
    };
    let q = PartitionCount::new(16).unwrap();
    Ring::found(ClusterId(1), "test", q, 3, "a".into(), member)
}

/// Returns a ring in which every replica set is `a`, `b` and `c`. Only `a` runs.
pub(crate) fn ring_of_three() -> Ring {
    let mut ring = ring();
    for (incarnation_id, name) in [(2, "b"), (3, "c")] {
        let member = Member {
            incarnation: Incarnation(incarnation_id),
            status: Status::Valid,
            addresses: Addresses::default(),
            zone: None,
            weight: 1.0,
        };
        ring.members.insert(name.into(), member);
    }
    ring.rows.fill(["a", "b", "c"].map(Into::into).to_vec());
    ring
}

/// Starts node `a` with an in-memory store.
pub(crate) fn engine(ring: &Ring) -> Arc<NodeCore> {
    let dir = tempfile::tempdir().unwrap();
    let opened = rkv_storage::open(BackendKind::Memory, dir.path()).unwrap();
    let faults = rkv_storage::Faults::default();
    let sync = Duration::from_millis(100);
    let store = rkv_storage::start(opened.backend, Durability::Os, sync, faults).unwrap();
    engine_with_store(ring, store)
}

/// Starts node `a` on `store`.
pub(crate) fn engine_with_store(ring: &Ring, store: Arc<dyn Store>) -> Arc<NodeCore> {
    let world = Arc::new(NullWorld(Instant::now()));
    let settings = Settings {
        boot: 1,
        max_drift_ms: 500,
        transfers: 2,
        bytes_per_s: 0,
        grace_ms: 500,
        delete_grace_ms: 86_400_000,
        void_after_ms: 12_000,
        anti_entropy_ms: 1_000,
        fault: Fault::None,
    };
    let host = Host::open(
        "a".into(),
        Arc::new(ring.clone()),
        vec![Arc::new(KvService)],
        store,
        world.clone(),
        settings,
        BootKind::Founded,
    )
    .unwrap();
    NodeCore::start(
        host,
        world,
        Arc::new(Clock::new(1, 500)),
        Drift::new(500),
        Keyspace::default_with(Defaults::default()),
        NodeLimits::default(),
        1,
    )
}
