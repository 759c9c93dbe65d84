//! Requests between the Redis listeners of a cluster, for Pub/Sub, scripts, users and events.

pub(crate) mod link;
pub(crate) mod query;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::redis::{RedisMessage, join};
use rkv_ring::NodeName;
use tokio::sync::oneshot;

use self::link::{Link, NodeLink};

/// Timeout for the replies of peers. Later replies are ignored.
const REPLY_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for the delivery of Pub/Sub messages. A peer that misses it is lagging.
const DELIVERY_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for script lookups. It is longer because a missed reply makes the node report an
/// existing script as unknown.
const SCRIPTS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for peers to apply a change of stored state.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The request number of a message whose reply is not needed.
pub(crate) const NO_REPLY: u64 = 0;

/// The name of the users in [`RedisMessage::Reload`].
pub(crate) const STORED_USERS: &[u8] = b"users";
/// The name of the values of CONFIG SET in that message.
pub(crate) const STORED_SETTINGS: &[u8] = b"settings";

/// Called with the sum of the peers' counts and the strings that they returned.
pub(crate) type Done = Box<dyn FnOnce(u64, Vec<Bytes>) + Send>;

/// The listeners of other nodes.
pub(crate) struct Peers<L = NodeLink> {
    link: Arc<L>,
    last: AtomicU64,
    open: Arc<Mutex<BTreeMap<u64, PendingQuery>>>,
    /// The peers that have missed [`DELIVERY_TIMEOUT`] and not replied since.
    lagging: Arc<Mutex<BTreeSet<NodeName>>>,
}

struct PendingQuery {
    /// The peers whose replies it waits for.
    missing: Vec<NodeName>,
    /// The request completes early once `count` reaches this value.
    enough: u64,
    count: u64,
    texts: Vec<Bytes>,
    done: Done,
}

impl<L: Link> Peers<L> {
    pub(crate) fn new(link: Arc<L>) -> Peers<L> {
        Peers {
            link,
            last: AtomicU64::new(NO_REPLY + 1),
            open: Arc::default(),
            lagging: Arc::default(),
        }
    }

    /// Returns a function that sends the count and the strings of the reply to a peer's request.
    pub(crate) fn responder(
        &self,
        to: &NodeName,
        number: u64,
    ) -> impl FnOnce(u64, &[Bytes]) + Send + use<L> {
        let (link, to) = (self.link.clone(), to.clone());
        move |count, texts| link.send(&to, RedisMessage::Answer { number, count }, join(texts))
    }

    /// Makes later requests wait for a peer that was lagging.
    pub(crate) fn mark_responsive(&self, peer: &NodeName) {
        self.lagging.lock().remove(peer);
    }

    /// Handles the reply of a peer.
    pub(crate) fn answered(&self, from: &NodeName, number: u64, count: u64, texts: Vec<Bytes>) {
        self.mark_responsive(from);
        let mut open = self.open.lock();
        let Some(query) = open.get_mut(&number) else {
            return;
        };
        query.missing.retain(|it| it != from);
        query.count += count;
        query.texts.extend(texts);
        if (query.missing.is_empty() || query.count >= query.enough)
            && let Some(query) = open.remove(&number)
        {
            drop(open);
            (query.done)(query.count, query.texts);
        }
    }

    /// See [`Link::live`].
    pub(crate) fn live(&self) -> Vec<NodeName> {
        self.link.live()
    }

    /// See [`Link::live_supporting`].
    pub(crate) fn supporting(&self, version: u16) -> Vec<NodeName> {
        self.link.live_supporting(version)
    }

    /// Sends a one-way message.
    pub(crate) fn send(&self, to: &NodeName, message: RedisMessage, texts: &[Bytes]) {
        self.link.send(to, message, join(texts));
    }

    /// Sends a one-way message to all peers, including the suspected ones.
    pub(crate) fn broadcast(&self, message: &RedisMessage, texts: &[Bytes]) {
        let body = join(texts);
        for node in self.link.all() {
            self.link.send(&node, message.clone(), body.clone());
        }
    }

    /// Like [`Peers::query_responsive`] for all peers. The suspected ones count as lagging.
    pub(crate) fn deliver(
        &self,
        message: impl Fn(u64) -> RedisMessage,
        texts: &[Bytes],
        done: Done,
    ) {
        let live = self.live();
        for node in self.link.all().iter().filter(|it| !live.contains(it)) {
            self.send(node, message(NO_REPLY), texts);
        }
        self.query_responsive(live, message, texts, done);
    }

