//! Warns of configuration values that are not in effect, or that differ between members.

use rkv_server::settings::drift::{disagreements, ignored_values};

use super::ClusterReport;

/// Returns the warnings about the members that have reported.
pub(crate) fn warnings(cluster: &ClusterReport) -> Vec<String> {
    let ring = cluster.view.ring();
    let members = cluster.reports.iter();
    let members: Vec<_> = members.map(|(node, it)| (node, &it.settings)).collect();
    let ignored = members.iter().flat_map(|(node, values)| {
        let warnings = ignored_values(ring, node, values).into_iter();
        warnings.map(move |warning| format!("{node}: {warning}"))
    });
    ignored.chain(disagreements(ring, &members)).collect()
}

#[cfg(test)]
mod tests {
    use rkv_ring::PartitionCount;
    use rkv_ring::plan::{commit, stage_resize};

    use super::*;
    use crate::report::fixture::*;

    #[test]
    fn warning_after_a_resize_does_not_propose_to_undo_it() {
        for count in [8, 64] {
            let staged = stage_resize(&cluster(3), PartitionCount::new(count).unwrap());
            let ring = commit(&staged.unwrap(), None, 0).unwrap();
            let report = with_report(healthy_report(ring, &[]), "node1", |report| {
                report
                    .settings
                    .insert("ring.partitions".into(), "16".into());
            });
            let warning = warnings(&report).concat();
            assert!(
                warning.ends_with(&format!("configure {count}")),
                "{warning}"
            );
        }
    }
}
