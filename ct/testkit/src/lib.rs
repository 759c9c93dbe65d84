//! Building blocks of deterministic simulations.
//!
//! A simulation pops the next event from its [`EventQueue`], advances its clock to that event's
//! time, steps a state machine, and schedules the effects as further events. A message is an event
//! that is scheduled after a random delay: never if it is lost, and twice if it is duplicated.
//! Which messages are affected is specific to the protocol under test, so each simulator decides
//! that itself.
//!
//! **Invariant:** a seed determines a run. Recorded seeds depend on the order of events and on the
//! exact sequence of [`Rng`], so neither may change.
//!
//! Tests that run in real time wait with [`eventually`], and start nodes on a [`peer_listener`].
//!
//! The crate has no dependencies, so the tests of any crate can use it.

mod event_queue;
mod polling;
mod ports;
mod rng;
mod tier;

pub use event_queue::EventQueue;
pub use polling::{eventually, holds_within};
pub use ports::peer_listener;
pub use rng::Rng;
pub use tier::{by_each_tier, by_tier, seeds_by_each_tier, seeds_by_tier};

/// Returns the seeds that a test runs: `count` of them, starting at `first`. The environment
/// variables `SEEDS` and `FIRST` override the two arguments.
pub fn seeds(first: u64, count: u64) -> std::ops::Range<u64> {
    let number = |name, default| match std::env::var(name) {
        Ok(text) => text
            .trim()
            .parse()
            .unwrap_or_else(|_| panic!("{name} must be a number")),
        Err(_) => default,
    };
    let first = number("FIRST", first);
    first..first + number("SEEDS", count)
}
