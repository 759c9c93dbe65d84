//! Forwards operator requests to the claimant and returns the replies.
//!
//! Any node accepts a request. It is sent to the claimant once, and resent only if the claimant
//! reports that it did not act on it, so no request is executed twice. The operator gets the reply
//! once this node's own ring reflects the result.

use super::learn::Sender;
use super::message::{AdminReply, AdminRequest, Body};
use super::proposal::{Operation, Origin, Pending};
use super::{Cluster, Effect, RESEND_MS, Target};
use crate::claimant;
use crate::plan::{self, AdminError};
use crate::ring::Epoch;

/// An operator request received by this node.
#[derive(Debug)]
pub(super) struct AdminCall {
    request: AdminRequest,
    /// The time at which the request fails with `no_majority`.
    deadline: u64,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Waiting until this time, and for a claimant to be available.
    Queued { until: u64 },
    /// Forwarded to the claimant.
    Forwarded,
    /// The claimant has replied; waiting for this node to adopt the ring of `epoch`.
    Answered {
        result: Result<AdminReply, AdminError>,
        epoch: Epoch,
    },
}

impl Cluster {
    /// Handles an operator request.
    pub(super) fn admin(
        &mut self,
        now: u64,
        id: u64,
        request: AdminRequest,
        effects: &mut Vec<Effect>,
    ) {
        if let AdminRequest::Join { peer } = request {
            return self.request_join(now, id, peer, effects);
        }
        if let AdminRequest::Recover {
            without,
            accepted,
            wall_ms,
        } = &request
        {
            return self.recover(now, id, (without, *accepted, *wall_ms), effects);
        }
        if request == AdminRequest::Clear && self.withdraw_join(effects) {
            let ring = self.stored.ring.id();
            effects.push(Effect::Answer {
                id,
                result: Ok(AdminReply::Done { ring }),
            });
            return;
        }
        if let Some(rejection) = self.is_too_new(&request) {
            let result = Err(rejection);
            return effects.push(Effect::Answer { id, result });
        }
        let call = AdminCall {
            request,
            deadline: now + self.config.answer_within_ms,
            state: State::Queued { until: now },
        };
        self.admin_calls.insert(id, call);
    }

    /// Forwards queued requests to the claimant and completes those that have timed out.
    pub(super) fn drive_admin_calls(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let ids: Vec<u64> = self.admin_calls.keys().copied().collect();
        for id in ids {
            let grace_ms = self.stall_grace_ms(self.is_claimant());
            let Some(call) = self.admin_calls.get_mut(&id) else {
                continue;
            };
            match &call.state {
                State::Queued { until } if now >= *until && now < call.deadline + grace_ms => {
                    self.forward(now, id, effects);
                }
                _ if now < call.deadline + grace_ms => {}
                State::Answered { result, .. } => {
                    let result = result.clone();
                    self.finish(id, result, effects);
                }
                _ => {
                    let result = match call.request {
                        // The local plan is useful even without a claimant.
                        AdminRequest::Plan => Ok(self.present_plan()),
                        _ => Err(AdminError::NoMajority),
                    };
                    self.finish(id, result, effects);
                }
            }
        }
        self.expire_backlog(now, effects);
    }

    fn forward(&mut self, now: u64, id: u64, effects: &mut Vec<Effect>) {
        let ring = &self.stored.ring;
        let to = Target::Node(ring.claimant.clone());
        let is_there = claimant::has_claimant(ring)
            && !self.is_suspected(&ring.claimant)
            && !self.is_claimant_unresponsive(now);
        let is_mine = self.is_claimant();
        let is_understood = |call: &AdminCall| self.is_understood(&call.request);
        let is_there = is_there && self.admin_calls.get(&id).is_some_and(is_understood);
        let Some(call) = self.admin_calls.get_mut(&id).filter(|_| is_there) else {
            return;
        };
        call.state = State::Forwarded;
        let (request, deadline) = (call.request.clone(), call.deadline);
        if !is_mine {
            self.claimant_liveness.await_claimant(now);
            return self.send(to, Body::Admin { id, request }, effects);
        }
        self.accept_request(Origin::Here(id), deadline, request, effects);
    }

    /// On the claimant: replies to requests that need no new epoch and adds the others to the
    /// backlog.
    fn accept_request(
        &mut self,
        origin: Origin,
        deadline: u64,
        request: AdminRequest,
        effects: &mut Vec<Effect>,
    ) {
        match request {
            AdminRequest::Plan => {
                let plan = self.present_plan();
                self.send_result(origin, Ok(plan), effects);
            }
            // A joiner sends its own `JoinRequest`, and a recovery is decided locally.
            AdminRequest::Join { .. } | AdminRequest::Recover { .. } => {}
            request => self.backlog.enqueue(Pending {
                origin,
                operation: Operation::Admin(request),
                deadline,
            }),
        }
    }

    fn present_plan(&self) -> AdminReply {
        AdminReply::Plan(plan::plan(&self.stored.ring).map(Box::new))
    }

    /// Handles an operator request forwarded by another node.
    pub(super) fn on_admin(
        &mut self,
        now: u64,
        sender: &Sender,
        (boot, id): (u64, u64),
        request: AdminRequest,
        effects: &mut Vec<Effect>,
    ) {
        if !self.is_claimant() {
            return self.send(sender.reply.clone(), Body::AdminAgain { id }, effects);
        }
        if self.is_first(now, &sender.name, boot, id) {
            let deadline = now + self.config.answer_within_ms;
            let node = sender.name.clone();
            self.accept_request(Origin::Node { node, boot, id }, deadline, request, effects);
        }
    }

    pub(super) fn on_admin_answer(
        &mut self,
        sender: &Sender,
        id: u64,
        (result, epoch): (Result<AdminReply, AdminError>, Epoch),
        effects: &mut Vec<Effect>,
    ) {
        if sender.name == self.stored.ring.claimant {
            self.claimant_liveness.claimant_responded();
        }
        let Some(call) = self.admin_calls.get_mut(&id) else {
            return;
        };
        if epoch <= self.stored.ring.epoch {
            return self.finish(id, result, effects);
        }
        call.state = State::Answered { result, epoch };
        self.pull(sender.reply.clone(), effects);
    }

    /// Requeues a request that its receiver did not act on, so that it goes to the current
    /// claimant.
    pub(super) fn on_admin_again(&mut self, now: u64, id: u64) {
        if let Some(call) = self.admin_calls.get_mut(&id)
            && matches!(call.state, State::Forwarded)
        {
            call.state = State::Queued {
                until: now + RESEND_MS,
            };
        }
    }

    /// Completes the requests whose resulting ring has now been adopted.
    pub(super) fn finish_arrived(&mut self, effects: &mut Vec<Effect>) {
        let mine = self.stored.ring.epoch;
        let arrived = self
            .admin_calls
            .iter()
            .filter_map(|(id, call)| match &call.state {
                State::Answered { result, epoch } if *epoch <= mine => Some((*id, result.clone())),
                _ => None,
            });
        let arrived: Vec<_> = arrived.collect();
        for (id, result) in arrived {
            self.finish(id, result, effects);
        }
    }

    pub(super) fn finish(
        &mut self,
        id: u64,
        result: Result<AdminReply, AdminError>,
        effects: &mut Vec<Effect>,
    ) {
        if self.admin_calls.remove(&id).is_some() {
            effects.push(Effect::Answer { id, result });
        }
    }
}
