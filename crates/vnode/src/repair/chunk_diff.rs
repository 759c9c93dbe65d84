//! Finds the key ranges that differ within a large slot, where the Merkle tree ends.
//!
//! The initiator divides its next entries into chunks, and sends the bounds and hash of each. The
//! responder hashes its own entries within the same bounds. Only the chunks that differ are then
//! compared by digests. Both sides still read the whole slot.
//!
//! **Invariant:** the chunks leave no gap, and one is skipped only if the responder has named it as
//! equal. An older release ignores the hashes and names none, so it receives every digest.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use rkv_messages::message::chunks::ChunkHashes;
use rkv_messages::message::{RangeHash, Span};
use rkv_storage::{Error, Space, Store};

use crate::cx::Cx;
use crate::repair::range_diff::{FILL_BYTES, MAX_RANGE_ENTRIES};
use crate::replica_store::due::Section;
use crate::replica_store::{Contents, ReplicaStore, entry_hash};
use crate::transfer::progress::Amount;

/// Maximum number of chunks in one request. Bounds the delay of a command queued behind it.
pub(super) const MAX_CHUNKS: usize = 4;
/// No chunk is added to a request once its bounds have this size, which limits the message header.
const MAX_BOUND_BYTES: usize = 16 << 10;
/// The approximate encoded size of a chunk without its bound.
const CHUNK_BYTES: usize = 32;

/// Returns the approximate encoded size of a request.
pub(super) fn request_bytes(request: &ChunkHashes) -> usize {
    let chunks = request.chunks.iter();
    request.from.len() + chunks.map(|it| it.0.len() + CHUNK_BYTES).sum::<usize>()
}

/// The initiator's side. Its cursor must never move backwards.
#[derive(Debug, Default)]
pub(super) struct ChunkDiff {
    /// Whether the peer has replied without comparing the chunks.
    is_declined: bool,
    /// The chunks of the last request, with the size of their local entries.
    requested: Vec<(Range<Bytes>, Amount)>,
    /// The compared chunks that the cursor has not passed, and whether each is equal.
    compared: VecDeque<(Range<Bytes>, bool)>,
}

impl ChunkDiff {
    /// Returns whether the entries at `cursor` should be compared by chunks first.
    pub(super) fn is_needed(&self, cx: &Cx<'_>, replica: &ReplicaStore, cursor: &[u8]) -> bool {
        let slot = Section::of(cursor).slot();
        let (first, last) = (slot, slot);
        !self.is_declined
            && self.compared.is_empty()
            && replica.sum(Span { first, last }).entries > cx.budget.chunk_sizes().slot_entries
    }

    /// Hashes the first chunks of `from..end`.
    pub(super) fn request(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        (from, end): (&Bytes, &Bytes),
    ) -> Result<ChunkHashes, Error> {
        let replica = contents.holding;
        let entries = replica.page_entries(cx.budget.chunk_sizes().chunk_entries);
        let mut start = from.clone();
        let mut request = ChunkHashes {
            from: from.clone(),
            chunks: Vec::new(),
        };
        self.requested.clear();
        loop {
            let page = replica.page_step(cx.store, &start..end, entries, FILL_BYTES)?;
            let (mut hash, mut amount) = (RangeHash::default(), Amount::default());
            for (key, entry) in &page.entries {
                add_entry(&mut hash, contents, key, entry);
                amount += Amount::one(key, entry);
            }
            let to = page.next.unwrap_or_else(|| end.clone());
            request.chunks.push((to.clone(), hash));
            self.requested.push((start..to.clone(), amount));
            let is_full =
                request.chunks.len() == MAX_CHUNKS || request_bytes(&request) >= MAX_BOUND_BYTES;
            if is_full || to >= *end {
                return Ok(request);
            }
            start = to;
        }
    }

    /// Handles the reply to the last request. Returns the size of the equal chunks.
    pub(super) fn answered(&mut self, equal: Option<&[u32]>) -> Amount {
        self.is_declined = equal.is_none();
        let mut skipped = Amount::default();
        for (position, (keys, amount)) in (0..).zip(self.requested.drain(..)) {
            let is_equal = equal.is_some_and(|equal| equal.contains(&position));
            if is_equal {
                skipped += amount;
            }
            self.compared.push_back((keys, is_equal));
        }
        skipped
    }

    /// Returns the first key at or after `cursor` that is not in an equal chunk.
    pub(super) fn skip_equal(&mut self, mut cursor: Bytes) -> Bytes {
        while let Some((keys, is_equal)) = self.compared.front()
            && (keys.end <= cursor || (*is_equal && keys.start <= cursor))
        {
            cursor = cursor.max(keys.end.clone());
            self.compared.pop_front();
        }
        cursor
    }

    /// Returns the end of the differing chunk at the cursor, if there is one.
    pub(super) fn differing_end(&self) -> Option<Bytes> {
        self.compared.front().map(|(keys, _)| keys.end.clone())
    }
}

/// The responder's side: returns the positions of the chunks in which the local entries are equal.
pub(crate) fn equal_chunks(
    store: &dyn Store,
    contents: Contents<'_>,
    request: &ChunkHashes,
) -> Result<Vec<u32>, Error> {
    let replica = contents.holding;
    let (start, end) = replica.range(Space::Data);
    let (mut from, mut equal) = (&request.from, Vec::new());
    for (position, (to, theirs)) in (0..).zip(request.chunks.iter().take(MAX_CHUNKS)) {
        let (mut ours, mut next) = (RangeHash::default(), Some(from.max(&start).clone()));
        // One surplus entry proves a difference, however many follow.
        while let Some(cursor) = next.filter(|_| ours.entries <= theirs.entries) {
            let page = replica.page_step(
                store,
                &cursor..to.min(&end),
                replica.page_entries(MAX_RANGE_ENTRIES),
                FILL_BYTES,
            )?;
            if page.is_interrupted() {
                // The digests of the other chunks are compared in bounded steps.
                return Ok(equal);
            }
            for (key, entry) in &page.entries {
                add_entry(&mut ours, contents, key, entry);
            }
            next = page.next;
        }
        if ours == *theirs {
            equal.push(position);
        }
        from = to;
    }
    Ok(equal)
}

fn add_entry(sum: &mut RangeHash, contents: Contents<'_>, key: &[u8], entry: &[u8]) {
    let hash = entry_hash(key, contents.vnode.digest(entry));
    sum.entries += 1;
    sum.hash = sum.hash.wrapping_add(hash);
}
