//! Publishes the keyspace events of Raft keyspaces on all nodes.
//!
//! A Raft group's leader generates the events, and any node may be a leader. CONFIG SET therefore
//! applies to the whole cluster: the latest setting wins, and is gossiped for nodes that restart or
//! were partitioned. A node that joins another cluster discards its own. In standalone mode, a
//! stored setting takes precedence.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rkv_messages::redis::RedisMessage;
use rkv_messages::tunnel::event_prefix;
use rkv_ring::ClusterId;
use rkv_types::EventClasses;
use tokio::task::JoinHandle;

use super::cluster::ClusterPubSub;
use crate::acl::users::Users;
use crate::clients::client::Client;
use crate::cluster::ClusterAccess;

/// The interval at which the setting is sent to one random peer.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of events per message.
const MAX_EVENTS_PER_MESSAGE: usize = 256;

/// The value of `notify-keyspace-events`, and its origin.
#[derive(Clone, Copy, Default)]
struct Setting {
    classes: EventClasses,
    /// The Unix time in milliseconds of the CONFIG SET. 0 means that the value comes from the
    /// configuration or is stored, and is not gossiped.
    set_ms: u64,
    /// The cluster to which this node belonged when it adopted the value.
    cluster: Option<ClusterId>,
}

/// The keyspace events of one node.
pub(crate) struct KeyspaceEvents {
    cluster: Arc<ClusterAccess>,
    pubsub: Arc<ClusterPubSub>,
    users: Arc<Users>,
    setting: Mutex<Setting>,
    /// Whether a Rust client has ever asked for keyspace events.
    has_named_events: AtomicBool,
}

impl KeyspaceEvents {
    pub(crate) fn new(
        cluster: Arc<ClusterAccess>,
        pubsub: Arc<ClusterPubSub>,
        users: Arc<Users>,
    ) -> KeyspaceEvents {
        KeyspaceEvents {
            cluster,
            pubsub,
            users,
            setting: Mutex::default(),
            has_named_events: AtomicBool::new(false),
        }
    }

    /// Starts publishing events. The returned task gossips the setting until it is aborted.
    /// See [`KeyspaceEvents::adopt_classes`] for `is_stored`.
    pub(crate) fn start(self: &Arc<Self>, is_stored: impl FnOnce() -> bool) -> JoinHandle<()> {
        if let Some(strong) = &self.cluster.config.strong {
            let this = Arc::downgrade(self);
            strong.listen(move |keyspace, events| {
                if let Some(this) = this.upgrade() {
                    for some in events.chunks(MAX_EVENTS_PER_MESSAGE) {
                        let mut texts = vec![Bytes::from(keyspace.to_owned())];
                        texts.extend(some.iter().flat_map(|it| [it.name.into(), it.key.clone()]));
                        this.publish(&texts);
                        if let Some(peers) = &this.cluster.peers {
                            peers.broadcast(&RedisMessage::Events, &texts);
                        }
                    }
                }
            });
        }
        self.adopt_classes(0, self.cluster.config.event_classes, is_stored);
        tokio::spawn(self.clone().repeat_classes())
    }

    async fn repeat_classes(self: Arc<Self>) {
        loop {
            tokio::time::sleep(GOSSIP_INTERVAL).await;
            let Setting {
                set_ms, classes, ..
            } = *self.setting();
            if let Some(peers) = self.cluster.peers.as_ref().filter(|_| set_ms > 0) {
                peers.send_to_any(
                    RedisMessage::EventClasses { set_ms },
                    &[classes.to_string().into()],
                );
            }
        }
    }

    /// Locks the setting. One that CONFIG SET made in another cluster first reverts to the configured
    /// one, because it could otherwise win against that of this cluster.
    fn setting(&self) -> MutexGuard<'_, Setting> {
        let mut setting = self.setting.lock();
        if setting.set_ms > 0 && setting.cluster != Some(self.cluster_id()) {
            self.replace_classes(&mut setting, 0, self.cluster.config.event_classes);
        }
        setting
    }

    fn cluster_id(&self) -> ClusterId {
        self.cluster.node_core.view().ring().cluster
    }

    pub(crate) fn classes(&self) -> EventClasses {
        self.setting().classes
    }

    /// CONFIG SET
    pub(crate) fn set_classes(&self, classes: EventClasses) {
        if self.cluster.shares_settings() {
            return self.replace_classes(&mut self.setting(), 0, classes);
        }
        let set_ms = self
            .cluster
            .node_core
            .wall_ms()
            .max(self.setting().set_ms + 1);
        self.adopt_classes(set_ms, classes, || false);
        if let Some(peers) = &self.cluster.peers {
            peers.broadcast(
                &RedisMessage::EventClasses { set_ms },
                &[classes.to_string().into()],
            );
        }
    }

    /// Adopts the event classes, unless the current ones were set later or `is_stored` returns true,
    /// which means that they come from the stored settings.
    pub(crate) fn adopt_classes(
        &self,
        set_ms: u64,
        classes: EventClasses,
        is_stored: impl FnOnce() -> bool,
    ) {
        let mut setting = self.setting();
        if (set_ms, classes) > (setting.set_ms, setting.classes) && !is_stored() {
            self.replace_classes(&mut setting, set_ms, classes);
        }
    }

    fn replace_classes(&self, setting: &mut Setting, set_ms: u64, classes: EventClasses) {
        *setting = Setting {
            classes,
            set_ms,
            cluster: Some(self.cluster_id()),
        };
        if let Some(strong) = &self.cluster.config.strong {
            strong.notify_of(classes);
        }
    }

    /// Lets a Rust client subscribe to the events of keyspaces by their names.
    pub(crate) fn deliver_named_events_to(&self, client: &Client) {
        client.info.lock().has_named_events = true;
        self.has_named_events.store(true, Ordering::Release);
    }

    fn publish_named_events(&self, keyspace: &str, events: &[Bytes]) {
        let prefix = event_prefix(keyspace);
        let is_allowed = |client: &Client| {
            let has_named_events = client.info.lock().has_named_events;
            has_named_events && self.users.may_receive_events(client, keyspace)
        };
        for [name, key] in events.as_chunks().0 {
            let channel = [prefix.as_bytes(), key].concat().into();
            let name = Bytes::copy_from_slice(name);
            self.pubsub
                .local
                .publish_to(false, &channel, &name, is_allowed);
        }
    }

    /// Publishes events to this node's subscribers. `texts` is the body of
    /// [`RedisMessage::Events`].
    pub(crate) fn publish(&self, texts: &[Bytes]) {
        let Some((keyspace, events)) = texts.split_first() else {
            return;
        };
        if self.has_named_events.load(Ordering::Acquire) {
            self.publish_named_events(&String::from_utf8_lossy(keyspace), events);
        }
        let classes = self.classes();
        let databases = self.cluster.databases().iter().enumerate();
        for (database, keyspace) in databases.filter(|(_, name)| *keyspace == **name) {
            let is_allowed = |client: &Client| self.users.may_receive_events(client, keyspace);
            let [of_key, of_event] =
                ["keyspace", "keyevent"].map(|kind| format!("__{kind}@{database}__:"));
            for [name, key] in events.as_chunks().0 {
                for (letter, prefix, channel, text) in
                    [(b'K', &of_key, key, name), (b'E', &of_event, name, key)]
                {
                    if classes.has(letter) {
                        let channel = [prefix.as_bytes(), channel].concat().into();
                        let text = Bytes::copy_from_slice(text);
                        self.pubsub
                            .local
                            .publish_to(false, &channel, &text, is_allowed);
                    }
                }
            }
        }
    }
}
