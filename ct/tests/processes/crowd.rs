//! The memory that a node uses for its clients.

use std::time::Duration;

use rkv_ct::crowd::Crowd;

/// Fixed cost of serving any load at all, in bytes: the heaps of the node's threads.
const BASELINE_BYTES: u64 = 12 << 20;

fn assert_memory_per_client(crowd: Crowd, idle_kib: u64, busy_kib: u64) {
    let usage = crowd.come().unwrap();
    let each = |more: u64, less: u64, count: usize| {
        more.saturating_sub(less + BASELINE_BYTES) / count as u64 / 1024
    };
    let idle = each(usage.used, usage.alone, crowd.idle);
    let busy = each(usage.busy, usage.used, crowd.busy);
    assert!(idle <= idle_kib, "{idle} KiB for an idle client: {usage:?}");
    assert!(busy <= busy_kib, "{busy} KiB for a busy client: {usage:?}");
}

#[test]
fn memory_per_connection_is_bounded() {
    let crowd = Crowd {
        idle: 2_000,
        busy: 200,
        busy_for: Duration::from_millis(500),
    };
    assert_memory_per_client(crowd, 8, 64);
}

/// Verifies the result that MEASURED.md states.
#[test]
#[ignore = "opens 11,000 sockets in each of two processes: their hard limit must be above that"]
fn memory_is_bounded_with_ten_thousand_idle_and_a_thousand_busy_clients() {
    let crowd = Crowd {
        idle: 10_000,
        busy: 1_000,
        busy_for: Duration::from_secs(5),
    };
    assert_memory_per_client(crowd, 8, 32);
}
