//! Membership tests, one guarantee per file. They share one binary to save build time.

mod addresses;
mod change_log;
mod claim;
mod claimant_liveness;
mod cluster;
mod default_n;
mod duplicate_names;
mod forks;
mod former_cluster;
mod handoff_attempts;
mod network;
mod paxos;
mod positions;
mod resize;
mod upgrade;
mod zones;
