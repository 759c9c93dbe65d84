//! Tracks in-flight requests and unreachable nodes.
//!
//! Requests to one node share a connection, and replies arrive in any order. A request completes in
//! one of three ways: it gets a reply, it never reached the node, or its connection is lost after
//! it may have.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::message::{Envelope, Message, RequestId};
use rkv_messages::request::{Reply, Request};
use rkv_ring::{ClusterId, Incarnation, NodeName, RingId};
use rkv_wire::handshake::PeerInfo;
use rkv_wire::transport::{Handler, Peer};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

use super::connection::Transport;
use super::order::{TicketNumber, WriteQueues};
use super::silence::Silences;

/// Interval between checks whether a connection has no more requests.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The outcome of one request.
#[derive(Debug)]
pub(crate) enum Response {
    /// A reply, with the ID of the replying node's ring.
    Reply(RingId, Box<Reply>, Bytes),
    /// The request was not delivered, so no node can have executed it.
    NotSent,
    /// The request was sent, and the connection was lost before a reply arrived.
    Lost,
}

/// The in-flight requests of one client, bounded by `MAX_IN_FLIGHT`.
#[derive(Default)]
pub(crate) struct Calls {
    waiting: Mutex<Waiting>,
    /// Never locked before `waiting`.
    pub(super) writes: Mutex<WriteQueues>,
    next: AtomicU64,
    /// Nodes that were unreachable at the last attempt.
    lost: ArcSwap<BTreeSet<NodeName>>,
    pub(super) silences: Silences,
    /// Whether a node has reported that it has lost or regained a quorum.
    needs_survey: AtomicBool,
    /// Requests a ring refresh.
    wakeup: Notify,
}

/// The requests without an outcome, and the state of their connections.
#[derive(Default)]
struct Waiting {
    requests: BTreeMap<u64, Waiter>,
    /// The nodes that have a connection. Requests for other nodes are still queued.
    connected: BTreeSet<NodeName>,
    /// The first unread request of each connection that its node is closing. No further request is
    /// queued for it, because the next connection could carry one that was reported as not sent.
    closing: BTreeMap<NodeName, RequestId>,
    /// The nodes whose connection takes no new request, each with the time at which that ends.
    draining: BTreeMap<NodeName, Instant>,
    /// The incarnation and boot that each node's latest connection has reached.
    processes: BTreeMap<NodeName, (Incarnation, u64)>,
}

impl Waiting {
    fn takes_requests(&self, node: &NodeName) -> bool {
        let is_draining = (self.draining.get(node)).is_some_and(|until| Instant::now() < *until);
        !is_draining && !self.closing.contains_key(node)
    }

    /// Returns whether the connection to `node` has requests without an outcome.
    fn awaits_replies(&self, node: &NodeName) -> bool {
        self.connected.contains(node) && self.requests.values().any(|it| it.node == *node)
    }

    /// Completes the requests that were written to the connection to `node`, if it had one.
    fn disconnect(&mut self, node: &NodeName, writes: &Mutex<WriteQueues>) {
        let first_unread = self.closing.remove(node);
        if !self.connected.remove(node) {
            return;
        }
        for (id, waiter) in std::mem::take(&mut self.requests) {
            if waiter.node != *node {
                self.requests.insert(id, waiter);
                continue;
            }
            let response = match first_unread {
                Some(first_unread) if id >= first_unread.0 => Response::NotSent,
                _ => Response::Lost,
            };
            waiter.complete(response, writes);
        }
    }
}

struct Waiter {
    node: NodeName,
    /// Set for an ordered write, whose outcome matters even after its caller has left.
    ticket: Option<TicketNumber>,
    sender: oneshot::Sender<Response>,
}

impl Waiter {
    fn complete(self, response: Response, writes: &Mutex<WriteQueues>) {
        if let Some(ticket) = self.ticket {
            let mut writes = writes.lock();
            writes.record_response(ticket, &self.node, &response, Instant::now);
        }
        // The caller may have dropped its receiver.
        let _ = self.sender.send(response);
    }
}

/// An in-flight request. Dropping it stops waiting for the reply.
pub(crate) struct PendingCall<'a> {
    calls: &'a Calls,
    id: u64,
    response: oneshot::Receiver<Response>,
    /// Whether the request stays registered if this is dropped.
    is_ordered: bool,
    is_complete: bool,
}

