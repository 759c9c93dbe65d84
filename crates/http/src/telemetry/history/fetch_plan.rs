//! Decides whose history a node copies next, and from which peer.

use rkv_ring::NodeName;

use super::archive::MAX_NODES;

/// Maximum number of histories to request per round. A larger cluster needs several rounds.
const MAX_REQUESTS: usize = 32;

/// A request for the records of `node`, addressed to `source`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fetch<'a> {
    pub(crate) source: &'a NodeName,
    pub(crate) node: &'a NodeName,
}

/// Returns the requests of round number `round` for the histories of `nodes`.
///
/// A node among the reachable `sources` is asked directly. For any other, the sources are asked in
/// turn for their copies.
pub(crate) fn plan<'a>(
    round: usize,
    nodes: &[&'a NodeName],
    sources: &[&'a NodeName],
) -> Vec<Fetch<'a>> {
    let nodes = &nodes[..nodes.len().min(MAX_NODES)];
    let rounds = nodes.len().div_ceil(MAX_REQUESTS).max(1);
    let due = nodes.iter().skip(round % rounds).step_by(rounds);
    let fetch = |node: &&'a NodeName| {
        let source = match sources.contains(node) {
            true => node,
            false => sources.get((round / rounds).checked_rem(sources.len())?)?,
        };
        Some(Fetch { source, node })
    };
    due.filter_map(fetch).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn history_of_an_unreachable_node_is_requested_from_each_peer_in_turn() {
        let [a, b, down] = ["a", "b", "down"].map(NodeName::from);
        let sources = |round| {
            let fetches = plan(round, &[&a, &b, &down], &[&a, &b]);
            Vec::from_iter(fetches.iter().map(|fetch| fetch.source.as_str()))
        };
        assert_eq!([sources(0), sources(1)], [["a", "b", "a"], ["a", "b", "b"]]);
        assert_eq!(plan(0, &[&down], &[]), []);
    }

    #[test]
    fn large_cluster_is_covered_in_bounded_rounds() {
        let names = Vec::from_iter((0..100).map(|number| NodeName::from(format!("n{number}"))));
        let nodes = Vec::from_iter(&names);
        let rounds = Vec::from_iter((7..11).map(|round| plan(round, &nodes, &nodes)));
        assert!(rounds.iter().all(|round| round.len() <= MAX_REQUESTS));
        let covered = BTreeSet::from_iter(rounds.iter().flatten().map(|fetch| fetch.node));
        assert_eq!(covered.len(), 100);
    }
}
