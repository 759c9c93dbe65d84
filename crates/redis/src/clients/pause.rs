//! CLIENT PAUSE: holds back the commands of Redis clients on all nodes.
//!
//! Any node accepts writes, so only a pause of all of them gives a quiet dataset. For the same
//! reason, CLIENT PAUSE replies only when the commands that were already in flight have completed.
//!
//! Each change of the pause increments an epoch and wakes all connections. A connection publishes
//! an epoch once it has completed the requests that it started before it saw that epoch.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rkv_messages::redis::RedisMessage;
use rkv_resp::acl::FUNCTIONS_KEYSPACE;
use rkv_resp::{Reply, Spec};
use rkv_server::task;
use tokio::sync::Notify;

use super::Clients;
use crate::cluster::ClusterAccess;
use crate::scripting::functions::Functions;
use crate::scripting::runs_script;

/// How long CLIENT PAUSE waits for the commands in flight.
const DRAIN_TIMEOUT_MS: u64 = 5_000;
const DRAIN_INTERVAL: Duration = Duration::from_millis(2);
/// How long it then waits for the current function libraries.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);
/// Additional time for the reply of another node.
const PEER_TIMEOUT_MS: u64 = 1_000;
/// The timer of a pause wakes at least this often, to notice that the node has stopped.
const MAX_SLEEP_MS: u64 = 1_000;

/// The pause of one node.
pub(crate) struct Pause {
    cluster: Arc<ClusterAccess>,
    clients: Arc<Clients>,
    functions: Arc<Functions>,
    is_on: AtomicBool,
    epoch: AtomicU64,
    state: Mutex<State>,
    /// Wakes the timer.
    changed: Notify,
}

/// When each kind of pause ends, on the node's clock.
#[derive(Debug, Default)]
struct State {
    writes_until: u64,
    all_until: u64,
    has_timer: bool,
}

impl Pause {
    pub(crate) fn new(
        cluster: Arc<ClusterAccess>,
        clients: Arc<Clients>,
        functions: Arc<Functions>,
    ) -> Pause {
        Pause {
            cluster,
            clients,
            functions,
            is_on: AtomicBool::new(false),
            epoch: AtomicU64::new(0),
            state: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Returns whether any command may be paused.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    #[inline]
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::SeqCst)
    }

    /// Returns whether a command has to wait.
    pub(crate) fn holds(&self, now: u64, is_write: impl FnOnce() -> bool) -> bool {
        let State {
            writes_until,
            all_until,
            ..
        } = *self.state.lock();
        now < all_until || now < writes_until && is_write()
    }

    /// Pauses all nodes, and calls `done` with the reply.
    pub(crate) fn pause_cluster(
        self: &Arc<Self>,
        ms: u64,
        is_all: bool,
        done: impl FnOnce(Reply) + Send + 'static,
    ) {
        let (local, remote) = tokio::sync::oneshot::channel();
        self.pause_node(ms, is_all, move |is_quiet| {
            let _ = local.send(is_quiet);
        });
        let runtime = self.cluster.runtime.clone();
        let timeout_ms = ms.min(DRAIN_TIMEOUT_MS) + PEER_TIMEOUT_MS;
        let message = move |number| RedisMessage::Pause { number, ms, is_all };
        self.confirm_on_peers(timeout_ms, message, move |are_others_quiet| {
            task::spawn_on(&runtime, async move {
                done(match remote.await == Ok(true) && are_others_quiet {
                    true => Reply::OK,
                    false => Reply::error(
                        "TRYAGAIN a node is unreachable or still has commands in flight; the reachable nodes are paused",
                    ),
                });
            });
        });
    }

    /// Ends the pause on all nodes, and calls `done` with the reply.
    pub(crate) fn unpause_cluster(&self, done: impl FnOnce(Reply) + Send + 'static) {
        self.unpause_node();
        let message = |number| RedisMessage::Unpause { number };
        self.confirm_on_peers(PEER_TIMEOUT_MS, message, move |have_all_replied| {
            done(match have_all_replied {
                true => Reply::OK,
                false => Reply::error("TRYAGAIN a node is unreachable and may still be paused"),
            });
        });
    }

