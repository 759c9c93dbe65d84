//! Deprecated names of released items.

rkv_ring::renamed!(type Base => SnapshotMeta in crate);

#[doc(hidden)]
pub use crate::Rejection as Refusal;

rkv_ring::renamed!(type Saved => PersistentState in crate);
rkv_ring::renamed!(type Site => StoreAddress in crate);

#[doc(hidden)]
pub use crate::DedupResult as Standing;

rkv_ring::renamed!(type Stone => ReplicaTombstone in crate);
rkv_ring::renamed!(mod stone => tombstone in crate);

/// Re-exported by `event`.
pub(crate) mod event_names {
    #[doc(hidden)]
    pub use crate::event::Rejection as Refusal;
}

/// Re-exported by `id`.
pub(crate) mod id_names {
    rkv_ring::renamed!(type Site => StoreAddress in crate::id);
}

/// Re-exported by `record`.
pub(crate) mod record_names {
    rkv_ring::renamed!(type Base => SnapshotMeta in crate::record);
    rkv_ring::renamed!(type Saved => PersistentState in crate::record);
}

/// Re-exported by `session`.
pub(crate) mod session_names {
    #[doc(hidden)]
    pub use crate::session::DedupResult as Standing;
}

/// Re-exported by `tombstone`.
pub(crate) mod tombstone_names {
    rkv_ring::renamed!(type Stone => ReplicaTombstone in crate::tombstone);
}
