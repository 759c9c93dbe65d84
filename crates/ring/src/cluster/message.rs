//! The messages that members exchange about rings and membership.
//!
//! Any message can be lost, duplicated, delayed or reordered. Every reply identifies its request,
//! and the requester is responsible for retries.

use std::fmt;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::change_log::ChangeLogChange;
use crate::claim::placement::Placement;
use crate::claimant::{Ballot, Decree};
use crate::cluster::delta;
use crate::handoff::HandoffChange;
use crate::keyspace::KeyspaceChange;
use crate::member::{Addresses, Incarnation, Member, NodeName};
use crate::plan::{AdminError, Plan};
use crate::ring::{ClusterId, Epoch, Ring, RingDigest, RingError, RingId};
use crate::slot::{Partition, PartitionCount};

/// A message, with the sender's identity and an address for replies to non-members.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterMessage {
    /// The incarnation of the sender's data directory.
    pub incarnation: Incarnation,
    /// The sender's boot ID.
    pub boot: u64,
    /// The sender's peer address, as advertised.
    pub peer: String,
    /// The payload.
    pub body: Body,
    /// The sender's branch. A message that has it serves only to announce it.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branch: Option<Box<crate::ring::ancestry::Branch>>,
}

/// The payload of a [`ClusterMessage`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Body {
    /// Requests the receiver's ring if it is newer than the sender's.
    PullRing {
        /// The cluster whose ring is requested.
        cluster: ClusterId,
        /// The lineage of the sender's ring.
        lineage: u64,
        /// The epoch of the sender's ring.
        have: Epoch,
    },
    /// The sender's current ring. This message only ever carries a chosen ring.
    RingIs(EncodedRing),
    /// Paxos 1a: requests a promise to reject ballots below `ballot`.
    Prepare {
        /// The Paxos instance.
        decree: Decree,
        /// The proposer's ballot.
        ballot: Ballot,
    },
    /// Paxos 1b: the promise.
    Promise {
        /// The Paxos instance.
        decree: Decree,
        /// The proposer's ballot.
        ballot: Ballot,
        /// The value that the sender accepted most recently, with its ballot.
        accepted: Option<(Ballot, EncodedRing)>,
    },
    /// Paxos 2a: requests a vote for `ring`.
    Accept {
        /// The Paxos instance.
        decree: Decree,
        /// The proposer's ballot.
        ballot: Ballot,
        /// The value.
        ring: EncodedRing,
    },
    /// Paxos 2b: the vote, which is durable.
    Accepted {
        /// The Paxos instance.
        decree: Decree,
        /// The proposer's ballot.
        ballot: Ballot,
    },
    /// Rejects a `Prepare` or `Accept` because a higher ballot was promised.
    Nack {
        /// The Paxos instance.
        decree: Decree,
        /// The higher ballot.
        promised: Ballot,
    },
    /// Announces a chosen ring. Nodes that have not accepted or stored it must pull it.
    Chosen {
        /// The ring's ID.
        ring: RingId,
        /// Its digest.
        digest: RingDigest,
    },
    /// Asks a joiner to store this proposal before it is put to the vote.
    JoinerStore(EncodedRing),
    /// The joiner's confirmation that the proposal is durable.
    JoinerStored {
        /// The proposal's digest.
        digest: RingDigest,
    },
    /// A request to join the cluster.
    JoinRequest(Box<JoinRequest>),
    /// The reply to a join request.
    JoinAnswer {
        /// The request's number.
        ask: u64,
        /// The ID of the ring in which the join is staged, or an error.
        result: Result<RingId, AdminError>,
    },
    /// An operator request, forwarded to the claimant.
    Admin {
        /// The request ID assigned by the sender.
        id: u64,
        /// The request.
        request: AdminRequest,
    },
    /// The claimant's reply to an operator request.
    AdminAnswer {
        /// The request ID.
        id: u64,
        /// The result.
        result: Result<AdminReply, AdminError>,
        /// The epoch that reflects the result. The receiver adopts it before replying to the
        /// operator.
        epoch: Epoch,
    },
    /// The sender is not the claimant and did not act on the request, so it should be retried.
    AdminAgain {
        /// The request ID.
        id: u64,
    },
    /// Tells a member that its boot ID cannot follow one that the sender has seen, which means that
    /// its disk was rolled back.
    OldBoot {
        /// The affected incarnation.
        incarnation: Incarnation,
        /// The boot ID that the sender has seen.
        seen: u64,
    },
    /// A report to the claimant. It is repeated until a ring reflects it.
    Report(Report),
}

