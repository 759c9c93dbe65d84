//! Operations on the cluster as a whole.

pub mod flush;
pub(crate) mod gather;
pub(crate) mod joining;
pub mod repair;
pub(crate) mod replica_change;
pub(crate) mod ring_requests;
