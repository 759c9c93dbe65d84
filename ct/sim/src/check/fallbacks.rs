//! Invariant 12: a write goes to a fallback only in place of an owner that is suspected or has
//! failed.
//!
//! A coordinator that has just started, or has just learned of a member, knows nothing about that
//! member's liveness and must not assume that it is down. A fallback's vote would hide the write
//! from quorum reads although all owners are up.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::message::{Answer, Command, Message, Role};
use rkv_ring::NodeName;
use rkv_storage::StoreKey;

use crate::node::SimNode;

/// The owners that each node has had a reason to replace since it started.
#[derive(Default)]
pub struct Fallbacks {
    tried: BTreeMap<usize, BTreeSet<NodeName>>,
    /// The nodes that have been paused since they started. A put that spans a pause is not
    /// restamped, so an owner that rejects it has failed.
    paused: BTreeSet<usize>,
}

impl Fallbacks {
    /// Clears the suspicions of a node that starts.
    pub fn started(&mut self, node: usize) {
        self.tried.remove(&node);
        self.paused.remove(&node);
    }

    /// Records that a node is paused.
    pub fn paused(&mut self, node: usize) {
        self.paused.insert(node);
    }

    /// Records a disk failure, after which the node may replace its own replica.
    pub fn failed(&mut self, nodes: &[SimNode], node: usize) {
        self.gone(node, &nodes[node].name);
    }

    /// Records that `node` suspects `of`.
    pub fn gone(&mut self, node: usize, of: &NodeName) {
        self.tried.entry(node).or_default().insert(of.clone());
    }

    /// Inspects a message before delivery. An owner that reports a failed write may be replaced.
    pub fn message(&mut self, nodes: &[SimNode], from: usize, to: usize, message: &Message) {
        let Message::Answer { answer, .. } = message else {
            return;
        };
        let has_failed = match answer {
            Answer::Failed { .. } => true,
            Answer::Newer(_) | Answer::Floor(_) => self.paused.contains(&to),
            _ => false,
        };
        if has_failed {
            self.gone(to, &nodes[from].name);
        }
    }

    /// Fails if a node sends a write to a fallback without a reason to replace the owner.
    pub fn sends(
        &mut self,
        nodes: &[SimNode],
        from: usize,
        message: &Message,
    ) -> Result<(), String> {
        let Message::Command {
            slot,
            role: Role::Fallback,
            command: Command::Put { key, hint_for },
            ..
        } = message
        else {
            return Ok(());
        };
        let Some(running) = &nodes[from].running else {
            return Ok(());
        };
        let (view, me) = (running.engine.view(), &nodes[from].name);
        // An owner rejected this write because its keyspace was dropped, and so will the fallback.
        if StoreKey::keyspace_of(key).is_some_and(|number| view.floors().is_dropped(number)) {
            return Ok(());
        }
        let partition = view.ring().partition_of(*slot);
        let tried = self.tried.get(&from);
        // The replies of a node's own replicas are no messages.
        let may_replace_itself = nodes[from].disk.has_failed_write() || self.paused.contains(&from);
        let is_tried = |owner: &NodeName| {
            tried.is_some_and(|tried| tried.contains(owner)) || owner == me && may_replace_itself
        };
        match hint_for.iter().any(is_tried) {
            true => Ok(()),
            false => Err(format!(
                "{me} sends a write of partition {partition} to a fallback without suspecting an owner"
            )),
        }
    }
}
