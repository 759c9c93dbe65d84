//! The documents of `/v1/import/position` and `/v1/import/step`, with which the command line mirrors
//! a running Redis server.

use serde::{Deserialize, Serialize};

/// The `User-Agent` of the importer, which alone may change the function libraries meanwhile.
#[doc(hidden)]
pub const IMPORTER_USER_AGENT: &str = "rkv-live-import";

/// The response to `GET /v1/import/position`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ImportPosition {
    /// The text that the last step stored. Empty unless an import is in progress.
    pub position: String,
}

/// The response to `POST /v1/import/step`. A step is applied completely or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub enum StepResult {
    /// The commands and the next position are committed.
    Applied {
        /// The replies in RESP2, if they were requested.
        replies_base64: String,
    },
    /// The keyspace does not have the expected position.
    OtherPosition {
        /// Its position.
        position: String,
    },
    /// An import cannot begin, because the keyspace has keys.
    NotEmpty {
        /// Their number.
        keys: u64,
    },
    /// A command failed.
    Failed {
        /// Its index, from 0.
        command: usize,
        /// Its error reply.
        error: String,
    },
}
