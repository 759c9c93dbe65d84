//! The ring document, which records the owners of each partition.
//!
//! A ring is immutable and is numbered by its epoch within a lineage. At its core is a table with
//! one row, the replica set, per partition:
//!
//! ```text
//! partition   rows (now)   next (target)   moves (handoff in progress)
//! 0           a b c
//! 1           b c a        b d a           position 1: c -> d
//! ```
//!
//! Claim makes the nodes of a replica set distinct whenever there are enough nodes. A node that
//! holds several positions of a partition stores one replica and replies for each of them.

#[doc(hidden)]
pub mod ancestry;
#[doc(hidden)]
pub mod tenures;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::change::{Change, Removed};
use crate::change_log::ChangeLog;
use crate::claim::placement::Placement;
use crate::databases::DatabaseMapping;
use crate::handoff::Handoff;
use crate::keyspace::{DEFAULT_KEYSPACE, Keyspaces};
use crate::member::{Incarnation, Member, NodeName, Status};
use crate::ring::ancestry::Ancestry;
use crate::ring::tenures::Tenures;
use crate::slot::{Partition, PartitionCount, Slot};

#[doc(hidden)]
pub use crate::compat::ring_names::*;

/// The highest ring version that this release reads and writes.
///
/// 1. Only the keyspace `default` and its flush watermark.
/// 2. The keyspace table.
/// 3. Shards, user-defined state machines and collections ([`WITH_COLLECTIONS`]).
/// 4. Counters and siblings ([`WITH_COUNTERS`]).
/// 5. A changeable partition count ([`WITH_RESIZE`]).
/// 6. Delta encoding on the network ([`WITH_DELTAS`]). The document is unchanged.
/// 7. Keyspace events ([`WITH_EVENTS`]). The document is unchanged.
/// 8. The keyspace property `quorum` ([`WITH_STRICT_QUORUMS`]).
/// 9. Data format 2 ([`WITH_FORMAT_2`]); Raft options and chosen members ([`WITH_RAFT_CONTROL`]).
/// 10. Changes of a keyspace's n in stages ([`WITH_REPLICA_CHANGES`]); stored Redis users
///     ([`WITH_SERVER_STATE`]).
/// 11. The change log, its consumers and standbys ([`WITH_CHANGE_LOG`]).
/// 12. Positions of the change log that show a fork ([`WITH_BRANCHES`]); staged keyspaces
///     ([`WITH_STAGING`]).
/// 13. Placement by zones ([`WITH_ZONE_PLACEMENT`]); TTLs of collections that last through a
///     network partition ([`WITH_LASTING_TTLS`]).
/// 14. Quorum keyspaces that are logged, staged or written in two sites ([`WITH_QUORUM_LOG`]).
/// 15. Writes of collections, counters and siblings in timestamp order ([`WITH_TIMESTAMP_ORDER`]);
///     timers, messages, request IDs and fallbacks of services.
/// 16. Reads from replicas that are being rebuilt ([`WITH_FULL_READS`]); paused services and dead
///     letters ([`WITH_SERVICE_CONTROL`]); Raft services ([`WITH_RAFT_SERVICES`]); pages of
///     elements in batches; the consolidation of counters.
/// 17. Quorums of owners by default, `quorum=sloppy` as a choice, and the Redis databases
///     ([`WITH_SAFE_DEFAULTS`]).
pub const RING_VERSION: u16 = WITH_SAFE_DEFAULTS;
/// The first version in which fallbacks count only in a keyspace with `quorum=sloppy`.
pub const WITH_SAFE_DEFAULTS: u16 = 17;
/// The first version that supports the keyspaces of Raft services.
pub const WITH_RAFT_SERVICES: u16 = 16;
/// The first version that supports [`Ring::paused_services`], and parks dead letters.
pub const WITH_SERVICE_CONTROL: u16 = 16;
/// The first version whose replicas serve reads from all owners while they are being rebuilt.
pub const WITH_FULL_READS: u16 = 16;
/// The first version whose writers remove the TTL that an emptied collection has left.
#[doc(hidden)]
pub const WITH_STALE_TTL_CHECK: u16 = 16;
/// The first version whose batches can read pages of elements.
#[doc(hidden)]
pub const WITH_PACKED_PAGES: u16 = 16;
/// The first version whose increments respect the cutoff of a counter that is being consolidated.
#[doc(hidden)]
pub const WITH_COUNTER_CUTOFFS: u16 = 16;
/// The first version whose nodes report their whole configuration to their peers.
#[doc(hidden)]
pub const WITH_CONFIGURATION_REPORTS: u16 = 16;
/// The first version that honours [`Ring::ignores_default_n`]. Older ones only preserve it.
pub(crate) const WITH_RECORDED_N: u16 = 16;
/// The first version that supports [`Ring::timestamp_order`].
pub const WITH_TIMESTAMP_ORDER: u16 = 15;
/// The first version whose quorum keyspaces can have a change log.
pub const WITH_QUORUM_LOG: u16 = 14;
/// The first version that supports [`Placement::Zones`].
pub const WITH_ZONE_PLACEMENT: u16 = 13;
/// The first version that supports [`Ring::lasting_ttls`]. Older releases would ignore such a TTL.
pub const WITH_LASTING_TTLS: u16 = 13;
/// The first version whose shards record the branches of their history.
pub const WITH_BRANCHES: u16 = 12;
/// The first version that can replace a keyspace by a staged one.
pub const WITH_STAGING: u16 = 12;
/// The first version that keeps a change log, and can mirror or fence a keyspace.
pub const WITH_CHANGE_LOG: u16 = 11;
/// The first version that stores Redis users in the cluster. Older releases would admit revoked
/// ones.
pub const WITH_SERVER_STATE: u16 = 10;
/// The first version that keeps quorums intersecting while a keyspace's n changes.
pub const WITH_REPLICA_CHANGES: u16 = 10;
/// The first version that supports multi-element strings (counters and siblings). Older releases
/// drop them.
pub const WITH_COUNTERS: u16 = 4;
/// The first version that supports hashes, sets and sorted sets in eventual keyspaces. Older
/// releases drop them.
pub const WITH_COLLECTIONS: u16 = 3;
/// The first version that supports changing the number of partitions.
pub const WITH_RESIZE: u16 = 5;
/// The first version that can decode a ring sent as a delta.
pub const WITH_DELTAS: u16 = 6;
/// The first version that can decode messages about keyspace events.
pub const WITH_EVENTS: u16 = 7;
/// The first version that enforces `quorum=strict`. Older coordinators would use sloppy quorums.
pub const WITH_STRICT_QUORUMS: u16 = 8;
/// The first version that can read and maintain data in format 2. See [`Ring::format_2`].
pub const WITH_FORMAT_2: u16 = 9;
/// The first version that can run Redis functions.
pub const WITH_FUNCTIONS: u16 = 9;
/// The first version that can decode the messages that carry history and slow logs.
pub const WITH_TELEMETRY: u16 = 9;
/// The first version that supports CLIENT PAUSE, CLIENT UNBLOCK and traces of scripts.
pub const WITH_CLIENT_CONTROL: u16 = 9;
/// The first version that answers queries about its Redis connections and Raft replicas.
pub const WITH_LISTENER_QUERIES: u16 = 10;
/// The version whose members serve snapshots of Raft keyspaces to backups.
pub const WITH_BACKUP_SNAPSHOTS: u16 = 9;
/// The first version that supports a keyspace's Raft options and chosen members.
pub const WITH_RAFT_CONTROL: u16 = 9;
/// The first version that enforces a keyspace's `maxmemory`.
pub(crate) const WITH_EVICTION: u16 = 9;
/// The first version that can decode the announcements of Sentinels.
pub const WITH_SENTINEL: u16 = 9;
/// The first version that exchanges subscriber counts and replies to Pub/Sub barriers.
pub const WITH_ORDERED_PUBSUB: u16 = 10;
/// The first version that compares its Redis databases with those of its peers.
pub const WITH_DATABASE_CHECK: u16 = 10;
/// The first version that supports keyspaces named differently from their state machine, and the
/// properties `missing_key_load`, `stats_interval_s`, `check_interval_s` and `cooldown_s`.
pub(crate) const WITH_REGISTERED_KEYSPACES: u16 = 9;

