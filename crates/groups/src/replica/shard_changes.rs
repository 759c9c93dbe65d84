//! A replica's part in the splits and merges that its log has decided. The leader proposes them in
//! `leader/shard_entries`.
//!
//! - `split`: creates the replica of a new group.
//! - `merge`: sends the state of a sealed group to its left neighbour.

pub(super) mod merge;
pub(super) mod split;

use split::SplitChild;

/// The state of a replica's splits and merges that is not replicated.
pub(crate) struct ShardChanges {
    /// Groups created by splits that have not been written yet.
    children: Vec<SplitChild>,
    /// When the replica learned that its group is sealed.
    sealed_at: u64,
    /// The merge for which it last sent its state, and when it may send it again.
    state_sent: Option<(u32, u64)>,
}

impl ShardChanges {
    pub(super) fn new(now: u64) -> ShardChanges {
        ShardChanges {
            children: Vec::new(),
            sealed_at: now,
            state_sent: None,
        }
    }

    pub(super) fn has_children(&self) -> bool {
        !self.children.is_empty()
    }

    /// Returns the groups that splits have created since the last call.
    pub(crate) fn take_children(&mut self) -> Vec<SplitChild> {
        std::mem::take(&mut self.children)
    }

    pub(super) fn record_seal(&mut self, now: u64) {
        self.sealed_at = now;
    }

    /// Returns how long this replica has known its group to be sealed.
    pub(crate) fn sealed_for(&self, now: u64) -> u64 {
        now.saturating_sub(self.sealed_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::TaskOutput;
    use crate::replica::fixtures::{GROUP, Serving, replica_id};
    use crate::store::write_queue::{After, WriteQueue};
    use rkv_raft::{Fault, GroupId};

    #[test]
    fn split_narrows_the_shard_and_writes_the_local_founder() {
        let Serving {
            mut node,
            raft,
            mut state,
            ..
        } = Serving::new();
        let (mut changes, mut queue) = (ShardChanges::new(0), WriteQueue::default());
        let group = GroupId {
            number: GROUP.number + 1,
            ..GROUP
        };
        state.applied.keys = 10;
        changes.split_off(
            (100, group),
            vec![replica_id("a")],
            4,
            &mut state,
            &raft,
            &mut node.env(),
        );
        assert_eq!((state.shard.slots(), state.applied.keys), (0..100, 6));
        changes
            .take_children()
            .remove(0)
            .write(&mut queue, Fault::None);
        assert_eq!(node.write(&mut queue), [After::ChildWritten(group)]);
    }

    #[test]
    fn sealed_state_is_sent_once_it_is_stored_and_not_while_in_transit() {
        let Serving {
            mut node,
            raft,
            mut state,
            ..
        } = Serving::new();
        let (mut changes, merge) = (ShardChanges::new(0), (GROUP, GROUP, 7));
        state.shard.seal(GROUP.number, 7, 5);
        changes.read_sealed_state("b".into(), merge, &state, 4, &mut node.env());
        assert!(node.effects().is_empty());
        changes.read_sealed_state("b".into(), merge, &state, 5, &mut node.env());
        let TaskOutput::SealedState(read) = node.run_task() else {
            panic!("no state")
        };
        changes.send_sealed_state(read, &state, &raft, &mut node.env());
        changes.read_sealed_state("b".into(), merge, &state, 5, &mut node.env());
        assert_eq!(node.effects().len(), 1);
    }
}
