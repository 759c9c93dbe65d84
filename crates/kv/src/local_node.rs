//! The facilities of this node that every component uses: vnodes, time, network and next tick.

use std::sync::Arc;

use parking_lot::Mutex;

use rkv_ring::cluster::Event;
use rkv_ring::{NodeName, Preflist, Slot};
use rkv_vnode::{Host, View};

use crate::cluster::RoleGate;
use crate::coordinate::Now;
use crate::environment::Environment;
use crate::limits::NodeLimits;

/// The vnode host and the environment of this node. It gives no access to other components.
pub(crate) struct LocalNode {
    me: NodeName,
    host: Arc<Host>,
    env: Arc<dyn Environment>,
    limits: NodeLimits,
    role_gate: Arc<RoleGate>,
    /// The tasks for the next tick, in the order in which they were deferred.
    deferred: Mutex<Vec<Box<dyn FnOnce() + Send>>>,
}

impl LocalNode {
    pub(crate) fn new(
        host: Arc<Host>,
        env: Arc<dyn Environment>,
        limits: NodeLimits,
    ) -> Arc<LocalNode> {
        Arc::new(LocalNode {
            me: host.view().me().clone(),
            host,
            env,
            limits,
            role_gate: Arc::default(),
            deferred: Mutex::default(),
        })
    }

    pub(crate) fn me(&self) -> &NodeName {
        &self.me
    }

    pub(crate) fn host(&self) -> &Arc<Host> {
        &self.host
    }

    pub(crate) fn env(&self) -> &dyn Environment {
        &*self.env
    }

    pub(crate) fn limits(&self) -> NodeLimits {
        self.limits
    }

    pub(crate) fn role_gate(&self) -> &Arc<RoleGate> {
        &self.role_gate
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.host.view()
    }

    /// Returns the slot of `key` and its current preference list.
    pub(crate) fn preflist(&self, key: &[u8]) -> (Slot, Arc<Preflist>) {
        let slot = Slot::of(key);
        let view = self.view();
        let partition = view.ring().partition_of(slot);
        (slot, view.preflist(partition).clone())
    }

    /// Returns the monotonic time, with the precision that latencies need.
    pub(crate) fn now(&self) -> Now {
        Now::at_us(self.env.now_us())
    }

    /// Returns the monotonic time in milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        self.env.now_ms()
    }

    /// Returns the Unix time that decides whether a key has expired; see [`Host::wall_ms`].
    pub(crate) fn wall_ms(&self) -> u64 {
        self.host.wall_ms()
    }

    /// Runs `task` on the next tick. The task does not keep `component` alive, and is dropped if
    /// that is gone by then.
    pub(crate) fn defer<T: Send + Sync + 'static>(
        &self,
        component: &Arc<T>,
        task: impl FnOnce(&Arc<T>) + Send + 'static,
    ) {
        let component = Arc::downgrade(component);
        self.deferred.lock().push(Box::new(move || {
            if let Some(component) = component.upgrade() {
                task(&component);
            }
        }));
    }

    /// Runs the deferred tasks. Those that they defer in turn wait for the next call.
    pub(crate) fn run_deferred(&self) {
        let tasks = std::mem::take(&mut *self.deferred.lock());
        tasks.into_iter().for_each(|task| task());
    }

    /// Queues an event for the ring's state machine.
    pub(crate) fn send_ring_event(&self, event: Event) {
        self.env.tell_keeper(event);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::{Foundation, ring};

    #[test]
    fn deferred_tasks_run_in_order_unless_their_component_is_gone() {
        let node = Foundation::new(&ring()).node;
        let log: Arc<Mutex<Vec<u8>>> = Arc::default();
        let inner = node.clone();
        node.defer(&log, move |log| {
            log.lock().push(1);
            inner.defer(log, |log| log.lock().push(3));
        });
        node.defer(&Arc::new(()), |_| panic!("the component is gone"));
        node.defer(&log, |log| log.lock().push(2));
        node.run_deferred();
        assert_eq!(*log.lock(), [1, 2]);
        node.run_deferred();
        assert_eq!(*log.lock(), [1, 2, 3]);
    }
}
