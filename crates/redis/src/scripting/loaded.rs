//! The scripts from SCRIPT LOAD, which are stored beside the function libraries.
//!
//! EVALSHA uses the node's cache without any check, because a digest always denotes the same
//! script. Only a miss consults the caches of the other nodes, and then the stored scripts.
//!
//! The stored scripts of a standby are its primary's, so its clients change only the caches.

mod store;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::redis::RedisMessage;
use rkv_scripts::sha1_hex;
use rkv_server::task;
use tokio::sync::oneshot;

use self::store::Store;
use super::cache::ScriptCache;
use crate::cluster::ClusterAccess;
use crate::cluster::peers::Done;

/// The length of a digest in hexadecimal digits.
const DIGEST_BYTES: usize = 40;

const OVER_LIMIT: &str = "OOM the scripts from SCRIPT LOAD would exceed 64 MiB; remove them with \
                          SCRIPT FLUSH, or use EVAL";

/// A node's access to the stored scripts.
pub(crate) struct LoadedScripts {
    cluster: Arc<ClusterAccess>,
    cache: Arc<ScriptCache>,
    /// Held while a script is added, so that only additions by other nodes cause retries.
    adding: tokio::sync::Mutex<()>,
}

/// All methods fail with the text of the error reply.
impl LoadedScripts {
    pub(crate) fn new(cluster: Arc<ClusterAccess>, cache: Arc<ScriptCache>) -> LoadedScripts {
        LoadedScripts {
            cluster,
            cache,
            adding: Default::default(),
        }
    }

    /// Stores a script if the cluster supports that, and caches it on all live nodes. Returns its
    /// digest.
    pub(crate) async fn load(&self, source: Bytes) -> Result<String, String> {
        let digest = sha1_hex(&source);
        if self.cluster.stores_server_state() && !self.cluster.is_read_only() {
            let (store, field) = (
                Store::create(&self.cluster).await?,
                Bytes::from(digest.clone()),
            );
            if !store.contains(&field).await? {
                let _adding = self.adding.lock().await;
                store.add(&field, &source).await?;
            }
            self.cache.keep(&source);
        } else {
            self.cache.load(&source).ok_or(OVER_LIMIT)?;
        }
        self.cache_on_peers(&[source]).await;
        Ok(digest)
    }

    /// Removes all stored scripts, and empties the caches of all connected nodes.
    pub(crate) async fn flush(&self) -> Result<(), String> {
        if !self.cluster.is_read_only()
            && let Some(store) = Store::existing(&self.cluster)?
        {
            store.clear().await?;
        }
        self.cache.flush();
        if let Some(peers) = &self.cluster.peers {
            peers.broadcast(&RedisMessage::FlushScripts, &[]);
        }
        // A peer handles messages in order, so its reply to an empty request confirms the flush.
        self.cache_on_peers(&[]).await;
        Ok(())
    }

    async fn cache_on_peers(&self, sources: &[Bytes]) {
        let (done, replies) = await_peers();
        self.cluster
            .query_peers(|number| RedisMessage::KeepScript { number }, sources, done);
        let _ = replies.await;
    }

    /// Adds the scripts with these lowercase digests to the cache, if they exist, then calls
    /// `then`. An error means that the scripts which are still missing may exist.
    pub(crate) fn find(
        self: &Arc<Self>,
        digests: &[Bytes],
        then: impl FnOnce(Result<(), String>) + Send + 'static,
    ) {
        let missing = self.uncached(digests);
        if missing.is_empty() {
            return then(Ok(()));
        }
        let scripts = self.clone();
        task::spawn_on(&self.cluster.runtime, async move {
            then(scripts.fetch(&missing).await)
        });
    }

    async fn fetch(&self, digests: &[Bytes]) -> Result<(), String> {
        if let Some(peers) = &self.cluster.peers {
            let (done, replies) = await_peers();
            peers.find_scripts(digests, done);
            for source in replies.await.unwrap_or_default() {
                self.cache.remember(&source);
            }
        }
        let missing = self.uncached(digests);
        if !missing.is_empty()
            && let Some(store) = Store::existing(&self.cluster)?
        {
            for source in store.fetch(missing).await? {
                self.cache.keep(&source);
            }
        }
        Ok(())
    }

    /// Returns the distinct digests that could denote a script, but not one in the cache.
    fn uncached(&self, digests: &[Bytes]) -> Vec<Bytes> {
        let is_missing = |it: &&Bytes| it.len() == DIGEST_BYTES && self.cache.find(it).is_none();
        let distinct = BTreeSet::from_iter(digests.iter().filter(is_missing));
        distinct.into_iter().cloned().collect()
    }
}

/// Returns the callback for a request to the peers, and a receiver for the strings they return.
fn await_peers() -> (Done, oneshot::Receiver<Vec<Bytes>>) {
    let (sender, replies) = oneshot::channel();
    (Box::new(move |_, texts| drop(sender.send(texts))), replies)
}
