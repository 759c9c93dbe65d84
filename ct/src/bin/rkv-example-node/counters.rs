//! Programs with counters: a handler, a merging machine, and a handler with timers and messages.
//!
//! `scripts/upgrade --services` also builds this file as the `main` of the latest release, so it
//! must use only released API.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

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

/// The key in which [`LateCounter`] sums its increments.
pub(crate) const TOTAL: &str = "total";

#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) enum LateCommand {
    /// Increments the key's count, and sets a timer for `Forward`.
    Increment,
    /// Sends `Add(1)` to [`TOTAL`].
    Forward,
    Add(u64),
}

/// Counts for each key, and three seconds later in the total. Returns the key's count.
pub(crate) struct LateCounter;

impl Handler for LateCounter {
    type Value = u64;
    type Command = LateCommand;
    type Reply = u64;
    type Query = ();
    type Item = ();

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, u64>,
        command: LateCommand,
    ) -> Result<u64, HandlerError> {
        match command {
            LateCommand::Increment => {
                let count = Counter.handle_command(entries, 1)?;
                let delay = Duration::from_secs(3);
                entries.schedule::<Self>(count.to_string(), delay, &LateCommand::Forward)?;
                Ok(count)
            }
            LateCommand::Forward => entries
                .send::<Self>("late", TOTAL, &LateCommand::Add(1))
                .map(|()| 0),
            LateCommand::Add(amount) => Counter.handle_command(entries, amount),
        }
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

pub(crate) fn upgraded_program() -> Node {
    program().vnodes("late", |_| LateCounter)
}

#[allow(dead_code, reason = "only the build of a release uses it")]
fn main() -> ExitCode {
    upgraded_program().main()
}
