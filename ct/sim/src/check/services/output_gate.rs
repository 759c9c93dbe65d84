//! Invariant 50: when a reply, an error or a message leaves a vnode, or a future starts, a majority
//! of the owners has the version that the command read or wrote, or a later one. The write of a
//! sloppy call fills w replica positions instead, as an entry or a hint; a fallback fills one.
//!
//! While the members have different rings, the owners in any of them suffice. A node still counts
//! for the unsynced writes that it lost in a power cut.
//!
//! When three owners become two, one inherits a second position, and may be the only remaining
//! member of a write's majority. That suffices only while another node has the version too.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::{NodeName, Ring, Slot};
use rkv_storage::{Space, StoreKey};

use super::replicas::{StoredEntries, handler_key, handler_value};
use crate::node::SimNode;
use crate::services::journal::{Access, ExecutionId, Journal, Operation};
use crate::services::sets;

/// Checks the outputs of commands against the disks.
#[derive(Default)]
pub(crate) struct OutputGate {
    /// The contents of a node's disk before each power cut.
    before_power_cuts: Vec<(NodeName, StoredEntries)>,
}

impl OutputGate {
    /// Records that `node` is about to lose power.
    pub(crate) fn record_power_cut(&mut self, node: &SimNode) {
        self.before_power_cuts
            .push((node.name.clone(), node.disk.entries()));
    }

    /// Checks an output of execution `id`. `rings` are those of the members.
    pub(crate) fn check(
        &self,
        nodes: &[SimNode],
        rings: &[Arc<Ring>],
        journal: &Journal,
        id: ExecutionId,
    ) -> Result<(), String> {
        let execution = &journal.executions[id.0];
        let Some(holders) = self.holders(nodes, journal, id) else {
            return Ok(());
        };
        let has_quorum = |ring: &Arc<Ring>| {
            let row = ring.row(ring.partition_of(Slot::of(execution.key.as_bytes())));
            let owners: BTreeSet<&NodeName> = row.iter().collect();
            let majority = owners.len() / 2 + 1;
            let positions = row.iter().filter(|owner| holders.contains(owner)).count();
            match execution.command.operation {
                Operation::SloppyInsert { w } => {
                    let w = w.map_or(row.len() / 2 + 1, usize::from).min(row.len());
                    let fallbacks = holders.difference(&owners).count();
                    positions + fallbacks >= w && holders.len() >= w.min(owners.len())
                }
                _ => positions > row.len() / 2 && holders.len() >= majority,
            }
        };
        match rings.iter().any(has_quorum) {
            true => Ok(()),
            false => Err(format!(
                "50 output gate: {} reveals a version that only {holders:?} have",
                journal.describe(id)
            )),
        }
    }

    /// Returns the nodes that have the execution's version or a later one. `None` if it only read a
    /// missing key.
    fn holders<'a>(
        &'a self,
        nodes: &'a [SimNode],
        journal: &Journal,
        id: ExecutionId,
    ) -> Option<BTreeSet<&'a NodeName>> {
        let execution = &journal.executions[id.0];
        let mut copies;
        if let Access::Members(members) = &execution.access {
            copies = self.copies(nodes, &sets::store_key(execution.key.as_bytes()));
            copies.retain(|(_, entry)| sets::members(entry).is_superset(members));
        } else if execution.command.operation.is_sloppy() {
            let key = handler_key(&execution.key);
            copies = self.copies(nodes, &key);
            copies.extend(self.copies(nodes, &StoreKey::respace(&key, Space::Hint)));
        } else {
            let value = journal.value_after(id)?;
            copies = self.copies(nodes, &handler_key(&execution.key));
            let mut entries = copies.iter().map(|(_, entry)| entry);
            match entries
                .find(|entry| handler_value(entry) == Some(value))
                .cloned()
            {
                // The later of two versions is the greater byte string.
                Some(version) => copies.retain(|(_, entry)| *entry >= version),
                // Without its timestamp, only its predecessors are known to be earlier.
                None => copies.retain(|(_, entry)| {
                    let stored = handler_value(entry);
                    journal
                        .lineage(value)
                        .all(|earlier| Some(earlier) != stored)
                }),
            }
        }
        Some(copies.into_iter().map(|(node, _)| node).collect())
    }

    /// Returns the entries under a store key, each with its node.
    fn copies<'a>(&'a self, nodes: &'a [SimNode], key: &Bytes) -> Vec<(&'a NodeName, Bytes)> {
        let stored = nodes
            .iter()
            .filter_map(|node| Some((&node.name, node.disk.entry(key)?)));
        let earlier = self.before_power_cuts.iter();
        let earlier = earlier.filter_map(|(node, entries)| Some((node, entries.get(key)?.clone())));
        stored.chain(earlier).collect()
    }
}
