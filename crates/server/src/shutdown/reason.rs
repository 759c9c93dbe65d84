//! The reasons why a node stops on its own.

/// The reason why a node stops on its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopReason {
    /// It was removed from the cluster.
    LetGo,
    /// A process started from its data directory, or from a clone of it, has taken over its
    /// identity.
    Superseded {
        /// Whether the node may be restarted. It then rejoins with a new incarnation and keeps its
        /// data. If not, the data directory is older than the cluster's membership.
        may_return: bool,
    },
    /// It runs on a clone of the data directory of a running node.
    IsCopy(CloneDetected),
}

/// The error for another running process with this node's identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name} is already running at {address}, and this data directory is a copy of its own. This \
     process exits, and {name} is unaffected. To make this directory {name}, stop the process at \
     {address} and start this one again. To test a restore, start copies of all members in an \
     isolated network in which the members' addresses lead to the copies"
)]
pub struct CloneDetected {
    /// The node's name.
    pub name: String,
    /// The address of the other process.
    pub address: String,
}
