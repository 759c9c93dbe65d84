//! Promise 12: a fallback is asked to store a write only where an owner was told to be gone, or has failed. A coordinator that
//! has just started, or has just learnt of a member, knows nothing of it, and must not take it for dead: a fallback's vote would
//! hide the write from quorum reads though all owners are there.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::message::{Answer, Command, Message, Role};
use rkv_ring::NodeName;
use rkv_storage::StoreKey;

use crate::node::SimNode;

/// Whom each node has had a reason to replace since its start.
#[derive(Default)]
pub struct Tried(BTreeMap<usize, BTreeSet<NodeName>>);

impl Tried {
    /// A node starts.
    pub fn started(&mut self, node: usize) {
        self.0.remove(&node);
    }

    /// A disk fails: its own node's copy may be replaced.
    pub fn failed(&mut self, nodes: &[SimNode], node: usize) {
        self.gone(node, &nodes[node].name);
    }

    /// A node hears that another is gone.
    pub fn gone(&mut self, node: usize, of: &NodeName) {
        self.0.entry(node).or_default().insert(of.clone());
    }

    /// A message is about to be taken: an owner that could not store what it was sent may be replaced.
    pub fn message(&mut self, nodes: &[SimNode], from: usize, to: usize, message: &Message) {
        if let Message::Answer {
            answer: Answer::Failed { .. },
            ..
        } = message
        {
            self.gone(to, &nodes[from].name);
        }
    }

    /// A node sends a message.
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
        // An owner has refused this one because its keyspace was dropped: the fallback will, too.
        if StoreKey::keyspace_of(key).is_some_and(|number| view.floors().is_dropped(number)) {
            return Ok(());
        }
        let partition = view.ring().partition_of(*slot);
        let tried = self.0.get(&from);
        let is_tried = |owner: &NodeName| tried.is_some_and(|tried| tried.contains(owner));
        match hint_for.iter().any(is_tried) {
            true => Ok(()),
            false => Err(format!(
                "{me} has a fallback store a write of partition {partition}, and was never told that an owner is gone"
            )),
        }
    }
}
