//! Moves the elements of renamed collections to their key's slot before a shard splits, one page
//! per log entry. See [`rkv_types::relocate`].

use rkv_raft::{Event, Proposal, RequestId};
use rkv_types::KeyPrefix;

use crate::evaluate::outcome::Outcome;
use crate::replica::{Replica, ReplicaContext};
use crate::store::overlay::Layered;

/// Maximum number of entries copied by one log entry.
const PAGE: usize = 512;

/// The leader's progress. The progress within a collection is in the replicated state.
#[derive(Default)]
pub(crate) struct Relocation {
    /// Whether displaced collections are in the way of a split.
    is_wanted: bool,
    /// The log index of the last page.
    last_index: u64,
}

impl Replica {
    /// Returns whether all elements are in their key's slot as of the last appended entry, which a
    /// split requires. If not, starts to move them.
    pub(crate) fn prepare_split(&mut self) -> bool {
        let Some(leader_state) = &mut self.leader_state else {
            return false;
        };
        if !leader_state.shard.is_whole() {
            return true;
        }
        let layers = &[&leader_state.above.layer, &self.state.fresh];
        let stored = self.state.table();
        let found = rkv_types::has_displaced(&Layered { layers, stored }, KeyPrefix::default());
        leader_state.relocation.is_wanted = found.unwrap_or(true);
        !leader_state.relocation.is_wanted
    }

    /// Logs the next page once the previous one has been applied.
    pub(crate) fn relocate(&mut self, env: &mut ReplicaContext<'_>) {
        let applied = self.state.applied.index;
        let Some(leader_state) = self.leader_state.as_ref().filter(|it| {
            it.relocation.is_wanted && it.relocation.last_index <= applied && it.may_write()
        }) else {
            return;
        };
        if self.space.rejection().is_some() {
            // The copy needs space that a replica does not have.
            return;
        }
        let context = rkv_types::Context {
            now_ms: self.group.log_time_ms(env.now),
            last_id: leader_state.above.last_id,
            ..rkv_types::Context::default()
        };
        let layers = &[&leader_state.above.layer, &self.state.fresh];
        let stored = self.state.table();
        let page = rkv_types::relocate(&Layered { layers, stored }, context, PAGE);
        let page = page.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to move a renamed collection for a split; will retry");
            None
        });
        let Some(page) = page else {
            if let Some(leader_state) = &mut self.leader_state {
                leader_state.relocation.is_wanted = false;
            }
            return;
        };
        let outcome = Outcome {
            last_id: page.last_id,
            writes: page.writes,
            ..Outcome::default()
        };
        let (id, body) = (None, outcome.encode());
        let before = self.group.last();
        let proposal = Proposal::Command { id, body };
        // No client waits for this proposal.
        let request = RequestId(0);
        self.take(env.now, Event::Propose { request, proposal });
        let index = self.group.last();
        if let Some(leader_state) = self.leader_state.as_mut().filter(|_| index > before) {
            leader_state.has_swept(index, outcome, &self.state);
            leader_state.sweep.notes.extend(page.dropped);
            leader_state.relocation.last_index = index;
        }
    }
}
