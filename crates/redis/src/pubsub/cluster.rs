//! Pub/Sub across nodes: sends messages and subscriber counts to the peers.
//!
//! The messages to one peer arrive in order. A reply to a barrier therefore proves that the peer
//! has handled everything that this node sent before it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rkv_groups::{Published, Subscribers};
use rkv_messages::redis::RedisMessage;
use rkv_ring::{NodeName, WITH_ORDERED_PUBSUB};
use tokio::sync::oneshot;

use super::PubSub;
use super::directory::{Count, Directory, Streams, Update};
use super::fence::EventFence;
use crate::cluster::ClusterAccess;
use crate::cluster::peers::Peers;

/// The interval at which missing counts are requested, and lagging peers are probed.
const TICK: Duration = Duration::from_millis(250);
/// The number of ticks between the empty updates from which peers detect a loss.
const TICKS_PER_HEARTBEAT: u64 = 4;

/// The subscribers of all nodes.
pub(crate) struct ClusterPubSub {
    cluster: Arc<ClusterAccess>,
    pub(crate) local: PubSub,
    /// Locked while updates are sent, which keeps them in order.
    streams: Mutex<Streams>,
    directory: RwLock<Directory>,
    fence: Mutex<EventFence>,
}

impl ClusterPubSub {
    /// See [`Streams::new`] for `seed`.
    pub(crate) fn new(cluster: Arc<ClusterAccess>, seed: u64) -> ClusterPubSub {
        ClusterPubSub {
            cluster,
            local: PubSub::default(),
            streams: Mutex::new(Streams::new(seed)),
            directory: RwLock::default(),
            fence: Mutex::default(),
        }
    }

    /// Handles a [`RedisMessage::Subscribers`].
    pub(crate) fn receive_counts(
        &self,
        from: &NodeName,
        sequence: u64,
        is_first: bool,
        body: &[Bytes],
    ) {
        // The next update reveals a malformed one as a gap.
        if let Some(counts) = body.iter().map(|it| Count::decode(it)).collect() {
            let update = Update {
                sequence,
                is_first,
                counts,
            };
            self.directory.write().receive(from, update);
        }
    }

    /// Publishes a message on all nodes, then calls `then` with the number of receivers.
    pub(crate) fn publish(
        &self,
        is_sharded: bool,
        message: &[Bytes; 2],
        then: impl FnOnce(u64) + Send + 'static,
    ) {
        let [channel, text] = message;
        let here = self.local.publish(is_sharded, channel, text);
        let Some(peers) = &self.cluster.peers else {
            return then(here);
        };
        let publish = |number| RedisMessage::Publish { number, is_sharded };
        let done = Box::new(move |there, _| then(here + there));
        peers.deliver(publish, message, done);
    }

    /// Calls `done` once the responsive peers have handled all that this node has sent them.
    fn after_barrier(&self, done: impl FnOnce() + Send + 'static) {
        let Some(peers) = &self.cluster.peers else {
            return done();
        };
        let barrier = |number| RedisMessage::Barrier { number };
        let nodes = peers.supporting(WITH_ORDERED_PUBSUB);
        peers.query_responsive(nodes, barrier, &[], Box::new(|_, _| done()));
    }

    /// Discards the keyspace events that are in flight to this node, unless it has subscribers.
    pub(super) fn fence_earlier_events(&self) {
        // Locked before the check, so that no subscription is confirmed between the two steps.
        let mut fence = self.fence.lock();
        if let Some(peers) = &self.cluster.peers
            && !self.local.has_subscribers()
        {
            let barrier = |number| RedisMessage::Barrier { number };
            for node in peers.supporting(WITH_ORDERED_PUBSUB) {
                let guard = fence.add(node.clone());
                peers.query_responsive(vec![node], barrier, &[], Box::new(|_, _| drop(guard)));
            }
        }
    }

    /// Returns whether the events that arrive from `peer` predate all subscriptions of this node.
    pub(crate) fn is_fenced(&self, peer: &NodeName) -> bool {
        self.fence.lock().contains(peer)
    }

    /// Calls `confirm` once the responsive peers have the announced subscriber counts.
    pub(crate) fn confirm_subscribers(self: &Arc<Self>, confirm: impl FnOnce() + Send + 'static) {
        let pubsub = self.clone();
        self.after_barrier(move || {
            // A confirmed subscriber must also get the events of a peer that was not waited for.
            pubsub.fence.lock().clear();
            confirm();
        });
    }

