//! Reads one page of a range of store keys from a quorum of replicas.
//!
//! Collections, scans and searches share this driver, and merge the pages themselves.
//! `page_quorum` makes its decisions, and `resend` schedules repeated queries. A small page of
//! elements is first tried as part of a batch, which needs neither.

mod page_quorum;
mod resend;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::items::read_items;
use rkv_messages::listing::WITH_EVIDENCE;
use rkv_messages::message::{Answer, Command, Role};
use rkv_messages::packed::{MAX_PAGE_ELEMENTS, PackedPage};
use rkv_messages::rebuilding;
use rkv_quorum::policy::GetPolicy;
use rkv_ring::{NodeName, Preflist, Slot};
use rkv_storage::StoreKey;
use smallvec::SmallVec;

use crate::coordinate::{
    Coordinator, KeyLocation, OnSuspicion, Operation, PageReplies, ReadKind, Reply, VnodeCommand,
};
use crate::environment::Done;
use crate::error::KvError;
use crate::keyspace::read_watermark;
use crate::local_node::LocalNode;
use crate::metrics::Op;
use crate::replica::KV;
use crate::trampoline;

use page_quorum::{PageQuorum, Query, Status, Step};
pub(crate) use resend::ResendTimer;

/// Maximum number of elements in a reply whose reader continues without yielding.
const MAX_INLINE_ELEMENTS: usize = 128;

/// A request for one page.
pub(crate) struct RangeRequest {
    pub(crate) keyspace: u32,
    /// The slot that selects the partition.
    pub(crate) slot: Slot,
    /// [`Command::Keys`] or [`Command::Parts`].
    pub(crate) command: Command,
    pub(crate) policy: GetPolicy,
    /// Whether a lack of replicas fails the read at once, unless an owner is merely suspected or
    /// uses another ring, or all owners are up. Otherwise the read is retried until its timeout.
    pub(crate) fails_fast: bool,
}

/// One replica's reply; see [`Answer::Keys`].
#[derive(Debug, Default)]
pub(crate) struct ReplicaPage {
    pub(crate) items: Vec<(Bytes, Bytes)>,
    pub(crate) live: u32,
    pub(crate) next: Option<Bytes>,
}

/// The replies of a quorum.
pub(crate) struct Pages {
    /// Never empty.
    pub(crate) replies: Vec<ReplicaPage>,
    /// The node of each reply.
    pub(crate) nodes: Vec<NodeName>,
    /// Whether they may lack writes that a majority has acknowledged.
    pub(crate) is_partial: bool,
    /// The last slot that all of them cover. A resize may split the partition during the read.
    pub(crate) last_slot: u16,
}

impl Pages {
    /// Decodes the replies to a page of the collection in `slot`. `None` if one is malformed.
    fn of_batch(replies: PageReplies, slot: Slot) -> Option<Pages> {
        let nodes = replies.iter().map(|reply| reply.node.clone()).collect();
        let replies = replies.into_iter().map(|reply| {
            let items = read_items(reply.items).ok()?;
            let live = items
                .iter()
                .filter(|(key, _)| StoreKey::is_part(key))
                .count() as u32;
            let next = reply.next;
            Some(ReplicaPage { items, live, next })
        });
        Some(Pages {
            replies: replies.collect::<Option<_>>()?,
            nodes,
            is_partial: false,
            last_slot: slot.0,
        })
    }
}

/// A read in progress.
struct RangeRead {
    request: RangeRequest,
    quorum: PageQuorum,
    began_ms: u64,
    last_slot: u16,
    /// The last error that a replica has replied with.
    failure: Option<String>,
    done: Done<Result<Pages, KvError>>,
}

/// `None` once the read has completed.
type SharedRead = Arc<Mutex<Option<RangeRead>>>;

impl RangeRead {
    fn remaining_ms(&self, now_ms: u64) -> u64 {
        let elapsed_ms = now_ms.saturating_sub(self.began_ms);
        self.request.policy.timeout_ms.saturating_sub(elapsed_ms)
    }

