//! The metrics of user-defined services.

use rkv_vnode::metrics::ServiceMetrics;

use super::text::{Kind, Text};

/// Writes the metrics of the services that this node runs.
pub(super) fn write(services: &[ServiceMetrics], text: &mut Text) {
    write_commands(services, text);
    let samples = |text: &mut Text, value: fn(&ServiceMetrics) -> u64| {
        for service in services {
            text.sample(&[("service", service.name)], value(service) as f64);
        }
    };
    text.counter_family(
        "rkv_service_activations_total",
        "Activations of the service's handlers.",
    );
    samples(text, |service| service.activations);
    text.gauge_family(
        "rkv_service_executors",
        "Partitions of the service whose executor is this node.",
    );
    samples(text, |service| service.executors);
    text.gauge_family(
        "rkv_service_queued_commands",
        "Commands and coverage pages that wait for the service.",
    );
    samples(text, |service| service.queued);
    text.gauge_family(
        "rkv_service_scheduled_commands",
        "Pending timers and messages in the partitions whose executor is this node.",
    );
    samples(text, |service| service.scheduled);
    text.gauge_family(
        "rkv_service_dead_letters",
        "Parked timers and messages in the partitions whose executor is this node.",
    );
    samples(text, |service| service.dead_letters);
    text.gauge_family(
        "rkv_service_futures",
        "Running futures that the service has spawned or deferred.",
    );
    samples(text, |service| service.futures);
}

fn write_commands(services: &[ServiceMetrics], text: &mut Text) {
    text.counter_family(
        "rkv_service_commands_total",
        "Commands that the service ran on this node, including timers and messages, by result.",
    );
    for service in services {
        for (result, count) in results(service) {
            text.sample(
                &[("service", service.name), ("result", result)],
                count as f64,
            );
        }
    }
    text.family(
        "rkv_service_command_duration_seconds",
        Kind::Histogram,
        "Time that the service spent in a command, without queueing and replication.",
    );
    for service in services {
        text.histogram(
            &[("service", service.name)],
            &ServiceMetrics::BUCKETS_US,
            &disjoint_buckets(service),
            service.duration_us,
        );
    }
}

fn results(service: &ServiceMetrics) -> [(&'static str, u64); 4] {
    [
        ("ok", service.succeeded),
        ("rejected", service.rejected),
        ("busy", service.busy),
        ("panicked", service.panicked),
    ]
}

/// Returns the number of commands in each bucket alone, and then the number beyond the last bound.
fn disjoint_buckets(service: &ServiceMetrics) -> Vec<u64> {
    let total: u64 = results(service).iter().map(|(_, count)| count).sum();
    let mut below = 0;
    let cumulative = service.duration_buckets.into_iter().chain([total]);
    // The counters are not read atomically, so the total can lag behind the buckets.
    cumulative
        .map(|count| count.saturating_sub(std::mem::replace(&mut below, count)))
        .collect()
}
