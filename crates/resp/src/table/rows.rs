//! The command table: one row for each command and subcommand.
//!
//! ```text
//! name arity [flags] [ACL categories] keys(layout, [first key's flags], [others']) handlers
//!     docs(since, arguments, summary).options();
//! ```
//!
//! Flags, categories and key flags are those of Redis 7. `write`, `denyoom`, `blocking` and
//! `no_auth` determine how rkv executes the command. LMOVE and its variants lack `denyoom`, so that
//! workers can drain a reliable queue when the store is full. The options are the methods in
//! `row.rs`.
//!
//! A row names its handlers, in this order:
//!
//! | column | runs | defined in |
//! |---|---|---|
//! | `quorum` | on a quorum keyspace | `redis/src/commands/` |
//! | `node` | asynchronously, whichever keyspace is selected | `redis/src/commands/` |
//! | `session` | immediately, whichever keyspace is selected | `redis/src/commands/` |
//! | `transaction` | in the dispatcher | `redis/src/connection/transactions.rs` |
//! | `rejected` | nowhere; the error text on keyspaces that have no handler | `rejections.rs` |
//! | `raft` | on the keys of a Raft keyspace | `types/src/commands/` |
//! | `raft_group` | on a Raft group as a whole | `groups/src/request/keyspace_commands.rs` |
//!
//! A row has exactly one of the first five, and may add one of the last two. A command that only
//! contains the subcommands that follow it needs no handler.

