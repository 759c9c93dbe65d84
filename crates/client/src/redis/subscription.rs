//! Pub/Sub messages and keyspace events as streams that reconnect.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use rkv_messages::tunnel::{TunnelMode, event_prefix};
use rkv_resp::Reply;
use rkv_ring::keyspace::DEFAULT_NAME;

use super::Redis;
use super::command::{Arg, Command, Input};
use super::tunnel::Tunnel;
use super::value::to_result;
use crate::client::unexpected_reply;
use crate::error::{Error, Result};
use crate::retry::jittered_delay;

/// Maximum delay between attempts to subscribe again.
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// An item of a [`Subscription`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event<T = Message> {
    /// A message or keyspace event.
    Message(T),
    /// Messages may have been lost. The subscription is active again, so this is the time to reload
    /// any state that depends on them.
    Gap,
}

/// A Pub/Sub message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The channel that it was published on.
    pub channel: Bytes,
    /// The pattern that matched, for [`Redis::psubscribe`].
    pub pattern: Option<Bytes>,
    /// The content.
    pub payload: Bytes,
}

/// A change of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyEvent {
    /// The key.
    pub key: Bytes,
    /// Redis's name of the event, such as `set`, `del` or `expired`.
    pub name: String,
}

/// A [`Stream`] of messages. Dropping it unsubscribes.
///
/// Delivery is at most once. If its node fails, the stream subscribes on another, for as long as
/// that takes, and then yields [`Event::Gap`]. It also yields a gap when its node sees another node
/// fail or return, and after the node has disconnected it for falling behind or for not being
/// polled for 60 seconds. A brief loss of the link between two nodes is not detected.
///
/// The stream ends only after an error, when the nodes no longer accept its user.
///
/// ```no_run
/// # async fn example(client: rkv_client::Client) -> rkv_client::Result<()> {
/// use rkv_client::redis::Event;
///
/// let mut news = client.redis().subscribe(["news"]).await?;
/// while let Some(event) = news.next().await {
///     match event? {
///         Event::Message(message) => println!("{:?}", message.payload),
///         Event::Gap => println!("some messages may be missing"),
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "dropping a subscription unsubscribes"]
pub struct Subscription<T = Message>(BoxStream<'static, Result<Event<T>>>);

impl<T> Subscription<T> {
    /// Waits for the next event. Cancelling the call loses no event.
    pub async fn next(&mut self) -> Option<Result<Event<T>>> {
        self.0.next().await
    }
}

impl<T> Stream for Subscription<T> {
    type Item = Result<Event<T>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx)
    }
}

impl<T> fmt::Debug for Subscription<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").finish_non_exhaustive()
    }
}

impl Redis {
    /// Publishes a message on all nodes, and returns the number of subscribers that received it.
    /// Channels do not belong to a keyspace.
    pub async fn publish(&self, channel: impl Arg, payload: impl Arg) -> Result<u64> {
        let count = self.command(("PUBLISH", channel, payload)).await?.as_int();
        let count = count.and_then(|count| u64::try_from(count).ok());
        count.ok_or_else(|| unexpected_reply().after_write())
    }

    /// Subscribes to channels. The subscription is active when this returns.
    pub async fn subscribe(
        &self,
        channels: impl IntoIterator<Item = impl Arg>,
    ) -> Result<Subscription> {
        let command = Command::new("SUBSCRIBE").args(channels);
        self.listen(TunnelMode::Session, command, |it| it).await
    }

    /// Subscribes to the channels that match glob patterns.
    pub async fn psubscribe(
        &self,
        patterns: impl IntoIterator<Item = impl Arg>,
    ) -> Result<Subscription> {
        let command = Command::new("PSUBSCRIBE").args(patterns);
        self.listen(TunnelMode::Session, command, |it| it).await
    }

    /// Subscribes to sharded channels, on which SPUBLISH publishes.
    pub async fn ssubscribe(
        &self,
        channels: impl IntoIterator<Item = impl Arg>,
    ) -> Result<Subscription> {
        let command = Command::new("SSUBSCRIBE").args(channels);
        self.listen(TunnelMode::Session, command, |it| it).await
    }

