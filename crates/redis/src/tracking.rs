//! Drives the node's [`Tracker`], which decides when clients must drop cached keys.
//!
//! - `options`: the arguments of CLIENT TRACKING.
//! - `session`: the tracking state of one connection, and the delivery of its invalidations.
//! - `remote`: their delivery to a connection on another node.
//! - `backlog`: those that a slow client has no room for.
//! - `push`: their encoding.
//!
//! [`crate::raft::observer`] reports the requests to Raft keyspaces here.

mod backlog;
mod options;
mod push;
pub(crate) mod remote;
mod session;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rkv_groups::EncodedRequest;
use rkv_groups::tracking::{
    ClientId, Effect, InvalidationQueue, LEASE_MS, PollId, Tracker, TrackingStats, WaitId,
};
use rkv_server::raft::{Deadline, RaftCall};
use rkv_server::task;

use crate::acl::users::Users;
use crate::clients::Clients;
use crate::clients::client::Client;
use crate::cluster::ClusterAccess;

pub(crate) use options::{Mode, Options};
pub(crate) use session::{ClientTracking, Target};

const TICK_MS: u64 = 100;

type Continuation = Box<dyn FnOnce() + Send>;

/// The tracking state that the connections of a node share.
pub(crate) struct Tracking {
    cluster: Arc<ClusterAccess>,
    clients: Arc<Clients>,
    users: Arc<Users>,
    state: Mutex<State>,
    has_clients: AtomicBool,
    ticked_at: AtomicU64,
    /// Starts at a random value, so that IDs differ from those of other nodes.
    next_id: AtomicU64,
    sources: remote::Sources,
}

#[derive(Default)]
struct State {
    tracker: Tracker,
    recipients: BTreeMap<ClientId, Recipient>,
    waits: BTreeMap<WaitId, Continuation>,
    /// The strong databases that existed at the last tick.
    databases: Vec<Arc<str>>,
    has_timer: bool,
}

struct Recipient {
    client: Arc<Client>,
    queue: Arc<Mutex<InvalidationQueue>>,
    is_broadcast: bool,
}

impl Tracking {
    /// `seed` must be random.
    pub(crate) fn new(
        cluster: Arc<ClusterAccess>,
        clients: Arc<Clients>,
        users: Arc<Users>,
        seed: u64,
    ) -> Tracking {
        Tracking {
            cluster,
            clients,
            users,
            state: Mutex::default(),
            has_clients: AtomicBool::new(false),
            ticked_at: AtomicU64::new(0),
            next_id: AtomicU64::new((seed >> 1) + 1),
            sources: remote::Sources::default(),
        }
    }

    /// Returns whether any client of this node has tracking enabled.
    #[inline]
    pub(crate) fn has_clients(&self) -> bool {
        self.has_clients.load(Ordering::Acquire)
    }

    pub(crate) fn stats(&self) -> TrackingStats {
        self.state.lock().tracker.stats()
    }

    /// Returns `tracking-table-max-keys`.
    pub(crate) fn max_keys(&self) -> usize {
        self.state.lock().tracker.max_keys()
    }

    /// Calls `step` on the tracker with the current time, and executes its effects.
    pub(crate) fn track(self: &Arc<Self>, step: impl FnOnce(&mut Tracker, u64, &mut Vec<Effect>)) {
        self.with_state(|state, now, effects| step(&mut state.tracker, now, effects));
    }

    /// Like [`Tracking::track`], and calls `then` once the wait that `step` returns is over.
    pub(crate) fn track_and_wait(
        self: &Arc<Self>,
        step: impl FnOnce(&mut Tracker, u64, &mut Vec<Effect>) -> Option<WaitId>,
        then: impl FnOnce() + Send + 'static,
    ) {
        let mut then = Some(then);
        self.with_state(|state, now, effects| {
            if let Some(wait) = step(&mut state.tracker, now, effects)
                && let Some(then) = then.take()
            {
                state.waits.insert(wait, Box::new(then));
            }
        });
        then.into_iter().for_each(|then| then());
    }

    fn with_state(self: &Arc<Self>, step: impl FnOnce(&mut State, u64, &mut Vec<Effect>)) {
        let (mut effects, mut polls, mut resumed) = (Vec::new(), Vec::new(), Vec::new());
        let mut state = self.state.lock();
        step(&mut state, self.cluster.node_core.now_ms(), &mut effects);
        for effect in effects {
            match effect {
                // Under the lock, so that no other thread can resume a wait first.
                Effect::Invalidate(id, invalidation) => {
                    if let Some(recipient) = state.recipients.get(&id) {
                        recipient.queue.lock().push(invalidation);
                        recipient.client.wake();
                    }
                }
                Effect::Poll(poll, request) => polls.push((poll, request)),
                Effect::Resume(wait) => resumed.extend(state.waits.remove(&wait)),
            }
        }
        drop(state);
        resumed.into_iter().for_each(|then| then());
        polls.into_iter().for_each(|(id, it)| self.poll(id, it));
    }

