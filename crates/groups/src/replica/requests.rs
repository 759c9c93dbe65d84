//! Dispatches client requests.
//!
//! ```text
//! receive_request -+- may write ------ proposal batch ---- log -> leader
//!                  +- read-only ------ read barrier ------ may_serve -> reads
//!                  +- stale read ----- serve_stale ------> reads
//! ```

use std::sync::Arc;

use bytes::Bytes;
use rkv_changes::{Endpoint, protocol};
use rkv_raft::{Event, Fault, RequestId};

use super::Replica;
use super::cold_requests::{Fetched, are_reads_stalled, unless_cold};
use super::context::ReplicaContext;
use super::leader::Leader;
use super::machine::export::start_export;
use super::machine::machine_name;
use super::pending::{Arrival, LeaderRequest};
use crate::job::JobResult;
use crate::machine::Machine;
use crate::machine::calls::Call;
use crate::machine::request::{MachineRequest, encode_reply};
use crate::request::Request;
use crate::request::invalidations::Poll;
use crate::request::keyspace_commands::MachineOp;

/// How long proposals are not batched after a write has needed a fetch. A batch would make all
/// clients fetch together and then sync together, instead of overlapping the two.
const UNBATCHED_AFTER_FETCH_MS: u64 = 5;

impl Replica {
    /// Handles a request from a coordinator.
    pub(super) fn receive_request(&mut self, arrival: Arrival, env: &mut ReplicaContext<'_>) {
        if let Some((id, request)) = self.pending.find(&arrival.id) {
            // A retry of a pending request.
            let needs_leader = request.awaits_fetch && !request.traits.is_stale;
            if needs_leader && self.leader.is_none() && are_reads_stalled(&*self.state.store) {
                // The fetch may never end. The retry replaces the request, and is redirected.
                self.pending.remove(id);
                return self.receive_request(arrival, env);
            }
            let has_job = self.leader.as_ref().is_some_and(Leader::has_job) || self.reads.is_busy();
            let has_timed_out = Request::has_timed_out(&arrival.body);
            let blocked = self.leader.as_mut().map(|it| &mut it.blocked);
            let is_blocked = blocked.is_some_and(|it| {
                it.record_poll(env.now, id, &mut request.presence, has_timed_out)
            });
            request.acknowledge_retry(&arrival, is_blocked, has_job, env);
            if is_blocked && env.fault.active() != Fault::BlockedStayWithOldLeader {
                // A quiesced leader would not notice that it has lost its majority.
                self.raft.contact_followers(env.now);
            }
            return;
        }
        let request = LeaderRequest::decode(arrival, env.now);
        let Some(body) = &request.body else {
            return request.fail("ERR malformed request", env);
        };
        // A state machine reports the load of a request when it has run.
        if self.state.running.is_none() && body.endpoint_body(Endpoint::Log).is_none() {
            self.stats.add_load(body.commands.len() as u64);
        }
        if let Some(leader) = &mut self.leader {
            leader.record_arrival(env.now, body, request.traits.has_watch);
        }
        self.dispatch(request, None, env);
    }

    /// Passes a request to the component that serves it, on arrival and after each fetch.
    #[inline]
    pub(super) fn dispatch(
        &mut self,
        mut request: LeaderRequest,
        fetched: Option<Fetched>,
        env: &mut ReplicaContext<'_>,
    ) {
        request.awaits_fetch = false;
        self.follow_service(env);
        let (traits, writes) = (request.traits, request.writes);
        if self.raft.has_ended() || traits.is_stale && self.has_lost_state() {
            return request.redirect(env);
        } else if self.apply_queue.is_full() {
            return request.retry_later(env);
        } else if let Some(reply) = self.pending.duplicate_reply(&request) {
            return request.reject(reply, env);
        }
        // A handler's thread may wait for the disk.
        if self.state.store.fetcher().is_some() && traits.service.is_none() {
            if fetched.is_some() && writes > 0 {
                self.suspend_batching(env.now + UNBATCHED_AFTER_FETCH_MS);
            }
            let cx = request_context!(self, env);
            match unless_cold(request, fetched, self.leader.as_ref(), cx) {
                Some(cached) => request = cached,
                None => return,
            }
        }
        if traits.is_stale {
            self.serve_stale(request, env);
        } else if self.raft.awaits_placement(env.now) {
            request.retry_later(env);
        } else if let Some(leader) = self.leader.as_mut().filter(|_| traits.is_logged) {
            match writes > 0 && leader.proposal_batch.waits() {
                true => leader.proposal_batch.add(self.pending.add(request), writes),
                false => self.log(request, env),
            }
        } else {
            // A follower redirects to the leader. A new leader replies once it has applied all
            // commits.
            let request = self.pending.add(request);
            self.raft.take(env.now, Event::Read { request });
        }
    }

    /// Passes a request that needs a log entry to the leader, or to the state machine's check.
    pub(super) fn log(&mut self, request: LeaderRequest, env: &mut ReplicaContext<'_>) {
        let admitted = match &self.leader {
            Some(leader) => {
                leader
                    .admission
                    .admit(&leader.tail, request, request_context!(self, env))
            }
            None => request.unless_executed(&self.state.sessions, &self.timeline, env),
        };
        let Some(request) = admitted else {
            return;
        };
        let Some(command) = request.body.as_ref().and_then(Request::machine) else {
            return match &mut self.leader {
                Some(leader) => leader.submit(request, request_context!(self, env)),
                None => request.redirect(env),
            };
        };
        if let Some(rejection) = self.space.rejection() {
            // The effect of a custom command is unknown before it is applied.
            request.reject(rejection, env);
        } else if request.unserved_by(&self.state.shard, None).is_some() {
            // The check reads applied state, but an absorbed shard's keys may be only in the log.
            request.retry_later(env);
        } else {
            self.queue_call(Call::Check, request, command, env);
        }
    }

