//! The exemption from invariant 47 for a site whose clocks go back.
//!
//! If they return to before the expiry of a purged value, that value is live again, and only a base
//! of the other site can restore it. A single wrong clock excuses nothing, and neither does a step
//! that passes no such expiry.

use std::collections::BTreeSet;

use rkv_quorum::Version;
use rkv_quorum::object::Kind;

use crate::check::eventual;
use crate::node::SimNode;

/// A value is purged no sooner than this after its expiry.
const PURGE_DELAY_MS: u64 = 1_000;

/// Tracks the sites that have a purged value whose expiry lies ahead of their clocks.
#[derive(Debug, Default)]
pub(crate) struct StepsBack {
    /// The latest Unix time that two clocks of either site have reached.
    reached_ms: u64,
    sites: BTreeSet<usize>,
}

impl StepsBack {
    /// Examines the nodes of `site` at the true Unix time `wall_ms`.
    pub(crate) fn observe(&mut self, site: usize, nodes: &[SimNode], wall_ms: u64) {
        let nodes = nodes.iter().filter(|node| !node.left);
        let clock_ms = |node: &SimNode| wall_ms.saturating_add_signed(node.offset_ms());
        let has_purged_after = |time_ms| nodes.clone().any(|node| has_purged(node, time_ms));
        let clocks_ms = Vec::from_iter(nodes.clone().map(clock_ms));
        self.record(site, clocks_ms, has_purged_after);
    }

    fn record(
        &mut self,
        site: usize,
        mut clocks_ms: Vec<u64>,
        has_purged_after: impl FnOnce(u64) -> bool,
    ) {
        // The smallest majority that can confirm a time has two clocks.
        clocks_ms.sort_unstable();
        let (&[_, earliest_ms, ..], &[.., latest_ms, _]) = (&clocks_ms[..], &clocks_ms[..]) else {
            return;
        };
        self.reached_ms = self.reached_ms.max(latest_ms);
        let has_gone_back = earliest_ms + PURGE_DELAY_MS < self.reached_ms;
        if has_gone_back && !self.excuses(site) && has_purged_after(earliest_ms) {
            self.sites.insert(site);
        }
    }

    /// Returns whether `site` may request a second base.
    pub(crate) fn excuses(&self, site: usize) -> bool {
        self.sites.contains(&site)
    }
}

/// Returns whether the node has the marker of a purged value that expires after `time_ms`.
fn has_purged(node: &SimNode, time_ms: u64) -> bool {
    node.disk.look(|entries| {
        let mut versions = eventual(entries).filter_map(|(_, entry)| Version::peek(entry).ok());
        versions.any(|version| {
            let is_purged =
                matches!(version.kind(), Some(Kind::Stub { .. })) || version.has_ended();
            is_purged
                && version
                    .ends_ms()
                    .is_some_and(|expiry_ms| expiry_ms > time_ms)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the excused sites after the clocks of site 0 have moved from 60 s to `clocks_ms`.
    fn excused(clocks_ms: [u64; 3], purged_expiry_ms: u64) -> [bool; 2] {
        let mut steps = StepsBack::default();
        for clocks_ms in [[60_000; 3], clocks_ms] {
            steps.record(0, clocks_ms.into(), |time_ms| purged_expiry_ms > time_ms);
        }
        [0, 1].map(|site| steps.excuses(site))
    }

    #[test]
    fn only_a_majority_that_passes_a_purged_expiry_excuses_a_base() {
        assert_eq!(excused([10_000, 60_000, 10_000], 50_000), [true, false]);
        assert_eq!(excused([10_000, 60_000, 60_000], 50_000), [false, false]);
        assert_eq!(excused([55_000; 3], 50_000), [false, false]);
    }
}
