//! Computes a member's rates and latencies from two scrapes of its `/metrics`.

use std::collections::BTreeMap;
use std::time::Instant;

use serde::Serialize;

/// The metric families that are used.
const REQUESTS: &str = "rkv_requests_total{";
const DURATIONS: &str = "rkv_request_duration_seconds_bucket{";
const COMMANDS: &str = "rkv_resp_commands_total";
const PROCESSOR: &str = "process_cpu_seconds_total";
const MEMORY: &str = "process_resident_memory_bytes";

/// One scrape of a member's metrics, keyed by name and labels.
#[derive(Debug)]
pub(super) struct Scrape {
    at: Instant,
    samples: BTreeMap<String, f64>,
}

/// A member's statistics between two scrapes.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(super) struct MemberStats {
    /// Gets coordinated per second.
    pub(super) reads_per_s: f64,
    /// Puts and deletes coordinated per second.
    pub(super) writes_per_s: f64,
    /// Failed requests per second.
    pub(super) failed_per_s: f64,
    /// Redis commands per second, including those on Raft keyspaces.
    pub(super) commands_per_s: f64,
    /// The p99 latency of successful gets in seconds, or `None` if there were none.
    pub(super) reads_within_s: Option<f64>,
    /// The same for puts and deletes.
    pub(super) writes_within_s: Option<f64>,
    /// CPU usage, where 100 is one core.
    pub(super) processor_percent: f64,
    /// Resident memory.
    pub(super) memory_bytes: f64,
}

impl Scrape {
    /// Parses the Prometheus text format.
    pub(super) fn new(text: &str, at: Instant) -> Scrape {
        let is_read = |line: &&str| {
            let families = [REQUESTS, DURATIONS, COMMANDS, PROCESSOR, MEMORY];
            families.iter().any(|family| line.starts_with(family))
        };
        let sample = |line: &str| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        };
        Scrape {
            at,
            samples: text.lines().filter(is_read).filter_map(sample).collect(),
        }
    }

    fn value(&self, family: &str) -> f64 {
        self.samples.get(family).copied().unwrap_or_default()
    }
}

impl MemberStats {
    /// Computes the statistics since `before`. Returns `None` if no time has passed, or if the
    /// member restarted and its counters were reset.
    pub(super) fn between(before: &Scrape, now: &Scrape) -> Option<MemberStats> {
        let seconds = now.at.duration_since(before.at).as_secs_f64();
        if seconds <= 0.0 || now.value(PROCESSOR) < before.value(PROCESSOR) {
            return None;
        }
        let grown = |family: &'static str| {
            let all = now.samples.range(family.to_owned()..);
            let all = all.take_while(move |(name, _)| name.starts_with(family));
            all.map(|(name, value)| (name.as_str(), value - before.value(name)))
        };
        let per_s = |matches: fn(&str) -> bool| {
            let matching = grown(REQUESTS).filter(|(name, _)| matches(name));
            matching.map(|(_, grown)| grown).sum::<f64>() / seconds
        };
        let p99 = |matches: fn(&str) -> bool| {
            let mut buckets: Vec<(f64, f64)> = Vec::new();
            let answered = |name: &str| label(name, "result") == "ok";
            for (name, grown) in grown(DURATIONS) {
                let limit = label(name, "le").parse().unwrap_or(f64::INFINITY);
                if !answered(name) || !matches(name) {
                    continue;
                }
                match buckets.iter_mut().find(|(bound, _)| *bound == limit) {
                    Some((_, count)) => *count += grown,
                    None => buckets.push((limit, grown)),
                }
            }
            buckets.sort_by(|one, other| one.0.total_cmp(&other.0));
            quantile(&buckets, 0.99)
        };
        Some(MemberStats {
            reads_per_s: per_s(is_read),
            writes_per_s: per_s(is_write),
            failed_per_s: per_s(has_failed),
            commands_per_s: (now.value(COMMANDS) - before.value(COMMANDS)) / seconds,
            reads_within_s: p99(is_read),
            writes_within_s: p99(is_write),
            processor_percent: (now.value(PROCESSOR) - before.value(PROCESSOR)) / seconds * 100.0,
            memory_bytes: now.value(MEMORY),
        })
    }

    /// Aggregates over the cluster: rates are summed, and latency is that of the slowest member.
    pub(super) fn of_all<'a>(all: impl Iterator<Item = &'a MemberStats>) -> MemberStats {
        let slower = |one: Option<f64>, other: Option<f64>| match (one, other) {
            (Some(one), Some(other)) => Some(one.max(other)),
            (one, other) => one.or(other),
        };
        all.fold(MemberStats::default(), |sum, it| MemberStats {
            reads_per_s: sum.reads_per_s + it.reads_per_s,
            writes_per_s: sum.writes_per_s + it.writes_per_s,
            failed_per_s: sum.failed_per_s + it.failed_per_s,
            commands_per_s: sum.commands_per_s + it.commands_per_s,
            reads_within_s: slower(sum.reads_within_s, it.reads_within_s),
            writes_within_s: slower(sum.writes_within_s, it.writes_within_s),
            processor_percent: sum.processor_percent + it.processor_percent,
            memory_bytes: sum.memory_bytes + it.memory_bytes,
        })
    }
}

