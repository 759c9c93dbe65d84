//! A put or get as its caller submits it, and its conversion to a state machine.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::packed::PackedPage;
use rkv_quorum::batch::Votes;
use rkv_quorum::{
    Get, GetOutcome, GetPolicy, Object, Put, PutOutcome, PutPolicy, Timestamp, WriteOp,
};
use rkv_ring::Preflist;
use rkv_storage::StoreKey;
use rkv_vnode::{Fault, View};

use super::in_flight::{InFlight, Machine};
use super::page::{PageRead, PageReplies};
use super::reread::Reread;
use super::{Coordinator, KeyLocation, Now, RequestTiming};
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::read_watermark;
use crate::metrics::Op;

pub(super) type PutDone = Done<Result<PutOutcome, KvError>>;
pub(super) type GetDone = Done<Result<GetOutcome, KvError>>;

/// The result of a read that reaches fewer than r owners, and too few fallbacks with the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// An error.
    Quorum,
    /// See [`Get::allow_lone_owner`]. The caller must not write what it has read.
    LoneOwner,
    /// See [`Get::allow_partial`].
    Partial,
}

/// A put or get of one record, or the read of a page.
pub(crate) struct Operation {
    pub(super) location: KeyLocation,
    /// Size of the key and the written value.
    pub(super) bytes: usize,
    pub(super) op: Op,
    pub(super) kind: Kind,
    pub(super) is_reread: bool,
    /// When the caller issued a put, if its timeout counts from then rather than from its start.
    issued_ms: Option<u64>,
}

/// The parameters of an operation, and its callback until the caller has been answered.
pub(super) enum Kind {
    Put(PutPolicy, Content, Timestamp, Option<PutDone>),
    Get(GetPolicy, ReadMode, Option<GetDone>),
    Page(GetPolicy, Option<Box<PageRead>>),
}

/// A [`WriteOp`] whose rare and large variants are boxed.
pub(super) enum Content {
    Value(Bytes, Option<u64>),
    Other(Box<WriteOp>),
}

impl Content {
    /// Returns whether replicas get it as a merge, which a batch cannot carry.
    pub(super) fn is_merge(&self) -> bool {
        matches!(self, Content::Other(write_op) if matches!(**write_op, WriteOp::Merge(_)))
    }

    fn write_op(&self) -> WriteOp {
        match self {
            Content::Value(body, at_ms) => WriteOp::Value {
                body: body.clone(),
                at_ms: *at_ms,
            },
            Content::Other(write_op) => WriteOp::clone(write_op),
        }
    }
}

impl Operation {
    pub(crate) fn put(
        location: KeyLocation,
        (write_op, stamp): (WriteOp, Timestamp),
        policy: PutPolicy,
        done: PutDone,
    ) -> Operation {
        let bytes = location.key.len() + write_op.bytes();
        let op = match write_op {
            WriteOp::Tombstone | WriteOp::Element { body: None, .. } => Op::Delete,
            _ => Op::Put,
        };
        let content = match write_op {
            WriteOp::Value { body, at_ms } => Content::Value(body, at_ms),
            other => Content::Other(Box::new(other)),
        };
        Operation {
            location,
            bytes,
            op,
            kind: Kind::Put(policy, content, stamp, Some(done)),
            is_reread: false,
            issued_ms: None,
        }
    }

    /// Makes the timeout of a put count from the monotonic time `issued_ms`.
    pub(crate) fn issued_at(self, issued_ms: u64) -> Operation {
        Operation {
            issued_ms: Some(issued_ms),
            ..self
        }
    }

    /// Shortens the timeout of a put that starts at `now` by the time since it was issued. Call it
    /// once.
    pub(super) fn deduct_wait(&mut self, now: Now) {
        if let (Kind::Put(policy, ..), Some(issued_ms)) = (&mut self.kind, self.issued_ms) {
            let waited_ms = now.ms().saturating_sub(issued_ms);
            policy.timeout_ms = policy.timeout_ms.saturating_sub(waited_ms);
        }
    }

    pub(crate) fn get(
        location: KeyLocation,
        (policy, mode): (GetPolicy, ReadMode),
        done: GetDone,
    ) -> Operation {
        Operation {
            bytes: location.key.len(),
            location,
            op: Op::Get,
            kind: Kind::Get(policy, mode, Some(done)),
            is_reread: false,
            issued_ms: None,
        }
    }

    /// Returns the read of `page`, and of the metadata record at `location`, which counts as `op`.
    /// `done` gets `None` if the caller must use another way; see `page`.
    pub(crate) fn page(
        location: KeyLocation,
        page: PackedPage,
        (policy, op): (GetPolicy, Op),
        done: Done<Option<PageReplies>>,
    ) -> Operation {
        Operation {
            bytes: location.key.len() + page.from.len() + page.to.len(),
            location,
            op,
            kind: Kind::Page(PageRead::policy(policy), Some(PageRead::new(page, done))),
            issued_ms: None,
            is_reread: false,
        }
    }

    /// Returns the parameters for repeating a get. `None` if this is the repetition, or no get.
    pub(super) fn reread(&self) -> Option<Reread> {
        match self.kind {
            Kind::Get(policy, mode, _) if !self.is_reread => Some(Reread {
                location: self.location.clone(),
                policy,
                mode,
            }),
            _ => None,
        }
    }

    pub(super) fn keyspace(&self) -> u32 {
        StoreKey::keyspace_of(&self.location.key).unwrap_or_default()
    }

