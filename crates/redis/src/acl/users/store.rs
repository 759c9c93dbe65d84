//! Stores the records of the users in the string `users` of their keyspace.

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_ring::keyspace::USERS_NAME;

use super::record::{Records, VERSION_BYTES};
use crate::cluster::ClusterAccess;
use crate::cluster::internal_store::{InternalStore, random_version};

const KEY: Bytes = Bytes::from_static(b"users");

/// The keyspace of the users. All methods fail with the text of the error reply.
pub(super) struct Store<'a> {
    store: InternalStore<'a>,
    /// The maximum size of the string.
    max_bytes: usize,
}

impl<'a> Store<'a> {
    pub(super) fn new(cluster: &'a ClusterAccess) -> Result<Store<'a>, String> {
        let bounds = cluster.node_core.bounds();
        Ok(Store {
            store: InternalStore::new(cluster, USERS_NAME)?,
            max_bytes: bounds.value_bytes.min(bounds.request_bytes / 2),
        })
    }

    /// Creates the keyspace unless it exists.
    pub(super) async fn create(&self) -> Result<(), String> {
        self.store.create().await
    }

    /// Returns the current version, which is empty if nothing is stored.
    pub(super) async fn version(&self) -> Result<Bytes, String> {
        let last = (VERSION_BYTES - 1).to_string();
        let command = vec!["getrange".into(), KEY, "0".into(), last.into()];
        match &self.store.run(vec![command]).await?[..] {
            [Reply::Bulk(version)] => Ok(version.clone()),
            _ => Err(self.store.corrupt()),
        }
    }

    /// Reads all records.
    pub(super) async fn fetch(&self) -> Result<Records, String> {
        self.decode(&self.store.run(vec![vec!["get".into(), KEY]]).await?)
    }

    /// Returns a token for [`Store::commit`], and all records.
    pub(super) async fn watch(&self) -> Result<(Bytes, Records), String> {
        let commands = vec![vec!["watch".into(), KEY], vec!["get".into(), KEY]];
        match &self.store.run(commands).await?[..] {
            [Reply::Bulk(watch), rest @ ..] => Ok((watch.clone(), self.decode(rest)?)),
            _ => Err(self.store.corrupt()),
        }
    }

    /// Stores `records` under a new version. Returns `false` if nothing was stored, because they
    /// may have changed since [`Store::watch`].
    pub(super) async fn commit(&self, watch: Bytes, records: &mut Records) -> Result<bool, String> {
        let value = records.encode(random_version()?);
        if value.len() > self.max_bytes {
            return Err(format!(
                "ERR the stored users would exceed {} bytes; raise limits.value_bytes",
                self.max_bytes
            ));
        }
        let commands = vec![vec!["set".into(), KEY, value]];
        self.store.run_unless_changed((KEY, watch), commands).await
    }

    fn decode(&self, replies: &[Reply]) -> Result<Records, String> {
        let records = match replies {
            [Reply::Null] => Some(Records::default()),
            [Reply::Bulk(value)] => Records::decode(value.clone()),
            _ => None,
        };
        records.ok_or_else(|| self.store.corrupt())
    }
}
