//! A running node discards its store only if each of its groups keeps every acknowledged write: at
//! least half of the voters keep their stores, and some other replica has its state.

use std::collections::BTreeSet;

use rkv_raft::StoreId;

use crate::node::SimNode;

/// Tracks the stores that their nodes have discarded.
#[derive(Default)]
pub struct LastCopy {
    discarded: BTreeSet<StoreId>,
}

impl LastCopy {
    /// Checks a node that is about to discard its store.
    pub fn discards(&mut self, nodes: &[SimNode], node: usize) -> Result<(), String> {
        let Some(groups) = nodes[node].groups() else {
            return Ok(());
        };
        self.discarded.insert(groups.store());
        let all = nodes.iter().filter_map(SimNode::groups);
        let all = Vec::from_iter(all.flat_map(|it| it.glances()));
        let are_all_up = nodes.iter().all(|it| it.left || it.running.is_some());
        for own in groups.glances() {
            let others = all
                .iter()
                .filter(|it| it.group == own.group && it.id != own.id);
            // Otherwise the group is obsolete, or its other replicas cannot be observed.
            let Some(latest) = others
                .clone()
                .max_by_key(|it| (it.status.term, it.status.last))
            else {
                continue;
            };
            let voters = &latest.status.members.voters;
            let gone = voters
                .iter()
                .filter(|id| self.discarded.contains(&id.site.store));
            let is_last_state = are_all_up && others.clone().all(|it| it.has_lost_state);
            if voters.contains(&own.id) && (gone.count() > voters.len() / 2 || is_last_state) {
                return Err(format!(
                    "{} discards a replica that group {} cannot spare",
                    nodes[node].name, own.group.number
                ));
            }
        }
        Ok(())
    }
}
