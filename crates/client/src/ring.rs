//! A snapshot of the ring: the members, and the owners of each partition.

use bytes::Bytes;
use rkv_messages::request::{Reply, Request, RoutingTable};
use rkv_ring::{NodeName, Partition, PartitionCount, Slot};

use crate::client::{Client, unexpected_reply};
use crate::dispatch::operation::Operation;
use crate::dispatch::order::WrittenKeys;
use crate::dispatch::routing::Routing;
use crate::error::Result;

/// One node's view of the ring at one moment. Returned by [`Client::ring`].
///
/// It describes the placement of vnodes. For that of Raft groups, see [`Raft`](crate::Raft).
///
/// ```no_run
/// # async fn run(client: rkv_client::Client) -> rkv_client::Result<()> {
/// let ring = client.ring().await?;
/// println!("{:?} own the key", ring.preference_list("food"));
///
/// // Calls each partition once.
/// for key in ring.partitions().filter_map(|partition| ring.key_in(partition)) {
///     client.service().call("ping", key, "1").await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RingSnapshot {
    epoch: u64,
    partition_count: PartitionCount,
    replicas: u8,
    members: Vec<RingMember>,
    /// The distinct owners of each partition.
    owners: Vec<Vec<NodeName>>,
}

/// A member in a [`RingSnapshot`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RingMember {
    /// Its name.
    pub name: NodeName,
    /// The address of its peer listener.
    pub address: String,
    /// Whether it is reachable and serves requests, according to the node that replied.
    pub is_up: bool,
}

/// # The ring
impl Client {
    /// Fetches the current ring from one node. Fails if no node replies within the timeout.
    pub async fn ring(&self) -> Result<RingSnapshot> {
        // The cached table can be seconds old, and that of an in-process client lists one node.
        let operation = Operation {
            name: "ring",
            key: Bytes::new(),
            request: Request::Ring,
            leader_scope: None,
            target: None,
            value: Bytes::new(),
            is_repeatable: true,
            written: WrittenKeys::default(),
            timeout: self.timeout_for(None)?,
        };
        match self.run(&operation).await? {
            (Reply::Ring(table), _) => RingSnapshot::new(*table),
            _ => Err(unexpected_reply()),
        }
    }
}

impl RingSnapshot {
    /// Fails if the table is inconsistent.
    fn new(table: RoutingTable) -> Result<RingSnapshot> {
        let validated = Routing::new(table)?;
        let table = validated.table();
        let members = table.nodes.iter().map(|node| RingMember {
            name: node.name.clone(),
            address: node.address.clone(),
            is_up: node.up,
        });
        let owners = table.rows.iter().map(|row| {
            let mut owners = Vec::new();
            for index in row {
                let name = &table.nodes[usize::from(*index)].name;
                if !owners.contains(name) {
                    owners.push(name.clone());
                }
            }
            owners
        });
        Ok(RingSnapshot {
            epoch: table.ring.epoch.0,
            partition_count: table.partitions,
            replicas: table.replicas,
            members: members.collect(),
            owners: owners.collect(),
        })
    }

    /// Returns the ring's epoch, which increases with each change of the ring.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the replication factor, `ring.replicas`.
    pub fn replicas(&self) -> u8 {
        self.replicas
    }

    /// Returns the members, sorted by name. Nodes whose join is not committed are omitted.
    pub fn members(&self) -> &[RingMember] {
        &self.members
    }

    /// Returns all partitions in order. A resize renumbers them.
    pub fn partitions(&self) -> impl ExactSizeIterator<Item = Partition> + Clone + use<> {
        (0..self.partition_count.get()).map(Partition)
    }

    /// Returns the partition of `key`, or of its `{hash tag}` if it has one.
    pub fn partition_of(&self, key: impl AsRef<[u8]>) -> Partition {
        self.partition_count.partition_of(Slot::of(key.as_ref()))
    }

    /// Returns the distinct owners of `partition` in order of preference, including those that are
    /// down. The slice is empty if the ring has no such partition.
    pub fn owners(&self, partition: Partition) -> &[NodeName] {
        self.owners
            .get(partition.index())
            .map_or(&[], Vec::as_slice)
    }

    /// Returns the [`owners`](Self::owners) of the partition of `key`. Fallbacks are not listed,
    /// because the coordinator of each request chooses them.
    pub fn preference_list(&self, key: impl AsRef<[u8]>) -> &[NodeName] {
        self.owners(self.partition_of(key))
    }

    /// Returns a key in the first slot of `partition`, or `None` if the ring has no such partition.
    ///
    /// The key is a hash tag such as `{3560}`, so all keys that start with it share that slot.
    pub fn key_in(&self, partition: Partition) -> Option<String> {
        (partition.0 < self.partition_count.get()).then(|| {
            let slot = *self.partition_count.slots(partition).start();
            Slot(slot).hash_tag()
        })
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::request::TableNode;
    use rkv_ring::{ClusterId, Epoch, RingId};

    use super::*;

    fn snapshot(partitions: u16, row: [u16; 3]) -> Result<RingSnapshot> {
        let node = |name: &str| TableNode {
            name: name.into(),
            address: String::new(),
            up: true,
        };
        RingSnapshot::new(RoutingTable {
            ring: RingId {
                cluster: ClusterId(1),
                lineage: 0,
                epoch: Epoch(3),
            },
            partitions: PartitionCount::new(partitions).unwrap(),
            replicas: 3,
            nodes: vec![node("a"), node("b")],
            rows: vec![row.to_vec(); usize::from(partitions)],
            sessions: None,
            unreachable_shards: Vec::new(),
        })
    }

    #[test]
    fn every_partition_has_a_key_that_can_be_extended() {
        for count in [8, rkv_ring::slot::SLOTS] {
            let ring = snapshot(count, [0; 3]).unwrap();
            for partition in ring.partitions() {
                let key = ring.key_in(partition).unwrap();
                assert_eq!(ring.partition_of(&key), partition);
                assert_eq!(ring.partition_of(key + ":{suffix}"), partition);
            }
            assert_eq!(ring.key_in(Partition(count)), None);
            assert!(ring.owners(Partition(count)).is_empty());
        }
    }

    #[test]
    fn owner_of_several_replicas_is_listed_once() {
        let ring = snapshot(8, [1, 0, 1]).unwrap();
        assert_eq!(ring.preference_list("key"), ["b", "a"].map(NodeName::from));
    }

    #[test]
    fn table_with_an_unknown_owner_is_rejected() {
        snapshot(8, [0, 1, 2]).unwrap_err();
    }
}
