//! A rate limiter on the ring: a program of one's own that is a node, with all of `rkv`'s commands.
//!
//!     cargo run -p rkv-node --example limiter -- start
//!
//! Callers ask `client.machines::<Limiter>("limiter").at("ada").write((100, 60_000))`: may `ada` call once more, at most 100 times
//! a minute? Whichever owner of the key is asked counts for itself, and the sum is what counts.

use std::collections::BTreeMap;
use std::process::ExitCode;

use rkv_node::{Cx, Machine, Merging, Node};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Limiter {
    began_ms: u64,
    /// How many calls each node has let through since.
    calls: BTreeMap<String, u64>,
}

impl Machine for Limiter {
    /// How many calls in how many milliseconds.
    type Command = (u64, u64);
    /// How many are left after this one; `None`: it is refused.
    type Reply = Option<u64>;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, cx: &mut Cx<'_>, (limit, per_ms): (u64, u64)) -> Option<u64> {
        let began_ms = cx.unix_ms() - cx.unix_ms() % per_ms.max(1);
        if self.began_ms < began_ms {
            let calls = BTreeMap::new();
            *self = Limiter { began_ms, calls };
        }
        let left = limit.checked_sub(self.query(()) + 1)?;
        *self.calls.entry(cx.node().to_owned()).or_default() += 1;
        Some(left)
    }

    fn query(&self, (): ()) -> u64 {
        self.calls.values().sum()
    }
}

impl Merging for Limiter {
    fn merge(&mut self, other: Limiter) {
        if self.began_ms < other.began_ms {
            *self = other;
        } else if self.began_ms == other.began_ms {
            for (node, calls) in other.calls {
                let so_far = self.calls.entry(node).or_default();
                *so_far = calls.max(*so_far);
            }
        }
    }
}

fn main() -> ExitCode {
    Node::default().merging::<Limiter>("limiter").main()
}
