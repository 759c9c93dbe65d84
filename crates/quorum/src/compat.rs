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
pub use crate::WriteVersion as Under;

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
    pub use crate::object::WriteVersion as Under;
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

impl crate::Version {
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
