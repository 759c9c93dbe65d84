//! A rate limiter as a merging state machine. The program is a full node with all `rkv`
//! subcommands.
//!
//!     cargo run -p rkv-node --example limiter -- start
//!
//! `client.machines::<Limiter>("limiter").at("ada").write((100, 60_000))` checks whether `ada` may
//! make another call, with a limit of 100 per minute. Each owner of the key counts the calls that
//! it admits, and the limit applies to the sum.

use std::collections::BTreeMap;
use std::process::ExitCode;

use rkv_node::{Cx, Machine, Merging, Node};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Limiter {
    began_ms: u64,
    /// The number of calls that each node has admitted in the current window.
    calls: BTreeMap<String, u64>,
}

impl Machine for Limiter {
    /// The call limit and the window length in milliseconds.
    type Command = (u64, u64);
    /// The number of calls that remain in the window, or `None` if this call is rejected.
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