/// A member's report to the claimant about a handoff or about itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Report {
    /// The source of a handoff has durably recorded that the target has all data, and no longer
    /// acknowledges writes without the target.
    MoveReady {
        /// The partition being handed off.
        partition: Partition,
        /// The attempt number. The report is valid only for this attempt.
        attempt: u32,
        /// The source.
        from: NodeName,
        /// The target.
        to: NodeName,
        /// The incarnations of the source and the target.
        incarnations: (Incarnation, Incarnation),
    },
    /// The handoff session failed after it may have been reported as ready.
    MoveBroken {
        /// The partition being handed off.
        partition: Partition,
        /// The abandoned attempt.
        attempt: u32,
    },
    /// An exiting member has no data left.
    Drained {
        /// The reporting node.
        node: NodeName,
        /// Its incarnation.
        incarnation: Incarnation,
    },
    /// A member that is marked down is running again.
    Back {
        /// The reporting node.
        node: NodeName,
        /// Its incarnation.
        incarnation: Incarnation,
    },
}

impl Report {
    /// Returns the partition if this report is about a handoff.
    pub(super) fn partition(&self) -> Option<Partition> {
        match self {
            Report::MoveReady { partition, .. } | Report::MoveBroken { partition, .. } => {
                Some(*partition)
            }
            Report::Drained { .. } | Report::Back { .. } => None,
        }
    }
}

/// A node's request to join a cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The joiner's number for this request.
    pub ask: u64,
    /// The joiner's name.
    pub name: NodeName,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// Its advertised addresses.
    pub addresses: Addresses,
    /// Its failure domain.
    pub zone: Option<String>,
    /// Its weight.
    pub weight: f64,
    /// The name of the cluster that it is configured for.
    pub cluster_name: String,
    /// The ID of its current cluster.
    pub cluster: ClusterId,
    /// The partition count of its current ring.
    pub partitions: PartitionCount,
    /// The replica count of its current ring.
    pub replicas: u8,
    /// Whether a member has already forwarded the request. It is forwarded at most once.
    pub passed_on: bool,
    /// Whether the sender is an existing member that rejoins with its data and a new incarnation.
    /// This takes effect without staging, unless the claimant is too old to know this field.
    #[serde(default)]
    pub returns: bool,
    /// See [`GossipState::reads`].
    #[serde(default = "first_version")]
    pub reads: u16,
}

impl JoinRequest {
    /// Returns the joiner's initial member entry.
    pub(super) fn as_member(&self) -> Member {
        let addresses = self.addresses.clone();
        Member::joining(self.incarnation, addresses, self.zone.clone(), self.weight)
    }
}