    /// Makes all nodes stop counting killed clients, whose connections close only later.
    pub(crate) async fn unsubscribe_killed(&self) {
        self.local.unsubscribe_killed();
        if self.announce_subscribers() {
            let (sender, confirmed) = oneshot::channel();
            self.after_barrier(move || sender.send(()).unwrap_or_default());
            let _ = confirmed.await;
        }
    }

    /// Sends the peers the subscriber counts that have changed. Returns whether there are peers.
    pub(crate) fn announce_subscribers(&self) -> bool {
        let mut streams = self.streams.lock();
        let changes = self.local.take_changed_counts();
        let Some(peers) = &self.cluster.peers else {
            return false;
        };
        let nodes = peers.supporting(WITH_ORDERED_PUBSUB);
        streams.retain(|it| nodes.contains(it));
        for node in &nodes {
            for update in streams.updates(node, &changes, || self.local.counts()) {
                let message = RedisMessage::Subscribers {
                    sequence: update.sequence,
                    is_first: update.is_first,
                };
                let body = Vec::from_iter(update.counts.iter().map(Count::encode));
                peers.send(node, message, &body);
            }
        }
        if nodes.is_empty() {
            // Subscriptions are now confirmed without a barrier.
            self.fence.lock().clear();
        }
        !nodes.is_empty()
    }

    /// Handles a [`RedisMessage::ResendSubscribers`].
    pub(crate) fn resend_subscribers(&self, to: &NodeName) {
        self.streams.lock().retain(|it| it != to);
        self.announce_subscribers();
    }

    fn request_missing_counts(&self, peers: &Peers) {
        let mut nodes = peers.supporting(WITH_ORDERED_PUBSUB);
        let mut directory = self.directory.write();
        directory.retain(|it| nodes.contains(it));
        nodes.retain(|it| !directory.knows(it));
        drop(directory);
        for node in &nodes {
            peers.send(node, RedisMessage::ResendSubscribers, &[]);
        }
    }

    /// Connects the Raft groups to the subscribers, and keeps the counts current while `self` exists.
    pub(crate) fn serve(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        let weak = Arc::downgrade(self);
        if let Some(strong) = &self.cluster.config.strong {
            strong.serve_subscribers(Arc::new(WeakSubscribers(weak.clone())));
        }
        async move {
            for tick in 0.. {
                if let Some(pubsub) = weak.upgrade()
                    && let Some(peers) = &pubsub.cluster.peers
                {
                    if tick % TICKS_PER_HEARTBEAT == 0 {
                        pubsub.announce_subscribers();
                    }
                    pubsub.request_missing_counts(peers);
                    peers.probe_lagging();
                } else {
                    return;
                }
                tokio::time::sleep(TICK).await;
            }
        }
    }
}

struct WeakSubscribers(Weak<ClusterPubSub>);

impl Subscribers for WeakSubscribers {
    fn count(&self, is_sharded: bool, channel: &Bytes) -> u64 {
        self.0.upgrade().map_or(0, |pubsub| {
            let local = pubsub.local.receivers(is_sharded, channel);
            let directory = pubsub.directory.read();
            local + directory.receivers(is_sharded, channel)
        })
    }

    fn supports_barriers(&self) -> bool {
        let all_do = |peers: &Peers| peers.supporting(WITH_ORDERED_PUBSUB) == peers.live();
        (self.0.upgrade()).is_some_and(|pubsub| pubsub.cluster.peers.as_ref().is_none_or(all_do))
    }

    fn has_remote(&self) -> bool {
        (self.0.upgrade()).is_some_and(|it| it.directory.read().has_subscribers())
    }

    fn publish(&self, message: Published) {
        let Some(pubsub) = self.0.upgrade() else {
            return;
        };
        let is_sharded = message.is_sharded;
        (pubsub.local).publish(is_sharded, &message.channel, &message.text);
        if let Some(peers) = &pubsub.cluster.peers {
            let number = Peers::NO_REPLY;
            let publish = RedisMessage::Publish { number, is_sharded };
            peers.broadcast(&publish, &[message.channel, message.text]);
        }
    }

    fn after_delivery(&self, done: Box<dyn FnOnce() + Send>) {
        match self.0.upgrade() {
            Some(pubsub) => pubsub.after_barrier(done),
            None => done(),
        }
    }
}