/// Expands to one column of the command table, as `&[(command name, handler)]`.
///
/// Only that column is compiled, and its paths are resolved in the calling module. This lets the
/// table name functions of the crates that depend on it.
#[macro_export]
macro_rules! command_table { ($column:ident) => { $crate::select_command_column! { $column

"string" {
    "get" 2 [readonly fast] [read string fast] keys(First(1), [RO access]) quorum(strings::get) raft(strings::get)
        docs("1.0.0", "key", "Returns the value of a key.");
    "set" -3 [write denyoom] [write string slow] keys(First(1), [RW access update variable_flags]) quorum(strings::set) raft(strings::set)
        docs("1.0.0", "key value [NX|XX|IFEQ value|IFNE value|IFDEQ digest|IFDNE digest] [GET] [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|KEEPTTL]", "Sets the value of a key, with an optional expiry time.")
        .key_notes("RW and ACCESS due to the optional `GET` argument")
        .differs("Conditions and GET are rejected because they require consensus.");
    "mget" -2 [readonly fast] [read string fast] keys(All, [RO access]) quorum(strings::mget) raft(strings::mget)
        docs("1.0.0", "key [key ...]", "Returns the values of several keys.")
        .tips(&["request_policy:multi_shard"])
        .differs("Not atomic across keys, which may be on any nodes. If a read fails, the reply is an error with the number of failures.");
    "mset" -3 [write denyoom] [write string slow] keys(Pairs, [OW update]) quorum(strings::mset) raft(strings::mset)
        docs("1.0.1", "key value [key value ...]", "Sets the values of several keys.")
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .differs("Not atomic across keys, which may be on any nodes. If a write fails, the reply is an error with the number of failures.");
    "setex" 4 [write denyoom] [write string slow] keys(First(1), [OW update]) quorum(strings::setex) raft(strings::setex)
        docs("2.0.0", "key seconds value", "Sets the value of a key with a TTL in seconds.");
    "psetex" 4 [write denyoom] [write string slow] keys(First(1), [OW update]) quorum(strings::psetex) raft(strings::psetex)
        docs("2.6.0", "key milliseconds value", "Sets the value of a key with a TTL in milliseconds.");
    "getex" -2 [write fast] [write string fast] keys(First(1), [RW access update]) quorum(strings::getex) raft(expiry::getex)
        docs("6.2.0", "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST]", "Returns the value of a key and updates its expiry time.")
        .key_notes("RW and UPDATE because it changes the TTL")
        .differs("The read and the expiry update are separate steps. A concurrent SET is not affected.");
    "getrange" 4 [readonly] [read string slow] keys(First(1), [RO access]) quorum(strings::getrange) raft(strings::getrange)
        docs("2.4.0", "key start end", "Returns a substring of a key's value.");
    "substr" 4 [readonly] [read string slow] keys(First(1), [RO access]) quorum(strings::getrange) raft(strings::getrange)
        docs("1.0.0", "key start end", "Returns a substring of a key's value.");
    "strlen" 2 [readonly fast] [read string fast] keys(First(1), [RO]) quorum(strings::strlen) raft(strings::strlen)
        docs("2.2.0", "key", "Returns the length of a key's value.");
    "incr" 2 [write denyoom fast] [write string fast] keys(First(1), [RW access update]) quorum(counters::incr) raft(counters::incr)
        docs("1.0.0", "key", "Increments an integer by 1.").event("incrby")
        .differs("Requires `counters=true` on the keyspace. Concurrent callers may receive the same number.");
    "decr" 2 [write denyoom fast] [write string fast] keys(First(1), [RW access update]) quorum(counters::decr) raft(counters::decr)
        docs("1.0.0", "key", "Decrements an integer by 1.").event("incrby")
        .differs("Requires `counters=true` on the keyspace. Concurrent callers may receive the same number.");
    "incrby" 3 [write denyoom fast] [write string fast] keys(First(1), [RW access update]) quorum(counters::incrby) raft(counters::incrby)
        docs("1.0.0", "key increment", "Increments an integer by the given amount.").event("incrby")
        .differs("Requires `counters=true` on the keyspace. Concurrent callers may receive the same number.");
    "decrby" 3 [write denyoom fast] [write string fast] keys(First(1), [RW access update]) quorum(counters::decrby) raft(counters::decrby)
        docs("1.0.0", "key decrement", "Decrements an integer by the given amount.").event("incrby")
        .differs("Requires `counters=true` on the keyspace. Concurrent callers may receive the same number.");
    "setnx" 3 [write denyoom fast] [write string fast] keys(First(1), [OW insert]) rejected(CONSENSUS) raft(strings::setnx)
        docs("1.0.0", "key value", "Sets a key if it does not exist.");
    "msetnx" -3 [write denyoom] [write string slow] keys(Pairs, [OW insert]) rejected(CONSENSUS) raft(strings::msetnx)
        docs("1.0.1", "key value [key value ...]", "Sets keys if none of them exists.");
    "msetex" -4 [write denyoom] [write string slow] keys(CountedPairs, [OW update]) rejected(ACROSS_NODES) raft(strings::msetex)
        docs("8.4.0", "numkeys key value [key value ...] [NX|XX] [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|KEEPTTL]", "Sets several keys with the same expiry time, if the condition holds for all of them.");
    "delex" -2 [write fast] [write string fast] keys(First(1), [RW access delete]) rejected(CONSENSUS) raft(comparisons::delex)
        docs("8.4.0", "key [IFEQ value|IFNE value|IFDEQ digest|IFDNE digest]", "Deletes a key if its value satisfies a condition.");
    "delifeq" 3 [write fast] [write string fast] keys(First(1), [RW access delete]) rejected(CONSENSUS) raft(comparisons::delifeq)
        docs("9.0.0", "key value", "Deletes a key if it has the given value. From Valkey.");
    "digest" 2 [readonly fast] [read string fast] keys(First(1), [RO access]) rejected(CONDITIONAL_WRITES) raft(comparisons::digest)
        docs("8.4.0", "key", "Returns the XXH3 hash of a key's value, for IFDEQ and IFDNE.");
    "getset" 3 [write denyoom fast] [write string fast] keys(First(1), [RW access update]) rejected(READ_MODIFY_WRITE) raft(strings::getset)
        docs("1.0.0", "key value", "Sets a key and returns its previous value.");
    "getdel" 2 [write fast] [write string fast] keys(First(1), [RW access delete]) rejected(READ_MODIFY_WRITE) raft(strings::getdel)
        docs("6.2.0", "key", "Returns the value of a key, and deletes it.");
    "incrbyfloat" 3 [write denyoom fast] [write string fast] keys(First(1), [RW access update]) rejected(LOSES_COUNTS) raft(counters::incrbyfloat)
        docs("2.6.0", "key increment", "Increments a floating-point number.").event("incrbyfloat");
    "append" 3 [write denyoom fast] [write string fast] keys(First(1), [RW insert]) rejected(PARTIAL_WRITE) raft(strings::append)
        docs("2.0.0", "key value", "Appends to a value.").event("append");
    "setrange" 4 [write denyoom] [write string slow] keys(First(1), [RW update]) rejected(PARTIAL_WRITE) raft(strings::setrange)
        docs("2.2.0", "key offset value", "Overwrites part of a value.").event("setrange");
    "lcs" -3 [readonly] [read string slow] keys(First(2), [RO access]) rejected(MULTI_KEY_READ) raft(lcs::lcs)
        docs("7.0.0", "key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]", "Returns the longest common subsequence of two values.")
        .differs_on_raft("Takes time in proportion to the product of the lengths. Fails after `limits.request_ms`.");
}

"bitmap" {
    "getbit" 3 [readonly fast] [read bitmap fast] keys(First(1), [RO access]) quorum(strings::getbit) raft(bits::getbit)
        docs("2.2.0", "key offset", "Returns a bit of a key's value.");
    "setbit" 4 [write denyoom] [write bitmap slow] keys(First(1), [RW access update]) rejected(PARTIAL_WRITE) raft(bits::setbit)
        docs("2.2.0", "key offset value", "Sets a bit and returns its previous value.").event("setbit");
    "bitfield" -2 [write denyoom] [write bitmap slow] keys(First(1), [RW access update]) rejected(PARTIAL_WRITE) raft(bits::bitfield_command)
        docs("3.2.0", "key [GET encoding offset|[OVERFLOW WRAP|SAT|FAIL] SET encoding offset value|INCRBY encoding offset increment ...]", "Reads and writes integers of arbitrary width within a value.").event("setbit");
    "bitop" -4 [write denyoom] [write bitmap slow] keys(FromSecond, [OW update], [RO access]) rejected(PARTIAL_WRITE) raft(bits::bitop)
        docs("2.6.0", "operation destkey key [key ...]", "Stores the result of a bitwise operation on values.");
    "bitcount" -2 [readonly] [read bitmap slow] keys(First(1), [RO access]) rejected(BIT_READS) raft(bits::bitcount)
        docs("2.6.0", "key [start end [BYTE|BIT]]", "Counts the set bits in a value.");
    "bitpos" -3 [readonly] [read bitmap slow] keys(First(1), [RO access]) rejected(BIT_READS) raft(bits::bitpos)
        docs("2.8.7", "key bit [start [end [BYTE|BIT]]]", "Finds the first set or clear bit in a value.");
    "bitfield_ro" -2 [readonly fast] [read bitmap fast] keys(First(1), [RO access]) rejected(BIT_READS) raft(bits::bitfield_ro)
        docs("6.0.0", "key [GET encoding offset ...]", "Reads integers of arbitrary width within a value.");
}

"generic" {
    "del" -2 [write] [keyspace write slow] keys(All, [RM delete]) quorum(keys::del) raft(keys::del)
        docs("1.0.0", "key [key ...]", "Deletes keys.")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .differs("Not atomic across keys, which may be on any nodes. A key counts as deleted if its read failed but its tombstone was acknowledged.");
    "exists" -2 [readonly fast] [keyspace read fast] keys(All, [RO]) quorum(keys::exists) raft(keys::exists)
        docs("1.0.0", "key [key ...]", "Counts which of the keys exist.")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .differs("Not atomic across keys, which may be on any nodes.");
    "type" 2 [readonly fast] [keyspace read fast] keys(First(1), [RO]) quorum(keys::type_of) raft(keys::kind)
        docs("1.0.0", "key", "Returns the type of a key's value.")
        .differs("`string`, `hash`, `set`, `zset` or `none`.");
    "unlink" -2 [write fast] [keyspace write fast] keys(All, [RM delete]) quorum(keys::del) raft(keys::del)
        docs("4.0.0", "key [key ...]", "Deletes keys, like DEL.")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .differs("As DEL.");
    "touch" -2 [readonly fast] [keyspace read fast] keys(All, [RO]) quorum(keys::exists) raft(keys::exists)
        docs("3.2.1", "key [key ...]", "Counts which of the keys exist, and records an access to them.")
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .differs("Only counts the keys, which have no access time.");
    "randomkey" 1 [readonly] [keyspace read slow] quorum(keys::randomkey) raft(walk::random)
        docs("1.0.0", "", "Returns a random key.")
        .tips(&["nondeterministic_output"])
        .differs("Covers the whole cluster on any node.");
    "scan" -2 [readonly] [keyspace read slow] quorum(keys::scan) raft(walk::scan)
        docs("2.8.0", "cursor [MATCH pattern] [COUNT count] [TYPE type]", "Returns a page of keys and the next cursor.")
        .tips(&["nondeterministic_output"])
        .differs("Covers the whole cluster, and any node can continue a cursor. COUNT is at most 5000. A call returns after 100 ms, possibly with no keys.")
        .differs_on_raft("COUNT is at most 5000. Any node can continue a cursor.");
    "keys" 2 [readonly] [keyspace read slow dangerous] quorum(keys::keys) raft(walk::keys)
        docs("1.0.0", "pattern", "Returns all keys that match.")
        .tips(&["nondeterministic_output_order"])
        .differs("Covers the whole cluster on any node. Fails if the keys exceed `limits.value_bytes`.")
        .differs_on_raft("Fails if the keys exceed `limits.request_bytes`.");
    "expire" -3 [write fast] [keyspace write fast] keys(First(1), [RW update]) quorum(expiry::expire_command) raft(expiry::expire_command)
        docs("1.0.0", "key seconds [NX|XX|GT|LT]", "Sets a key's TTL in seconds.")
        .differs("NX, XX, GT and LT are rejected because they require consensus. A concurrent SET is not affected.");
    "pexpire" -3 [write fast] [keyspace write fast] keys(First(1), [RW update]) quorum(expiry::pexpire) raft(expiry::pexpire)
        docs("2.6.0", "key milliseconds [NX|XX|GT|LT]", "Sets a key's TTL in milliseconds.")
        .differs("NX, XX, GT and LT are rejected because they require consensus. A concurrent SET is not affected.");
    "expireat" -3 [write fast] [keyspace write fast] keys(First(1), [RW update]) quorum(expiry::expireat) raft(expiry::expireat)
        docs("1.2.0", "key unix-time-seconds [NX|XX|GT|LT]", "Sets a key's expiry time as a Unix time in seconds.")
        .differs("NX, XX, GT and LT are rejected because they require consensus. A concurrent SET is not affected.");
    "pexpireat" -3 [write fast] [keyspace write fast] keys(First(1), [RW update]) quorum(expiry::pexpireat) raft(expiry::pexpireat)
        docs("2.6.0", "key unix-time-milliseconds [NX|XX|GT|LT]", "Sets a key's expiry time as a Unix time in milliseconds.")
        .differs("NX, XX, GT and LT are rejected because they require consensus. A concurrent SET is not affected.");
    "ttl" 2 [readonly fast] [keyspace read fast] keys(First(1), [RO access]) quorum(expiry::ttl) raft(expiry::ttl)
        docs("1.0.0", "key", "Returns a key's TTL in seconds.")
        .tips(&["nondeterministic_output"]);
    "pttl" 2 [readonly fast] [keyspace read fast] keys(First(1), [RO access]) quorum(expiry::pttl) raft(expiry::pttl)
        docs("2.6.0", "key", "Returns a key's TTL in milliseconds.")
        .tips(&["nondeterministic_output"]);
    "expiretime" 2 [readonly fast] [keyspace read fast] keys(First(1), [RO access]) quorum(expiry::expiretime) raft(expiry::expiretime)
        docs("7.0.0", "key", "Returns a key's expiry time as a Unix time in seconds.");
    "pexpiretime" 2 [readonly fast] [keyspace read fast] keys(First(1), [RO access]) quorum(expiry::pexpiretime) raft(expiry::pexpiretime)
        docs("7.0.0", "key", "Returns a key's expiry time as a Unix time in milliseconds.");
    "persist" 2 [write fast] [keyspace write fast] keys(First(1), [RW update]) quorum(expiry::persist) raft(expiry::persist)
        docs("2.2.0", "key", "Removes a key's TTL.").event("persist");
    "wait" 3 [noscript] [slow connection] quorum(wait::wait)
        docs("3.0.0", "numreplicas timeout", "Returns how many additional nodes have this connection's writes.")
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .differs("Replies as soon as the earlier writes have, with [the other nodes of their quorum](DIFFERENCES.md#wait-on-a-quorum-keyspace): 1 by default. It does not wait for more.")
        .differs_on_raft("In standalone mode, [counts the replicas](SENTINEL.md#replicas). Otherwise replies immediately with the number of other members in a majority, which already has every acknowledged write.");
    "waitaof" 4 [noscript] [slow connection] quorum(wait::wait_aof)
        docs("7.2.0", "numlocal numreplicas timeout", "Returns how many nodes have this connection's writes on disk.")
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .differs("Rejected: `storage.durability` decides when a quorum keyspace syncs.")
        .differs_on_raft("In standalone mode, [counts the replicas](SENTINEL.md#replicas). Otherwise replies as soon as the earlier writes have, with the majority that has synced them.");
    "object" -2 [] [slow]
        docs("2.2.3", "", "A container for object introspection commands.");
    "object|encoding" 3 [readonly] [keyspace read slow] keys(Second, [RO]) quorum(diagnostics::encoding) raft(objects::object_encoding)
        docs("2.2.3", "key", "Returns the encoding that Redis would use for the value.")
        .tips(&["nondeterministic_output"])
        .differs("Derived from the current value, not from how rkv stores it.");
    "object|refcount" 3 [readonly] [keyspace read slow] keys(Second, [RO]) quorum(diagnostics::object_refcount) raft(objects::object_refcount)
        docs("2.2.3", "key", "Returns the value's reference count.")
        .tips(&["nondeterministic_output"])
        .differs("Always 1, even for small integers.");
    "object|idletime" 3 [readonly] [keyspace read slow] keys(Second, [RO]) quorum(diagnostics::object_idletime) raft(objects::object_idletime)
        docs("2.2.3", "key", "Returns the key's idle time in seconds.")
        .tips(&["nondeterministic_output"])
        .differs("Measured from the last write, or from the creation of a collection. Reads are not tracked.")
        .differs_on_raft("Measured from the last leader change at most. Without `maxmemory` or a policy, only about 20,000 recently used keys per shard are tracked, and others report a lower bound.");
    "object|freq" 3 [readonly] [keyspace read slow] keys(Second, [RO]) quorum(diagnostics::object_freq) raft(objects::object_freq)
        docs("4.0.0", "key", "Returns the key's logarithmic access counter, under an LFU `maxmemory-policy`.")
        .tips(&["nondeterministic_output"])
        .differs("Fails for an existing key: access frequency is not tracked.")
        .differs_on_raft("The counters start over after a leader change.");
    "object|help" 2 [loading stale] [keyspace slow] quorum(diagnostics::object_help) raft(objects::object_help)
        docs("6.2.0", "", "Prints this help.")
        .differs("Lists only the supported subcommands.");
    "rename" 3 [write] [keyspace write slow] keys(First(2), [RW access delete], [OW update]) rejected(ACROSS_NODES) raft(keys::rename)
        docs("1.0.0", "key newkey", "Renames a key.");
    "renamenx" 3 [write fast] [keyspace write fast] keys(First(2), [RW access delete], [OW insert]) rejected(ACROSS_NODES) raft(keys::renamenx)
        docs("1.0.0", "key newkey", "Renames a key if the new name does not exist.");
    "copy" -3 [write denyoom] [keyspace write slow] keys(First(2), [RO access], [OW update]) rejected(ACROSS_NODES) raft(keys::copy)
        docs("6.2.0", "source destination [DB destination-db] [REPLACE]", "Copies a key.")
        .differs_on_raft("DB is rejected: a key can only be copied within its keyspace.");
    "move" 3 [write fast] [keyspace write fast] keys(First(1), [RW access update]) rejected(ACROSS_KEYSPACES)
        docs("1.0.0", "key db", "");
    "dump" 2 [readonly] [keyspace read slow] keys(First(1), [RO access]) rejected(SERIALIZATION) raft(dump::dump)
        docs("2.6.0", "key", "Returns the value of a key in Redis's serialization format.")
        .differs_on_raft("The payload is uncompressed. Redis from 7.0 on and Valkey restore it. A hash with field TTLs is in the format of Redis 7.4, which Valkey rejects.");
    "restore" -4 [write denyoom] [keyspace write slow dangerous] keys(First(1), [OW update]) rejected(SERIALIZATION) raft(dump::restore)
        docs("2.6.0", "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]", "Creates a key from a DUMP payload.")
        .differs_on_raft("Accepts payloads of Redis and Valkey up to `limits.value_bytes`, except module types and arrays. IDLETIME and FREQ last until the leader changes.");
    "migrate" -6 [write] [keyspace write slow dangerous] keys(Third, [RW access delete]) rejected(MIGRATE)
        docs("2.6.0", "host port key| destination-db timeout [COPY] [REPLACE] [[AUTH password]|[AUTH2 username password]] [KEYS key [key ...]]", "");
    "sort" -2 [write denyoom] [write set sortedset list slow dangerous] keys(Sorted, [RO access], [OW update]) rejected(MULTI_KEY_READ) raft(sort::sort)
        docs("1.0.0", "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC|DESC] [ALPHA] [STORE destination]", "Sorts the elements of a list, set or sorted set, and returns or stores them.");
    "sort_ro" -2 [readonly] [read set sortedset list slow dangerous] keys(Sorted, [RO access]) rejected(MULTI_KEY_READ) raft(sort::sort_ro)
        docs("7.0.0", "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC|DESC] [ALPHA]", "Read-only form of SORT.");
}

"hash" {
    "hset" -4 [write denyoom fast] [write hash fast] keys(First(1), [RW update]) quorum(collections::run) raft(hashes::hset)
        docs("2.0.0", "key field value [field value ...]", "Sets fields of a hash.").event("hset")
        .differs("Not atomic across fields.");
    "hget" 3 [readonly fast] [read hash fast] keys(First(1), [RO access]) quorum(collections::run) raft(hashes::hget)
        docs("2.0.0", "key field", "Returns a field of a hash.");
    "hgetall" 2 [readonly] [read hash slow] keys(First(1), [RO access]) quorum(collections::run) raft(hashes::hgetall)
        docs("2.0.0", "key", "Returns all fields of a hash with their values.")
        .tips(&["nondeterministic_output_order"]);
    "hdel" -3 [write fast] [write hash fast] keys(First(1), [RW delete]) quorum(collections::run) raft(hashes::hdel)
        docs("2.0.0", "key field [field ...]", "Deletes fields of a hash.").event("hdel")
        .differs("Not atomic across fields.");
    "hmget" -3 [readonly fast] [read hash fast] keys(First(1), [RO access]) quorum(collections::run) raft(hashes::hmget)
        docs("2.0.0", "key field [field ...]", "Returns fields of a hash.");
    "hmset" -4 [write denyoom fast] [write hash fast] keys(First(1), [RW update]) quorum(collections::run) raft(hashes::hmset)
        docs("2.0.0", "key field value [field value ...]", "Sets fields of a hash.").event("hset")
        .differs("As HSET.");
    "hexists" 3 [readonly fast] [read hash fast] keys(First(1), [RO]) quorum(collections::run) raft(hashes::hexists)
        docs("2.0.0", "key field", "Returns whether a field exists in a hash.");
    "hkeys" 2 [readonly] [read hash slow] keys(First(1), [RO access]) quorum(collections::run) raft(hashes::hkeys)
        docs("2.0.0", "key", "Returns all fields of a hash.")
        .tips(&["nondeterministic_output_order"]);
    "hvals" 2 [readonly] [read hash slow] keys(First(1), [RO access]) quorum(collections::run) raft(hashes::hvals)
        docs("2.0.0", "key", "Returns all values of a hash.")
        .tips(&["nondeterministic_output_order"]);
    "hlen" 2 [readonly fast] [read hash fast] keys(First(1), [RO]) quorum(collections::run) raft(hashes::hlen)
        docs("2.0.0", "key", "Counts the fields of a hash.");
    "hstrlen" 3 [readonly fast] [read hash fast] keys(First(1), [RO]) quorum(collections::run) raft(hashes::hstrlen)
        docs("3.2.0", "key field", "Returns the length of a field's value.");
    "hrandfield" -2 [readonly] [read hash slow] keys(First(1), [RO access]) quorum(collections::run) raft(hashes::hrandfield)
        docs("6.2.0", "key [count [WITHVALUES]]", "Returns random fields of a hash.")
        .tips(&["nondeterministic_output"])
        .differs("The whole hash is read. A negative count returns at most 1,048,576 elements.")
        .differs_on_raft("A negative count returns at most 1,048,576 elements.");
    "hscan" -3 [readonly] [read hash slow] keys(First(1), [RO access]) quorum(collections::scan) raft(hashes::hscan)
        docs("2.8.0", "key cursor [MATCH pattern] [COUNT count] [NOVALUES]", "Iterates over the fields of a hash.")
        .tips(&["nondeterministic_output"])
        .differs("A reply ends at about 4 MiB, even if COUNT asks for more. Any node can continue a cursor.");
    "hsetnx" 4 [write denyoom fast] [write hash fast] keys(First(1), [RW insert]) rejected(FIELD_UPDATE) raft(hashes::hsetnx)
        docs("2.0.0", "key field value", "Sets a hash field if it does not exist.").event("hset");
    "hincrby" 4 [write denyoom fast] [write hash fast] keys(First(1), [RW access update]) rejected(FIELD_UPDATE) raft(hashes::hincrby)
        docs("2.0.0", "key field increment", "Increments an integer in a hash.").event("hincrby");
    "hincrbyfloat" 4 [write denyoom fast] [write hash fast] keys(First(1), [RW access update]) rejected(FIELD_UPDATE) raft(hashes::hincrbyfloat)
        docs("2.6.0", "key field increment", "Increments a floating-point number in a hash.").event("hincrbyfloat");
    "hexpire" -6 [write fast] [write hash fast] keys(First(1), [RW update]) rejected(FIELD_TTLS) raft(field_ttls::expire)
        docs("7.4.0", "key seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]", "Sets the TTL of hash fields in seconds.");
    "hpexpire" -6 [write fast] [write hash fast] keys(First(1), [RW update]) rejected(FIELD_TTLS) raft(field_ttls::expire)
        docs("7.4.0", "key milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]", "Sets the TTL of hash fields in milliseconds.");
    "hexpireat" -6 [write fast] [write hash fast] keys(First(1), [RW update]) rejected(FIELD_TTLS) raft(field_ttls::expire)
        docs("7.4.0", "key unix-seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]", "Sets the expiry time of hash fields in Unix seconds.");
    "hpexpireat" -6 [write fast] [write hash fast] keys(First(1), [RW update]) rejected(FIELD_TTLS) raft(field_ttls::expire)
        docs("7.4.0", "key unix-milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]", "Sets the expiry time of hash fields in Unix milliseconds.");
    "httl" -5 [readonly fast] [read hash fast] keys(First(1), [RO access]) rejected(FIELD_TTLS) raft(field_ttls::httl)
        docs("7.4.0", "key FIELDS numfields field [field ...]", "Returns the TTL of hash fields in seconds.")
        .tips(&["nondeterministic_output"]);
    "hpttl" -5 [readonly fast] [read hash fast] keys(First(1), [RO access]) rejected(FIELD_TTLS) raft(field_ttls::hpttl)
        docs("7.4.0", "key FIELDS numfields field [field ...]", "Returns the TTL of hash fields in milliseconds.")
        .tips(&["nondeterministic_output"]);
    "hexpiretime" -5 [readonly fast] [read hash fast] keys(First(1), [RO access]) rejected(FIELD_TTLS) raft(field_ttls::hexpiretime)
        docs("7.4.0", "key FIELDS numfields field [field ...]", "Returns the expiry time of hash fields in Unix seconds.");
    "hpexpiretime" -5 [readonly fast] [read hash fast] keys(First(1), [RO access]) rejected(FIELD_TTLS) raft(field_ttls::hpexpiretime)
        docs("7.4.0", "key FIELDS numfields field [field ...]", "Returns the expiry time of hash fields in Unix milliseconds.");
    "hpersist" -5 [write fast] [write hash fast] keys(First(1), [RW update]) rejected(FIELD_TTLS) raft(field_ttls::hpersist)
        docs("7.4.0", "key FIELDS numfields field [field ...]", "Removes the TTL of hash fields.").event("hpersist");
    "hgetex" -5 [write fast] [write hash fast] keys(First(1), [RW access update]) rejected(FIELD_TTLS) raft(field_ttls::hgetex)
        docs("8.0.0", "key [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|PERSIST] FIELDS numfields field [field ...]", "Returns fields of a hash, and optionally changes their TTL.");
    "hsetex" -6 [write denyoom fast] [write hash fast] keys(First(1), [RW update]) rejected(FIELD_TTLS) raft(field_ttls::hsetex)
        docs("8.0.0", "key [NX|XX] [FNX|FXX] [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds|KEEPTTL] FIELDS numfields field value [field value ...]", "Sets fields of a hash, with an optional TTL. NX and XX are from Valkey.");
    "hgetdel" -5 [write fast] [write hash fast] keys(First(1), [RW access delete]) rejected(FIELD_UPDATE) raft(field_ttls::hgetdel)
        docs("8.0.0", "key FIELDS numfields field [field ...]", "Returns and deletes fields of a hash.").event("hdel");
}

"list" {
    "lpush" -3 [write denyoom fast] [write list fast] keys(First(1), [RW insert]) rejected(LISTS) raft(lists::lpush)
        docs("1.0.0", "key element [element ...]", "Prepends elements to a list.").event("lpush");
    "rpush" -3 [write denyoom fast] [write list fast] keys(First(1), [RW insert]) rejected(LISTS) raft(lists::rpush)
        docs("1.0.0", "key element [element ...]", "Appends elements to a list.").event("rpush");
    "lpushx" -3 [write denyoom fast] [write list fast] keys(First(1), [RW insert]) rejected(LISTS) raft(lists::lpushx)
        docs("2.2.0", "key element [element ...]", "Prepends elements to an existing list.").event("lpush");
    "rpushx" -3 [write denyoom fast] [write list fast] keys(First(1), [RW insert]) rejected(LISTS) raft(lists::rpushx)
        docs("2.2.0", "key element [element ...]", "Appends elements to an existing list.").event("rpush");
    "lpop" -2 [write fast] [write list fast] keys(First(1), [RW access delete]) rejected(LISTS) raft(lists::lpop)
        docs("1.0.0", "key [count]", "Pops elements from the head of a list.").event("lpop");
    "rpop" -2 [write fast] [write list fast] keys(First(1), [RW access delete]) rejected(LISTS) raft(lists::rpop)
        docs("1.0.0", "key [count]", "Pops elements from the tail of a list.").event("rpop");
    "llen" 2 [readonly fast] [read list fast] keys(First(1), [RO]) rejected(LISTS) raft(lists::llen)
        docs("1.0.0", "key", "Counts the elements of a list.");
    "lindex" 3 [readonly] [read list slow] keys(First(1), [RO access]) rejected(LISTS) raft(lists::lindex)
        docs("1.0.0", "key index", "Returns an element by index.");
    "linsert" 5 [write denyoom] [write list slow] keys(First(1), [RW insert]) rejected(LISTS) raft(lists::linsert)
        docs("2.2.0", "key BEFORE|AFTER pivot element", "Inserts an element before or after another.").event("linsert");
    "lrange" 4 [readonly] [read list slow] keys(First(1), [RO access]) rejected(LISTS) raft(lists::lrange)
        docs("1.0.0", "key start stop", "Returns the elements in an index range.");
    "lrem" 4 [write] [write list slow] keys(First(1), [RW delete]) rejected(LISTS) raft(lists::lrem)
        docs("1.0.0", "key count element", "Deletes elements by their value.").event("lrem");
    "lset" 4 [write denyoom] [write list slow] keys(First(1), [RW update]) rejected(LISTS) raft(lists::lset)
        docs("1.0.0", "key index element", "Replaces an element.").event("lset");
    "ltrim" 4 [write] [write list slow] keys(First(1), [RW delete]) rejected(LISTS) raft(lists::ltrim)
        docs("1.0.0", "key start stop", "Trims a list to an index range.").event("ltrim");
    "lpos" -3 [readonly] [read list slow] keys(First(1), [RO access]) rejected(LISTS) raft(lists::lpos)
        docs("6.0.6", "key element [RANK rank] [COUNT num-matches] [MAXLEN len]", "Finds elements by their value.");
    "lmove" 5 [write] [write list slow] keys(First(2), [RW access delete], [RW insert]) rejected(LISTS) raft(lists::lmove)
        docs("6.2.0", "source destination LEFT|RIGHT LEFT|RIGHT", "Pops an element from one list and pushes it to another.");
    "lmpop" -4 [write] [write list slow] keys(Counted(1), [RW access delete]) rejected(LISTS) raft(lists::lmpop)
        docs("7.0.0", "numkeys key [key ...] LEFT|RIGHT [COUNT count]", "Pops elements from the first non-empty list.");
    "rpoplpush" 3 [write] [write list slow] keys(First(2), [RW access delete], [RW insert]) rejected(LISTS) raft(lists::rpoplpush)
        docs("1.2.0", "source destination", "Moves an element from the tail of a list to the head of another.");
    "blpop" -3 [write noscript blocking] [write list slow blocking] keys(ButLast, [RW access delete]) rejected(LISTS) raft(blocking::blpop)
        docs("2.0.0", "key [key ...] timeout", "Blocking form of LPOP.");
    "brpop" -3 [write noscript blocking] [write list slow blocking] keys(ButLast, [RW access delete]) rejected(LISTS) raft(blocking::brpop)
        docs("2.0.0", "key [key ...] timeout", "Blocking form of RPOP.");
    "blmove" 6 [write noscript blocking] [write list slow blocking] keys(First(2), [RW access delete], [RW insert]) rejected(LISTS) raft(blocking::blmove)
        docs("6.2.0", "source destination LEFT|RIGHT LEFT|RIGHT timeout", "Blocking form of LMOVE.");
    "blmpop" -5 [write blocking] [write list slow blocking] keys(Counted(2), [RW access delete]) rejected(LISTS) raft(blocking::blmpop)
        docs("7.0.0", "timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]", "Blocking form of LMPOP.");
    "brpoplpush" 4 [write noscript blocking] [write list slow blocking] keys(First(2), [RW access delete], [RW insert]) rejected(LISTS) raft(blocking::brpoplpush)
        docs("2.2.0", "source destination timeout", "Blocking form of RPOPLPUSH.");
}

"set" {
    "sadd" -3 [write denyoom fast] [write set fast] keys(First(1), [RW insert]) quorum(collections::run) raft(sets::sadd)
        docs("1.0.0", "key member [member ...]", "Adds members to a set.").event("sadd")
        .differs("Not atomic across members.");
    "srem" -3 [write fast] [write set fast] keys(First(1), [RW delete]) quorum(collections::run) raft(sets::srem)
        docs("1.0.0", "key member [member ...]", "Deletes members of a set.").event("srem")
        .differs("Not atomic across members.");
    "sismember" 3 [readonly fast] [read set fast] keys(First(1), [RO]) quorum(collections::run) raft(sets::sismember)
        docs("1.0.0", "key member", "Returns whether a member is in a set.");
    "smembers" 2 [readonly] [read set slow] keys(First(1), [RO access]) quorum(collections::run) raft(sets::smembers)
        docs("1.0.0", "key", "Returns all members of a set.")
        .tips(&["nondeterministic_output_order"]);
    "scard" 2 [readonly fast] [read set fast] keys(First(1), [RO]) quorum(collections::run) raft(sets::scard)
        docs("1.0.0", "key", "Counts the members of a set.");
    "smismember" -3 [readonly fast] [read set fast] keys(First(1), [RO]) quorum(collections::run) raft(sets::smismember)
        docs("6.2.0", "key member [member ...]", "Returns whether each member is in a set.");
    "srandmember" -2 [readonly] [read set slow] keys(First(1), [RO access]) quorum(collections::run) raft(sets::srandmember)
        docs("1.0.0", "key [count]", "Returns random members of a set.")
        .tips(&["nondeterministic_output"])
        .differs("The whole set is read. A negative count returns at most 1,048,576 elements.")
        .differs_on_raft("A negative count returns at most 1,048,576 elements.");
    "sinter" -2 [readonly] [read set slow] keys(All, [RO access]) quorum(collections::run_on_several) raft(sets::sinter)
        docs("1.0.0", "key [key ...]", "Returns the intersection of sets.")
        .tips(&["nondeterministic_output_order"])
        .differs("Not atomic across keys.");
    "sunion" -2 [readonly] [read set slow] keys(All, [RO access]) quorum(collections::run_on_several) raft(sets::sunion)
        docs("1.0.0", "key [key ...]", "Returns the union of sets.")
        .tips(&["nondeterministic_output_order"])
        .differs("Not atomic across keys.");
    "sdiff" -2 [readonly] [read set slow] keys(All, [RO access]) quorum(collections::run_on_several) raft(sets::sdiff)
        docs("1.0.0", "key [key ...]", "Returns the difference between the first set and the others.")
        .tips(&["nondeterministic_output_order"])
        .differs("Not atomic across keys.");
    "sscan" -3 [readonly] [read set slow] keys(First(1), [RO access]) quorum(collections::scan) raft(sets::sscan)
        docs("2.8.0", "key cursor [MATCH pattern] [COUNT count]", "Iterates over the members of a set.")
        .tips(&["nondeterministic_output"])
        .differs("A reply ends at about 4 MiB, even if COUNT asks for more. Any node can continue a cursor.");
    "spop" -2 [write fast] [write set fast] keys(First(1), [RW access delete]) rejected(SET_UPDATE) raft(sets::spop)
        docs("1.0.0", "key [count]", "Pops random members.").event("spop");
    "smove" 4 [write fast] [write set fast] keys(First(2), [RW access delete], [RW insert]) rejected(SET_UPDATE) raft(sets::smove)
        docs("1.0.0", "source destination member", "Moves a member to another set.");
    "sdiffstore" -3 [write denyoom] [write set slow] keys(All, [OW update], [RO access]) rejected(SET_UPDATE) raft(sets::sdiffstore)
        docs("1.0.0", "destination key [key ...]", "Stores the difference between the first set and the others.");
    "sinterstore" -3 [write denyoom] [write set slow] keys(All, [RW update], [RO access]) rejected(SET_UPDATE) raft(sets::sinterstore)
        docs("1.0.0", "destination key [key ...]", "Stores the intersection of sets.");
    "sintercard" -3 [readonly] [read set slow] keys(Counted(1), [RO access]) rejected(SET_UPDATE) raft(sets::sintercard)
        docs("7.0.0", "numkeys key [key ...] [LIMIT limit]", "Returns the size of the intersection of sets.");
    "sunionstore" -3 [write denyoom] [write set slow] keys(All, [OW update], [RO access]) rejected(SET_UPDATE) raft(sets::sunionstore)
        docs("1.0.0", "destination key [key ...]", "Stores the union of sets.");
}

"sorted-set" {
    "zadd" -4 [write denyoom fast] [write sortedset fast] keys(First(1), [RW update]) quorum(collections::zadd) raft(sorted_sets::zadd_command)
        docs("1.2.0", "key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]", "Adds members to a sorted set, or changes their scores.").event("zadd")
        .differs("Options are rejected because they require consensus. Not atomic across members.");
    "zrem" -3 [write fast] [write sortedset fast] keys(First(1), [RW delete]) quorum(collections::run) raft(sorted_sets::zrem)
        docs("1.2.0", "key member [member ...]", "Deletes members of a sorted set.").event("zrem")
        .differs("Not atomic across members.");
    "zscore" 3 [readonly fast] [read sortedset fast] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_sets::zscore)
        docs("1.2.0", "key member", "Returns a member's score.");
    "zrange" -4 [readonly] [read sortedset slow] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_ranges::zrange_command)
        docs("1.2.0", "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]", "Returns members in a rank, score or lexicographic range.")
        .differs("The whole set is read.");
    "zcard" 2 [readonly fast] [read sortedset fast] keys(First(1), [RO]) quorum(collections::run) raft(sorted_sets::zcard)
        docs("1.2.0", "key", "Counts the members of a sorted set.");
    "zrangebyscore" -4 [readonly] [read sortedset slow] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_ranges::zrangebyscore)
        docs("1.0.5", "key min max [WITHSCORES] [LIMIT offset count]", "Returns members in a score range.")
        .differs("The whole set is read.");
    "zrevrange" -4 [readonly] [read sortedset slow] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_ranges::zrevrange)
        docs("1.2.0", "key start stop [WITHSCORES]", "Returns members in a rank range, highest score first.")
        .differs("The whole set is read.");
    "zrevrangebyscore" -4 [readonly] [read sortedset slow] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_ranges::zrevrangebyscore)
        docs("2.2.0", "key max min [WITHSCORES] [LIMIT offset count]", "Returns members in a score range, highest score first.")
        .differs("The whole set is read.");
    "zcount" 4 [readonly fast] [read sortedset fast] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_ranges::zcount_command)
        docs("2.0.0", "key min max", "Counts the members in a score range.")
        .differs("The whole set is read.");
    "zrank" -3 [readonly fast] [read sortedset fast] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_ranges::zrank_command)
        docs("2.0.0", "key member [WITHSCORE]", "Returns a member's rank, in ascending score order.")
        .differs("The whole set is read.");
    "zrevrank" -3 [readonly fast] [read sortedset fast] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_ranges::zrevrank)
        docs("2.0.0", "key member [WITHSCORE]", "Returns a member's rank, in descending score order.")
        .differs("The whole set is read.");
    "zmscore" -3 [readonly fast] [read sortedset fast] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_sets::zmscore)
        docs("6.2.0", "key member [member ...]", "Returns the scores of members.");
    "zrangebylex" -4 [readonly] [read sortedset slow] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_ranges::zrangebylex)
        docs("2.8.9", "key min max [LIMIT offset count]", "Returns members in a lexicographic range, if all scores are equal.")
        .differs("The whole set is read.");
    "zrevrangebylex" -4 [readonly] [read sortedset slow] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_ranges::zrevrangebylex)
        docs("2.8.9", "key max min [LIMIT offset count]", "Returns members in a lexicographic range, in reverse order.")
        .differs("The whole set is read.");
    "zlexcount" 4 [readonly fast] [read sortedset fast] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_ranges::zlexcount)
        docs("2.8.9", "key min max", "Counts the members in a lexicographic range.")
        .differs("The whole set is read.");
    "zrandmember" -2 [readonly] [read sortedset slow] keys(First(1), [RO access]) quorum(collections::run) raft(sorted_sets::zrandmember)
        docs("6.2.0", "key [count [WITHSCORES]]", "Returns random members of a sorted set.")
        .tips(&["nondeterministic_output"])
        .differs("The whole set is read.")
        .differs_on_raft("A negative count returns at most 1,048,576 elements.");
    "zscan" -3 [readonly] [read sortedset slow] keys(First(1), [RO access]) quorum(collections::scan) raft(sorted_sets::zscan)
        docs("2.8.0", "key cursor [MATCH pattern] [COUNT count] [NOSCORES]", "Iterates over the members of a sorted set.")
        .tips(&["nondeterministic_output"])
        .differs("A reply ends at about 4 MiB, even if COUNT asks for more. Any node can continue a cursor.");
    "zincrby" 4 [write denyoom fast] [write sortedset fast] keys(First(1), [RW access update]) rejected(SORTED_SET_UPDATE) raft(sorted_sets::zincrby)
        docs("1.2.0", "key increment member", "Increments a member's score.").event("zincr");
    "zrangestore" -5 [write denyoom] [write sortedset slow] keys(First(2), [OW update], [RO access]) rejected(SORTED_SET_UPDATE) raft(sorted_ranges::zrangestore)
        docs("6.2.0", "dst src min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]", "Stores the members in a rank, score or lexicographic range.");
    "zremrangebyrank" 4 [write] [write sortedset slow] keys(First(1), [RW delete]) rejected(SORTED_SET_UPDATE) raft(sorted_ranges::zremrangebyrank)
        docs("2.0.0", "key start stop", "Deletes the members in a rank range.").event("zremrangebyrank");
    "zremrangebyscore" 4 [write] [write sortedset slow] keys(First(1), [RW delete]) rejected(SORTED_SET_UPDATE) raft(sorted_ranges::zremrangebyscore)
        docs("1.2.0", "key min max", "Deletes the members in a score range.").event("zremrangebyscore");
    "zremrangebylex" 4 [write] [write sortedset slow] keys(First(1), [RW delete]) rejected(SORTED_SET_UPDATE) raft(sorted_ranges::zremrangebylex)
        docs("2.8.9", "key min max", "Deletes the members in a lexicographic range.").event("zremrangebylex");
    "zpopmin" -2 [write fast] [write sortedset fast] keys(First(1), [RW access delete]) rejected(SORTED_SET_UPDATE) raft(sorted_sets::zpopmin)
        docs("5.0.0", "key [count]", "Pops the members with the lowest scores.").event("zpopmin");
    "zpopmax" -2 [write fast] [write sortedset fast] keys(First(1), [RW access delete]) rejected(SORTED_SET_UPDATE) raft(sorted_sets::zpopmax)
        docs("5.0.0", "key [count]", "Pops the members with the highest scores.").event("zpopmax");
    "bzpopmin" -3 [write noscript blocking fast] [write sortedset fast blocking] keys(ButLast, [RW access delete]) rejected(SORTED_SET_UPDATE) raft(blocking::bzpopmin)
        docs("5.0.0", "key [key ...] timeout", "Blocking form of ZPOPMIN.");
    "bzpopmax" -3 [write noscript blocking fast] [write sortedset fast blocking] keys(ButLast, [RW access delete]) rejected(SORTED_SET_UPDATE) raft(blocking::bzpopmax)
        docs("5.0.0", "key [key ...] timeout", "Blocking form of ZPOPMAX.");
    "zmpop" -4 [write] [write sortedset slow] keys(Counted(1), [RW access delete]) rejected(SORTED_SET_UPDATE) raft(sorted_sets::zmpop)
        docs("7.0.0", "numkeys key [key ...] MIN|MAX [COUNT count]", "Pops members from the first non-empty sorted set.");
    "bzmpop" -5 [write blocking] [write sortedset slow blocking] keys(Counted(2), [RW access delete]) rejected(SORTED_SET_UPDATE) raft(blocking::bzmpop)
        docs("7.0.0", "timeout numkeys key [key ...] MIN|MAX [COUNT count]", "Blocking form of ZMPOP.");
    "zdiff" -3 [readonly] [read sortedset slow] keys(Counted(1), [RO access]) rejected(SORTED_SET_UPDATE) raft(sorted_combined::zdiff)
        docs("6.2.0", "numkeys key [key ...] [WITHSCORES]", "Returns the difference between the first sorted set and the others.");
    "zdiffstore" -4 [write denyoom] [write sortedset slow] keys(FirstAndCounted, [OW update], [RO access]) rejected(SORTED_SET_UPDATE) raft(sorted_combined::zdiffstore)
        docs("6.2.0", "destination numkeys key [key ...]", "Stores the difference between the first sorted set and the others.");
    "zinter" -3 [readonly] [read sortedset slow] keys(Counted(1), [RO access]) rejected(SORTED_SET_UPDATE) raft(sorted_combined::zinter)
        docs("6.2.0", "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", "Returns the intersection of sorted sets.");
    "zinterstore" -4 [write denyoom] [write sortedset slow] keys(FirstAndCounted, [OW update], [RO access]) rejected(SORTED_SET_UPDATE) raft(sorted_combined::zinterstore)
        docs("2.0.0", "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX]", "Stores the intersection of sorted sets.");
    "zintercard" -3 [readonly] [read sortedset slow] keys(Counted(1), [RO access]) rejected(SORTED_SET_UPDATE) raft(sorted_combined::zintercard)
        docs("7.0.0", "numkeys key [key ...] [LIMIT limit]", "Returns the size of the intersection of sorted sets.");
    "zunion" -3 [readonly] [read sortedset slow] keys(Counted(1), [RO access]) rejected(SORTED_SET_UPDATE) raft(sorted_combined::zunion)
        docs("6.2.0", "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]", "Returns the union of sorted sets.");
    "zunionstore" -4 [write denyoom] [write sortedset slow] keys(FirstAndCounted, [OW update], [RO access]) rejected(SORTED_SET_UPDATE) raft(sorted_combined::zunionstore)
        docs("2.0.0", "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX]", "Stores the union of sorted sets.");
}

