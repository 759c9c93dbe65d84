//! Keeps the parameters of all nodes equal in standalone mode.
//!
//! CONFIG SET stores values in the hash `settings`, beside the function libraries, and announces
//! the change. Each node also polls the hash, to follow a restore or a missed announcement. A
//! failed read leaves the current values unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_resp::Reply;
use rkv_resp::acl::FUNCTIONS_KEYSPACE;
use tokio::sync::watch;
use tokio::time::{sleep, timeout_at};

use super::parameters::PARAMETERS;
use crate::cluster::internal_store::InternalStore;
use crate::cluster::peers::STORED_SETTINGS;
use crate::server::Server;
use crate::server::scope::Scope;

const KEY: Bytes = Bytes::from_static(b"settings");
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long after the start new connections wait for the stored values.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The progress of a node in following the stored values.
#[derive(Default)]
pub(crate) struct SharedSettings {
    /// Held from a read of the hash until it is applied, so that no older value returns.
    updating: tokio::sync::Mutex<()>,
    /// The node's own values of the parameters that are stored, by name.
    overridden: Mutex<BTreeMap<&'static str, String>>,
    /// Whether the stored values have been applied since the start.
    is_loaded: watch::Sender<bool>,
}

impl Server {
    /// Returns whether a stored value is in force for the named parameter.
    pub(crate) fn has_stored_setting(&self, name: &str) -> bool {
        self.shared_settings.overridden.lock().contains_key(name) && self.cluster.shares_settings()
    }

    /// Waits until the stored values are in force, or have failed to load for too long.
    pub(crate) async fn await_settings(&self) {
        let mut is_loaded = self.shared_settings.is_loaded.subscribe();
        let deadline = (self.started + LOAD_TIMEOUT).into();
        let _ = timeout_at(deadline, is_loaded.wait_for(|it| *it)).await;
    }

    /// Follows the stored values until the task is aborted.
    pub(crate) async fn poll_settings(self: Arc<Self>) {
        let mut is_failing = false;
        loop {
            let result = self.reload_settings().await;
            match &result {
                Err(reason) if !is_failing => tracing::warn!(
                    "failed to read the stored settings: {reason}; keeping the current ones until a \
                     retry succeeds"
                ),
                Ok(()) if is_failing => tracing::info!("the stored settings are readable again"),
                _ => {}
            }
            is_failing = result.is_err();
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Applies every value stored before this call. Fails with the text of the error reply.
    pub(crate) async fn reload_settings(self: &Arc<Self>) -> Result<(), String> {
        if self.cluster.shares_settings() {
            let _updating = self.shared_settings.updating.lock().await;
            match InternalStore::existing(&self.cluster, FUNCTIONS_KEYSPACE)? {
                Some(store) => self.apply_settings_after(&store, Vec::new()).await?,
                None => self.apply_settings(&BTreeMap::new()),
            }
        }
        self.shared_settings.is_loaded.send_replace(true);
        Ok(())
    }

    /// Stores normalized values, and applies them on all live nodes. Fails with the text of the
    /// error reply.
    pub(super) async fn store_settings(
        self: &Arc<Self>,
        values: Vec<(&'static str, String)>,
    ) -> Result<(), String> {
        let store = InternalStore::new(&self.cluster, FUNCTIONS_KEYSPACE)?;
        store.create().await?;
        let mut write = vec!["hset".into(), KEY];
        for (name, value) in values {
            write.extend([Bytes::from(name), value.into()]);
        }
        {
            let _updating = self.shared_settings.updating.lock().await;
            self.apply_settings_after(&store, vec![write]).await?;
        }
        if let Some(peers) = &self.cluster.peers
            && !peers.announce_change(STORED_SETTINGS).await
        {
            tracing::warn!("a member has not confirmed a CONFIG SET; it will apply it later");
        }
        Ok(())
    }

    /// Executes `commands`, and applies the values that are stored afterwards.
    async fn apply_settings_after(
        self: &Arc<Self>,
        store: &InternalStore<'_>,
        mut commands: Vec<Vec<Bytes>>,
    ) -> Result<(), String> {
        commands.push(vec!["hgetall".into(), KEY]);
        let replies = store.run(commands).await?;
        let Some(Reply::Array(items)) = replies.last() else {
            return Err(store.corrupt());
        };
        let pairs = items.chunks(2).map(|pair| match pair {
            [Reply::Bulk(name), Reply::Bulk(value)] => Ok((&name[..], &value[..])),
            _ => Err(store.corrupt()),
        });
        self.apply_settings(&pairs.collect::<Result<_, _>>()?);
        Ok(())
    }

    /// Applies the stored values. A parameter that no longer has one returns to the node's own.
    fn apply_settings(self: &Arc<Self>, stored: &BTreeMap<&[u8], &[u8]>) {
        let scope = Scope::new(self, FUNCTIONS_KEYSPACE);
        for parameter in PARAMETERS.iter().filter(|it| it.is_shareable()) {
            // A later release may have stored a value that this one does not know.
            let value = stored.get(parameter.name.as_bytes());
            let value = value.and_then(|value| parameter.syntax.normalize(value).ok());
            let current = parameter.get(&scope);
            let mut overridden = self.shared_settings.overridden.lock();
            let value = match value {
                Some(value) => {
                    let local = overridden.entry(parameter.name);
                    local.or_insert_with(|| current.clone());
                    Some(value)
                }
                None => overridden.remove(parameter.name),
            };
            drop(overridden);
            if let Some(value) = value.filter(|value| *value != current) {
                parameter.set(&scope, value);
            }
        }
    }
}
