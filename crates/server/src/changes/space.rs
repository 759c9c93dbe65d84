//! Tells the Raft groups how much space their change logs may take.

use std::sync::Weak;
use std::time::Duration;

use rkv_kv::NodeCore;
use rkv_storage::Store;

use crate::raft::Strong;
use crate::settings::Settings;

/// By default, the logs may take one part in this many of the disk or of `limits.memory_bytes`.
const DEFAULT_SHARE: u64 = 10;
/// The assumed capacity of an in-memory store without a limit.
const UNLIMITED_MEMORY_BYTES: u64 = 10 << 30;
const INTERVAL: Duration = Duration::from_secs(1);

/// Returns a task that measures the store while the cluster uses change logs.
pub(crate) fn watch_space(
    settings: &Settings,
    store: Weak<dyn Store>,
    node_core: Weak<NodeCore>,
    strong: Weak<Strong>,
) -> impl Future<Output = Option<()>> + use<> {
    let (dir, max_bytes) = (settings.data_dir.join("storage"), settings.change_log_bytes);
    let memory_bytes = settings.memory_bytes.unwrap_or(UNLIMITED_MEMORY_BYTES);
    async move {
        let mut reported = None;
        loop {
            if reported.is_none() || node_core.upgrade()?.view().ring().change_log.enabled {
                let (used, is_volatile) = store
                    .upgrade()
                    .map(|it| (it.stats().bytes, it.is_volatile()))?;
                let dir = dir.clone();
                let measure = move || rkv_storage::disk::capacity(&dir, used);
                let (capacity, is_low) = match is_volatile {
                    true => (memory_bytes, used > memory_bytes / 8 * 7),
                    false => tokio::task::spawn_blocking(measure).await.ok()?,
                };
                let space = (max_bytes.unwrap_or(capacity / DEFAULT_SHARE), is_low);
                if reported.replace(space) != Some(space) {
                    strong.upgrade()?.set_change_log_space(space.0, space.1);
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}
