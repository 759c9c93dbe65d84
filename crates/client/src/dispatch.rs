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
//! - [`order`]: keeps the writes to a key in the order of their calls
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
pub(crate) mod order;
pub(crate) mod routing;
mod schedule;
mod session;
mod sides;
mod silence;
pub(crate) mod survey;
pub(crate) mod target;
pub(crate) mod topology;

use std::collections::BTreeSet;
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
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::Instrument;

use crate::error::Error;
use crate::retry::RetryPolicy;
use calls::{PendingCall, Response};
use operation::Operation;
use order::{Superseded, Ticket, Turn};
use routing::{First, Routing};
use schedule::{Resend, Schedule};
use session::Sessions;
use topology::Shared;

/// One in this many timely requests records its duration.
const ROUND_TRIP_SAMPLING: usize = 16;
/// How much earlier than the client a node times out, so that its per-replica results still arrive
/// in time.
const REPLY_MARGIN: Duration = Duration::from_millis(100);
/// For this long after the first of a key's pipelined writes was sent to another node than the
/// leader, later ones wait for their replies so that they can go to the leader. A call that takes
/// longer may be waiting for one of them.
const MAX_WAIT_FOR_LEADER: Duration = Duration::from_millis(100);
/// Log filters refer to this module by this name.
const LOG_TARGET: &str = "rkv_client::operation";

/// The next step after one node's response.
enum Verdict {
    Done(Reply, Bytes),
    /// Nothing was applied; try the next candidate.
    Next(Error),
    End(Error),
}

/// Why an attempt has no reply.
enum Unanswered {
    Failed(Error),
    /// Earlier writes to its keys come first. The receiver completes when that may have changed.
    Blocked(oneshot::Receiver<()>),
    Superseded(Superseded),
}

impl From<Error> for Unanswered {
    fn from(error: Error) -> Unanswered {
        Unanswered::Failed(error)
    }
}

/// The state that the attempts of a write share. Both parts are `None` for a read.
#[derive(Clone, Copy, Default)]
struct WriteState<'a> {
    session: Option<&'a session::Write<'a>>,
    ticket: Option<&'a Ticket<'a>>,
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

/// Adds a resent request to `pending`. Returns the notification to wait for if it is blocked.
fn resend_to<T>(
    pending: &mut SmallVec<[T; 2]>,
    resent: Result<Option<T>, Unanswered>,
) -> Option<oneshot::Receiver<()>> {
    match resent {
        Ok(resent) => pending.extend(resent),
        Err(Unanswered::Blocked(change)) => return Some(change),
        Err(Unanswered::Failed(_) | Unanswered::Superseded(_)) => {}
    }
    None
}

/// Completes when a blocked resend should be tried again, and never if there is none.
async fn unblocked(ticket: Option<&Ticket<'_>>, change: &mut Option<oneshot::Receiver<()>>) {
    match ticket.zip(change.as_mut()) {
        Some((ticket, change)) => ticket.wait(change).await,
        None => std::future::pending().await,
    }
}