    fn poll(self: &Arc<Self>, poll: PollId, request: EncodedRequest) {
        let Some(strong) = &self.cluster.config.strong else {
            return;
        };
        let (tracking, runtime) = (Arc::downgrade(self), self.cluster.runtime.clone());
        let keyspace = poll.keyspace.clone();
        let call = RaftCall::new(&keyspace, request, Deadline::AfterMs(2 * LEASE_MS));
        strong.gateway().submit(call, move |result| {
            // This is the thread of the Raft groups, which must not wait for a large page.
            task::spawn_on(&runtime, async move {
                if let Some(tracking) = tracking.upgrade() {
                    tracking.track(|it, now, effects| it.polled(now, &poll, result.ok(), effects));
                }
            });
        });
    }

    /// Registers a client that enables tracking.
    fn add_recipient(self: &Arc<Self>, recipient: Recipient, options: &Options) -> ClientId {
        let id = ClientId(self.next_id.fetch_add(1, Ordering::Relaxed));
        let databases = self.strong_databases();
        self.with_state(|state, now, effects| {
            let tracker = &mut state.tracker;
            tracker.enable(id, &options.prefixes, options.skips_own_writes);
            for name in self.followed_by(&recipient, &databases) {
                tracker.follow(now, id, name, effects);
            }
            state.recipients.insert(id, recipient);
            self.has_clients.store(true, Ordering::Release);
            if !std::mem::replace(&mut state.has_timer, true) {
                task::spawn_on(&self.cluster.runtime, run_timer(Arc::downgrade(self)));
            }
        });
        id
    }

    fn remove_recipient(self: &Arc<Self>, id: ClientId) {
        self.with_state(|state, _, effects| {
            state.tracker.disable(id, effects);
            state.recipients.remove(&id);
            let has_clients = !state.recipients.is_empty();
            self.has_clients.store(has_clients, Ordering::Release);
        });
    }

    /// Returns the strong databases that have been used.
    fn strong_databases(&self) -> Vec<Arc<str>> {
        let view = self.cluster.node_core.view();
        let exists = |name: &&String| {
            let keyspace = view.ring().keyspaces.named(name);
            keyspace.is_some_and(|(_, keyspace)| keyspace.group.is_some())
        };
        let existing = self.cluster.databases().iter().filter(exists);
        existing
            .filter_map(|name| self.cluster.strong(name))
            .collect()
    }

    /// Returns the databases that a client follows without selecting them. As in Redis, a broadcast
    /// client is told of the keys of all databases.
    fn followed_by<'a>(&self, to: &Recipient, databases: &'a [Arc<str>]) -> Vec<&'a Arc<str>> {
        let is_followed = |name| to.is_broadcast && self.users.may_receive_events(&to.client, name);
        databases.iter().filter(|it| is_followed(it)).collect()
    }

    /// Handles the timeouts now if the timer is late, as after the process was suspended.
    pub(crate) fn catch_up(self: &Arc<Self>) {
        let ticked_at = self.ticked_at.load(Ordering::Acquire);
        if self.cluster.node_core.now_ms() > ticked_at + 2 * TICK_MS {
            self.tick();
        }
    }

    fn tick(self: &Arc<Self>) {
        let (databases, began) = (self.strong_databases(), self.cluster.node_core.now_ms());
        self.with_state(|state, now, effects| {
            if state.databases != databases {
                for (id, recipient) in &state.recipients {
                    for name in self.followed_by(recipient, &databases) {
                        state.tracker.follow(now, *id, name, effects);
                    }
                }
                state.databases = databases;
            }
            state.tracker.tick(now, effects);
        });
        self.ticked_at.store(began, Ordering::Release);
    }
}

/// Runs until no client has tracking enabled.
async fn run_timer(tracking: Weak<Tracking>) {
    loop {
        tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
        let Some(tracking) = tracking.upgrade() else {
            return;
        };
        tracking.tick();
        let mut state = tracking.state.lock();
        if state.recipients.is_empty() && state.waits.is_empty() {
            state.has_timer = false;
            return;
        }
    }
}
