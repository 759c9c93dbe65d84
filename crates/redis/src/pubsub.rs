//! Pub/Sub. This module has the node's subscribers of each channel and their undelivered messages.
//!
//! As in Redis, a slow subscriber is disconnected when its backlog exceeds a hard limit, or a soft
//! limit for more than a minute. All backlogs also count towards [`crate::clients::output_limit`].
//!
//! - `message`: a published message.
//! - `subscription`: the subscriptions of one connection.
//! - `cluster`: publishes on all nodes. `directory` has the subscriber counts of the others.
//! - `events`: keyspace notifications. `fence` keeps earlier ones from a new subscriber.

pub(crate) mod cluster;
mod directory;
pub(crate) mod events;
mod fence;
mod message;
#[cfg(test)]
mod simulation;
pub(crate) mod subscription;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rkv_resp::reply::write_length;
use rkv_resp::{Protocol, Reply, glob};

use self::directory::Count;
use self::message::{Body, Message};
use crate::clients::client::Client;
use crate::clients::held_output::OutputQueue;
use crate::clients::output_limit::{OutputCharge, OutputLimit};
use crate::replies::output::{MIN_ZERO_COPY_BYTES, Output};

/// Hard limit on a subscriber's backlog, as in Redis's `client-output-buffer-limit pubsub 32mb 8mb
/// 60`.
const HARD_LIMIT_BYTES: usize = 32 << 20;
/// Soft limit on the backlog, which may be exceeded for at most [`SOFT_LIMIT_DURATION`].
const SOFT_LIMIT_BYTES: usize = 8 << 20;
const SOFT_LIMIT_DURATION: Duration = Duration::from_secs(60);
/// The capacity that an empty backlog keeps, and that is not counted.
const KEPT_SLOTS: usize = 256;

/// The kind of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// SUBSCRIBE: a channel.
    Channel,
    /// PSUBSCRIBE: all channels whose names match.
    Pattern,
    /// SSUBSCRIBE: a sharded channel. SPUBLISH and PUBLISH use separate namespaces.
    Sharded,
}

impl Kind {
    pub(crate) const ALL: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::Sharded];

    /// Returns the kind of a subscription by exact channel name.
    pub(crate) fn named(is_sharded: bool) -> Kind {
        match is_sharded {
            true => Kind::Sharded,
            false => Kind::Channel,
        }
    }
}

type Listeners = BTreeMap<Bytes, BTreeMap<u64, Arc<Subscriber>>>;

/// The subscribers of this node.
#[derive(Default)]
pub(crate) struct PubSub {
    all: Mutex<[Listeners; 3]>,
    /// The subscriptions whose counts have changed since the peers were last told.
    changed: Mutex<BTreeSet<(Kind, Bytes)>>,
}

/// A subscribed connection.
pub(crate) struct Subscriber {
    client: Arc<Client>,
    backlog: Mutex<Backlog>,
}

/// A subscriber's undelivered messages.
struct Backlog {
    messages: VecDeque<Arc<Message>>,
    /// The memory of the queue itself.
    slots: OutputCharge,
    bytes: usize,
    /// When the backlog exceeded the soft limit.
    over_soft_limit_since: Option<Instant>,
}

impl Backlog {
    fn new(limit: &OutputLimit) -> Backlog {
        Backlog {
            messages: VecDeque::new(),
            slots: limit.charge(0),
            bytes: 0,
            over_soft_limit_since: None,
        }
    }

    fn push(&mut self, message: Arc<Message>) {
        self.bytes += message.bytes();
        self.messages.push_back(message);
        let slots = self.messages.capacity().saturating_sub(KEPT_SLOTS);
        self.slots.set(slots * size_of::<Arc<Message>>());
    }

    fn pop(&mut self) -> Option<Arc<Message>> {
        let message = self.messages.pop_front()?;
        self.bytes -= message.bytes();
        if self.messages.is_empty() {
            self.messages.shrink_to(KEPT_SLOTS);
            self.slots.set(0);
        }
        Some(message)
    }

    /// Returns whether the subscriber must be disconnected as too slow.
    fn is_over_limit(&mut self, now: Instant) -> bool {
        if self.bytes <= SOFT_LIMIT_BYTES {
            self.over_soft_limit_since = None;
            return false;
        }
        let since = *self.over_soft_limit_since.get_or_insert(now);
        self.bytes > HARD_LIMIT_BYTES || now.saturating_duration_since(since) > SOFT_LIMIT_DURATION
    }
}

/// Writes the header of a push message.
pub(crate) fn write_push(protocol: Protocol, length: usize, out: &mut BytesMut) {
    let kind = match protocol {
        Protocol::Resp2 => b'*',
        Protocol::Resp3 => b'>',
    };
    write_length(kind, length, out);
}

impl Subscriber {
    pub(crate) fn new(client: Arc<Client>) -> Subscriber {
        let backlog = Mutex::new(Backlog::new(&client.output_limit));
        Subscriber { client, backlog }
    }

