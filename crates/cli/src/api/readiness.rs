//! Reads `GET /health/ready`, which reports "not ready" with a status of its own, not as an error.

use std::time::Duration;

use serde::Deserialize;
use ureq::Agent;
use ureq::http::StatusCode;

use super::{Effect, Node};
use crate::failure::Failure;

/// Whether a node serves requests.
#[derive(Debug, Deserialize)]
pub(crate) struct Readiness {
    pub(crate) ready: bool,
    /// One word for why it does not.
    pub(crate) reason: Option<String>,
    /// The problem and its remedy. A node with a token omits them.
    pub(crate) message: Option<String>,
}

impl Node {
    /// Asks the node whether it is ready.
    pub(crate) fn readiness(&self, timeout: Duration) -> Result<Readiness, Failure> {
        let request = self.prepare(Agent::get, "/health/ready", &[]);
        let mut outcome = request
            .config()
            .timeout_global(Some(timeout))
            .build()
            .call();
        if let Ok(response) = &mut outcome
            && response.status() == StatusCode::SERVICE_UNAVAILABLE
        {
            *response.status_mut() = StatusCode::OK;
        }
        self.receive(outcome, Effect::Reads)?.read()
    }
}
