//! Writes `crates/redis/COMMANDS.md` from the table of commands.
//!
//! A test compares the file with this; `cargo run -p rkv-resp --example commands > crates/redis/COMMANDS.md` writes it anew.

use std::fmt::Write as _;

use crate::command::{Spec, commands};
use crate::refusals;

const HEAD: &str = "\
# Commands

Made from the table of commands (`crates/resp/src/table`); do not edit. To make it anew:

    cargo run -p rkv-resp --example commands > crates/redis/COMMANDS.md

RESP2 and RESP3, inline commands, and the errors of Redis 7 letter by letter. `scripts/replies` holds the replies against
those of a real redis-server.

What is different everywhere:

- Any node takes any key: `MOVED`, `ASK` and `CROSSSLOT` are never sent. A command of several keys does each by itself.
- A failure of a quorum begins with its remedy. `TRYAGAIN`: not applied anywhere, or a read without a quorum; retry freely.
  `UNKNOWN k of w answered; the write may have been applied`: look before writing again. `CLUSTERDOWN` and `NOREPLICAS`:
  nothing was sent. `BUSY`: too much to do, nothing was applied. `OOM`: disk or memory is full, nothing was applied.
- What needs an answer that all replicas agree on (NX, XX, GETSET, APPEND, scripts, ...) is refused on database 0: of two writers who
  race, both would believe that they won. Database 1 serves it. Such errors name the remedy, whatever the arguments; COMMAND lists these
  commands too, so that cluster clients send them and their users read why.
- A value above `limits.value_bytes` gets an error and the connection goes on: up to 512 MiB of a request that is too large are read
  and dropped. What claims to be larger ends the connection.
- Arity: a negative number is the least number of words, the name counted.

Of several keys (MGET, MSET, DEL) each is read or written by itself, with its own quorum. When one fails the reply is its error, with how
many of how many failed; the others of an MSET are written. FLUSHALL empties the whole cluster whichever node is asked, and answers when
every reachable node knows, within a second or two; what absent nodes still hold stays deleted when they come back.

## Hashes, sets and sorted sets on database 0

They merge. Each field or member is written by itself, so a write costs as much in a large hash as in a small one, and:

- Of two clients that set different fields at once both are there, also where they began the hash. Of two that set one field the later write holds.
- DEL, SET and EXPIRE take all that was there. What is written at the same time is lost with it, or begins a new hash: there is never one of which a
  rest lives on.
- Where two clients begin one key at once as different types, it becomes one of them.
- Nothing that names several fields, members or keys is atomic.
- HGETALL, SMEMBERS, the ranges of sorted sets, HLEN, SCARD and ZCARD read all of it. What takes more than `limits.value_bytes` is refused there: HSCAN, SSCAN
  and ZSCAN return it in pages. They need r owners of the key that are up, while GET can do with nodes that stand in for them.
- Older versions would drop them. So the first one is written only when all members run a version that has them, and none that has not can come back then:
  `rkv cluster status` says so.

## Counters on database 0

`rkv keyspace set default counters=true` lets INCR, DECR, INCRBY and DECRBY merge; the same for any other keyspace of rule `lww`. Every node then
counts for itself, and the number is the sum:

- No acknowledged count is lost, and none is counted twice, whichever nodes die or are cut off. After `UNKNOWN` it was counted once or not at all.
- A reply is what one node sees at that moment. Two callers at once may be told the same number, so it is no id and no lock: database 1 gives those.
- SET, DEL and EXPIRE take all that was counted before. What is counted at the same time is gone with it, or counts from there.
- Each count reads and writes a majority of the replicas, whatever r and w the keyspace has.
- A key keeps 60 to 100 bytes for each start of a node that has counted there since its last SET, DEL or end, and for each count that ended in `UNKNOWN`
  or needed a node to stand in for an owner. GET reads them all. A hundred restarts make 10 KB of a key that is never set, deleted or ended; to fold them
  stop counting, GET the number, and SET it.
- All members must run a version that knows such numbers, and none that does not can come back. `counters=true` stays.

## Values side by side

`rkv keyspace create carts rule=siblings` makes a keyspace that keeps what was written at the same time, for applications that merge it themselves.
`RKV.USE carts` or `redis.databases` leads there.

- `RKV.GET key` returns all values, the latest first, and their context. `RKV.PUT key value CONTEXT c` takes the place of those, and of no others;
  without a context the value lies beside all that are there. `RKV.DELETE key CONTEXT c` deletes those, without a context all.
