//! The scripts from SCRIPT LOAD, which are stored beside the function libraries.
//!
//! EVALSHA uses the node's cache without any check, because a digest always denotes the same
//! script. Only a miss consults the caches of the other nodes, and then the stored scripts.

mod store;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::redis::RedisMessage;
use rkv_scripts::sha1_hex;
use tokio::sync::oneshot;

use self::store::Store;
use crate::cluster::peers::Done;
use crate::server::Server;

/// The length of a digest in hexadecimal digits.
const DIGEST_BYTES: usize = 40;

const OVER_LIMIT: &str = "OOM the scripts from SCRIPT LOAD would exceed 64 MiB; remove them with \
                          SCRIPT FLUSH, or use EVAL";

/// A node's state for changing the stored scripts.
#[derive(Default)]
pub(crate) struct LoadedScripts {
    /// Held while a script is added, so that only additions by other nodes cause retries.
    adding: tokio::sync::Mutex<()>,
}

/// All methods fail with the text of the error reply.
impl Server {
    /// Stores a script if the cluster supports that, and caches it on all live nodes. Returns its
    /// digest.
    pub(crate) async fn load_script(&self, source: Bytes) -> Result<String, String> {
        let digest = sha1_hex(&source);
        if self.stores_server_state() {
            let (store, field) = (Store::create(self).await?, Bytes::from(digest.clone()));
            if !store.contains(&field).await? {
                let _adding = self.loaded_scripts.adding.lock().await;
                store.add(&field, &source).await?;
            }
            self.scripts.keep(&source);
        } else {
            self.scripts.load(&source).ok_or(OVER_LIMIT)?;
        }
        self.cache_on_peers(&[source]).await;
        Ok(digest)
    }

    /// Removes all stored scripts, and empties the caches of all live nodes.
    pub(crate) async fn flush_scripts(&self) -> Result<(), String> {
        if let Some(store) = Store::existing(self)? {
            store.clear().await?;
        }
        self.scripts.flush();
        if let Some(peers) = &self.peers {
            peers.broadcast(&RedisMessage::FlushScripts, &[]);
        }
        // A peer handles messages in order, so its reply to an empty request confirms the flush.
        self.cache_on_peers(&[]).await;
        Ok(())
    }

    async fn cache_on_peers(&self, sources: &[Bytes]) {
        let (done, replies) = await_peers();
        self.query_peers(|number| RedisMessage::KeepScript { number }, sources, done);
        let _ = replies.await;
    }

    /// Adds the scripts with these lowercase digests to the cache, if they exist, then calls
    /// `then`. An error means that the scripts which are still missing may exist.
    pub(crate) fn find_scripts(
        self: &Arc<Self>,
        digests: &[Bytes],
        then: impl FnOnce(Result<(), String>) + Send + 'static,
    ) {
        let missing = self.uncached_scripts(digests);
        if missing.is_empty() {
            return then(Ok(()));
        }
        let server = self.clone();
        self.runtime
            .spawn(async move { then(server.fetch_scripts(&missing).await) });
    }

    async fn fetch_scripts(&self, digests: &[Bytes]) -> Result<(), String> {
        if let Some(peers) = &self.peers {
            let (done, replies) = await_peers();
            peers.find_scripts(digests, done);
            for source in replies.await.unwrap_or_default() {
                self.scripts.note(&source);
            }
        }
        let missing = self.uncached_scripts(digests);
        if !missing.is_empty()
            && let Some(store) = Store::existing(self)?
        {
            for source in store.fetch(missing).await? {
                self.scripts.keep(&source);
            }
        }
        Ok(())
    }

    /// Returns the distinct digests that could denote a script, but not one in the cache.
    fn uncached_scripts(&self, digests: &[Bytes]) -> Vec<Bytes> {
        let is_missing = |it: &&Bytes| it.len() == DIGEST_BYTES && self.scripts.find(it).is_none();
        let distinct = BTreeSet::from_iter(digests.iter().filter(is_missing));
        distinct.into_iter().cloned().collect()
    }
}

/// Returns the callback for a request to the peers, and a receiver for the strings they return.
fn await_peers() -> (Done, oneshot::Receiver<Vec<Bytes>>) {
    let (sender, replies) = oneshot::channel();
    (Box::new(move |_, texts| drop(sender.send(texts))), replies)
}
