//! Gives the cluster of a restore the Redis databases of the backup's cluster, so that applications
//! find their keys under the same numbers.

use rkv_ring::DatabaseMapping;
use rkv_ring::databases::REDIS_0_NAME;

use crate::api::{Node, databases};
use crate::failure::{Failure, Kind};
use crate::output::Output;

/// The keyspaces that a restore selects.
#[derive(Debug, Clone, Copy)]
pub(super) struct Selection<'a> {
    /// `--keyspace`
    pub(super) only: Option<&'a str>,
    /// `--skip`
    pub(super) skipped: &'a [String],
    /// Whether `--as` is given.
    pub(super) is_renamed: bool,
}

impl Selection<'_> {
    fn restores_in_place(self, keyspace: &str) -> bool {
        !self.is_renamed
            && self.only.is_none_or(|only| only == keyspace)
            && self.skipped.iter().all(|skipped| skipped != keyspace)
    }
}

/// What a backup shows of its cluster's databases.
#[derive(Debug, Clone, Copy)]
pub(super) struct Source {
    /// The mapping of its ring, which nodes in standalone mode have not used.
    pub(super) mapping: DatabaseMapping,
    /// Whether it has the keyspace `redis-0` and no keys in `default`, as in standalone mode.
    pub(super) uses_only_redis_0: bool,
}

/// Returns the mapping that a restore into another cluster needs. `None` if it does not bring back
/// database 0.
fn required(source: Source, selection: Selection<'_>) -> Option<DatabaseMapping> {
    let mapping = match source.uses_only_redis_0 {
        true => DatabaseMapping::RaftFirst,
        false => source.mapping,
    };
    Some(mapping).filter(|mapping| selection.restores_in_place(mapping.first()))
}

/// Changes the databases of the node's cluster, which is not the backup's, if the restore needs that.
/// Call it before the first write. Fails if the change would hide keys.
pub(super) fn adopt(
    output: Output,
    node: &Node,
    source: Source,
    selection: Selection<'_>,
) -> Result<(), Failure> {
    let Some(mapping) = required(source, selection) else {
        return Ok(());
    };
    let Some(target) = databases::fetch_if_listed(node)? else {
        return Ok(());
    };
    let wanted = mapping.first();
    let current = databases::keyspace_of(&target, 0).map_err(Failure::internal)?;
    if current == wanted {
        return Ok(());
    }
    let Some(previous) = DatabaseMapping::with_first(current).filter(|_| target.follows_cluster)
    else {
        // Only this mapping shows which keyspace the applications have used.
        if wanted == REDIS_0_NAME {
            output.warn(&format!(
                "the backup's cluster has {wanted} as database 0, but this node is configured with \
                 {current}: see redis.databases and redis.mode"
            ));
        }
        return Ok(());
    };
    if databases::has_keys(node, current)? {
        return Err(would_hide_keys(current, wanted));
    }
    databases::set_mapping(node, mapping)?;
    // A client may have written between the check and the change.
    if databases::has_keys(node, current)? {
        databases::set_mapping(node, previous)?;
        return Err(would_hide_keys(current, wanted));
    }
    output.inform(&format!(
        "database 0 is now the keyspace {wanted}, as in the backup's cluster"
    ));
    Ok(())
}

fn would_hide_keys(current: &str, wanted: &str) -> Failure {
    let text = format!(
        "database 0 is the keyspace {wanted} in the backup, but {current} in this cluster, and \
         that has keys. Restore into an empty cluster. To keep this cluster's databases instead, \
         add `--skip {wanted}`, and then restore `--keyspace {wanted} --as {wanted}`"
    );
    Failure::new(Kind::Refused, "has_keys", text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapping_is_adopted_only_together_with_database_0() {
        let source = Source {
            mapping: DatabaseMapping::QuorumFirst,
            uses_only_redis_0: false,
        };
        let skipped = ["default".to_owned()];
        for (only, skipped, is_renamed, is_adopted) in [
            (None, &[][..], false, true),
            (Some("default"), &[], false, true),
            (Some("default"), &[], true, false),
            (Some("strong"), &[], false, false),
            (None, &skipped, false, false),
        ] {
            let selection = Selection {
                only,
                skipped,
                is_renamed,
            };
            let expected = is_adopted.then_some(source.mapping);
            assert_eq!(required(source, selection), expected, "{selection:?}");
        }
    }

    #[test]
    fn backup_of_a_standalone_cluster_keeps_redis_0() {
        let source = Source {
            mapping: DatabaseMapping::QuorumFirst,
            uses_only_redis_0: true,
        };
        let all = Selection {
            only: None,
            skipped: &[],
            is_renamed: false,
        };
        assert_eq!(required(source, all), Some(DatabaseMapping::RaftFirst));
    }
}
