//! The lifecycle phases of a replica.
//!
//! The phase is persisted with the data, so that a restart resumes in the same state. Sending a
//! handoff is not a phase: a session does not survive a restart, so its source simply serves again.
//!
//! ```text
//! handoff target:     Absent  -> Receiving  -> Serving
//! handoff source:     Serving -> Forwarding -> Draining -> Absent
//! restart or rebuild:            CatchingUp -> Serving
//! ```

use bytes::Bytes;
use rkv_messages::message::{ReplicaState, SessionId, VnodeId};
use rkv_quorum::clock::Timestamp;
use rkv_ring::{ClusterId, NodeName};
use rkv_storage::StoreKey;
use serde::{Deserialize, Serialize};

/// The persisted state of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Phase {
    /// This node has no replica of the partition.
    #[default]
    Absent,
    /// Serves reads and writes as an owner.
    Serving,
    /// Serves as an owner, but does not count towards read quorums.
    CatchingUp {
        /// Whether it may have lost writes that it acknowledged. If false, it only misses writes
        /// that fallbacks acknowledged in its absence.
        lost: bool,
        /// An HLC timestamp. While `lost` is set, puts at or below it are rejected.
        floor: u64,
    },
    /// The source of a handoff whose target is ready. Acknowledges no write without the target.
    /// Only a new ring epoch ends this phase.
    Forwarding {
        /// The target node.
        to: NodeName,
        /// The session in which the target became ready.
        session: SessionId,
        /// The attempt number of the handoff.
        attempt: u32,
        /// Whether it may have lost writes that it acknowledged, which matters if the handoff
        /// fails.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        lost: bool,
    },
    /// The target of a handoff.
    Receiving {
        /// The source node.
        from: NodeName,
        /// The current session.
        session: SessionId,
        /// The attempt number of the handoff.
        attempt: u32,
        /// The epoch in which the ring first listed the handoff, or 0 if unknown. Data from an
        /// earlier session may be reused only if it belongs to the same handoff.
        #[serde(default)]
        since: u32,
        /// Whether the replica equalled the source at a barrier and was synced. It has also
        /// received every write since.
        complete: bool,
    },
    /// No longer an owner. The replica is kept until the owners have all of its entries.
    Draining {
        /// The node that replaced this one, if known.
        to: Option<NodeName>,
    },
}

impl Phase {
    /// Returns the state to report. `sending` is whether an outgoing handoff is in progress.
    pub fn state(&self, sending: bool) -> ReplicaState {
        match self {
            Phase::Absent => ReplicaState::Absent,
            Phase::Serving if sending => ReplicaState::Sending,
            Phase::Serving => ReplicaState::Serving,
            Phase::CatchingUp { .. } => ReplicaState::CatchingUp,
            Phase::Forwarding { .. } => ReplicaState::Forwarding,
            Phase::Receiving { .. } => ReplicaState::Receiving,
            Phase::Draining { .. } => ReplicaState::Draining,
        }
    }

    /// Returns the phase of a handoff's source or target after it may have lost entries. Other
    /// phases are returned unchanged.
    pub(crate) fn incomplete(mut self) -> Phase {
        match &mut self {
            Phase::Forwarding { lost, .. } => *lost = true,
            Phase::Receiving { complete, .. } => *complete = false,
            _ => {}
        }
        self
    }

    /// Returns the timestamp at or below which puts are rejected, because a newer write may have
    /// been lost. `None` if nothing was lost.
    pub(crate) fn floor(&self) -> Option<Timestamp> {
        match *self {
            Phase::CatchingUp { lost: true, floor } => Some(Timestamp {
                time: floor,
                boot: u64::MAX,
                seq: u32::MAX,
            }),
            _ => None,
        }
    }

    /// Returns whether the local data comes from an earlier session of the handoff listed since
    /// that epoch. No tombstone of a partition is reaped while its handoff is listed, so this data
    /// cannot resurrect a deleted key.
    pub(crate) fn is_left_by(&self, source: &NodeName, listed_since: u32) -> bool {
        match self {
            Phase::Receiving { from, since, .. } => {
                from == source && *since == listed_since && listed_since > 0
            }
            _ => false,
        }
    }

    /// Returns whether a replica in this phase serves commands as an owner.
    pub fn answers(&self) -> bool {
        matches!(
            self,
            Phase::Serving | Phase::CatchingUp { .. } | Phase::Forwarding { .. }
        )
    }

    pub(crate) fn relays_reads(&self) -> bool {
        matches!(self, Phase::Forwarding { .. })
    }
}

/// The stored record of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The cluster to which the data belongs.
    pub cluster: ClusterId,
    /// The replica's phase.
    pub phase: Phase,
    /// The number of positions that this node holds in the replica set. `None` if not recorded.
    #[serde(default)]
    pub places: Option<u8>,
    /// The highest HLC timestamp of any reaped tombstone.
    #[serde(default)]
    pub reaped: u64,
}

impl Record {
    /// Returns the stored form.
    pub fn encode(&self) -> Bytes {
        let bytes = rmp_serde::to_vec_named(self);
        Bytes::from(bytes.expect("a record is encodable as MessagePack"))
    }

    /// Decodes the output of [`Record::encode`]. `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Record> {
        rkv_ring::msgpack::from_slice(bytes).ok()
    }
}

/// Returns the store key of a replica's record.
pub fn phase_key(vnode_id: VnodeId) -> Bytes {
    let name = format!("copy/{}/{}", vnode_id.service.0, vnode_id.partition);
    StoreKey::meta(name.as_bytes())
}
