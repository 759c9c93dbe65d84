//! Fixtures for this crate's unit tests.

use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use rkv_ring::KeyspaceChange;
use rkv_ring::cluster::Event;
use rkv_vnode::Router;

use super::*;
use crate::coordinate::Coordinator;
use crate::local_node::LocalNode;
use crate::{Done, KvError};

/// Returns a ring of 16 partitions with `a` as its only member.
pub(crate) fn ring() -> Ring {
    single_node_ring("a", 16)
}

/// Returns a ring in which every replica set is `a`, `b` and `c`. Only `a` runs.
pub(crate) fn ring_of_three() -> Ring {
    let mut ring = ring();
    for (incarnation, name) in [(2, "b"), (3, "c")] {
        ring.members
            .insert(name.into(), Member::for_test(incarnation, Status::Valid));
    }
    ring.rows.fill(["a", "b", "c"].map(Into::into).to_vec());
    ring
}

/// Starts node `a` with an in-memory store.
pub(crate) fn node_core(ring: &Ring) -> Arc<NodeCore> {
    node_core_with_store(ring, memory_store())
}

/// Starts node `a` on `store`.
pub(crate) fn node_core_with_store(ring: &Ring, store: Arc<dyn Store>) -> Arc<NodeCore> {
    start_as("a".into(), ring.clone(), store, NodeLimits::default())
}

/// Returns [`ring`] with a property of the keyspace `default` set.
pub(crate) fn ring_with(property: &str, value: &str) -> Ring {
    let mut ring = ring();
    let change = KeyspaceChange::Set {
        name: "default".to_owned(),
        settings: rkv_ring::keyspace::Settings::of(&[(property, value)]),
    };
    ring.keyspaces = ring.keyspaces.after(&change, 3).unwrap();
    ring
}

/// Returns the successor of `ring` in which `default` has the number 1 instead of 0.
pub(crate) fn with_default_replaced(mut ring: Ring) -> Ring {
    let (name, staged) = ("default".to_owned(), "default:staged-1".to_owned());
    let settings = rkv_ring::keyspace::Settings::default();
    for change in [
        KeyspaceChange::Stage { name, settings },
        KeyspaceChange::Swap { staged },
    ] {
        ring.keyspaces = ring.keyspaces.after(&change, 3).unwrap();
    }
    ring.epoch = rkv_ring::Epoch(ring.epoch.0 + 1);
    ring
}

/// The lowest components of node `a`, for testing another component without a node core. Time is
/// virtual, and messages to other members stay in the network.
pub(crate) struct Foundation {
    pub(crate) network: Arc<TestNetwork>,
    pub(crate) ring_events: Receiver<Event>,
    pub(crate) node: Arc<LocalNode>,
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) clock: Arc<crate::ClockGuard>,
}

impl Foundation {
    pub(crate) fn new(ring: &Ring) -> Foundation {
        let (network, me) = (TestNetwork::with_virtual_time(), NodeName::from("a"));
        for member in ring.members.keys() {
            network.attach(member.clone());
        }
        let (sender, ring_events) = mpsc::channel();
        let env = Arc::new(network.attach(me.clone()).with_ring_driver(sender));
        let (ring, kind) = (Arc::new(ring.clone()), BootKind::Founded);
        let host = open_host((me.clone(), 1), ring, memory_store(), env.clone(), kind);
        let (router, hlc) = (
            Router::new(host.clone(), env.clone()),
            Arc::new(Clock::new(1, 500)),
        );
        let node = LocalNode::new(host, env, NodeLimits::default());
        Foundation {
            coordinator: Arc::new(Coordinator::new(me, router, hlc.clone(), 1)),
            clock: crate::ClockGuard::new(&node, hlc, Drift::new(500)),
            network,
            ring_events,
            node,
        }
    }

    /// Returns a catalog of the ring's keyspaces.
    pub(crate) fn catalog(&self) -> Arc<crate::keyspace::KeyspaceCatalog> {
        let default = Keyspace::default_with(Defaults::default());
        let (view, fault) = (self.node.view(), self.node.host().fault());
        crate::keyspace::KeyspaceCatalog::new(default, view.ring(), fault)
    }
}

/// Returns a callback, and the receiver of its argument.
pub(crate) fn callback<T: Send + 'static>() -> (Done<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::channel();
    (Box::new(move |result| drop(sender.send(result))), receiver)
}

/// Starts a request and waits for its result.
pub(crate) fn await_reply<T: Send + 'static>(request: impl FnOnce(Done<T>)) -> T {
    let (done, result) = callback();
    request(done);
    result.recv_timeout(Duration::from_secs(30)).unwrap()
}

/// Starts a request and waits for its result, which must be a success.
pub(crate) fn await_result<T: Send + 'static>(request: impl FnOnce(Done<Result<T, KvError>>)) -> T {
    await_reply(request).unwrap()
}
