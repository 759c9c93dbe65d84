//! Nodes without sockets, for the tests and benchmarks of this crate and those above it.

mod network;

use std::sync::Arc;

use rkv_quorum::clock::{Clock, Drift};
use rkv_quorum::policy::Defaults;
use rkv_ring::{ClusterId, Member, NodeName, PartitionCount, Ring, Status};
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_storage::{Faults, Store};
use rkv_vnode::service::ping::Ping;
use rkv_vnode::test_ring::{SETTINGS, Services};
use rkv_vnode::{BootKind, Host, Settings};

use crate::{Environment, Keyspace, KvService, NodeCore, NodeLimits};

pub use network::{InTransit, TestEnvironment, TestNetwork};

#[doc(hidden)]
pub use crate::compat::test_node_names::*;

/// Returns a ring with `name` as its only member. Panics unless `partitions` is a power of two.
pub fn single_node_ring(name: &str, partitions: u16) -> Ring {
    let partitions = PartitionCount::new(partitions).expect("invalid partition count");
    let member = Member::for_test(1, Status::Valid);
    Ring::found(ClusterId(1), "test", partitions, 3, name.into(), member)
}

/// Returns an empty in-memory store.
pub fn memory_store() -> Arc<dyn Store> {
    Arc::new(Direct::new(Arc::new(Memory::new()), Faults::default()))
}

/// Starts the member `name` of `ring` with the boot ID `boot`. Panics if `store` is unreadable.
pub fn start(
    (name, boot): (NodeName, u64),
    ring: Arc<Ring>,
    store: Arc<dyn Store>,
    env: Arc<impl Environment>,
    clock: Arc<Clock>,
    limits: NodeLimits,
) -> Arc<NodeCore> {
    let host = open_host((name, boot), ring, store, env.clone(), BootKind::Founded);
    start_on(host, boot, env, clock, limits)
}

/// Opens the vnodes of the member `name` of `ring`. Panics if `store` is unreadable.
pub fn open_host(
    (name, boot): (NodeName, u64),
    ring: Arc<Ring>,
    store: Arc<dyn Store>,
    env: Arc<impl Environment>,
    kind: BootKind,
) -> Arc<Host> {
    let settings = Settings { boot, ..SETTINGS };
    let services: Services = vec![Arc::new(Ping), Arc::new(KvService)];
    let host = Host::open(name, ring, services, store, env, settings, kind);
    host.expect("failed to open the vnode host")
}

/// Starts a node on the result of [`open_host`].
pub fn start_on(
    host: Arc<Host>,
    boot: u64,
    env: Arc<impl Environment>,
    clock: Arc<Clock>,
    limits: NodeLimits,
) -> Arc<NodeCore> {
    let keyspace = Keyspace::default_with(Defaults::default());
    NodeCore::start(host, env, clock, Drift::new(500), keyspace, limits, boot)
}

/// Starts the member `name` of `ring` with real clocks and no peers.
pub fn start_as(
    name: NodeName,
    ring: Ring,
    store: Arc<dyn Store>,
    limits: NodeLimits,
) -> Arc<NodeCore> {
    let (env, clock) = (
        Arc::new(TestEnvironment::default()),
        Arc::new(Clock::new(1, 500)),
    );
    start((name, 1), Arc::new(ring), store, env, clock, limits)
}

#[cfg(test)]
pub(crate) use fixtures::*;

#[cfg(test)]
mod fixtures;