"stream" {
    "xadd" -5 [write denyoom fast] [write stream fast] keys(First(1), [RW update]) rejected(STREAMS) raft(streams::xadd)
        docs("5.0.0", "key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field value ...]", "Adds an entry to a stream.");
    "xlen" 2 [readonly fast] [read stream fast] keys(First(1), [RO]) rejected(STREAMS) raft(streams::xlen)
        docs("5.0.0", "key", "Counts the entries of a stream.");
    "xrange" -4 [readonly] [read stream slow] keys(First(1), [RO access]) rejected(STREAMS) raft(streams::xrange)
        docs("5.0.0", "key start end [COUNT count]", "Returns the entries between two ids.");
    "xrevrange" -4 [readonly] [read stream slow] keys(First(1), [RO access]) rejected(STREAMS) raft(streams::xrevrange)
        docs("5.0.0", "key end start [COUNT count]", "Returns the entries between two ids, in reverse order.");
    "xread" -4 [readonly blocking] [read stream slow blocking] keys(Streams, [RO access]) rejected(STREAMS) raft(stream_reads::xread)
        docs("5.0.0", "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]", "Returns the entries after an id, optionally blocking.");
    "xdel" -3 [write fast] [write stream fast] keys(First(1), [RW delete]) rejected(STREAMS) raft(streams::xdel)
        docs("5.0.0", "key id [id ...]", "Deletes entries by their ids.").event("xdel");
    "xdelex" -5 [write fast] [write stream fast] keys(First(1), [RW delete]) rejected(STREAMS) raft(stream_references::xdelex)
        docs("8.2.0", "key [KEEPREF|DELREF|ACKED] IDS numids id [id ...]", "Deletes entries, with a policy for those that a group still needs.");
    "xtrim" -4 [write] [write stream slow] keys(First(1), [RW delete]) rejected(STREAMS) raft(streams::xtrim)
        docs("5.0.0", "key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]", "Deletes the oldest entries.").event("xtrim");
    "xreadgroup" -7 [write blocking] [write stream slow blocking] keys(Streams, [RO access]) rejected(STREAMS) raft(stream_reads::xreadgroup)
        docs("5.0.0", "GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key [key ...] id [id ...]", "Returns a group's undelivered entries, optionally blocking, or the consumer's pending entries.");
    "xack" -4 [write fast] [write stream fast] keys(First(1), [RW update]) rejected(STREAMS) raft(stream_groups::xack)
        docs("5.0.0", "key group id [id ...]", "Acknowledges entries for a group.");
    "xackdel" -6 [write fast] [write stream fast] keys(First(1), [RW update delete]) rejected(STREAMS) raft(stream_references::xackdel)
        docs("8.2.0", "key group [KEEPREF|DELREF|ACKED] IDS numids id [id ...]", "Acknowledges entries for a group, and deletes them.");
    "xnack" -7 [write fast] [write stream fast] keys(First(1), [RW update]) rejected(STREAMS) raft(stream_redelivery::xnack)
        docs("8.8.0", "key group SILENT|FAIL|FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]", "Releases pending entries, so that any consumer can claim them at once.");
    "xclaim" -6 [write fast] [write stream fast] keys(First(1), [RW update]) rejected(STREAMS) raft(stream_groups::xclaim)
        docs("5.0.0", "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]", "Transfers pending entries to another consumer.");
    "xautoclaim" -6 [write fast] [write stream fast] keys(First(1), [RW delete]) rejected(STREAMS) raft(stream_groups::xautoclaim)
        docs("6.2.0", "key group consumer min-idle-time start [COUNT count] [JUSTID]", "Transfers idle pending entries to another consumer, in pages.");
    "xpending" -3 [readonly] [read stream slow] keys(First(1), [RO access]) rejected(STREAMS) raft(stream_groups::xpending)
        docs("5.0.0", "key group [[IDLE min-idle-time] start end count [consumer]]", "Returns a group's pending entries.");
    "xgroup" -2 [] [slow] rejected(STREAMS)
        docs("5.0.0", "", "A container for consumer group commands.");
    "xgroup|create" -5 [write denyoom] [write stream slow] keys(Second, [RW insert]) rejected(STREAMS) raft(stream_groups::create)
        docs("5.0.0", "key group id|$ [MKSTREAM] [ENTRIESREAD entries-read]", "Creates a consumer group.").event("xgroup-create");
    "xgroup|setid" -5 [write] [write stream slow] keys(Second, [RW update]) rejected(STREAMS) raft(stream_groups::set_id)
        docs("5.0.0", "key group id|$ [ENTRIESREAD entries-read]", "Sets a group's last delivered id.").event("xgroup-setid");
    "xgroup|destroy" 4 [write] [write stream slow] keys(Second, [RW delete]) rejected(STREAMS) raft(stream_groups::destroy)
        docs("5.0.0", "key group", "Deletes a consumer group.").event("xgroup-destroy");
    "xgroup|createconsumer" 5 [write denyoom] [write stream slow] keys(Second, [RW insert]) rejected(STREAMS) raft(stream_groups::create_consumer)
        docs("6.2.0", "key group consumer", "Adds a consumer to a group.").event("xgroup-createconsumer");
    "xgroup|delconsumer" 5 [write] [write stream slow] keys(Second, [RW delete]) rejected(STREAMS) raft(stream_groups::delete_consumer)
        docs("5.0.0", "key group consumer", "Deletes a consumer and its pending entries.").event("xgroup-delconsumer");
    "xgroup|help" 2 [loading stale] [stream slow] rejected(STREAMS) raft(stream_groups::xgroup_help)
        docs("5.0.0", "", "Prints this help.");
    "xinfo" -2 [] [slow] rejected(STREAMS)
        docs("5.0.0", "", "A container for stream introspection commands.");
    "xinfo|stream" -3 [readonly] [read stream slow] keys(Second, [RO access]) rejected(STREAMS) raft(stream_info::stream)
        docs("5.0.0", "key [FULL [COUNT count]]", "Describes a stream.")
        .differs_on_raft("The radix tree statistics are synthetic.");
    "xinfo|groups" 3 [readonly] [read stream slow] keys(Second, [RO access]) rejected(STREAMS) raft(stream_info::groups)
        docs("5.0.0", "key", "Describes the consumer groups of a stream.");
    "xinfo|consumers" 4 [readonly] [read stream slow] keys(Second, [RO access]) rejected(STREAMS) raft(stream_info::consumers)
        docs("5.0.0", "key group", "Describes the consumers of a group.");
    "xinfo|help" 2 [loading stale] [stream slow] rejected(STREAMS) raft(stream_info::xinfo_help)
        docs("5.0.0", "", "Prints this help.");
    "xsetid" -3 [write denyoom fast] [write stream fast] keys(First(1), [RW update]) rejected(STREAMS) raft(streams::xsetid)
        docs("5.0.0", "key last-id [ENTRIESADDED entries_added] [MAXDELETEDID max_deleted_entry_id]", "Sets the last id of a stream.").event("xsetid");
}