/// Returns the result of a write that was never sent, because a later one has replaced it.
fn superseded_result(outcome: Superseded) -> Result<(Reply, Bytes), Error> {
    let not_applied = || Error::Again {
        reason: "superseded".to_owned(),
        message: "the write was not sent, because a later one to its key may have been applied"
            .to_owned(),
    };
    Ok((*outcome.ok_or_else(not_applied)?, Bytes::new()))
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
        let number = self.shared.calls.number();
        let (mut session, ticket) = self.begin_write(operation, (now, until));
        let mut permit = None;
        let mut tries = 0;
        // Whether a custom policy has retried a write that may have been applied.
        let mut is_unsure = false;
        loop {
            let was_stopped = self.shared.check_not_stopped().is_err();
            if permit.is_none() {
                permit = self.acquire_permit(&mut now, until).await;
            }
            let write = WriteState {
                session: session.as_ref(),
                ticket: ticket.as_ref(),
            };
            let tried = match permit.is_some() && now < until {
                true => {
                    self.attempt(operation, write, (number, tries), (now, until))
                        .await
                }
                false => Err(Error::Timeout(operation.timeout).into()),
            };
            let tried = match tried {
                Ok(done) => Ok(done),
                Err(Unanswered::Failed(error)) => Err(error),
                Err(Unanswered::Superseded(outcome)) => return superseded_result(outcome),
                Err(Unanswered::Blocked(mut change)) => {
                    // The writes that wait for one key must not use up the permits of the others.
                    permit = None;
                    if let Some(ticket) = &ticket {
                        ticket.wait(&mut change).await;
                    }
                    now = Instant::now();
                    continue;
                }
            };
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
                    None if is_unsure && !error.was_maybe_applied() => {
                        error.after_unanswered_attempt()
                    }
                    None => error,
                };
                if let Some(ticket) = &ticket {
                    drop(permit);
                    ticket.settled().await;
                }
                span.record("tries", tries);
                span.record("error", tracing::field::display(&error));
                return Err(error);
            };
            tracing::debug!(target: LOG_TARGET, %error, tries, "attempt failed; retrying in {} ms", wait.as_millis());
            is_unsure |= error.was_maybe_applied();
            sleep(wait).await;
            now = Instant::now();
        }
    }

    /// Returns the session and the ticket of a write, as far as it has them.
    fn begin_write(
        &self,
        operation: &Operation,
        times: (Instant, Instant),
    ) -> (Option<session::Write<'_>>, Option<Ticket<'_>>) {
        if operation.is_repeatable {
            return (None, None);
        }
        let routing = self.shared.routing.load();
        let session = self.sessions.begin(&routing, operation);
        let discipline = operation.discipline(&routing, session.is_some());
        let ticket = (!operation.written.is_empty()).then(|| {
            Ticket::take(
                &self.shared.calls.writes,
                &operation.written,
                discipline,
                session.is_some(),
                times,
            )
        });
        (session, ticket)
    }

    /// Waits until an operation may be in flight, and advances `now`. `None` at the deadline.
    async fn acquire_permit(
        &self,
        now: &mut Instant,
        until: Instant,
    ) -> Option<SemaphorePermit<'_>> {
        if let Ok(permit) = self.in_flight.try_acquire() {
            return Some(permit);
        }
        let permit = timeout_at(until, self.in_flight.acquire()).await;
        *now = Instant::now();
        permit.ok()?.ok()
    }

    async fn attempt(
        &self,
        operation: &Operation,
        write: WriteState<'_>,
        (number, tries): (usize, u32),
        (mut now, until): (Instant, Instant),
    ) -> Result<(Reply, Bytes), Unanswered> {
        let WriteState { session, ticket } = write;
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
        let mut candidates = routing.candidates(&operation.key, tries as usize, first, |node| {
            lost.contains(node)
                || silent.contains(node)
                || cut_off.contains(node)
                || avoids_distant && shared.distances.is_distant(node)
        });
        drop(silent);
        let mut next = |now| -> Result<_, Unanswered> {
            if candidates.is_empty() {
                return Ok(None);
            }
            let position = match ticket {
                Some(ticket) => {
                    self.choose_in_order(ticket, &candidates, &cut_off, leader.is_some(), now)?
                }
                None => 0,
            };
            let peer = candidates.remove(position);
            let within = until.saturating_duration_since(now);
            Ok(Some((
                peer,
                self.send(peer, &routing, operation, write, within),
            )))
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
        // A node that is cut off can still apply a write if the partition heals.
        let may_abandon = ticket.is_none() || session.is_some();
        let mut last = None;
        // Set while a resend waits for earlier writes to be resent.
        let mut blocked_resend = None;
        loop {
            if pending.is_empty() {
                blocked_resend = None;
                match next(now)? {
                    Some(first) => pending.push(first),
                    None => {
                        shared.calls.request_refresh();
                        let no_nodes = || Error::Unreachable("the ring lists no nodes".to_owned());
                        return Err(last.unwrap_or_else(no_nodes).into());
                    }
                }
            }
            let nodes: SmallVec<[_; 2]> = pending.iter().map(|&(peer, _)| &peer.name).collect();
            let (peer, response) = tokio::select! {
                biased;
                response = first_response(&mut pending) => response,
                () = shared.splits.wait_until_cut_off(&nodes, now, || operation.target()),
                    if is_overdue && may_abandon =>
                {
                    return Err(operation.abandonment_error(survey::cut_off_text(nodes[0])).into());
                }
                () = &mut timer => {
                    let woken = Instant::now();
                    if woken >= until {
                        return Err(operation.timeout_error().into());
                    }
                    is_overdue = true;
                    let peers = pending.iter().map(|(peer, _)| *peer);
                    let has_alternative = routing.peers().len() > 1;
                    let is_silent = has_alternative && silences.report_overdue(peers, now, woken);
                    if schedule.step(woken, now, is_silent) {
                        blocked_resend = resend_to(&mut pending, next(woken));
                    }
                    timer.as_mut().reset(schedule.next_step_at());
                    continue;
                }
                () = unblocked(ticket, &mut blocked_resend) => {
                    blocked_resend = resend_to(&mut pending, next(Instant::now()));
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
                    return Err(error.into());
                }
                Verdict::End(error) if pending.is_empty() => return Err(error.into()),
                Verdict::End(error) => last = Some(error),
            }
        }
    }

    /// Returns the position of the candidate to which a write may be sent now.
    fn choose_in_order(
        &self,
        ticket: &Ticket<'_>,
        candidates: &[&Peer],
        cut_off: &BTreeSet<NodeName>,
        prefers_leader: bool,
        now: Instant,
    ) -> Result<usize, Unanswered> {
        let calls = &self.shared.calls;
        let position_of = |node: &NodeName| candidates.iter().position(|peer| peer.name == *node);
        let may_follow = |node: &NodeName, since: Instant| match position_of(node) {
            None => false,
            Some(0) => true,
            Some(_) if cut_off.contains(node) => false,
            Some(_) if prefers_leader && now < since + MAX_WAIT_FOR_LEADER => false,
            Some(_) => !calls.is_lost(node) && !calls.silences.silent_nodes().contains(node),
        };
        match ticket.turn(now, may_follow) {
            Turn::Free => Ok(0),
            Turn::Follow(node) => Ok(position_of(&node).unwrap_or(0)),
            Turn::Wait(change) => Err(Unanswered::Blocked(change)),
            Turn::Superseded(outcome) => Err(Unanswered::Superseded(outcome)),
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
        Some(self.send(
            peer,
            &routing,
            operation,
            WriteState::default(),
            operation.timeout,
        ))
    }

    fn send(
        &self,
        peer: &Peer,
        routing: &Routing,
        operation: &Operation,
        WriteState { session, ticket }: WriteState<'_>,
        remains: Duration,
    ) -> PendingCall<'_> {
        let shared = &self.shared;
        let within = remains - REPLY_MARGIN.min(remains / 5);
        let message = (
            routing.cluster(),
            session.map_or_else(|| operation.request.clone(), session::Write::attempt),
            operation.value.clone(),
        );
        let ticket = ticket.map(|ticket| ticket.number);
        shared
            .calls
            .send_ordered(&shared.transport, peer, within, ticket, message)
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