    /// Serves a request that has passed the read barrier: this replica is the leader and has
    /// applied everything acknowledged before the request arrived.
    pub(super) fn may_serve(&mut self, id: RequestId, env: &mut ReplicaContext<'_>) {
        if self
            .leader
            .as_mut()
            .is_some_and(|it| it.unlogged.pass_barrier(id))
        {
            return;
        }
        let Some(request) = self.pending.remove(id) else {
            return;
        };
        let Some(body) = request.body.as_ref().filter(|_| !request.traits.is_logged) else {
            return self.log(request, env);
        };
        if self.timeline.awaits_clock() {
            request.retry_later(env);
        } else if let Some(rejection) = request.unserved_by(&self.state.shard, request.part) {
            request.reject(rejection, env);
        } else if let Some(poll) = body.commands.first().and_then(|args| Poll::decode(args)) {
            match &mut self.leader {
                Some(leader) => leader.accept_poll(request, poll, request_context!(self, env)),
                None => request.redirect(env),
            }
        } else if let Some(body) = body.endpoint_body(Endpoint::Log) {
            match (&mut self.leader, protocol::decode(body)) {
                (Some(leader), Ok(read)) => {
                    leader.accept_change_read(request, read, request_context!(self, env))
                }
                (_, Err(error)) => request.fail(format!("ERR {error}"), env),
                (None, _) => request.redirect(env),
            }
        } else if let Some(op) = body.snapshot() {
            let cx = request_context!(self, env);
            self.frozen_reads
                .serve(request, op, self.leader.as_mut(), cx);
        } else if let Some(call) = body.machine() {
            self.serve_machine(request, call, env);
        } else {
            self.read(request, env);
        }
    }

    /// Serves a stale read from the state applied here, on any replica and without a majority.
    fn serve_stale(&mut self, mut request: LeaderRequest, env: &mut ReplicaContext<'_>) {
        let (body, applied_index) = (request.body.as_ref(), self.state.applied.index);
        if let Some(op) = body.and_then(Request::snapshot) {
            let cx = request_context!(self, env);
            self.frozen_reads
                .serve(request, op, self.leader.as_mut(), cx);
        } else if applied_index == 0 || !self.progress.is_consistent_at(applied_index) {
            request.redirect(env);
        } else if let Some(rejection) = request.outside(&self.state.shard, None) {
            request.reject(rejection, env);
        } else if let Some(query) = body.and_then(Request::machine) {
            self.queue_call(Call::Query, request, query, env);
        } else if let Some(get) = body.and_then(Request::stale_get) {
            request.body = Some(get);
            self.read(request, env);
        } else {
            request.fail("ERR malformed request", env);
        }
    }

    fn read(&mut self, request: LeaderRequest, env: &mut ReplicaContext<'_>) {
        let cx = request_context!(self, env);
        if let Some(request) = self.reads.read(request, self.leader.as_mut(), cx) {
            self.log(request, env);
        }
    }

    /// Serves a state machine request that needs no log entry and has passed the read barrier.
    fn serve_machine(
        &mut self,
        request: LeaderRequest,
        call: MachineRequest,
        env: &mut ReplicaContext<'_>,
    ) {
        let node = match call.op {
            MachineOp::Export => {
                return start_export(self.pending.add(request), call.body, &self.state, env);
            }
            MachineOp::Restore => Err("a restore must be logged".to_owned()),
            MachineOp::Leader => Ok(self.raft.node().clone()),
            MachineOp::HandOver => self
                .raft
                .hand_over(env.now, &String::from_utf8_lossy(&call.body)),
            _ => return self.queue_call(Call::Query, request, call, env),
        };
        let name = node.map(|node| Bytes::copy_from_slice(node.as_str().as_bytes()));
        request.finish(name.map(|name| encode_reply(Ok(name))), env);
    }

    /// Queues a check or a query for the state machine's next task.
    fn queue_call(
        &mut self,
        kind: fn(RequestId, Arc<dyn Machine>, MachineRequest) -> Call,
        request: LeaderRequest,
        mut call: MachineRequest,
        env: &mut ReplicaContext<'_>,
    ) {
        call.machine = machine_name(self.raft.group_id(), &self.state, env).unwrap_or(call.machine);
        let Some(machine) = self.state.machines.get(&call.machine).cloned() else {
            return request.redirect(env);
        };
        self.apply_queue
            .push_call(kind(self.pending.add(request), machine, call));
    }

    /// Handles a completed job: a long read, or requests that the leader appends.
    pub(crate) fn job_done(&mut self, result: JobResult, env: &mut ReplicaContext<'_>) {
        self.check_reads(env);
        self.reads
            .check_location(&self.state, self.raft.has_ended());
        if !self.reads.runs(result.number) {
            return self.with_leader(env, |leader, cx| leader.finish_job(result, cx));
        }
        if let Some(request) = self.reads.finish(result, request_context!(self, env)) {
            self.log(request, env);
        }
        self.reads
            .start_next(self.leader.as_ref(), request_context!(self, env));
    }
}
