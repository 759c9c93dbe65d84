//! Lists a node's groups from the ring's table of keyspaces.

use rkv_raft::{GroupId, StoreId};
use rkv_ring::keyspace::{Keyspace, ListedShard, ShardRequest, group_number};
use rkv_ring::{ClusterId, Keyspaces, NodeName, Slot};

use crate::event::{ListedGroup, ShardPlan};

/// Returns all groups of the keyspace table. `row` returns the preference list for a slot.
pub fn listed(
    keyspaces: &Keyspaces,
    cluster: ClusterId,
    row: impl Fn(&Keyspace, Slot) -> Vec<NodeName>,
) -> Vec<ListedGroup> {
    let all = keyspaces.all().flat_map(|(number, keyspace)| {
        let shards = keyspace.shards(number);
        let group = |index: u32| {
            let number = group_number(number) + u64::from(index);
            let shard = shards.iter().find(|it| it.number == number);
            GroupId {
                cluster,
                number,
                generation: shard.map_or(1, |shard| shard.generation),
            }
        };
        let plan_of = |shard: &ListedShard<'_>| {
            let (id, plan) = shard.wish.filter(|_| !shard.is_expected)?;
            let plan = match plan {
                ShardRequest::Split { at, .. } => ShardPlan::Split {
                    at: *at,
                    into: group(id),
                },
                ShardRequest::Merge { left, right } if group(*left).number == shard.number => {
                    ShardPlan::Absorb {
                        right: group(*right),
                    }
                }
                ShardRequest::Merge { left, .. } => ShardPlan::Yield { left: group(*left) },
            };
            Some((id, plan))
        };
        let ring_groups = shards.iter().map(|shard| ListedGroup {
            keyspace: keyspace.name.clone(),
            machine: keyspace.machine_name().map(str::to_owned),
            group: GroupId {
                cluster,
                number: shard.number,
                generation: shard.generation,
            },
            slots: (shard.first, shard.end),
            founder: shard
                .founder
                .map(|(node, store)| (node.clone(), StoreId(store))),
            row: row(keyspace, shard.home),
            wish: plan_of(shard),
            is_expected: shard.is_expected,
            policy: keyspace.policy,
            shards: keyspace.shard_count(),
        });
        ring_groups.collect::<Vec<ListedGroup>>()
    });
    all.collect()
}
