//! Behaviour of Redis that needs a whole node: COMMAND, Pub/Sub, OBJECT, WATCH and INFO.

use std::time::Duration;

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, Redis, Reply, eventually};
use rkv_resp::Protocol;

use super::messages::strong;

fn call(redis: &mut Redis, line: &str) -> Result<Reply> {
    redis.call(&Vec::from_iter(line.split(' ')))
}

/// Returns the reply as one line, arrays flattened.
fn text(redis: &mut Redis, line: &str) -> Result<String> {
    fn flat(reply: &Reply) -> String {
        match reply {
            Reply::Array(items) => Vec::from_iter(items.iter().map(flat)).join(" "),
            other => other.text(),
        }
    }
    Ok(flat(&call(redis, line)?))
}

fn expect(redis: &mut Redis, table: &[(&str, &str)]) -> Result<()> {
    for (line, expected) in table {
        let reply = text(redis, line)?;
        ensure!(reply == *expected, "{line}: {reply}, not {expected}");
    }
    Ok(())
}

fn info_field(redis: &mut Redis, name: &str) -> Option<String> {
    let info = text(redis, "INFO").ok()?;
    let mut fields = info.lines().filter_map(|line| line.split_once(':'));
    Some(fields.find(|field| field.0 == name)?.1.to_owned())
}

#[test]
fn getkeys_knows_the_commands_of_strong_keyspaces() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let table = [
        ("COMMAND GETKEYS LPUSH a b", "a"),
        ("COMMAND GETKEYS ZUNIONSTORE d 2 a b", "d a b"),
        ("COMMAND GETKEYS SORT a BY w_* STORE b STORE c", "a c"),
        ("COMMAND GETKEYS EVAL script 1 a b", "a"),
        (
            "COMMAND GETKEYSANDFLAGS COPY a b",
            "a RO access b OW update",
        ),
    ];
    expect(&mut cluster.nodes[0].redis()?, &table)
}

#[test]
fn subscriptions_are_confirmed_while_replies_are_off() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        for command in ["subscribe", "psubscribe", "ssubscribe", "unsubscribe"] {
            let mut connection = Redis::open(cluster.nodes[0].redis, protocol, None)?;
            // RESET replies in any case, so a missing confirmation is not a timeout.
            let request = format!("CLIENT REPLY OFF\r\n{command} c\r\nRESET\r\nPING\r\n");
            let reply = String::from_utf8(connection.say(request.as_bytes())?)?;
            ensure!(reply.contains(command), "{protocol:?} {command}: {reply}");
        }
    }
    Ok(())
}

#[test]
fn object_and_memory_describe_collections_on_database_0() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let redis = &mut cluster.nodes[0].redis()?;
    let members = String::from_iter((0..3_000).map(|n| format!(" member{n:04}")));
    let table = [
        ("HSET h f v", "1"),
        ("SADD numbers 1 2", "2"),
        ("ZADD z 1 a", "1"),
        (&format!("SADD large{members}"), "3000"),
        ("OBJECT ENCODING h", "listpack"),
        ("OBJECT ENCODING numbers", "intset"),
        ("OBJECT ENCODING z", "listpack"),
        ("OBJECT ENCODING large", "hashtable"),
        ("OBJECT REFCOUNT h", "1"),
    ];
    expect(redis, &table)?;
    for (line, range) in [
        ("OBJECT IDLETIME h", 0..600),
        ("MEMORY USAGE h", 3..200),
        ("MEMORY USAGE large", 24_000..36_000),
    ] {
        let reply = call(redis, line)?;
        let is_plausible = matches!(reply, Reply::Integer(number) if range.contains(&number));
        ensure!(is_plausible, "{line}: {reply:?}");
    }
    Ok(())
}

#[test]
fn database_0_serves_newer_options_or_names_the_remedy() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let redis = &mut cluster.nodes[0].redis()?;
    let table = [
        ("HSET h f v", "1"),
        ("HSCAN h 0 NOVALUES", "0 f"),
        ("ZADD z 0.1 a 2 b", "2"),
        ("ZSCAN z 0 NOSCORES MATCH b", "0 b"),
        ("ZRANK z a WITHSCORE", "0 0.1"),
        ("ZREVRANK z a withscore", "1 0.1"),
        ("ZRANK z a WITHSCORES", "ERR syntax error"),
        ("SADD n 10 9 -1", "3"),
        ("SMEMBERS n", "-1 9 10"),
    ];
    expect(redis, &table)?;
    for line in ["SET k a IFEQ b", "DELIFEQ k a", "DELEX k", "LCS a b"] {
        let reply = text(redis, line)?;
        ensure!(reply.contains("SELECT 1"), "{line}: {reply}");
    }
    Ok(())
}

