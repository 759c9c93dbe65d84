//! Decides which clients may access which data.
//!
//! - [`users`]: the ACL users of Rust clients, and the authorisation of their requests.
//! - [`user_gate`]: rejects users until the stored ones are loaded.
//! - [`internal_keyspaces`]: the keyspaces that no client may access.

pub mod internal_keyspaces;
pub mod user_gate;
pub mod users;
