//! Counts and lists the keys of the cluster.

pub mod key_count;
pub mod scan;
