//! The simulator's system tier. Needs an optimised build:
//!
//!     cargo test --profile system -p rkv-sim --test sweeps
//!
//! - `scenarios`: runs of every kind satisfy the invariants
//! - `injected_bugs`: the checks catch every injected bug

mod injected_bugs;
mod scenarios;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
