//! Executes one operation, with failover, hedging and retries.
//!
//! ```text
//! operation -> attempt -> candidate 1 -> candidate 2 -> ... -> reply or error
//!                 ^                                                    |
//!                 +------------ retry policy, until the deadline ------+
//! ```
//!
//! An attempt tries the candidate nodes in order until one accepts the request. It moves on
//! immediately if a node is unreachable or redirects the client. If the attempt fails, the retry
//! policy decides whether to start another. A slow idempotent request is hedged to a second node.
//! A write in a session also moves on if a node fails or stays silent.
//!
//! - [`operation`]: the request and its parameters
//! - [`schedule`]: decides when a pending request is also sent to the next node
//! - [`session`]: makes a write to a Raft group safe to retry
//! - [`routing`]: orders the candidate nodes; [`leaders`] caches the leaders of shards
//! - [`distance`]: finds the nodes that are slow coordinators
//! - [`silence`]: finds the nodes that have stopped replying
//! - [`survey`]: finds network partitions; [`sides`] decides which nodes can serve a [`target`]
//! - [`calls`]: matches replies to in-flight requests
//! - [`connection`]: carries them over TCP, or to a node in the same process
//! - [`topology`]: refreshes the ring and probes unreachable nodes

pub(crate) mod calls;
pub(crate) mod connection;
mod distance;
pub(crate) mod leaders;
pub(crate) mod operation;
pub(crate) mod routing;
mod schedule;
mod session;
mod sides;
mod silence;
pub(crate) mod survey;
pub(crate) mod target;
pub(crate) mod topology;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::request::{Remedy, Reply};
use rkv_ring::NodeName;
use rkv_wire::transport::Peer;
use smallvec::SmallVec;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::Instrument;

use crate::error::Error;
use crate::retry::RetryPolicy;
use calls::{PendingCall, Response};
use operation::Operation;
use routing::{First, Routing};
use schedule::{Resend, Schedule};
use session::Sessions;
use topology::Shared;

/// One in this many timely requests records its duration.
const ROUND_TRIP_SAMPLING: usize = 16;
/// How much earlier than the client a node times out, so that its per-replica results still arrive
/// in time.
const REPLY_MARGIN: Duration = Duration::from_millis(100);
/// Log filters refer to this module by this name.
const LOG_TARGET: &str = "rkv_client::operation";

/// The next step after one node's response.
enum Verdict {
    Done(Reply, Bytes),
    /// Nothing was applied; try the next candidate.
    Next(Error),
    End(Error),
}

/// Waits for the first of the requests to complete, and removes it from the list.
async fn first_response<'a>(
    pending: &mut SmallVec<[(&'a Peer, PendingCall<'_>); 2]>,
) -> (&'a Peer, Response) {
    poll_fn(|cx| {
        for at in 0..pending.len() {
            if let Poll::Ready(response) = pending[at].1.poll_response(cx) {
                let (peer, _) = pending.swap_remove(at);
                return Poll::Ready((peer, response));
            }
        }
        Poll::Pending
    })
    .await
}

/// Executes the operations of a client and its clones.
pub(crate) struct Dispatcher {
    pub(crate) shared: Arc<Shared>,
    pub(crate) retry: Arc<dyn RetryPolicy>,
    in_flight: Semaphore,
    sessions: Sessions,
}

impl Dispatcher {
    /// Creates a dispatcher that executes up to `max_in_flight` operations at a time.
    pub(crate) fn new(
        shared: Arc<Shared>,
        retry: Arc<dyn RetryPolicy>,
        max_in_flight: usize,
    ) -> Dispatcher {
        Dispatcher {
            shared,
            retry,
            in_flight: Semaphore::new(max_in_flight),
            sessions: Sessions::default(),
        }
    }

    /// Executes `operation` within its timeout.
    pub(crate) async fn run(&self, operation: &Operation) -> Result<(Reply, Bytes), Error> {
        operation.check_size()?;
        let span = tracing::debug_span!(target: LOG_TARGET,
            "rkv",
            op = operation.name,
            key_bytes = operation.key.len(),
            value_bytes = operation.value.len(),
            tries = tracing::field::Empty,
            node = tracing::field::Empty,
            error = tracing::field::Empty,
        );
        self.tries(operation).instrument(span).await
    }

