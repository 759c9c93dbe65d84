//! What a node knows about its peers.

pub(crate) mod health;
pub(crate) mod newcomers;
pub(crate) mod round_trips;
pub(crate) mod untried;
