//! Compares the peers that each node reports as reachable with the state of its links.

use super::World;

impl World {
    /// Samples every node for [`crate::check::round_trips::Isolation`].
    pub(super) fn sample_isolation(&mut self) {
        for node in 0..self.nodes.len() {
            let (is_cut_off, reports_majority) = self.isolation_of(node).unwrap_or_default();
            let checked = (self.isolation).sample(node, is_cut_off, reports_majority, self.now());
            self.report_node("28 round trips", node, checked);
        }
    }

    /// Returns whether a node is cut off from the majority, and whether it reports that it reaches
    /// one. `None` if it is down or paused.
    fn isolation_of(&self, node: usize) -> Option<(bool, bool)> {
        let running = self.nodes[node].running.as_ref();
        let engine = &running.filter(|_| self.is_reachable(node))?.engine;
        let (view, missing) = (engine.view(), engine.host().status().health()?.missing_ms);
        let voters = Vec::from_iter(view.ring().electorate());
        let is_linked = |at: usize| self.is_reachable(at) && self.links.connect(node, at);
        let linked = voters.iter().filter_map(|name| self.index(name));
        let linked = linked.filter(|at| is_linked(*at)).count();
        let reported = voters.iter().filter(|it| !missing.contains_key(**it));
        let is_majority = |count: usize| 2 * count > voters.len();
        Some((!is_majority(linked), is_majority(reported.count())))
    }
}