/// A cluster's ID, generated at random when it is bootstrapped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The number of a ring within its lineage. A cluster's first ring has epoch 1.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The ID of a ring, used to fence requests. Rings of one cluster are ordered by (lineage, epoch);
/// rings of different clusters are incomparable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RingId {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// Initially 0. Each forced recovery starts a new lineage that outranks all epochs of the
    /// previous one. See [`lineage_after`].
    pub lineage: u64,
    /// The ring's number within its lineage.
    pub epoch: Epoch,
}

impl RingId {
    /// Returns whether this is a later ring of the same cluster as `other`.
    pub fn supersedes(&self, other: &RingId) -> bool {
        self.cluster == other.cluster && (self.lineage, self.epoch) > (other.lineage, other.epoch)
    }
}

/// Number of low bits of a lineage that distinguish recoveries from the same ancestor.
const SIBLING_BITS: u32 = 32;

/// Returns the lineage that `incarnation` starts by recovering from `ring` at `wall_ms`. The high
/// bits are the next generation, and the low bits differ between concurrent recoveries.
pub fn lineage_after(ring: &Ring, incarnation: Incarnation, wall_ms: u64) -> u64 {
    let generation = (ring.lineage >> SIBLING_BITS) + 1;
    let mut seed = incarnation.0.to_le_bytes().to_vec();
    seed.extend(wall_ms.to_le_bytes());
    let sibling = xxhash_rust::xxh3::xxh3_64(&seed) >> SIBLING_BITS;
    generation << SIBLING_BITS | sibling
}

