//! Tells in-flight requests about suspected nodes.
//!
//! A suspected node may merely be slow. Requests therefore turn to other replicas, but keep waiting
//! for it if those do not suffice. Only the deadline or a closed connection ends that wait.

use std::collections::BTreeSet;

use parking_lot::RwLock;
use rkv_quorum::Liveness;
use rkv_ring::{NodeName, Preflist};
use rkv_vnode::View;

use super::request::Event;
use super::{Coordinator, Now};

/// The members whose connection has closed or failed, and has not been reestablished.
#[derive(Debug, Default)]
pub(super) struct ClosedConnections(RwLock<BTreeSet<NodeName>>);

impl ClosedConnections {
    pub(super) fn contains(&self, node: &NodeName) -> bool {
        self.0.read().contains(node)
    }
}

impl Coordinator {
    /// Records that a connection to or from `node` has been established.
    pub(crate) fn connection_opened(&self, node: &NodeName) {
        self.closed.0.write().remove(node);
    }

    /// Records that the connection to `node` was lost or could not be established.
    pub(crate) fn connection_closed(&self, node: &NodeName) {
        self.closed.0.write().insert(node.clone());
    }

    /// Returns whether the connection to `node` was lost, and has not been reestablished.
    pub(crate) fn is_disconnected(&self, node: &NodeName) -> bool {
        self.closed.contains(node)
    }

    /// Returns whether one of the first `n` owners is down but still connected, so that a request
    /// that lacks replicas should wait for it.
    pub(crate) fn has_suspect(&self, preflist: &Preflist, n: Option<u8>) -> bool {
        let mut places = preflist
            .places
            .iter()
            .take(n.map_or(usize::MAX, usize::from));
        places.any(|position| !position.up && !self.closed.contains(&position.node))
    }

    /// Notifies the requests that await a reply from `node`, which the view now lists as down.
    pub(crate) fn node_suspected(&self, node: &NodeName, now_ms: u64) {
        let liveness = self.liveness(&self.router.view(), node);
        self.detach_awaiting(node);
        let awaiting = self.select(|request| {
            let is_awaited = request.awaited().iter().any(|(to, _)| *to == node);
            is_awaited.then_some(())
        });
        for (number, ()) in awaiting {
            let event = Event::Liveness(node.clone(), liveness);
            self.handle(number, event, Now::at_ms(now_ms));
        }
    }

    /// Notifies the requests whose suspects have returned or have been disconnected.
    pub(super) fn review_suspects(&self, now_ms: u64) {
        let view = self.router.view();
        let changes = self.select(|request| {
            let suspects = request.suspects().into_iter();
            let suspects = suspects.map(|node| (node.clone(), self.liveness(&view, node)));
            let changed = suspects.filter(|(_, liveness)| *liveness != Liveness::Suspected);
            changed.collect::<Vec<_>>()
        });
        for (number, (node, liveness)) in changes {
            self.handle(number, Event::Liveness(node, liveness), Now::at_ms(now_ms));
        }
    }

    fn liveness(&self, view: &View, node: &NodeName) -> Liveness {
        match view.known(node) {
            Some(false) if self.closed.contains(node) => Liveness::Disconnected,
            Some(false) => Liveness::Suspected,
            Some(true) | None => Liveness::Up,
        }
    }
}