    async fn tries(&self, operation: &Operation) -> Result<(Reply, Bytes), Error> {
        let span = tracing::Span::current();
        let mut now = Instant::now();
        let until = now + operation.timeout;
        let in_flight = &self.in_flight;
        let _permit = match in_flight.try_acquire() {
            Ok(permit) => permit,
            Err(_) => match timeout_at(until, in_flight.acquire()).await {
                Ok(Ok(permit)) => {
                    now = Instant::now();
                    permit
                }
                _ => return Err(Error::Timeout(operation.timeout)),
            },
        };
        let number = self.shared.calls.number();
        let sessions = &self.sessions;
        let mut session = sessions.begin(&self.shared.routing.load(), operation);
        let mut tries = 0;
        loop {
            let was_stopped = self.shared.check_not_stopped().is_err();
            let tried = self.attempt(operation, session.as_ref(), (number, tries), (now, until));
            let tried = tried.await;
            self.shared.distances.record_request(now.elapsed());
            if let Err(error) = &tried
                && session.take_if(|it| it.is_declined(error)).is_some()
            {
                now = Instant::now();
                continue;
            }
            tries += 1;
            let error = match tried {
                Ok(done) => {
                    span.record("tries", tries);
                    return Ok(done);
                }
                Err(error) => error,
            };
            let retryable = session.as_ref().and_then(|it| it.retryable(&error));
            let wait = self
                .retry
                .after(tries, retryable.as_ref().unwrap_or(&error));
            let wait = wait.filter(|wait| Instant::now() + *wait < until);
            let wait = wait.filter(|_| !was_stopped);
            let Some(wait) = wait else {
                let error = match &session {
                    Some(session) => session.outcome(error),
                    None => error,
                };
                span.record("tries", tries);
                span.record("error", tracing::field::display(&error));
                return Err(error);
            };
            tracing::debug!(target: LOG_TARGET, %error, tries, "attempt failed; retrying in {} ms", wait.as_millis());
            sleep(wait).await;
            now = Instant::now();
        }
    }

    async fn attempt(
        &self,
        operation: &Operation,
        session: Option<&session::Write<'_>>,
        (number, tries): (usize, u32),
        (mut now, until): (Instant, Instant),
    ) -> Result<(Reply, Bytes), Error> {
        let shared = &self.shared;
        let routing = shared.routing.load_full();
        let lost = shared.calls.lost();
        let leader_scope = operation.leader_scope.clone();
        let leader_scope =
            leader_scope.map(|leader_scope| (leader_scope, routing.partition_of(&operation.key)));
        let leader = leader_scope.as_ref().filter(|_| tries == 0);
        let leader = leader.and_then(|leader_scope| shared.leaders.find(leader_scope));
        let first = match &leader {
            Some(leader) => First::Leader(leader),
            None => First::Any {
                replicas: Routing::eligible_coordinators(&operation.request),
                number,
            },
        };
        let avoids_distant = tries == 0 && leader.is_none();
        let silences = &shared.calls.silences;
        let silent = silences.silent_nodes();
        let cut_off = shared.splits.cut_off_from(|| operation.target());
        let mut candidates = routing
            .candidates(&operation.key, tries as usize, first, |node| {
                lost.contains(node)
                    || silent.contains(node)
                    || cut_off.contains(node)
                    || avoids_distant && shared.distances.is_distant(node)
            })
            .into_iter();
        drop(silent);
        let mut next = |now| {
            let peer = candidates.next()?;
            let within = until.saturating_duration_since(now);
            Some((peer, self.send(peer, &routing, operation, session, within)))
        };
        let mut pending: SmallVec<[_; 2]> = SmallVec::new();
        let resend = match session {
            Some(session) => Resend::Every(session.resend_after),
            None => operation.resend(),
        };
        let mut schedule = Schedule::new(resend, now, until);
        let mut timer = pin!(sleep_until(schedule.next_step_at()));
        let is_sampled = number.is_multiple_of(ROUND_TRIP_SAMPLING);
        let mut is_overdue = false;
        let mut last = None;
        loop {
            if pending.is_empty() {
                match next(now) {
                    Some(first) => pending.push(first),
                    None => {
                        shared.calls.request_refresh();
                        let no_nodes = || Error::Unreachable("the ring lists no nodes".to_owned());
                        return Err(last.unwrap_or_else(no_nodes));
                    }
                }
            }
            let nodes: SmallVec<[_; 2]> = pending.iter().map(|&(peer, _)| &peer.name).collect();
            let (peer, response) = tokio::select! {
                biased;
                response = first_response(&mut pending) => response,
                () = shared.splits.wait_until_cut_off(&nodes, now, || operation.target()),
                    if is_overdue =>
                {
                    return Err(operation.abandonment_error(survey::cut_off_text(nodes[0])));
                }
                () = &mut timer => {
                    let woken = Instant::now();
                    if woken >= until {
                        return Err(operation.timeout_error());
                    }
                    is_overdue = true;
                    let peers = pending.iter().map(|(peer, _)| *peer);
                    let has_alternative = routing.peers().len() > 1;
                    let is_silent = has_alternative && silences.report_overdue(peers, now, woken);
                    if schedule.step(woken, now, is_silent) {
                        pending.extend(next(woken));
                    }
                    timer.as_mut().reset(schedule.next_step_at());
                    continue;
                }
            };
            session.inspect(|it| it.record(&response));
            match self.classify(peer, response, operation) {
                Verdict::Done(reply, body) => {
                    if let (Some(leader_scope), Reply::Custom { node, .. }) = (leader_scope, &reply)
                    {
                        shared.leaders.record(leader_scope, node);
                    }
                    if is_sampled || is_overdue {
                        silences.record_round_trip(&peer.name, now.elapsed());
                    }
                    return Ok((reply, body));
                }
                // A node that is down must not hide that another has rejected the credentials.
                Verdict::Next(Error::Unreachable(_))
                    if matches!(last, Some(Error::TurnedAway(_))) =>
                {
                    now = Instant::now();
                }
                Verdict::Next(error) => {
                    last = Some(error);
                    now = Instant::now();
                }
                Verdict::End(error) if session.is_some_and(|it| it.may_resolve(&error)) => {
                    last = Some(error);
                    now = Instant::now();
                }
                Verdict::End(error) if session.is_some() && error.was_maybe_applied() => {
                    return Err(error);
                }
                Verdict::End(error) if pending.is_empty() => return Err(error),
                Verdict::End(error) => last = Some(error),
            }
        }
    }