    fn confirm_on_peers(
        &self,
        timeout_ms: u64,
        message: impl Fn(u64) -> RedisMessage,
        done: impl FnOnce(bool) + Send + 'static,
    ) {
        match &self.cluster.peers {
            Some(peers) => peers.confirm(Duration::from_millis(timeout_ms), message, done),
            None => done(true),
        }
    }

    /// Pauses this node, and calls `done` with whether its earlier commands have completed in time.
    /// A pause is never shortened by another.
    pub(crate) fn pause_node(
        self: &Arc<Self>,
        ms: u64,
        is_all: bool,
        done: impl FnOnce(bool) + Send + 'static,
    ) {
        let now = self.cluster.node_core.now_ms();
        // The clock counts whole milliseconds, and the pause must not be shorter than requested.
        let until = now.saturating_add(ms).saturating_add(1);
        let mut state = self.state.lock();
        state.writes_until = state.writes_until.max(until);
        state.all_until = state.all_until.max(if is_all { until } else { 0 });
        self.is_on.store(true, Ordering::SeqCst);
        if !std::mem::replace(&mut state.has_timer, true) {
            task::spawn_on(&self.cluster.runtime, self.clone().run_timer());
        }
        drop(state);
        self.changed.notify_one();
        let (pause, epoch) = (self.clone(), self.announce());
        task::spawn_on(&self.cluster.runtime, async move {
            let deadline = now + DRAIN_TIMEOUT_MS;
            let is_quiet =
                || !pause.is_on() || pause.clients.all().iter().all(|it| it.has_drained(epoch));
            while !is_quiet() && pause.cluster.node_core.now_ms() < deadline.min(until) {
                tokio::time::sleep(DRAIN_INTERVAL).await;
            }
            let is_done = pause.cluster.node_core.now_ms() >= until || is_quiet();
            // The cached libraries decide which functions may run. A failure only holds more back.
            if !is_all && pause.cluster.strong(FUNCTIONS_KEYSPACE).is_some() {
                let _ = tokio::time::timeout(REFRESH_TIMEOUT, pause.functions.read(|_| ())).await;
            }
            done(is_done);
        });
    }

    pub(crate) fn unpause_node(&self) {
        let mut state = self.state.lock();
        (state.writes_until, state.all_until) = (0, 0);
        self.is_on.store(false, Ordering::SeqCst);
        drop(state);
        self.changed.notify_one();
        self.announce();
    }

    /// Makes all connections look at the pause again. Returns the new epoch.
    fn announce(&self) -> u64 {
        let epoch = self.epoch.fetch_add(1, Ordering::SeqCst) + 1;
        self.clients.wake_all();
        epoch
    }

    /// Wakes the connections when a pause ends. Runs until none is left.
    async fn run_timer(self: Arc<Self>) {
        while !self.clients.is_stopping() {
            let now = self.cluster.node_core.now_ms();
            let (has_ended, next) = {
                let mut state = self.state.lock();
                let has_ended = (1..=now).contains(&state.all_until) || state.writes_until <= now;
                if state.all_until <= now {
                    state.all_until = 0;
                }
                state.has_timer = state.writes_until > now;
                self.is_on.store(state.has_timer, Ordering::SeqCst);
                let ends = [state.all_until, state.writes_until].into_iter();
                (has_ended, ends.filter(|end| *end > now).min())
            };
            if has_ended {
                self.announce();
            }
            let Some(next) = next else {
                return;
            };
            let sleep = Duration::from_millis((next - now).min(MAX_SLEEP_MS));
            // Either way, the state is examined again.
            let _ = tokio::time::timeout(sleep, self.changed.notified()).await;
        }
    }
}

/// Returns whether CLIENT PAUSE WRITE holds back a command.
pub(crate) fn is_paused_as_write(spec: &Spec) -> bool {
    spec.has_flag("write")
        || matches!(spec.text, "publish" | "spublish" | "pfcount")
        || runs_script(spec) && !spec.has_flag("readonly")
}
