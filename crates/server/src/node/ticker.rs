//! A node's own work: the tasks that tick its state machines and run its background slices, and the
//! ring driver's thread.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Weak};

use anyhow::Context as _;
use rkv_kv::NodeCore;
use rkv_ring::cluster::Event;
use rkv_ring::driver::{RingDriver, RingIo as _};
use rkv_vnode::background::NextSlice;
use tokio::sync::Notify;

use crate::clients::reach_notices::ReachNotices;
use crate::clock::TICK;
use crate::env::NodeEnv;
use crate::gossip::Gossip;
use crate::maintenance::layout_upgrade::LayoutUpgrade;
use crate::raft::Strong;

/// How long the ring driver may spend on one event before the disk is reported as stalled.
const STALL_THRESHOLD_MS: u64 = 5_000;

/// When the ring driver started on its current event, by the node core's clock. 0 while it is idle.
#[derive(Clone, Default)]
pub(crate) struct DriverWatchdog(Arc<AtomicU64>);

impl DriverWatchdog {
    /// Raises an alarm if the ring driver is blocked on the disk, which it cannot report itself.
    fn check(&self, node_core: &NodeCore) {
        let since_ms = self.0.load(Ordering::Relaxed);
        if since_ms > 0 && node_core.now_ms().saturating_sub(since_ms) >= STALL_THRESHOLD_MS {
            node_core.not_saved("the disk is not responding");
        }
    }
}

/// Spawns the ring driver's thread, the only one that blocks on the disk to save a ring.
pub(crate) fn spawn_ring_driver(
    mut ring_driver: RingDriver,
    inbox: Receiver<Event>,
    (node_core, strong): (Weak<NodeCore>, Weak<Strong>),
    watchdog: DriverWatchdog,
) -> anyhow::Result<std::thread::JoinHandle<()>> {
    let run = move || {
        let mut has_namesake = false;
        let mut conflict = ring_driver.machine().conflict();
        let mut is_listening = ring_driver.machine().is_listening();
        let mut is_provisional = ring_driver.machine().is_provisional();
        let mut served_cluster = ring_driver.machine().ring().cluster;
        let mut layout = LayoutUpgrade::default();
        while let Ok(event) = inbox.recv() {
            let Some(node_core) = node_core.upgrade() else {
                return;
            };
            let now_ms = node_core.now_ms();
            watchdog.0.store(now_ms, Ordering::Relaxed);
            ring_driver.step(now_ms, event, &*node_core);
            watchdog.0.store(0, Ordering::Relaxed);
            if !ring_driver.is_stuck() {
                node_core.saved_again();
            }
            // A completed join must not admit requests before the vnodes route by the new ring,
            // which waits if the partition count changes, nor before the Raft groups know it.
            let cluster = ring_driver.machine().ring().cluster;
            if cluster != served_cluster && node_core.view().id().cluster != cluster {
                continue;
            }
            if std::mem::replace(&mut served_cluster, cluster) != cluster
                && let Some(strong) = strong.upgrade()
            {
                strong.refresh(&node_core);
            }
            let joining = ring_driver.machine().joining();
            let target_ring = joining.and_then(|joining| joining.proposal.clone());
            node_core.join_gate().set_target_ring(target_ring);
            node_core
                .join_gate()
                .set_contact(ring_driver.machine().asks());
            let current = ring_driver.machine().conflict();
            if current != conflict {
                node_core.join_gate().set_conflict(current.as_ref());
                conflict = current;
            }
            if is_listening && !ring_driver.machine().is_listening() {
                node_core.join_gate().set_listening(false);
                is_listening = false;
            }
            if is_provisional && !ring_driver.machine().is_provisional() {
                node_core.join_gate().record_confirmation();
                is_provisional = false;
            }
            layout.follow(&node_core);
            let has = ring_driver.machine().has_namesake();
            if std::mem::replace(&mut has_namesake, has) != has {
                node_core.join_gate().set_name_taken(has);
            }
        }
    };
    let thread = std::thread::Builder::new().name("keeper".to_owned());
    thread.spawn(run).context("failed to start the ring driver")
}

/// Returns the task that runs the slices of background work, and lets the thread's other tasks run
/// between them. On a thread of low priority, it could be preempted while it holds a replica's lock.
pub(crate) fn run_slices(node_core: &Arc<NodeCore>) -> impl Future<Output = ()> + use<> {
    let woken = Arc::new(Notify::new());
    let waker = woken.clone();
    (node_core.host()).set_slice_waker(Box::new(move || waker.notify_one()));
    let node_core = Arc::downgrade(node_core);
    async move {
        while let Some(next) = node_core.upgrade().map(|it| it.host().run_slice()) {
            match next {
                NextSlice::Soon => tokio::task::yield_now().await,
                NextSlice::After(pause) => {
                    drop(tokio::time::timeout(pause, woken.notified()).await)
                }
                NextSlice::WhenWoken => woken.notified().await,
            }
        }
    }
}

/// Ticks the state machines.
pub(crate) async fn tick(
    node_core: Weak<NodeCore>,
    strong: Weak<Strong>,
    gossip: Weak<Gossip>,
    env: Weak<NodeEnv>,
    watchdog: DriverWatchdog,
) {
    let mut interval = tokio::time::interval(TICK);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    let mut was_serving = false;
    let mut reach_notices = ReachNotices::default();
    loop {
        interval.tick().await;
        let Some(node_core) = node_core.upgrade() else {
            return;
        };

        node_core.tick();
        if let Some(env) = env.upgrade() {
            for peer in env.forks.review(&node_core, &env.liveness) {
                env.announce_branch(&peer);
            }
            reach_notices.review(&node_core, &env);
        }
        let is_serving = !node_core.join_gate().awaits_join();
        if std::mem::replace(&mut was_serving, is_serving) != is_serving
            && let Some(gossip) = gossip.upgrade()
        {
            gossip.set_serving(is_serving);
        }
        if let Some(strong) = strong.upgrade() {
            strong.refresh(&node_core);
            strong.tick(&node_core);
        }
        watchdog.check(&node_core);
    }
}