- GET answers the latest. SET and DEL take the place of all that a majority shows; what is written at the same moment stays beside them.
- A key has at most 100 values. One more is refused with the remedy: read them all, and write one with their context.
- EXPIRE is for the key with all its values. DBSIZE counts deleted keys until their traces go (`delete.grace_s`). Hashes, sets, sorted sets and counters are refused there.

## Database 1

`SELECT 1`, or `redis-cli -n 1`, chooses the keyspace `strong` (`redis.databases`). What this page says of quorums is about database 0. There:

- Every command takes effect at one moment, on all of its keys, and a reply means that a majority of the replicas has it on disk. With three
  nodes any one may die.
- All of Redis's types work, with the options that database 0 refuses. MULTI and EXEC are atomic, and WATCH works.
- BLPOP and its like wait, first come first served. When a leader changes those who wait come in any order.
- Small hashes and sets are returned in the order of their hashes, not in that of insertion.
- The commands of a pipeline take effect in their order. What PUBLISH tells behind writes is heard once these hold.
- A strong keyspace with several shards (`rkv keyspace create accounts rule=strong shards=1..16`) answers `CROSSSLOT` to a command, transaction or
  script whose keys do not share a slot. DBSIZE, KEYS, RANDOMKEY and FLUSHDB ask each shard, and are not one atomic command there.
- FLUSHALL empties database 1 alone there, and leaves it alone when it is asked of database 0.
- While the node reaches no leader, commands wait up to 10 seconds. Then the error is `LOADING`, and nothing was applied: clients know
  that code and retry. If a command may have been applied and no reply came, the connection closes, as it does when Redis dies.
- After 10 seconds without a leader, new commands fail with `LOADING` immediately and blocked clients are disconnected. Subscribers of any
  database are disconnected after 10 seconds without most of the members.
- When no majority of the replicas has free space, a command, transaction or script that adds data fails as a whole with `OOM`. Reads,
  deletes, pops, list moves and expiry keep working.
- The first request begins the keyspace, once all members run a version that has it. Older versions cannot come back into the cluster from then on.
  That one takes up to three seconds longer, until a second node has a copy.

## Scripts

EVAL, EVALSHA and their read-only forms run Lua 5.1 on strong keyspaces, with the libraries that Redis has: `cjson`, `cmsgpack`, `bit`, `struct`.

[The sandbox](../scripts/README.md) has its own page.

- A script is atomic. It may use keys that it did not declare if the keyspace cannot split, as on database 1. If `shards` allows more than one, a
  script that leaves the slot of its declared keys is aborted without effect, even while there is only one shard.
- It is ended after 5 seconds, 2,000,000,000 steps or 64 MiB of memory, and by SCRIPT KILL. Nothing of it holds then, and the error says which it
  was. Other writes to its keyspace wait while it runs, reads do not.
- A script whose leader dies is sent to the next one, and is carried out once. Should that die as well, as it would of a script that brings nodes
  down, the caller's connection ends.
- All nodes find a script that one was given. SCRIPT LOAD gives it to all that are up, so it outlives the node that was told. A script that
  only EVAL brought may be lost with its node, or evicted: a node caches the most recently used 64 MiB of them.
  Clients that are told `NOSCRIPT` send it again by themselves.

## Keyspace events

    redis-cli config set notify-keyspace-events Ex
    redis-cli subscribe __keyevent@1__:expired

Strong keyspaces that have a number in `redis.databases` publish Redis's events, with its letters and channels. Database 0 publishes none: its
replicas agree on no order of writes.

- A subscriber of any node hears of all keys, once the write is committed, in the order of each shard's log.
- A user with a `keyspace=` rule receives only the events of those keyspaces.
- An event is sent at most once. It may be lost when its leader changes or a node is cut off. Nodes of versions without events publish none.
- CONFIG SET holds for all nodes as long as one of them runs; one that starts learns it within seconds. `redis.notify_keyspace_events` holds from the
  start.
- `expired` comes when the key is deleted: by the next write to it, or by its leader, which walks 1,000 keys a second, and 10,000 where many have expired.
- There is no `keymiss`, and no `xgroup-createconsumer` for a consumer that a read or claim brings. SMOVE reports `sadd` also for a member that was there.

## Transactions

On database 1 they are atomic. What follows is about database 0.

MULTI, EXEC and DISCARD work as in Redis for plain reads and writes: commands are queued, and EXEC carries them out. What one must know:

- Not isolated: each command is one request with its own quorum. Those on one key take effect in their order; those on different keys go
  side by side, and other clients may see some of them before the others.
- A command that is refused, unknown, or has the wrong number of arguments is told when it is queued; EXEC then answers `EXECABORT` and
  carries out nothing.
