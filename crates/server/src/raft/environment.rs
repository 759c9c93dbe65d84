//! Performs the effects of the Raft groups: messages, keyspace events and changes of the ring.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use rkv_groups::machine::SideEffect;
use rkv_groups::{Environment, Machines};
use rkv_kv::NodeCore;
use rkv_messages::groups::GroupMessage;
use rkv_messages::message::Message;
use rkv_raft::StoreId;
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::keyspace::{
    KeyspaceChange, STRONG_NAME, Settings, ShardChange, is_created_on_first_use,
};
use rkv_ring::{AdminError, NodeName};
use rkv_types::KeyEvent;
use rkv_vnode::World;
use tokio::runtime::Handle;

use crate::raft::Strong;

/// The environment of the thread that drives the groups.
pub(super) struct GroupsEnvironment {
    pub(super) env: Weak<dyn World>,
    pub(super) runtime: Handle,
    pub(super) node_core: Weak<NodeCore>,
    /// The last time returned, so that the clock stays monotonic during shutdown.
    pub(super) last_ms: AtomicU64,
    pub(super) machines: Machines,
    pub(super) strong: Arc<OnceLock<Weak<Strong>>>,
}

impl GroupsEnvironment {
    /// Returns the change that creates a keyspace on first use. `None` if bootstrapping its group
    /// does that too, or if only an operator can create it.
    ///
    /// Bootstrapping creates a Redis database only if the claimant supports ring version 9, which
    /// `is_format_2` implies. That saves the first command an epoch.
    fn creation(&self, keyspace: &str, is_format_2: bool) -> Option<KeyspaceChange> {
        let name = keyspace.to_owned();
        match self.machines.get(keyspace) {
            Some(machine) if machine.is_one() => None,
            Some(machine) => Some(KeyspaceChange::Machines {
                name,
                settings: machine.policy(),
            }),
            None if !is_format_2 && name != STRONG_NAME && is_created_on_first_use(keyspace) => {
                let settings = Settings::of(&[("rule", "strong")]);
                Some(KeyspaceChange::Create { name, settings })
            }
            None => None,
        }
    }
}

impl Environment for GroupsEnvironment {
    fn now_ms(&self) -> u64 {
        let now = self.env.upgrade().map(|env| env.now_ms());
        let last = &self.last_ms;
        let now = now.unwrap_or(0).max(last.load(Ordering::Relaxed));
        last.store(now, Ordering::Relaxed);
        now
    }

    fn send(&self, to: &NodeName, message: GroupMessage, body: Bytes) {
        if let Some(env) = self.env.upgrade() {
            let message = Box::new(message);
            env.send(to, Message::Raft { message, body });
        }
    }

    fn notify(&self, keyspace: &str, events: &[KeyEvent]) {
        if let Some(strong) = self.strong.get().and_then(Weak::upgrade)
            && let Some(listener) = strong.listener.get()
        {
            listener(keyspace, events);
        }
    }

    fn run(&self, effect: SideEffect) {
        if self.env.strong_count() > 0 {
            self.runtime.spawn(effect);
        }
    }

    fn run_handler(&self, job: Box<dyn FnOnce() + Send>) {
        if let Some(env) = self.env.upgrade() {
            env.spawn_blocking(job);
        }
    }

    fn begin(&self, keyspace: String, group: u32, over: Option<u32>, store: StoreId) {
        let Some(node_core) = self.node_core.upgrade() else {
            return;
        };
        let change = KeyspaceChange::Begin {
            name: keyspace.clone(),
            group,
            over,
            founder: node_core.me().clone(),
            store: store.0,
            is_machine: self.machines.get(&keyspace).is_some(),
        };
        let strong = self.strong.clone();
        let is_listed = node_core.view().ring().keyspaces.named(&keyspace).is_some();
        let creation = match node_core.host().raft_service_partitions(&keyspace) {
            Some(partitions) => Some(KeyspaceChange::create_service(&keyspace, partitions)),
            None => self.creation(&keyspace, node_core.view().ring().format_2),
        };
        let creation = creation.filter(|_| !is_listed);
        let done = move |result: Result<AdminReply, AdminError>| {
            let strong = strong.get().and_then(Weak::upgrade);
            if let (Some(strong), Err(error)) = (strong, result)
                && is_permanent(&error)
            {
                let text = format!(
                    "ERR failed to create keyspace '{keyspace}': {}",
                    error.message()
                );
                strong.driver.cannot_begin(keyspace, text);
            }
        };
        let Some(creation) = creation else {
            return node_core.admin(AdminRequest::Keyspace(change), Box::new(done));
        };
        let requester = node_core.clone();
        let then = move |result: Result<AdminReply, AdminError>| match result {
            Ok(_) | Err(AdminError::KeyspaceExists { .. }) => {
                requester.admin(AdminRequest::Keyspace(change), Box::new(done));
            }
            Err(error) => done(Err(error)),
        };
        node_core.admin(AdminRequest::Keyspace(creation), Box::new(then));
    }

    fn shards(&self, keyspace: String, change: ShardChange) {
        if let Some(node_core) = self.node_core.upgrade() {
            let name = keyspace;
            let change = KeyspaceChange::Shards { name, change };
            // A rejected change is either outdated or will be requested again.
            node_core.admin(AdminRequest::Keyspace(change), Box::new(|_| ()));
        }
    }
}

/// Returns whether a retry would be rejected too. Other rejections stem from concurrent requests or
/// from waiting for a member.
fn is_permanent(error: &AdminError) -> bool {
    matches!(
        error,
        AdminError::TooOld { .. }
            | AdminError::BadName { .. }
            | AdminError::BadProperty { .. }
            | AdminError::NoSuchKeyspace { .. }
    )
}
