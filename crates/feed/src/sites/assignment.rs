//! The keyspaces that a node replicates, and what the follower and the markers of one share.

use std::sync::Arc;

use parking_lot::Mutex;
use rkv_changes::quorum::{self, Action, Append, LogState};
use rkv_changes::{Error, Transport};
use rkv_ring::KeyspaceChange;
use rkv_ring::keyspace::Settings;
use rkv_ring::quorum_log::{Link, QuorumChange};

use super::view::{FEATURES, Partner, SiteView};
use crate::Cluster;

/// The parameters of a task, which is restarted if they change.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Assignment {
    pub(super) name: String,
    pub(super) keyspace: u32,
    pub(super) pairing: u64,
}

impl Assignment {
    /// Returns the keyspaces whose logs this node leads. Two nodes may believe that for a while:
    /// the ring and the log accept the work of only one.
    pub(super) fn all(cluster: &dyn Cluster) -> Vec<Assignment> {
        let view = cluster.node().view();
        let Some(pairing) = &view.ring().change_log.quorum.pairing else {
            return Vec::new();
        };
        let table = &view.ring().keyspaces;
        let led = table
            .logs()
            .filter(|(_, log)| cluster.env().leads(&log.1.name));
        led.map(|(keyspace, _)| Assignment {
            name: table.0[&keyspace].name.clone(),
            keyspace,
            pairing: pairing.id,
        })
        .collect()
    }
}

/// The context of the work on one keyspace.
pub(super) struct Task {
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) partner: Arc<dyn Partner>,
    pub(super) assignment: Assignment,
    /// The other site's Unix time and the local monotonic time, when the clocks last agreed.
    agreed_time: Mutex<Option<(u64, u64)>>,
}

/// The views of two paired sites, which both have the task's keyspace.
pub(super) struct Views {
    pub(super) local: SiteView,
    pub(super) other: SiteView,
    /// The keyspace's number in the other site.
    pub(super) number: u32,
    /// Its log there.
    pub(super) source: Arc<dyn Transport>,
    /// The name under which this site acknowledges.
    pub(super) consumer: String,
}

impl Views {
    fn has_timestamp_order(&self) -> bool {
        self.local.timestamp_order && self.other.timestamp_order
    }
}

impl Task {
    pub(super) fn new(
        cluster: Arc<dyn Cluster>,
        partner: Arc<dyn Partner>,
        assignment: Assignment,
    ) -> Task {
        Task {
            cluster,
            partner,
            assignment,
            agreed_time: Mutex::default(),
        }
    }

    /// Returns a Unix time that the clocks of both sites have reached, even if one has stepped.
    pub(super) fn agreed_wall_ms(&self) -> Option<u64> {
        let (node, (wall_ms, at_ms)) = (self.cluster.node(), (*self.agreed_time.lock())?);
        Some(
            node.wall_ms()
                .min(wall_ms + node.now_ms().saturating_sub(at_ms)),
        )
    }

    /// Describes both sites. Fails unless their pairings, rules and clocks agree.
    pub(super) async fn views(&self) -> Result<Views, Error> {
        let (node, name) = (self.cluster.node(), &self.assignment.name);
        let requested_ms = node.wall_ms();
        let other = self.partner.describe().await?;
        let clocks = other.check_clock(node, requested_ms);
        *self.agreed_time.lock() = clocks.is_ok().then(|| (other.wall_ms, node.now_ms()));
        clocks?;
        let local = SiteView::of(node);
        let Some(pairing) = other
            .pairing
            .as_ref()
            .filter(|_| local.is_paired_with(&other))
        else {
            let text = "the other cluster does not replicate quorum keyspaces with this one: see \
                        `rkv standby status`";
            return Err(Error::Failed(text.to_owned()));
        };
        if (pairing.id, local.number(name))
            != (self.assignment.pairing, Some(self.assignment.keyspace))
        {
            return Err(superseded());
        }
        let has_same_rule = local.property(name, "rule") == other.property(name, "rule");
        let Some(number) = other.number(name).filter(|_| has_same_rule) else {
            // The status of either site can show this text.
            let text = "waiting until both clusters have a keyspace with this name and rule";
            return Err(Error::Failed(text.to_owned()));
        };
        Ok(Views {
            source: self.partner.log(name, number),
            consumer: pairing.consumer.clone(),
            local,
            other,
            number,
        })
    }

    /// Changes keyspaces and adds a link, unless the pairing has changed since `views`. Also records
    /// whether both sites have timestamp order.
    pub(super) async fn change_ring(
        &self,
        views: &Views,
        keyspaces: Vec<KeyspaceChange>,
        link: Option<(u32, Link)>,
    ) -> Result<(), Error> {
        let (expected, mut next) = (views.local.pairing.clone(), views.local.pairing.clone());
        if let Some(next) = &mut next {
            next.links.extend(link);
            next.timestamp_order |= views.has_timestamp_order();
        }
        let change = QuorumChange::Pair {
            expected,
            next,
            standby: None,
            keyspaces,
        };
        self.cluster.change_ring(change).await
    }

    /// Enables the types that the clients of the other site can write, and timestamp order once
    /// both sites have it.
    pub(super) async fn adopt_features(&self, views: &Views) -> Result<(), Error> {
        let (name, view) = (self.assignment.name.clone(), self.cluster.node().view());
        let is_missing =
            |it: &&str| views.local.property(&name, it) < views.other.property(&name, it);
        let missing = Vec::from_iter(
            FEATURES
                .into_iter()
                .filter(is_missing)
                .map(|it| (it, "true")),
        );
        if missing.is_empty()
            || !(self.partner.is_source() || view.ring().is_shared(self.assignment.keyspace))
        {
            if views.has_timestamp_order() && !view.ring().writes_in_timestamp_order() {
                // This fails if the task of another keyspace is first. The next call checks again.
                let _ = self.change_ring(views, Vec::new(), None).await;
            }
            return Ok(());
        }
        let settings = Settings::of(&missing);
        self.change_ring(views, vec![KeyspaceChange::Set { name, settings }], None)
            .await
    }
}

/// Returns the error of work that a concurrent change has made void.
pub(super) fn superseded() -> Error {
    Error::Unavailable("the keyspace or the leader of its log has changed".to_owned())
}

/// Appends to the log of a keyspace, and returns its new state. Fails if the log rejects the action.
pub(crate) async fn append(
    cluster: &dyn Cluster,
    keyspace: u32,
    action: Action,
) -> Result<LogState, Error> {
    let view = cluster.node().view();
    let floor = view
        .ring()
        .keyspaces
        .0
        .get(&keyspace)
        .map_or(0, |it| it.floor);
    let reply = quorum::append(&*cluster.log(keyspace)?, &Append { floor, action }).await?;
    reply
        .is_accepted
        .then_some(reply.state)
        .ok_or_else(superseded)
}