impl PendingCall<'_> {
    /// Waits for the outcome.
    pub(crate) async fn response(mut self) -> Response {
        poll_fn(|cx| self.poll_response(cx)).await
    }

    /// Polls for the outcome. Must not be called again after it returns `Ready`.
    pub(crate) fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Response> {
        let response = ready!(Pin::new(&mut self.response).poll(cx));
        self.is_complete = true;
        Poll::Ready(response.unwrap_or(Response::Lost))
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        // A completed request has already been removed.
        if !self.is_complete && !self.is_ordered {
            self.calls.waiting.lock().requests.remove(&self.id);
        }
    }
}

impl Calls {
    /// Sends a request to `peer`. `within` is the timeout that the node applies to it.
    pub(crate) fn send(
        &self,
        transport: &Transport,
        peer: &Peer,
        within: Duration,
        message: (Option<ClusterId>, Request, Bytes),
    ) -> PendingCall<'_> {
        self.send_ordered(transport, peer, within, None, message)
    }

    /// Like [`Calls::send`], and records the attempt and its outcome for `ticket`.
    pub(super) fn send_ordered(
        &self,
        transport: &Transport,
        peer: &Peer,
        within: Duration,
        ticket: Option<TicketNumber>,
        (cluster, request, body): (Option<ClusterId>, Request, Bytes),
    ) -> PendingCall<'_> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, response) = oneshot::channel();
        let message = Message::Request {
            id: RequestId(id),
            within_ms: u32::try_from(within.as_millis()).unwrap_or(u32::MAX).max(1),
            cluster,
            request,
            body,
        };
        let envelope = Envelope { clock: 0, message };
        let node = peer.name.clone();
        let mut waiting = self.waiting.lock();
        waiting.requests.insert(
            id,
            Waiter {
                node,
                ticket,
                sender,
            },
        );
        // Send under the lock, so that every request in the map has been queued on its connection.
        let is_queued = waiting.takes_requests(&peer.name) && transport.send(peer, envelope);
        if let Some(ticket) = ticket {
            // The clock is read afterwards, because the node counts from the time of queueing.
            let deadline = Instant::now() + within;
            self.writes
                .lock()
                .record_attempt(ticket, &peer.name, deadline);
        }
        drop(waiting);
        if !is_queued {
            self.complete(id, Response::NotSent);
        }
        PendingCall {
            calls: self,
            id,
            response,
            is_ordered: ticket.is_some(),
            is_complete: false,
        }
    }

    /// Sends no request to `node` until its earlier ones have completed, or for at most `within`.
    /// Then reports the remaining ones as lost, and calls `reconnect`.
    pub(crate) async fn drain(&self, node: &NodeName, within: Duration, reconnect: impl FnOnce()) {
        let until = Instant::now() + within;
        self.waiting.lock().draining.insert(node.clone(), until);
        while Instant::now() < until && self.waiting.lock().awaits_replies(node) {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
        let mut waiting = self.waiting.lock();
        // A close notice does not apply, because the next connection sends what is still queued.
        waiting.closing.remove(node);
        waiting.disconnect(node, &self.writes);
        waiting.draining.remove(node);
        reconnect();
    }

    /// Returns the sequence number of the next request.
    pub(crate) fn number(&self) -> usize {
        self.next.load(Ordering::Relaxed) as usize
    }

    /// Returns whether `node` was unreachable at the last attempt.
    pub(crate) fn is_lost(&self, node: &NodeName) -> bool {
        self.lost.load().contains(node)
    }

    /// Returns all unreachable nodes.
    pub(crate) fn lost(&self) -> Arc<BTreeSet<NodeName>> {
        self.lost.load_full()
    }

    /// Marks `node` as unreachable or reachable. A newly unreachable node triggers a ring refresh.
    pub(crate) fn set_lost(&self, node: &NodeName, is_lost: bool) {
        if self.is_lost(node) == is_lost {
            return;
        }
        self.lost.rcu(|lost| {
            let mut lost = BTreeSet::clone(lost);
            match is_lost {
                true => lost.insert(node.clone()),
                false => lost.remove(node),
            };
            lost
        });
        if is_lost {
            self.request_refresh();
        }
    }

    /// Requests a ring refresh.
    pub(crate) fn request_refresh(&self) {
        self.wakeup.notify_one();
    }

    /// Returns whether a node's report since the last call requires the tables of all members.
    pub(crate) fn take_survey_request(&self) -> bool {
        self.needs_survey.swap(false, Ordering::AcqRel)
    }

    /// Waits until a refresh is requested. Supports a single waiter.
    pub(crate) async fn refresh_requested(&self) {
        self.wakeup.notified().await;
    }

    fn complete(&self, id: u64, response: Response) {
        let waiting = self.waiting.lock().requests.remove(&id);
        if let Some(waiting) = waiting {
            waiting.complete(response, &self.writes);
        }
    }

    fn fail_unsent(&self, undelivered: Vec<Envelope>) {
        for envelope in undelivered {
            if let Message::Request { id, .. } = envelope.message {
                self.complete(id.0, Response::NotSent);
            }
        }
    }
}

