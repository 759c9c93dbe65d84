//! The table of parameters that CONFIG GET and CONFIG SET know.
//!
//! A parameter may be `remembered` only if no value of it would make an application expect
//! different behaviour. The section Configuration of `DIFFERENCES.md` lists them for users.

use rkv_ring::keyspace::{Eviction, EvictionPolicy};
use rkv_types::{EventClasses, Limits};

use super::syntax::{self, Syntax};
use super::{Binding, EVENT_CLASSES, Parameter};
use crate::net::socket::KEEPALIVE;
use crate::server::scope::Scope;
use crate::stats::{latency, slow_log};

const COUNT: Syntax = Syntax::Integer(0, i64::MAX);
const SMALL_COUNT: Syntax = Syntax::Integer(0, i32::MAX as i64);
const SIZE: Syntax = Syntax::Memory(i64::MAX as u64);
const TRIM_BATCH: &str = "stream-node-max-entries";

#[rustfmt::skip]
pub(super) static PARAMETERS: &[Parameter] = &[
    // Parameters that take effect at run time.
    live("busy-reply-threshold", COUNT,
        |scope| scope.running_scripts.busy_threshold_ms().to_string(),
        |scope, value| scope.running_scripts.set_busy_threshold_ms(number(value))).alias("lua-time-limit"),
    live("latency-tracking", Syntax::Bool,
        |scope| yes_or_no(scope.stats.by_command.latency.is_enabled()),
        |scope, value| scope.stats.by_command.latency.set_enabled(value == "yes")),
    live("latency-tracking-info-percentiles", Syntax::Custom(latency::normalize_percentiles),
        |scope| scope.stats.by_command.latency.percentiles_text(),
        |scope, value| scope.stats.by_command.latency.set_percentiles(value)),
    live(EVENT_CLASSES, Syntax::Custom(syntax::event_classes),
        |scope| scope.events.classes().to_string(),
        |scope, value| scope.events.set_classes(EventClasses::parse(value.as_bytes()).unwrap_or_default())),
    Parameter::new("requirepass", Syntax::Text, Binding::Password),
    live("slowlog-log-slower-than", Syntax::Integer(-1, i64::MAX),
        |scope| scope.slow_log.slower_than_us().to_string(),
        |scope, value| scope.slow_log.set_slower_than_us(number(value))),
    live("slowlog-max-len", Syntax::Integer(0, slow_log::MAX_ENTRIES as i64),
        |scope| scope.slow_log.max_len().to_string(),
        |scope, value| scope.slow_log.set_max_len(number(value))),
    live(TRIM_BATCH, COUNT,
        |scope| scope.remembered.get(TRIM_BATCH, "100"),
        set_trim_batch),
    live("tracking-table-max-keys", Syntax::Integer(0, i64::MAX),
        |scope| scope.tracking.max_keys().to_string(),
        |scope, value| scope.tracking.track(|it, _, effects| it.set_max_keys(number(value), effects))),
    live("timeout", SMALL_COUNT,
        |scope| scope.clients.idle_timeout_s().to_string(),
        |scope, value| scope.clients.set_idle_timeout_s(number(value))),

    // Properties of the connection's database.
    keyspace("maxmemory", Syntax::Memory(u64::MAX), |scope| scope.eviction().maxmemory.to_string()),
    keyspace("maxmemory-policy", Syntax::Choice(&EvictionPolicy::NAMES), |scope| scope.eviction().policy.as_str().to_owned()),
    keyspace("maxmemory-samples", Syntax::Integer(1, Eviction::MAX_SAMPLES as i64), |scope| scope.eviction().samples.to_string()),

    // Parameters that follow from rkv's configuration or design.
    fixed("appendonly", Syntax::Bool, |scope| yes_or_no(!scope.node_core.host().store().is_volatile())),
    fixed("bind", Syntax::Text, |scope| scope.local.ip().to_string()),
    fixed("client-query-buffer-limit", SIZE, |scope| scope.limits().max_request_bytes.to_string()),
    fixed("cluster-enabled", Syntax::Bool, |scope| yes_or_no(!scope.config.is_standalone)),
    fixed("daemonize", Syntax::Bool, |_| yes_or_no(false)),
    fixed("databases", SMALL_COUNT, |scope| scope.cluster.databases().len().to_string()),
    fixed("latency-monitor-threshold", COUNT, |_| "0".to_owned()),
    fixed("maxclients", COUNT, |scope| scope.clients.limit().to_string()),
    fixed("maxmemory-clients", Syntax::Custom(syntax::memory_or_percent), |_| "0".to_owned()),
    fixed("min-replicas-to-write", SMALL_COUNT, |_| "0".to_owned()).alias("min-slaves-to-write"),
    fixed("port", SMALL_COUNT, |scope| scope.local.port().to_string()),
    fixed("proto-max-bulk-len", SIZE, |scope| scope.limits().max_bulk.to_string()),
    fixed("replicaof", Syntax::Text, |_| String::new()).alias("slaveof"),
    fixed("tcp-keepalive", SMALL_COUNT, |_| KEEPALIVE.as_secs().to_string()),

    // The thresholds of Redis's in-memory encodings.
    remembered("hash-max-listpack-entries", COUNT, "512").alias("hash-max-ziplist-entries"),
    remembered("hash-max-listpack-value", SIZE, "64").alias("hash-max-ziplist-value"),
    remembered("hll-sparse-max-bytes", SIZE, "3000"),
    remembered("list-compress-depth", SMALL_COUNT, "0"),
    remembered("list-max-listpack-size", Syntax::Integer(i32::MIN as i64, i32::MAX as i64), "-2").alias("list-max-ziplist-size"),
    remembered("set-max-intset-entries", COUNT, "512"),
    remembered("set-max-listpack-entries", COUNT, "128"),
    remembered("set-max-listpack-value", COUNT, "64"),
    remembered("stream-node-max-bytes", SIZE, "4096"),
    remembered("zset-max-listpack-entries", COUNT, "128").alias("zset-max-ziplist-entries"),
    remembered("zset-max-listpack-value", SIZE, "64").alias("zset-max-ziplist-value"),

    // The tuning of Redis's background work, snapshots and replicas.
    remembered("active-expire-effort", Syntax::Integer(1, 10), "1"),
    remembered("activedefrag", Syntax::Bool, "no"),
    remembered("activerehashing", Syntax::Bool, "yes"),
    remembered("dynamic-hz", Syntax::Bool, "yes"),
    remembered("hz", SMALL_COUNT, "10"),
    remembered("lazyfree-lazy-eviction", Syntax::Bool, "no"),
    remembered("lazyfree-lazy-expire", Syntax::Bool, "no"),
    remembered("lazyfree-lazy-server-del", Syntax::Bool, "no"),
    remembered("lazyfree-lazy-user-del", Syntax::Bool, "no"),
    remembered("lazyfree-lazy-user-flush", Syntax::Bool, "no"),
    remembered("rdbcompression", Syntax::Bool, "yes"),
    remembered("repl-backlog-size", SIZE, "1048576"),
    remembered("replica-read-only", Syntax::Bool, "yes").alias("slave-read-only"),
    remembered("replica-serve-stale-data", Syntax::Bool, "yes").alias("slave-serve-stale-data"),
    remembered("sanitize-dump-payload", Syntax::Choice(&["no", "yes", "clients"]), "no"),
    remembered("save", Syntax::Custom(syntax::save_points), ""),
    remembered("stop-writes-on-bgsave-error", Syntax::Bool, "yes"),
];

