//! Lets a node regain its membership after another process has used its identity.
//!
//! This happens if a clone of the data directory was started while the node was down, or if the
//! disk was rolled back. The members have then seen a boot of this incarnation that the directory
//! does not know, and the promises and acknowledged writes of that boot are missing. The directory
//! therefore gets a new incarnation, which has made no promises, and asks to replace the former
//! one. The replica sets stay the same, and its replicas catch up like those of any owner that may
//! have lost data.
//!
//! The claimant grants the request only if the former incarnation is unreachable. Since no data
//! moves, it takes one epoch and is not staged. An older claimant without this feature stages a
//! rejoin, which an operator must commit.

use super::message::{Body, JoinRequest};
use super::{Cluster, Effect, RESEND_MS, Target};
use crate::member::NodeName;
use crate::plan::AdminError;
use crate::ring::{ClusterId, RingId};

/// The progress of a rejoin.
#[derive(Debug, Default)]
pub(super) struct RejoinState {
    /// The time of the latest request, and the number of requests sent.
    requested: Option<(u64, usize)>,
    /// The most recently logged error.
    refused: Option<AdminError>,
}

impl Cluster {
    /// Returns whether the ring still lists the former incarnation that this node is to replace.
    pub(super) fn is_rejoining(&self) -> bool {
        let former = self.config.comeback.map(|comeback| comeback.from);
        former.is_some_and(|former| self.is_member(&self.me.name, former))
    }

    /// Sends the rejoin request to each member in turn. Members forward it to the claimant.
    pub(super) fn request_rejoin(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let wall_ms = self.config.wall_at_zero_ms.saturating_add(now);
        if self
            .config
            .comeback
            .is_some_and(|it| wall_ms >= it.until_ms)
        {
            let text = "this node's data is too old to be merged; restarting without it";
            effects.push(Effect::Warn(text.to_owned()));
            return self.end(Effect::Superseded { may_return: true }, effects);
        }
        let (at, count) = self.joiner.back.requested.unwrap_or((0, 0));
        if self.joiner.back.requested.is_some() && now < at + 2 * RESEND_MS {
            return;
        }
        let ring = &self.stored.ring;
        let is_other = |node: &&NodeName| **node != self.me.name;
        let others: Vec<&NodeName> = ring.members.keys().filter(is_other).collect();
        if others.is_empty() {
            return;
        }
        let to = Target::Node(others[count % others.len()].clone());
        let request = JoinRequest {
            ask: 0,
            name: self.me.name.clone(),
            incarnation: self.me.incarnation,
            addresses: self.me.addresses.clone(),
            zone: self.me.zone.clone(),
            weight: self.me.weight,
            cluster_name: ring.cluster_name.clone(),
            // Pose as a separate single-node cluster, because older releases reject join requests
            // from their own cluster.
            cluster: ClusterId(self.me.incarnation.0),
            partitions: ring.partitions,
            replicas: ring.replicas,
            passed_on: false,
            returns: true,
            reads: crate::ring::RING_VERSION,
        };
        self.joiner.back.requested = Some((now, count + 1));
        self.send(to, Body::JoinRequest(Box::new(request)), effects);
    }

    /// Logs why the rejoin was rejected, once per reason.
    pub(super) fn on_rejoin_reply(
        &mut self,
        now: u64,
        result: Result<RingId, AdminError>,
        effects: &mut Vec<Effect>,
    ) {
        let Err(rejection) = result else {
            return;
        };
        // Ignore early rejections, since the former process may have only just exited.
        let is_soon = self
            .joiner
            .back
            .requested
            .is_none_or(|(_, count)| count < 8);
        if is_soon || self.joiner.back.refused.as_ref() == Some(&rejection) {
            return;
        }
        let text = match &rejection {
            AdminError::DuplicateName { node } => format!(
                "a process on a clone of this data directory is running as {node}; stop that one, \
                 and this node takes its place"
            ),
            rejection => format!("this node cannot rejoin: {}", rejection.message()),
        };
        self.joiner.back.refused = Some(rejection);
        self.warn(now, text, effects);
    }
}
