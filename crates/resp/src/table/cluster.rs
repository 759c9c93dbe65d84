//! CLUSTER and other commands for cluster clients.

use super::COMMAND;
use crate::command::Spec;

const FOR_CLUSTERS: Spec = Spec {
    flags: &["loading", "stale", "fast"],
    categories: &["@fast", "@connection"],
    group: "cluster",
    ..COMMAND
};

const QUERY: Spec = Spec {
    flags: &["stale"],
    categories: &["@slow"],
    since: "3.0.0",
    group: "cluster",
    ..COMMAND
};

const CHANGE: Spec = Spec {
    flags: &["admin", "stale", "no_async_loading"],
    categories: &["@admin", "@slow", "@dangerous"],
    summary: "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.",
    differences: "Rejected: the ring changes only through plans that an operator commits.",
    ..QUERY
};

/// READONLY, READWRITE, ASKING and CLUSTER.
pub(super) const CLUSTER: &[Spec] = &[
    Spec {
        text: "readonly",
        arity: 1,
        summary: "Accepted for cluster clients; any node reads any key.",
        since: "3.0.0",
        differences: "No effect.",
        ..FOR_CLUSTERS
    },
    Spec {
        text: "readwrite",
        arity: 1,
        summary: "Accepted for cluster clients; any node serves any key.",
        since: "3.0.0",
        differences: "No effect.",
        ..FOR_CLUSTERS
    },
    Spec {
        text: "asking",
        arity: 1,
        flags: &["fast"],
        summary: "Accepted for cluster clients; any node serves any key.",
        since: "3.0.0",
        differences: "No effect.",
        ..FOR_CLUSTERS
    },
    Spec {
        text: "cluster",
        arity: -2,
        categories: &["@slow"],
        summary: "A container for cluster commands.",
        since: "3.0.0",
        group: "cluster",
        subcommand_rows: CLUSTER_SUBCOMMANDS,
        ..COMMAND
    },
];