/// An operator request. Any node accepts it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Makes this node request to join the cluster that `peer` belongs to.
    Join {
        /// `host:port` of a peer listener.
        peer: String,
    },
    /// Stages the graceful departure of `node`.
    Leave {
        /// The affected node.
        node: NodeName,
    },
    /// Stages the removal of `node` without handoff.
    Remove {
        /// The affected node.
        node: NodeName,
    },
    /// Stages the replacement of `node` by the joining node `with`.
    Replace {
        /// The node to replace.
        node: NodeName,
        /// The replacement node.
        with: NodeName,
        /// Whether to skip the handoff and rebuild the replicas from the remaining owners.
        force: bool,
    },
    /// Stages a new weight.
    Weight {
        /// The affected node.
        node: NodeName,
        /// The weight, relative to the other members. Must be greater than 0.
        weight: f64,
    },
    /// Stages a new failure domain.
    Zone {
        /// The affected node.
        node: NodeName,
        /// The zone. `None` is the implicit zone shared by all members without one.
        zone: Option<String>,
    },
    /// Marks an unreachable node as down, so that it has no vote and is not waited for. Not staged.
    Down {
        /// The affected node.
        node: NodeName,
    },
    /// Returns what a commit would do.
    Plan,
    /// Commits the staged changes.
    Commit {
        /// If set, the commit fails unless the plan still has this ID.
        plan: Option<String>,
        /// Unix time in milliseconds on the node that received the request.
        wall_ms: u64,
    },
    /// Cancels all pending and running transfers. Not staged.
    Cancel,
    /// Removes failed members when the survivors have no majority. The receiving node decides
    /// alone.
    Recover {
        /// The failed members.
        without: Vec<NodeName>,
        /// Whether the operator accepts the possible data loss. If not, the loss is only reported.
        accepted: bool,
        /// Unix time in milliseconds on the node that received the request.
        wall_ms: u64,
    },
    /// Drops all staged changes. Joining nodes remain single-node clusters.
    Clear,
    /// Raises a keyspace's flush watermark, which deletes all writes at or below it. Not staged.
    Flush {
        /// The keyspace number.
        keyspace: u32,
        /// The new watermark, as a hybrid time.
        floor: u64,
    },
    /// Pauses, resumes or limits transfers. Not staged.
    Handoff(HandoffChange),
    /// Stages a new partition count. Sent only to a claimant that supports it.
    Resize {
        /// The new number of partitions.
        partitions: PartitionCount,
    },
    /// Creates, changes or drops a keyspace. Not staged, and sent only to a claimant that supports
    /// it.
    Keyspace(KeyspaceChange),
    /// Switches the cluster to data format 2. Not staged, and sent only to a claimant that supports
    /// it.
    Upgrade,
    /// Changes the consumers of the change log or the cluster's role. Not staged, and sent only to
    /// a claimant that supports it.
    ChangeLog(ChangeLogChange),
    /// Stages a placement rule. Sent only to a claimant that supports it.
    Placement(Placement),
    /// Pauses or resumes a user-defined service. Not staged, and sent only to a claimant that
    /// supports it.
    PauseService {
        /// The service's name.
        name: String,
        /// `false` resumes it.
        is_paused: bool,
    },
    /// Changes the Redis databases. Not staged, and sent only to a claimant that supports it.
    Databases(crate::DatabaseMapping),
}

/// The result of a successful operator request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum AdminReply {
    /// The request took effect.
    Done {
        /// A chosen ring that reflects the request.
        ring: RingId,
    },
    /// The plan; `None` when nothing is staged.
    Plan(Option<Box<Plan>>),
}

/// The state that a node publishes by gossip.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipState {
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// Its boot ID.
    pub boot: u64,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its ring's lineage.
    pub lineage: u64,
    /// Its ring's epoch.
    pub epoch: Epoch,
    /// Its ring's digest.
    pub digest: RingDigest,
    /// The highest ring version that it supports. See [`Ring::version`].
    #[serde(default = "first_version")]
    pub reads: u16,
    /// Whether its ring lists another node, as a member or as joining. Older versions set this only
    /// while a join is staged.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_asked: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_false(value: &bool) -> bool {
    !*value
}

/// The ring version assumed for nodes that do not report one.
fn first_version() -> u16 {
    1
}

/// A ring as sent over the network: either the output of [`Ring::encode`] or a delta from a ring
/// that the receiver has. Cheap to clone.
#[derive(Clone)]
pub struct EncodedRing(Arc<Encoded>);

struct Encoded {
    bytes: Box<[u8]>,
    /// The decoded ring, cached and shared by all clones.
    opened: OnceLock<(Arc<Ring>, RingDigest)>,
}

impl EncodedRing {
    /// Encodes `ring` in the full format, which every release can read.
    pub fn of(ring: &Ring) -> EncodedRing {
        EncodedRing::from(ring.encode())
    }

    /// Encodes a ring as a delta from `before`, or in the compact format without a base if that is
    /// `None`. The receiver must support deltas.
    pub(super) fn delta(
        ring: (&Ring, RingDigest),
        before: Option<(&Ring, RingDigest)>,
    ) -> EncodedRing {
        delta::write(ring, before).map_or_else(|| EncodedRing::of(ring.0), EncodedRing::from)
    }

    /// Decodes the ring. Fails if the bytes are invalid or need a base ring.
    pub fn open(&self) -> Result<Ring, RingError> {
        let (ring, _) = self.open_with(&[])?;
        Ok(Arc::unwrap_or_clone(ring))
    }

