//! Tests the client against in-process clusters and a scripted server.

mod blocking;
mod cluster;
mod contention;
mod many_keys;
mod order;
mod redis;
mod sessions;
mod silence;
mod strong;
mod support;
mod test_cluster;
mod wire;
