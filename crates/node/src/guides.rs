//! Guides to state machines and services. The [front page](crate) explains how to embed a node.

#[doc = include_str!(concat!(env!("OUT_DIR"), "/machines.md"))]
pub mod machines {}

#[doc = include_str!(concat!(env!("OUT_DIR"), "/services.md"))]
pub mod services {}

#[doc = include_str!(concat!(env!("OUT_DIR"), "/raft_services.md"))]
pub mod raft_services {}

#[doc = include_str!(concat!(env!("OUT_DIR"), "/upgrading.md"))]
pub mod upgrading {}
