//! The changes that an operator can stage: membership, weights, zones, the placement rule and the
//! partition count.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::claim::placement::Placement;
use crate::member::{Incarnation, Member, NodeName};
use crate::slot::PartitionCount;

/// A change that is staged but not yet committed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum Change {
    /// `node`, which is listed as joining, becomes a full member.
    Join {
        /// The affected node.
        node: NodeName,
    },
    /// `node` has lost its data directory and rejoins with a new incarnation. It keeps its replica
    /// positions, and its replicas are rebuilt from the other owners.
    Rejoin {
        /// The affected node.
        node: NodeName,
        /// The new member entry.
        #[serde(with = "packed")]
        member: Box<Member>,
    },
    /// `node` hands off all of its replicas and leaves.
    Leave {
        /// The affected node.
        node: NodeName,
    },
    /// `node` is removed without handoff. Its replicas are rebuilt on other nodes from the
    /// remaining owners.
    Remove {
        /// The affected node.
        node: NodeName,
    },
    /// `node` hands off all of its replicas to `with` and leaves.
    Replace {
        /// The affected node.
        node: NodeName,
        /// The replacement node, which must be joining.
        with: NodeName,
    },
    /// `node` is removed without handoff. `with` takes its positions and rebuilds the replicas from
    /// the remaining owners.
    ForceReplace {
        /// The affected node.
        node: NodeName,
        /// The replacement node, which must be joining.
        with: NodeName,
    },
    /// Changes the weight of `node`.
    Weight {
        /// The affected node.
        node: NodeName,
        /// The new weight, relative to the other members. Finite and greater than 0.
        weight: f64,
    },
    /// Changes the failure domain of `node`.
    Zone {
        /// The affected node.
        node: NodeName,
        /// The new zone. `None` is the implicit zone shared by all members without one.
        zone: Option<String>,
    },
    /// Changes the number of partitions.
    Resize {
        /// The new number of partitions.
        partitions: PartitionCount,
    },
    /// Changes the rule by which replicas are placed.
    Placement {
        /// The new rule.
        placement: Placement,
    },
}

/// Serializes a member as nested bytes, because serde's internally tagged enums cannot contain the
/// 128-bit incarnation.
mod packed {
    use std::fmt;

    use serde::de::{self, Deserializer};
    use serde::ser::{self, Serializer};

    use crate::member::Member;

    pub(super) fn serialize<S: Serializer>(member: &Member, to: S) -> Result<S::Ok, S::Error> {
        let bytes = rmp_serde::to_vec_named(member).map_err(ser::Error::custom)?;
        to.serialize_bytes(&bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Box<Member>, D::Error> {
        struct Bytes;
        impl de::Visitor<'_> for Bytes {
            type Value = Box<Member>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the bytes of a member")
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Box<Member>, E> {
                crate::msgpack::from_slice(bytes).map_err(E::custom)
            }
        }
        from.deserialize_bytes(Bytes)
    }
}

/// The category of a change. At most one change of each category is staged per node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Joining, leaving, removal or replacement.
    Membership,
    Weight,
    Zone,
    Partitions,
    Placement,
}

impl Change {
    /// Returns the affected node, or `None` if the change applies to the whole ring.
    pub fn node(&self) -> Option<&NodeName> {
        match self {
            Change::Join { node }
            | Change::Rejoin { node, .. }
            | Change::Leave { node }
            | Change::Remove { node }
            | Change::Replace { node, .. }
            | Change::ForceReplace { node, .. }
            | Change::Weight { node, .. }
            | Change::Zone { node, .. } => Some(node),
            Change::Resize { .. } | Change::Placement { .. } => None,
        }
    }

    /// Returns the replacement node, if the change names one.
    pub fn replacement(&self) -> Option<&NodeName> {
        match self {
            Change::Replace { with, .. } | Change::ForceReplace { with, .. } => Some(with),
            _ => None,
        }
    }

    /// Returns the node whose currently listed incarnation is removed without handoff, if any.
    pub fn lost(&self) -> Option<&NodeName> {
        match self {
            Change::Remove { node }
            | Change::ForceReplace { node, .. }
            | Change::Rejoin { node, .. } => Some(node),
            _ => None,
        }
    }

    /// Returns whether the change takes a member out of the cluster without naming a replacement.
    pub(crate) fn is_departure(&self) -> bool {
        matches!(self, Change::Leave { .. } | Change::Remove { .. })
    }

    pub(crate) fn kind(&self) -> Kind {
        match self {
            Change::Weight { .. } => Kind::Weight,
            Change::Zone { .. } => Kind::Zone,
            Change::Resize { .. } => Kind::Partitions,
            Change::Placement { .. } => Kind::Placement,
            _ => Kind::Membership,
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::Join { node } => write!(f, "join {node}"),
            Change::Rejoin { node, .. } => write!(f, "rejoin {node}"),
            Change::Leave { node } => write!(f, "leave {node}"),
            Change::Remove { node } => write!(f, "remove {node}"),
            Change::Replace { node, with } => write!(f, "replace {node} with {with}"),
            Change::ForceReplace { node, with } => write!(f, "force-replace {node} with {with}"),
            Change::Weight { node, weight } => write!(f, "weight {node} to {weight}"),
            Change::Zone {
                node,
                zone: Some(zone),
            } => write!(f, "zone {node} to {zone}"),
            Change::Zone { node, zone: None } => write!(f, "zone {node} to none"),
            Change::Resize { partitions } => write!(f, "resize to {} partitions", partitions.get()),
            Change::Placement { placement } => write!(f, "placement {placement}"),
        }
    }
}

/// An incarnation that was removed from the cluster, possibly without its knowledge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// The node's name.
    pub node: NodeName,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The time of removal in Unix milliseconds.
    pub at_ms: u64,
}