/// Returns whether `lineage` has a later generation than `other`, so that its rings replace all
/// rings of `other`.
pub fn outranks(lineage: u64, other: u64) -> bool {
    lineage >> SIBLING_BITS > other >> SIBLING_BITS
}

/// The first 16 bytes of the BLAKE3 hash of a ring's encoding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RingDigest(pub [u8; 16]);

impl fmt::Display for RingDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|b| write!(f, "{b:02x}"))
    }
}

impl fmt::Debug for RingDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A replica set: the N owners of a partition, first replica first. A node holds several positions
/// if there are fewer than N nodes, or until the handoffs to additional nodes complete.
pub type ReplicaSet = Vec<NodeName>;

/// An ownership handoff: replica position `place` passes from `from` to `to` once `to` is ready.
///
/// Each partition has at most one in progress. A readiness report is valid only for the attempt
/// that it names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The index of the position in the replica set.
    pub place: u8,
    /// The position's owner until the handoff completes. It may keep other positions.
    pub from: NodeName,
    /// The new owner. With fewer than N nodes, it may already hold another position.
    pub to: NodeName,
    /// The epoch in which the current attempt started. It is higher than any earlier attempt in
    /// this partition, whether that was abandoned or its handoff was dropped and later restarted.
    pub attempt: u32,
    /// The epoch in which this handoff was first listed, or 0 if unknown. Data that earlier
    /// attempts left on the target belongs to the same handoff.
    #[serde(default)]
    pub since: u32,
}