    fn enqueue(&self, message: Arc<Message>) {
        if self.client.is_killed() {
            return;
        }
        let mut backlog = self.backlog.lock();
        self.client.output.record_message(message.bytes());
        backlog.push(message);
        self.client
            .output
            .set_queued(OutputQueue::PubSub, backlog.bytes);
        if backlog.is_over_limit(Instant::now()) {
            drop(backlog);
            tracing::info!(target: "rkv_node::redis::messages", client = self.client.id,
                "disconnecting a subscriber that exceeded its output buffer limit"
            );
            self.client.kill();
            return self.clear();
        }
        drop(backlog);
        self.client.wake();
    }

    /// Returns whether messages are queued.
    pub(crate) fn has_messages(&self) -> bool {
        !self.backlog.lock().messages.is_empty()
    }

    /// Discards the queued messages.
    fn clear(&self) {
        let mut backlog = self.backlog.lock();
        *backlog = Backlog::new(&self.client.output_limit);
        self.client.output.set_queued(OutputQueue::PubSub, 0);
    }

    /// Moves about `max_bytes` bytes of messages to `output`. Large ones remain shared.
    pub(crate) fn deliver(&self, protocol: Protocol, max_bytes: usize, output: &mut Output) {
        let mut large_body = None;
        let mut backlog = self.backlog.lock();
        // A buffer that grew would keep spare capacity, which is not counted.
        let mut encoded =
            BytesMut::with_capacity(backlog.bytes.min(max_bytes + MIN_ZERO_COPY_BYTES));
        while encoded.len() < max_bytes
            && let Some(message) = backlog.pop()
        {
            message.write_header(protocol, &mut encoded);
            if message.body.len() >= MIN_ZERO_COPY_BYTES {
                large_body = Some(message.body.clone());
                break;
            }
            encoded.extend_from_slice(&message.body);
        }
        self.client
            .output
            .set_queued(OutputQueue::PubSub, backlog.bytes);
        drop(backlog);
        output.push(&Reply::Written(encoded.freeze()), protocol);
        if let Some(body) = large_body {
            self.client.output.add_shared(body.len());
            output.push_shared(body);
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.clear();
    }
}

impl PubSub {
    /// Queues a message for this node's subscribers and returns their number.
    pub(crate) fn publish(&self, is_sharded: bool, channel: &Bytes, text: &Bytes) -> u64 {
        self.publish_to(is_sharded, channel, text, |_| true)
    }

    /// Like [`PubSub::publish`], but skips the clients for which `is_allowed` returns false.
    pub(crate) fn publish_to(
        &self,
        is_sharded: bool,
        channel: &Bytes,
        text: &Bytes,
        is_allowed: impl Fn(&Client) -> bool,
    ) -> u64 {
        let [channels, patterns, sharded] = &*self.all.lock();
        let mut count = 0;
        let mut body = None;
        let mut deliver =
            |kind, pattern: Option<&Bytes>, listeners: &BTreeMap<_, Arc<Subscriber>>| {
                let mut subscribers = listeners.values().filter(|it| is_allowed(&it.client));
                let Some(first) = subscribers.next() else {
                    return;
                };
                let limit = &first.client.output_limit;
                let body = body.get_or_insert_with(|| Body::encode(channel, text, limit));
                let message = Message::new(kind, pattern.cloned(), body.clone(), limit);
                for subscriber in std::iter::once(first).chain(subscribers) {
                    count += 1;
                    subscriber.enqueue(message.clone());
                }
                limit.enforce();
            };
        let (kind, named) = match is_sharded {
            true => (Kind::Sharded, sharded),
            false => (Kind::Channel, channels),
        };
        if let Some(listeners) = named.get(channel) {
            deliver(kind, None, listeners);
        }
        if !is_sharded {
            let matching = patterns.iter().filter(|(it, _)| glob::matches(it, channel));
            matching.for_each(|(it, listeners)| deliver(Kind::Pattern, Some(it), listeners));
        }
        count
    }

    pub(crate) fn subscribe(&self, kind: Kind, name: &Bytes, subscriber: &Arc<Subscriber>) {
        let mut all = self.all.lock();
        let listeners = all[kind as usize].entry(name.clone()).or_default();
        listeners.insert(subscriber.client.id, subscriber.clone());
        self.changed.lock().insert((kind, name.clone()));
    }

    pub(crate) fn unsubscribe(&self, kind: Kind, name: &Bytes, subscriber: &Subscriber) {
        let mut all = self.all.lock();
        if let Some(listeners) = all[kind as usize].get_mut(name) {
            listeners.remove(&subscriber.client.id);
            if listeners.is_empty() {
                all[kind as usize].remove(name);
            }
            self.changed.lock().insert((kind, name.clone()));
        }
    }

    /// Removes the subscriptions of the clients that have been killed.
    fn unsubscribe_killed(&self) {
        let mut all = self.all.lock();
        for kind in Kind::ALL {
            all[kind as usize].retain(|name, listeners| {
                let count = listeners.len();
                listeners.retain(|_, it| !it.client.is_killed());
                if listeners.len() < count {
                    self.changed.lock().insert((kind, name.clone()));
                }
                !listeners.is_empty()
            });
        }
    }

