//! The errors of a change log's consumers.

use serde::{Deserialize, Serialize};

use crate::Position;

/// The reason why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    /// The changes after the position are no longer retained, or it is from another history.
    #[error("the position is no longer retained; the oldest position is {oldest}")]
    Compacted {
        /// The lowest position after which the log can be read.
        oldest: Position,
    },
    /// The keyspace keeps no log, or not for this consumer. A leader may report that for a moment
    /// after the ring has changed.
    #[error("the keyspace retains no changes")]
    Disabled,
    /// A temporary failure. A write may have been applied.
    #[error("{0}")]
    Unavailable(String),
    /// The request was rejected, or data is damaged.
    #[error("{0}")]
    Failed(String),
}
