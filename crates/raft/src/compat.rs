//! Deprecated names of released items.

#[doc(hidden)]
#[deprecated(note = "use `SnapshotMeta`")]
pub type Base = crate::SnapshotMeta;

#[doc(hidden)]
pub use crate::Rejection as Refusal;

#[doc(hidden)]
#[deprecated(note = "use `PersistentState`")]
pub type Saved = crate::PersistentState;

#[doc(hidden)]
#[deprecated(note = "use `StoreAddress`")]
pub type Site = crate::StoreAddress;

#[doc(hidden)]
pub use crate::DedupResult as Standing;

#[doc(hidden)]
#[deprecated(note = "use `ReplicaTombstone`")]
pub type Stone = crate::ReplicaTombstone;

#[doc(hidden)]
#[deprecated(note = "use `tombstone`")]
pub mod stone {
    pub use crate::tombstone::*;
}

/// Re-exported by `event`.
pub(crate) mod event_names {
    #[doc(hidden)]
    pub use crate::event::Rejection as Refusal;
}

/// Re-exported by `id`.
pub(crate) mod id_names {
    #[doc(hidden)]
    #[deprecated(note = "use `StoreAddress`")]
    pub type Site = crate::id::StoreAddress;
}

/// Re-exported by `record`.
pub(crate) mod record_names {
    #[doc(hidden)]
    #[deprecated(note = "use `SnapshotMeta`")]
    pub type Base = crate::record::SnapshotMeta;

    #[doc(hidden)]
    #[deprecated(note = "use `PersistentState`")]
    pub type Saved = crate::record::PersistentState;
}

/// Re-exported by `session`.
pub(crate) mod session_names {
    #[doc(hidden)]
    pub use crate::session::DedupResult as Standing;
}

/// Re-exported by `tombstone`.
pub(crate) mod tombstone_names {
    #[doc(hidden)]
    #[deprecated(note = "use `ReplicaTombstone`")]
    pub type Stone = crate::tombstone::ReplicaTombstone;
}
