//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::reclaim::{access, expiry_index, footprint};
#[doc(hidden)]
pub use crate::store::{budget, changes, key_layout, table};
#[doc(hidden)]
pub use crate::values::stored_key;

#[doc(hidden)]
#[deprecated(note = "use `ExpiryScan`")]
pub type Ended = crate::ExpiryScan;

#[doc(hidden)]
#[deprecated(note = "use `BlockCache`")]
pub type KnownBlocks = crate::BlockCache;

#[doc(hidden)]
pub use crate::EmptyTable as Nothing;

#[doc(hidden)]
#[deprecated(note = "use `KeyPrefix`")]
pub type Place = crate::KeyPrefix;

#[doc(hidden)]
pub use crate::ReadError as Unreadable;

#[doc(hidden)]
#[deprecated(note = "use `key_layout`")]
pub mod place {
    pub use crate::store::key_layout::*;
}

/// Re-exported by `key_layout`.
pub(crate) mod key_layout_names {
    #[doc(hidden)]
    #[deprecated(note = "use `KeyPrefix`")]
    pub type Place = crate::store::key_layout::KeyPrefix;
}

/// Re-exported by `table`.
pub(crate) mod table_names {
    #[doc(hidden)]
    pub use crate::store::table::EmptyTable as Nothing;

    #[doc(hidden)]
    pub use crate::store::table::ReadError as Unreadable;
}