"hyperloglog" {
    "pfadd" -2 [write denyoom fast] [write hyperloglog fast] keys(First(1), [RW insert]) rejected(READ_MODIFY_WRITE) raft(hyperloglog::pfadd)
        docs("2.8.9", "key [element [element ...]]", "Adds elements to a HyperLogLog.").event("pfadd");
    "pfcount" -2 [readonly] [read hyperloglog slow] keys(All, [RW access]) rejected(HYPERLOGLOGS) raft(hyperloglog::pfcount)
        docs("2.8.9", "key [key ...]", "Returns the approximate number of distinct elements.")
        .differs_on_raft("PFADD and PFMERGE cache the count; PFCOUNT never writes.");
    "pfmerge" -2 [write denyoom] [write hyperloglog slow] keys(All, [RW access insert], [RO access]) rejected(READ_MODIFY_WRITE) raft(hyperloglog::pfmerge)
        docs("2.8.9", "destkey sourcekey [sourcekey ...]", "Merges HyperLogLogs.").event("pfadd");
    "pfdebug" 3 [write denyoom admin] [write hyperloglog admin slow dangerous] keys(Second, [RW access]) rejected(HLL_DEBUG)
        docs("2.8.9", "subcommand key", "");
    "pfselftest" 1 [admin] [hyperloglog admin slow dangerous] rejected(HLL_DEBUG)
        docs("2.8.9", "", "");
}

