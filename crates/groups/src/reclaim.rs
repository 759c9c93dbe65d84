//! Chooses the keys that a leader deletes. `replica/leader` times these steps and logs them.
//!
//! - `expiry_index`: finds expired keys.
//! - `eviction`: enforces `maxmemory`.
//! - `slot_scan`: lets a new leader skip unused slots.

pub(crate) mod eviction;
pub(crate) mod expiry_index;
pub(crate) mod slot_scan;
