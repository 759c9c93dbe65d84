//! Decides when a member that has never been heard from counts as down.
//!
//! A node that has just started, or has just learned of a new member, does not know which members
//! are up, and sends requests to them anyway. A member that refuses the connection is marked down
//! immediately. A silent one is marked down after a short timeout, so that requests do not wait for
//! it until their deadline.

use std::collections::BTreeMap;

use rkv_ring::NodeName;
use rkv_vnode::View;

/// Number of ticks for which a member may be silent. This is 1.5 s, the time it takes to detect the
/// failure of a live member. It counts ticks rather than time, because a paused process could not
/// have received anything.
const SILENT_TICKS: u32 = 60;

/// The number of silent ticks of each member whose liveness is unknown.
#[derive(Debug, Default)]
pub(super) struct Untried(BTreeMap<NodeName, u32>);

impl Untried {
    /// Advances by one tick. Returns the members that have been silent for too long.
    pub(super) fn tick(&mut self, view: &View) -> Vec<NodeName> {
        let before = std::mem::take(&mut self.0);
        let ticks = |node: &NodeName| before.get(node).map_or(1, |ticks| ticks + 1);
        self.0 = view
            .untried()
            .map(|node| (node.clone(), ticks(node)))
            .collect();
        let silent = self.0.iter().filter(|(_, ticks)| **ticks >= SILENT_TICKS);
        silent.map(|(node, _)| node.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::test_node::ring_of_three;

    #[test]
    fn silence_is_counted_from_when_a_member_is_first_listed() {
        let view = View::new("a".into(), Arc::new(ring_of_three()));
        let mut untried = Untried::default();
        for _ in 1..SILENT_TICKS {
            assert!(untried.tick(&view).is_empty());
        }
        let b_is_up = view.with_node(&"b".into(), true);
        assert_eq!(untried.tick(&b_is_up), ["c".into()]);
        let c_is_gone = b_is_up.with_node(&"c".into(), false);
        assert!(untried.tick(&c_is_gone).is_empty());
    }
}
