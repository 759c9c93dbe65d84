//! Stores the loaded scripts in the hash `scripts`, with their digests as the fields.
//!
//! The field `:bytes` holds their total size.

use bytes::Bytes;
use rkv_resp::acl::FUNCTIONS_KEYSPACE;
use rkv_resp::{Reply, integer};

use super::OVER_LIMIT;
use crate::cluster::ClusterAccess;
use crate::cluster::internal_store::InternalStore;
use crate::scripting::cache::{ENTRY_BYTES, MAX_BYTES};

const KEY: Bytes = Bytes::from_static(b"scripts");
const TOTAL: Bytes = Bytes::from_static(b":bytes");
/// The number of times that an addition is attempted while other nodes keep adding scripts.
const MAX_ATTEMPTS: usize = 100;

/// The stored scripts. All methods fail with the text of the error reply.
pub(super) struct Store<'a>(InternalStore<'a>);

impl<'a> Store<'a> {
    /// Creates the keyspace unless it exists.
    pub(super) async fn create(cluster: &'a ClusterAccess) -> Result<Store<'a>, String> {
        let store = InternalStore::new(cluster, FUNCTIONS_KEYSPACE)?;
        store.create().await?;
        Ok(Store(store))
    }

    /// Returns `None` if the keyspace does not exist.
    pub(super) fn existing(cluster: &'a ClusterAccess) -> Result<Option<Store<'a>>, String> {
        Ok(InternalStore::existing(cluster, FUNCTIONS_KEYSPACE)?.map(Store))
    }

    pub(super) async fn contains(&self, digest: &Bytes) -> Result<bool, String> {
        let command = vec!["hexists".into(), KEY, digest.clone()];
        match self.0.run(vec![command]).await?[..] {
            [Reply::Integer(count)] => Ok(count > 0),
            _ => Err(self.0.corrupt()),
        }
    }

    /// Returns the sources of those scripts that exist.
    pub(super) async fn fetch(&self, digests: Vec<Bytes>) -> Result<Vec<Bytes>, String> {
        let command = [vec!["hmget".into(), KEY], digests].concat();
        let [Reply::Array(values)] = &self.0.run(vec![command]).await?[..] else {
            return Err(self.0.corrupt());
        };
        let source = |value: &Reply| match value {
            Reply::Bulk(source) => Some(source.clone()),
            _ => None,
        };
        Ok(values.iter().filter_map(source).collect())
    }

    /// Adds a script unless it exists. Fails if the scripts would exceed their limit.
    pub(super) async fn add(&self, digest: &Bytes, source: &Bytes) -> Result<(), String> {
        for _ in 0..MAX_ATTEMPTS {
            let commands = vec![
                vec!["watch".into(), KEY],
                vec!["hexists".into(), KEY, digest.clone()],
                vec!["hget".into(), KEY, TOTAL],
            ];
            let (watch, total) = match &self.0.run(commands).await?[..] {
                [_, Reply::Integer(1), _] => return Ok(()),
                [Reply::Bulk(watch), _, Reply::Null] => (watch.clone(), Some(0)),
                [Reply::Bulk(watch), _, Reply::Bulk(total)] => {
                    (watch.clone(), integer::parse(total))
                }
                _ => return Err(self.0.corrupt()),
            };
            let total = total.and_then(|it| usize::try_from(it).ok());
            let total = total.ok_or_else(|| self.0.corrupt())? + source.len() + ENTRY_BYTES;
            if total > MAX_BYTES {
                return Err(OVER_LIMIT.to_owned());
            }
            let fields = [
                digest.clone(),
                source.clone(),
                TOTAL,
                total.to_string().into(),
            ];
            let write = [&["hset".into(), KEY], &fields[..]].concat();
            if self.0.run_unless_changed((KEY, watch), vec![write]).await? {
                return Ok(());
            }
        }
        Err("TRYAGAIN other clients keep loading scripts; nothing was applied".to_owned())
    }

    /// Removes all scripts.
    pub(super) async fn clear(&self) -> Result<(), String> {
        self.0.run(vec![vec!["del".into(), KEY]]).await.map(drop)
    }
}