"geo" {
    "geoadd" -5 [write denyoom] [write geo slow] keys(First(1), [RW update]) rejected(GEO) raft(geo::geoadd)
        docs("3.2.0", "key [NX|XX] [CH] longitude latitude member [longitude latitude member ...]", "Adds locations to a sorted set.").event("zadd");
    "geodist" -4 [readonly] [read geo slow] keys(First(1), [RO access]) rejected(GEO) raft(geo::geodist)
        docs("3.2.0", "key member1 member2 [M|KM|FT|MI]", "Returns the distance between two locations.");
    "geohash" -2 [readonly] [read geo slow] keys(First(1), [RO access]) rejected(GEO) raft(geo::geohash)
        docs("3.2.0", "key member [member ...]", "Returns the Geohash of locations.");
    "geopos" -2 [readonly] [read geo slow] keys(First(1), [RO access]) rejected(GEO) raft(geo::geopos)
        docs("3.2.0", "key member [member ...]", "Returns longitude and latitude of locations.");
    "geosearch" -7 [readonly] [read geo slow] keys(First(1), [RO access]) rejected(GEO) raft(geo::geosearch)
        docs("6.2.0", "key [FROMMEMBER member|FROMLONLAT longitude latitude] BYRADIUS radius M|KM|FT|MI|BYBOX width height M|KM|FT|MI|BYPOLYGON num-vertices longitude latitude [longitude latitude ...] [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]", "Returns the locations within a circle, a box or, as in Valkey, a polygon.");
    "geosearchstore" -8 [write denyoom] [write geo slow] keys(First(2), [OW update], [RO access]) rejected(GEO) raft(geo::geosearchstore)
        docs("6.2.0", "destination source [FROMMEMBER member|FROMLONLAT longitude latitude] BYRADIUS radius M|KM|FT|MI|BYBOX width height M|KM|FT|MI|BYPOLYGON num-vertices longitude latitude [longitude latitude ...] [ASC|DESC] [COUNT count [ANY]] [STOREDIST]", "Stores the locations within a circle, a box or, as in Valkey, a polygon.");
    "georadius" -6 [write denyoom] [write geo slow] keys(AndStored, [RO access], [OW update]) rejected(GEO) raft(geo::georadius)
        docs("3.2.0", "key longitude latitude radius M|KM|FT|MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC] [STORE key] [STOREDIST key]", "Returns or stores the locations within a circle.");
    "georadius_ro" -6 [readonly] [read geo slow] keys(First(1), [RO access]) rejected(GEO) raft(geo::georadius_ro)
        docs("3.2.10", "key longitude latitude radius M|KM|FT|MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC]", "Returns the locations within a circle.");
    "georadiusbymember" -5 [write denyoom] [write geo slow] keys(AndStored, [RO access], [OW update]) rejected(GEO) raft(geo::georadius)
        docs("3.2.0", "key member radius M|KM|FT|MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC] [STORE key] [STOREDIST key]", "Returns or stores the locations around a member.");
    "georadiusbymember_ro" -5 [readonly] [read geo slow] keys(First(1), [RO access]) rejected(GEO) raft(geo::georadius_ro)
        docs("3.2.10", "key member radius M|KM|FT|MI [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC]", "Returns the locations around a member.");
}

"transactions" {
    "multi" 1 [noscript loading stale fast allow_busy] [fast transaction] transaction(Step::Multi)
        docs("1.2.0", "", "Starts a transaction: later commands are queued until EXEC.")
        .differs("The queue is limited to `limits.request_bytes`. CLIENT REPLY is rejected inside a transaction.")
        .differs_on_raft("The queue is limited to `limits.request_bytes`. [Some commands](DIFFERENCES.md#transactions) are rejected in it.");
    "exec" 1 [noscript loading stale skip_slowlog] [slow transaction] transaction(Step::Exec)
        docs("1.2.0", "", "Executes the queued commands.")
        .differs("Not isolated, so a [transaction](DIFFERENCES.md#transactions) that both reads and writes is rejected.");
    "discard" 1 [noscript loading stale fast allow_busy] [fast transaction] transaction(Step::Discard)
        docs("2.0.0", "", "Discards the queued commands.");
    "watch" -2 [noscript loading stale fast allow_busy] [fast transaction] keys(All, [RO]) transaction(Step::Watch) raft_group(Watch)
        docs("2.2.0", "key [key ...]", "Makes the next EXEC abort if another client modifies one of the keys first.")
        .differs("Rejected, as is the following transaction, until UNWATCH, DISCARD, EXEC or RESET.")
        .differs_on_raft("EXEC also returns null if the leader has changed, or the shard has been split or merged.");
    "unwatch" 1 [noscript loading stale fast allow_busy] [fast transaction] transaction(Step::Unwatch) raft_group(Unwatch)
        docs("2.2.0", "", "Stops watching all keys.");
}

