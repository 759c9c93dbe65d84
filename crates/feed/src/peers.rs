//! Calls between the members of a cluster, with timeouts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::channel::{mpsc, oneshot};
use futures::future::{Either, select};
use parking_lot::Mutex;
use rkv_changes::Error;
use rkv_changes::protocol::{decode, encode};
use rkv_kv::NodeCore;
use rkv_ring::{NodeName, RingId};

use crate::protocol::{Body, Frame, Reply, Request, Token};
use crate::{Environment, Pending};

/// Further requests are dropped, and their callers time out.
const MAX_QUEUED_REQUESTS: usize = 1_024;

/// A request, with its sender, the sender's ring and its ID.
pub(crate) type Incoming = (NodeName, RingId, Token, Request);

/// The calls of one node.
pub(crate) struct Peers {
    pub(crate) node: Arc<NodeCore>,
    pub(crate) env: Arc<dyn Environment>,
    calls: Mutex<BTreeMap<Token, oneshot::Sender<Result<Reply, Error>>>>,
    inbox: Mutex<mpsc::Sender<Incoming>>,
}

/// Forgets a call when its future is dropped.
struct CallGuard<'a>(&'a Peers, Token);

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.0.calls.lock().remove(&self.1);
    }
}

impl Peers {
    /// Also returns the requests that this node must serve.
    pub(crate) fn new(
        node: Arc<NodeCore>,
        env: Arc<dyn Environment>,
    ) -> (Peers, mpsc::Receiver<Incoming>) {
        let (inbox, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (calls, inbox) = (Mutex::default(), Mutex::new(inbox));
        (
            Peers {
                node,
                env,
                calls,
                inbox,
            },
            requests,
        )
    }

    pub(crate) fn boot(&self) -> u64 {
        self.node.host().vnode_settings().boot
    }

    pub(crate) fn max_request_age_ms(&self) -> u64 {
        self.node.host().vnode_settings().void_after_ms
    }

    pub(crate) fn fresh_token(&self) -> Token {
        (self.boot(), self.node.coordinator().fresh_id().0)
    }

    /// Sends a request at once, unless `to` is down. Dropping the result does not cancel it.
    pub(crate) fn call(
        &self,
        to: &NodeName,
        ring: RingId,
        request: Request,
        timeout_ms: u64,
    ) -> Pending<'_, Reply> {
        let (id, (sender, reply)) = (self.fresh_token(), oneshot::channel());
        if !self.node.view().is_down(to) {
            self.calls.lock().insert(id, sender);
            self.send(to, ring, id, Body::Request(request));
        }
        let (guard, to) = (CallGuard(self, id), to.clone());
        Box::pin(async move {
            let _guard = guard;
            match select(reply, self.env.sleep(timeout_ms)).await {
                Either::Left((Ok(reply), _)) => reply,
                _ => Err(Error::Unavailable(format!("{to} does not reply"))),
            }
        })
    }

    pub(crate) fn send(&self, to: &NodeName, ring: RingId, id: Token, body: Body) {
        let frame = Frame { ring, id, body };
        match to == self.node.me() {
            true => self.deliver(to, frame),
            false => self.env.send(to, encode(&frame)),
        }
    }

    pub(crate) fn receive(&self, from: &NodeName, body: &Bytes) {
        let (view, Ok(frame)) = (self.node.view(), decode::<Frame>(body)) else {
            return;
        };
        if frame.ring.supersedes(&view.id()) {
            self.node.looks_for_ring(from);
        }
        if frame.ring.cluster == view.id().cluster && view.ring().members.contains_key(from) {
            self.deliver(from, frame);
        }
    }

    fn deliver(&self, from: &NodeName, Frame { ring, id, body }: Frame) {
        match body {
            Body::Request(request) => {
                let _ = (self.inbox.lock()).try_send((from.clone(), ring, id, request));
            }
            Body::Reply(reply) => {
                let caller = self.calls.lock().remove(&id);
                if let Some(caller) = caller {
                    let _ = caller.send(reply);
                }
            }
        }
    }
}
