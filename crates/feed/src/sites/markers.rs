//! Logs the markers from which the other site computes its horizon.
//!
//! **Invariant:** a marker's time and echo are fixed before its proof begins, and it is logged after
//! the proof's repairs have been exported. Within a link, neither decreases.

use rkv_changes::Error;
use rkv_changes::quorum::{self, Action, Marker};

use super::assignment::{Task, append, superseded};
use super::checkpoint::Checkpoint;

/// Maximum pause between two markers.
const MAX_PAUSE_MS: u64 = 300_000;
/// The pause after an attempt that has logged none.
const RETRY_INTERVAL_MS: u64 = 1_000;

/// Runs until the future is dropped. The monitor reports a horizon that stops.
pub(super) async fn run(task: &Task) {
    let grace_ms = task.cluster.node().host().vnode_settings().delete_grace_ms;
    loop {
        let pause_ms = match log_marker(task).await {
            Ok(()) => (grace_ms / 4).min(MAX_PAUSE_MS),
            Err(error) => {
                let keyspace = &task.assignment.name;
                tracing::debug!(keyspace, %error, "failed to log a marker; retrying");
                RETRY_INTERVAL_MS
            }
        };
        task.cluster.env().sleep(pause_ms).await;
    }
}

async fn log_marker(task: &Task) -> Result<(), Error> {
    let (cluster, keyspace, node) = (
        &*task.cluster,
        task.assignment.keyspace,
        task.cluster.node(),
    );
    let (ring, settings) = (node.view().ring().id(), node.host().vnode_settings());
    let state = quorum::state(&*cluster.log(keyspace)?).await?;
    let checkpoint = Checkpoint::of(&state)?.filter(|it| it.pairing == task.assignment.pairing);
    let Some((checkpoint, wall_ms)) = checkpoint.zip(task.agreed_wall_ms()) else {
        let text = "the keyspace is not linked, or the clocks have not been compared";
        return Err(Error::Unavailable(text.to_owned()));
    };
    // Every request with an earlier timestamp has ended.
    let mut time_ms = wall_ms.saturating_sub(settings.void_after_ms + 2 * settings.max_drift_ms);
    if state.marker.pairing == checkpoint.pairing {
        time_ms = time_ms.max(state.marker.time_ms);
    }
    cluster.prove().await?;
    cluster.await_exported(keyspace).await?;
    if node.view().ring().id() != ring || task.agreed_wall_ms() < Some(time_ms) {
        return Err(superseded());
    }
    let marker = Marker {
        time_ms,
        echo_ms: checkpoint.applied_marker_ms,
        echo_of: checkpoint.number,
        pairing: checkpoint.pairing,
    };
    let generation = state.generation;
    append(cluster, keyspace, Action::Marker { generation, marker })
        .await
        .map(drop)
}
