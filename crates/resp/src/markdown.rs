//! Generates `crates/redis/COMMANDS.md` from the command table.
//!
//! A test checks that the file is current. To regenerate it, run
//! `cargo run -p rkv-resp --example commands > crates/redis/COMMANDS.md`.

use std::fmt::Write as _;

use crate::Spec;
use crate::table::commands;

const HEAD: &str = "\
# Commands

Generated from the command table (`crates/resp/src/table/rows.rs`); do not edit. To regenerate:

    cargo run -p rkv-resp --example commands > crates/redis/COMMANDS.md

rkv supports RESP2, RESP3 and inline commands, and uses the error texts of Redis 7.4.
`scripts/replies` compares its replies with those of a real redis-server.

By default, database 0 is an eventually consistent keyspace that uses quorums, and
[database 1](#database-1) is a strong keyspace that uses Raft.

## Standalone mode

    rkv start --set redis.mode=standalone

Use this mode for applications that were written for Redis. The node presents itself as a single
Redis server with sixteen strong databases. Everything that this page says about database 1 then
applies to all of them, and nothing that it says about database 0 does.

| `redis.mode` | `cluster` (the default) | `standalone` |
|---|---|---|
| database 0 | the quorum keyspace `default` | the strong keyspace `redis-0` |
| database 1 | the strong keyspace `strong` | the same |
| databases 2 to 15 | none | the strong keyspaces `redis-2` to `redis-15` |
| mode in INFO and HELLO | `cluster` | `standalone` |
| CLUSTER, READONLY, READWRITE, ASKING | served | rejected, as by a Redis without cluster support |
| FLUSHALL | all quorum keyspaces, or the selected strong one | all sixteen databases |

- Set the same mode on all nodes. Changing it moves no data: the keys of the former database 0 stay
  in their keyspace, which `RKV.USE` selects by name.
- `rkv status` warns if members disagree on the mode or the databases.
- `rkv get`, `put`, `delete`, `export` and `import` use database 0 unless `--database` or
  `--keyspace` is given. They name the keyspace on stderr, and warn if `default` has keys.
- The Rust client and the HTTP API reach a database by its keyspace's name. Without a name they use
  `default`, which is not a database in this mode.
- `redis.databases` replaces the list of databases. On a keyspace that is not in the list, FLUSHALL
  behaves as in the default mode.
- The first command with a key creates its database, and FLUSHALL creates all of them.
- Each database is a separate Raft group, so nothing is atomic across databases. MOVE, SWAPDB, COPY
  with DB, and a SELECT of another database inside MULTI are rejected. FLUSHALL empties the
  databases one by one, and in a script only the script's own. EXEC fails with an error if a key in
  another database is being watched.

## General differences from Redis

- ACL SETUSER, ACL DELUSER and CONFIG SET `requirepass` apply to all nodes and are durable; see
  [SECURITY.md](../../rel/SECURITY.md#changing-users-at-run-time).
- Any node serves any key, so `MOVED` and `ASK` are never sent. `CROSSSLOT` is sent only by strong
  keyspaces with several shards.
- Database 0 rejects commands that require consensus (NX, XX, GETSET, APPEND, scripts and others),
  because two racing writers would both appear to win. Database 1 serves them. The error names the
  remedy, whatever the arguments. COMMAND lists these commands too, so that cluster clients send
  them and their users see that error.
- A value larger than `limits.value_bytes` gets an error, and the connection stays open. The node
  reads and discards up to 512 MiB of an oversized request. A request that declares a larger size
  closes the connection.
- In the tables below, arity includes the command name, and a negative arity is a minimum.

When a quorum request fails, the error code tells the client what to do:

| error | meaning |
|---|---|
| `TRYAGAIN` | The write was not applied anywhere, or a read had no quorum. Safe to retry. |
| `UNKNOWN` | The write may have been applied; the text says how many replicas answered. Read before writing again. |
| `CLUSTERDOWN`, `NOREPLICAS` | Nothing was sent to any replica. |
| `BUSY` | The node is overloaded. Nothing was applied. |
| `OOM` | Disk or memory is full. Nothing was applied. |

On database 0, multi-key commands (MGET, MSET, DEL) handle each key separately, with its own quorum.
If a key fails, the reply is its error, with the number of keys that failed. The other keys of an
MSET are still written.

FLUSHALL on any node empties the whole cluster. It replies once every reachable node knows of the
flush, within a second or two. Data on unreachable nodes stays deleted when they rejoin.

## Hashes, sets and sorted sets on database 0

Concurrent updates to a collection merge. Each field or member is written separately, so the cost of
a write does not depend on the size of the collection.

- Concurrent writes to different fields are all kept, even if each of them created the hash. For the
  same field, the last write wins.
- DEL, SET and EXPIRE apply to the whole collection. A concurrent write is either deleted with it or
  starts a new one. A collection is never partly deleted.
- If two clients concurrently create a key with different types, one type wins.
- Commands that name several fields, members or keys are not atomic.
- A write takes up to three round trips between nodes. A pipeline's consecutive writes to one key
  with the same command are sent together once the first has completed.
- There is no stored count and no index by score. HLEN, SCARD, ZCARD, ranks, sorted set ranges and
  random elements take time in proportion to the whole collection, but memory only for the reply.
  Use database 1 for a leaderboard that is read often.
- HGETALL, HVALS and sorted set ranges fail if the reply exceeds `limits.value_bytes`. HSCAN, SSCAN
  and ZSCAN return any collection in pages.
- With sloppy quorums, fallback nodes stand in for unreachable owners. A read then returns only the
  elements that the reachable nodes store, and a removal affects only those.
- Older versions of rkv would drop collections. The first collection can therefore be written only
  when all members support them, and older versions cannot rejoin afterwards. `rkv cluster status`
  reports this.

## Counters on database 0

`rkv keyspace set default counters=true` enables INCR, DECR, INCRBY and DECRBY as mergeable
counters. This works for any keyspace with rule `lww`. Each node keeps its own subtotal, and the
value is their sum.

- No acknowledged increment is lost or applied twice, whichever nodes fail or are partitioned. After
  `UNKNOWN`, the increment was applied once or not at all.
- A reply is one node's current view. Concurrent callers may receive the same number, so do not use
  it as an ID or a lock. Use database 1 for those.
- SET, DEL and EXPIRE apply to all earlier increments. A concurrent increment is either discarded
  with them or applied on top of the result. Increments on the other side of a network partition
  are concurrent until it heals.
- Each increment reads and writes a majority of n replicas, regardless of the keyspace's r and w.
  With sloppy quorums these can be fallback nodes, so both sides of a partition keep counting.
- A key stores 60 to 100 bytes for each node boot that has incremented it since its last SET, DEL or
  expiry. It stores the same for each increment that ended in `UNKNOWN`, and for each change of the
  reachable nodes after which a node incremented it through fallbacks. GET reads all of these, and a
  hundred restarts grow a long-lived key to 10 KB. To compact it, stop incrementing, GET the value
  and SET it.
- All members must run a version that supports counters, and older versions cannot rejoin.
  `counters=true` cannot be turned off.

## Siblings

`rkv keyspace create carts rule=siblings` creates a keyspace that keeps concurrent writes as
siblings, for applications that merge them. Select it with `RKV.USE carts` or through
`redis.databases`.

- `RKV.GET key` returns all values, newest first, and their causal context.
- `RKV.PUT key value CONTEXT c` replaces exactly the values that the context covers. Without a
  context, it adds a sibling.
- `RKV.DELETE key CONTEXT c` deletes the values that the context covers. Without a context, it
  deletes all values.
- GET returns the newest value. SET and DEL replace all values that a majority of the replicas
  returns. Concurrent writes remain as siblings.
- A key has at most 100 siblings, and a write that would add another is rejected. Read them all and
  write one value with their context.
- EXPIRE applies to the key with all its values. DBSIZE counts deleted keys until their tombstones
  are reaped (`delete.grace_s`).
- Hashes, sets, sorted sets and counters are rejected.

## Database 1

`SELECT 1`, or `redis-cli -n 1`, selects the keyspace `strong` (see `redis.databases`). The quorum
rules on this page apply only to database 0. On database 1:

- Every command takes effect atomically on all its keys. A reply means that a majority of the
  replicas has the write on disk. A three-node cluster tolerates the loss of any one node.
- All Redis data types work, including the options that database 0 rejects. MULTI and EXEC are
  atomic, and WATCH works.
- BLPOP and the other blocking commands serve clients in arrival order. A leader change may reorder
  the blocked clients.
- Small hashes and sets are listed in the order of Redis: by insertion for hashes of up to 512
  fields and sets of up to 128 members, with up to 64 bytes per string, and numerically for sets of
  up to 512 integers. Insertion order needs data format 2.
- During a rolling upgrade, a leader of an earlier version replies to a command or option that it
  lacks with an unknown command, arity or syntax error, and changes nothing.
- Pipelined commands take effect in order. A PUBLISH that follows writes is delivered after they
  commit.
- A strong keyspace with several shards (`rkv keyspace create accounts rule=strong shards=1..16`)
  replies `CROSSSLOT` to a command, transaction or script whose keys do not share a slot. DBSIZE,
  KEYS, RANDOMKEY and FLUSHDB query each shard and are not atomic there.
- In the default mode, FLUSHALL on database 1 empties only database 1. FLUSHALL on database 0 does
  not affect it.
- If the node cannot reach a leader, commands wait up to 10 seconds and then fail with `LOADING`.
  Nothing was applied, and clients know to retry on that code. If a command may have been applied
  but no reply arrived, the connection closes, as it does when Redis crashes.
- After 10 seconds without a leader, new commands fail with `LOADING` immediately and blocked
  clients are disconnected. Subscribers of any database are disconnected after 10 seconds without
  contact to a majority of the members.
- When no majority of the replicas has free space, a command, transaction or script that adds data
  fails as a whole with `OOM`. Reads, deletes, pops, list moves and expiry keep working.
- `maxmemory` and its policy belong to the connection's database; see
  [eviction](../../config/README.md#limit-a-keyspace-or-use-it-as-a-cache). In MULTI, a
  command that adds data gets `OOM` when it is queued if the node has already seen that the
  database is full. Otherwise EXEC reports it. Either way, nothing is applied.
- The first request creates the keyspace, once all members run a version that supports it. Older
  versions cannot rejoin afterwards. That request takes up to three seconds longer, because it waits
  for a second replica.

## Differences from Redis on database 1

`rkv-ct differential` compares replies and data with Redis or Valkey on generated commands.
Apart from the entries in the tables below, these are the differences from Redis 7.4:

| subject | on database 1 |
|---|---|
| order | Large hashes and sets, KEYS and SCAN come in a different order. So do equal distances or ALPHA weights. A small set is sorted whenever it has only integers, even if it once had other members. |
| choice | SPOP, RANDOMKEY, the RAND commands and ANY choose different elements. |
| cursors | Scans use different cursors and page sizes. |
| clock | Relative TTLs, idle times and automatic stream IDs follow the leader's clock. A blocking XREADGROUP that finds nothing updates its consumer's `idle` time at most once a second. |
| representation | OBJECT describes the current value, regardless of its history. MEMORY USAGE and the bytes of a HyperLogLog can differ. A score always has the fewest digits that identify it; Redis occasionally prints more. |
| numbers | INCRBYFLOAT and HINCRBYFLOAT add exactly in decimal, to 17 places. A score of `-0` is stored as `0`. These two commands reject hexadecimal floats. |
| approximate trimming | `~` removes batches of 100 entries, or all entries. Redis removes nodes, which hold fewer if the entries are large or XDEL has removed some. |
| lexicographic ranges | Where the names do not ascend with the scores, the result is unspecified, as in Redis, and may differ. |
| error texts | A value that is too long names `limits.value_bytes`. Quoted arguments that are not UTF-8 are altered. |
| overflow | The counters of streams and `#` offsets of BITFIELD do not wrap around at 2^63. A script's result of 2^63 or more becomes the largest integer; in Redis it depends on the processor. |
| DBSIZE | An expired key counts until a write or the background sweep removes it. A read does not. |
| Redis bugs | Geo searches find members at the highest longitude and latitude. MEMORY USAGE of an expired key is null. SORT does not fail because of an earlier number out of range. |
| SORT | With several shards, a BY or GET pattern needs the key's hashtag before its `*`. |

## Complexity

On database 1, the store reads and writes of a command grow no faster with the size of its key than
Redis documents. A test compares keys of 2,000 and 10,000 elements, and strings of 20 and 100 kB, in
data format 2. These are the exceptions:

| commands | grows with the key | reason |
|---|---|---|
| GETRANGE, SUBSTR | bytes read | A string that SET wrote is read whole, until a partial write divides it into segments. |
| XGROUP DELCONSUMER | entries read, bytes read | Pending entries are indexed by ID only, so the command searches those of the whole group. |

Two more do not show at these sizes. A string below 64 KiB or above 256 KiB may share a record with
its TTL; EXISTS, TTL, STRLEN and the like then read the value, and RENAME rewrites it. An access to a
sorted set by rank may read one entry per 256 members. See
[large keys](../types/README.md#large-keys).

On large keys, these commands can take over ten times Valkey's CPU time in
[the sweep](../../ct/README.md#the-command-sweep):

| commands | reason |
|---|---|
| DEL, UNLINK | The reply is immediate, but each element is then deleted through the Raft log. |
| COPY, RESTORE, SORT with STORE, ZUNIONSTORE and the like | The result is logged and stored element by element. Valkey logs only the command. |
| BITCOUNT, BITOP | A bitmap has one store entry per KiB, and BITOP logs its result. |
| FLUSHDB, FLUSHALL | The keys are removed from the caches and the disk in the background. |
| XGROUP DELCONSUMER | It searches the pending entries of the whole group. |

## Field TTLs

    redis-cli -n 1 hsetex session:7 ex 60 fields 1 token abc
    redis-cli -n 1 httl session:7 fields 1 token

The fields of a hash can have their own TTLs on strong keyspaces in
[data format 2](../../rel/OPERATING.md#upgrade-the-data-format). COPY, RENAME, backup and export keep
them. These points differ from Redis:

- An expired field is missing for every command at once. Redis counts it in HLEN, HDEL and EXISTS
  until it is deleted.
- A small hash keeps its insertion order. Redis orders the fields with a TTL by expiry time.
- The leader deletes expired fields in batches of a few hundred, and publishes `hexpired` for each
  batch. Until then, HLEN and HRANDFIELD read one entry for each expired field.
- `expired_subkeys` of INFO counts a field when it is deleted, which a read does not do.

## Scripts

EVAL, EVALSHA and their read-only forms run Lua 5.1 on strong keyspaces, with Redis's libraries:
`cjson`, `cmsgpack`, `bit` and `struct`. [The sandbox](../scripts/README.md) has its own page.

- A script is atomic. It may use undeclared keys if the keyspace cannot split, as on database 1. If
  `shards` allows more than one shard, a script that leaves the slot of its declared keys is aborted
  without effect, even while there is only one shard.
- A script is aborted after `limits.request_ms` (5 seconds, or 60 in standalone mode, shared by a
  transaction), after 2,000,000,000 steps, at `limits.request_bytes` of memory or writes, or by
  SCRIPT KILL. Its writes are discarded, and the error names the cause.
- While a script runs, other writes to its keyspace wait. Reads do not. `busy-reply-threshold` is 0
  by default, so no client gets `BUSY`. If CONFIG SET gives it a value below `limits.request_ms`,
  a node replies `BUSY` while a script that it runs as a leader has taken longer.
- If the leader fails, the script is resent to the next leader and is executed exactly once. If that
  leader also fails, as it would if the script itself crashes nodes, the caller's connection closes.
- SCRIPT LOAD stores a script beside the [functions](#functions) until SCRIPT FLUSH. It survives
  restarts, and `rkv backup` includes it. Both commands need a majority, and so does looking up a
  script that no node has cached.
- Any node can run a script that another node has cached. A script that arrived only by EVAL may be
  lost with its node or evicted: each node caches the most recently used 64 MiB of them. Clients
  resend a script automatically on `NOSCRIPT`.

The Lua API and the `#!lua` flags are those of Redis 7.4, with these differences:

| in a script or function | difference |
|---|---|
| `no-cluster` | Rejects the call on a keyspace that may have several shards. |
| `allow-stale`, `allow-cross-slot-keys` | No effect. |
| INFO, COMMAND, PUBSUB and similar | They run on the leader, which may not be the client's node. Administrative commands are not allowed. |
| SELECT | It succeeds, but commands on the keys of another database fail. |
| WAIT, WAITAOF | They return 0, because the script's effects have not committed yet. |
| `server` | Another name for `redis`, as in Valkey. `SERVER_NAME` is `redis`. `SERVER_VERSION`, `VALKEY_VERSION` and their `_NUM` forms equal `REDIS_VERSION` and its number. |
| `redis.set_repl` | No effect: all writes are replicated. |
| `redis.log` | Logs at level `debug` with the target `rkv_scripts`, whatever its own level. |
| `os.clock` | Measures elapsed time instead of CPU time. |
| `cjson` | Options last for one call. Nesting is limited to 1,000 levels. |
| statistics | The leader, not the client's node, counts the commands and errors inside a script. Their time counts only for the script. |

## Functions

FUNCTION LOAD stores a library for the whole cluster. Once it has replied, FCALL finds the functions
on every node and in every strong keyspace. A function runs like a script, with the same limits.

- The libraries are stored in the strong keyspace `redis-functions`, which is created on first use.
  They survive FLUSHALL and whatever else that keyspace survives, and `rkv backup` includes them.
  Clients cannot select it.
- FCALL first checks with that keyspace's leader that the node's copy of the libraries is current.
  It therefore takes one more read than EVALSHA, shared by pipelined calls, and needs a majority
  of that keyspace's replicas too.
- A library may take `limits.value_bytes`, and all together 32 MiB or half of
  `limits.request_bytes`, whichever is less. They do not count towards a database's `maxmemory`,
  but FUNCTION LOAD and RESTORE fail with `OOM` while the connection's database is full.
- Each thread that runs functions loads a library on its first call, and may unload it at any time.
  Do not keep state in a library's local variables.
- In a transaction, FCALL must not follow a command that changes the libraries.

## Keyspace events

    redis-cli config set notify-keyspace-events Ex
    redis-cli subscribe __keyevent@1__:expired

Strong keyspaces that have a number in `redis.databases` publish Redis's keyspace events, with the
same flags and channels. Database 0 publishes none, because its replicas do not agree on an order of
writes.

- A subscriber on any node receives events for all keys, after the write commits, in the order of
  each shard's log.
- A user with a `keyspace=` rule receives only the events of those keyspaces.
- An event is sent at most once. It may be lost during a leader change or a network partition. Nodes
  that run a version without events publish none.
- CONFIG SET applies to all nodes. In standalone mode it is [stored](#configuration). Otherwise it
  lasts as long as one node keeps running, and a node that starts learns it within seconds.
  `redis.notify_keyspace_events` sets the initial value.
- `expired` is published when the key is deleted, either by the next write to it or by the leader's
  sweep. In data format 2, the sweep follows an index of expiry times and runs up to ten times a
  second. In format 1, it checks 1,000 keys a second, or 10,000 when many have expired.
- `keymiss` is published for read-only commands, GETEX, GETDEL and GETSET, but not for the source
  keys of other writes.

## Transactions

Transactions on database 1 are atomic. They may include commands about the connection or the node,
such as INFO, CONFIG, CLIENT SETNAME and a SELECT of the current database. These run in order after
the other commands have committed, and not at all if the transaction aborts. AUTH, HELLO, CLIENT
REPLY and the subscription commands are rejected when queued.

The rest of this section is about database 0.

MULTI, EXEC and DISCARD work as in Redis for plain reads and writes: commands are queued, and EXEC
executes them. However:

- Transactions are not isolated. Each command is a separate request with its own quorum. Commands on
  one key take effect in order. Commands on different keys run concurrently, and other clients may
  see some of them before the others.
- A command that is unsupported, unknown or has the wrong number of arguments fails when it is
  queued. EXEC then replies `EXECABORT` and executes nothing.
- SELECT, RKV.USE and AUTH are rejected when queued if they could switch to a strong keyspace. Send
  them before MULTI.
- If a command fails during EXEC, for example without a quorum, its element of the reply is the
  error. The other commands still take effect, as in Redis.
- If the client disconnects, EXEC continues for up to 10 seconds. It does not complete if the node
  fails.
- WATCH is rejected, and so is the following transaction, because database 0 cannot detect changes
  to a watched key.

## Configuration

CONFIG GET and CONFIG SET use Redis's parameter names, syntax and errors. CONFIG SET applies all its
parameters or none, unless the cluster fails while it stores them.

- In [standalone mode](#standalone-mode), a change applies to all nodes and needs a majority. It is
  stored beside the [functions](#functions), survives restarts and is part of a backup. A stored
  value takes precedence over `redis.notify_keyspace_events`. A node that starts waits up to 5
  seconds for the stored values, and otherwise serves with its defaults until it has read them.
- In the default mode, a change applies only to the node that receives it, until that node stops.
  The table notes the exceptions.

| parameters | CONFIG SET |
|---|---|
| `notify-keyspace-events` | takes effect on all nodes |
| `maxmemory`, `maxmemory-policy`, `maxmemory-samples` | changes the connection's strong database on all nodes, and is stored |
| `busy-reply-threshold`, `latency-tracking`, `latency-tracking-info-percentiles`, `slowlog-log-slower-than`, `slowlog-max-len`, `timeout`, `tracking-table-max-keys` | takes effect |
| `requirepass` | takes effect on all nodes and is durable, but only a user without restrictions may set it; CONFIG GET always shows an empty value |
| `stream-node-max-entries` | a value below 100 sets the batch size of approximate trimming, in the shards that the node leads |
| encoding thresholds: `hash-max-*`, `list-max-*`, `set-max-*`, `zset-max-*`, `stream-node-max-bytes`, `list-compress-depth`, `hll-sparse-max-bytes` | is remembered and has no effect: rkv has its own encodings |
| `save`, `rdbcompression`, `stop-writes-on-bgsave-error` | is remembered and has no effect: rkv writes no RDB snapshots |
| `hz`, `dynamic-hz`, `lazyfree-*`, `active-expire-effort`, `activedefrag`, `activerehashing`, `sanitize-dump-payload`, `repl-backlog-size`, `replica-read-only`, `replica-serve-stale-data` | is remembered and has no effect |
| the others that `CONFIG GET *` lists, such as `appendonly`, `databases` and `proto-max-bulk-len` | accepts only the current value, which follows from rkv's configuration |

## The test suites of Redis and redis-py

In standalone mode, rkv is tested with redis-py's suite and with these files of Redis 7.4's Tcl
suite, in its external-server mode: the data types, `keyspace`, `expire`, `scan`, `multi`,
`scripting`, `functions`, `pubsub`, `dump`, `tracking`, `sort`, `geo`, `bitops` and `introspection`.
The tests that Redis passes and rkv does not have these causes:

| cause | suite | the tests need |
|---|---|---|
| Raft replaces Redis's replication | both | SYNC to read the replication stream, REPLICAOF, or `min-replicas-to-write` |
| each database is a separate Raft group | both | MOVE, SWAPDB, or COPY with DB. Some later tests fail on the WATCH or the blocked client that such a test leaves behind. |
| no transfer to another server is atomic | Tcl | MIGRATE |
| rkv has its own encodings | Tcl | a hash with large values in insertion order after raising `hash-max-listpack-value` |
| rkv accounts for memory differently | Tcl | jemalloc, `used_memory_vm_functions`, `mem_not_counted_for_evict`, or a bitmap whose zeros take space |
| parameters of Redis's process | Tcl | CONFIG SET `port`, `rdb-key-save-delay` or `key-load-delay` |
| connections are served concurrently | Tcl | an unanswered command to run before a later one on another connection. These fail only sometimes. |

Tests that need DEBUG are not run on either server. Redis excludes `hash-field-expire` from the
external-server mode; its tests that rkv fails observe expired fields before they are deleted
([Field TTLs](#field-ttls)), or expect the key counts of INFO to be current.

## Client libraries

Standalone clients can connect to any node. Cluster clients learn the ring from CLUSTER SLOTS,
SHARDS or NODES and send each request to the key's first live replica. Keys map to the same slots as
in Redis Cluster. Change membership with `rkv cluster join`, `plan` and `commit`, not with CLUSTER
MEET.

On a strong keyspace, the slot map has one range per shard, with the leader as its master. A node
without a replica of the shard may name another replica at first. For automatic failover in
standalone mode, use [Sentinel](SENTINEL.md).

| when a node fails | client |
|---|---|
| at most one of 300 reads fails | redis-py, ioredis, redis-rs |
| some reads of the failed node's keys fail until it returns | clients that refresh the slot map only after a MOVED (go-redis, node-redis 4, the blocking cluster connection of redis-rs), or that wait for the failed node first (node-redis 6) |

For database 1, give the application the address of one node, or an address that routes to any node.
It keeps working when another node fails. While its own node is down, its connections break, as they
do when a single Redis server restarts.

- Give Redlock a single address too. The nodes act as one Redis server, so they would never grant
  the same lock several times.
- Celery and RQ may lose a job that a worker fetches just as its connection breaks, as on any Redis.
  An RQ worker exits if that happens during a job, so run it under a supervisor.

`scripts/clients` tests all of these clients.
";

/// Command groups that access keys. Their tables have a column for each kind of keyspace.
const KEY_GROUPS: [&str; 12] = [
    "string",
    "bitmap",
    "generic",
    "hash",
    "list",
    "set",
    "sorted-set",
    "stream",
    "hyperloglog",
    "geo",
    "transactions",
    "scripting",
];

/// The start of the last section, up to the rows of its table.
const UNSUPPORTED: &str = "
## Unsupported commands

rkv has no modules, and therefore no JSON or search commands. The tables above give the reasons for
rejecting MOVE, MIGRATE, DEBUG, CONFIG REWRITE and the CLUSTER commands that change the topology.
These subcommands are unknown:

| subcommand | reason |
|---|---|
| `ACL LOAD`, `ACL SAVE` | Users are read when a node starts, and rkv never rewrites its configuration. |
| `LATENCY DOCTOR`, `LATENCY GRAPH` | No latency events are monitored. |
| `MEMORY PURGE` | It is specific to jemalloc. |
| `MODULE LOAD`, `MODULE LOADEX`, `MODULE UNLOAD` | There are no modules. |
| `SCRIPT DEBUG` | A script runs on the leader, where a debugger would hold up all writes. |

These commands are rejected:

| command | error text after the command name |
|---|---|
";

/// Returns the contents of `COMMANDS.md`.
pub fn markdown() -> String {
    let mut text = HEAD.to_owned();
    for group in KEY_GROUPS {
        // Writing to a String cannot fail.
        let _ = write!(
            text,
            "\n## {group}\n\n| command | arity | description | on database 0 | on database 1 |\n|---|---|---|---|---|\n"
        );
        each(group, |spec| {
            let rejected = spec.rejection.map(|reason| format!("rejected: {reason}"));
            let on_quorum = rejected.as_deref().unwrap_or(as_redis(spec.differences));
            let on_raft = match spec.is_served() {
                true => as_redis(spec.on_strong),
                false => "rejected",
            };
            row(spec, &[on_quorum, on_raft], &mut text);
        });
    }
    let mut groups: Vec<&str> = Vec::new();
    for spec in commands() {
        if !groups.contains(&spec.group) && !KEY_GROUPS.contains(&spec.group) {
            groups.push(spec.group);
        }
    }
    for group in groups {
        let _ = write!(
            text,
            "\n## {group}\n\n| command | arity | description | differences from Redis |\n|---|---|---|---|\n"
        );
        each(group, |spec| {
            if spec.is_served() {
                row(spec, &[spec.differences], &mut text);
            }
        });
    }
    unsupported(&mut text);
    text
}

/// Calls `show` for each command and subcommand in `group`.
fn each(group: &str, mut show: impl FnMut(&Spec)) {
    for spec in commands().filter(|spec| spec.group == group) {
        show(spec);
        spec.subcommands().iter().for_each(&mut show);
    }
}

fn as_redis(differences: &'static str) -> &'static str {
    match differences {
        "" => "same as Redis",
        differences => differences,
    }
}

/// Appends the table of unsupported commands outside `KEY_GROUPS`.
fn unsupported(text: &mut String) {
    text.push_str(UNSUPPORTED);
    for spec in commands().filter(|it| !KEY_GROUPS.contains(&it.group)) {
        if let Some(reason) = spec.rejection.filter(|_| !spec.is_served()) {
            let name = spec.text.to_ascii_uppercase();
            let _ = writeln!(text, "| `{name}` | {} |", cell(reason));
        }
    }
}

fn row(spec: &Spec, notes: &[&str], text: &mut String) {
    let name = spec.text.replace('|', " ").to_ascii_uppercase();
    let usage = format!("{name} {}", spec.usage).trim_end().to_owned();
    let (usage, summary) = (cell(&usage), cell(spec.summary));
    let _ = write!(text, "| `{usage}` | {} | {summary} |", spec.arity);
    for remark in notes {
        let _ = match remark {
            &"" => write!(text, "  |"),
            remark => write!(text, " {} |", cell(remark)),
        };
    }
    text.push('\n');
}

/// Escapes `|`, which would start a new table cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}
