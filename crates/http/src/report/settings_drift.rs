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