const CLUSTER_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "cluster|slots",
        arity: 2,
        tips: &["nondeterministic_output"],
        summary: "Returns the slot range of each partition with its live owners, in preference order.",
        differences: "Owners that are down are omitted.",
        ..QUERY
    },
    Spec {
        text: "cluster|shards",
        arity: 2,
        tips: &["nondeterministic_output"],
        summary: "Returns the partitions grouped by replica set, with details of each node.",
        since: "7.0.0",
        differences: "A shard is a replica set, so a node can appear in several shards.",
        ..QUERY
    },
    Spec {
        text: "cluster|nodes",
        arity: 2,
        tips: &["nondeterministic_output"],
        summary: "Returns one line per member, with the slots for which it is the first live replica.",
        differences: "Every node is a master. A node that is down shows `fail` and no slots.",
        ..QUERY
    },
    Spec {
        text: "cluster|info",
        arity: 2,
        tips: &["nondeterministic_output"],
        summary: "Returns the state of the ring.",
        differences: "The state is `fail` only if a slot has no quorum. Epochs are ring epochs.",
        ..QUERY
    },
    Spec {
        text: "cluster|myid",
        arity: 2,
        summary: "Returns the id of this node.",
        differences: "Derived from the node's name and the incarnation of its data directory.",
        ..QUERY
    },
    Spec {
        text: "cluster|myshardid",
        arity: 2,
        summary: "Returns the id of this node's shard.",
        since: "7.2.0",
        differences: "Each node is its own shard.",
        ..QUERY
    },
    Spec {
        text: "cluster|keyslot",
        arity: 3,
        usage: "key",
        summary: "Returns the slot of a key.",
        ..QUERY
    },
    Spec {
        text: "cluster|links",
        arity: 2,
        tips: &["nondeterministic_output"],
        summary: "Returns this node's links to other members.",
        since: "7.0.0",
        differences: "One entry per live peer and direction. Buffer sizes are not reported.",
        ..QUERY
    },
    Spec {
        text: "cluster|count-failure-reports",
        arity: 3,
        flags: &["admin", "stale"],
        categories: &["@admin", "@slow", "@dangerous"],
        tips: &["nondeterministic_output"],
        usage: "node-id",
        summary: "Returns how many nodes are known to suspect a node.",
        differences: "Only the local failure detector counts: 1 while this node suspects it.",
        ..QUERY
    },
    Spec {
        text: "cluster|replicas",
        arity: 3,
        flags: &["admin", "stale"],
        categories: &["@admin", "@slow", "@dangerous"],
        tips: &["nondeterministic_output"],
        usage: "node-id",
        summary: "Returns the replicas of a node.",
        since: "5.0.0",
        differences: "Always empty: every node is a master.",
        ..QUERY
    },
    Spec {
        text: "cluster|slaves",
        arity: 3,
        flags: &["admin", "stale"],
        categories: &["@admin", "@slow", "@dangerous"],
        tips: &["nondeterministic_output"],
        usage: "node-id",
        summary: "Deprecated name of CLUSTER REPLICAS.",
        differences: "Always empty: every node is a master.",
        ..QUERY
    },
    Spec {
        text: "cluster|meet",
        arity: -4,
        usage: "ip port [cluster-bus-port]",
        ..CHANGE
    },
    Spec {
        text: "cluster|forget",
        arity: 3,
        usage: "node-id",
        ..CHANGE
    },
    Spec {
        text: "cluster|setslot",
        arity: -4,
        usage: "slot IMPORTING node-id|MIGRATING node-id|NODE node-id|STABLE",
        ..CHANGE
    },
    Spec {
        text: "cluster|failover",
        arity: -2,
        usage: "[FORCE|TAKEOVER]",
        ..CHANGE
    },
    Spec {
        text: "cluster|reset",
        arity: -2,
        flags: &["admin", "noscript", "stale"],
        usage: "[HARD|SOFT]",
        ..CHANGE
    },
    Spec {
        text: "cluster|replicate",
        arity: 3,
        usage: "node-id",
        ..CHANGE
    },
    Spec {
        text: "cluster|addslots",
        arity: -3,
        usage: "slot [slot ...]",
        ..CHANGE
    },
    Spec {
        text: "cluster|addslotsrange",
        arity: -4,
        usage: "start-slot end-slot [start-slot end-slot ...]",
        since: "7.0.0",
        ..CHANGE
    },
    Spec {
        text: "cluster|delslots",
        arity: -3,
        usage: "slot [slot ...]",
        ..CHANGE
    },
    Spec {
        text: "cluster|delslotsrange",
        arity: -4,
        usage: "start-slot end-slot [start-slot end-slot ...]",
        since: "7.0.0",
        ..CHANGE
    },
    Spec {
        text: "cluster|flushslots",
        arity: 2,
        ..CHANGE
    },
    Spec {
        text: "cluster|bumpepoch",
        arity: 2,
        tips: &["nondeterministic_output"],
        ..CHANGE
    },
    Spec {
        text: "cluster|saveconfig",
        arity: 2,
        ..CHANGE
    },
    Spec {
        text: "cluster|set-config-epoch",
        arity: 3,
        usage: "config-epoch",
        ..CHANGE
    },
    Spec {
        text: "cluster|countkeysinslot",
        arity: 3,
        usage: "slot",
        summary: "Counts the keys in a slot, whichever nodes own it.",
        ..QUERY
    },
    Spec {
        text: "cluster|getkeysinslot",
        arity: 4,
        tips: &["nondeterministic_output"],
        usage: "slot count",
        summary: "Returns keys in a slot, whichever nodes own it.",
        ..QUERY
    },
    Spec {
        text: "cluster|help",
        arity: 2,
        flags: &["loading", "stale"],
        summary: "Prints this help.",
        since: "5.0.0",
        differences: "Lists only the supported subcommands.",
        ..QUERY
    },
];