    fn has_subscribers(&self) -> bool {
        self.all.lock().iter().any(|it| !it.is_empty())
    }

    /// Returns the number of subscribers that a message on `channel` would reach.
    fn receivers(&self, is_sharded: bool, channel: &Bytes) -> u64 {
        let all = self.all.lock();
        let named = all[Kind::named(is_sharded) as usize].get(channel);
        let patterns = all[Kind::Pattern as usize].iter();
        let matching = patterns.filter(|(it, _)| !is_sharded && glob::matches(it, channel));
        let listeners = matching.map(|(_, listeners)| listeners).chain(named);
        listeners.map(|it| it.len() as u64).sum()
    }

    /// Returns the counts of all channels and patterns that have subscribers.
    fn counts(&self) -> Vec<Count> {
        let all = self.all.lock();
        let of_kind = |kind| {
            all[kind as usize]
                .iter()
                .map(move |(name, listeners)| Count {
                    kind,
                    name: name.clone(),
                    subscribers: listeners.len() as u64,
                })
        };
        Kind::ALL.into_iter().flat_map(of_kind).collect()
    }

    /// Returns the counts that have changed since the last call.
    fn take_changed_counts(&self) -> Vec<Count> {
        let changed = std::mem::take(&mut *self.changed.lock());
        let count = |(kind, name)| Count {
            subscribers: self.listeners(kind, &name) as u64,
            kind,
            name,
        };
        changed.into_iter().map(count).collect()
    }

    /// Returns the channels that have subscribers and match `pattern`.
    pub(crate) fn channels(&self, kind: Kind, pattern: Option<&Bytes>) -> Vec<Bytes> {
        let all = self.all.lock();
        let matching = all[kind as usize]
            .keys()
            .filter(|it| pattern.is_none_or(|p| glob::matches(p, it)));
        matching.cloned().collect()
    }

    /// Returns the number of subscribers of a channel, excluding pattern subscriptions.
    pub(crate) fn listeners(&self, kind: Kind, channel: &Bytes) -> usize {
        let all = self.all.lock();
        all[kind as usize].get(channel).map_or(0, BTreeMap::len)
    }

    /// Returns the number of channels or patterns that have subscribers.
    pub(crate) fn channel_count(&self, kind: Kind) -> usize {
        self.all.lock()[kind as usize].len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listener(messages: &PubSub, kind: Kind, name: &'static str) -> Arc<Subscriber> {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
        let client = Arc::new(Client::new(1, address, 0));
        let subscriber = Arc::new(Subscriber::new(client));
        messages.subscribe(kind, &name.into(), &subscriber);
        subscriber
    }

    #[test]
    fn subscriber_over_hard_limit_is_disconnected() {
        let messages = PubSub::default();
        let slow = listener(&messages, Kind::Channel, "a");
        let text = Bytes::from(vec![b'x'; 1 << 20]);
        for _ in 0..31 {
            assert_eq!(messages.publish(false, &"a".into(), &text), 1);
        }
        assert!(!slow.client.is_killed());
        while slow.has_messages() {
            slow.deliver(Protocol::Resp2, 1 << 20, &mut Output::default());
        }
        for _ in 0..32 {
            messages.publish(false, &"a".into(), &text);
        }
        assert!(slow.client.is_killed() && !slow.has_messages());
    }

    #[test]
    fn subscriber_over_soft_limit_for_a_minute_is_too_slow() {
        let subscriber = listener(&PubSub::default(), Kind::Channel, "a");
        let mut backlog = subscriber.backlog.lock();
        backlog.bytes = SOFT_LIMIT_BYTES + 1;
        let begin = Instant::now();
        assert!(!backlog.is_over_limit(begin));
        assert!(!backlog.is_over_limit(begin + SOFT_LIMIT_DURATION));
        assert!(backlog.is_over_limit(begin + SOFT_LIMIT_DURATION * 2));
        backlog.bytes = SOFT_LIMIT_BYTES;
        assert!(!backlog.is_over_limit(begin + SOFT_LIMIT_DURATION * 2));
        backlog.bytes += 1;
        assert!(!backlog.is_over_limit(begin + SOFT_LIMIT_DURATION * 3));
    }

    #[test]
    fn sharded_channels_have_their_own_namespace() {
        let messages = PubSub::default();
        let (plain, sharded) = (
            listener(&messages, Kind::Channel, "a"),
            listener(&messages, Kind::Sharded, "a"),
        );
        let all = listener(&messages, Kind::Pattern, "*");
        assert_eq!(messages.publish(true, &"a".into(), &"x".into()), 1);
        assert!(!plain.has_messages() && !all.has_messages());
        let mut output = Output::default();
        sharded.deliver(Protocol::Resp3, 100, &mut output);
        let received = output.to_bytes();
        assert_eq!(received, ">3\r\n$8\r\nsmessage\r\n$1\r\na\r\n$1\r\nx\r\n");
        assert_eq!(messages.publish(false, &"a".into(), &"x".into()), 2);
    }
}
