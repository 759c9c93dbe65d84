//! Tracks on how many nodes a connection's writes to quorum keyspaces are stored, for WAIT.
//!
//! No replica is queried. An acknowledged write is on the w nodes of its quorum. Only in a cluster
//! of fewer than n nodes can it be on fewer, because one node then holds several of the positions.
//!
//! **Invariant:** each write of the current series that has not been rejected is on at least
//! [`WriteCopies::report`] distinct nodes. The first write after a WAIT starts a new series.

use rkv_quorum::policy::{PutOptions, PutPolicy};
use rkv_resp::Reply;
use rkv_ring::Slot;
use rkv_ring::preflist::ReplicaPosition;

use crate::replies::inbox::OpResult;
use crate::server::scope::Scope;

/// The lowest number of nodes that store one of the writes of a series.
#[derive(Debug, Default)]
pub(super) struct WriteCopies {
    /// `None` before the connection's first write.
    min_nodes: Option<usize>,
    /// Whether the quorum of a write needs fewer nodes while one is down.
    depends_on_liveness: bool,
    is_reported: bool,
}

/// The number of distinct nodes that a write needs for its acknowledgement.
#[derive(Debug, PartialEq, Eq)]
struct RequiredNodes {
    count: usize,
    depends_on_liveness: bool,
}

impl RequiredNodes {
    fn of(scope: &Scope, slot: Slot, options: &PutOptions) -> RequiredNodes {
        let view = scope.node_core.host().view_now();
        let positions = &view.preflist(view.ring().partition_of(slot)).places;
        match PutPolicy::new(options, &scope.keyspace.defaults, view.ring().replicas) {
            Ok(policy) => {
                let n = positions.len().min(policy.n.into());
                RequiredNodes::among(&positions[..n], policy.w.max(policy.pw).into())
            }
            // The write will be rejected.
            Err(_) => RequiredNodes::among(positions, positions.len()),
        }
    }

    /// Mirrors the rule of `rkv_quorum::tally`: w nodes, or as many as are up.
    fn among(positions: &[ReplicaPosition], w: usize) -> RequiredNodes {
        let (mut has_repeated_owner, mut owners_up) = (false, 0);
        for (at, position) in positions.iter().enumerate() {
            let is_repeated = positions[..at].iter().any(|it| it.node == position.node);
            has_repeated_owner |= is_repeated;
            owners_up += usize::from(position.up && !is_repeated);
        }
        RequiredNodes {
            count: if has_repeated_owner {
                w.min(owners_up)
            } else {
                w
            },
            depends_on_liveness: has_repeated_owner,
        }
    }
}

impl WriteCopies {
    /// Records a write to `slot` that is about to be sent.
    pub(super) fn begin(&mut self, scope: &Scope, slot: Slot, options: &PutOptions) {
        let required = RequiredNodes::of(scope, slot, options);
        self.lower_to(required.count);
        self.depends_on_liveness |= required.depends_on_liveness;
    }

    /// Records the result of a write that was passed to [`WriteCopies::begin`].
    pub(super) fn complete(&mut self, scope: &Scope, result: &OpResult) {
        if is_unknown(result) {
            self.lower_to(0);
        } else if self.depends_on_liveness {
            // A command's later puts start under a later view than its first.
            let view = scope.node_core.host().view_now();
            let peers_up = view.peers().filter(|peer| !view.is_down(peer)).count();
            self.lower_to(1 + peers_up);
        }
    }

    /// Records a write that this node has executed inline, as the key's only owner.
    pub(super) fn add_inline(&mut self) {
        self.lower_to(1);
    }

    /// Returns the number of nodes, and ends the series. Without a write, it is the number that a
    /// write to `scope` would need.
    pub(super) fn report(&mut self, scope: &Scope) -> usize {
        self.is_reported = true;
        let default = || RequiredNodes::of(scope, Slot(0), &PutOptions::default()).count;
        self.min_nodes.unwrap_or_else(default)
    }

    fn lower_to(&mut self, nodes: usize) {
        if self.is_reported {
            *self = WriteCopies::default();
        }
        self.min_nodes = Some(self.min_nodes.map_or(nodes, |min| min.min(nodes)));
    }
}

/// Returns whether a write has failed, but may be stored on some nodes.
fn is_unknown(result: &OpResult) -> bool {
    match result {
        OpResult::Counts(Err(error)) => error.was_maybe_applied(),
        OpResult::Reply(Reply::Error(text)) => text.starts_with("UNKNOWN "),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_with_several_positions_counts_once() {
        // An owner in upper case is down.
        for (owners, w, expected) in [
            ("abc", 2, 2),
            ("abC", 2, 2),
            ("abc", 1, 1),
            ("abc", 3, 3),
            ("aba", 2, 2),
            ("aba", 3, 2),
            ("aBa", 2, 1),
            ("aaa", 3, 1),
        ] {
            let position = |(replica, owner): (u8, char)| ReplicaPosition {
                replica,
                node: owner.to_string().as_str().into(),
                up: owner.is_lowercase(),
            };
            let positions = Vec::from_iter((0..).zip(owners.chars()).map(position));
            let required = RequiredNodes::among(&positions, w);
            assert_eq!(required.count, expected, "{owners}, w = {w}");
        }
    }
}
