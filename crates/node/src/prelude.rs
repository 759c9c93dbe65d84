//! The names that most programs need: `use rkv_node::prelude::*`.
//!
//! It includes [`rkv_client::prelude`]. The rest of the client is in `rkv_node::client`.

#[doc(no_inline)]
pub use rkv_client::prelude::*;

#[doc(no_inline)]
pub use crate::{Config, Hooks, Node, NodeError, NodeEvent, NodeHandle, Role, StopReason};
