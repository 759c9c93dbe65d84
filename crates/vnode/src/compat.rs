//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::BootKind as Beginning;
#[doc(hidden)]
pub use crate::handoff::hint_drain;
#[doc(hidden)]
pub use crate::handoff::source as handoff_out;
#[doc(hidden)]
pub use crate::handoff::target as handoff_in;
#[doc(hidden)]
pub use crate::repair::anti_entropy;
#[doc(hidden)]
pub use crate::repair::catch_up;
#[doc(hidden)]
pub use crate::repair::merkle_diff;
#[doc(hidden)]
pub use crate::repair::range_diff;
#[doc(hidden)]
pub use crate::replica_store::hint;
#[doc(hidden)]
pub use crate::replica_store::mask;
#[doc(hidden)]
pub use crate::service as vnode;
#[doc(hidden)]
pub use crate::service::handler;
#[doc(hidden)]
pub use crate::service::partition_reader;
#[doc(hidden)]
pub use crate::service::ping;
#[doc(hidden)]
pub use crate::transfer::budget;
#[doc(hidden)]
pub use crate::transfer::permits as transfer_limits;
#[doc(hidden)]
pub use crate::transfer::progress;
#[doc(hidden)]
pub use crate::transfer::throttle;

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
    pub use crate::repair::anti_entropy::*;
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
    pub use crate::transfer::permits::*;
}

#[doc(hidden)]
#[deprecated(note = "use `range_diff`")]
pub mod stretch {
    pub use crate::repair::range_diff::*;
}

#[doc(hidden)]
#[deprecated(note = "use `merkle_diff`")]
pub mod survey {
    pub use crate::repair::merkle_diff::*;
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
    pub use crate::repair::anti_entropy::ExchangeMode as Aim;

    #[doc(hidden)]
    #[deprecated(note = "use `Exchange`")]
    pub type Comparison = crate::repair::anti_entropy::Exchange;
}

/// Re-exported by `hint`.
pub(crate) mod hint_names {
    #[doc(hidden)]
    #[deprecated(note = "use `HintCounts`")]
    pub type Addressed = crate::replica_store::hint::HintCounts;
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
    pub const MOST_SPANS: usize = crate::repair::merkle_diff::MAX_SPANS;

    #[doc(hidden)]
    #[deprecated(note = "use `MerkleDiff`")]
    pub type Survey = crate::repair::merkle_diff::MerkleDiff;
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
    pub type Found = crate::repair::range_diff::RangeDiff;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_RANGE_ENTRIES`")]
    pub const STRETCH_ENTRIES: usize = crate::repair::range_diff::MAX_RANGE_ENTRIES;

    #[doc(hidden)]
    #[deprecated(note = "use `RangeRequest`")]
    pub type Stretch = crate::repair::range_diff::RangeRequest;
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
    pub type Place = crate::transfer::permits::TransferPermit;

    #[doc(hidden)]
    #[deprecated(note = "use `TransferPermits`")]
    pub type Places = crate::transfer::permits::TransferPermits;

    #[doc(hidden)]
    #[deprecated(note = "use `SMALL_HANDOFFS_PER_PERMIT`")]
    pub const SMALL_AT_ONCE: usize = crate::transfer::permits::SMALL_HANDOFFS_PER_PERMIT;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_SMALL_BYTES`")]
    pub const SMALL_BYTES: u64 = crate::transfer::permits::MAX_SMALL_BYTES;

    #[doc(hidden)]
    pub use crate::transfer::permits::TransferClass as Turn;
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
    pub type Cut = crate::service::FlushFilter;

    #[doc(hidden)]
    pub use crate::service::ElementAction as Fate;

    #[doc(hidden)]
    #[deprecated(note = "use `EntryLookup`")]
    pub type Held<'a> = crate::service::EntryLookup<'a>;

    #[doc(hidden)]
    #[deprecated(note = "use `WriteMeta`")]
    pub type Known = crate::service::WriteMeta;

    #[doc(hidden)]
    #[deprecated(note = "use `BorrowedLookup`")]
    pub type Look<'a> = crate::service::BorrowedLookup<'a>;

    #[doc(hidden)]
    #[deprecated(note = "use `EntryMeta`")]
    pub type Nature = crate::service::EntryMeta;

    #[doc(hidden)]
    #[deprecated(note = "use `SizedMeta`")]
    pub type Weighed = crate::service::SizedMeta;
}

/// The methods by which a scan of the whole replica rebuilt its time bounds.
mod time_bounds {
    use rkv_storage::Space;

    use crate::replica_store::ReplicaStore;
    use crate::replica_store::due::Due;

    impl ReplicaStore {
        #[doc(hidden)]
        #[deprecated(note = "the replica maintains its time bounds per slot")]
        pub fn forget_ends(&mut self) {
            self.due.clear(Due::Expiry);
        }

        #[doc(hidden)]
        #[deprecated(note = "the replica maintains its time bounds per slot")]
        pub fn note_end(&mut self, at_ms: Option<u64>) {
            self.note_everywhere(Due::Expiry, at_ms);
        }

        #[doc(hidden)]
        #[deprecated(note = "the replica maintains its time bounds per slot")]
        pub fn forget_traces(&mut self) {
            self.due.clear(Due::Tombstone);
        }

        #[doc(hidden)]
        #[deprecated(note = "the replica maintains its time bounds per slot")]
        pub fn note_trace(&mut self, at_ms: Option<u64>) {
            self.note_everywhere(Due::Tombstone, at_ms);
        }

        fn note_everywhere(&mut self, due: Due, at_ms: Option<u64>) {
            if let Some(at_ms) = at_ms {
                let (from, to) = self.range(Space::Data);
                self.due.note_range(due, (&from, &to), at_ms);
            }
        }
    }
}
