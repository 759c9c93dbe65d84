//! The plan of an embedded node's cluster.
//!
//! Programs may match [`Change`] exhaustively, so it cannot follow the ring's own enum, which gains
//! variants. A change that it cannot express is listed among the plan's warnings.

use std::fmt;

use rkv_ring::{Change as RingChange, Member, MemberShare, NodeName, PartitionCount, Transfer};
use serde::{Deserialize, Serialize};

/// The effects that a commit would have.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// Hexadecimal digest of the staged changes and the resulting replica sets.
    #[serde(rename = "plan")]
    pub id: String,
    /// The staged changes, in the order in which they were staged.
    pub changes: Vec<Change>,
    /// The members after the commit, sorted by name.
    pub members: Vec<MemberShare>,
    /// All transfers that remain after the commit, including those already pending.
    pub transfers: Vec<Transfer>,
    /// Lost replicas and the nodes that rebuild them from the other owners. These positions change
    /// owner with the commit, before any transfer.
    #[serde(default)]
    pub refills: Vec<Transfer>,
    /// Warnings to review before committing. A staged placement rule also appears here.
    pub warnings: Vec<String>,
}

impl Plan {
    pub(super) fn of(plan: rkv_ring::Plan) -> Plan {
        let (mut changes, mut warnings) = (Vec::new(), plan.warnings);
        for change in plan.changes {
            match Change::try_from(change) {
                Ok(change) => changes.push(change),
                Err(other) => warnings.push(format!("the commit also applies: {other}")),
            }
        }
        Plan {
            id: plan.id,
            changes,
            members: plan.members,
            transfers: plan.transfers,
            refills: plan.refills,
            warnings,
        }
    }
}

/// A change that is staged but not yet committed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(into = "RingChange", try_from = "RingChange")]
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
            Change::Resize { .. } => None,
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
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        RingChange::from(self.clone()).fmt(f)
    }
}

macro_rules! conversions {
    ($($variant:ident $fields:tt)*) => {
        #[doc(hidden)]
        impl From<Change> for RingChange {
            fn from(change: Change) -> RingChange {
                match change {
                    $(Change::$variant $fields => RingChange::$variant $fields,)*
                }
            }
        }

        #[doc(hidden)]
        impl TryFrom<RingChange> for Change {
            type Error = RingChange;

            fn try_from(change: RingChange) -> Result<Change, RingChange> {
                match change {
                    $(RingChange::$variant $fields => Ok(Change::$variant $fields),)*
                    other => Err(other),
                }
            }
        }
    };
}

conversions! {
    Join { node }
    Rejoin { node, member }
    Leave { node }
    Remove { node }
    Replace { node, with }
    ForceReplace { node, with }
    Weight { node, weight }
    Zone { node, zone }
    Resize { partitions }
}
