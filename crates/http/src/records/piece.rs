//! The pages in which a key is read.

use bytes::Bytes;
use rkv_quorum::object::Collection;
use rkv_records::commands::KeyReader;
use rkv_records::{Content, Record};
use rkv_resp::Reply;

/// A record, with a cursor if more of its key remains to be read.
pub(crate) struct Piece {
    pub(super) record: Record,
    pub(super) rest: Option<Rest>,
}

impl Piece {
    /// Returns a piece whose record replaces the key's value.
    pub(super) fn new(
        key: &Bytes,
        content: Content,
        ends_ms: Option<u64>,
        rest: Option<Rest>,
    ) -> Piece {
        let record = Record::new(key.clone(), content, ends_ms);
        Piece { record, rest }
    }
}

/// A cursor into a partly read key.
pub(crate) enum Rest {
    Eventual(EventualCursor),
    Siblings(SiblingCursor),
    Strong(StrongCursor),
}

/// A cursor into the siblings of a key.
pub(crate) struct SiblingCursor {
    /// The element names of the remaining values, newest first.
    pub(super) names: Vec<Bytes>,
    pub(super) ends_ms: Option<u64>,
}

/// A cursor into a collection of an eventual keyspace.
pub(crate) struct EventualCursor {
    pub(super) collection: Collection,
    /// The delete watermark, which rises if the collection is replaced.
    pub(super) watermark: u64,
    /// The hash of the next element's name.
    pub(super) from: u64,
    /// The number of elements in the next page.
    pub(super) count: u32,
}

/// A cursor into a collection of a Raft keyspace.
pub(crate) struct StrongCursor {
    pub(super) reading: KeyReader,
    /// The reply to `RKV.ID`, which changes when the collection is replaced.
    pub(super) id: Reply,
    /// The number of elements in the next page.
    pub(super) parts: usize,
}
