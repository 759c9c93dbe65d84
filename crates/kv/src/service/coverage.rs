//! Coordinates one page of a coverage call. The client holds the plan, so any node can serve any
//! page. `page_read` makes the decisions, and this module sends its requests.

mod page_read;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::MAX_BODY;
use rkv_messages::coverage::PageRange;
use rkv_messages::machine::check_size;
use rkv_messages::message::{Answer, ServiceId};
use rkv_messages::service::{VnodeRequest, unpack};
use rkv_ring::{NodeName, Partition, RingId, Slot};

use super::ServiceRouter;
use super::call::{ServiceError, owners_running};
use crate::coordinate::{ReadKind, Reply, VnodeCommand};
use crate::environment::Done;

use page_read::{PageRead, Step};

/// A query on one page of a service's entries.
#[derive(Debug, Clone)]
pub struct PageQuery {
    /// The service's number.
    pub service: ServiceId,
    /// The name that an owner must have for that number.
    pub name: String,
    /// The page. It ends at the end of its partition, or earlier.
    pub range: PageRange,
    /// The service's query.
    pub query: Bytes,
    /// The number of replicas whose entries are merged. `None` means a majority.
    pub r: Option<u8>,
}

/// The reply of the vnode that ran the query. Its body is an encoded
/// [`ResultPage`](rkv_messages::coverage::ResultPage).
pub type PageResult = Result<(Partition, Reply), ServiceError>;

/// A page in progress.
struct PendingPage {
    query: PageQuery,
    slot: Slot,
    began_ms: u64,
    until_ms: u64,
    read: Mutex<PageRead>,
    /// `None` once the page has completed.
    done: Mutex<Option<Done<PageResult>>>,
}

impl PendingPage {
    fn finish(&self, result: PageResult) {
        let done = self.done.lock().take();
        if let Some(done) = done {
            done(result);
        }
    }
}

impl ServiceRouter {
    /// Runs a query on one page and calls `done` exactly once, within `timeout_ms`.
    pub fn cover(self: &Arc<Self>, query: PageQuery, timeout_ms: u64, done: Done<PageResult>) {
        let slot = match Slot::try_from(query.range.from.slot) {
            Ok(slot) => slot,
            Err(error) => return done(Err(ServiceError::Rejected(error.to_string()))),
        };
        self.tick_page(Arc::new(PendingPage {
            query,
            slot,
            began_ms: self.node.now_ms(),
            until_ms: self.node.now_ms() + timeout_ms,
            read: Mutex::default(),
            done: Mutex::new(Some(done)),
        }));
    }

    /// Advances the page now and on every tick until it completes.
    fn tick_page(self: &Arc<Self>, page: Arc<PendingPage>) {
        self.advance_page(&page);
        if page.done.lock().is_some() {
            self.node.defer(self, move |router| router.tick_page(page));
        }
    }

    fn advance_page(self: &Arc<Self>, page: &Arc<PendingPage>) {
        let (now_ms, query) = (self.node.now_ms(), &page.query);
        if page.done.lock().is_none() {
            return;
        }
        let is_late = now_ms >= page.until_ms;
        let view = self.node.view();
        let (ring, partition) = (view.id(), view.ring().partition_of(page.slot));
        let (up, owners) = owners_running(&view, partition, (query.service, &query.name), None);
        let r = query
            .r
            .unwrap_or(rkv_quorum::policy::majority(view.ring().replicas));
        let needed = usize::from(r).min(owners).max(1);
        if up.len() < needed {
            if is_late || !self.coordinator.has_suspect(view.preflist(partition), None) {
                let up = up.len();
                page.finish(Err(ServiceError::TooFewOwners { up, needed }));
            }
            return;
        }
        if is_late {
            return page.finish(Err(ServiceError::Timeout));
        }
        let (mut up, order) = (Vec::from_iter(&up), self.coordinator.order().load());
        order.sort(&mut up, partition.index(), now_ms);
        let max_hedge_ms = (page.until_ms - now_ms) / 2;
        let hedge_ms = |node: &_| {
            order
                .hedge_ms(ReadKind::Range, node, now_ms)
                .min(max_hedge_ms)
        };
        let step = page.read.lock().step(now_ms, ring, &up, needed, hedge_ms);
        let range = query.range.clone();
        let (node, request) = match step {
            None => return,
            Some(Step::Read(node)) => (node, VnodeRequest::Read(range)),
            Some(Step::Cover(node, others)) => {
                let query = query.query.clone();
                let request = VnodeRequest::Cover {
                    range,
                    query,
                    others,
                };
                (node, request)
            }
        };
        let (command, body) = request.to_command();
        if let Err(text) = check_size("the page", body.len(), MAX_BODY) {
            return page.finish(Err(ServiceError::Rejected(text)));
        }
        let call = VnodeCommand {
            service: query.service,
            slot: page.slot,
            ring,
            command,
            body,
            timeout_ms: page.until_ms - now_ms,
        };
        let sent = Sent {
            node: node.clone(),
            ring,
            partition,
            is_query: matches!(request, VnodeRequest::Cover { .. }),
        };
        let (router, page) = (Arc::downgrade(self), page.clone());
        let on_reply = Box::new(move |reply| match router.upgrade() {
            Some(router) => router.page_replied(&page, sent, reply),
            None => page.finish(Err(ServiceError::Timeout)),
        });
        self.coordinator
            .call_owner(&node, call, self.node.now(), on_reply);
    }

    fn page_replied(self: &Arc<Self>, page: &Arc<PendingPage>, sent: Sent, reply: Option<Reply>) {
        if page.done.lock().is_none() {
            return;
        }
        let now_ms = self.node.now_ms();
        let entries = match reply {
            Some(reply) if VnodeRequest::is_unsupported(&reply.answer) => {
                return page.finish(Err(ServiceError::Unsupported(reply.node)));
            }
            Some(reply) => match reply.answer {
                Answer::Custom(_) if sent.is_query => {
                    if let Some(stragglers) = page.read.lock().stragglers(&sent.node) {
                        self.coordinator.counters().hedged();
                        let order = self.coordinator.order();
                        order.record_hedge(ReadKind::Range, &stragglers, page.began_ms, now_ms);
                    }
                    return page.finish(Ok((sent.partition, reply)));
                }
                Answer::Failed { text, .. } if sent.is_query => {
                    return page.finish(Err(ServiceError::Rejected(text)));
                }
                Answer::Custom(_) => unpack(&reply.body),
                _ => None,
            },
            None => None,
        };
        page.read
            .lock()
            .replied(now_ms, sent.ring, sent.node, entries);
        self.advance_page(page);
    }
}

/// A request that awaits its reply.
struct Sent {
    node: NodeName,
    ring: RingId,
    partition: Partition,
    /// Whether the owner runs the query, as opposed to reading its entries.
    is_query: bool,
}
