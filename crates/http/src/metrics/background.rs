//! Metrics of the background work, and of the steps that delay requests.

use rkv_kv::NodeCore;
use rkv_storage::steps::{BUCKET_BOUNDS_US, StepKind};

use super::text::{Kind, Text};

pub(super) fn write(node_core: &NodeCore, text: &mut Text) {
    text.gauge(
        "rkv_background_share",
        "The part of one thread's time that handoffs, repairs and deletion could last use, from 0 \
         to 1. It falls while they delay requests.",
        node_core.host().background_share() as f64 / 100.0,
    );
    text.family(
        "rkv_slow_step_duration_seconds",
        Kind::Histogram,
        "Steps of 1 ms or more on the threads that requests share, by kind.",
    );
    for kind in StepKind::ALL {
        let steps = kind.slow_steps();
        let labels = [("step", kind.name())];
        text.histogram(&labels, &BUCKET_BOUNDS_US, &steps.counts, steps.total_us);
    }
}
