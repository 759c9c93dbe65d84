//! Deprecated names of released items.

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
    pub use crate::key_layout::*;
}

/// Re-exported by `key_layout`.
pub(crate) mod key_layout_names {
    #[doc(hidden)]
    #[deprecated(note = "use `KeyPrefix`")]
    pub type Place = crate::key_layout::KeyPrefix;
}

/// Re-exported by `table`.
pub(crate) mod table_names {
    #[doc(hidden)]
    pub use crate::table::EmptyTable as Nothing;

    #[doc(hidden)]
    pub use crate::table::ReadError as Unreadable;
}