- SELECT, RKV.USE and AUTH are rejected when queued if they could switch to a strong keyspace. Send them before MULTI.
- When a command fails at EXEC, for want of a quorum for example, its place in the reply holds the error. The others stand, as in Redis.
- EXEC is carried out to its end although the client is gone, for up to 10 seconds; not if the node dies meanwhile.
- WATCH is refused, and so is the transaction behind it: nothing here can tell whether a watched key was changed.

## Client libraries

Plain clients talk to any node. Cluster clients learn the ring from CLUSTER SLOTS, SHARDS or NODES and go straight to the first live replica
of a key; keys have the same slots as in Redis Cluster. Members change by `rkv cluster join`, `plan` and `commit`, never by CLUSTER MEET.

| when a node dies | client |
|---|---|
| at most one of 300 reads fails | redis-py, ioredis, redis-rs |
| some reads of the dead node's keys fail until it is back | those that ask for the slots again only after a MOVED (go-redis, node-redis 4, the blocking cluster connection of redis-rs), or wait for the dead node first (node-redis 6) |

Applications on database 1 are given the address of one node, or one that leads to any. When another node dies they go on; while their own is
away their connections break, as with one Redis that restarts.

- Redlock takes one address as well: the nodes are one Redis, and would never grant a lock several times.
- Celery and RQ may lose the job that a worker takes just when its connection breaks, as on any Redis. RQ's worker ends if that happens within a
  job: something is to start it again.

`scripts/clients` tries them all.
";

/// Groups of commands about keys, which both kinds of keyspace serve, each in its way.
const OF_KEYS: [&str; 12] = [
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

/// The whole file.
pub fn markdown() -> String {
    let mut text = HEAD.to_owned();
    for group in OF_KEYS {
        // Writing to a String cannot fail.
        let _ = write!(
            text,
            "\n## {group}\n\n| command | arity | does | on database 0 | on database 1 |\n|---|---|---|---|---|\n"
        );
        each(group, |spec| {
            let ways = [spec.differences, spec.on_strong].map(as_redis);
            row(spec, &ways, &mut text);
        });
        for refused in refusals::all().iter().filter(|it| it.group == group) {
            let on_strong = match refused.summary {
                Some(_) => as_redis(refused.differences),
                None => "refused",
            };
            let name = refused.name.to_ascii_uppercase();
            let usage = format!("{name} {}", refused.usage);
            let _ = writeln!(
                text,
                "| `{}` | {} | {} | refused: {} | {} |",
                cell(usage.trim_end()),
                refused.arity,
                refused.summary.unwrap_or_default(),
                cell(refused.text),
                cell(on_strong),
            );
        }
    }
    let mut groups: Vec<&str> = Vec::new();
    for spec in commands() {
        if !groups.contains(&spec.group) && !OF_KEYS.contains(&spec.group) {
            groups.push(spec.group);
        }
    }
    for group in groups {
        let _ = write!(
            text,
            "\n## {group}\n\n| command | arity | does | differs from Redis |\n|---|---|---|---|\n"
        );
        each(group, |spec| row(spec, &[spec.differences], &mut text));
    }
    refused(&mut text);
    text
}

/// Shows the rows of a group, subcommands too.
fn each(group: &str, mut show: impl FnMut(&Spec)) {
    for spec in commands().filter(|spec| spec.group == group) {
        show(spec);
        spec.subcommands().iter().for_each(&mut show);
    }
}

fn as_redis(differences: &'static str) -> &'static str {
    match differences {
        "" => "as Redis",
        differences => differences,
    }
}

/// What is refused everywhere and is not about keys.
fn refused(text: &mut String) {
    text.push_str("\n## Refused\n\n| command | told: the name, and |\n|---|---|\n");
    let others = refusals::all().iter();
    for refused in others.filter(|it| !OF_KEYS.contains(&it.group)) {
        let name = refused.name.to_ascii_uppercase();
        let _ = writeln!(text, "| `{name}` | {} |", cell(refused.text));
    }
}

fn row(spec: &Spec, ways: &[&str], text: &mut String) {
    let name = spec.text.replace('|', " ").to_ascii_uppercase();
    let usage = format!("{name} {}", spec.usage).trim_end().to_owned();
    let (usage, summary) = (cell(&usage), cell(spec.summary));
    let _ = write!(text, "| `{usage}` | {} | {summary} |", spec.arity);
    for way in ways {
        let _ = match way {
            &"" => write!(text, "  |"),
            way => write!(text, " {} |", cell(way)),
        };
    }
    text.push('\n');
}

/// A bar would begin the next cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}
