//! Tests the storage engines: their contract, group commit, and crash recovery.

mod contract;
mod kill;
mod power_cut;
mod refused;
mod writer;
