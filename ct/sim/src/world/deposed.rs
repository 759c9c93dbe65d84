//! A client that writes through a new leader and immediately reads from the deposed one.
//!
//! A deposed leader steps down within a second or so, and random requests rarely fall into that
//! window.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rkv_raft::GroupId;

use super::World;
use crate::commands::{CommandOp, Pop};

/// Short, so that the pop times out before the deposed leader steps down.
const POP_TIMEOUT_MS: u64 = 10;

/// Tracks leadership, and the writes that a read at a deposed leader is to follow.
#[derive(Debug, Default)]
pub(super) struct Deposed {
    /// The groups that each node led after its last step.
    led: BTreeMap<usize, BTreeSet<GroupId>>,
    /// The deposed leader and the read for it, by the number of the write.
    reads: BTreeMap<usize, (usize, CommandOp)>,
}

impl World {
    /// Writes through `node` if it has just become the leader of a group that another node still
    /// believes to lead.
    pub(super) fn write_to_new_leader(&mut self, node: usize) {
        let led = self.led_by(node);
        let before = self.deposed.led.insert(node, led.clone());
        let gained = &led - &before.unwrap_or_default();
        if gained.is_empty() || self.healed {
            return;
        }
        let is_deposed = |other: &usize| {
            *other != node && self.is_reachable(*other) && !self.led_by(*other).is_disjoint(&gained)
        };
        let Some(deposed) = (0..self.nodes.len()).find(is_deposed) else {
            return;
        };
        let number = self.commands.all.len();
        let (pop, timeout_ms) = (Pop::Blpop, POP_TIMEOUT_MS);
        let (write, read) = match self.rng.random_range(0..3) {
            0 => (CommandOp::Set(number as u64), CommandOp::Get),
            _ => (
                CommandOp::Enqueue(number as u64),
                CommandOp::Dequeue { pop, timeout_ms },
            ),
        };
        self.deposed.reads.insert(number, (deposed, read));
        self.send_command(node, &format!("fresh{number}"), write);
    }

    /// Sends the read that was waiting for the reply to a command, if there is one.
    pub(super) fn read_from_deposed_leader(&mut self, number: usize) {
        if let Some((deposed, read)) = self.deposed.reads.remove(&number) {
            self.count("read at a deposed leader");
            let key = self.commands.all[number].key.clone();
            self.send_command(deposed, &key, read);
        }
    }

    /// Returns the groups that a node believes to lead.
    pub(super) fn led_by(&self, node: usize) -> BTreeSet<GroupId> {
        let groups = self.nodes[node].groups().into_iter();
        groups.flat_map(|groups| groups.led()).collect()
    }
}
