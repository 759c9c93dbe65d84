//! The last hour of the cluster: samples and events of every node.
//!
//! ```text
//! observe --+-> sample --+-> archive <--- copies of the peers' archives (fetch_plan)
//!           +-> events --+      |
//!                               +-> GET /v1/history
//! ```
//!
//! Each node records only itself, and copies its peers' records in the background. A request
//! therefore waits for no other node, and the history of a failed node remains available.

pub(crate) mod archive;
pub(crate) mod events;
pub(crate) mod fetch_plan;
pub(crate) mod observe;
pub(crate) mod sample;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_ring::NodeName;
use serde::{Deserialize, Serialize};

use crate::Http;
use crate::error::ApiError;
use crate::input::Params;
use archive::{Archive, SAMPLE_RETENTION_MS};
use events::ClusterEvent;
use sample::{INTERVAL_MS, Sample};

/// The age at which the samples of all peers have normally been copied.
const COPY_DELAY_MS: u64 = 2_000;
/// Maximum number of events in a response.
const MAX_EVENTS: usize = 300;

/// The response of `GET /v1/history`.
#[derive(Debug, Serialize)]
pub(crate) struct History {
    /// The time of the first value of each series.
    start_ms: u64,
    /// The time of the last.
    end_ms: u64,
    interval_ms: u64,
    nodes: BTreeMap<NodeName, Series>,
    /// Newest first. Not limited to the requested time.
    events: Vec<ClusterEvent>,
}

/// The fields of a node's samples, with one value per interval. Null means unknown.
#[derive(Debug, Serialize)]
struct Series {
    /// The time of the node's oldest sample, which may precede `start_ms`.
    since_ms: Option<u64>,
    reads_per_s: Vec<Option<f32>>,
    writes_per_s: Vec<Option<f32>>,
    failed_per_s: Vec<Option<f32>>,
    read_p99_us: Vec<Option<u32>>,
    write_p99_us: Vec<Option<u32>>,
    cpu_percent: Vec<Option<f32>>,
    memory_bytes: Vec<Option<u64>>,
    connections: Vec<Option<u32>>,
    data_bytes: Vec<Option<u64>>,
}

impl Series {
    fn new(samples: &VecDeque<Sample>, start_ms: u64, end_ms: u64) -> Series {
        let at = |at_ms| {
            let index = samples.binary_search_by_key(&at_ms, |sample| sample.at_ms);
            index.map_or_else(|_| Sample::default(), |index| samples[index])
        };
        let times = (start_ms..=end_ms).step_by(INTERVAL_MS as usize);
        let all: Vec<Sample> = times.map(at).collect();
        Series {
            since_ms: samples.front().map(|sample| sample.at_ms),
            reads_per_s: all.iter().map(|it| it.reads_per_s).collect(),
            writes_per_s: all.iter().map(|it| it.writes_per_s).collect(),
            failed_per_s: all.iter().map(|it| it.failed_per_s).collect(),
            read_p99_us: all.iter().map(|it| it.read_p99_us).collect(),
            write_p99_us: all.iter().map(|it| it.write_p99_us).collect(),
            cpu_percent: all.iter().map(|it| it.cpu_percent).collect(),
            memory_bytes: all.iter().map(|it| it.memory_bytes).collect(),
            connections: all.iter().map(|it| it.connections).collect(),
            data_bytes: all.iter().map(|it| it.data_bytes).collect(),
        }
    }
}

fn document(archive: &Archive, now_ms: u64, span_ms: u64) -> History {
    let align = |ms: u64| ms - ms % INTERVAL_MS;
    let end_ms = align(now_ms.saturating_sub(COPY_DELAY_MS));
    let start_ms = align(end_ms.saturating_sub(span_ms));
    let nodes = archive.samples().filter(|(_, samples)| !samples.is_empty());
    let observed = archive
        .events()
        .map(|(event, node)| (event.clone(), node.clone()));
    let mut events = events::merge(observed.collect());
    events.truncate(MAX_EVENTS);
    History {
        start_ms,
        end_ms,
        interval_ms: INTERVAL_MS,
        nodes: nodes
            .map(|(node, samples)| (node.clone(), Series::new(samples, start_ms, end_ms)))
            .collect(),
        events,
    }
}

/// Query parameters: the length of the series.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct HistoryParams {
    seconds: Option<u64>,
}

/// `GET /v1/history`, with an optional `?seconds=`.
pub(crate) async fn show(
    State(http): State<Arc<Http>>,
    Params(params): Params<HistoryParams>,
) -> Result<Json<History>, ApiError> {
    let max_seconds = SAMPLE_RETENTION_MS / 1_000;
    let seconds = params.seconds.unwrap_or(max_seconds);
    if seconds > max_seconds {
        let text = format!("seconds must be at most {max_seconds}: nodes keep no older samples");
        return Err(ApiError::usage("bad_parameter", text));
    }
    let now_ms = observe::cluster_time_ms(&http);
    let archive = http.telemetry.archive.lock();
    Ok(Json(document(&archive, now_ms, seconds * 1_000)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::archive::tests::records;
    use super::*;
    use crate::report::fixture::json;
    use crate::tests::start_node;

    #[test]
    fn missing_samples_are_null() {
        let mut archive = Archive::default();
        archive.merge(33_000, &"a".into(), records([5, 15, 30]));
        let shown = json(&document(&archive, 33_000, 20_000));
        assert_eq!([&shown["start_ms"], &shown["end_ms"]], [10_000, 30_000]);
        let series = &shown["nodes"]["a"];
        assert_eq!(series["since_ms"], 5_000);
        assert_eq!(series["memory_bytes"], json!([null, 15, null, null, 30]));
        let newest =
            json!({"at_ms": 30_000, "kind": "other", "node": null, "text": "30", "seen_by": ["a"]});
        assert_eq!(shown["events"][0], newest);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn invalid_time_ranges_are_rejected() {
        let node = start_node(None, false).await;
        for query in ["seconds=3601", "seconds=-1", "seconds=x", "minutes=5"] {
            let (status, error) = node.get(&format!("/v1/history?{query}")).await;
            assert_eq!(
                (status, &error["error"]["reason"]),
                (400, &json!("bad_parameter"))
            );
        }
    }
}
