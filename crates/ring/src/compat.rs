//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::FlushWatermarks as Floors;

#[doc(hidden)]
#[deprecated(note = "use `MAX_TRANSFERS`")]
pub const MOST_TRANSFERS: u16 = crate::MAX_TRANSFERS;

#[doc(hidden)]
#[deprecated(note = "use `ReplicaPosition`")]
pub type Place = crate::ReplicaPosition;

#[doc(hidden)]
pub use crate::AdminError as Refusal;

#[doc(hidden)]
#[deprecated(note = "use `ReplicaSet`")]
pub type Row = crate::ReplicaSet;

#[doc(hidden)]
#[deprecated(note = "use `WITH_DELTAS`")]
pub const WITH_DIFFERENCES: u16 = crate::WITH_DELTAS;

#[doc(hidden)]
#[deprecated(note = "use `WITH_COUNTERS`")]
pub const WITH_TEXTS: u16 = crate::WITH_COUNTERS;

#[doc(hidden)]
#[deprecated(note = "use `driver`")]
pub mod keeper {
    pub use crate::driver::*;
}

#[doc(hidden)]
#[deprecated(note = "use `error`")]
pub mod refusal {
    pub use crate::error::*;
}

/// Re-exported by `cluster`.
pub(crate) mod cluster_names {
    #[doc(hidden)]
    #[deprecated(note = "use `Rejoin`")]
    pub type Comeback = crate::cluster::Rejoin;

    #[doc(hidden)]
    #[deprecated(note = "use `GossipState`")]
    pub type Facts = crate::cluster::GossipState;
}

/// Re-exported by `driver`.
pub(crate) mod driver_names {
    #[doc(hidden)]
    #[deprecated(note = "use `RingDriver`")]
    pub type Keeper = crate::driver::RingDriver;

    #[doc(hidden)]
    pub use crate::driver::RingIo as Outward;
}

/// Re-exported by `error`.
pub(crate) mod error_names {
    #[doc(hidden)]
    pub use crate::error::AdminError as Refusal;
}

/// Re-exported by `handoff`.
pub(crate) mod handoff_names {
    #[doc(hidden)]
    #[deprecated(note = "use `MAX_TRANSFERS`")]
    pub const MOST_TRANSFERS: u16 = crate::handoff::MAX_TRANSFERS;
}

/// Re-exported by `keyspace`.
pub(crate) mod keyspace_names {
    #[doc(hidden)]
    pub use crate::keyspace::FlushWatermarks as Floors;

    #[doc(hidden)]
    pub use crate::keyspace::ShardRequest as Wish;
}

/// Re-exported by `keyspace::floors`.
pub(crate) mod keyspace_floors_names {
    #[doc(hidden)]
    pub use crate::keyspace::floors::FlushWatermarks as Floors;
}

/// Re-exported by `keyspace::shards`.
pub(crate) mod keyspace_shards_names {
    #[doc(hidden)]
    pub use crate::keyspace::shards::ShardRequest as Wish;
}

/// Re-exported by `member`.
pub(crate) mod member_names {
    #[doc(hidden)]
    #[deprecated(note = "use `MAX_WEIGHT`")]
    pub const MOST_WEIGHT: f64 = crate::member::MAX_WEIGHT;
}

/// Re-exported by `plan`.
pub(crate) mod plan_names {
    #[doc(hidden)]
    #[deprecated(note = "use `MAX_REMOVED`")]
    pub const MOST_REMOVED: usize = crate::plan::MAX_REMOVED;

    #[doc(hidden)]
    pub use crate::plan::AdminError as Refusal;
}

/// Re-exported by `preflist`.
pub(crate) mod preflist_names {
    #[doc(hidden)]
    #[deprecated(note = "use `ReplicaPosition`")]
    pub type Place = crate::preflist::ReplicaPosition;
}

/// Re-exported by `ring`.
pub(crate) mod ring_names {
    #[doc(hidden)]
    #[deprecated(note = "use `ReplicaSet`")]
    pub type Row = crate::ring::ReplicaSet;

    #[doc(hidden)]
    #[deprecated(note = "use `WITH_DELTAS`")]
    pub const WITH_DIFFERENCES: u16 = crate::ring::WITH_DELTAS;

    #[doc(hidden)]
    #[deprecated(note = "use `WITH_COUNTERS`")]
    pub const WITH_TEXTS: u16 = crate::ring::WITH_COUNTERS;
}
