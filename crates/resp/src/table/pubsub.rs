//! Pub/Sub commands.

use super::{COMMAND, all_keys, one_key};
use crate::command::Spec;

const SUBSCRIBE: Spec = Spec {
    arity: -2,
    flags: &["pubsub", "noscript", "loading", "stale"],
    categories: &["@pubsub", "@slow"],
    usage: "channel [channel ...]",
    since: "2.0.0",
    group: "pubsub",
    ..COMMAND
};

const PUBLISHED: &str = "Delivery is at most once; subscribers on a partitioned node miss the message. In a transaction or script it is sent after the commit, and a script gets the reply 0.";

/// PUBLISH, SUBSCRIBE and related commands.
pub(super) const PUBSUB: &[Spec] = &[
    Spec {
        text: "publish",
        arity: 3,
        flags: &["pubsub", "loading", "stale", "fast"],
        categories: &["@pubsub", "@fast"],
        usage: "channel message",
        summary: "Publishes to subscribers on all nodes; returns the number reached within 100 ms.",
        differences: PUBLISHED,
        ..SUBSCRIBE
    },
    Spec {
        text: "spublish",
        arity: 3,
        flags: &["pubsub", "loading", "stale", "fast"],
        keys: one_key(&["not_key"]),
        categories: &["@pubsub", "@fast"],
        usage: "shardchannel message",
        summary: "Publishes to SSUBSCRIBE subscribers on all nodes; returns the number reached within 100 ms.",
        since: "7.0.0",
        differences: PUBLISHED,
        ..SUBSCRIBE
    },
    Spec {
        text: "subscribe",
        summary: "Subscribes to channels, for messages published on any node.",
        ..SUBSCRIBE
    },
    Spec {
        text: "unsubscribe",
        arity: -1,
        usage: "[channel [channel ...]]",
        summary: "Unsubscribes from the given channels, or from all.",
        ..SUBSCRIBE
    },
    Spec {
        text: "psubscribe",
        usage: "pattern [pattern ...]",
        summary: "Subscribes to channels that match patterns.",
        ..SUBSCRIBE
    },
    Spec {
        text: "punsubscribe",
        arity: -1,
        usage: "[pattern [pattern ...]]",
        summary: "Unsubscribes from the given patterns, or from all.",
        ..SUBSCRIBE
    },
    Spec {
        text: "ssubscribe",
        keys: all_keys(&["not_key"]),
        usage: "shardchannel [shardchannel ...]",
        summary: "Subscribes to shard channels, for messages published on any node.",
        since: "7.0.0",
        differences: "Any node serves any channel, and one command may span several slots.",
        ..SUBSCRIBE
    },
    Spec {
        text: "sunsubscribe",
        arity: -1,
        keys: all_keys(&["not_key"]),
        usage: "[shardchannel [shardchannel ...]]",
        summary: "Unsubscribes from the given shard channels, or from all.",
        since: "7.0.0",
        ..SUBSCRIBE
    },
    Spec {
        text: "pubsub",
        flags: &[],
        categories: &["@slow"],
        usage: "",
        summary: "A container for Pub/Sub introspection commands.",
        since: "2.8.0",
        subcommand_rows: PUBSUB_SUBCOMMANDS,
        ..SUBSCRIBE
    },
];

const QUERY: Spec = Spec {
    arity: -2,
    flags: &["pubsub", "loading", "stale"],
    categories: &["@pubsub", "@slow"],
    since: "2.8.0",
    group: "pubsub",
    differences: "Covers all nodes on database 1. Elsewhere it covers only this node, as in Redis Cluster, whose clients query every node.",
    ..COMMAND
};

const PUBSUB_SUBCOMMANDS: &[Spec] = &[
    Spec {
        text: "pubsub|channels",
        usage: "[pattern]",
        summary: "Returns the channels that have subscribers.",
        ..QUERY
    },
    Spec {
        text: "pubsub|numsub",
        usage: "[channel [channel ...]]",
        summary: "Returns the number of subscribers of each channel.",
        ..QUERY
    },
    Spec {
        text: "pubsub|numpat",
        arity: 2,
        summary: "Returns the number of subscribed patterns.",
        ..QUERY
    },
    Spec {
        text: "pubsub|shardchannels",
        usage: "[pattern]",
        summary: "Returns the shard channels that have subscribers.",
        since: "7.0.0",
        ..QUERY
    },
    Spec {
        text: "pubsub|shardnumsub",
        usage: "[shardchannel [shardchannel ...]]",
        summary: "Returns the number of subscribers of each shard channel.",
        since: "7.0.0",
        ..QUERY
    },
    Spec {
        text: "pubsub|help",
        arity: 2,
        flags: &["loading", "stale"],
        categories: &["@slow"],
        summary: "Prints this help.",
        since: "6.2.0",
        differences: "Lists only the supported subcommands.",
        ..QUERY
    },
];