"scripting" {
    "function" -2 [] [slow]
        docs("7.0.0", "", "A container for function commands.");
    "function|load" -3 [write denyoom noscript] [write slow scripting] node(functions::load)
        docs("7.0.0", "[REPLACE] function-code", "Creates a library and returns its name.")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .differs("Applies to all nodes. See [functions](DIFFERENCES.md#functions).")
        .differs_on_raft("the same");
    "function|delete" 3 [write noscript] [write slow scripting] node(functions::delete)
        docs("7.0.0", "library-name", "Deletes a library.")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]);
    "function|flush" -2 [write noscript] [write slow scripting] node(functions::flush)
        docs("7.0.0", "[ASYNC|SYNC]", "Deletes all libraries.")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]);
    "function|list" -2 [noscript] [slow scripting] node(functions::list)
        docs("7.0.0", "[LIBRARYNAME library-name-pattern] [WITHCODE]", "Describes the libraries.")
        .tips(&["nondeterministic_output_order"]);
    "function|dump" 2 [noscript] [slow scripting] node(functions::dump)
        docs("7.0.0", "", "Serializes all libraries in Redis's format.");
    "function|restore" -3 [write denyoom noscript] [write slow scripting] node(functions::restore)
        docs("7.0.0", "serialized-value [FLUSH|APPEND|REPLACE]", "Loads the libraries of a FUNCTION DUMP.")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]);
    "function|stats" 2 [noscript allow_busy] [slow scripting] node(functions::stats)
        docs("7.0.0", "", "Returns the running function and the number of libraries.")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .differs("Reports the longest-running function of all nodes.")
        .differs_on_raft("the same");
    "function|kill" 2 [noscript allow_busy] [slow scripting] node(functions::kill)
        docs("7.0.0", "", "Aborts running functions.")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .differs("Applies to all nodes, and also to functions that have written: their writes are discarded.")
        .differs_on_raft("the same");
    "function|help" 2 [loading stale] [slow scripting] session(help)
        docs("7.0.0", "", "Prints this help.");
    "script" -2 [] [slow]
        docs("2.6.0", "", "A container for script commands.");
    "script|load" 3 [noscript stale] [slow scripting] node(scripts::load)
        docs("2.6.0", "script", "Stores a script and returns its SHA-1 digest.")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .differs("The script is durable, and never evicted. It may take `limits.value_bytes`. Fails with `OOM` once the loaded scripts take 64 MiB.")
        .differs_on_raft("the same");
    "script|exists" -3 [noscript] [slow scripting] node(scripts::exists)
        docs("2.6.0", "sha1 [sha1 ...]", "Returns whether each script is stored, or cached on any live node.")
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
        .differs_on_raft("the same");
    "script|show" 3 [noscript stale] [slow scripting] node(scripts::show)
        docs("8.0.0", "sha1", "Returns the source of a cached script. From Valkey.")
        .differs_on_raft("the same");
    "script|kill" 2 [noscript allow_busy] [slow scripting] node(scripts::kill)
        docs("2.6.0", "", "Aborts running scripts.")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .differs("Applies to all nodes, and also to scripts that have written: their writes are discarded.")
        .differs_on_raft("the same");
    "script|flush" -2 [noscript] [slow scripting] session(scripts::flush)
        docs("2.6.0", "[ASYNC|SYNC]", "Removes all stored and cached scripts from all nodes.")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .differs_on_raft("the same");
    "script|help" 2 [loading stale] [slow scripting] session(help)
        docs("5.0.0", "", "Prints this help.")
        .differs("Lists only the supported subcommands.")
        .differs_on_raft("the same");
    "eval" -3 [noscript stale skip_monitor no_mandatory_keys] [slow scripting] keys(Counted(2), [RW access update]) rejected(SCRIPTS) raft_group(EVAL)
        docs("2.6.0", "script numkeys [key [key ...]] [arg [arg ...]]", "Runs a script.")
        .differs_on_raft("See [scripts](DIFFERENCES.md#scripts).");
    "eval_ro" -3 [readonly noscript stale skip_monitor no_mandatory_keys] [slow scripting] keys(Counted(2), [RO access]) rejected(SCRIPTS) raft_group(EVAL_RO)
        docs("7.0.0", "script numkeys [key [key ...]] [arg [arg ...]]", "Runs a read-only script.");
    "evalsha" -3 [noscript stale skip_monitor no_mandatory_keys] [slow scripting] keys(Counted(2), [RW access update]) rejected(SCRIPTS) raft_group(EVALSHA)
        docs("2.6.0", "sha1 numkeys [key [key ...]] [arg [arg ...]]", "Runs a script by its digest.")
        .differs_on_raft("See [scripts](DIFFERENCES.md#scripts).");
    "evalsha_ro" -3 [readonly noscript stale skip_monitor no_mandatory_keys] [slow scripting] keys(Counted(2), [RO access]) rejected(SCRIPTS) raft_group(EVALSHA_RO)
        docs("7.0.0", "sha1 numkeys [key [key ...]] [arg [arg ...]]", "Runs a read-only script by its digest.");
    "fcall" -3 [noscript stale skip_monitor no_mandatory_keys] [slow scripting] keys(Counted(2), [RW access update]) rejected(SCRIPTS) raft_group(FCALL)
        docs("7.0.0", "function numkeys [key [key ...]] [arg [arg ...]]", "Calls a function.")
        .differs_on_raft("See [functions](DIFFERENCES.md#functions).");
    "fcall_ro" -3 [readonly noscript stale skip_monitor no_mandatory_keys] [slow scripting] keys(Counted(2), [RO access]) rejected(SCRIPTS) raft_group(FCALL_RO)
        docs("7.0.0", "function numkeys [key [key ...]] [arg [arg ...]]", "Calls a read-only function.");
}

"server" {
    "dbsize" 1 [readonly fast] [keyspace read fast] quorum(keys::dbsize) raft_group(Count)
        docs("1.0.0", "", "Counts the keys in the whole cluster; approximate during handoff.")
        .differs("Every node reports the cluster-wide total, so a client that sums all nodes counts each key once per node. An expired key counts until it is swept, usually a few seconds later. In a quorum keyspace, it scans the slots in which elements or siblings were removed within `delete.grace_s`.");
    "flushdb" -1 [write] [keyspace write slow dangerous] quorum(keys::flush) raft_group(Flush)
        docs("1.0.0", "[ASYNC|SYNC]", "Deletes all keys of the connection's keyspace.")
        .differs("Any node empties the whole cluster once a majority has agreed. An error states whether the flush may have happened. ASYNC and SYNC are equivalent.");
    "flushall" -1 [write] [keyspace write slow dangerous] quorum(keys::flush_all) raft_group(Flush)
        docs("1.0.0", "[ASYNC|SYNC]", "Deletes all keys of all quorum keyspaces, or of the selected Raft keyspace; in standalone mode, of all databases.")
        .differs("Any node empties the whole cluster once a majority has agreed. An error states whether the flush may have happened. ASYNC and SYNC are equivalent.");
    "info" -1 [loading stale] [slow dangerous] node(server::info_command)
        docs("1.0.0", "[section [section ...]]", "Returns statistics about this node.")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .differs("Adds the sections Ring, Quorum and Handoff. Key counts cover the whole cluster, like DBSIZE. They are up to 0.2 s old, or older while a member is slow to reply. `rdb_changes_since_last_save` counts the key changes that this node logged as a leader. `evicted_keys`, `expired_keys` and `expired_subkeys` count for all nodes. The latter two and `avg_ttl` cover only Raft keyspaces in data format 2. On a Raft keyspace, `maxmemory` is its own limit, and with a limit `used_memory` is its usage. Otherwise `maxmemory` is `limits.memory_bytes` with the memory backend, else 0. Hits and misses count this node's GET and MGET on database 0, and all nodes' reads on Raft keyspaces, except with CLIENT NO-TOUCH. `lazyfree_pending_objects` counts the deleted collections that this node's leaders have yet to purge.");
    "time" 1 [loading stale fast] [fast] session(server::time) raft_group(Time)
        docs("2.6.0", "", "Returns this node's clock: seconds and microseconds.")
        .tips(&["nondeterministic_output"]);
    "config" -2 [] [slow]
        docs("2.0.0", "", "A container for configuration commands.")
        .differs("Uses Redis's parameter names with rkv's effective values. `rkv config show` lists rkv's own settings.");
    "config|get" -3 [admin noscript loading stale] [admin slow dangerous] session(server::config_get)
        docs("2.0.0", "parameter [parameter ...]", "Returns the settings whose names match.");
    "config|set" -4 [admin noscript loading stale] [admin slow dangerous] node(server::config_set)
        docs("2.0.0", "parameter value [parameter value ...]", "Changes settings of the running node.")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .differs("See [configuration](DIFFERENCES.md#configuration).");
    "config|resetstat" 2 [admin noscript loading stale] [admin slow dangerous] session(server::reset_stats)
        docs("2.0.0", "", "Sets INFO's counters to 0.")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]);
    "config|rewrite" 2 [admin noscript loading stale] [admin slow dangerous] session(server::config_rewrite)
        docs("2.8.0", "", "Writes changed settings to the configuration file.")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .differs("Rejected: rkv never rewrites its configuration.");
    "config|help" 2 [loading stale] [slow] session(help)
        docs("5.0.0", "", "Prints this help.")
        .differs("Lists only the supported subcommands.");
    "role" 1 [noscript loading stale fast] [admin fast dangerous] session(server::role)
        docs("2.8.12", "", "Returns the role of this node: master.")
        .differs("Every node is a master. Only in standalone mode does it have [replicas and an offset](SENTINEL.md#replicas).");
    "lolwut" -1 [readonly fast] [read fast] session(server::lolwut)
        docs("5.0.0", "[VERSION version]", "Returns the version of rkv, and the version of Redis that it implements.")
        .differs("No artwork.");
    "debug" -2 [admin noscript loading stale] [admin slow dangerous] quorum(server::debug)
        docs("1.0.0", "subcommand [argument [argument ...]]", "Not supported.")
        .differs("Always rejected. Inspect with RKV.REPLICAS and `rkv status`; inject faults with `rkv start --faults`.");
    "command" -1 [loading stale] [slow connection] session(command::command)
        docs("2.8.13", "", "Returns details about all commands.")
        .tips(&["nondeterministic_output_order"])
        .differs("Includes the commands that rkv rejects.");
    "command|count" 2 [loading stale] [slow connection] session(command::command_count)
        docs("2.8.13", "", "Returns the number of commands.")
        .differs("Includes the commands that rkv rejects.");
    "command|info" -2 [loading stale] [slow connection] session(command::command_info)
        docs("2.8.13", "[command-name [command-name ...]]", "Returns details about the given commands, or all commands.")
        .tips(&["nondeterministic_output_order"]);
    "command|docs" -2 [loading stale] [slow connection] session(command::command_docs)
        docs("7.0.0", "[command-name [command-name ...]]", "Returns documentation for the given commands, or all commands.")
        .tips(&["nondeterministic_output_order"])
        .differs("Omits arguments and complexity.");
    "command|list" -2 [loading stale] [slow connection] session(command::list)
        docs("7.0.0", "[FILTERBY MODULE name|ACLCAT category|PATTERN pattern]", "Returns the commands' names.")
        .tips(&["nondeterministic_output_order"]);
    "command|getkeys" -3 [loading stale] [slow connection] session(command::command_getkeys)
        docs("2.8.13", "command [arg [arg ...]]", "Returns the keys among a command's arguments.")
        .differs("Accepts a single argument, as Redis 7.2 does.");
    "command|getkeysandflags" -3 [loading stale] [slow connection] session(command::command_getkeysandflags)
        docs("7.0.0", "command [arg [arg ...]]", "Returns the keys among a command's arguments, with their access flags.")
        .differs("Accepts a single argument, as Redis 7.2 does.");
    "command|help" 2 [loading stale] [slow connection] session(help)
        docs("5.0.0", "", "Prints this help.")
        .differs("Lists only the supported subcommands.");
    "memory" -2 [] [slow]
        docs("4.0.0", "", "A container for memory diagnostics commands.");
    "memory|usage" -3 [readonly] [read slow] keys(Second, [RO]) quorum(diagnostics::memory_usage) raft(objects::usage)
        docs("4.0.0", "key [SAMPLES count]", "Returns the size in bytes of a key and its value on one replica.")
        .differs("Counts the key, the value and its header, without storage engine overhead. For a collection, counts names and values, estimated from up to 1,000 elements.");
    "memory|doctor" 2 [] [slow] session(diagnostics::memory_doctor)
        docs("4.0.0", "", "Returns advice about memory.")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .differs("Only points to other diagnostics: the node keeps no allocator statistics.");
    "memory|stats" 2 [] [slow] session(diagnostics::memory_stats)
        docs("4.0.0", "", "Returns the memory use of this node.")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .differs("Only `clients.normal`, and the node's `resident.bytes`, `resident.peak` and `budget.bytes`.");
    "memory|malloc-stats" 2 [] [slow] session(diagnostics::memory_malloc_stats)
        docs("4.0.0", "", "Returns the statistics of the allocator.")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .differs("Reports that the allocator has none, as Redis does without jemalloc.");
    "memory|help" 2 [loading stale] [slow] session(help) raft(objects::memory_help)
        docs("4.0.0", "", "Prints this help.")
        .differs("Lists only the supported subcommands.");
    "slowlog" -2 [] [slow]
        docs("2.2.12", "", "A container for slow log commands.");
    "slowlog|get" -2 [admin loading stale] [admin slow dangerous] session(diagnostics::slow_log)
        docs("2.2.12", "[count]", "Returns the most recent slow commands.")
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .differs("Durations run from reading the command until its reply is ready, including replication.");
    "slowlog|len" 2 [admin loading stale] [admin slow dangerous] session(diagnostics::slowlog_len)
        docs("2.2.12", "", "Returns the number of entries in the slow log.")
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"]);
    "slowlog|reset" 2 [admin loading stale] [admin slow dangerous] session(diagnostics::reset_slow_log)
        docs("2.2.12", "", "Empties the slow log.")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]);
    "slowlog|help" 2 [loading stale] [slow] session(help)
        docs("6.2.0", "", "Prints this help.")
        .differs("Lists only the supported subcommands.");
    "latency" -2 [] [slow]
        docs("2.8.13", "", "A container for latency diagnostics commands.");
    "latency|latest" 2 [admin noscript loading stale] [admin slow dangerous] session(diagnostics::latency_latest)
        docs("2.8.13", "", "Returns the latest spike of each event.")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .differs("Always empty: no events are monitored. See LATENCY HISTOGRAM.");
    "latency|history" 3 [admin noscript loading stale] [admin slow dangerous] session(diagnostics::latency_latest)
        docs("2.8.13", "event", "Returns the spikes of an event.")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .differs("Always empty.");
    "latency|histogram" -2 [admin noscript loading stale] [admin slow dangerous] session(latency::histogram)
        docs("7.0.0", "[command [command ...]]", "Returns the cumulative latency distribution of commands.")
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .differs("Latency runs from reading a command until its reply is ready, so it includes replication. Blocking commands, and commands within a transaction on a Raft keyspace, count as 1 microsecond. Bucket bounds are exact powers of two. Commands are listed once each, in the order of this table.");
    "latency|reset" -2 [admin noscript loading stale] [admin slow dangerous] session(diagnostics::latency_reset)
        docs("2.8.13", "[event [event ...]]", "Clears the spikes of events and returns the number of events reset.")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .differs("Always 0.");
    "latency|help" 2 [loading stale] [slow] session(help)
        docs("2.8.13", "", "Prints this help.")
        .differs("Lists only the supported subcommands.");
    "acl" -2 [] [slow]
        docs("6.0.0", "", "A container for access control commands.");
    "acl|whoami" 2 [noscript loading stale] [slow] session(acl::whoami)
        docs("6.0.0", "", "Returns the user of this connection.");
    "acl|list" 2 [admin noscript loading stale] [admin slow dangerous] session(acl::list)
        docs("6.0.0", "", "Returns the users and their rules.")
        .differs("The hashes of configured passwords are not shown.");
    "acl|getuser" 3 [admin noscript loading stale] [admin slow dangerous] session(acl::getuser)
        docs("6.0.0", "username", "Returns a user's rules.")
        .differs("The hashes of configured passwords are not shown.");
    "acl|setuser" -3 [admin noscript loading stale] [admin slow dangerous] session(acl::setuser)
        docs("6.0.0", "username [rule [rule ...]]", "Creates or changes a user on all nodes, durably.")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .differs("Only for users without restrictions. `nopass` requires a loopback listener. Rules other than passwords must be UTF-8.");
    "acl|deluser" -3 [admin noscript loading stale] [admin slow dangerous] session(acl::deluser)
        docs("6.0.0", "username [username ...]", "Deletes users on all nodes and closes their connections.")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .differs("Only for users without restrictions. A configured user stays deleted after a restart.");
    "acl|genpass" -2 [noscript loading stale] [slow] session(acl::genpass)
        docs("6.0.0", "[bits]", "Returns a random password.");
    "acl|users" 2 [admin noscript loading stale] [admin slow dangerous] session(acl::users)
        docs("6.0.0", "", "Returns the names of the users.");
    "acl|cat" -2 [noscript loading stale] [slow] session(acl::cat)
        docs("6.0.0", "[category]", "Returns the ACL categories, or the commands in one category.")
        .differs("Lists only the commands that rkv knows.");
    "acl|dryrun" -4 [admin noscript loading stale] [admin slow dangerous] session(acl::dryrun)
        docs("6.0.0", "username command [arg [arg ...]]", "Returns whether a user may run a command, without executing it.");
    "acl|log" -2 [admin noscript loading stale] [admin slow dangerous] session(acl::log)
        docs("6.0.0", "[count|RESET]", "Returns the requests that this node denied, most recent first.")
        .differs("Denials inside scripts are not logged; they appear only in the script's error.");
    "acl|help" 2 [loading stale] [slow] session(help)
        docs("6.0.0", "", "Prints this help.")
        .differs("Lists only the supported subcommands.");
    "module" -2 [] [slow]
        docs("4.0.0", "", "A container for module commands.");
    "module|list" 2 [admin noscript] [admin slow dangerous] session(extensions::module_list)
        docs("4.0.0", "", "Returns the loaded modules: always none.")
        .tips(&["nondeterministic_output_order"]);
    "module|help" 2 [loading stale] [slow] session(help)
        docs("5.0.0", "", "Prints this help.")
        .differs("Lists only the supported subcommands.");
    "swapdb" 3 [write fast] [keyspace write fast dangerous] rejected(ACROSS_KEYSPACES)
        docs("4.0.0", "index1 index2", "");
    "restore-asking" -4 [write denyoom asking] [keyspace write slow dangerous] keys(First(1), [OW update]) rejected(SERIALIZATION) raft(dump::restore)
        docs("3.0.0", "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]", "RESTORE, as sent by the MIGRATE of a Redis Cluster node.")
        .differs("Raft keyspaces only.");
    "monitor" 1 [admin noscript loading stale] [admin slow dangerous] session(client_control::monitor)
        docs("1.0.0", "", "Streams the commands of this node's clients.")
        .differs("See [CONNECTIONS.md](CONNECTIONS.md#monitor).");
    "save" 1 [admin noscript no_async_loading no_multi] [admin slow dangerous] node(persistence::save)
        docs("1.0.0", "", "Syncs this node's store to disk.")
        .differs("Writes no RDB file; `rkv backup` makes a copy of the data. Fails with the memory backend.");
    "bgsave" -1 [admin noscript no_async_loading] [admin slow dangerous] session(persistence::bgsave)
        docs("1.0.0", "[SCHEDULE]", "Starts to sync this node's store to disk.")
        .differs("As SAVE.");
    "bgrewriteaof" 1 [admin noscript no_async_loading] [admin slow dangerous] rejected(PERSISTENCE)
        docs("1.0.0", "", "");
    "lastsave" 1 [loading stale fast] [admin fast dangerous] session(persistence::lastsave)
        docs("1.0.0", "", "Returns the Unix time of this node's last SAVE or BGSAVE, or of its start.")
        .tips(&["nondeterministic_output"]);
    "replicaof" 3 [admin noscript stale no_async_loading] [admin slow dangerous] rejected(REPLICATION)
        docs("5.0.0", "host port|NO ONE", "");
    "slaveof" 3 [admin noscript stale no_async_loading] [admin slow dangerous] rejected(REPLICATION)
        docs("1.0.0", "host port|NO ONE", "");
    "sync" 1 [admin noscript no_async_loading no_multi] [admin slow dangerous] session(sync::sync)
        docs("1.0.0", "", "Sends an RDB file of all databases, and closes the connection.")
        .differs("Only in standalone mode, for [`redis-cli --rdb`](../../rel/MIGRATION.md#fetch-an-rdb-file-with-redis-cli). No replication stream follows.");
    "psync" -3 [admin noscript no_async_loading no_multi] [admin slow dangerous] rejected(REPLICATION)
        docs("2.8.0", "replicationid offset", "");
    "replconf" -1 [admin noscript loading stale allow_busy] [admin slow dangerous] session(sync::replconf)
        docs("3.0.0", "", "Sets options for SYNC.")
        .differs("Accepts only `capa`, `rdb-only` and `rdb-filter-only functions`.");
    "failover" -1 [admin noscript stale] [admin slow dangerous] rejected(REPLICATION)
        docs("6.2.0", "[TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]", "");
    "shutdown" -1 [admin noscript loading stale no_multi allow_busy] [admin slow dangerous] rejected(SHUTDOWN)
        docs("1.0.0", "[NOSAVE|SAVE] [NOW] [FORCE] [ABORT]", "");
}