    fn record(&mut self, query: &Query, reply: Option<Reply>, now_ms: u64) {
        let unwrapped = reply.as_ref().and_then(|it| rebuilding::unwrap(&it.answer));
        let is_rebuilding = unwrapped.is_some();
        let result = match reply.map(|reply| (unwrapped.unwrap_or(reply.answer), reply.body)) {
            Some((Answer::Keys { live, next }, body)) => read_items(body)
                .map(|items| ReplicaPage { items, live, next })
                .map_err(|_| Status::Lost),
            Some((Answer::Busy, _)) => Err(Status::Busy),
            Some((Answer::NotOwner(_) | Answer::Behind(_), _)) => Err(Status::Misrouted),
            Some((Answer::Failed { text, .. }, _)) => {
                self.failure = Some(format!("{}: {text}", query.node));
                Err(Status::Lost)
            }
            None if self.remaining_ms(now_ms) == 0 => Err(Status::TimedOut),
            _ => Err(Status::Lost),
        };
        match result {
            Ok(page) if is_rebuilding => self.quorum.record_rebuilding(query, page),
            result => self.quorum.record(query, result),
        }
    }
}

component! {
    /// Drives the range reads that this node coordinates.
    pub(crate) struct RangeReader {
        node: Arc<LocalNode>,
        coordinator: Arc<Coordinator>,
    }
    state {
        turn: AtomicUsize,
    }
}

impl RangeReader {
    /// Reads one page, and calls `done` exactly once. It may start another read, which neither
    /// grows the stack nor keeps the thread from its other work.
    pub(crate) fn read(
        self: &Arc<Self>,
        request: RangeRequest,
        done: Done<Result<Pages, KvError>>,
    ) {
        let (whole, page) = match &request.command {
            Command::Parts {
                whole,
                from,
                to,
                most,
                bare,
            } if *most <= MAX_PAGE_ELEMENTS => {
                let (from, to) = (Bytes::clone(from), Bytes::clone(to));
                let (most, bare) = (*most as u8, *bare);
                (
                    whole.clone(),
                    PackedPage {
                        from,
                        to,
                        most,
                        bare,
                    },
                )
            }
            _ => return self.read_alone(request, done),
        };
        let (slot, policy) = (request.slot, request.policy);
        let reader = Arc::downgrade(self);
        let done = Box::new(move |replies: Option<PageReplies>| {
            match (
                replies.and_then(|it| Pages::of_batch(it, slot)),
                reader.upgrade(),
            ) {
                (Some(pages), _) => done(Ok(pages)),
                (None, Some(reader)) => reader.read_alone(request, done),
                (None, None) => {}
            }
        });
        let location = KeyLocation { slot, key: whole };
        let operation = Operation::page(location, page, (policy, Op::Other), done);
        let coordinator = self.coordinator.clone();
        trampoline::run(self.node.env(), move || coordinator.submit(operation));
    }

    fn read_alone(self: &Arc<Self>, request: RangeRequest, done: Done<Result<Pages, KvError>>) {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let mut quorum = PageQuorum::new(request.policy, turn);
        if matches!(request.command, Command::Parts { .. }) {
            quorum.allow_hint_reads();
        }
        let shared = Arc::new(Mutex::new(Some(RangeRead {
            quorum,
            request,
            began_ms: self.node.now_ms(),
            last_slot: u16::MAX,
            failure: None,
            done,
        })));
        let reader = self.clone();
        trampoline::run(self.node.env(), move || reader.tick(shared));
    }

    /// Advances the read now and on every tick until it completes.
    fn tick(self: &Arc<Self>, shared: SharedRead) {
        self.advance(&shared, |read, now_ms| read.quorum.tick(now_ms));
        if shared.lock().is_some() {
            self.node.defer(self, move |reader| reader.tick(shared));
        }
    }