    /// Sends a one-way message to one random live peer.
    pub(crate) fn send_to_any(&self, message: RedisMessage, texts: &[Bytes]) {
        let others = self.link.live();
        let random = getrandom::u32().unwrap_or(0) as usize;
        if let Some(at) = random.checked_rem(others.len()) {
            self.link.send(&others[at], message, join(texts));
        }
    }

    /// Sends a request to all live peers and calls `done` when all have replied or on timeout.
    pub(crate) fn query_all(
        &self,
        message: impl Fn(u64) -> RedisMessage,
        texts: &[Bytes],
        done: Done,
    ) {
        let limits = (REPLY_TIMEOUT, u64::MAX);
        self.query_nodes(self.live(), limits, message, texts, done);
    }

    /// Sends a request to `nodes`, and calls `done` when those that are not lagging have replied or
    /// on timeout. A peer that hangs therefore delays only the requests of its first moments.
    pub(crate) fn query_responsive(
        &self,
        nodes: Vec<NodeName>,
        message: impl Fn(u64) -> RedisMessage,
        texts: &[Bytes],
        done: Done,
    ) {
        let lagging = self.lagging.lock();
        let (skipped, awaited): (Vec<_>, _) =
            nodes.into_iter().partition(|it| lagging.contains(it));
        drop(lagging);
        for node in &skipped {
            self.send(node, message(NO_REPLY), texts);
        }
        self.query_nodes(awaited, (DELIVERY_TIMEOUT, u64::MAX), message, texts, done);
    }

    /// Sends the lagging peers a request, so that their recovery is noticed.
    pub(crate) fn probe_lagging(&self) {
        let live = self.link.live();
        let mut lagging = self.lagging.lock();
        lagging.retain(|it| live.contains(it));
        for node in lagging.iter() {
            // Every version answers this message.
            let (number, is_sharded) = (NO_REPLY, false);
            self.send(node, RedisMessage::Listeners { number, is_sharded }, &[]);
        }
    }

    /// Sends a request to all live peers, and calls `done` with whether each has confirmed it.
    pub(crate) fn confirm(
        &self,
        within: Duration,
        message: impl Fn(u64) -> RedisMessage,
        done: impl FnOnce(bool) + Send + 'static,
    ) {
        let peers = self.link.live().len() as u64;
        let done = Box::new(move |count, _| done(count >= peers));
        self.query_nodes(self.live(), (within, u64::MAX), message, &[], done);
    }

    /// Announces a change of the named stored state to all live peers. Returns whether each has
    /// applied it in time.
    pub(crate) async fn announce_change(&self, name: &'static [u8]) -> bool {
        let message = |number| RedisMessage::Reload { number };
        let peers = self.link.live().len() as u64;
        let (sender, count) = oneshot::channel();
        let done = Box::new(move |count, _| {
            // The front end may have stopped.
            let _ = sender.send(count);
        });
        let limits = (RELOAD_TIMEOUT, u64::MAX);
        self.query_nodes(self.live(), limits, message, &[name.into()], done);
        count.await.is_ok_and(|count| count >= peers)
    }

    /// Requests the scripts with these digests from all live peers.
    pub(crate) fn find_scripts(&self, digests: &[Bytes], done: Done) {
        let message = |number| RedisMessage::FindScripts { number };
        // Several scripts may be spread over different nodes, so wait for every reply.
        let enough = if digests.len() == 1 { 1 } else { u64::MAX };
        let limits = (SCRIPTS_TIMEOUT, enough);
        self.query_nodes(self.live(), limits, message, digests, done);
    }

    fn query_nodes(
        &self,
        others: Vec<NodeName>,
        (within, enough): (Duration, u64),
        message: impl Fn(u64) -> RedisMessage,
        texts: &[Bytes],
        done: Done,
    ) {
        if others.is_empty() {
            return done(0, Vec::new());
        }
        let number = self.last.fetch_add(1, Ordering::Relaxed);
        let query = PendingQuery {
            missing: others.clone(),
            enough,
            count: 0,
            texts: Vec::new(),
            done,
        };
        self.open.lock().insert(number, query);
        let body = join(texts);
        for node in &others {
            self.link.send(node, message(number), body.clone());
        }
        let (open, lagging) = (self.open.clone(), self.lagging.clone());
        self.link.after(within, move || {
            let query = open.lock().remove(&number);
            if let Some(query) = query {
                if within >= DELIVERY_TIMEOUT {
                    for node in query.missing {
                        let is_new = lagging.lock().insert(node.clone());
                        if is_new {
                            tracing::info!(%node, "a peer is lagging; Pub/Sub does not wait for it");
                        }
                    }
                }
                (query.done)(query.count, query.texts);
            }
        });
    }
}
