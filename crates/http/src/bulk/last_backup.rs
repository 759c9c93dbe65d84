//! The times at which a snapshot backup through this node last succeeded and last failed.
//!
//! The command line takes those backups, and reports each result for the metrics. The times are on
//! the node's clock, and survive a restart.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use axum::Json;
use axum::extract::State;
use parking_lot::Mutex;
use rkv_api::backup::BackupResult;
use rkv_server::data_dir::files;
use serde::{Deserialize, Serialize};

use crate::Http;
use crate::error::ApiError;
use crate::input::Body;

/// The file in the data directory that holds the [`BackupTimes`].
const FILE: &str = "last_backup";

/// Unix times, or 0 if there has been no such backup.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct BackupTimes {
    pub(crate) completed_at_ms: u64,
    pub(crate) failed_at_ms: u64,
}

#[derive(Default)]
pub(crate) struct LastBackup {
    times: Mutex<BackupTimes>,
    /// The mutex orders the writes of the file, without making a scrape wait for the disk.
    path: OnceLock<Mutex<PathBuf>>,
}

impl LastBackup {
    pub(crate) fn times(&self) -> BackupTimes {
        *self.times.lock()
    }

    fn record(&self, result: BackupResult, now_ms: u64) {
        let mut times = self.times.lock();
        match result.ok {
            true => times.completed_at_ms = now_ms,
            false => times.failed_at_ms = now_ms,
        }
    }

    fn save(&self) -> Result<(), String> {
        let Some(path) = self.path.get().map(Mutex::lock) else {
            return Ok(());
        };
        let content = serde_json::to_vec(&self.times()).map_err(|error| error.to_string())?;
        files::write(&path, &content).map_err(|error| error.to_string())
    }
}

/// Loads the times of the last snapshot backups from a data directory, and keeps them there.
#[doc(hidden)]
pub fn persist_backup_times(http: &Http, data_dir: &Path) {
    let path = data_dir.join(FILE);
    match files::read(&path) {
        Ok(content) => {
            let times = content.and_then(|content| serde_json::from_slice(&content).ok());
            *http.last_backup.times.lock() = times.unwrap_or_default();
        }
        Err(_) => tracing::warn!(
            path = %path.display(),
            "failed to read the time of the last backup; its metric is 0 until the next one"
        ),
    }
    http.last_backup.path.get_or_init(|| Mutex::new(path));
}

/// `POST /v1/backup/result`
pub(crate) async fn record(
    State(http): State<Arc<Http>>,
    Body(result): Body<BackupResult>,
) -> Result<Json<BackupTimes>, ApiError> {
    http.last_backup.record(result, http.node_core.wall_ms());
    let times = http.last_backup.times();
    let saved = tokio::task::spawn_blocking(move || http.last_backup.save()).await;
    let saved = saved.unwrap_or_else(|error| Err(error.to_string()));
    saved.map_err(|message| ApiError::internal("storage", message))?;
    Ok(Json(times))
}
