//! Tracks the liveness of nodes, combining gossip with connection failures.
//!
//! Gossip suspects a node only after a period of silence, whereas a refused connection is
//! conclusive at once. The node then counts as down until it connects again or gossip reports a
//! change. For a member that gossip has not reported on yet, only a refused connection counts.
//! Finding another incarnation at a member's address is equivalent to a refused connection.
//!
//! A node and a process on a clone of its data directory share one identity, and the clone looks
//! like a later boot. It is held back while the original is up, unless it uses the same address,
//! which two processes cannot both listen on.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rkv_ring::{Incarnation, NodeName, boot};

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_server::presence";

/// The liveness of each node.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    nodes: Mutex<BTreeMap<NodeName, Seen>>,
    /// The process that currently holds each incarnation.
    holders: Mutex<BTreeMap<Incarnation, Process>>,
}

/// One boot of a node, and its address.
#[derive(Debug)]
struct Process {
    boot: u64,
    address: String,
    /// The last boot that was held back, so that each is logged only once.
    held_back: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Seen {
    /// The liveness according to gossip. `None` if gossip has not reported on the node.
    heard: Option<bool>,
    /// Whether a connection has been refused since then.
    is_refused: bool,
    /// Whether its ring conflicts with this node's, so that it counts as down.
    is_forked: bool,
}

impl Seen {
    fn is_up(self) -> Option<bool> {
        match self.is_refused || self.is_forked {
            true => Some(false),
            false => self.heard,
        }
    }
}

impl Liveness {
    /// Records gossip's verdict and passes it to `notify`.
    pub(crate) fn heard(&self, node: &NodeName, up: bool, notify: impl FnOnce(bool)) {
        // Gossip's verdict also clears an earlier refused connection. The lock is held during the
        // notification, so that concurrent updates reach the node core in the order of the table.
        let mut nodes = self.nodes.lock();
        let seen = nodes.entry(node.clone()).or_default();
        (seen.heard, seen.is_refused) = (Some(up), false);
        notify(up && !seen.is_forked);
    }

    /// Records whether the node's ring has forked. Calls `notify` if that changes its liveness.
    pub(crate) fn set_forked(&self, node: &NodeName, is_forked: bool, notify: impl FnOnce(bool)) {
        self.change(node, |seen| seen.is_forked = is_forked, notify);
    }

    /// Records a refused connection. Calls `notify` if that changes the node's liveness.
    pub(crate) fn refused(&self, node: &NodeName, notify: impl FnOnce(bool)) {
        self.change(node, |seen| seen.is_refused = true, notify);
    }

    /// Records a successful connection. Calls `notify` if that changes the node's liveness.
    pub(crate) fn appeared(&self, node: &NodeName, notify: impl FnOnce(bool)) {
        self.change(node, |seen| seen.is_refused = false, notify);
    }

    fn change(&self, node: &NodeName, change: impl FnOnce(&mut Seen), notify: impl FnOnce(bool)) {
        let mut nodes = self.nodes.lock();
        let seen = nodes.entry(node.clone()).or_default();
        let before = seen.is_up();
        change(seen);
        if let Some(up) = seen.is_up().filter(|_| seen.is_up() != before) {
            notify(up);
        }
    }

    /// Returns whether the process that claims to be `node` at `address` must be ignored, because
    /// an earlier process with the same identity is up.
    ///
    /// A process with an outdated boot number is not held back, so that it can learn that it is
    /// outdated.
    pub(crate) fn holds_back(
        &self,
        node: &NodeName,
        (incarnation, number): (Incarnation, u64),
        address: &str,
    ) -> bool {
        let mut holders = self.holders.lock();
        if let Some(holder) = holders.get_mut(&incarnation) {
            if holder.boot == number || boot::is_outdated(number, holder.boot) {
                return false;
            }
            let is_there = holder.address != address && self.is_up(node);
            if is_there {
                if holder.held_back.replace(number) != Some(number) {
                    tracing::warn!(
                        target: LOG_TARGET,
                        %node, at = address, holder = holder.address,
                        "a second process claims to be this node, from a copy of its data \
                         directory; ignoring it while the first one is up"
                    );
                }
                return true;
            }
        }
        let process = Process {
            boot: number,
            address: address.to_owned(),
            held_back: None,
        };
        holders.insert(incarnation, process);
        false
    }

    fn is_up(&self, node: &NodeName) -> bool {
        let nodes = self.nodes.lock();
        nodes
            .get(node)
            .is_some_and(|seen| seen.is_up() == Some(true))
    }

    /// Returns whether `node` is suspected or refuses connections; false if nothing is known.
    pub(crate) fn is_down(&self, node: &NodeName) -> bool {
        let nodes = self.nodes.lock();
        nodes.get(node).and_then(|seen| seen.is_up()) == Some(false)
    }

    /// Returns whether gossip considers `node` alive, in which case it is worth redialling.
    pub(crate) fn is_heard(&self, node: &NodeName) -> bool {
        let nodes = self.nodes.lock();
        nodes.get(node).is_some_and(|seen| seen.heard == Some(true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clone_is_held_back_until_the_original_is_down() {
        let liveness = Liveness::default();
        let (node, incarnation) = (NodeName::from("b"), Incarnation(7));
        let first = boot::next(0, 1);
        let (copy, restart) = (boot::next(first, 2), boot::next(first, 3));
        let waits = |number, address| liveness.holds_back(&node, (incarnation, number), address);
        liveness.heard(&node, true, |_| ());
        assert!(!waits(first, "here"));
        assert!(waits(copy, "there") && waits(copy, "there"));
        assert!(!waits(first, "here"), "the original must be unaffected");
        assert!(
            !waits(restart, "here"),
            "the same address implies a restart"
        );
        assert!(
            !waits(copy, "there"),
            "an outdated boot must not be held back"
        );
        let moved = boot::next(restart, 4);
        assert!(waits(moved, "elsewhere"));
        liveness.refused(&node, |_| ());
        assert!(!waits(moved, "elsewhere"), "the previous process is down");
        liveness.heard(&node, true, |_| ());
        assert!(
            !waits(restart, "here"),
            "an outdated boot must not be held back"
        );
    }

    #[test]
    fn refused_connection_marks_node_down_until_it_reappears() {
        let liveness = Liveness::default();
        let node = NodeName::from("b");
        let changes = Mutex::new(Vec::new());
        let notify = |up| changes.lock().push(up);
        liveness.appeared(&node, notify);
        assert!(
            changes.lock().is_empty(),
            "gossip has not reported on the node"
        );
        liveness.refused(&node, notify);
        liveness.appeared(&node, notify);
        liveness.heard(&node, true, notify);
        liveness.refused(&node, notify);
        liveness.refused(&node, notify);
        assert!(liveness.is_heard(&node));
        liveness.appeared(&node, notify);
        liveness.appeared(&node, notify);
        liveness.refused(&node, notify);
        liveness.heard(&node, false, notify);
        liveness.appeared(&node, notify);
        assert!(
            !liveness.is_heard(&node),
            "a connection must not override gossip"
        );
        liveness.heard(&node, true, notify);
        assert_eq!(
            *changes.lock(),
            [false, true, false, true, false, false, true]
        );
    }

    #[test]
    fn gossip_verdict_is_reported_under_the_lock() {
        let liveness = Liveness::default();
        let mut was_locked = false;
        liveness.heard(&"b".into(), true, |_| {
            was_locked = liveness.nodes.is_locked()
        });
        assert!(was_locked);
    }
}
