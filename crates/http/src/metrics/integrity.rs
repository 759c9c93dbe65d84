//! Metrics of this node's scrubber, of the replicas that it rebuilds, and of the snapshots that it
//! sends.

use rkv_messages::message::Report;
use rkv_messages::scrub::{ScrubPhase, ScrubReport};
use rkv_ring::NodeName;

use super::text::Text;
use crate::cluster::scrub::rebuilding_on;

pub(super) fn write(me: &NodeName, report: &Report, text: &mut Text) {
    let help = "Replicas on this node that lack data and are being rebuilt, by kind.";
    text.gauge_family("rkv_replicas_rebuilding", help);
    let rebuilding = rebuilding_on(me, report);
    text.sample(&[("kind", "partition")], rebuilding.partitions as f64);
    text.sample(&[("kind", "raft")], rebuilding.raft_replicas as f64);
    write_snapshots(report, text);
    if let Some(scrub) = report.store.as_ref().and_then(|it| it.scrub.as_ref()) {
        write_scrub(scrub, text);
    }
}

fn write_snapshots(report: &Report, text: &mut Text) {
    let leaders = report.groups.iter().filter_map(|it| it.led.as_ref());
    let snapshots = || leaders.clone().flat_map(|led| &led.snapshots);
    for (name, help, value) in [
        (
            "rkv_raft_snapshots_sending",
            "Snapshots that this node is sending.",
            snapshots().count() as u64,
        ),
        (
            "rkv_raft_snapshot_sent_bytes",
            "Bytes of those snapshots that their receivers have stored.",
            snapshots().map(|it| it.bytes_done).sum(),
        ),
        (
            "rkv_raft_snapshot_size_bytes",
            "Estimated total size of those snapshots.",
            snapshots().map(|it| it.bytes_total()).sum(),
        ),
        (
            "rkv_raft_snapshot_remaining_seconds",
            "Estimated time until the last of those snapshots is complete.",
            snapshots().filter_map(|it| it.eta_s()).max().unwrap_or(0),
        ),
    ] {
        text.gauge(name, help, value as f64);
    }
}

fn write_scrub(scrub: &ScrubReport, text: &mut Text) {
    text.counter(
        "rkv_scrub_read_bytes_total",
        "Bytes of this node's store that scrubs have verified.",
        scrub.total_read_bytes as f64,
    );
    text.counter(
        "rkv_scrub_corruptions_total",
        "Corruptions that scrubs have found on this node.",
        scrub.total_corruptions as f64,
    );
    text.gauge(
        "rkv_scrub_overdue",
        "1 if this node has completed no scrub for twice storage.scrub_interval_s.",
        u8::from(scrub.is_overdue).into(),
    );
    text.gauge(
        "rkv_scrub_completed_timestamp_seconds",
        "End of this node's last complete scrub in Unix seconds, or 0 if there was none.",
        (scrub.completed_ms.unwrap_or(0) / 1_000) as f64,
    );
    let help = "Progress of each phase of a scrub; 0 unless that phase is running.";
    text.gauge_family("rkv_scrub_progress_ratio", help);
    for (phase, label) in [
        (ScrubPhase::Verifying, "verifying"),
        (ScrubPhase::Comparing, "comparing"),
    ] {
        let pass = scrub.pass.as_ref().filter(|pass| pass.phase == phase);
        let percent = pass.map_or(0, |pass| pass.percent);
        text.sample(&[("phase", label)], f64::from(percent) / 100.0);
    }
}
