//! Hash, set and sorted set commands that both eventual and strong keyspaces serve.

use super::{COMMAND, all_keys, one_key};
use crate::command::Spec;

const HASH: Spec = Spec {
    keys: one_key(&["RO", "access"]),
    since: "2.0.0",
    group: "hash",
    ..COMMAND
};

const SET: Spec = Spec {
    keys: one_key(&["RO", "access"]),
    since: "1.0.0",
    group: "set",
    ..COMMAND
};

const SORTED_SET: Spec = Spec {
    keys: one_key(&["RO", "access"]),
    since: "1.2.0",
    group: "sorted-set",
    ..COMMAND
};

/// Hash commands.
pub(super) const HASHES: &[Spec] = &[
    Spec {
        text: "hset",
        arity: -4,
        flags: &["write", "denyoom", "fast"],
        keys: one_key(&["RW", "update"]),
        categories: &["@write", "@hash", "@fast"],
        usage: "key field value [field value ...]",
        summary: "Sets fields of a hash.",
        differences: "Not atomic across fields.",
        ..HASH
    },
    Spec {
        text: "hget",
        arity: 3,
        flags: &["readonly", "fast"],
        categories: &["@read", "@hash", "@fast"],
        usage: "key field",
        summary: "Returns a field of a hash.",
        ..HASH
    },
    Spec {
        text: "hgetall",
        arity: 2,
        flags: &["readonly"],
        categories: &["@read", "@hash", "@slow"],
        tips: &["nondeterministic_output_order"],
        usage: "key",
        summary: "Returns all fields of a hash with their values.",
        ..HASH
    },
    Spec {
        text: "hdel",
        arity: -3,
        flags: &["write", "fast"],
        keys: one_key(&["RW", "delete"]),
        categories: &["@write", "@hash", "@fast"],
        usage: "key field [field ...]",
        summary: "Deletes fields of a hash.",
        differences: "Not atomic across fields.",
        ..HASH
    },
    Spec {
        text: "hmget",
        arity: -3,
        flags: &["readonly", "fast"],
        categories: &["@read", "@hash", "@fast"],
        usage: "key field [field ...]",
        summary: "Returns fields of a hash.",
        ..HASH
    },
    Spec {
        text: "hmset",
        arity: -4,
        flags: &["write", "denyoom", "fast"],
        keys: one_key(&["RW", "update"]),
        categories: &["@write", "@hash", "@fast"],
        usage: "key field value [field value ...]",
        summary: "Sets fields of a hash.",
        differences: "As HSET.",
        ..HASH
    },
    Spec {
        text: "hexists",
        arity: 3,
        flags: &["readonly", "fast"],
        keys: one_key(&["RO"]),
        categories: &["@read", "@hash", "@fast"],
        usage: "key field",
        summary: "Returns whether a field exists in a hash.",
        ..HASH
    },
    Spec {
        text: "hkeys",
        arity: 2,
        flags: &["readonly"],
        categories: &["@read", "@hash", "@slow"],
        tips: &["nondeterministic_output_order"],
        usage: "key",
        summary: "Returns all fields of a hash.",
        ..HASH
    },
    Spec {
        text: "hvals",
        arity: 2,
        flags: &["readonly"],
        categories: &["@read", "@hash", "@slow"],
        tips: &["nondeterministic_output_order"],
        usage: "key",
        summary: "Returns all values of a hash.",
        ..HASH
    },
    Spec {
        text: "hlen",
        arity: 2,
        flags: &["readonly", "fast"],
        keys: one_key(&["RO"]),
        categories: &["@read", "@hash", "@fast"],
        usage: "key",
        summary: "Counts the fields of a hash.",
        ..HASH
    },
    Spec {
        text: "hstrlen",
        arity: 3,
        flags: &["readonly", "fast"],
        keys: one_key(&["RO"]),
        categories: &["@read", "@hash", "@fast"],
        usage: "key field",
        summary: "Returns the length of a field's value.",
        since: "3.2.0",
        ..HASH
    },
    Spec {
        text: "hrandfield",
        arity: -2,
        flags: &["readonly"],
        categories: &["@read", "@hash", "@slow"],
        tips: &["nondeterministic_output"],
        usage: "key [count [WITHVALUES]]",
        summary: "Returns random fields of a hash.",
        since: "6.2.0",
        differences: "The whole hash is read. A negative count returns at most 1,048,576 elements.",
        on_strong: "A negative count returns at most 1,048,576 elements.",
        ..HASH
    },
    Spec {
        text: "hscan",
        arity: -3,
        flags: &["readonly"],
        categories: &["@read", "@hash", "@slow"],
        tips: &["nondeterministic_output"],
        usage: "key cursor [MATCH pattern] [COUNT count]",
        summary: "Iterates over the fields of a hash.",
        since: "2.8.0",
        differences: "COUNT is at most 4096. Any node can continue a cursor.",
        ..HASH
    },
];