"rkv" {
    "rkv.put" -3 [write denyoom] [write string slow] keys(First(1), [OW update]) quorum(rkv::put)
        docs("0.1.0", "key value [N n] [W w] [PW pw] [TIMEOUT ms] [CONTEXT c] [KEYSPACE k]", "Writes with per-request quorum options; returns each replica's response.");
    "rkv.get" -2 [readonly] [read string slow] keys(First(1), [RO access]) quorum(rkv::get)
        docs("0.1.0", "key [N n] [R r] [PR pr] [TIMEOUT ms] [EXCEPT c] [KEYSPACE k]", "Reads with per-request quorum options; returns the values, context and each replica's response.");
    "rkv.delete" -2 [write] [keyspace write slow] keys(First(1), [RM delete]) quorum(rkv::delete)
        docs("0.1.0", "key [N n] [W w] [PW pw] [TIMEOUT ms] [CONTEXT c] [KEYSPACE k]", "Deletes with per-request quorum options; returns each replica's response.");
    "rkv.replicas" -2 [readonly] [read slow] keys(First(1), [RO]) quorum(rkv::replicas)
        docs("0.1.0", "key [KEYSPACE k]", "Returns each replica's current version of a key, without read repair. For a collection, a counter or siblings, it compares all elements: a replica that lacks a write is `stale`, and one that does not list them is `unknown`.")
        .tips(&["nondeterministic_output"]);
    "rkv.preflist" 2 [readonly fast] [read fast] keys(First(1), [RO]) quorum(rkv::preflist)
        docs("0.1.0", "key", "Returns a key's slot, partition and the nodes that serve it now.")
        .tips(&["nondeterministic_output"]);
    "rkv.use" 2 [loading stale fast] [fast connection] session(rkv::use_keyspace)
        docs("0.1.0", "keyspace", "Selects a keyspace by name.");
}

