//! The reasons for rejecting commands. Each text follows the command name in the error.
//!
//! Each text names a remedy, which must be safe for any reader to follow: it may not break a lock
//! or lose data. Rejected commands have rows because cluster clients such as redis-py do not send a
//! command that COMMAND omits, so their users would never see the remedy.

pub(super) const CONSENSUS: &str =
    "needs all replicas to agree, which requires a Raft keyspace: use SELECT 1";
pub(super) const READ_MODIFY_WRITE: &str =
    "reads and writes in one step, which requires a Raft keyspace: use SELECT 1";
pub(super) const LOSES_COUNTS: &str =
    "would lose counts on this keyspace and requires a Raft keyspace: use SELECT 1";
pub(super) const PARTIAL_WRITE: &str =
    "modifies part of a value, which requires a Raft keyspace: use SELECT 1";
pub(super) const BIT_READS: &str =
    "requires a Raft keyspace: use SELECT 1, or read the value with GET or GETRANGE";
pub(super) const CONDITIONAL_WRITES: &str =
    "serves conditional writes, which require a Raft keyspace: use SELECT 1";
pub(super) const ACROSS_NODES: &str =
    "involves keys that may be on different nodes, which requires a Raft keyspace: use SELECT 1";
pub(super) const ACROSS_KEYSPACES: &str = "is not supported: each database is replicated separately, so keys cannot move between databases atomically";
pub(super) const SERIALIZATION: &str =
    "transfers a whole value atomically, which requires a Raft keyspace: use SELECT 1";
pub(super) const MIGRATE: &str = "is not supported because a transfer to another server cannot be atomic with a replicated delete: use DUMP, RESTORE and DEL; nodes rebalance data automatically";
pub(super) const SCRIPTS: &str = "runs on Raft keyspaces only: use SELECT 1";
pub(super) const LISTS: &str = "operates on lists, which require a Raft keyspace: use SELECT 1";
pub(super) const MULTI_KEY_READ: &str =
    "reads several keys atomically, which requires a Raft keyspace: use SELECT 1";
pub(super) const FIELD_UPDATE: &str =
    "reads and writes a field in one step, which requires a Raft keyspace: use SELECT 1";
pub(super) const FIELD_TTLS: &str =
    "operates on field TTLs, which require a Raft keyspace: use SELECT 1";
pub(super) const SET_UPDATE: &str = "pops, moves, stores or compares members atomically, which requires a Raft keyspace: use SELECT 1";
pub(super) const HYPERLOGLOGS: &str =
    "operates on HyperLogLogs, which require a Raft keyspace: use SELECT 1";
pub(super) const HLL_DEBUG: &str =
    "is an internal Redis test command: use PFCOUNT to read a HyperLogLog";
pub(super) const SORTED_SET_UPDATE: &str =
    "updates or compares sorted sets atomically, which requires a Raft keyspace: use SELECT 1";
pub(super) const GEO: &str =
    "operates on a geospatial index, which requires a Raft keyspace: use SELECT 1";
pub(super) const STREAMS: &str = "operates on streams, which require a Raft keyspace: use SELECT 1";
pub(super) const PERSISTENCE: &str = "is not needed: every write is persisted according to storage.durability before it is acknowledged";
pub(super) const REPLICATION: &str =
    "is not supported because every node accepts writes: change membership with 'rkv cluster'";
pub(super) const SHUTDOWN: &str =
    "is not supported: stop a node with SIGTERM and check it with 'rkv status'";
