//! Measures the processor time that one node spends on a large ring.

#![allow(clippy::disallowed_types, reason = "it measures and decides nothing")]

use std::hint::black_box;
use std::time::Instant;

use rkv_ring::plan::{commit, plan};
use rkv_ring::{Ring, Walk, moves};

/// An operation and its duration in milliseconds.
pub(crate) type Cost = (&'static str, f64);

/// Times the planning, commit, encoding, decoding and handoffs of the changes in `staged`.
pub(crate) fn of(staged: &Ring) -> Vec<Cost> {
    let mut costs = Vec::new();
    timed("plan", &mut costs, || plan(staged));
    let committed = timed("commit", &mut costs, || commit(staged, None, 0));
    let Ok(mut ring) = committed else {
        return costs;
    };
    let bytes = timed("encode", &mut costs, || ring.encode());
    timed("digest", &mut costs, || ring.digest());
    timed("decode and check", &mut costs, || {
        Ring::decode(&bytes).is_ok()
    });
    timed("order of fallbacks", &mut costs, || Walk::of(&ring));
    let some: Vec<_> = ring.moves.keys().copied().step_by(8).collect();
    timed("complete an eighth of the moves", &mut costs, || {
        for partition in some {
            moves::complete(&mut ring, partition);
        }
    });
    costs
}

fn timed<T>(what: &'static str, costs: &mut Vec<Cost>, act: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let made = black_box(act());
    costs.push((what, began.elapsed().as_secs_f64() * 1e3));
    made
}
