//! The routes that export and import whole keyspaces and Redis servers.
//!
//! - `export`, `import`: all keys of a keyspace, read and written through `records`
//! - `live_import`: the replication stream of a Redis server
//! - `backup`: continuous backup, and the steps of its restore
//! - `last_backup`: the results of snapshot backups, for the metrics
//! - `staging`: the keyspace that a restore fills before it replaces another
//! - `databases`: the keyspaces of the Redis databases, and the function libraries
//! - `library_guard`: protects those libraries during a live migration
//! - `rdb_export`: a snapshot of the Redis databases as an RDB file, for the Redis listener

pub(crate) mod backup;
pub(crate) mod databases;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod last_backup;
mod library_guard;
pub(crate) mod live_import;
pub(crate) mod rdb_export;
pub(crate) mod staging;