    /// Applies `event` to the read. Then sends the queries that are due, or completes it.
    fn advance(self: &Arc<Self>, shared: &SharedRead, event: impl FnOnce(&mut RangeRead, u64)) {
        let mut state = shared.lock();
        let Some(read) = &mut *state else {
            return;
        };
        let (view, now_ms, slot) = (self.node.view(), self.node.now_ms(), read.request.slot);
        if let Err(error) = read_watermark(&view, read.request.keyspace) {
            let read = state.take();
            drop(state);
            if let Some(read) = read {
                (read.done)(Err(error));
            }
            return;
        }
        event(read, now_ms);
        let partition = view.ring().partition_of(slot);
        let preflist = view.preflist(partition);
        read.last_slot = (read.last_slot).min(*view.ring().partitions.slots(partition).end());
        let mut queries = SmallVec::<[_; 2]>::new();
        let is_partial = loop {
            let order = self.coordinator.order().load();
            match read.quorum.next(preflist, &order, now_ms) {
                Step::Done { is_partial } => break Some(is_partial),
                Step::Retry if read.remaining_ms(now_ms) == 0 => break None,
                Step::Query(query) => queries.push(query),
                Step::Retry if !self.may_retry(read, preflist) => break None,
                Step::Wait | Step::Retry if queries.is_empty() => return,
                Step::Wait | Step::Retry => {
                    let command = VnodeCommand {
                        service: KV,
                        slot,
                        ring: preflist.ring,
                        command: read.request.command.clone(),
                        body: match read.request.command {
                            Command::Keys { .. } => Bytes::from_static(WITH_EVIDENCE),
                            _ => Bytes::new(),
                        },
                        timeout_ms: read.remaining_ms(now_ms).max(1),
                    };
                    let read_fallbacks = read.quorum.read_fallbacks();
                    drop(state);
                    let full_read_body =
                        read_fallbacks.and_then(|it| self.coordinator.full_read_body(slot, &it));
                    // The local replica may read on this thread, so the others start first.
                    queries.sort_by_key(|query: &Query| query.node == *self.node.me());
                    for query in queries {
                        let mut command = command.clone();
                        if let (Some(body), Role::Owner) = (&full_read_body, query.role) {
                            command.body = body.clone();
                        }
                        self.send(shared, query, command);
                    }
                    return;
                }
            }
        };
        let read = state.take();
        drop(state);
        match (read, is_partial) {
            (Some(read), Some(is_partial)) => self.succeed(read, is_partial, now_ms),
            (Some(read), None) => {
                let cause = read.failure.map(|failure| format!(" ({failure})"));
                let reason = format!("too few replicas replied{}", cause.unwrap_or_default());
                (read.done)(Err(KvError::NotListed { why: reason }));
            }
            (None, _) => {}
        }
    }

    fn may_retry(&self, read: &RangeRead, preflist: &Preflist) -> bool {
        let n = Some(read.request.policy.n);
        !read.request.fails_fast
            || read.quorum.is_misrouted()
            || read.quorum.may_read_in_full(preflist)
            || self.coordinator.has_suspect(preflist, n)
    }

    fn send(self: &Arc<Self>, shared: &SharedRead, query: Query, command: VnodeCommand) {
        let (node, role) = (query.node.clone(), query.role);
        let (reader, shared) = (Arc::downgrade(self), shared.clone());
        let on_reply = Box::new(move |reply| {
            if let Some(reader) = reader.upgrade() {
                reader.advance(&shared, |read, now_ms| read.record(&query, reply, now_ms));
            }
        });
        let (to, now) = ((&node, role), self.node.now());
        self.coordinator
            .call_as(to, OnSuspicion::Abandon, command, now, on_reply);
    }

    fn succeed(&self, read: RangeRead, is_partial: bool, now_ms: u64) {
        if let Some(stragglers) = read.quorum.stragglers() {
            self.coordinator.counters().hedged();
            let order = self.coordinator.order();
            order.record_hedge(ReadKind::Range, &stragglers, read.began_ms, now_ms);
        }
        let pages = Pages {
            nodes: read.quorum.nodes_with_pages(),
            replies: read.quorum.into_pages(),
            is_partial,
            last_slot: read.last_slot,
        };
        // A caller that awaits one page after another would not yield by itself. Even an empty page
        // of keys may have passed many tombstones.
        let is_small =
            |it: &ReplicaPage| it.next.is_none() && it.items.len() <= MAX_INLINE_ELEMENTS;
        let (done, is_keys) = (
            read.done,
            matches!(read.request.command, Command::Keys { .. }),
        );
        match is_keys || !pages.replies.iter().all(is_small) {
            true => trampoline::run_later(self.node.env(), move || done(Ok(pages))),
            false => done(Ok(pages)),
        }
    }
}
