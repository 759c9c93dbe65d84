//! The ring as cluster clients see it.
//!
//! A snapshot lists the members with their IDs and addresses, and each partition's slot range with
//! its owners in preference order. For a Raft keyspace, the ranges are its shards, each with its
//! leader first. A snapshot is built once per view, and its long replies are encoded once per
//! protocol.

use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use rkv_quorum::policy::majority;
use rkv_resp::{Protocol, Reply};
use rkv_ring::{Addresses, NodeName, SLOTS, Status};
use rkv_vnode::View;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::leaders::LedShard;
use crate::cluster::has_majority;
use crate::net::address::split;

/// A routing view in the form that CLUSTER replies need.
pub(crate) struct Snapshot {
    view: Arc<View>,
    /// Nodes that are hidden from clients although the failure detector does not suspect them yet.
    lost: Vec<NodeName>,
    /// The shards of a Raft keyspace; `None` for the ring.
    shards: Option<Vec<LedShard>>,
    /// All members, sorted by name.
    pub(crate) nodes: Vec<Node>,
    me: usize,
    /// One range per partition or shard, in slot order.
    pub(crate) ranges: Vec<Range>,
    written: [EncodedReply; 3],
}

/// A reply, encoded lazily for each protocol.
#[derive(Default)]
struct EncodedReply {
    resp2: OnceLock<Bytes>,
    resp3: OnceLock<Bytes>,
}

/// One member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Node {
    /// 40 hexadecimal digits derived from the incarnation of the data directory and the node name.
    /// Like the data, the ID survives restarts.
    pub(crate) id: String,
    /// The shard ID, derived from the same values. Each node is its own shard.
    pub(crate) shard: String,
    /// The host that clients connect to.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The port that other nodes connect to.
    pub(crate) peer_port: u16,
    pub(crate) is_me: bool,
    /// The node is not suspected, and the connection to it has not broken recently.
    pub(crate) is_up: bool,
    /// The node has requested to join, and the join is not committed yet.
    pub(crate) is_joining: bool,
}

/// The slots of a partition or a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) first: u16,
    pub(crate) last: u16,
    /// The distinct live owners in preference order, as indexes into [`Snapshot::nodes`].
    pub(crate) up: Vec<usize>,
    /// The owners that are down.
    pub(crate) down: Vec<usize>,
    /// Whether a majority of the replicas is available.
    pub(crate) has_quorum: bool,
}

impl Range {
    /// Creates the range of the inclusive `slots`. `owners` may have duplicates.
    fn new<'a>(
        view: &View,
        nodes: &[Node],
        (first, last): (u16, u16),
        owners: impl Iterator<Item = &'a NodeName>,
        has_quorum: bool,
    ) -> Range {
        let members = &view.ring().members;
        let mut distinct: Vec<usize> = Vec::new();
        for number in owners.filter_map(|name| members.keys().position(|member| member == name)) {
            if !distinct.contains(&number) {
                distinct.push(number);
            }
        }
        let (up, down) = distinct.into_iter().partition(|&owner| nodes[owner].is_up);
        Range {
            first,
            last,
            up,
            down,
            has_quorum: has_quorum && view.serves(),
        }
    }
}

impl Snapshot {
    /// Builds the snapshot of a view. `lost` lists the nodes with recently broken connections, and
    /// `local_address` is this node's client address.
    pub(crate) fn of(view: Arc<View>, lost: Vec<NodeName>, local_address: &str) -> Snapshot {
        let ring = view.ring().clone();
        let members = ring.members.iter();
        let mut nodes: Vec<Node> = members
            .map(|(name, member)| {
                node(
                    &view,
                    name,
                    member.incarnation.0,
                    &member.addresses,
                    local_address,
                )
            })
            .collect();
        for (node, (name, member)) in nodes.iter_mut().zip(&ring.members) {
            node.is_joining = member.status == Status::Joining;
            node.is_up &= !lost.contains(name);
        }
        if !nodes.iter().any(|node| node.is_me) {
            // This node has been removed from the cluster.
            nodes.push(node(
                &view,
                view.me(),
                0,
                &Addresses::default(),
                local_address,
            ));
        }
        let majority = usize::from(majority(ring.replicas));
        let ranges = ring.partitions.partitions().map(|partition| {
            let row = ring.row(partition);
            let served = row.iter().filter(|name| view.is_up(name)).count();
            let slots = ring.partitions.slots(partition);
            let slots = (*slots.start(), *slots.end());
            Range::new(&view, &nodes, slots, row.iter(), served >= majority)
        });
        Snapshot {
            ranges: ranges.collect(),
            shards: None,
            me: nodes.iter().position(|node| node.is_me).unwrap_or(0),
            nodes,
            view,
            lost,
            written: Default::default(),
        }
    }

