//! The function libraries of the cluster.
//!
//! They are stored in one hash of the Raft keyspace `redis-functions`, together with a version
//! that every change replaces. Each node caches them. Before it uses its cache, it reads the version
//! from that keyspace's leader, so a change is visible on all nodes as soon as it has committed.
//!
//! - `catalog`: the cached libraries, and the rules for changing them.
//! - `store`: reads and writes the hash.
//! - `loader`: runs the top-level code of new libraries.
//! - `import_guard`: rejects the changes of clients during a live migration.

mod catalog;
mod import_guard;
mod loader;
mod store;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use rkv_scripts::Library;
use tokio::sync::Mutex;

use self::loader::Loader;
use self::store::Store;
use crate::cluster::ClusterAccess;

pub(crate) use self::catalog::{Catalog, Update};

/// The number of times that a change is attempted while other nodes keep changing the libraries.
const MAX_ATTEMPTS: usize = 100;
/// The maximum stored size of all libraries. A node reads them with one request.
pub(crate) const MAX_BYTES: usize = 32 << 20;

const NOT_UPGRADED: &str =
    "ERR functions require all members to support them: upgrade them and run `rkv cluster upgrade`";

/// A node's view of the libraries.
pub(crate) struct Functions {
    cluster: Arc<ClusterAccess>,
    catalog: RwLock<Catalog>,
    /// Held from a read of the store until `catalog` reflects it, so that the catalog never goes
    /// back to an older version.
    updating: Mutex<()>,
    loader: Loader,
}

/// Returns whether a command is FCALL or FCALL_RO.
pub(crate) fn is_call(args: &[Bytes]) -> bool {
    let is = |name: &[u8]| args[0].eq_ignore_ascii_case(name);
    args.len() > 2 && (is(b"fcall") || is(b"fcall_ro"))
}

/// Attaches its library to a call of a function. A call of an unknown function is left for the
/// keyspace to reject, so that its error takes its place in a transaction.
pub(crate) fn resolve(catalog: &Catalog, args: &mut Vec<Bytes>) {
    if let Some((library, function)) = catalog.function(&args[1]) {
        rkv_groups::resolve_function(args, &library.source, &function.name, function.flags);
    }
}

impl Functions {
    pub(crate) fn new(cluster: Arc<ClusterAccess>) -> Functions {
        Functions {
            cluster,
            catalog: RwLock::default(),
            updating: Mutex::default(),
            loader: Loader::default(),
        }
    }

    /// Calls `read` with the cached libraries, which may be outdated.
    pub(crate) fn cached<T>(&self, read: impl FnOnce(&Catalog) -> T) -> T {
        read(&self.catalog.read())
    }

    /// Runs the top-level code of a library. Fails with the text of the error reply.
    pub(crate) async fn describe(&self, source: Bytes) -> Result<Library, String> {
        self.loader.describe(source).await
    }

    fn replace(&self, catalog: Catalog) {
        // The old catalog is dropped after the lock is released.
        let _old = std::mem::replace(&mut *self.catalog.write(), catalog);
    }

    /// Calls `read` with libraries that reflect every change acknowledged before this call. Fails
    /// with the text of the error reply.
    pub(crate) async fn read<T>(&self, read: impl FnOnce(&Catalog) -> T) -> Result<T, String> {
        if self.cluster.supports_functions() {
            let store = Store::open(&self.cluster).await?;
            let version = store.version().await?;
            if !self.cached(|it| it.has_version(&version)) {
                let _updating = self.updating.lock().await;
                // Another request may have fetched this version meanwhile.
                if !self.cached(|it| it.has_version(&version)) {
                    self.replace(store.fetch().await?);
                }
            }
        }
        Ok(self.cached(read))
    }

    /// Returns the maximum stored size of one library and of all.
    fn library_limits(&self) -> (usize, usize) {
        let bounds = self.cluster.node_core.bounds();
        (bounds.value_bytes, MAX_BYTES.min(bounds.request_bytes / 2))
    }

    /// Fails with the text of the error reply if `update` cannot be applied to `catalog`.
    pub(crate) fn check_update(&self, catalog: &Catalog, update: &Update) -> Result<(), String> {
        catalog.plan(update, self.library_limits()).map(drop)
    }

    /// Fails with the text of the error reply during a live migration, which would undo a change.
    pub(crate) async fn check_not_importing(&self) -> Result<(), String> {
        match self.cluster.supports_functions() {
            true => import_guard::check(&self.cluster).await,
            false => Ok(()),
        }
    }

    /// Like [`Functions::update`], but fails during a live migration.
    pub(crate) async fn update_for_client(&self, update: &Update) -> Result<(), String> {
        self.check_not_importing().await?;
        self.update(update).await
    }

    /// Changes the libraries atomically. Fails with the text of the error reply.
    pub(crate) async fn update(&self, update: &Update) -> Result<(), String> {
        let limits = self.library_limits();
        if !self.cluster.supports_functions() {
            return match Catalog::default().plan(update, limits)?.is_empty() {
                true => Ok(()),
                false => Err(NOT_UPGRADED.to_owned()),
            };
        }
        let store = Store::open(&self.cluster).await?;
        let _updating = self.updating.lock().await;
        for _ in 0..MAX_ATTEMPTS {
            let (watch, version) = store.watch().await?;
            if !self.cached(|it| it.has_version(&version)) {
                self.replace(store.fetch().await?);
            }
            let change = self.cached(|it| it.plan(update, limits))?;
            if change.is_empty() {
                return Ok(());
            }
            if let Some(token) = store.commit(watch, &change).await? {
                self.catalog.write().apply(change, token);
                return Ok(());
            }
        }
        Err("TRYAGAIN other clients keep changing the libraries; nothing was applied".to_owned())
    }
}
