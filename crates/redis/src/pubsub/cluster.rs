//! Pub/Sub across nodes: sends messages and subscriber counts to the peers.
//!
//! The messages to one peer arrive in order. A reply to a barrier therefore proves that the peer
//! has handled everything that this node sent before it.
//!
//! The protocol reaches the network and the clock only through a [`Link`], so `simulation` runs it
//! unchanged. [`ClusterPubSub::serve`] supplies the ticks.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rkv_groups::{Published, Subscribers};
use rkv_messages::redis::RedisMessage;
use rkv_ring::{NodeName, WITH_ORDERED_PUBSUB};
use rkv_server::Strong;
use tokio::sync::oneshot;

use super::PubSub;
use super::directory::{Count, Directory, Streams, Update};
use super::fence::EventFence;
use crate::cluster::peers::link::{Link, NodeLink};
use crate::cluster::peers::{NO_REPLY, Peers};

/// The interval at which missing counts are requested, and lagging peers are probed.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// The number of ticks between the empty updates from which peers detect a loss.
const TICKS_PER_HEARTBEAT: u64 = 4;

/// The subscribers of all nodes.
pub(crate) struct ClusterPubSub<L = NodeLink> {
    peers: Option<Arc<Peers<L>>>,
    pub(crate) local: PubSub,
    /// Locked while updates are sent, which keeps them in order.
    streams: Mutex<Streams>,
    directory: RwLock<Directory>,
    /// Locked after `streams`.
    fence: Mutex<EventFence>,
}

impl<L: Link> ClusterPubSub<L> {
    /// See [`Streams::new`] for `seed`.
    pub(crate) fn new(peers: Option<Arc<Peers<L>>>, seed: u64) -> ClusterPubSub<L> {
        ClusterPubSub {
            peers,
            local: PubSub::default(),
            streams: Mutex::new(Streams::new(seed)),
            directory: RwLock::default(),
            fence: Mutex::default(),
        }
    }

    /// Handles a peer's message of this protocol, and ignores any other. Calls `publish_events` if
    /// `texts` are keyspace events that the subscribers must receive.
    pub(crate) fn receive(
        &self,
        from: &NodeName,
        message: &RedisMessage,
        texts: &[Bytes],
        publish_events: impl FnOnce(),
    ) {
        let Some(peers) = &self.peers else {
            return;
        };
        let reply = |number, count| peers.send(from, RedisMessage::Answer { number, count }, &[]);
        match *message {
            RedisMessage::Publish { number, is_sharded } => {
                if let [channel, text] = texts {
                    let count = self.local.publish(is_sharded, channel, text);
                    if number != NO_REPLY {
                        reply(number, count);
                    }
                }
            }
            RedisMessage::Events if self.is_fenced(from) => {}
            RedisMessage::Events => publish_events(),
            RedisMessage::Barrier { number } => {
                // It may be about to confirm a subscription, which the next PUBLISH must count.
                peers.mark_responsive(from);
                reply(number, 0);
            }
            RedisMessage::Subscribers { sequence, is_first } => {
                self.receive_counts(from, sequence, is_first, texts);
            }
            RedisMessage::ResendSubscribers => {
                self.streams.lock().retain(|it| it != from);
                self.announce_subscribers();
            }
            _ => {}
        }
    }

    fn receive_counts(&self, from: &NodeName, sequence: u64, is_first: bool, body: &[Bytes]) {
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
        let Some(peers) = &self.peers else {
            return then(here);
        };
        let publish = |number| RedisMessage::Publish { number, is_sharded };
        let done = Box::new(move |there, _| then(here + there));
        peers.deliver(publish, message, done);
    }

    /// Calls `done` once the responsive peers have handled all that this node has sent them.
    fn after_barrier(&self, done: impl FnOnce() + Send + 'static) {
        let Some(peers) = &self.peers else {
            return done();
        };
        let barrier = |number| RedisMessage::Barrier { number };
        let nodes = peers.supporting(WITH_ORDERED_PUBSUB);
        peers.query_responsive(nodes, barrier, &[], Box::new(|_, _| done()));
    }

