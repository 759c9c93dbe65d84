//! Publishes the keyspace events of strong keyspaces on all nodes.
//!
//! A Raft group's leader generates the events, and any node may be a leader. CONFIG SET therefore
//! applies to the whole cluster: the latest setting wins, and is gossiped for nodes that restart or
//! were partitioned. In standalone mode, a stored setting takes precedence.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::redis::RedisMessage;
use rkv_messages::tunnel::event_prefix;
use rkv_types::EventClasses;
use tokio::task::JoinHandle;

use crate::clients::client::Client;
use crate::server::Server;
use crate::settings::EVENT_CLASSES;

/// The interval at which the setting is sent to one random peer.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of events per message.
const MAX_EVENTS_PER_MESSAGE: usize = 256;

/// The Unix time in milliseconds of the last CONFIG SET, and the value of `notify-keyspace-events`.
/// Time 0 means that the value comes from the configuration or is stored, and is not gossiped.
#[derive(Default)]
pub(crate) struct Setting(Mutex<(u64, EventClasses)>);

impl Server {
    /// Starts publishing events. The returned task gossips the setting until it is aborted.
    pub(crate) fn start_events(self: &Arc<Self>) -> JoinHandle<()> {
        if let Some(strong) = &self.config.strong {
            let server = Arc::downgrade(self);
            strong.listen(move |keyspace, events| {
                if let Some(server) = server.upgrade() {
                    for some in events.chunks(MAX_EVENTS_PER_MESSAGE) {
                        let mut texts = vec![Bytes::from(keyspace.to_owned())];
                        texts.extend(some.iter().flat_map(|it| [it.name.into(), it.key.clone()]));
                        server.publish_events(&texts);
                        if let Some(peers) = &server.peers {
                            peers.broadcast(&RedisMessage::Events, &texts);
                        }
                    }
                }
            });
        }
        self.adopt_event_classes(0, self.config.event_classes);
        tokio::spawn(self.clone().repeat_event_classes())
    }

    async fn repeat_event_classes(self: Arc<Self>) {
        loop {
            tokio::time::sleep(GOSSIP_INTERVAL).await;
            let (set_ms, classes) = *self.events.0.lock();
            if let Some(peers) = self.peers.as_ref().filter(|_| set_ms > 0) {
                peers.send_to_any(
                    RedisMessage::EventClasses { set_ms },
                    &[classes.to_string().into()],
                );
            }
        }
    }

    pub(crate) fn event_classes(&self) -> EventClasses {
        self.events.0.lock().1
    }

    /// CONFIG SET
    pub(crate) fn set_event_classes(&self, classes: EventClasses) {
        if self.shares_settings() {
            return self.replace_event_classes(&mut self.events.0.lock(), (0, classes));
        }
        let set_ms = self.node_core.wall_ms().max(self.events.0.lock().0 + 1);
        self.adopt_event_classes(set_ms, classes);
        if let Some(peers) = &self.peers {
            peers.broadcast(
                &RedisMessage::EventClasses { set_ms },
                &[classes.to_string().into()],
            );
        }
    }

    /// Adopts the event classes, unless the current ones are stored or were set later.
    pub(crate) fn adopt_event_classes(&self, set_ms: u64, classes: EventClasses) {
        let mut setting = self.events.0.lock();
        if (set_ms, classes) > *setting && !self.has_stored_setting(EVENT_CLASSES) {
            self.replace_event_classes(&mut setting, (set_ms, classes));
        }
    }

    fn replace_event_classes(&self, setting: &mut (u64, EventClasses), new: (u64, EventClasses)) {
        *setting = new;
        if let Some(strong) = &self.config.strong {
            strong.notify_of(new.1);
        }
    }

    /// Lets a Rust client subscribe to the events of keyspaces by their names.
    pub(crate) fn deliver_named_events_to(&self, client: &Client) {
        client.shown.lock().has_named_events = true;
        self.has_named_events.store(true, Ordering::Release);
    }

    fn publish_named_events(&self, keyspace: &str, events: &[Bytes]) {
        let prefix = event_prefix(keyspace);
        let is_allowed = |client: &Client| {
            let has_named_events = client.shown.lock().has_named_events;
            has_named_events && self.may_receive_events(client, keyspace)
        };
        for [name, key] in events.as_chunks().0 {
            let channel = [prefix.as_bytes(), key].concat().into();
            let name = Bytes::copy_from_slice(name);
            self.messages.publish_to(false, &channel, &name, is_allowed);
        }
    }

    /// Publishes events to this node's subscribers. `texts` is the body of
    /// [`RedisMessage::Events`].
    pub(crate) fn publish_events(&self, texts: &[Bytes]) {
        let Some((keyspace, events)) = texts.split_first() else {
            return;
        };
        if self.has_named_events.load(Ordering::Acquire) {
            self.publish_named_events(&String::from_utf8_lossy(keyspace), events);
        }
        let classes = self.event_classes();
        let databases = self.config.databases.iter().enumerate();
        for (database, keyspace) in databases.filter(|(_, name)| *keyspace == **name) {
            let is_allowed = |client: &Client| self.may_receive_events(client, keyspace);
            let [of_key, of_event] =
                ["keyspace", "keyevent"].map(|kind| format!("__{kind}@{database}__:"));
            for [name, key] in events.as_chunks().0 {
                for (letter, prefix, channel, text) in
                    [(b'K', &of_key, key, name), (b'E', &of_event, name, key)]
                {
                    if classes.has(letter) {
                        let channel = [prefix.as_bytes(), channel].concat().into();
                        let text = Bytes::copy_from_slice(text);
                        self.messages.publish_to(false, &channel, &text, is_allowed);
                    }
                }
            }
        }
    }
}
