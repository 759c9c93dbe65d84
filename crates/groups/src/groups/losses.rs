//! Maps the key ranges that the store has lost to the replicas that must be rebuilt.

use std::sync::Arc;

use rkv_storage::{Losses, Owner, Store};

use super::Groups;
use crate::replica::Replica;
use crate::store::layout;

/// The groups' link to the losses of their store.
pub(super) struct LossWatch {
    losses: Option<Arc<Losses>>,
    /// See [`Event::AwaitsRebuild`](crate::Event::AwaitsRebuild).
    pub(super) awaits_rebuild: bool,
}

impl LossWatch {
    pub(super) fn new(store: &dyn Store) -> LossWatch {
        LossWatch {
            losses: store.losses(),
            awaits_rebuild: false,
        }
    }

    /// Returns whether a snapshot could be read back if it were stored now.
    pub(super) fn accepts_snapshots(&self) -> bool {
        let (start, end) = layout::states();
        (self.losses.as_ref()).is_none_or(|losses| losses.check_range(&start, &end).is_ok())
    }
}

/// What a node's replicas still lack after a loss of data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RebuildStatus {
    /// Whether each group that the ring places here has a local voter with its state.
    pub is_whole: bool,
    /// For each replica that has lost its state to corruption, the cause.
    pub corrupt: Vec<String>,
    /// Whether another node awaits its rebuild after setting a store aside.
    pub has_peer_set_aside: bool,
    /// Whether every other node that is up has reported that it does not.
    pub are_peers_intact: bool,
}

impl Groups {
    /// Marks the replicas in each lost range, and acknowledges the range once that is durable.
    pub(super) fn watch_losses(&mut self, now: u64) {
        let Some(losses) = self.loss_watch.losses.as_ref().filter(|it| !it.is_empty()) else {
            return;
        };
        // Some of the data belongs to a replica that is about to be opened.
        if self.shards.is_founding() || !self.successions.is_empty() {
            return;
        }
        let losses = losses.clone();
        for loss in losses.pending(Owner::Groups) {
            let mut is_recorded = true;
            self.with_each(now, |it, env| is_recorded &= it.handle_loss(&loss, env));
            if is_recorded {
                losses.acknowledge(Owner::Groups, loss.id);
            }
        }
    }

    /// Returns whether some node has set aside a store that may hold the only data of a group.
    pub(super) fn is_data_set_aside(&self) -> bool {
        self.loss_watch.awaits_rebuild || self.hellos.values().any(|hello| hello.awaits_rebuild)
    }

    /// Returns the progress of rebuilding this node's replicas.
    pub fn rebuild_status(&self) -> RebuildStatus {
        let is_complete = |replica: &Replica| replica.raft.votes() && !replica.has_lost_state();
        let is_whole = self.view.as_ref().is_some_and(|view| {
            let ring_groups = view.groups.iter().filter(|it| !it.is_expected);
            let mut here = ring_groups.filter(|it| it.row.contains(&self.me.node));
            here.all(|it| self.replicas.get(&it.group).is_some_and(is_complete))
        });
        let lost = self.replicas.values().filter(|it| it.has_lost_state());
        let corrupt = lost.filter_map(|it| it.state().corruption());
        let is_intact = |node| self.hellos.get(node).is_some_and(|it| !it.awaits_rebuild);
        let are_peers_intact = (self.view.as_ref()).is_some_and(|view| {
            let mut others = view.others.iter();
            others.all(|(node, is_up)| !is_up || is_intact(node))
        });
        RebuildStatus {
            has_peer_set_aside: self.hellos.values().any(|hello| hello.awaits_rebuild),
            are_peers_intact,
            is_whole,
            corrupt: corrupt.map(str::to_owned).collect(),
        }
    }
}