/// The ring document. All of its collections are ordered, so equal rings have equal encodings and
/// digests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Ring {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The `cluster.name` at bootstrap. Nodes configured with another name cannot join.
    pub cluster_name: String,
    /// See [`RingId::lineage`].
    pub lineage: u64,
    /// The ring's number within its lineage.
    pub epoch: Epoch,
    /// The digest of the previous ring. All zero for the first ring.
    pub parent: RingDigest,
    /// The number of partitions, Q. See [`crate::resize`] for how it changes.
    pub partitions: PartitionCount,
    /// The number of replicas, N. Fixed at bootstrap.
    pub replicas: u8,
    /// The member that may propose the next ring without a Prepare phase.
    pub claimant: NodeName,
    /// All members, by name.
    pub members: BTreeMap<NodeName, Member>,
    /// The current replica set of each partition: Q rows of N nodes.
    pub rows: Vec<ReplicaSet>,
    /// The target replica set of each partition that has not reached it yet.
    #[serde(default)]
    pub next: BTreeMap<Partition, ReplicaSet>,
    /// The handoff in progress in each such partition.
    #[serde(default)]
    pub moves: BTreeMap<Partition, Move>,
    /// The staged changes.
    #[serde(default)]
    pub staged: Vec<Change>,
    /// The attempt number of each partition's latest completed handoff. It tells a new owner
    /// whether it got its position through its handoff or by force.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub completed: BTreeMap<Partition, u32>,
    /// Force-removed incarnations, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<Removed>,
    /// The keyspace table.
    #[serde(default, skip_serializing_if = "Keyspaces::is_default")]
    pub keyspaces: Keyspaces,
    /// The cluster-wide transfer settings.
    #[serde(default, skip_serializing_if = "Handoff::is_default")]
    pub handoff: Handoff,
    /// Whether Q has ever changed. If so, a partition number may cover other slots in earlier
    /// rings.
    #[serde(default, skip_serializing_if = "is_false")]
    pub resized: bool,
    /// The target Q of a pending shrink, while the partitions to be merged move to common owners.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shrinks_to: Option<PartitionCount>,
    /// Whether the members may write data format 2. Set at bootstrap or by an operator's upgrade,
    /// and never cleared.
    #[serde(default, skip_serializing_if = "is_false")]
    pub format_2: bool,
    /// The consumers of the change log, and the cluster's role as a standby.
    #[serde(default, skip_serializing_if = "ChangeLog::is_default")]
    pub change_log: ChangeLog,
    /// The record that reveals a fork. The digest omits it, so older releases may drop it.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Ancestry::is_empty")]
    pub ancestry: Ancestry,
    /// The record that reveals a fork within one lineage. The digest omits it too.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Tenures::is_empty")]
    pub tenures: Tenures,
    /// The rule by which commits place replicas.
    #[serde(default, skip_serializing_if = "Placement::is_balanced")]
    pub placement: Placement,
    /// Whether a new TTL of a collection also applies to the writes of nodes that have not seen it.
    /// Set at bootstrap or by an operator's upgrade, and never cleared.
    #[serde(default, skip_serializing_if = "is_false")]
    pub lasting_ttls: bool,
    /// Whether all replicas derive a collection's metadata record from its elements, and let an
    /// expiry end only the writes before its time. Set at bootstrap or by an operator's upgrade, and
    /// never cleared. Writers consult [`Ring::writes_in_timestamp_order`].
    #[serde(default, skip_serializing_if = "is_false")]
    pub timestamp_order: bool,
    /// The highest `default.n` below N that a claimant was configured with, or N once the ring
    /// [ignores that key](Ring::ignores_default_n). Never lowered. Set only together with
    /// [`Ring::timestamp_order`].
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub low_default_n: Option<u8>,
    /// The names of the user-defined services that an operator has paused.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub paused_services: BTreeSet<String>,
    /// The Redis databases of the nodes that do not configure their own.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "DatabaseMapping::is_quorum_first")]
    pub databases: DatabaseMapping,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
pub(crate) fn is_false(value: &bool) -> bool {
    !*value
}

impl Ring {
    /// Creates the first ring of a single-node cluster, in which `node` holds every position.
    ///
    /// # Panics
    ///
    /// Panics if `replicas` is 0 or `member` is not [`Status::Valid`].
    pub fn found(
        cluster: ClusterId,
        cluster_name: &str,
        partitions: PartitionCount,
        replicas: u8,
        node: NodeName,
        member: Member,
    ) -> Ring {
        assert!(replicas > 0, "a ring has at least one replica");
        assert_eq!(
            member.status,
            Status::Valid,
            "the bootstrap node must be valid"
        );
        Ring {
            cluster,
            cluster_name: cluster_name.to_owned(),
            lineage: 0,
            epoch: Epoch(1),
            parent: RingDigest::default(),
            partitions,
            replicas,
            claimant: node.clone(),
            rows: vec![vec![node.clone(); usize::from(replicas)]; usize::from(partitions.get())],
            members: BTreeMap::from([(node, member)]),
            next: BTreeMap::new(),
            moves: BTreeMap::new(),
            staged: Vec::new(),
            completed: BTreeMap::new(),
            removed: Vec::new(),
            keyspaces: Keyspaces::default(),
            handoff: Handoff::default(),
            resized: false,
            shrinks_to: None,
            format_2: false,
            change_log: ChangeLog::default(),
            ancestry: Ancestry::default(),
            tenures: Tenures::default(),
            placement: Placement::Balanced,
            lasting_ttls: false,
            timestamp_order: false,
            low_default_n: None,
            paused_services: BTreeSet::new(),
            databases: DatabaseMapping::QuorumFirst,
        }
    }

