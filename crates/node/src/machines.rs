//! Hosts user-defined state machines and services.
//!
//! - `raft`, `merging`: adapt the two kinds of state machine to the node
//! - `hooks`: their init argument; `codec`: the encoding of their types
//! - `isolated`: contains the panics of user-defined services
//! - `binding`: gives them the runtime and the client of their node

pub(crate) mod binding;
mod codec;
pub(crate) mod hooks;
pub(crate) mod isolated;
pub(crate) mod merging;
pub(crate) mod raft;
