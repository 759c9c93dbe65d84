//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::ReplicaRequestId as Ask;

rkv_ring::renamed!(type Birth => CollectionVersion in crate);
rkv_ring::renamed!(type Deadline => Expiry in crate);

#[doc(hidden)]
pub use crate::WriteOp as Draft;

rkv_ring::renamed!(type Place => ReplicaPosition in crate);

#[doc(hidden)]
pub use crate::Rejection as Refusal;

#[doc(hidden)]
pub use crate::ReplicaStatus as ResultWord;

rkv_ring::renamed!(type Stamp => Timestamp in crate);

#[doc(hidden)]
pub use WriteVersion as Under;

rkv_ring::renamed!(mod roster => tracker in crate);

/// Re-exported by `clock`.
pub(crate) mod clock_names {
    #[doc(hidden)]
    pub use crate::clock::ParseTimestampError as NotAStamp;

    rkv_ring::renamed!(type Stamp => Timestamp in crate::clock);
}

/// Re-exported by `object`.
pub(crate) mod object_names {
    rkv_ring::renamed!(type Birth => CollectionVersion in crate::object);
    rkv_ring::renamed!(type Deadline => Expiry in crate::object);

    #[doc(hidden)]
    pub use super::{WriteVersion, WriteVersion as Under};
}

/// Re-exported by `outcome`.
pub(crate) mod outcome_names {
    #[doc(hidden)]
    pub use crate::outcome::ReplicaStatus as ResultWord;
}

/// Re-exported by `put`.
pub(crate) mod put_names {
    #[doc(hidden)]
    pub use crate::put::WriteOp as Draft;
}

/// Re-exported by `tracker`.
pub(crate) mod tracker_names {
    #[doc(hidden)]
    pub use crate::tracker::ReplicaRequestId as Ask;

    #[doc(hidden)]
    #[deprecated(note = "use `PendingRequests`")]
    pub type Awaited<'a> = crate::tracker::PendingRequests<'a>;

    #[doc(hidden)]
    pub use crate::tracker::Rejection as Refusal;
}

/// The result of [`Version::under`](crate::Version::under).
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteVersion {
    /// The collection exists and has this version.
    Birth(crate::CollectionVersion),
    /// A new version is needed, with this delete watermark. `None` if the key had no stored state.
    New(Option<crate::Timestamp>),
    /// The key is a string or a collection of another type.
    Other,
}

impl crate::Version {
    #[doc(hidden)]
    #[deprecated(note = "an element's version is the time of its own write")]
    pub fn under(&self, collection_type: crate::Collection, now_ms: u64) -> WriteVersion {
        match self.collection_at(now_ms) {
            Some(collection) if collection.of == collection_type => WriteVersion::Birth(collection),
            Some(_) => WriteVersion::Other,
            None if self.is_live(now_ms) => WriteVersion::Other,
            None => WriteVersion::New(self.all_seen()),
        }
    }

    #[doc(hidden)]
    #[deprecated(note = "replicas no longer reject an element for its type or an expiry")]
    pub fn rejects(&self, collection: crate::CollectionVersion, now_ms: u64) -> bool {
        let current = self.collection_at(now_ms);
        collection.time <= self.buries(now_ms)
            || current.is_some_and(|it| it.of != collection.of && it > collection)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `linked_collection`")]
    pub fn birth(&self) -> Option<crate::CollectionVersion> {
        self.linked_collection()
    }
}

impl crate::Put {
    #[doc(hidden)]
    #[deprecated(note = "always false: batches have replaced the fast path")]
    pub fn is_fast(&self) -> bool {
        false
    }
}

impl crate::Get {
    #[doc(hidden)]
    #[deprecated(note = "always false: batches have replaced the fast path")]
    pub fn is_fast(&self) -> bool {
        false
    }
}