    /// Returns this first ring with the features of a new cluster, which older releases lack.
    #[doc(hidden)]
    pub fn with_current_features(self) -> Ring {
        Ring {
            format_2: true,
            placement: Placement::Zones,
            lasting_ttls: true,
            timestamp_order: true,
            low_default_n: Some(self.replicas),
            ..self
        }
    }

    /// Returns whether services may use timers, messages, request IDs and fallbacks. They came with
    /// the same version as [`Ring::timestamp_order`]. Older nodes would pass timers to scans.
    #[doc(hidden)]
    pub fn has_actors(&self) -> bool {
        self.timestamp_order
    }

    /// Returns the ID that fences requests routed by this ring.
    pub fn id(&self) -> RingId {
        RingId {
            cluster: self.cluster,
            lineage: self.lineage,
            epoch: self.epoch,
        }
    }

    /// Returns the ring version that a node must support to read this ring. An older node would
    /// drop the unknown fields and compute a different digest.
    pub fn version(&self) -> u16 {
        if self.keyspaces.has_sloppy_quorum() || !self.databases.is_quorum_first() {
            return WITH_SAFE_DEFAULTS;
        }
        if !self.paused_services.is_empty() {
            return WITH_SERVICE_CONTROL;
        }
        if self.keyspaces.has_services() {
            return WITH_RAFT_SERVICES;
        }
        if self.timestamp_order {
            return WITH_TIMESTAMP_ORDER;
        }
        if self.change_log.quorum.enabled {
            return WITH_QUORUM_LOG;
        }
        let is_placement = |change: &Change| matches!(change, Change::Placement { .. });
        if !self.placement.is_balanced() || self.staged.iter().any(is_placement) {
            return WITH_ZONE_PLACEMENT;
        }
        if self.lasting_ttls {
            return WITH_LASTING_TTLS;
        }
        if self.change_log.has_branches {
            return WITH_BRANCHES;
        }
        if !self.change_log.is_default() {
            return WITH_CHANGE_LOG.max(self.keyspaces.version());
        }
        if self.format_2 {
            return WITH_FORMAT_2.max(self.keyspaces.version());
        }
        let is_resize = |change: &Change| matches!(change, Change::Resize { .. });
        match self.resized || self.shrinks_to.is_some() || self.staged.iter().any(is_resize) {
            true => WITH_RESIZE.max(self.keyspaces.version()),
            false => self.keyspaces.version(),
        }
    }

    /// Returns whether the cluster rejects writes, because it is a standby or is becoming one.
    pub fn is_read_only(&self) -> bool {
        self.change_log.standby.read_only
    }

    /// Encodes the ring for disk and network, as MessagePack with named fields.
    pub fn encode(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("a ring is serializable")
    }

    /// Decodes and validates the output of [`Ring::encode`]. Fails on invalid input, so it is safe
    /// for untrusted bytes.
    pub fn decode(bytes: &[u8]) -> Result<Ring, RingError> {
        let ring: Ring =
            crate::msgpack::from_slice(bytes).map_err(|e| RingError::Unreadable(e.to_string()))?;
        ring.check()?;
        Ok(ring)
    }