const fn live(
    name: &'static str,
    syntax: Syntax,
    get: fn(&Scope) -> String,
    set: fn(&Scope, &str),
) -> Parameter {
    Parameter::new(name, syntax, Binding::Live { get, set })
}

const fn keyspace(name: &'static str, syntax: Syntax, get: fn(&Scope) -> String) -> Parameter {
    Parameter::new(name, syntax, Binding::Keyspace(get))
}

const fn fixed(name: &'static str, syntax: Syntax, get: fn(&Scope) -> String) -> Parameter {
    Parameter::new(name, syntax, Binding::Fixed(get))
}

const fn remembered(name: &'static str, syntax: Syntax, default: &'static str) -> Parameter {
    Parameter::new(name, syntax, Binding::Remembered { default })
}

impl Parameter {
    const fn new(name: &'static str, syntax: Syntax, binding: Binding) -> Parameter {
        Parameter {
            name,
            alias: None,
            syntax,
            binding,
        }
    }

    const fn alias(mut self, alias: &'static str) -> Parameter {
        self.alias = Some(alias);
        self
    }
}

/// Redis also limits the size of a node, so it keeps trimming with any value. Here, only values
/// below the default have an effect.
fn set_trim_batch(scope: &Scope, value: &str) {
    scope.remembered.set(TRIM_BATCH, value.to_owned());
    let default = Limits::default().trim_batch;
    let entries = Some(number(value)).filter(|it| (1..default).contains(it));
    if let Some(strong) = &scope.config.strong {
        strong.set_trim_batch(entries.unwrap_or(default));
    }
}

/// Parses a number that [`Syntax::normalize`] has validated.
fn number<T: std::str::FromStr + Default>(value: &str) -> T {
    value.parse().unwrap_or_default()
}

fn yes_or_no(is_on: bool) -> String {
    if is_on { "yes" } else { "no" }.to_owned()
}
