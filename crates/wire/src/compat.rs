//! Deprecated names of released items, and released paths of modules that moved to other crates.

#[doc(hidden)]
pub use rkv_messages::{codec, groups, items, machine, message, redis, request, siblings};
#[doc(hidden)]
pub use rkv_yielding as yielding;

#[doc(hidden)]
#[deprecated(note = "use `encryption`")]
pub mod seal {
    pub use crate::encryption::*;
}

#[doc(hidden)]
#[deprecated(note = "use `rkv_messages::alarm`")]
pub mod trouble {
    pub use rkv_messages::alarm::*;
}

/// Re-exported by `tcp`.
pub(crate) mod tcp_names {
    #[doc(hidden)]
    #[deprecated(note = "use `MAX_BATCH_BYTES`")]
    pub const BATCH_BYTES: usize = crate::tcp::MAX_BATCH_BYTES;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_BATCH_MESSAGES`")]
    pub const BATCH_MESSAGES: usize = crate::tcp::MAX_BATCH_MESSAGES;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_QUEUE_BYTES`")]
    pub const QUEUE_BYTES: usize = crate::tcp::MAX_QUEUE_BYTES;

    #[doc(hidden)]
    #[deprecated(note = "use `MAX_QUEUE_MESSAGES`")]
    pub const QUEUE_MESSAGES: usize = crate::tcp::MAX_QUEUE_MESSAGES;
}
