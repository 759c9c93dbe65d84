//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::BootKind as Beginning;

#[doc(hidden)]
#[deprecated(note = "use `FlushFilter`")]
pub type Cut = crate::FlushFilter;

#[doc(hidden)]
pub use crate::ElementAction as Fate;

#[doc(hidden)]
#[deprecated(note = "use `WriteMeta`")]
pub type Known = crate::WriteMeta;

#[doc(hidden)]
#[deprecated(note = "use `EntryMeta`")]
pub type Nature = crate::EntryMeta;

#[doc(hidden)]
#[deprecated(note = "use `ServiceNames`")]
pub type Offered = crate::ServiceNames;

#[doc(hidden)]
pub use crate::HostEvents as Upward;

#[doc(hidden)]
#[deprecated(note = "use `SizedMeta`")]
pub type Weighed = crate::SizedMeta;

#[doc(hidden)]
#[deprecated(note = "use `anti_entropy`")]
pub mod compare {
    pub use crate::anti_entropy::*;
}

#[doc(hidden)]
#[deprecated(note = "use `metrics`")]
pub mod figures {
    pub use crate::metrics::*;
}

#[doc(hidden)]
#[deprecated(note = "use `replica_store`")]
pub mod holding {
    pub use crate::replica_store::*;
}

#[doc(hidden)]
#[deprecated(note = "use `transfer_limits`")]
pub mod places {
    pub use crate::transfer_limits::*;
}

#[doc(hidden)]
#[deprecated(note = "use `range_diff`")]
pub mod stretch {
    pub use crate::range_diff::*;
}

#[doc(hidden)]
#[deprecated(note = "use `merkle_diff`")]
pub mod survey {
    pub use crate::merkle_diff::*;
}

#[doc(hidden)]
#[deprecated(note = "use `test_ring`")]
pub mod trial {
    pub use crate::test_ring::*;
}

/// Re-exported by `actor`.
pub(crate) mod actor_names {
    #[doc(hidden)]
    #[deprecated(note = "use `Request`")]
    pub type Asked = crate::actor::Request;

    #[doc(hidden)]
    #[deprecated(note = "use `ImportOptions`")]
    pub type Lift = crate::actor::ImportOptions;

    #[doc(hidden)]
    #[deprecated(note = "use `BarrierTime`")]
    pub type QuietAt = crate::actor::BarrierTime;
}

/// Re-exported by `anti_entropy`.
pub(crate) mod anti_entropy_names {
    #[doc(hidden)]
    pub use crate::anti_entropy::ExchangeMode as Aim;

    #[doc(hidden)]
    #[deprecated(note = "use `Exchange`")]
    pub type Comparison = crate::anti_entropy::Exchange;
}

/// Re-exported by `hint`.
pub(crate) mod hint_names {
    #[doc(hidden)]
    #[deprecated(note = "use `HintCounts`")]
    pub type Addressed = crate::hint::HintCounts;
}

/// Re-exported by `host`.
pub(crate) mod host_names {
    #[doc(hidden)]
    pub use crate::host::BootKind as Beginning;

    #[doc(hidden)]
    pub use crate::host::HostEvents as Upward;
}

/// Re-exported by `merkle_diff`.
pub(crate) mod merkle_diff_names {
    #[doc(hidden)]
    #[deprecated(note = "use `MAX_SPANS`")]
    pub const MOST_SPANS: usize = crate::merkle_diff::MAX_SPANS;

    #[doc(hidden)]
    #[deprecated(note = "use `MerkleDiff`")]
    pub type Survey = crate::merkle_diff::MerkleDiff;
}

/// Re-exported by `metrics`.
pub(crate) mod metrics_names {
    #[doc(hidden)]
    #[deprecated(note = "use `Metrics`")]
    pub type Figures = crate::metrics::Metrics;
}

/// Re-exported by `range_diff`.
pub(crate) mod range_diff_names {
    #[doc(hidden)]
    #[deprecated(note = "use `RangeDiff`")]
    pub type Found = crate::range_diff::RangeDiff;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_RANGE_ENTRIES`")]
    pub const STRETCH_ENTRIES: usize = crate::range_diff::MAX_RANGE_ENTRIES;

    #[doc(hidden)]
    #[deprecated(note = "use `RangeRequest`")]
    pub type Stretch = crate::range_diff::RangeRequest;
}

/// Re-exported by `replica_store`.
pub(crate) mod replica_store_names {
    #[doc(hidden)]
    #[deprecated(note = "use `ReplicaStore`")]
    pub type Holding = crate::replica_store::ReplicaStore;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_QUEUED_WRITES`")]
    pub const MAILBOX: usize = crate::replica_store::MAX_QUEUED_WRITES;
}

/// Re-exported by `test_ring`.
pub(crate) mod test_ring_names {
    #[doc(hidden)]
    #[deprecated(note = "use `InFlightMessage`")]
    pub type OnItsWay = crate::test_ring::InFlightMessage;

    #[doc(hidden)]
    #[deprecated(note = "use `TestRing`")]
    pub type Trial = crate::test_ring::TestRing;
}

/// Re-exported by `transfer_limits`.
pub(crate) mod transfer_limits_names {
    #[doc(hidden)]
    #[deprecated(note = "use `TransferPermit`")]
    pub type Place = crate::transfer_limits::TransferPermit;

    #[doc(hidden)]
    #[deprecated(note = "use `TransferPermits`")]
    pub type Places = crate::transfer_limits::TransferPermits;

    #[doc(hidden)]
    #[deprecated(note = "use `SMALL_HANDOFFS_PER_PERMIT`")]
    pub const SMALL_AT_ONCE: usize = crate::transfer_limits::SMALL_HANDOFFS_PER_PERMIT;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_SMALL_BYTES`")]
    pub const SMALL_BYTES: u64 = crate::transfer_limits::MAX_SMALL_BYTES;

    #[doc(hidden)]
    pub use crate::transfer_limits::TransferClass as Turn;
}

/// Re-exported by `view`.
pub(crate) mod view_names {
    #[doc(hidden)]
    #[deprecated(note = "use `ServiceNames`")]
    pub type Offered = crate::view::ServiceNames;
}

/// Re-exported by `vnode`.
pub(crate) mod vnode_names {
    #[doc(hidden)]
    #[deprecated(note = "use `FlushFilter`")]
    pub type Cut = crate::vnode::FlushFilter;

    #[doc(hidden)]
    pub use crate::vnode::ElementAction as Fate;

    #[doc(hidden)]
    #[deprecated(note = "use `EntryLookup`")]
    pub type Held<'a> = crate::vnode::EntryLookup<'a>;

    #[doc(hidden)]
    #[deprecated(note = "use `WriteMeta`")]
    pub type Known = crate::vnode::WriteMeta;

    #[doc(hidden)]
    #[deprecated(note = "use `BorrowedLookup`")]
    pub type Look<'a> = crate::vnode::BorrowedLookup<'a>;

    #[doc(hidden)]
    #[deprecated(note = "use `EntryMeta`")]
    pub type Nature = crate::vnode::EntryMeta;

    #[doc(hidden)]
    #[deprecated(note = "use `SizedMeta`")]
    pub type Weighed = crate::vnode::SizedMeta;
}
