//! Compares the elements of a key on its replicas, page by page.
//!
//! Equal metadata records do not imply equal elements: a replica can have the latest record and
//! lack an increment, a sibling or a field.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::items::read_items;
use rkv_messages::message::{Answer, Command};
use rkv_messages::stored_read::STORED_ONLY;
use rkv_ring::{NodeName, Slot};
use rkv_storage::StoreKey;
use rkv_storage::key_encoding::after;

use super::{Inspection, Owner, ReplicaView};
use crate::collections::StaleReplicas;
use crate::coordinate::Reply;
use crate::environment::Done;
use crate::error::KvError;
use crate::range_read::{Pages, ReplicaPage};
use crate::store::RecordStore;
use crate::trampoline;

/// The number of elements that are compared at a time.
const PAGE_ELEMENTS: u32 = 1_024;
/// Maximum number of pages that are read again because a replica has not listed them. It replies
/// with an error if a write of the key fails during the read.
const MAX_RETRIES: u8 = 2;

/// A comparison in progress.
pub(super) struct ElementComparison {
    pub(super) slot: Slot,
    /// The store key of the metadata record.
    pub(super) key: Bytes,
    /// The timeout of each page.
    pub(super) timeout_ms: u64,
    pub(super) retries: u8,
    /// The result so far.
    pub(super) views: Vec<ReplicaView>,
    pub(super) done: Done<Result<Vec<ReplicaView>, KvError>>,
}

impl ElementComparison {
    /// Gives `state` to the replicas that have seemed current so far and satisfy `is_affected`.
    fn mark(&mut self, state: &'static str, is_affected: impl Fn(&NodeName) -> bool) {
        let views = self.views.iter_mut();
        for view in views.filter(|it| it.state == "value" && is_affected(&it.node)) {
            view.state = state;
        }
    }
}

impl RecordStore {
    /// Compares the elements from the store key `from` on, and then completes `comparison`.
    pub(super) fn compare_elements(self: &Arc<Self>, comparison: ElementComparison, from: Bytes) {
        let (_, to) = StoreKey::parts_of(&comparison.key);
        let command = Command::Parts {
            whole: comparison.key.clone(),
            from: Box::new(from.clone()),
            to: Box::new(to),
            most: PAGE_ELEMENTS,
            bare: true,
        };
        let records = self.clone();
        self.start_round(Inspection {
            slot: comparison.slot,
            command,
            // A replica whose disk fails keeps attempting the writes that it lacks.
            body: Bytes::from_static(STORED_ONLY),
            until_ms: self.node.now_ms().saturating_add(comparison.timeout_ms),
            parse: page_of,
            done: Box::new(move |replies| match replies {
                Ok(replies) => records.compare_page(comparison, &from, replies),
                Err(error) => (comparison.done)(Err(error)),
            }),
        });
    }

    fn compare_page(
        self: Arc<Self>,
        mut comparison: ElementComparison,
        from: &Bytes,
        replies: Vec<Option<(NodeName, ReplicaPage)>>,
    ) {
        let (nodes, replies): (Vec<_>, Vec<_>) = replies.into_iter().flatten().unzip();
        let is_missing = |view: &ReplicaView| view.state == "value" && !nodes.contains(&view.node);
        if comparison.retries < MAX_RETRIES && comparison.views.iter().any(is_missing) {
            comparison.retries += 1;
            return self.compare_elements(comparison, from.clone());
        }
        comparison.mark("unknown", |node| !nodes.contains(node));
        let next = replies.iter().filter_map(|it| it.next.clone()).min();
        let pages = Pages {
            replies,
            nodes,
            is_partial: false,
            last_slot: comparison.slot.0,
        };
        let stale = StaleReplicas::default();
        stale.compare(&pages, &comparison.key, self.node.wall_ms());
        comparison.mark("stale", |node| stale.contains(node));
        let Some(next) = next else {
            return (comparison.done)(Ok(comparison.views));
        };
        // Always advance, even if a reply is faulty.
        let (next, node) = (next.max(after(from)), self.node.clone());
        trampoline::run(node.env(), move || self.compare_elements(comparison, next));
    }
}

/// Returns `None` if the owner has not listed its elements.
fn page_of(owner: Owner, reply: Option<Reply>) -> Option<(NodeName, ReplicaPage)> {
    let Reply { answer, body, .. } = reply?;
    let Answer::Keys { live, next } = answer else {
        return None;
    };
    let items = read_items(body).ok()?;
    Some((owner.node, ReplicaPage { items, live, next }))
}