impl Handler for Calls {
    fn messages(&self, from: &PeerInfo, envelopes: &mut Vec<Envelope>) {
        rkv_yielding::came(envelopes.len());
        for envelope in envelopes.drain(..) {
            self.message(from, envelope);
        }
    }

    fn message(&self, from: &PeerInfo, envelope: Envelope) {
        let Message::Reply {
            id,
            ring,
            reply,
            body,
        } = envelope.message
        else {
            return;
        };
        if id == RequestId::UNSOLICITED {
            self.needs_survey.store(true, Ordering::Release);
            return self.request_refresh();
        }
        let mut all = self.waiting.lock();
        if let Entry::Occupied(waiting) = all.requests.entry(id.0)
            && waiting.get().node == from.name
        {
            let waiting = waiting.remove();
            drop(all);
            waiting.complete(Response::Reply(ring, reply, body), &self.writes);
        }
    }

    fn unreachable(&self, name: &NodeName, undelivered: Vec<Envelope>) {
        self.set_lost(name, true);
        self.silences.forget(name);
        self.fail_unsent(undelivered);
        self.waiting.lock().disconnect(name, &self.writes);
    }

    fn is_missed(&self, name: &NodeName) -> bool {
        self.writes.lock().depends_on(name)
    }

    fn refused(&self, name: &NodeName) {
        self.writes.lock().record_exit(name, Instant::now());
    }

    fn appeared(&self, peer: &PeerInfo) {
        let mut waiting = self.waiting.lock();
        // After `drain`, a connection ends without a call of `unreachable`.
        waiting.closing.remove(&peer.name);
        waiting.connected.insert(peer.name.clone());
        let process = (peer.incarnation, peer.boot);
        let previous = waiting.processes.insert(peer.name.clone(), process);
        drop(waiting);
        if previous.is_some_and(|previous| previous != process) {
            self.writes.lock().record_exit(&peer.name, Instant::now());
        }
        self.silences.record_data(&peer.name);
    }

    fn received_data(&self, from: &NodeName) {
        self.silences.record_data(from);
    }

    fn closing(&self, name: &NodeName, first_unread: RequestId) {
        let mut waiting = self.waiting.lock();
        waiting.closing.insert(name.clone(), first_unread);
    }

    fn overloaded(&self, _: &NodeName, undelivered: Vec<Envelope>) {
        self.fail_unsent(undelivered);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(waiting: &mut Waiting, id: u64, node: &str) -> oneshot::Receiver<Response> {
        let (sender, response) = oneshot::channel();
        let node = node.into();
        waiting.requests.insert(
            id,
            Waiter {
                node,
                ticket: None,
                sender,
            },
        );
        response
    }

    #[test]
    fn failed_dial_leaves_a_queued_request_pending() {
        let mut waiting = Waiting::default();
        let mut response = wait(&mut waiting, 1, "a");
        waiting.disconnect(&"a".into(), &Mutex::default());
        assert!(response.try_recv().is_err());

        waiting.connected.insert("a".into());
        waiting.disconnect(&"a".into(), &Mutex::default());
        assert!(matches!(response.try_recv(), Ok(Response::Lost)));
    }

    #[test]
    fn close_notice_applies_to_later_requests_of_one_connection() {
        let mut waiting = Waiting::default();
        waiting.connected.extend(["a".into(), "b".into()]);
        let mut read = wait(&mut waiting, 1, "a");
        let mut unread = wait(&mut waiting, 2, "a");
        let mut of_other_node = wait(&mut waiting, 3, "b");
        waiting.closing.insert("a".into(), RequestId(2));
        waiting.disconnect(&"a".into(), &Mutex::default());
        assert!(matches!(read.try_recv(), Ok(Response::Lost)));
        assert!(matches!(unread.try_recv(), Ok(Response::NotSent)));
        assert!(of_other_node.try_recv().is_err());

        waiting.connected.insert("a".into());
        let mut of_next_connection = wait(&mut waiting, 4, "a");
        waiting.disconnect(&"a".into(), &Mutex::default());
        assert!(matches!(of_next_connection.try_recv(), Ok(Response::Lost)));
    }
}
