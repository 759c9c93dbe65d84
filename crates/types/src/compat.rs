//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::reclaim::{access, expiry_index, footprint};
#[doc(hidden)]
pub use crate::store::{budget, changes, key_layout, table};
#[doc(hidden)]
pub use crate::values::stored_key;

rkv_ring::renamed!(type Ended => ExpiryScan in crate);
rkv_ring::renamed!(type KnownBlocks => BlockCache in crate);

#[doc(hidden)]
pub use crate::EmptyTable as Nothing;

rkv_ring::renamed!(type Place => KeyPrefix in crate);

#[doc(hidden)]
pub use crate::ReadError as Unreadable;

rkv_ring::renamed!(mod place => key_layout in crate::store);

/// Re-exported by `key_layout`.
pub(crate) mod key_layout_names {
    rkv_ring::renamed!(type Place => KeyPrefix in crate::store::key_layout);
}

/// Re-exported by `table`.
pub(crate) mod table_names {
    #[doc(hidden)]
    pub use crate::store::table::EmptyTable as Nothing;

    #[doc(hidden)]
    pub use crate::store::table::ReadError as Unreadable;
}