/// Set commands.
pub(super) const SETS: &[Spec] = &[
    Spec {
        text: "sadd",
        arity: -3,
        flags: &["write", "denyoom", "fast"],
        keys: one_key(&["RW", "insert"]),
        categories: &["@write", "@set", "@fast"],
        usage: "key member [member ...]",
        summary: "Adds members to a set.",
        differences: "Not atomic across members.",
        ..SET
    },
    Spec {
        text: "srem",
        arity: -3,
        flags: &["write", "fast"],
        keys: one_key(&["RW", "delete"]),
        categories: &["@write", "@set", "@fast"],
        usage: "key member [member ...]",
        summary: "Deletes members of a set.",
        differences: "Not atomic across members.",
        ..SET
    },
    Spec {
        text: "sismember",
        arity: 3,
        flags: &["readonly", "fast"],
        keys: one_key(&["RO"]),
        categories: &["@read", "@set", "@fast"],
        usage: "key member",
        summary: "Returns whether a member is in a set.",
        ..SET
    },
    Spec {
        text: "smembers",
        arity: 2,
        flags: &["readonly"],
        categories: &["@read", "@set", "@slow"],
        tips: &["nondeterministic_output_order"],
        usage: "key",
        summary: "Returns all members of a set.",
        ..SET
    },
    Spec {
        text: "scard",
        arity: 2,
        flags: &["readonly", "fast"],
        keys: one_key(&["RO"]),
        categories: &["@read", "@set", "@fast"],
        usage: "key",
        summary: "Counts the members of a set.",
        ..SET
    },
    Spec {
        text: "smismember",
        arity: -3,
        flags: &["readonly", "fast"],
        keys: one_key(&["RO"]),
        categories: &["@read", "@set", "@fast"],
        usage: "key member [member ...]",
        summary: "Returns whether each member is in a set.",
        since: "6.2.0",
        ..SET
    },
    Spec {
        text: "srandmember",
        arity: -2,
        flags: &["readonly"],
        categories: &["@read", "@set", "@slow"],
        tips: &["nondeterministic_output"],
        usage: "key [count]",
        summary: "Returns random members of a set.",
        differences: "The whole set is read. A negative count returns at most 1,048,576 elements.",
        on_strong: "A negative count returns at most 1,048,576 elements.",
        ..SET
    },
    Spec {
        text: "sinter",
        arity: -2,
        flags: &["readonly"],
        keys: all_keys(&["RO", "access"]),
        categories: &["@read", "@set", "@slow"],
        tips: &["nondeterministic_output_order"],
        usage: "key [key ...]",
        summary: "Returns the intersection of sets.",
        differences: "Not atomic across keys.",
        ..SET
    },
    Spec {
        text: "sunion",
        arity: -2,
        flags: &["readonly"],
        keys: all_keys(&["RO", "access"]),
        categories: &["@read", "@set", "@slow"],
        tips: &["nondeterministic_output_order"],
        usage: "key [key ...]",
        summary: "Returns the union of sets.",
        differences: "Not atomic across keys.",
        ..SET
    },
    Spec {
        text: "sdiff",
        arity: -2,
        flags: &["readonly"],
        keys: all_keys(&["RO", "access"]),
        categories: &["@read", "@set", "@slow"],
        tips: &["nondeterministic_output_order"],
        usage: "key [key ...]",
        summary: "Returns the difference between the first set and the others.",
        differences: "Not atomic across keys.",
        ..SET
    },
    Spec {
        text: "sscan",
        arity: -3,
        flags: &["readonly"],
        categories: &["@read", "@set", "@slow"],
        tips: &["nondeterministic_output"],
        usage: "key cursor [MATCH pattern] [COUNT count]",
        summary: "Iterates over the members of a set.",
        since: "2.8.0",
        differences: "COUNT is at most 4096. Any node can continue a cursor.",
        ..SET
    },
];

