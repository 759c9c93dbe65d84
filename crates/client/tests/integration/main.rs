//! Tests the client against in-process clusters and a scripted server.

mod cluster;
mod strong;
mod wire;