"connection" {
    "ping" -1 [fast] [fast connection] session(connection::ping) raft_group(Ping)
        docs("1.0.0", "[message]", "Returns PONG, or the message.")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]);
    "echo" 2 [loading stale fast] [fast connection] session(connection::echo) raft_group(Echo)
        docs("1.0.0", "message", "Returns the message.");
    "quit" -1 [noscript loading stale fast no_auth allow_busy] [fast connection] session(connection::quit)
        docs("1.0.0", "", "Closes the connection.");
    "hello" -1 [noscript loading stale fast no_auth allow_busy] [fast connection] session(connection::hello_command)
        docs("6.0.0", "[protover [AUTH username password] [SETNAME clientname]]", "Negotiates the protocol version and returns server information.")
        .differs("`mode` is the value of `redis.mode`. `version` is the Redis version that rkv is compatible with.");
    "auth" -2 [noscript loading stale fast no_auth allow_busy] [fast connection] session(connection::auth_command)
        docs("1.0.0", "[username] password", "Authenticates the connection.");
    "select" 2 [loading stale fast] [fast connection] session(connection::select_command)
        docs("1.0.0", "index", "Selects a keyspace by database number.")
        .differs("`rkv cluster databases` lists the keyspace of each number. Allowed even in cluster mode.");
    "reset" 1 [noscript loading stale fast no_auth allow_busy] [fast connection] session(connection::reset)
        docs("6.2.0", "", "Resets the connection's state.");
    "client" -2 [] [slow]
        docs("2.4.0", "", "A container for connection commands.");
    "client|id" 2 [noscript loading stale] [slow connection] session(connection::client_id)
        docs("5.0.0", "", "Returns the connection's ID.");
    "client|info" 2 [noscript loading stale] [slow connection] session(connection::client_info_command)
        docs("6.2.0", "", "Returns information about this connection.")
        .tips(&["nondeterministic_output"]);
    "client|list" -2 [admin noscript loading stale] [admin slow dangerous connection] session(connection::list)
        docs("2.4.0", "[TYPE NORMAL|MASTER|REPLICA|PUBSUB] [ID client-id [client-id ...]]", "Returns information about this node's connections, or in standalone mode those of all nodes.")
        .tips(&["nondeterministic_output"])
        .differs("`fd`, buffers and `tot-mem` describe the connection; fields that do not apply are shown as unused.");
    "client|getname" 2 [noscript loading stale] [slow connection] session(connection::name)
        docs("2.6.9", "", "Returns the connection's name.");
    "client|setname" 3 [noscript loading stale] [slow connection] session(connection::set_name)
        docs("2.6.9", "connection-name", "Names the connection.");
    "client|setinfo" 4 [noscript loading stale] [slow connection] session(connection::set_info)
        docs("7.2.0", "LIB-NAME libname|LIB-VER libver", "Records the name or version of the client library.")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]);
    "client|capa" -3 [noscript loading stale] [slow connection] session(connection::client_capa)
        docs("8.0.0", "capability [capability ...]", "Declares the capabilities of the client. From Valkey.")
        .differs("No effect: every node accepts writes, so there is no `REDIRECT` error.");
    "client|kill" -3 [admin noscript loading stale] [admin slow dangerous connection] session(connection::client_kill)
        docs("2.4.0", "ip:port|[ID client-id] [TYPE NORMAL|MASTER|REPLICA|PUBSUB] [USER username] [ADDR ip:port] [LADDR ip:port] [SKIPME YES|NO] [MAXAGE seconds] [...]", "Closes connections.");
    "client|unblock" -3 [admin noscript loading stale] [admin slow dangerous connection] session(client_control::unblock)
        docs("5.0.0", "client-id [TIMEOUT|ERROR]", "Ends the blocking command of another connection.");
    "client|pause" -3 [admin noscript loading stale] [admin slow dangerous connection] session(client_control::pause)
        docs("3.0.0", "timeout [WRITE|ALL]", "Holds back writes or all commands for a number of milliseconds.")
        .differs("Pauses all nodes; see [CONNECTIONS.md](CONNECTIONS.md#pause-clients).");
    "client|unpause" 2 [admin noscript loading stale] [admin slow dangerous connection] session(client_control::unpause)
        docs("6.2.0", "", "Ends a pause on all nodes.");
    "client|tracking" -3 [noscript loading stale] [slow connection] session(tracking::tracking)
        docs("6.0.0", "ON|OFF [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]", "Enables or disables invalidation messages for client-side caching.")
        .differs("Raft keyspaces only; see [CONNECTIONS.md](CONNECTIONS.md#client-side-caching).");
    "client|caching" 3 [noscript loading stale] [slow connection] session(tracking::caching)
        docs("6.0.0", "YES|NO", "Chooses whether the keys of the next command are tracked.");
    "client|getredir" 2 [noscript loading stale] [slow connection] session(tracking::get_redirect)
        docs("6.0.0", "", "Returns the ID of the connection that receives this one's invalidations.");
    "client|trackinginfo" 2 [noscript loading stale] [slow connection] session(tracking::info)
        docs("6.2.0", "", "Returns this connection's tracking options.");
    "client|reply" 3 [noscript loading stale] [slow connection] session(connection::reply)
        docs("3.2.0", "ON|OFF|SKIP", "Enables or disables replies.");
    "client|no-evict" 3 [admin noscript loading stale] [admin slow dangerous connection] session(connection::client_no_evict)
        docs("7.0.0", "ON|OFF", "Accepted; the output limit still applies.");
    "client|no-touch" 3 [noscript loading stale] [slow connection] session(connection::client_no_touch)
        docs("7.2.0", "ON|OFF", "Stops commands other than TOUCH from counting as accesses to keys of Raft keyspaces.");
    "client|help" 2 [loading stale] [slow connection] session(help)
        docs("5.0.0", "", "Prints this help.")
        .differs("Lists only the supported subcommands.");
}

"cluster" {
    "readonly" 1 [loading stale fast] [fast connection] session(cluster::accept)
        docs("3.0.0", "", "Accepted for cluster clients; any node reads any key.")
        .differs("No effect.");
    "readwrite" 1 [loading stale fast] [fast connection] session(cluster::accept)
        docs("3.0.0", "", "Accepted for cluster clients; any node serves any key.")
        .differs("No effect.");
    "asking" 1 [fast] [fast connection] session(cluster::accept)
        docs("3.0.0", "", "Accepted for cluster clients; any node serves any key.")
        .differs("No effect.");
    "cluster" -2 [] [slow]
        docs("3.0.0", "", "A container for cluster commands.");
    "cluster|slots" 2 [stale] [slow] session(cluster::cluster_slots)
        docs("3.0.0", "", "Returns the slot range of each partition with its live owners, in preference order. On a Raft keyspace, returns each shard with its leader first.")
        .tips(&["nondeterministic_output"])
        .differs("Owners that are down are omitted.");
    "cluster|shards" 2 [stale] [slow] session(cluster::cluster_shards)
        docs("7.0.0", "", "Returns the partitions grouped by replica set, with details of each node.")
        .tips(&["nondeterministic_output"])
        .differs("A shard is a replica set, so a node can appear in several shards.");
    "cluster|nodes" 2 [stale] [slow] session(cluster::cluster_nodes)
        docs("3.0.0", "", "Returns one line per member, with the slots for which it is the first live replica.")
        .tips(&["nondeterministic_output"])
        .differs("Every node is a master. A node that is down shows `fail` and no slots.");
    "cluster|info" 2 [stale] [slow] session(cluster::cluster_info)
        docs("3.0.0", "", "Returns the state of the ring.")
        .tips(&["nondeterministic_output"])
        .differs("The state is `fail` only if a slot has no quorum. Epochs are ring epochs.");
    "cluster|myid" 2 [stale] [slow] session(cluster::cluster_myid)
        docs("3.0.0", "", "Returns the id of this node.")
        .differs("Derived from the node's name and the incarnation of its data directory.");
    "cluster|myshardid" 2 [stale] [slow] session(cluster::cluster_myshardid)
        docs("7.2.0", "", "Returns the id of this node's shard.")
        .differs("Each node is its own shard.");
    "cluster|keyslot" 3 [stale] [slow] session(cluster::cluster_keyslot)
        docs("3.0.0", "key", "Returns the slot of a key.");
    "cluster|links" 2 [stale] [slow] session(cluster::cluster_links)
        docs("7.0.0", "", "Returns this node's links to other members.")
        .tips(&["nondeterministic_output"])
        .differs("One entry per live peer and direction. Buffer sizes are not reported.");
    "cluster|count-failure-reports" 3 [admin stale] [admin slow dangerous] session(cluster::count_failure_reports)
        docs("3.0.0", "node-id", "Returns how many nodes are known to suspect a node.")
        .tips(&["nondeterministic_output"])
        .differs("Only the local failure detector counts: 1 while this node suspects it.");
    "cluster|replicas" 3 [admin stale] [admin slow dangerous] session(cluster::replicas)
        docs("5.0.0", "node-id", "Returns the replicas of a node.")
        .tips(&["nondeterministic_output"])
        .differs("Always empty: every node is a master.");
    "cluster|slaves" 3 [admin stale] [admin slow dangerous] session(cluster::replicas)
        docs("3.0.0", "node-id", "Deprecated name of CLUSTER REPLICAS.")
        .tips(&["nondeterministic_output"])
        .differs("Always empty: every node is a master.");
    "cluster|meet" -4 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("3.0.0", "ip port [cluster-bus-port]", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|forget" 3 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("3.0.0", "node-id", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|setslot" -4 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("3.0.0", "slot IMPORTING node-id|MIGRATING node-id|NODE node-id|STABLE", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|failover" -2 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("3.0.0", "[FORCE|TAKEOVER]", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|reset" -2 [admin noscript stale] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("3.0.0", "[HARD|SOFT]", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|replicate" 3 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("3.0.0", "node-id", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|addslots" -3 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("3.0.0", "slot [slot ...]", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|addslotsrange" -4 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("7.0.0", "start-slot end-slot [start-slot end-slot ...]", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|delslots" -3 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("3.0.0", "slot [slot ...]", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|delslotsrange" -4 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("7.0.0", "start-slot end-slot [start-slot end-slot ...]", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|flushslots" 2 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("3.0.0", "", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|bumpepoch" 2 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("3.0.0", "", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .tips(&["nondeterministic_output"])
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|saveconfig" 2 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("3.0.0", "", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|set-config-epoch" 3 [admin stale no_async_loading] [admin slow dangerous] quorum(cluster::reject_topology_change)
        docs("3.0.0", "config-epoch", "Not supported; change ownership with `rkv cluster join`, `plan` and `commit`.")
        .differs("Rejected: the ring changes only through plans that an operator commits.");
    "cluster|countkeysinslot" 3 [stale] [slow] quorum(cluster::cluster_countkeysinslot)
        docs("3.0.0", "slot", "Counts the keys in a slot, whichever nodes own it.");
    "cluster|getkeysinslot" 4 [stale] [slow] quorum(cluster::cluster_getkeysinslot)
        docs("3.0.0", "slot count", "Returns keys in a slot, whichever nodes own it.")
        .tips(&["nondeterministic_output"]);
    "cluster|help" 2 [loading stale] [slow] session(help)
        docs("5.0.0", "", "Prints this help.")
        .differs("Lists only the supported subcommands.");
}

"pubsub" {
    "publish" 3 [pubsub loading stale fast] [pubsub fast] node(pubsub::publish_command) raft_group(Publish { is_sharded: false })
        docs("2.0.0", "channel message", "Publishes to subscribers on all nodes; returns their number.")
        .differs("Delivery is at most once; subscribers on a partitioned node miss the message. In a transaction or script it is sent after the commit.");
    "spublish" 3 [pubsub loading stale fast] [pubsub fast] keys(First(1), [not_key]) node(pubsub::spublish) raft_group(Publish { is_sharded: true })
        docs("7.0.0", "shardchannel message", "Publishes to SSUBSCRIBE subscribers on all nodes; returns their number.")
        .differs("Delivery is at most once; subscribers on a partitioned node miss the message. In a transaction or script it is sent after the commit.");
    "subscribe" -2 [pubsub noscript loading stale] [pubsub slow] session(pubsub::subscribe)
        docs("2.0.0", "channel [channel ...]", "Subscribes to channels, for messages published on any node.");
    "unsubscribe" -1 [pubsub noscript loading stale] [pubsub slow] session(pubsub::unsubscribe)
        docs("2.0.0", "[channel [channel ...]]", "Unsubscribes from the given channels, or from all.");
    "psubscribe" -2 [pubsub noscript loading stale] [pubsub slow] session(pubsub::psubscribe)
        docs("2.0.0", "pattern [pattern ...]", "Subscribes to channels that match patterns.");
    "punsubscribe" -1 [pubsub noscript loading stale] [pubsub slow] session(pubsub::punsubscribe)
        docs("2.0.0", "[pattern [pattern ...]]", "Unsubscribes from the given patterns, or from all.");
    "ssubscribe" -2 [pubsub noscript loading stale] [pubsub slow] keys(All, [not_key]) session(pubsub::ssubscribe)
        docs("7.0.0", "shardchannel [shardchannel ...]", "Subscribes to shard channels, for messages published on any node.")
        .differs("Any node serves any channel, and one command may span several slots.");
    "sunsubscribe" -1 [pubsub noscript loading stale] [pubsub slow] keys(All, [not_key]) session(pubsub::sunsubscribe)
        docs("7.0.0", "[shardchannel [shardchannel ...]]", "Unsubscribes from the given shard channels, or from all.");
    "pubsub" -2 [] [slow]
        docs("2.8.0", "", "A container for Pub/Sub introspection commands.");
    "pubsub|channels" -2 [pubsub loading stale] [pubsub slow] node(pubsub::pubsub_channels)
        docs("2.8.0", "[pattern]", "Returns the channels that have subscribers.")
        .differs("Covers all nodes on a Raft keyspace. Elsewhere it covers only this node, as in Redis Cluster, whose clients query every node.");
    "pubsub|numsub" -2 [pubsub loading stale] [pubsub slow] node(pubsub::pubsub_numsub)
        docs("2.8.0", "[channel [channel ...]]", "Returns the number of subscribers of each channel.")
        .differs("Covers all nodes on a Raft keyspace. Elsewhere it covers only this node, as in Redis Cluster, whose clients query every node.");
    "pubsub|numpat" 2 [pubsub loading stale] [pubsub slow] node(pubsub::patterns)
        docs("2.8.0", "", "Returns the number of subscribed patterns.")
        .differs("Covers all nodes on a Raft keyspace. Elsewhere it covers only this node, as in Redis Cluster, whose clients query every node.");
    "pubsub|shardchannels" -2 [pubsub loading stale] [pubsub slow] node(pubsub::pubsub_shardchannels)
        docs("7.0.0", "[pattern]", "Returns the shard channels that have subscribers.")
        .differs("Covers all nodes on a Raft keyspace. Elsewhere it covers only this node, as in Redis Cluster, whose clients query every node.");
    "pubsub|shardnumsub" -2 [pubsub loading stale] [pubsub slow] node(pubsub::pubsub_shardnumsub)
        docs("7.0.0", "[shardchannel [shardchannel ...]]", "Returns the number of subscribers of each shard channel.")
        .differs("Covers all nodes on a Raft keyspace. Elsewhere it covers only this node, as in Redis Cluster, whose clients query every node.");
    "pubsub|help" 2 [loading stale] [slow] session(help)
        docs("6.2.0", "", "Prints this help.")
        .differs("Lists only the supported subcommands.");
}

} } }
