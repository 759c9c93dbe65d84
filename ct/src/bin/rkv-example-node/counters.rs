//! A program with two counters: a handler and a merging machine.
//!
//! `scripts/upgrade --services` also builds this file as the `main` of the latest release, so it
//! must use only released API.

use std::collections::BTreeMap;
use std::process::ExitCode;

use rkv_node::{Cx, Entries, Handler, HandlerError, Machine, Merging, Node};

/// Adds the command to the key's count, and returns the sum. Adding 0 writes nothing.
pub(crate) struct Counter;

impl Handler for Counter {
    type Value = u64;
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Item = ();

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, u64>,
        increment: u64,
    ) -> Result<u64, HandlerError> {
        let key = entries.key();
        let count = entries.get(key)?.unwrap_or(0) + increment;
        if increment > 0 {
            entries.put(key, &count)?;
        }
        Ok(count)
    }
}

/// A grow-only counter, with a count for each node.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct MergingCounter(BTreeMap<String, u64>);

impl Machine for MergingCounter {
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, cx: &mut Cx<'_>, increment: u64) {
        *self.0.entry(cx.node().to_owned()).or_default() += increment;
    }

    fn query(&self, (): ()) -> u64 {
        self.0.values().sum()
    }
}

impl Merging for MergingCounter {
    fn merge(&mut self, other: MergingCounter) {
        for (node, count) in other.0 {
            let own_count = self.0.entry(node).or_default();
            *own_count = count.max(*own_count);
        }
    }
}

pub(crate) fn program() -> Node {
    Node::default()
        .vnodes("counter", |_| Counter)
        .merging::<MergingCounter>("merging")
}

#[allow(dead_code, reason = "only the build of a release uses it")]
fn main() -> ExitCode {
    program().main()
}
