//! Tests Raft groups with scripted message exchanges and in a seeded simulator.

mod cluster;
mod reads;
mod scenarios;
mod sim;
mod simulation;
mod slow_link;