/// Sorted set commands.
pub(super) const SORTED_SETS: &[Spec] = &[
    Spec {
        text: "zadd",
        arity: -4,
        flags: &["write", "denyoom", "fast"],
        keys: one_key(&["RW", "update"]),
        categories: &["@write", "@sortedset", "@fast"],
        usage: "key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]",
        summary: "Adds members to a sorted set, or changes their scores.",
        differences: "Options are rejected because they require consensus. Not atomic across members.",
        ..SORTED_SET
    },
    Spec {
        text: "zrem",
        arity: -3,
        flags: &["write", "fast"],
        keys: one_key(&["RW", "delete"]),
        categories: &["@write", "@sortedset", "@fast"],
        usage: "key member [member ...]",
        summary: "Deletes members of a sorted set.",
        differences: "Not atomic across members.",
        ..SORTED_SET
    },
    Spec {
        text: "zscore",
        arity: 3,
        flags: &["readonly", "fast"],
        categories: &["@read", "@sortedset", "@fast"],
        usage: "key member",
        summary: "Returns a member's score.",
        ..SORTED_SET
    },
    Spec {
        text: "zrange",
        arity: -4,
        flags: &["readonly"],
        categories: &["@read", "@sortedset", "@slow"],
        usage: "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        summary: "Returns members in a rank, score or lexicographic range.",
        differences: "The whole set is read.",
        ..SORTED_SET
    },
    Spec {
        text: "zcard",
        arity: 2,
        flags: &["readonly", "fast"],
        keys: one_key(&["RO"]),
        categories: &["@read", "@sortedset", "@fast"],
        usage: "key",
        summary: "Counts the members of a sorted set.",
        ..SORTED_SET
    },
    Spec {
        text: "zrangebyscore",
        arity: -4,
        flags: &["readonly"],
        categories: &["@read", "@sortedset", "@slow"],
        usage: "key min max [WITHSCORES] [LIMIT offset count]",
        summary: "Returns members in a score range.",
        since: "1.0.5",
        differences: "The whole set is read.",
        ..SORTED_SET
    },
    Spec {
        text: "zrevrange",
        arity: -4,
        flags: &["readonly"],
        categories: &["@read", "@sortedset", "@slow"],
        usage: "key start stop [WITHSCORES]",
        summary: "Returns members in a rank range, highest score first.",
        differences: "The whole set is read.",
        ..SORTED_SET
    },
    Spec {
        text: "zrevrangebyscore",
        arity: -4,
        flags: &["readonly"],
        categories: &["@read", "@sortedset", "@slow"],
        usage: "key max min [WITHSCORES] [LIMIT offset count]",
        summary: "Returns members in a score range, highest score first.",
        since: "2.2.0",
        differences: "The whole set is read.",
        ..SORTED_SET
    },
    Spec {
        text: "zcount",
        arity: 4,
        flags: &["readonly", "fast"],
        categories: &["@read", "@sortedset", "@fast"],
        usage: "key min max",
        summary: "Counts the members in a score range.",
        since: "2.0.0",
        differences: "The whole set is read.",
        ..SORTED_SET
    },
    Spec {
        text: "zrank",
        arity: 3,
        flags: &["readonly", "fast"],
        categories: &["@read", "@sortedset", "@fast"],
        usage: "key member",
        summary: "Returns a member's rank, in ascending score order.",
        since: "2.0.0",
        differences: "The whole set is read.",
        ..SORTED_SET
    },
    Spec {
        text: "zrevrank",
        arity: 3,
        flags: &["readonly", "fast"],
        categories: &["@read", "@sortedset", "@fast"],
        usage: "key member",
        summary: "Returns a member's rank, in descending score order.",
        since: "2.0.0",
        differences: "The whole set is read.",
        ..SORTED_SET
    },
    Spec {
        text: "zmscore",
        arity: -3,
        flags: &["readonly", "fast"],
        categories: &["@read", "@sortedset", "@fast"],
        usage: "key member [member ...]",
        summary: "Returns the scores of members.",
        since: "6.2.0",
        ..SORTED_SET
    },
    Spec {
        text: "zrangebylex",
        arity: -4,
        flags: &["readonly"],
        categories: &["@read", "@sortedset", "@slow"],
        usage: "key min max [LIMIT offset count]",
        summary: "Returns members in a lexicographic range, if all scores are equal.",
        since: "2.8.9",
        differences: "The whole set is read.",
        ..SORTED_SET
    },
    Spec {
        text: "zrevrangebylex",
        arity: -4,
        flags: &["readonly"],
        categories: &["@read", "@sortedset", "@slow"],
        usage: "key max min [LIMIT offset count]",
        summary: "Returns members in a lexicographic range, in reverse order.",
        since: "2.8.9",
        differences: "The whole set is read.",
        ..SORTED_SET
    },
    Spec {
        text: "zlexcount",
        arity: 4,
        flags: &["readonly", "fast"],
        categories: &["@read", "@sortedset", "@fast"],
        usage: "key min max",
        summary: "Counts the members in a lexicographic range.",
        since: "2.8.9",
        differences: "The whole set is read.",
        ..SORTED_SET
    },
    Spec {
        text: "zrandmember",
        arity: -2,
        flags: &["readonly"],
        categories: &["@read", "@sortedset", "@slow"],
        tips: &["nondeterministic_output"],
        usage: "key [count [WITHSCORES]]",
        summary: "Returns random members of a sorted set.",
        since: "6.2.0",
        differences: "The whole set is read.",
        on_strong: "A negative count returns at most 1,048,576 elements.",
        ..SORTED_SET
    },
    Spec {
        text: "zscan",
        arity: -3,
        flags: &["readonly"],
        categories: &["@read", "@sortedset", "@slow"],
        tips: &["nondeterministic_output"],
        usage: "key cursor [MATCH pattern] [COUNT count]",
        summary: "Iterates over the members of a sorted set.",
        since: "2.8.0",
        differences: "COUNT is at most 4096. Any node can continue a cursor.",
        ..SORTED_SET
    },
];