#[test]
fn blocked_clients_are_woken_as_in_redis() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let port = cluster.nodes[0].redis;
    let other = &mut strong(port)?;
    let block = |other: &mut Redis, line: &str, blocked: &str| -> Result<Redis> {
        let mut client = strong(port)?;
        client.send(&Vec::from_iter(line.split(' ')))?;
        eventually("the client is blocked", || {
            info_field(other, "blocked_clients").is_some_and(|count| count == blocked)
        })?;
        Ok(client)
    };
    call(other, "SET text a")?;

    // An error unblocks a client only once its key has the right type.
    let mut mover = block(other, "BRPOPLPUSH a text 0", "1")?;
    expect(other, &[("SET a b", "OK"), ("DEL a", "1")])?;
    ensure!(!mover.is_readable_within(Duration::from_millis(20))?);
    call(other, "LPUSH a x")?;
    ensure!(mover.reply()?.text().starts_with("WRONGTYPE"));

    // A blocked move does not hold up the clients that wait on its destination.
    let _mover = block(other, "BRPOPLPUSH empty b 0", "1")?;
    let mut popper = block(other, "BLPOP b 0", "2")?;
    call(other, "LPUSH b x")?;
    ensure!(matches!(popper.reply()?, Reply::Array(popped) if popped.len() == 2));

    // A blocked consumer exists, and a flush unblocks it even behind a blocked pop.
    let _popper = block(other, "BLPOP s 0", "2")?;
    call(other, "XGROUP CREATE s g $ MKSTREAM")?;
    let mut reader = block(other, "XREADGROUP GROUP g ann BLOCK 0 STREAMS s >", "3")?;
    eventually("the consumer is listed", || {
        let consumers = text(other, "XINFO CONSUMERS s g").unwrap_or_default();
        consumers.starts_with("name ann") && consumers.ends_with("inactive -1")
    })?;
    call(other, "FLUSHDB")?;
    ensure!(reader.reply()?.text().starts_with("NOGROUP"));
    Ok(())
}

#[test]
fn blocked_claim_receives_an_entry_once_it_is_idle_or_released() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let port = cluster.nodes[0].redis;
    let (reader, other) = (&mut strong(port)?, &mut strong(port)?);
    call(other, "XGROUP CREATE s g $ MKSTREAM")?;
    for (min_idle_ms, commands) in [
        (
            50,
            "MULTI;XADD s 1 f v;XREADGROUP GROUP g ann STREAMS s >;EXEC",
        ),
        (3_600_000, "XNACK s g FAIL IDS 1 1"),
    ] {
        let read =
            format!("XREADGROUP GROUP g c{min_idle_ms} BLOCK 0 CLAIM {min_idle_ms} STREAMS s >");
        reader.send(&Vec::from_iter(read.split(' ')))?;
        eventually("the reader blocks", || {
            text(other, "XINFO CONSUMERS s g")
                .is_ok_and(|it| it.contains(&format!("c{min_idle_ms}")))
        })?;
        for line in commands.split(';') {
            call(other, line)?;
        }
        ensure!(matches!(reader.reply()?, Reply::Array(streams) if streams.len() == 1));
    }
    let reply = text(
        reader,
        "XREADGROUP GROUP g bob BLOCK 0 CLAIM 50 STREAMS s >",
    )?;
    ensure!(
        reply.starts_with("s 1-0 f v") && reply.ends_with(" 3"),
        "{reply}"
    );
    Ok(())
}

#[test]
fn exec_aborts_only_if_a_watched_key_changed() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let (mut watcher, mut other) = (
        strong(cluster.nodes[0].redis)?,
        strong(cluster.nodes[0].redis)?,
    );
    let mut wrong = Vec::new();
    for (watched, commands, aborts) in [
        ("absent", "FLUSHDB", false),
        ("present", "FLUSHDB", true),
        ("absent", "SET absent 1;FLUSHDB", true),
        ("present", "SUNIONSTORE copy present", false),
        ("present", "COPY present copy", false),
        ("copy", "COPY present copy", true),
        ("absent", "DEL absent present", false),
        ("present", "DEL absent present", true),
        ("present", "SMOVE present copy a", true),
        ("part", "SMOVE present part a", false),
        ("part", "SMOVE present part b", true),
    ] {
        call(&mut other, "FLUSHDB")?;
        call(&mut other, "SADD part a")?;
        call(&mut other, "SADD present a b")?;
        call(&mut watcher, &format!("WATCH {watched}"))?;
        for command in commands.split(';') {
            call(&mut other, command)?;
        }
        call(&mut watcher, "MULTI")?;
        call(&mut watcher, "ECHO committed")?;
        if (text(&mut watcher, "EXEC")? != "committed") != aborts {
            wrong.push((watched, commands));
        }
    }
    ensure!(wrong.is_empty(), "{wrong:?}");
    Ok(())
}

#[test]
fn info_fields_are_measured_or_absent() -> Result<()> {
    let limit = [("RKV_LIMITS__MEMORY_BYTES", "67108864")];
    let cluster = Processes::start_with(1, "memory", "batch", &limit)?;
    let redis = &mut strong(cluster.nodes[0].redis)?;
    for line in ["SET k v EX 1000", "GET k", "GET k", "GET absent"] {
        call(redis, line)?;
    }
    for (name, expected) in [
        ("maxmemory", Some("0")),
        ("keyspace_hits", Some("2")),
        ("keyspace_misses", Some("1")),
        ("blocked_clients", Some("0")),
        ("expired_keys", Some("0")),
    ] {
        let value = info_field(redis, name);
        ensure!(value.as_deref() == expected, "{name}: {value:?}");
    }
    expect(
        &mut cluster.nodes[0].redis()?,
        &[("CONFIG GET maxmemory", "maxmemory 67108864")],
    )?;
    let mut blocked = strong(cluster.nodes[0].redis)?;
    std::thread::scope(|scope| {
        let pop = scope.spawn(|| call(&mut blocked, "BLPOP q 60"));
        let mut wait_for = |count: &str| {
            eventually("blocked_clients follows the blocked client", || {
                info_field(redis, "blocked_clients").as_deref() == Some(count)
            })
        };
        wait_for("1")?;
        call(&mut strong(cluster.nodes[0].redis)?, "RPUSH q job")?;
        wait_for("0")?;
        ensure!(pop.join().is_ok_and(|reply| reply.is_ok()));
        Ok(())
    })
}
