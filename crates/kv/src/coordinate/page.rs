//! Reads a collection's metadata record and a small page of its elements as part of a batch.
//!
//! A page has no state machine. It succeeds only if all owners are up and r of them reply promptly.
//! Otherwise its caller starts again with requests that can hedge, use fallbacks and repair.

use bytes::Bytes;
use rkv_messages::message::Answer;
use rkv_messages::packed::PackedPage;
use rkv_quorum::batch::{Counted, Vote, Votes};
use rkv_quorum::{GetPolicy, ReplicaRequestId};
use rkv_ring::NodeName;
use smallvec::SmallVec;

use crate::environment::Done;

/// The time after which a page is abandoned, if no hedge is due earlier.
const MAX_WAIT_MS: u64 = 250;

/// One owner's reply.
pub(crate) struct PageReply {
    pub(crate) node: NodeName,
    /// The record and the elements, as [items](rkv_messages::items).
    pub(crate) items: Bytes,
    /// The store key at which the reply ends, if that is before the end of the range.
    pub(crate) next: Option<Bytes>,
}

/// The replies of a quorum.
pub(crate) type PageReplies = SmallVec<[PageReply; 2]>;

/// The read of a page.
pub(super) struct PageRead {
    pub(super) page: PackedPage,
    replies: PageReplies,
    done: Done<Option<PageReplies>>,
}

impl PageRead {
    /// `done` gets `None` if the read is abandoned.
    pub(super) fn new(page: PackedPage, done: Done<Option<PageReplies>>) -> Box<PageRead> {
        let replies = PageReplies::new();
        Box::new(PageRead {
            page,
            replies,
            done,
        })
    }

    /// Returns the policy by which a batch counts the replies to a read with `policy`.
    pub(super) fn policy(policy: GetPolicy) -> GetPolicy {
        GetPolicy {
            notfound_ok: true,
            timeout_ms: policy.timeout_ms.min(MAX_WAIT_MS),
            ..policy
        }
    }

    /// Counts the reply of the node `name`, which has the index `node` in the batch. Keeps it in
    /// `read`, which is `None` once the caller has been answered.
    pub(super) fn count(
        read: Option<&mut PageRead>,
        votes: &mut Votes,
        (node, name, id): (usize, &NodeName, ReplicaRequestId),
        answer: &Answer,
        items: &Bytes,
    ) -> Counted {
        let next = match answer {
            Answer::Found | Answer::NotFound => None,
            Answer::Keys { next, .. } => next.clone(),
            _ => return Counted::Unusual,
        };
        if let Some(read) = read.filter(|_| votes.awaited().any(|it| it == (node, id))) {
            let (node, items) = (name.clone(), items.clone());
            read.replies.push(PageReply { node, items, next });
        }
        // The caller merges the replies, so they need not agree.
        votes.count(node, id, Vote::NotFound)
    }

    pub(super) fn succeed(self) {
        (self.done)(Some(self.replies));
    }

    pub(super) fn abandon(self) {
        (self.done)(None);
    }
}
