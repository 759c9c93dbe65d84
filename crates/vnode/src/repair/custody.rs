//! Keeps a handler's partition from starting empty beside its own data.
//!
//! Quorums count only the owners that run a service. After a canary deployment was rolled back, the
//! only copy of its writes is on an owner that no longer does. Another canary would start without
//! them, and its writes would later replace them.
//!
//! A node that boots without a service therefore marks its replicas as incomplete. An incomplete
//! replica of a partition with such owners asks all others what they have.
//!
//! **Invariant:** it serves only if no owner has retained entries, a running owner is complete, or
//! an operator has accepted the loss.

use std::collections::BTreeMap;

use rkv_messages::message::{Answer, RequestId, VnodeId};
use rkv_messages::service::{Custody, VnodeRequest, unpack};
use rkv_ring::{NodeName, Status};

use crate::cx::Cx;
use crate::effect::Effect;
use crate::ids::Ids;
use crate::reply::no_such_service;
use crate::view::View;

/// The interval between two rounds of requests.
const ROUND_MS: u64 = 500;
/// The time after which an owner that has not replied raises an alarm.
const SILENCE_ALARM_MS: u64 = 5_000;

/// The check of one catch-up.
#[derive(Debug, Default)]
pub(crate) struct CustodyCheck {
    /// The request to each other owner, and its latest reply.
    owners: BTreeMap<NodeName, (RequestId, Option<Custody>)>,
    since_ms: Option<u64>,
    due_ms: u64,
    /// Describes the obstacle, once it has raised the alarm.
    cause: Option<String>,
    is_loss_accepted: bool,
}

/// Returns the other owners, except those that an operator has marked as down.
fn other_owners(view: &View, vnode_id: VnodeId) -> Vec<NodeName> {
    let is_down = |node: &NodeName| {
        view.ring()
            .members
            .get(node)
            .is_none_or(|member| member.status == Status::Down)
    };
    let mut owners = view.owners(vnode_id.partition);
    owners.retain(|node| node != view.me() && !is_down(node));
    owners
}

impl CustodyCheck {
    fn custody_of(&self, owner: &NodeName) -> Option<Custody> {
        self.owners.get(owner)?.1
    }

    /// Returns an owner that does not run the service, and may have entries that all others lack.
    pub(crate) fn obstacle(&self, view: &View, vnode_id: VnodeId) -> Option<NodeName> {
        let (running, others): (Vec<_>, Vec<_>) = other_owners(view, vnode_id)
            .into_iter()
            .partition(|owner| view.offers(owner, vnode_id.service));
        let is_complete = |owner| self.custody_of(owner) == Some(Custody::Complete);
        let may_retain = |owner: &NodeName| self.custody_of(owner) != Some(Custody::Empty);
        match self.is_loss_accepted || running.iter().any(is_complete) {
            true => None,
            false => others.into_iter().find(may_retain),
        }
    }

    /// Describes the obstacle, if it is one that needs an operator.
    pub(crate) fn lasting_cause(&self, view: &View, vnode_id: VnodeId) -> Option<&str> {
        let cause = self.cause.as_deref();
        cause.filter(|_| self.obstacle(view, vnode_id).is_some())
    }

    /// While there is an obstacle, asks the other owners and raises the alarm.
    pub(crate) fn advance(
        &mut self,
        cx: &Cx<'_>,
        vnode_id: VnodeId,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) {
        let is_due = cx.now_ms >= self.due_ms;
        let Some(obstacle) = self.obstacle(cx.view, vnode_id).filter(|_| is_due) else {
            return;
        };
        self.due_ms = cx.now_ms + ROUND_MS;
        for owner in other_owners(cx.view, vnode_id) {
            let (id, _) = self
                .owners
                .entry(owner.clone())
                .or_insert_with(|| (ids.fresh(), None));
            let request = cx
                .view
                .vnode_request(vnode_id, *id, &VnodeRequest::Custody, ROUND_MS);
            effects.push(Effect::send(owner, request));
        }
        let since_ms = *self.since_ms.get_or_insert(cx.now_ms);
        let cause = match self.custody_of(&obstacle) {
            Some(Custody::Retained) => {
                "has entries from an earlier deployment; deploy the service there"
            }
            _ if cx.now_ms >= since_ms + SILENCE_ALARM_MS => {
                "does not reply, and may have entries from an earlier deployment; start it"
            }
            _ => return,
        };
        let (cause, name) = (
            format!("{obstacle} {cause}"),
            cx.view.local_name(vnode_id.service),
        );
        let description = format!(
            "rejects calls, because {cause}. To start without those entries, run \
             `rkv service resume {name} --accept-data-loss`"
        );
        cx.report_condition(vnode_id.service, description);
        self.cause = Some(cause);
    }

    /// Records an owner's reply. Returns `false` if `id` is not such a request.
    pub(crate) fn handle_reply(
        &mut self,
        view: &View,
        vnode_id: VnodeId,
        id: RequestId,
        reply: &Answer,
    ) -> bool {
        let Some((owner, (_, custody))) = self.owners.iter_mut().find(|(_, (sent, _))| *sent == id)
        else {
            return false;
        };
        *custody = match reply {
            Answer::Custom(custody) => unpack(custody),
            // An older release cannot tell, and must not block the partition.
            reply if VnodeRequest::is_unknown(reply) && view.offers(owner, vnode_id.service) => {
                Some(Custody::Complete)
            }
            reply
                if *reply == no_such_service(vnode_id.service)
                    || VnodeRequest::is_unknown(reply) =>
            {
                Some(Custody::Empty)
            }
            _ => *custody,
        };
        true
    }

    pub(crate) fn accept_loss(&mut self) {
        self.is_loss_accepted = true;
    }
}