    /// Decodes the ring and returns it with its digest. `at_hand` contains the candidate base
    /// rings. Fails if the bytes are invalid or the base ring is missing.
    pub(super) fn open_with(
        &self,
        at_hand: &[(&Ring, RingDigest)],
    ) -> Result<(Arc<Ring>, RingDigest), RingError> {
        let bytes = &self.0.bytes;
        let from = delta::base_digest(bytes);
        let before = match from.flatten() {
            None => None,
            Some(from) => {
                let mut at_hand = at_hand.iter().filter(|(_, digest)| *digest == from);
                let (before, _) = at_hand.next().ok_or(RingError::NotAtHand)?;
                Some(*before)
            }
        };
        if let Some((ring, digest)) = self.0.opened.get() {
            return Ok((ring.clone(), *digest));
        }
        let (ring, digest) = match from {
            Some(_) => delta::read(bytes, before)?,
            None => {
                let ring = Ring::decode(bytes)?;
                let digest = ring.digest();
                (ring, digest)
            }
        };
        let opened = self.0.opened.get_or_init(|| (Arc::new(ring), digest));
        Ok(opened.clone())
    }

    /// Returns the encoded length in bytes.
    #[expect(clippy::len_without_is_empty, reason = "no ring is empty")]
    pub fn len(&self) -> usize {
        self.0.bytes.len()
    }
}

impl From<Vec<u8>> for EncodedRing {
    fn from(bytes: Vec<u8>) -> EncodedRing {
        EncodedRing(Arc::new(Encoded {
            bytes: bytes.into(),
            opened: OnceLock::new(),
        }))
    }
}

impl PartialEq for EncodedRing {
    fn eq(&self, other: &EncodedRing) -> bool {
        self.0.bytes == other.0.bytes
    }
}

impl Eq for EncodedRing {}

impl fmt::Debug for EncodedRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncodedRing({} bytes)", self.len())
    }
}

impl Serialize for EncodedRing {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0.bytes)
    }
}

impl<'de> Deserialize<'de> for EncodedRing {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<EncodedRing, D::Error> {
        struct Bytes;
        impl<'de> de::Visitor<'de> for Bytes {
            type Value = EncodedRing;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the bytes of a ring")
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<EncodedRing, E> {
                Ok(EncodedRing::from(bytes.to_vec()))
            }

            fn visit_byte_buf<E: de::Error>(self, bytes: Vec<u8>) -> Result<EncodedRing, E> {
                Ok(EncodedRing::from(bytes))
            }
        }
        deserializer.deserialize_bytes(Bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Identity, Stored};

    #[test]
    fn messages_and_stored_state_round_trip() {
        let me = Identity {
            name: "a".into(),
            incarnation: Incarnation(u128::MAX),
            boot: 1,
            addresses: Addresses::default(),
            zone: Some("z".to_owned()),
            weight: 0.1,
        };
        let q = PartitionCount::new(8).unwrap();
        let stored = Stored::found(&me, ClusterId(7), "test", q, 3);
        let bytes = rmp_serde::to_vec_named(&stored).unwrap();
        assert_eq!(rmp_serde::from_slice::<Stored>(&bytes).unwrap(), stored);

        let ballot = Ballot {
            round: 1,
            proposer: "a".into(),
        };
        let decree = Decree::after(&stored.ring);
        let ring = EncodedRing::of(&stored.ring);
        let refusal = AdminError::DifferentRingSizes {
            ours: 8,
            theirs: 16,
        };
        for body in [
            Body::Promise {
                decree,
                ballot: ballot.clone(),
                accepted: Some((ballot, ring.clone())),
            },
            Body::RingIs(ring),
            Body::AdminAnswer {
                id: 1,
                result: Err(refusal),
                epoch: Epoch(1),
            },
        ] {
            let message = ClusterMessage {
                branch: None,
                incarnation: me.incarnation,
                boot: 1,
                peer: String::new(),
                body,
            };
            let bytes = rmp_serde::to_vec_named(&message).unwrap();
            assert_eq!(
                rmp_serde::from_slice::<ClusterMessage>(&bytes).unwrap(),
                message
            );
        }
    }
}
