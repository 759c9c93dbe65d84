//! Request metrics.

use rkv_kv::NodeCore;
use rkv_kv::metrics::{BOUNDS_US, Metrics, Op};

use super::text::{Kind, Text, seconds};

/// Writes the metrics of the requests that this node coordinated, over all protocols.
pub(super) fn write(node_core: &NodeCore, text: &mut Text) {
    let figures = node_core.coordinator().counters().read();
    write_results(&figures, text);
    write_durations(&figures, text);
    text.gauge(
        "rkv_requests_in_flight",
        "Requests in flight at this coordinator.",
        node_core.coordinator().in_flight() as f64,
    );
    text.counter(
        "rkv_read_repairs_total",
        "Stale replicas updated by read repair.",
        figures.read_repairs as f64,
    );
    text.counter(
        "rkv_gets_hedged_total",
        "Reads that queried further owners because the first ones were slow or could not satisfy r.",
        figures.hedged_gets as f64,
    );
    text.counter(
        "rkv_counter_consolidations_total",
        "Times that this node merged the old subtotals of a counter in a quorum keyspace.",
        node_core.counters().consolidations() as f64,
    );
    write_peers(&figures, text);
    let (ahead_ms, may_coordinate) = node_core.clock().drift();
    text.gauge(
        "rkv_clock_skew_seconds",
        "Median offset of the peers' clocks from this node's; positive if they are ahead.",
        ahead_ms as f64 / 1_000.0,
    );
    text.gauge(
        "rkv_clock_ok",
        "Whether this node's clock is within clock.max_drift_ms of its peers', so that it can \
         timestamp writes.",
        f64::from(u8::from(may_coordinate)),
    );
}

fn write_results(figures: &Metrics, text: &mut Text) {
    text.counter_family(
        "rkv_requests_total",
        "Requests completed at this coordinator, by operation and result: ok, notfound, or the \
         error kind.",
    );
    let mut by_word = std::collections::BTreeMap::new();
    for ((op, end), count) in &figures.requests {
        *by_word.entry((*op, end.as_str())).or_insert(0) += count;
    }
    for ((op, result), count) in by_word {
        text.sample(&[("op", op.as_str()), ("result", result)], count as f64);
    }
    text.counter_family(
        "rkv_quorum_failures_total",
        "Requests that failed to reach their quorum, by reason.",
    );
    for ((op, end), count) in &figures.requests {
        if let Some(reason) = end.quorum_failure()
            && *op != Op::Other
        {
            text.sample(&[("op", op.as_str()), ("reason", reason)], *count as f64);
        }
    }
}

fn write_durations(figures: &Metrics, text: &mut Text) {
    text.family(
        "rkv_request_duration_seconds",
        Kind::Histogram,
        "Request latency at the coordinator. Requests served inline are sampled and scaled up.",
    );
    for ((op, is_ok), durations) in &figures.durations {
        let result = if *is_ok { "ok" } else { "error" };
        let labels = [("op", op.as_str()), ("result", result)];
        text.histogram(&labels, &BOUNDS_US, &durations.buckets, durations.sum_us);
    }
}

fn write_peers(figures: &Metrics, text: &mut Text) {
    text.family(
        "rkv_peer_rtt_seconds",
        Kind::Summary,
        "Round-trip time of sampled requests to replicas on other nodes, including their \
         processing time.",
    );
    for (node, trips) in &figures.peers {
        let labels = [("node", node.as_str())];
        text.suffixed("_sum", &labels, seconds(trips.sum_us));
        text.suffixed("_count", &labels, trips.count as f64);
    }
}