    /// Returns the digest of the ring's encoding, without its ancestry and tenures.
    pub fn digest(&self) -> RingDigest {
        let mut hashed = self.clone();
        hashed.ancestry = Ancestry::default();
        hashed.tenures = Tenures::default();
        let hash = blake3::hash(&hashed.encode());
        RingDigest(hash.as_bytes()[..16].try_into().expect("32 bytes hold 16"))
    }

    /// Checks the structural invariants that every ring must satisfy.
    pub(crate) fn check(&self) -> Result<(), RingError> {
        let is_member = |node: &NodeName| self.members.contains_key(node);
        let n = usize::from(self.replicas);
        let q = self.partitions.get();
        if n == 0 || self.rows.len() != usize::from(q) || !is_member(&self.claimant) {
            return Err(RingError::Inconsistent("its table has the wrong shape"));
        }
        let rows = self.rows.iter().chain(self.next.values());
        if !rows
            .into_iter()
            .all(|row| row.len() == n && row.iter().all(is_member))
        {
            return Err(RingError::Inconsistent(
                "a replica set has the wrong length or contains a non-member",
            ));
        }
        if !self.keyspaces.0.contains_key(&DEFAULT_KEYSPACE) {
            return Err(RingError::Inconsistent("it has no default keyspace"));
        }
        if self.shrinks_to.is_some_and(|fewer| fewer.get() >= q) {
            return Err(RingError::Inconsistent(
                "its shrink target is not below its partition count",
            ));
        }
        if !self.handoff.is_sound() {
            return Err(RingError::Inconsistent(
                "its transfer limit is out of range",
            ));
        }
        let next_ok = self.next.keys().all(|p| p.0 < q) && self.completed.keys().all(|p| p.0 < q);
        let moves_ok = self.moves.iter().all(|(p, m)| {
            p.0 < q
                && self.next.get(p).is_some_and(|row| row.contains(&m.to))
                && self.rows[p.index()].get(usize::from(m.place)) == Some(&m.from)
                && m.from != m.to
        });
        if !next_ok || !moves_ok {
            return Err(RingError::Inconsistent(
                "a handoff does not match its replica set",
            ));
        }
        Ok(())
    }

    /// Returns the partition that contains `slot`.
    pub fn partition_of(&self, slot: Slot) -> Partition {
        self.partitions.partition_of(slot)
    }

    /// Returns the owners of `partition`, first replica first.
    pub fn row(&self, partition: Partition) -> &ReplicaSet {
        &self.rows[partition.index()]
    }

    /// Returns whether `node` is an owner of `partition`.
    pub fn owns(&self, node: &NodeName, partition: Partition) -> bool {
        self.row(partition).contains(node)
    }

    /// Returns the zone of `node`. `None` if it has none or is not a member.
    pub(crate) fn zone_of(&self, node: &NodeName) -> Option<&str> {
        self.members.get(node)?.zone.as_deref()
    }

    /// Returns the members that vote on the next ring, in name order.
    pub fn electorate(&self) -> impl Iterator<Item = &NodeName> {
        self.members
            .iter()
            .filter(|(_, m)| m.status.votes())
            .map(|(name, _)| name)
    }

    /// Returns whether the ring has only one member, not counting nodes whose join is staged.
    pub fn has_sole_member(&self) -> bool {
        let members = self.members.values();
        let mut admitted = members.filter(|member| member.status != Status::Joining);
        admitted.nth(1).is_none()
    }

    /// Returns the number of partitions that `node` owns.
    pub fn copies(&self, node: &NodeName) -> usize {
        self.rows.iter().filter(|row| row.contains(node)).count()
    }

    /// Returns the number of partitions whose first replica is `node`.
    pub fn first_replicas(&self, node: &NodeName) -> usize {
        self.rows
            .iter()
            .filter(|row| row.first() == Some(node))
            .count()
    }
}

/// An error from decoding a ring.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RingError {
    /// The bytes are malformed.
    #[error("the ring cannot be read: {0}")]
    Unreadable(String),
    /// The bytes are a delta from a ring that is not available.
    #[error("the base ring of the delta is not available")]
    NotAtHand,
    /// The decoded ring violates an invariant.
    #[error("the ring is inconsistent: {0}")]
    Inconsistent(&'static str),
}