    /// Calls `add`, which adds subscriptions. If they are the node's first, the keyspace events that
    /// are in flight to it are discarded.
    pub(super) fn add_subscriptions(&self, add: impl FnOnce(&PubSub)) {
        // Locked before the check, so that no other change is announced or confirmed in between.
        let mut streams = self.streams.lock();
        let peers = self.peers.as_ref();
        let Some(peers) = peers.filter(|_| !self.local.has_subscribers()) else {
            return add(&self.local);
        };
        let mut fence = self.fence.lock();
        add(&self.local);
        // The counts precede the barrier, so a peer that has replied delays its acknowledgements.
        let barrier = |number| RedisMessage::Barrier { number };
        for node in self.send_counts(&mut streams) {
            let guard = fence.add(node.clone());
            peers.query_responsive(vec![node], barrier, &[], Box::new(|_, _| drop(guard)));
        }
    }

    /// Returns whether the events that arrive from `peer` predate all subscriptions of this node.
    fn is_fenced(&self, peer: &NodeName) -> bool {
        let fence = self.fence.lock();
        // A first subscriber could otherwise arrive while the events are being published.
        fence.contains(peer) || !self.local.has_subscribers()
    }

    /// Calls `confirm` once the responsive peers have the announced subscriber counts.
    pub(crate) fn confirm_subscribers(self: &Arc<Self>, confirm: impl FnOnce() + Send + 'static) {
        let (pubsub, position) = (self.clone(), self.fence.lock().position());
        self.after_barrier(move || {
            // A confirmed subscriber must also get the events of a peer that was not waited for.
            // A fence that was added after this barrier protects a later subscriber, and stays.
            pubsub.fence.lock().release_before(position);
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
        let has_peers = !self.send_counts(&mut streams).is_empty();
        if !has_peers {
            // Subscriptions are now confirmed without a barrier.
            self.fence.lock().clear();
        }
        has_peers
    }

    /// Sends the counts that have changed, and returns their recipients.
    fn send_counts(&self, streams: &mut Streams) -> Vec<NodeName> {
        let changes = self.local.take_changed_counts();
        let Some(peers) = &self.peers else {
            return Vec::new();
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
        nodes
    }

    fn request_missing_counts(&self, peers: &Peers<L>) {
        let mut nodes = peers.supporting(WITH_ORDERED_PUBSUB);
        let mut directory = self.directory.write();
        directory.retain(|it| nodes.contains(it));
        nodes.retain(|it| !directory.knows(it));
        drop(directory);
        for node in &nodes {
            peers.send(node, RedisMessage::ResendSubscribers, &[]);
        }
    }

    /// Does the periodic work. `tick` counts the calls, which are [`TICK`] apart.
    pub(super) fn tick(&self, tick: u64) {
        if let Some(peers) = &self.peers {
            // A peer that was suspected has missed updates, and cannot know that.
            let nodes = peers.supporting(WITH_ORDERED_PUBSUB);
            let are_current = self.streams.lock().includes_all(&nodes);
            if !are_current || tick.is_multiple_of(TICKS_PER_HEARTBEAT) {
                self.announce_subscribers();
            }
            self.request_missing_counts(peers);
            peers.probe_lagging();
        }
    }

    /// Returns the interface through which the Raft leaders on this node publish.
    pub(super) fn subscribers(self: &Arc<Self>) -> Arc<dyn Subscribers> {
        Arc::new(WeakSubscribers(Arc::downgrade(self)))
    }

    /// Connects the Raft groups to the subscribers, and keeps the counts current while `self` exists.
    pub(crate) fn serve(
        self: &Arc<Self>,
        strong: Option<&Strong>,
    ) -> impl Future<Output = ()> + use<L> {
        if let Some(strong) = strong {
            strong.serve_subscribers(self.subscribers());
        }
        let weak = Arc::downgrade(self);
        async move {
            for tick in 0.. {
                match weak.upgrade() {
                    Some(pubsub) if pubsub.peers.is_some() => pubsub.tick(tick),
                    _ => return,
                }
                tokio::time::sleep(TICK).await;
            }
        }
    }
}

struct WeakSubscribers<L>(Weak<ClusterPubSub<L>>);

impl<L: Link> Subscribers for WeakSubscribers<L> {
    fn count(&self, is_sharded: bool, channel: &Bytes) -> u64 {
        self.0.upgrade().map_or(0, |pubsub| {
            let local = pubsub.local.receivers(is_sharded, channel);
            let directory = pubsub.directory.read();
            local + directory.receivers(is_sharded, channel)
        })
    }

    fn supports_barriers(&self) -> bool {
        let all_do = |peers: &Peers<L>| peers.supporting(WITH_ORDERED_PUBSUB) == peers.live();
        (self.0.upgrade()).is_some_and(|pubsub| pubsub.peers.as_deref().is_none_or(all_do))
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
        if let Some(peers) = &pubsub.peers {
            let number = NO_REPLY;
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
