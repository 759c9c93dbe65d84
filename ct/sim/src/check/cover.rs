//! Invariant 4: when a former owner drops its replica, every entry of it is covered by the synced
//! state of a current owner.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::message::{ServiceId, VnodeId};
use rkv_quorum::Version;
use rkv_ring::{Partition, PartitionCount};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::Phase;
use rkv_vnode::actor::Actor;

use crate::check::flushed::Flushed;
use crate::node::SimNode;

/// Tracks which replicas were complete, as opposed to absent or still receiving a handoff.
#[derive(Default)]
pub struct Cover {
    whole: BTreeMap<(usize, Partition), bool>,
    /// The number of partitions in each node's ring.
    partitions: BTreeMap<usize, PartitionCount>,
}

impl Cover {
    /// Checks the replicas that the nodes in `acted` have dropped. A replica that was still
    /// receiving is exempt, because its source has all data.
    pub fn step(
        &mut self,
        nodes: &[SimNode],
        acted: &BTreeSet<usize>,
        flushed: &Flushed,
    ) -> Result<(), String> {
        for at in acted.iter().copied() {
            let node = &nodes[at];
            let Some(running) = &node.running else {
                self.whole.retain(|(of, _), _| *of != at);
                continue;
            };
            let view = running.engine.view();
            let partitions = view.ring().partitions;
            if self.partitions.insert(at, partitions) != Some(partitions) {
                self.whole.retain(|(of, _), _| *of != at);
            }
            for partition in view.ring().partitions.partitions() {
                let copy = VnodeId {
                    service: ServiceId(1),
                    partition,
                };
                let look = |phase: &Phase, actor: &Actor| {
                    let receiving = matches!(phase, Phase::Receiving { .. });
                    (receiving, *phase == Phase::Absent || actor.is_deleting())
                };
                let Some((receiving, absent)) = running.engine.host().inspect(copy, look) else {
                    continue;
                };
                let was = self.whole.insert((at, partition), !receiving && !absent);
                if was == Some(true) && absent && !node.disk.is_forgetful() {
                    covered(nodes, node, partition, flushed)?;
                }
            }
        }
        Ok(())
    }
}

/// Fails unless an owner has synced each entry of a dropped replica. The deletion has only begun, so
/// the entries are visible on disk. Entries below the highest flush watermark are exempt, because
/// an owner may have purged them.
fn covered(
    nodes: &[SimNode],
    node: &SimNode,
    partition: Partition,
    flushed: &Flushed,
) -> Result<(), String> {
    let Some(running) = &node.running else {
        return Ok(());
    };
    let view = running.engine.view();
    let slots = view.ring().partitions.slots(partition);
    let (start, end) = StoreKey::range(Space::Data, 1, slots);
    let row = view.ring().row(partition);
    let owners: Vec<&SimNode> = nodes.iter().filter(|n| row.contains(&n.name)).collect();
    for (key, entry) in node.disk.entries().range(start..end) {
        let floor = flushed.floor_of(key);
        let Some(version) = Version::peek(entry).ok().and_then(|held| held.above(floor)) else {
            continue;
        };
        let covers = |owner: &&SimNode| {
            let held = owner.disk.synced_entry(key);
            held.is_some_and(|held| Version::peek(&held).is_ok_and(|held| held.covers(&version)))
        };
        if !owners.iter().any(covers) {
            return Err(format!(
                "{} drops partition {partition}, and no owner has {version} synced",
                node.name
            ));
        }
    }
    Ok(())
}
