//! Finds the quorum keyspaces that lose keys in a forced removal, because they use only the first
//! owners of each partition.

use std::collections::BTreeSet;

use rkv_ring::{Change, NodeName, Ring};

/// Returns a warning for each keyspace of which `changes` remove all n owners of some partition.
/// The plan already warns of partitions that lose all their replicas.
pub(super) fn losses(ring: &Ring, changes: &[Change]) -> Vec<String> {
    let lost: BTreeSet<&NodeName> = changes.iter().filter_map(Change::lost).collect();
    let keyspaces = ring.keyspaces.all().map(|(_, keyspace)| keyspace);
    let losses = keyspaces.filter_map(|keyspace| {
        let n = keyspace.properties.n.filter(|n| *n < ring.replicas)?;
        let affected = ring.rows.iter().filter(|owners| {
            let mut first_owners = owners.iter().take(n.into());
            first_owners.all(|owner| lost.contains(owner))
        });
        let count = affected.count();
        (count > 0 && keyspace.rule.is_eventual()).then(|| {
            format!(
                "keyspace {} has n={n}, and loses all owners of {count} of {} partitions: their \
                 keys are lost, except those that anti-entropy has copied to other nodes",
                keyspace.name,
                ring.rows.len()
            )
        })
    });
    losses.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::fixture::*;

    #[test]
    fn forced_removal_names_the_keyspaces_that_lose_all_owners() {
        let mut ring = cluster(4);
        for (number, name, n) in [(1, "single", 1), (2, "double", 2)] {
            let keyspace = ring.keyspaces.0.entry(number).or_default();
            keyspace.name = name.to_owned();
            keyspace.properties.n = Some(n);
        }
        let node = identity(2).name;
        let warnings = losses(&ring, &[Change::Remove { node: node.clone() }]);
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with("keyspace single has n=1"));
        assert!(losses(&ring, &[Change::Leave { node }]).is_empty());
    }
}
