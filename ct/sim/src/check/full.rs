//! Invariant 24: full stores reject the commands that add data with `-OOM`, and no others.
//!
//! `linearizability` checks that a rejected command has no effect. `available` checks that all
//! other commands are still served, because a full store does not count as a disturbance there.

use std::collections::BTreeMap;

use crate::commands::{Command, CommandOp, Pop};

/// The time allowed for the groups to learn that a store has filled up, or has space again.
/// They announce it at once and repeat that every second.
const NOTICED_WITHIN_MS: u64 = 2_500;

/// Tracks which stores are full.
#[derive(Debug, Default)]
pub struct FullStores {
    /// The time since which each full store has been full, by node.
    since_ms: BTreeMap<usize, u64>,
    /// The last time at which a full store got space again.
    freed_ms: Option<u64>,
}

impl FullStores {
    /// Records whether the store of a node is full.
    pub fn set(&mut self, node: usize, is_full: bool, now_ms: u64) {
        if is_full {
            self.since_ms.entry(node).or_insert(now_ms);
        } else if self.since_ms.remove(&node).is_some() {
            self.freed_ms = Some(now_ms);
        }
    }

    /// Checks a command that has just been rejected with `-OOM`. Messages may have been lost until
    /// `disturbed_ms`.
    pub fn rejected(&self, command: &Command, disturbed_ms: u64) -> Result<(), String> {
        // Redis rejects BLMOVE too, although it only moves an element.
        let is_move = matches!(command.deed, CommandOp::Dequeue { pop, .. } if pop == Pop::Blmove);
        let was_full =
            |freed_ms| command.began_ms <= disturbed_ms.max(freed_ms) + NOTICED_WITHIN_MS;
        if !adds_data(command.deed) && !is_move {
            Err(format!("{command:?} adds no data and gets -OOM"))
        } else if self.since_ms.is_empty() && !self.freed_ms.is_some_and(was_full) {
            Err(format!("{command:?} gets -OOM although no store is full"))
        } else {
            Ok(())
        }
    }

    /// Checks a command that has just succeeded in a cluster of `nodes` nodes.
    pub fn succeeded(&self, command: &Command, nodes: usize) -> Result<(), String> {
        let is_noticed = |since_ms: &&u64| **since_ms + NOTICED_WITHIN_MS <= command.began_ms;
        let were_all_full = self.since_ms.values().filter(is_noticed).count() == nodes;
        match were_all_full && adds_data(command.deed) {
            true => Err(format!("{command:?} succeeds although all stores are full")),
            false => Ok(()),
        }
    }
}

fn adds_data(deed: CommandOp) -> bool {
    use CommandOp::{Acquire, Append, Create, Enqueue, Increment, Push, Set};
    matches!(
        deed,
        Increment | Push(_) | Set(_) | Enqueue(_) | Append(_) | Acquire { .. } | Create
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::testing::{assert_caught, blpop, history};

    fn command(deed: CommandOp) -> Command {
        history(&[(deed, 5_000, 5_010, &[])]).all.remove(0)
    }

    #[test]
    fn unjustified_rejection_is_caught() {
        let mut stores = FullStores::default();
        stores.set(0, true, 1_000);
        assert_eq!(stores.rejected(&command(CommandOp::Set(1)), 0), Ok(()));
        for deed in [CommandOp::Get, CommandOp::Delete, blpop(0)] {
            assert_caught(stores.rejected(&command(deed), 0), "adds no data");
        }
        stores.set(0, false, 2_000);
        assert_caught(
            stores.rejected(&command(CommandOp::Set(1)), 0),
            "no store is full",
        );
    }

    #[test]
    fn write_accepted_by_full_stores_is_caught() {
        let mut stores = FullStores::default();
        stores.set(0, true, 1_000);
        assert_eq!(stores.succeeded(&command(CommandOp::Set(1)), 2), Ok(()));
        stores.set(1, true, 1_000);
        assert_eq!(stores.succeeded(&command(CommandOp::Delete), 2), Ok(()));
        assert_caught(
            stores.succeeded(&command(CommandOp::Set(1)), 2),
            "all stores",
        );
    }
}