fn is_read(name: &str) -> bool {
    label(name, "op") == "get"
}

fn is_write(name: &str) -> bool {
    matches!(label(name, "op"), "put" | "delete")
}

fn has_failed(name: &str) -> bool {
    !matches!(label(name, "result"), "ok" | "notfound")
}

/// Returns the value of `label` in a sample's name. Assumes that values contain no quotes.
fn label<'a>(name: &'a str, label: &str) -> &'a str {
    let labels = name.split_once('{').map_or("", |(_, labels)| labels);
    let mut pairs = labels.trim_end_matches('}').split(',');
    let value = pairs.find_map(|pair| pair.strip_prefix(label)?.strip_prefix('='));
    value.unwrap_or_default().trim_matches('"')
}

/// Interpolates the quantile `part` from cumulative histogram buckets of (upper bound, count).
fn quantile(buckets: &[(f64, f64)], part: f64) -> Option<f64> {
    let rank = buckets.last().map(|(_, all)| all * part)?;
    let (mut from, mut below) = (0.0, 0.0);
    for (limit, count) in buckets {
        if *count >= rank && *count > below {
            let share = (rank - below) / (count - below);
            return Some(match limit.is_finite() {
                true => from + (limit - from) * share,
                false => from,
            });
        }
        (from, below) = (*limit, *count);
    }
    None
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rates_and_latency_cover_the_interval_between_scrapes() {
        let at = Instant::now();
        let text = |gets: u32, puts: u32, seconds: f64| {
            let bucket = |op: &str, le: &str, count: u32| {
                format!(
                    "rkv_request_duration_seconds_bucket{{op=\"{op}\",result=\"ok\",le=\"{le}\"}} {count}\n"
                )
            };
            let total = |op: &str, result: &str, count: u32| {
                format!("rkv_requests_total{{op=\"{op}\",result=\"{result}\"}} {count}\n")
            };
            [
                total("get", "ok", gets),
                total("put", "ok", puts),
                total("put", "timeout", puts / 10),
                bucket("get", "0.001", gets / 2),
                bucket("get", "0.002", gets),
                bucket("get", "+Inf", gets),
                format!(
                    "# HELP process_cpu_seconds_total x\nprocess_cpu_seconds_total {seconds}\n"
                ),
                "process_resident_memory_bytes 1000\nrkv_resp_commands_total 7\n".to_owned(),
            ]
            .concat()
        };
        let before = Scrape::new(&text(100, 0, 1.0), at);
        let now = Scrape::new(&text(300, 40, 2.0), at + Duration::from_secs(2));
        let stats = MemberStats::between(&before, &now).unwrap();
        assert_eq!(
            (stats.reads_per_s, stats.writes_per_s, stats.failed_per_s),
            (100.0, 22.0, 2.0)
        );
        assert_eq!(
            (stats.processor_percent, stats.memory_bytes),
            (50.0, 1000.0)
        );
        assert!((stats.reads_within_s.unwrap() - 0.00198).abs() < 1e-9);
        assert_eq!(stats.writes_within_s, None);
        assert_eq!(MemberStats::between(&now, &before), None);
        let again = Scrape::new(&text(1, 0, 0.1), at + Duration::from_secs(4));
        assert_eq!(
            MemberStats::between(&now, &again),
            None,
            "the member restarted"
        );
    }
}
