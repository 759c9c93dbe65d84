//! Names the keyspace and the slots of a Raft group in log lines.
//!
//! Most code that logs about a group has only its ID, so the names are kept for the whole process,
//! like the log itself. They affect nothing else. A name outlives its group, because the removal of
//! the replica is logged too.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rkv_raft::GroupId;
use rkv_ring::ClusterId;

use crate::event::ListedGroup;

/// The keyspace and the half-open slot range of each group, by cluster and group number.
type Names = BTreeMap<(ClusterId, u64), (String, (u16, u16))>;

static NAMES: Mutex<Names> = Mutex::new(BTreeMap::new());

fn names() -> MutexGuard<'static, Names> {
    NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records the names of the groups that the ring lists.
pub(crate) fn record(groups: &[ListedGroup]) {
    let entries = groups.iter().map(|listed| {
        let key = (listed.group.cluster, listed.group.number);
        (key, (listed.keyspace.clone(), listed.slots))
    });
    names().extend(entries);
}

/// Returns the keyspace of a group, or the keyspace's number if no ring has listed the group yet.
pub(crate) fn keyspace(group: GroupId) -> String {
    match names().get(&(group.cluster, group.number)) {
        Some((keyspace, _)) => keyspace.clone(),
        None => format!("#{}", group.number >> 32),
    }
}

/// Returns the first and last slot of a group, as `rkv keyspace show` lists its shard.
pub(crate) fn slots(group: GroupId) -> String {
    match names().get(&(group.cluster, group.number)) {
        Some((_, (first, end))) => format!("{first}-{}", end.saturating_sub(1)),
        None => "unknown".to_owned(),
    }
}

/// Logs an event about a group, like the `tracing` macro of that level, and adds the fields
/// `keyspace` and `slots`.
macro_rules! log_shard {
    ($level:ident, target: $target:expr, $group:expr, $($rest:tt)+) => {
        tracing::$level!(
            target: $target,
            keyspace = %$crate::log_names::keyspace($group),
            slots = %$crate::log_names::slots($group),
            $($rest)+
        )
    };
    ($level:ident, $group:expr, $($rest:tt)+) => {
        $crate::log_names::log_shard!($level, target: module_path!(), $group, $($rest)+)
    };
}

pub(crate) use log_shard;
