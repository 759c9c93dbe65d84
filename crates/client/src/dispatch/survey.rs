//! Asks all members for their routing tables if the network may be partitioned, and publishes the
//! [`Sides`] that they form.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures::future::join_all;
use rkv_ring::NodeName;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::routing::Routing;
use super::sides::{Sides, merge_liveness};
use super::target::Target;
use super::topology::Shared;

/// How long a request still waits for a node that is cut off. A node that resumes after a pause
/// briefly considers all others down, and then replies after all.
const GRACE: Duration = Duration::from_millis(250);

/// A network partition, and the time at which the client found it.
struct Split {
    sides: Sides,
    since: Instant,
}

/// The network partition that the last survey has found, if any.
#[derive(Default)]
pub(crate) struct Splits {
    current: ArcSwapOption<Split>,
    changed: Notify,
}

impl Splits {
    pub(super) fn is_partitioned(&self) -> bool {
        self.current.load().is_some()
    }

    /// Returns the nodes that a request should avoid. Calls `target` only during a partition.
    pub(crate) fn cut_off_from(&self, target: impl FnOnce() -> Target) -> BTreeSet<NodeName> {
        match &*self.current.load() {
            Some(split) => split.sides.cut_off_from(&target()),
            None => BTreeSet::new(),
        }
    }

    /// Resolves once a request that `nodes` have had since `sent` should stop waiting for them,
    /// because all are cut off from its target.
    pub(crate) async fn wait_until_cut_off(
        &self,
        nodes: &[&NodeName],
        sent: Instant,
        target: impl Fn() -> Target,
    ) {
        loop {
            let changed = self.changed.notified();
            let split = self.current.load_full().filter(|split| {
                let cut_off = split.sides.cut_off_from(&target());
                nodes.iter().all(|node| cut_off.contains(*node))
            });
            match split {
                Some(split) => tokio::select! {
                    biased;
                    () = changed => {}
                    () = sleep_until(split.since.max(sent) + GRACE) => return,
                },
                None => changed.await,
            }
        }
    }

    fn publish(&self, sides: Sides) {
        let previous = self.current.load_full();
        let since = previous.map_or_else(Instant::now, |split| split.since);
        let split = sides.is_partitioned().then_some(Split { sides, since });
        self.current.store(split.map(Arc::new));
        self.changed.notify_waiters();
    }
}

/// Returns the reason why a request has stopped waiting for `node`.
pub(crate) fn cut_off_text(node: &NodeName) -> String {
    format!("a network partition has cut {node} off from a majority of the replicas")
}

impl Shared {
    /// Fetches the tables of all reachable members. Adopts the newest, with the liveness that they
    /// report together. Returns whether any has replied with a current ring.
    pub(crate) async fn survey_members(&self) -> bool {
        let routing = self.routing.load_full();
        let peers = routing.peers().iter();
        let reachable = peers.filter(|peer| !self.calls.is_lost(&peer.name));
        let fetches =
            reachable.map(async |peer| Some((&peer.name, self.ring_of(peer).await.ok()?)));
        let fetched = Vec::from_iter(join_all(fetches).await.into_iter().flatten());

        let tables = fetched.iter().map(|(node, it)| (*node, it.table()));
        let mut reports = Vec::from_iter(tables);
        reports.retain(|(_, table)| routing.is_same_cluster(table));
        let newest = reports
            .iter()
            .map(|(_, table)| *table)
            .reduce(|one, other| match other.ring.supersedes(&one.ring) {
                true => other,
                false => one,
            });
        let is_current = newest.is_some_and(|it| !routing.table().ring.supersedes(&it.ring));
        let mut table = newest
            .filter(|_| is_current)
            .unwrap_or(routing.table())
            .clone();
        // A forced recovery starts a lineage, in which the nodes of the previous one have no part.
        reports.retain(|(_, report)| report.ring.lineage == table.ring.lineage);
        self.splits.publish(Sides::of(&reports));
        if !is_current {
            return false;
        }
        merge_liveness(&mut table, &reports);
        let merged = Routing::new(table);
        merged.map(|it| self.routing.store(Arc::new(it))).is_ok()
    }
}
