//! Integration tests of the engines, group commit and crash recovery.

mod contract;
mod corruption;
mod custom;
mod damage;
mod full_disk;
mod kill;
mod layouts;
mod open_errors;
mod power_cut;
mod sled_space;
mod writer;
