//! Deprecated names of released items, and released paths of modules that moved to other crates.

#[doc(hidden)]
pub use rkv_messages::{codec, groups, items, machine, message, redis, request, siblings};
#[doc(hidden)]
pub use rkv_yielding as yielding;

rkv_ring::renamed!(mod seal => encryption in crate);

#[doc(hidden)]
#[deprecated(note = "use `rkv_messages::alarm`")]
pub mod trouble {
    pub use rkv_messages::alarm::*;
}

/// Re-exported by `tcp`.
pub(crate) mod tcp_names {
    rkv_ring::renamed!(const BATCH_BYTES: usize => MAX_BATCH_BYTES in crate::tcp);
    rkv_ring::renamed!(const BATCH_MESSAGES: usize => MAX_BATCH_MESSAGES in crate::tcp);
    rkv_ring::renamed!(const QUEUE_BYTES: usize => MAX_QUEUE_BYTES in crate::tcp);
    rkv_ring::renamed!(const QUEUE_MESSAGES: usize => MAX_QUEUE_MESSAGES in crate::tcp);
}
