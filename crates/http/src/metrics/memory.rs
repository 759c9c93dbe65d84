//! Metrics of the memory budget and of resident memory.

use rkv_server::process::ResidentMemory;

use super::text::Text;
use crate::Http;

/// Writes the budget, and the limit and use of its parts.
pub(super) fn write(http: &Http, text: &mut Text) {
    let (node_core, parts) = (&http.node_core, &http.parts);
    let (budget, limits) = (&parts.memory, &parts.memory.storage);
    let store = node_core.host().store().memory_use();
    let strong = parts.strong.as_ref();
    let log_bytes = strong.map_or(0, |strong| strong.figures().log_bytes);
    let services = &node_core.host().service_resources().memory;
    let in_store = |part, limit: u64, used: u64| (part, limit as f64, used as f64);
    let other = |part, limit: usize, used: usize| (part, limit as f64, used as f64);
    let all = [
        in_store(
            "entry_cache",
            limits.entry_cache_bytes,
            store.entry_cache_bytes,
        ),
        in_store(
            "block_cache",
            limits.block_cache_bytes,
            store.block_cache_bytes,
        ),
        in_store("memtables", limits.memtables_bytes(), store.memtables_bytes),
        in_store(
            "commit_queue",
            limits.commit_queue_bytes as u64,
            store.commit_queue_bytes,
        ),
        other("raft_logs", budget.raft_log_bytes, log_bytes),
        other(
            "client_buffers",
            budget.client_buffer_bytes,
            parts.redis.buffer_bytes(),
        ),
        other(
            "quorum_requests",
            budget.quorum_request_bytes,
            node_core.coordinator().in_flight_bytes(),
        ),
        other(
            "service_queues",
            budget.service_queue_bytes(),
            services.queue_bytes(),
        ),
        other(
            "service_schedules",
            budget.service_schedule_bytes(),
            services.schedule_bytes(),
        ),
    ];
    let help = "The node's memory budget, limits.memory_budget_bytes.";
    text.gauge("rkv_memory_budget_bytes", help, budget.total_bytes as f64);
    let help = "Limit of each part of the memory budget in bytes.";
    text.gauge_family("rkv_memory_limit_bytes", help);
    for (part, limit, _) in all {
        text.sample(&[("part", part)], limit);
    }
    let help = "Estimated use of each part of the memory budget in bytes.";
    text.gauge_family("rkv_memory_used_bytes", help);
    for (part, _, used) in all {
        text.sample(&[("part", part)], used);
    }
    text.sample(&[("part", "wal_buffers")], store.wal_buffer_bytes as f64);
}

/// Measures off the runtime's workers, because the duration grows with the size of the heap.
pub(super) async fn measure_resident() -> Option<ResidentMemory> {
    let task = tokio::task::spawn_blocking(ResidentMemory::measure);
    task.await.ok()?
}

/// Writes the kinds of resident memory.
pub(super) fn write_resident(resident: ResidentMemory, text: &mut Text) {
    let help = "Resident memory in transparent huge pages in bytes.";
    text.gauge(
        "rkv_memory_huge_pages_bytes",
        help,
        resident.huge_pages as f64,
    );
    let help = "Resident memory by kind in bytes. The heap contains the parts of the budget.";
    text.gauge_family("rkv_memory_resident_bytes", help);
    for (kind, bytes) in [
        ("code", resident.code),
        ("static_data", resident.static_data),
        ("stacks", resident.stacks),
        ("heap", resident.heap),
    ] {
        text.sample(&[("kind", kind)], bytes as f64);
    }
}
