//! PUBLISH and SUBSCRIBE: which connections of this node listen to which channels, and what they have still to be told.
//!
//! A subscriber that does not take its messages is cut off once too many bytes of them wait, or many for a minute, as in Redis.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rkv_resp::reply::{write_bulk, write_length};
use rkv_resp::{Protocol, glob};

use super::client::Client;

/// What may wait for a subscriber: Redis's `client-output-buffer-limit pubsub 32mb 8mb 60`.
const MOST_BYTES: usize = 32 << 20;
/// What may wait for longer than [`MANY_FOR`].
const MANY_BYTES: usize = 8 << 20;
const MANY_FOR: Duration = Duration::from_secs(60);
/// What a message takes besides its text, about.
const EACH_BYTES: usize = 128;

/// What one can listen to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// SUBSCRIBE: a channel.
    Channel,
    /// PSUBSCRIBE: all channels whose names match.
    Pattern,
    /// SSUBSCRIBE: a channel of SPUBLISH, which are others than those of PUBLISH.
    Sharded,
}

impl Kind {
    pub(crate) const ALL: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::Sharded];

    /// Channels that are listened to by their names.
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
pub(crate) struct Messages {
    all: Mutex<[Listeners; 3]>,
}

/// One message on its way to a subscriber.
struct Message {
    kind: Kind,
    /// That which the channel matches.
    pattern: Option<Bytes>,
    channel: Bytes,
    text: Bytes,
}

/// A connection that listens.
pub(crate) struct Subscriber {
    client: Arc<Client>,
    waiting: Mutex<Waiting>,
}

/// Messages that a subscriber has not taken.
#[derive(Default)]
struct Waiting {
    messages: VecDeque<Message>,
    bytes: usize,
    /// Since when they are many.
    many_since: Option<Instant>,
}

impl Waiting {
    fn push(&mut self, message: Message) {
        self.bytes += message.bytes();
        self.messages.push_back(message);
    }

    fn pop(&mut self) -> Option<Message> {
        let message = self.messages.pop_front()?;
        self.bytes -= message.bytes();
        Some(message)
    }

    /// Whether the subscriber is too slow.
    fn is_too_much(&mut self, now: Instant) -> bool {
        if self.bytes <= MANY_BYTES {
            self.many_since = None;
            return false;
        }
        let since = *self.many_since.get_or_insert(now);
        self.bytes > MOST_BYTES || now.saturating_duration_since(since) > MANY_FOR
    }
}

impl Message {
    fn bytes(&self) -> usize {
        EACH_BYTES + self.channel.len() + self.text.len()
    }

    fn write(&self, protocol: Protocol, out: &mut BytesMut) {
        let kind: &[u8] = match self.kind {
            Kind::Channel => b"message",
            Kind::Pattern => b"pmessage",
            Kind::Sharded => b"smessage",
        };
        write_push(protocol, 3 + usize::from(self.pattern.is_some()), out);
        write_bulk(kind, out);
        self.pattern.iter().for_each(|it| write_bulk(it, out));
        write_bulk(&self.channel, out);
        write_bulk(&self.text, out);
    }
}

/// The head of something that a client did not ask for.
pub(crate) fn write_push(protocol: Protocol, length: usize, out: &mut BytesMut) {
    let kind = match protocol {
        Protocol::Resp2 => b'*',
        Protocol::Resp3 => b'>',
    };
    write_length(kind, length, out);
}

impl Subscriber {
    pub(crate) fn new(client: Arc<Client>) -> Subscriber {
        let waiting = Mutex::default();
        Subscriber { client, waiting }
    }

    fn hear(&self, message: Message) {
        let mut waiting = self.waiting.lock();
        waiting.push(message);
        if waiting.is_too_much(Instant::now()) {
            *waiting = Default::default();
            drop(waiting);
            tracing::info!(target: "rkv_node::redis::messages", client = self.client.id,
                "a subscriber takes no messages and is cut off"
            );
            return self.client.kill();
        }
        drop(waiting);
        self.client.wake();
    }

    /// Whether messages wait.
    pub(crate) fn has_news(&self) -> bool {
        !self.waiting.lock().messages.is_empty()
    }

    /// The next messages as they are sent, about so many bytes; empty: there are none.
    pub(crate) fn take(&self, protocol: Protocol, most: usize) -> Bytes {
        let mut out = BytesMut::new();
        let mut waiting = self.waiting.lock();
        while out.len() < most
            && let Some(message) = waiting.pop()
        {
            message.write(protocol, &mut out);
        }
        out.freeze()
    }
}

impl Messages {
    /// Tells the subscribers of this node; returns how many there are.
    pub(crate) fn publish(&self, is_sharded: bool, channel: &Bytes, text: &Bytes) -> u64 {
        self.publish_to(is_sharded, channel, text, |_| true)
    }