    pub(super) fn preflist<'a>(&self, view: &'a View) -> &'a Arc<Preflist> {
        view.preflist(view.ring().partition_of(self.location.slot))
    }

    /// Returns whether this node is the only owner that takes part.
    pub(super) fn is_local(&self, view: &View) -> bool {
        let (Kind::Put(PutPolicy { n, .. }, ..)
        | Kind::Get(GetPolicy { n, .. }, ..)
        | Kind::Page(GetPolicy { n, .. }, _)) = self.kind;
        let places = || self.preflist(view).places.iter().take(n.into());
        view.may_be_alone(n) && places().all(|it| it.node == *view.me())
    }

    /// Returns the timing of the operation if it starts at `now`.
    pub(super) fn times(&self, now: Now) -> RequestTiming {
        let timeout_ms = match &self.kind {
            Kind::Put(policy, ..) => policy.timeout_ms,
            Kind::Get(policy, ..) | Kind::Page(policy, _) => policy.timeout_ms,
        };
        let until_ms = now.ms().saturating_add(timeout_ms);
        RequestTiming { now, until_ms }
    }

    /// Returns the object that a put sends first.
    pub(super) fn object(&self) -> Option<Object> {
        match &self.kind {
            Kind::Put(_, Content::Value(body, None), stamp, _) => {
                Some(Object::value(*stamp, body.clone()))
            }
            Kind::Put(_, content, stamp, _) => Some(content.write_op().stamped(*stamp)),
            Kind::Get(..) | Kind::Page(..) => None,
        }
    }
}

/// Removes flushed data from a result. A replica may have replied before it learned of a flush that
/// this node already knows. Replaces the result with an error if the keyspace was dropped.
pub(super) fn hide_flushed(result: &mut Result<GetOutcome, KvError>, view: &View, keyspace: u32) {
    match read_watermark(view, keyspace) {
        Ok(0) => {}
        Ok(floor) => {
            if let Ok(got) = result {
                got.object = got.object.take().and_then(|object| object.above(floor));
            }
        }
        Err(error) => *result = Err(error),
    }
}

impl Coordinator {
    /// Starts an operation outside of any batch.
    pub(super) fn start_alone(
        &self,
        mut operation: Operation,
        preflist: &Arc<Preflist>,
        times: RequestTiming,
    ) {
        let quorum = match &mut operation.kind {
            Kind::Put(policy, ..) => policy.w,
            Kind::Get(policy, ..) => policy.r,
            Kind::Page(_, read) => return read.take().map_or((), |read| read.abandon()),
        };
        let mut request = self.request_of(operation, preflist, times);
        let (key, now_ms) = (&request.location.key, times.now.ms());
        match &mut request.machine {
            Machine::Put(put, _) => {
                self.joint.impose(put, key, preflist, &self.clock, now_ms);
                put.await_suspects(|node| !self.closed.contains(node));
            }
            Machine::Get(get, ..) => {
                self.spare(get, self.sparing_from, now_ms);
                get.await_suspects(|node| !self.closed.contains(node));
            }
            Machine::Ask(..) | Machine::Abandoned(..) => {}
        }
        self.begin(request, quorum);
    }

    /// Returns the state machine that continues an operation of a batch.
    pub(super) fn resume(&self, operation: Operation, votes: &Votes, began: Now) -> Box<InFlight> {
        let times = operation.times(began);
        let mut request = self.request_of(operation, votes.preflist(), times);
        request.first_sub_requests = votes.awaited().last().map_or(0, |(_, id)| id.0);
        match &mut request.machine {
            Machine::Put(put, _) => votes.replay_put(put, began.ms(), &self.clock),
            Machine::Get(get, ..) => votes.replay_get(get, began.ms()),
            Machine::Abandoned(awaited, _) => awaited.extend(votes.awaited_nodes()),
            Machine::Ask(..) => {}
        }
        request
    }

    fn request_of(
        &self,
        operation: Operation,
        preflist: &Arc<Preflist>,
        times: RequestTiming,
    ) -> Box<InFlight> {
        let (keyspace, reread) = (operation.keyspace(), operation.reread());
        let machine = match operation.kind {
            Kind::Put(policy, content, stamp, done) => {
                let mut put =
                    Put::new(policy, preflist, content.write_op(), stamp, self.me.clone());
                put.set_issued_ms(operation.issued_ms.unwrap_or(times.now.ms()));
                Machine::Put(Box::new(put), done)
            }
            Kind::Get(policy, mode, done) => {
                let (mut get, host) = (Get::new(policy, preflist), self.router.host().clone());
                get.set_flush_watermark(host.view_now().floors().of(keyspace));
                match mode {
                    ReadMode::Quorum => {}
                    ReadMode::LoneOwner => get.allow_lone_owner(),
                    ReadMode::Partial => get.allow_partial(),
                }
                match host.fault() {
                    Fault::FallbackAbsenceVotes => get.count_absence(),
                    Fault::GetNeverHedges => get.never_hedge(),
                    _ => {}
                }
                let done = done.map(|done| -> GetDone {
                    Box::new(move |mut result| {
                        hide_flushed(&mut result, &host.view_now(), keyspace);
                        done(result);
                    })
                });
                Machine::Get(Box::new(get), done, Vec::new())
            }
            Kind::Page(_, read) => Machine::Abandoned(Vec::new(), read),
        };
        Box::new(InFlight {
            machine,
            op: operation.op,
            location: operation.location,
            times,
            bytes: operation.bytes,
            first_sub_requests: 0,
            reread,
        })
    }
}
