//! The JSON documents of the configuration: the response of a reload, and `status`.

#[cfg(feature = "json")]
#[doc(hidden)]
pub mod status;

use serde::{Deserialize, Serialize};

/// The response to `POST /v1/config/reload`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reloaded {
    /// Always true.
    pub ok: bool,
    /// The name of the node.
    pub node: String,
    /// The changed keys that are now in force.
    pub applied: Vec<String>,
    /// Whether the contents of the TLS files had changed, and are now in force.
    pub certificates: bool,
    /// The changed keys that keep their previous value until the node restarts.
    pub needs_restart: Vec<String>,
    /// The warnings about the new configuration.
    pub warnings: Vec<String>,
}
