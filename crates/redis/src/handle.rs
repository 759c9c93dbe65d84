//! Access to a front end from outside its connections, for imports, exports and reloads.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_wire::listener_logins::ListenerLogins;
use rkv_wire::secret_usage::SecretNames;
use tokio::sync::mpsc;

use crate::RedisConfig;
use crate::acl::users::UserChanges;
use crate::replication::rdb_transfer::{RdbContents, RdbExport, RdbExporter};
use crate::scripting::functions::{Catalog, Update};
use crate::server::Server;

/// A handle to the front end that is started with the [`RedisConfig`](crate::RedisConfig) which
/// contains it. It does not keep that front end alive.
#[derive(Clone, Default)]
pub struct RedisHandle {
    server: Arc<OnceLock<Weak<Server>>>,
    rdb_exporter: Arc<OnceLock<RdbExporter>>,
    /// A configuration that has arrived before the front end started.
    pending_config: Arc<Mutex<Option<RedisConfig>>>,
}

impl fmt::Debug for RedisHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisHandle").finish_non_exhaustive()
    }
}

/// The databases and function libraries of a running front end. Fallible methods fail with the
/// text of the error reply that FUNCTION would send.
pub struct RedisData(pub(crate) Arc<Server>);

/// The relation of a valid library to those that are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LibraryState {
    /// No library has its name.
    New,
    /// It is stored with the same source.
    Stored,
    /// Another source is stored under its name.
    Different,
}

impl RedisHandle {
    pub(crate) fn attach(&self, server: &Arc<Server>) {
        let mut pending_config = self.pending_config.lock();
        self.server.get_or_init(|| Arc::downgrade(server));
        if let Some(config) = pending_config.take() {
            server.reconfigure(&config);
        }
    }

    /// Applies the users, their passwords and the connection limit of `config`, and ignores the
    /// rest. The keyspace of the user `default` must not change. Returns the effect on the users.
    pub fn reconfigure(&self, config: RedisConfig) -> UserChanges {
        let mut pending_config = self.pending_config.lock();
        match self.data() {
            Some(RedisData(server)) => server.reconfigure(&config),
            None => {
                *pending_config = Some(config);
                UserChanges::default()
            }
        }
    }

    /// Returns `None` before the front end starts, and after it stops.
    pub fn data(&self) -> Option<RedisData> {
        self.server.get()?.upgrade().map(RedisData)
    }

    /// Registers the function that writes RDB files for SYNC. Only the first call has an effect.
    ///
    /// Its future sends the file in chunks, and may be dropped at any time. It succeeds only if the
    /// file is complete, and otherwise fails with the text of an error reply.
    pub fn set_rdb_exporter(
        &self,
        export: impl Fn(RdbContents, mpsc::Sender<Bytes>) -> RdbExport + Send + Sync + 'static,
    ) {
        self.rdb_exporter
            .get_or_init(|| RdbExporter(Box::new(export)));
    }

    pub(crate) fn rdb_exporter(&self) -> Option<&RdbExporter> {
        self.rdb_exporter.get()
    }
}

impl RedisData {
    /// Returns the keyspace of each database.
    pub fn databases(&self) -> &[String] {
        self.0.cluster.databases()
    }

    /// Returns whether the databases are those of the ring, because the node configures none.
    pub fn follows_cluster_databases(&self) -> bool {
        self.0.cluster.database_mapping().is_some()
    }

    /// Returns the logins of the Redis and Sentinel listeners.
    #[doc(hidden)]
    pub fn logins(&self) -> &ListenerLogins {
        &self.0.logins
    }

    /// Returns the names of the passwords in force.
    #[doc(hidden)]
    pub fn password_names(&self) -> SecretNames {
        self.0.users.password_names()
    }

    /// Returns whether `redis.mode` is `standalone`.
    pub fn is_standalone(&self) -> bool {
        self.0.config.is_standalone
    }

    /// Returns the users of the configuration that ACL commands have changed or deleted.
    #[doc(hidden)]
    pub fn overridden_users(&self) -> Vec<String> {
        self.0.users.overridden_names()
    }

    /// Returns whether the cluster can have functions.
    pub fn supports_functions(&self) -> bool {
        self.0.cluster.supports_functions()
    }

    /// Calls `read` with the current libraries, without creating their keyspace.
    async fn read<T>(&self, read: impl FnOnce(&Catalog) -> T) -> Result<T, String> {
        match self.0.cluster.strong(rkv_resp::acl::FUNCTIONS_KEYSPACE) {
            Some(_) => self.0.functions.read(read).await,
            None => Ok(read(&Catalog::default())),
        }
    }

    /// Returns the source of each library, ordered by name.
    pub async fn libraries(&self) -> Result<Vec<Bytes>, String> {
        let sources = |all: &Catalog| all.libraries().map(|it| it.source.clone()).collect();
        self.read(sources).await
    }

    /// Fails if [`RedisData::load_library`] would. Returns the library's name and state.
    pub async fn check_library(&self, source: Bytes) -> Result<(String, LibraryState), String> {
        let library = Arc::new(self.0.functions.describe(source).await?);
        let check = |all: &Catalog| {
            let state = match all.libraries().find(|it| it.name == library.name) {
                None => LibraryState::New,
                Some(stored) if stored.source == library.source => LibraryState::Stored,
                Some(_) => LibraryState::Different,
            };
            let (name, library, replace) = (library.name.clone(), library.clone(), true);
            self.0
                .functions
                .check_update(all, &Update::Load { library, replace })?;
            Ok((name, state))
        };
        self.read(check).await?
    }

    /// Fails during a live migration, whose importer would undo a change of the libraries.
    #[doc(hidden)]
    pub async fn check_not_importing(&self) -> Result<(), String> {
        self.0.functions.check_not_importing().await
    }

    /// Deletes the library with this name if it exists, or all libraries.
    pub async fn delete_libraries(&self, name: Option<String>) -> Result<(), String> {
        let is_named = |library: &String| name.as_ref().is_none_or(|name| name == library);
        if !self
            .read(|all| all.libraries().any(|it| is_named(&it.name)))
            .await?
        {
            return Ok(());
        }
        let update = name.map_or(Update::ReplaceAll(Vec::new()), |it| {
            Update::Delete(it.into())
        });
        self.0.functions.update(&update).await
    }

    /// Stores a library. With `replace`, it may replace one of the same name.
    pub async fn load_library(&self, source: Bytes, replace: bool) -> Result<(), String> {
        let library = Arc::new(self.0.functions.describe(source).await?);
        let update = Update::Load { library, replace };
        self.0.functions.update(&update).await
    }
}