    /// Sends `operation` to `node` once, without failover. `None` if the node is not a member.
    pub(crate) fn send_to(
        &self,
        node: &NodeName,
        operation: &Operation,
    ) -> Option<PendingCall<'_>> {
        let routing = self.shared.routing.load();
        let peer = routing.peers().iter().find(|peer| peer.name == *node)?;
        Some(self.send(peer, &routing, operation, None, operation.timeout))
    }

    fn send(
        &self,
        peer: &Peer,
        routing: &Routing,
        operation: &Operation,
        session: Option<&session::Write<'_>>,
        remains: Duration,
    ) -> PendingCall<'_> {
        let shared = &self.shared;
        let within = remains - REPLY_MARGIN.min(remains / 5);
        let message = (
            routing.cluster(),
            session.map_or_else(|| operation.request.clone(), session::Write::attempt),
            operation.value.clone(),
        );
        shared.calls.send(&shared.transport, peer, within, message)
    }

    fn classify(&self, peer: &Peer, response: Response, operation: &Operation) -> Verdict {
        let shared = &self.shared;
        let (ring, reply, body) = match response {
            Response::Reply(ring, reply, body) => (ring, *reply, body),
            Response::NotSent => {
                if let Err(error) = shared.check_not_stopped() {
                    return Verdict::Next(error);
                }
                return Verdict::Next(shared.transport.not_sent_error(peer));
            }
            Response::Lost => {
                let text = format!("the connection to {} was lost", peer.name);
                return match operation.is_repeatable {
                    true => Verdict::Next(Error::Unreachable(text)),
                    false => Verdict::End(Error::Unknown(text)),
                };
            }
        };
        if shared.routing.load().is_behind(&ring) {
            shared.calls.request_refresh();
        }
        match reply {
            Reply::Refused(refused) => {
                let remedy = refused.remedy;
                let lacks_replicas = refused.kind == "no_replicas";
                let error = Error::from(*refused);
                match remedy {
                    Remedy::Elsewhere => {
                        shared.calls.set_lost(&peer.name, true);
                        Verdict::Next(error)
                    }
                    // The replicas of a keyspace with a lower n may be on another side.
                    Remedy::Again if lacks_replicas && shared.splits.is_partitioned() => {
                        Verdict::Next(error)
                    }
                    _ => Verdict::End(error),
                }
            }
            reply => {
                tracing::Span::current().record("node", peer.name.as_str());
                Verdict::Done(reply, body)
            }
        }
    }
}
