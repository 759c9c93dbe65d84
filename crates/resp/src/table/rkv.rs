//! Commands specific to rkv.

use super::{COMMAND, one_key};
use crate::command::Spec;

const RKV: Spec = Spec {
    since: "0.1.0",
    group: "rkv",
    ..COMMAND
};

/// The `RKV.` commands.
pub(super) const RKV_COMMANDS: &[Spec] = &[
    Spec {
        text: "rkv.put",
        arity: -3,
        flags: &["write", "denyoom"],
        keys: one_key(&["OW", "update"]),
        categories: &["@write", "@string", "@slow"],
        usage: "key value [N n] [W w] [PW pw] [TIMEOUT ms] [CONTEXT c] [KEYSPACE k]",
        summary: "Writes with per-request quorum options; returns each replica's response.",
        ..RKV
    },
    Spec {
        text: "rkv.get",
        arity: -2,
        flags: &["readonly"],
        keys: one_key(&["RO", "access"]),
        categories: &["@read", "@string", "@slow"],
        usage: "key [N n] [R r] [PR pr] [TIMEOUT ms] [KEYSPACE k]",
        summary: "Reads with per-request quorum options; returns the values, context and each replica's response.",
        ..RKV
    },
    Spec {
        text: "rkv.delete",
        arity: -2,
        flags: &["write"],
        keys: one_key(&["RM", "delete"]),
        categories: &["@keyspace", "@write", "@slow"],
        usage: "key [N n] [W w] [PW pw] [TIMEOUT ms] [CONTEXT c] [KEYSPACE k]",
        summary: "Deletes with per-request quorum options; returns each replica's response.",
        ..RKV
    },
    Spec {
        text: "rkv.replicas",
        arity: -2,
        flags: &["readonly"],
        keys: one_key(&["RO"]),
        categories: &["@read", "@slow"],
        tips: &["nondeterministic_output"],
        usage: "key [KEYSPACE k]",
        summary: "Returns each replica's current version of a key, without read repair.",
        ..RKV
    },
    Spec {
        text: "rkv.preflist",
        arity: 2,
        flags: &["readonly", "fast"],
        keys: one_key(&["RO"]),
        categories: &["@read", "@fast"],
        tips: &["nondeterministic_output"],
        usage: "key",
        summary: "Returns a key's slot, partition and the nodes that serve it now.",
        ..RKV
    },
    Spec {
        text: "rkv.use",
        arity: 2,
        flags: &["loading", "stale", "fast"],
        categories: &["@fast", "@connection"],
        usage: "keyspace",
        summary: "Selects a keyspace by name.",
        ..RKV
    },
];
