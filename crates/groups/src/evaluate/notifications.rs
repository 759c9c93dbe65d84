//! The keyspace events and Pub/Sub messages of a log entry.
//!
//! The leader publishes them when it applies the entry, so all subscribers receive them in commit
//! order. The reply waits until the other nodes have queued them, so they also precede every
//! message that is published after the reply.

use bytes::Bytes;
use rkv_types::KeyEvent;

use crate::request::Published;

/// The Pub/Sub subscribers on all nodes. No method may block.
pub trait Subscribers: Send + Sync {
    /// Returns the number of subscribers that a message on `channel` reaches.
    fn count(&self, is_sharded: bool, channel: &Bytes) -> u64;
    /// Returns whether all nodes support [`Subscribers::after_delivery`]. If not, messages are
    /// returned with the replies, and the client's node publishes them.
    fn supports_barriers(&self) -> bool;
    /// Returns whether any other node has subscribers.
    fn has_remote(&self) -> bool;
    /// Sends a message to the subscribers.
    fn publish(&self, message: Published);
    /// Calls `done` once the responsive nodes have queued all messages and events sent so far.
    fn after_delivery(&self, done: Box<dyn FnOnce() + Send>);

    /// Returns whether the reply to an entry must wait for [`Subscribers::after_delivery`]. Without
    /// `has_messages`, the entry has only keyspace events.
    #[doc(hidden)]
    fn delays_reply(&self, has_messages: bool) -> bool {
        // A node's first subscriber must not receive a message from before its subscription.
        has_messages || self.has_remote()
    }
}

/// A part of an entry's output.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Notification {
    Events(Vec<KeyEvent>),
    Message(Published),
}

/// Merges events and messages in the order of their commands. Each message comes with the number
/// of events that precede it.
pub(crate) fn in_order(
    events: Vec<KeyEvent>,
    messages: Vec<(usize, Published)>,
) -> Vec<Notification> {
    let (total, mut events) = (events.len(), events.into_iter());
    let mut all = Vec::new();
    for (preceding, message) in messages {
        let count = preceding.saturating_sub(total - events.len());
        if count > 0 {
            all.push(Notification::Events(events.by_ref().take(count).collect()));
        }
        all.push(Notification::Message(message));
    }
    if events.len() > 0 {
        all.push(Notification::Events(events.collect()));
    }
    all
}

/// Returns whether the reply to an entry must wait for the delivery of its notifications.
pub(crate) fn delays_reply(all: &[Notification], subscribers: &dyn Subscribers) -> bool {
    subscribers.delays_reply(all.iter().any(|it| matches!(it, Notification::Message(_))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_and_events_keep_the_order_of_their_commands() {
        let event = |name| KeyEvent {
            name,
            key: "k".into(),
        };
        let message = |text: &'static str| Published {
            command: None,
            is_sharded: false,
            channel: "c".into(),
            text: text.into(),
        };
        let events = ["set", "expire", "del"].map(event).into();
        let messages = vec![(0, message("a")), (2, message("b")), (2, message("c"))];
        let expected = [
            Notification::Message(message("a")),
            Notification::Events(vec![event("set"), event("expire")]),
            Notification::Message(message("b")),
            Notification::Message(message("c")),
            Notification::Events(vec![event("del")]),
        ];
        assert_eq!(in_order(events, messages), expected);
    }
}
