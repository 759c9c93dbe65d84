//! Delivers requests to the nodes of a cluster.

pub(crate) mod calls;
pub(crate) mod connection;
pub(crate) mod leaders;
pub(crate) mod operation;
pub(crate) mod routing;
pub(crate) mod session;
pub(crate) mod topology;