    /// Returns whether the snapshot was built from this view and the same lost nodes.
    pub(crate) fn is_of(&self, view: &Arc<View>, lost: &[NodeName]) -> bool {
        Arc::ptr_eq(&self.view, view) && self.lost == lost
    }

    /// Returns the snapshot of a Raft keyspace with these shards. One that has none yet gets the
    /// owners of the first partition.
    pub(crate) fn with_shards(&self, shards: Vec<LedShard>) -> Snapshot {
        let range = |(shard, leader): &LedShard| {
            let has_quorum = has_majority(shard.nodes.iter().map(|it| self.view.is_up(it)));
            let slots = (shard.slots.0, shard.slots.1 - 1);
            let owners = leader.iter().chain(&shard.nodes);
            Range::new(&self.view, &self.nodes, slots, owners, has_quorum)
        };
        let mut ranges: Vec<Range> = shards.iter().map(range).collect();
        if ranges.is_empty() {
            ranges.extend(self.ranges.first().cloned().map(|first| Range {
                last: SLOTS - 1,
                ..first
            }));
        }
        Snapshot {
            view: self.view.clone(),
            lost: self.lost.clone(),
            shards: Some(shards),
            nodes: self.nodes.clone(),
            me: self.me,
            ranges,
            written: Default::default(),
        }
    }

    /// Returns whether [`Snapshot::with_shards`] on `ring` would return this snapshot.
    pub(crate) fn has_shards(&self, ring: &Snapshot, shards: &[LedShard]) -> bool {
        self.is_of(&ring.view, &ring.lost) && self.shards.as_deref() == Some(shards)
    }

    /// Returns the view from which the snapshot was built.
    pub(crate) fn view(&self) -> &View {
        &self.view
    }

    /// Returns the ring's epoch.
    pub(crate) fn epoch(&self) -> u64 {
        self.view.id().epoch.0
    }

    /// Returns this node.
    pub(crate) fn me(&self) -> &Node {
        &self.nodes[self.me]
    }

    /// Returns the member with this ID.
    pub(crate) fn node(&self, id: &[u8]) -> Option<&Node> {
        let mut nodes = self.nodes.iter();
        nodes.find(|node| id.eq_ignore_ascii_case(node.id.as_bytes()))
    }

    /// Returns the result of `build`, which is encoded once and cached at index `which`.
    pub(super) fn written(
        &self,
        which: usize,
        protocol: Protocol,
        build: fn(&Snapshot) -> Reply,
    ) -> Reply {
        let written = match protocol {
            Protocol::Resp2 => &self.written[which].resp2,
            Protocol::Resp3 => &self.written[which].resp3,
        };
        let bytes = written.get_or_init(|| {
            let mut out = BytesMut::new();
            build(self).write(protocol, &mut out);
            out.freeze()
        });
        Reply::Written(bytes.clone())
    }
}

fn node(
    view: &View,
    name: &NodeName,
    incarnation: u128,
    addresses: &Addresses,
    local_address: &str,
) -> Node {
    let is_me = name == view.me();
    let (host, port) = split(if is_me {
        local_address
    } else {
        &addresses.redis
    });
    let short = (xxh3_64(name.as_str().as_bytes()) >> 32) as u32;
    Node {
        id: format!("{incarnation:032x}{short:08x}"),
        shard: format!("{:032x}{short:08x}", xxh3_128(&incarnation.to_be_bytes())),
        host,
        port,
        peer_port: split(&addresses.peer).1,
        is_me,
        is_up: view.is_up(name),
        is_joining: false,
    }
}