    /// Subscribes to the changes of the keys that match a glob pattern, in a Raft keyspace.
    ///
    /// The nodes' `redis.notify_keyspace_events` selects the events; `KA` enables the usual ones.
    /// Without it, the call fails with [`Error::Invalid`] and the reason `events_disabled`.
    pub async fn keyspace_events(&self, pattern: impl Arg) -> Result<Subscription<KeyEvent>> {
        let prefix = event_prefix(self.client.space().as_deref().unwrap_or(DEFAULT_NAME));
        let pattern = [prefix.as_bytes(), &pattern.to_arg()].concat();
        let convert = move |message: Message| KeyEvent {
            key: message
                .channel
                .slice(prefix.len().min(message.channel.len())..),
            name: String::from_utf8_lossy(&message.payload).into_owned(),
        };
        let command = ("PSUBSCRIBE", pattern).into();
        self.listen(TunnelMode::Events, command, convert).await
    }

    async fn listen<T>(
        &self,
        mode: TunnelMode,
        command: Command,
        convert: impl Fn(Message) -> T + Send + 'static,
    ) -> Result<Subscription<T>> {
        let mut input = Input::unchecked(&[command])?;
        // Each attempt should start at another node.
        input.key = None;
        let tunnel = connect(self, mode, &input).await?;
        let subscriber = Subscriber {
            redis: self.clone(),
            mode,
            input,
            peer_changes: tunnel.peer_changes(),
            tunnel,
        };
        let events = stream::try_unfold(subscriber, |mut subscriber| async move {
            Ok(Some((subscriber.next().await?, subscriber)))
        });
        let events = events.map(move |event: Result<Event>| match event? {
            Event::Message(message) => Ok(Event::Message(convert(message))),
            Event::Gap => Ok(Event::Gap),
        });
        Ok(Subscription(events.fuse().boxed()))
    }
}

/// The state of a subscription.
struct Subscriber {
    redis: Redis,
    mode: TunnelMode,
    /// The command that subscribes.
    input: Input,
    tunnel: Tunnel,
    /// The tunnel's count at the last gap.
    peer_changes: u64,
}

impl Subscriber {
    async fn next(&mut self) -> Result<Event> {
        loop {
            let received = match self.tunnel.buffered_reply() {
                Ok(Some(reply)) => match parse_message(reply) {
                    Some(message) => return Ok(Event::Message(message)),
                    // A confirmation.
                    None => Ok(()),
                },
                Ok(None) if self.peer_changes != self.tunnel.peer_changes() => break,
                Ok(None) => self.tunnel.receive(None).await,
                Err(error) => Err(error),
            };
            if let Err(error) = received {
                tracing::debug!(%error, "lost a subscription; subscribing again");
                self.tunnel = self.reconnect().await?;
                break;
            }
        }
        self.peer_changes = self.tunnel.peer_changes();
        Ok(Event::Gap)
    }

    async fn reconnect(&self) -> Result<Tunnel> {
        let mut attempts = 0_u32;
        loop {
            attempts = attempts.saturating_add(1);
            tokio::time::sleep(jittered_delay(attempts, MAX_RECONNECT_DELAY)).await;
            match connect(&self.redis, self.mode, &self.input).await {
                Err(error @ Error::TurnedAway(_)) => return Err(error),
                Err(error) if !error.has_reason("no_permission") => {
                    tracing::debug!(%error, "failed to subscribe; retrying");
                }
                result => return result,
            }
        }
    }
}

async fn connect(redis: &Redis, mode: TunnelMode, input: &Input) -> Result<Tunnel> {
    // The first confirmation follows the subscription to all channels.
    let (tunnel, mut replies) = Tunnel::open(redis, mode, input).await?;
    to_result(replies.pop().ok_or_else(unexpected_reply)?, false)?;
    Ok(tunnel)
}

fn parse_message(reply: Reply) -> Option<Message> {
    let Reply::Array(parts) = reply else {
        return None;
    };
    let (pattern, channel, payload) = match &parts[..] {
        [_, Reply::Bulk(channel), Reply::Bulk(payload)] => (None, channel, payload),
        [
            _,
            Reply::Bulk(pattern),
            Reply::Bulk(channel),
            Reply::Bulk(payload),
        ] => (Some(pattern.clone()), channel, payload),
        _ => return None,
    };
    Some(Message {
        channel: channel.clone(),
        pattern,
        payload: payload.clone(),
    })
}
