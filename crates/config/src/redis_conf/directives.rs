//! The directives of Redis and Valkey, grouped by the reason that a conversion leaves them out.

/// Each reason with its directives, which may be glob patterns. The first match applies.
const REASONS: &[(&str, &str)] = &[
    (
        "no effect with the other directives of this file",
        "include port bind tls-port tls-cert-file tls-key-file tls-ca-cert-file tls-auth-clients \
         unixsocket unixsocketperm requirepass user aclfile dir databases maxclients loglevel \
         log-format maxmemory maxmemory-policy maxmemory-samples notify-keyspace-events \
         proto-max-bulk-len *-announce-ip *-announce-port *-announce-tls-port rename-command \
         protected-mode",
    ),
    (
        "no client can use DEBUG, load a module or set a path",
        "enable-*",
    ),
    ("modules are not supported", "loadmodule"),
    (
        "nodes replicate as a cluster, and each accepts writes: see cluster.seeds, and \
         `rkv import --redis URL --follow`",
        "replicaof slaveof masterauth masteruser primaryauth primaryuser repl-* replica-* slave-* \
         min-replicas-* min-slaves-* cluster-* dual-channel-* propagation-error-behavior",
    ),
    (
        "the storage engine persists every write: see storage.backend, and `rkv backup`",
        "save stop-writes-on-bgsave-error rdb* dbfilename append* aof-* auto-aof-* no-appendfsync-* \
         sanitize-dump-payload",
    ),
    (
        "a node runs in the foreground and logs to stderr: use a service manager",
        "daemonize supervised pidfile logfile log-timestamp-format syslog-* crash-* \
         always-show-logo set-proc-title proc-title-template oom-score-* shutdown-* \
         ignore-warnings hide-user-data-from-log",
    ),
    (
        "users get no channels by default: give them the rule `allchannels`",
        "acl-pubsub-default",
    ),
    (
        "a slow script is aborted after limits.request_ms; for BUSY errors, use `CONFIG SET`",
        "lua-time-limit busy-reply-threshold",
    ),
    (
        "TLS is 1.2 or 1.3 with fixed ciphers, one CA file and a key without a passphrase",
        "tls-*",
    ),
    (
        "send it as `CONFIG SET NAME VALUE`, which standalone mode stores for all nodes",
        "timeout slowlog-* latency-tracking* maxmemory-samples tracking-table-max-keys",
    ),
    (
        "rkv has no equivalent",
        "tcp-* commandlog-* latency-* acllog-max-len client-* maxmemory-* lfu-* bind-source-addr \
         socket-mark-id locale-collate unixsocketgroup",
    ),
    (
        "tuning of Redis's internals",
        "hz dynamic-hz *-max-ziplist-* *-max-listpack-* set-max-intset-entries list-compress-depth \
         hll-sparse-max-bytes stream-node-* active* lazyfree-* io-threads* jemalloc-bg-thread \
         disable-thp *cpulist",
    ),
    ("configuration of Redis Sentinel", "sentinel"),
];

/// Returns the reason for leaving out the directive `name`, or `None` if it is unknown.
pub fn reason(name: &str) -> Option<&'static str> {
    let matches = |pattern: &str| rkv_resp::glob::matches(pattern.as_bytes(), name.as_bytes());
    let mut reasons = REASONS.iter();
    let matching = reasons.find(|(_, patterns)| patterns.split(' ').any(matches));
    matching.map(|(reason, _)| *reason)
}
