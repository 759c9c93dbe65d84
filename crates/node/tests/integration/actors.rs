//! Tests the guarantees of custom services under faults, planned changes and failing user code.

mod durability;
mod isolation;
mod metrics;
mod on_raft;
mod rollback;
mod services;
mod test_cluster;
