//! Deprecated names of released items.

#[doc(hidden)]
pub use crate::backend::discard;
#[doc(hidden)]
pub use crate::backend::layout;
#[doc(hidden)]
pub use crate::engines::custom;
#[cfg(feature = "fjall")]
#[doc(hidden)]
pub use crate::engines::fjall;
#[doc(hidden)]
pub use crate::engines::memory;
#[doc(hidden)]
pub use crate::engines::prefetch;
#[cfg(feature = "sled")]
#[doc(hidden)]
pub use crate::engines::sled;
#[doc(hidden)]
pub use crate::layers::cached;
#[doc(hidden)]
pub use crate::layers::checksum;
#[doc(hidden)]
pub use crate::layers::reopen;
#[doc(hidden)]
pub use crate::store::commit;
#[doc(hidden)]
pub use crate::store::direct;

#[doc(hidden)]
#[deprecated(note = "use `WriteTicket`")]
pub type Awaited = crate::WriteTicket;

#[doc(hidden)]
#[deprecated(note = "use `WriteResult`")]
pub type Ended = crate::WriteResult;

#[doc(hidden)]
#[deprecated(note = "use `checksum`")]
pub mod checked {
    pub use crate::layers::checksum::*;
}

#[doc(hidden)]
#[deprecated(note = "use `reopen`")]
pub mod healing {
    pub use crate::layers::reopen::*;
}

#[doc(hidden)]
#[deprecated(note = "use `wal`")]
pub mod logged {
    pub use crate::wal::*;
}

#[doc(hidden)]
#[deprecated(note = "use `key_encoding`")]
pub mod order {
    pub use crate::key_encoding::*;
}

/// Re-exported by `checksum`.
pub(crate) mod checksum_names {
    #[doc(hidden)]
    #[deprecated(note = "use `Checksummed`")]
    pub type Checked<B> = crate::layers::checksum::Checksummed<B>;

    #[doc(hidden)]
    #[deprecated(note = "use `CorruptionLog`")]
    pub type Damage = crate::layers::checksum::CorruptionLog;
}

/// Re-exported by `commit`.
pub(crate) mod commit_names {
    #[doc(hidden)]
    #[deprecated(note = "use `MAX_GROUP_BYTES`")]
    pub const GROUP_BYTES: usize = crate::store::commit::MAX_GROUP_BYTES;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_GROUP_JOBS`")]
    pub const GROUP_JOBS: usize = crate::store::commit::MAX_GROUP_JOBS;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_QUEUE_BYTES`")]
    pub const QUEUE_BYTES: usize = crate::store::commit::MAX_QUEUE_BYTES;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_QUEUE_JOBS`")]
    pub const QUEUE_JOBS: usize = crate::store::commit::MAX_QUEUE_JOBS;
}

/// Re-exported by `reopen`.
pub(crate) mod reopen_names {
    #[doc(hidden)]
    #[deprecated(note = "use `Reopening`")]
    pub type Healing = crate::layers::reopen::Reopening;

    #[doc(hidden)]
    #[deprecated(note = "use `REOPEN_TIMEOUT`")]
    pub const MOST_REOPENING: std::time::Duration = crate::layers::reopen::REOPEN_TIMEOUT;

    #[doc(hidden)]
    #[deprecated(note = "use `DiskSpaceFn`")]
    pub type Space = crate::layers::reopen::DiskSpaceFn;
}

/// Re-exported by `store`.
pub(crate) mod store_names {
    #[doc(hidden)]
    #[deprecated(note = "use `WriteTicket`")]
    pub type Awaited = crate::store::WriteTicket;

    #[doc(hidden)]
    #[deprecated(note = "use `WriteResult`")]
    pub type Ended = crate::store::WriteResult;
}

/// Re-exported by `wal`.
pub(crate) mod wal_names {
    #[doc(hidden)]
    #[deprecated(note = "use `SEGMENT_BYTES`")]
    pub const LOG_BYTES: u64 = crate::wal::SEGMENT_BYTES;

    #[doc(hidden)]
    #[deprecated(note = "use `Wal`")]
    pub type Logged<B> = crate::wal::Wal<B>;

    #[doc(hidden)]
    #[deprecated(note = "use `DataLossCallback`")]
    pub type Missing<'a> = crate::wal::DataLossCallback<'a>;
}
