//! The arguments of `rkv backup` and `rkv restore`.

use std::ffi::OsString;
use std::num::NonZeroU16;

use clap::Args;

use super::continuous;
use super::rate_limiter::parse_rate;

/// The arguments of `rkv backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// Backup directory or s3://BUCKET/PREFIX: empty, new, or containing an earlier backup
    #[arg(required_unless_present = "continuous")]
    pub(super) dir: Option<OsString>,
    /// Control the continuous backup to the nodes' backup.url
    #[arg(long, value_name = "ACTION", ignore_case = true, conflicts_with_all = ["dir", "keyspace", "rate", "no_snapshot", "replace", "check"])]
    pub(super) continuous: Option<continuous::Action>,
    /// Back up only this keyspace [default: all]
    #[arg(long, value_name = "K")]
    pub(super) keyspace: Option<String>,
    /// Maximum bytes per second, such as 500K or 20M
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    pub(super) rate: Option<u64>,
    /// Read the keys of Raft keyspaces separately: resumable, but not one point in time
    #[arg(long)]
    pub(super) no_snapshot: bool,
    /// Take a full backup even if DIR has that of another cluster, or of a later state
    #[arg(long)]
    pub(super) replace: bool,
    /// Only verify the checksums of an existing backup, without contacting a node
    #[arg(long, conflicts_with_all = ["rate", "no_snapshot", "replace"])]
    pub(super) check: bool,
    /// Verify only this generation [default: all]
    #[arg(long, value_name = "N", requires = "check", conflicts_with_all = ["continuous", "rate", "no_snapshot", "replace", "keep", "prune"])]
    pub(super) generation: Option<u64>,
    /// Number of generations that DIR keeps from now on [default: as before, initially 7]
    #[arg(long, value_name = "N", conflicts_with_all = ["continuous", "check"])]
    pub(super) keep: Option<NonZeroU16>,
    /// Only delete the generations beyond --keep, without contacting a node
    #[arg(long, requires = "keep", conflicts_with_all = ["continuous", "keyspace", "rate", "no_snapshot", "replace", "check"])]
    pub(super) prune: bool,
}

impl BackupArgs {
    pub(super) fn includes(&self, keyspace: &str) -> bool {
        self.keyspace.as_ref().is_none_or(|it| it == keyspace)
    }
}

/// The arguments of `rkv restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup directory or s3://BUCKET/PREFIX
    #[arg(required_unless_present = "abandon")]
    pub(super) dir: Option<OsString>,
    /// Only list and verify the generations of a snapshot backup, without contacting a node
    #[arg(long, conflicts_with_all = ["generation", "at", "replace", "abandon", "keyspace", "skip", "name", "overwrite", "rate"])]
    pub(super) list: bool,
    /// Generation of a snapshot backup [default: the newest]
    #[arg(long, value_name = "N", conflicts_with_all = ["at", "abandon"])]
    pub(super) generation: Option<u64>,
    /// Time in a continuous backup, such as 2026-12-27T09:30:00Z or "10m ago" [default: the latest]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(super) at: Option<String>,
    /// Delete the current keys of the keyspaces that a continuous backup restores
    #[arg(long)]
    pub(super) replace: bool,
    /// End the interrupted restore of a continuous backup, deleting its partial data in keyspace K
    #[arg(long, value_name = "K", conflicts_with_all = ["dir", "at", "replace", "keyspace", "name", "overwrite", "rate"])]
    pub(super) abandon: Option<String>,
    /// Restore only this keyspace [default: all]
    #[arg(long, value_name = "K")]
    pub(super) keyspace: Option<String>,
    /// Leave out this keyspace; may be repeated
    #[arg(long, value_name = "K", conflicts_with_all = ["keyspace", "abandon"])]
    pub(super) skip: Vec<String>,
    /// Restore into the keyspace NAME, creating it if necessary
    #[arg(long = "as", value_name = "NAME")]
    pub(super) name: Option<String>,
    /// Allow restoring into non-empty keyspaces: keys in the backup are replaced, others are kept
    #[arg(long)]
    pub(super) overwrite: bool,
    /// Succeed even if keys are evicted, or if other nodes may acknowledge writes that are then lost
    #[arg(long)]
    pub(super) accept_data_loss: bool,
    /// Maximum bytes per second, such as 500K or 20M
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    pub(super) rate: Option<u64>,
}
