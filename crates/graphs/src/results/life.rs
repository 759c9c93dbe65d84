//! Reads the results of `scripts/life`.

use std::path::Path;

use serde::Deserialize;

use crate::error::Error;

/// The fields of `life.json` that the chart needs.
#[derive(Debug, Deserialize)]
pub(crate) struct Life {
    pub(crate) description: String,
    pub(crate) phases: Vec<Phase>,
}

/// The steady phase, or one event.
#[derive(Debug, Deserialize)]
pub(crate) struct Phase {
    pub(crate) name: String,
    pub(crate) status: String,
    pub(crate) started_s: f64,
    pub(crate) workloads: Vec<Workload>,
}

/// The requests of one workload in one phase.
#[derive(Debug, Deserialize)]
pub(crate) struct Workload {
    pub(crate) name: String,
    pub(crate) windows: Vec<Window>,
}

/// The requests that ended in one second.
#[derive(Debug, Deserialize)]
pub(crate) struct Window {
    pub(crate) ended_s: f64,
    pub(crate) failed: u64,
    /// `None` if no request succeeded.
    pub(crate) p99_9_us: Option<f64>,
}

impl Life {
    /// Reads the results in `dir`. Returns `None` if it has none.
    pub(crate) fn read(dir: &Path) -> Result<Option<Life>, Error> {
        let file = dir.join("life.json");
        match std::fs::read(&file) {
            Ok(text) => serde_json::from_slice(&text)
                .map(Some)
                .map_err(|error| Error::broken(&file, format!("invalid results: {error}"))),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::read(&file, error)),
        }
    }
}
