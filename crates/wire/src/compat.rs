//! Released paths of modules that moved to other crates.

#[doc(hidden)]
pub use rkv_messages::{codec, groups, items, machine, message, redis, request, siblings, trouble};
#[doc(hidden)]
pub use rkv_yielding as yielding;
