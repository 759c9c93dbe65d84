//! Maps the key ranges that the store has lost to the replicas that must be rebuilt.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rkv_messages::message::VnodeId;
use rkv_ring::{NodeName, PartitionCount, Ring};
use rkv_storage::{Loss, Owner, Space};

use super::Host;
use crate::actor::{Actor, Event};
use crate::phase::Phase;

/// Interval at which a replica whose record has not been written is notified again.
const RETRY_MS: u64 = 1_000;

/// The loss that the replicas are recording. Further ones wait for it.
#[derive(Default)]
pub(super) struct LossWatch(Mutex<Option<Marking>>);

struct Marking {
    loss: u64,
    partitions: PartitionCount,
    notified_ms: u64,
    /// The affected replicas, each with the number of losses that it had recorded before.
    replicas: BTreeMap<VnodeId, u64>,
}

/// Returns whether other nodes have a replica of everything that `ring` places on `me`, so that
/// `me` may discard corrupt data. `default_n` is the node's `default.n`.
pub fn is_replicated(ring: &Ring, me: &NodeName, default_n: Option<u8>) -> bool {
    let default_n = ring.fallback_n(default_n);
    let mut n = usize::from(ring.replicas);
    for (_, keyspace) in ring.keyspaces.all() {
        if keyspace.rule.is_eventual() {
            for properties in [keyspace.properties, keyspace.active_properties()] {
                n = (properties.n.or(default_n)).map_or(n, |local| n.min(local.into()));
            }
        } else if keyspace.members.len() == 1 && keyspace.members.contains(me) {
            return false;
        }
    }
    let mut replica_sets = ring.partitions.partitions().map(|it| ring.row(it));
    !replica_sets.any(|owners| owners.iter().take(n).all(|owner| owner == me))
}

fn is_affected(actor: &Actor, loss: &Loss) -> bool {
    let ranges = [Space::Data, Space::Hint].map(|space| actor.replica().range(space));
    ranges.iter().any(|(start, end)| loss.overlaps(start, end))
}

impl Host {
    /// Marks the replicas in the next lost range, and acknowledges the range once that is durable.
    pub(super) fn watch_losses(&self) {
        let Some(losses) = self.store.losses() else {
            return;
        };
        let Some(loss) = losses.pending(Owner::Vnodes).into_iter().next() else {
            return;
        };
        let Some(mut current) = self.loss_watch.0.try_lock() else {
            return;
        };
        let (now_ms, partitions) = (self.env.now_ms(), self.view().ring().partitions);
        current.take_if(|it| (it.loss, it.partitions) != (loss.id, partitions));
        let is_new = current.is_none();
        if is_new {
            self.begin_mark_recovery(&loss);
        }
        let marking = current.get_or_insert_with(|| Marking {
            loss: loss.id,
            partitions,
            notified_ms: now_ms,
            replicas: self.affected_by(&loss),
        });
        marking.replicas.retain(|id, before| {
            let recorded = |mailbox| self.look(mailbox, |actor| actor.counters().recorded_losses);
            self.mailbox(*id).is_none_or(|it| recorded(it) == *before)
        });
        if marking.replicas.is_empty() && !self.is_recovering_marks() {
            // The server clears this once no replica is being rebuilt.
            losses.set_rebuilding(true);
            losses.acknowledge(Owner::Vnodes, loss.id);
        } else if is_new || now_ms >= marking.notified_ms + RETRY_MS {
            marking.notified_ms = now_ms;
            for id in marking.replicas.keys() {
                self.notify(*id, Event::Damaged);
            }
        }
    }

    fn affected_by(&self, loss: &Loss) -> BTreeMap<VnodeId, u64> {
        let affected = |actor: &Actor| {
            is_affected(actor, loss).then_some((actor.id(), actor.counters().recorded_losses))
        };
        let mailboxes = self.repairable(None);
        mailboxes.filter_map(|it| self.look(it, affected)).collect()
    }

    /// Returns the number of replicas that may lack acknowledged writes and are being rebuilt.
    pub fn rebuilding(&self) -> usize {
        let is_lost = |actor: &Actor| matches!(actor.phase(), Phase::CatchingUp { lost: true, .. });
        let mailboxes = self.repairable(None);
        mailboxes.filter(|it| self.look(it, is_lost)).count()
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::{ClusterId, Member, Status};

    use super::*;

    #[test]
    fn node_with_the_only_replica_of_anything_is_not_replicated() {
        let (a, b) = (NodeName::from("a"), NodeName::from("b"));
        let (partitions, member) = (PartitionCount::new(8), Member::for_test(1, Status::Valid));
        let mut ring = Ring::found(ClusterId(1), "t", partitions.unwrap(), 3, a.clone(), member);
        assert!(!is_replicated(&ring, &a, None));
        ring.rows.iter_mut().for_each(|row| row[1] = b.clone());
        assert!(is_replicated(&ring, &a, None));
        assert!(!is_replicated(&ring, &a, Some(1)));
        assert!(is_replicated(&ring, &b, Some(1)));
    }
}
