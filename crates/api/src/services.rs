//! The JSON requests and responses that inspect and control user-defined services.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The number of commands that a listing returns, unless the request has a limit.
pub const DEFAULT_LIMIT: usize = 100;
/// The highest limit that may be requested.
pub const MAX_LIMIT: usize = 10_000;

/// The activity of one service on one node. The fields are those of its metrics.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceActivity {
    pub name: String,
    pub ok: u64,
    pub rejected: u64,
    pub busy: u64,
    pub panicked: u64,
    pub duration_us: u64,
    pub activations: u64,
    pub executors: u64,
    pub queued: u64,
    pub scheduled: u64,
    pub dead_letters: u64,
    pub futures: u64,
}

/// `GET /v1/services`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Services {
    pub nodes: BTreeMap<String, Vec<ServiceActivity>>,
    /// The members whose activity is unknown.
    pub missing: Vec<String>,
    /// The names of the paused services.
    #[serde(default)]
    pub paused: Vec<String>,
}

/// The query of `GET /v1/services/commands`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListQuery {
    pub service: String,
    /// Whether to list only the dead letters.
    #[serde(default)]
    pub dead: bool,
    pub limit: Option<usize>,
}

/// `POST /v1/services/pause` and `POST /v1/services/resume`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PauseRequest {
    pub service: String,
    /// Lets a resumed service start without the entries on nodes that no longer run it.
    #[serde(default)]
    pub accept_data_loss: bool,
    /// Pauses a service even if no member runs it yet, as a restore must.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_unknown: bool,
}

/// The response to a [`PauseRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub struct PauseState {
    /// Always true.
    pub ok: bool,
    pub paused: bool,
    /// The members that a resumption has not reached. They still refuse the code that aborted them.
    pub missing: Vec<String>,
    /// The number of partitions that start without the entries on other nodes.
    pub partitions_started: u64,
}

/// `POST /v1/services/retry` and `POST /v1/services/drop`. Exactly one selector must be set.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeRequest {
    pub service: String,
    /// Selects one timer or message.
    pub id: Option<String>,
    /// Selects all dead letters.
    #[serde(default)]
    pub dead: bool,
    /// Selects the entry of a key. Only for a drop.
    pub entry: Option<String>,
    pub entry_base64: Option<String>,
}

/// The timers and messages that a request has listed or changed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Commands {
    /// Some of them, up to the limit.
    pub commands: Vec<Command>,
    /// The number of changed commands or entries. 0 for a listing.
    pub changed: u64,
    /// Whether `commands` omits some.
    pub truncated: bool,
    /// The error of each partition that has not completed the request.
    pub errors: BTreeMap<u16, String>,
}

/// A stored timer or message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Command {
    pub id: String,
    /// The key on which it runs, with escapes unless it is UTF-8.
    pub key: String,
    /// The name of a timer, with the same escapes. `None` for a message.
    pub timer: Option<String>,
    /// The service that receives a message. `None` for a timer.
    pub receiver: Option<String>,
    /// The Unix time in milliseconds of its next attempt. `None` if it waits for a retry.
    pub due_ms: Option<u64>,
    /// The number of its failed attempts.
    pub attempts: u32,
    /// The last error of a dead letter. `None` for any other command.
    pub error: Option<String>,
}