    /// Like [`Messages::publish`], but skips the clients for which `is_allowed` returns false.
    pub(crate) fn publish_to(
        &self,
        is_sharded: bool,
        channel: &Bytes,
        text: &Bytes,
        is_allowed: impl Fn(&Client) -> bool,
    ) -> u64 {
        let [channels, patterns, sharded] = &*self.all.lock();
        let mut count = 0;
        let mut tell = |kind, pattern: Option<&Bytes>, listeners: &BTreeMap<_, Arc<Subscriber>>| {
            for subscriber in listeners.values().filter(|it| is_allowed(&it.client)) {
                count += 1;
                subscriber.hear(Message {
                    kind,
                    pattern: pattern.cloned(),
                    channel: channel.clone(),
                    text: text.clone(),
                });
            }
        };
        let (kind, named) = match is_sharded {
            true => (Kind::Sharded, sharded),
            false => (Kind::Channel, channels),
        };
        if let Some(listeners) = named.get(channel) {
            tell(kind, None, listeners);
        }
        if !is_sharded {
            let matching = patterns.iter().filter(|(it, _)| glob::matches(it, channel));
            matching.for_each(|(it, listeners)| tell(Kind::Pattern, Some(it), listeners));
        }
        count
    }

    pub(crate) fn subscribe(&self, kind: Kind, name: &Bytes, subscriber: &Arc<Subscriber>) {
        let mut all = self.all.lock();
        let listeners = all[kind as usize].entry(name.clone()).or_default();
        listeners.insert(subscriber.client.id, subscriber.clone());
    }

    pub(crate) fn unsubscribe(&self, kind: Kind, name: &Bytes, subscriber: &Subscriber) {
        let mut all = self.all.lock();
        if let Some(listeners) = all[kind as usize].get_mut(name) {
            listeners.remove(&subscriber.client.id);
            if listeners.is_empty() {
                all[kind as usize].remove(name);
            }
        }
    }

    /// The channels that somebody listens to, of those that match.
    pub(crate) fn channels(&self, kind: Kind, pattern: Option<&Bytes>) -> Vec<Bytes> {
        let all = self.all.lock();
        let wanted = all[kind as usize]
            .keys()
            .filter(|it| pattern.is_none_or(|p| glob::matches(p, it)));
        wanted.cloned().collect()
    }

    /// How many listen to a channel by its name.
    pub(crate) fn listeners(&self, kind: Kind, channel: &Bytes) -> usize {
        let all = self.all.lock();
        all[kind as usize].get(channel).map_or(0, BTreeMap::len)
    }

    /// How many patterns there are.
    pub(crate) fn patterns(&self) -> usize {
        self.all.lock()[Kind::Pattern as usize].len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listener(messages: &Messages, kind: Kind, name: &'static str) -> Arc<Subscriber> {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
        let client = Arc::new(Client::new(1, address, 0));
        let subscriber = Arc::new(Subscriber::new(client));
        messages.subscribe(kind, &name.into(), &subscriber);
        subscriber
    }

    /// Lost without it: one client that hangs fills the memory of a node, or one that only pauses is cut off.
    #[test]
    fn who_takes_no_messages_is_cut_off() {
        let messages = Messages::default();
        let slow = listener(&messages, Kind::Channel, "a");
        let text = Bytes::from(vec![b'x'; 1 << 20]);
        for _ in 0..31 {
            assert_eq!(messages.publish(false, &"a".into(), &text), 1);
        }
        assert!(!slow.client.is_killed());
        while slow.has_news() {
            slow.take(Protocol::Resp2, 1 << 20);
        }
        for _ in 0..32 {
            messages.publish(false, &"a".into(), &text);
        }
        assert!(slow.client.is_killed() && !slow.has_news());
    }

    /// Lost without it: a client that is always ten megabytes behind holds them for ever.
    #[test]
    fn who_is_far_behind_for_a_minute_is_too_slow() {
        let mut waiting = Waiting {
            bytes: MANY_BYTES + 1,
            ..Waiting::default()
        };
        let begin = Instant::now();
        assert!(!waiting.is_too_much(begin));
        assert!(!waiting.is_too_much(begin + MANY_FOR));
        assert!(waiting.is_too_much(begin + MANY_FOR * 2));
        waiting.bytes = MANY_BYTES;
        assert!(!waiting.is_too_much(begin + MANY_FOR * 2));
        waiting.bytes += 1;
        assert!(!waiting.is_too_much(begin + MANY_FOR * 3));
    }

    /// Lost without it: SPUBLISH reaches who listens to a channel of PUBLISH of the same name, which in Redis it does not.
    #[test]
    fn sharded_channels_are_others() {
        let messages = Messages::default();
        let (plain, sharded) = (
            listener(&messages, Kind::Channel, "a"),
            listener(&messages, Kind::Sharded, "a"),
        );
        let all = listener(&messages, Kind::Pattern, "*");
        assert_eq!(messages.publish(true, &"a".into(), &"x".into()), 1);
        assert!(!plain.has_news() && !all.has_news());
        let heard = sharded.take(Protocol::Resp3, 100);
        assert_eq!(heard, ">3\r\n$8\r\nsmessage\r\n$1\r\na\r\n$1\r\nx\r\n");
        assert_eq!(messages.publish(false, &"a".into(), &"x".into()), 2);
    }
}
