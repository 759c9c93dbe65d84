//! Imports and exports of whole Redis servers: RDB files, and SCAN.

use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use rkv_ct::clock::WrongClock;
use rkv_ct::processes::{Node, Processes, Redis, Reply, binary};
use rkv_ct::replies::server::RedisServer;
use serde_json::Value;

/// The expiry time that `scripts/rdb` gives to keys and fields.
const FUTURE_MS: i64 = 4_000_000_000_000;

fn fixture(name: &str) -> String {
    let root = env!("CARGO_MANIFEST_DIR");
    format!("{root}/../crates/rdb/tests/fixtures/{name}.rdb")
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("the path is not UTF-8")
}

fn start(cluster: &Processes, name: &str, settings: &[&str]) -> Result<Node> {
    let mut node = cluster.unstarted(name)?;
    node.sets = settings.iter().map(|it| (*it).to_owned()).collect();
    node.start()?;
    Ok(node)
}

fn call(redis: &mut Redis, line: &str) -> Result<Reply> {
    let reply = redis.call(&Vec::from_iter(line.split(' ')))?;
    ensure!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    Ok(reply)
}

/// Returns the replies to reads of the data that every fixture has.
fn contents(redis: &mut Redis) -> Result<Vec<Reply>> {
    let reads = [
        "SELECT 15",
        "PEXPIRETIME expiring",
        "SELECT 1",
        "GET expiring",
        "SELECT 0",
        "MGET compressed string:-128 string:007 string:",
        "LRANGE list 0 -1",
        "SMISMEMBER intset:64 -1 9223372036854775807 0",
        "ZRANGE zset:small 0 2 WITHSCORES",
        "HMGET hash:large a b",
        "XRANGE stream - +",
        "XPENDING stream workers",
        "XLEN stream:empty",
    ];
    reads.iter().map(|line| call(redis, line)).collect()
}

/// Runs a command that must fail with `code` and say that it has written nothing.
fn expect_rejection(node: &Node, args: &[&str], code: i32, words: &str) -> Result<Value> {
    let (status, mut document) = node.cli_raw(args)?;
    let error = document["error"].take();
    let message = error["message"].as_str().unwrap_or_default();
    let is_explained = message.contains(words) && message.ends_with("nothing was written");
    ensure!(
        status == Some(code) && is_explained && error["written"] == false,
        "{args:?} exited with {status:?}: {error}"
    );
    Ok(error)
}

/// Changes the databases and the libraries of `from` while it is exported, and checks that `to`
/// receives none of the changes. `from` must have a fixture's data, and `to` must be empty.
fn check_export_is_one_point_in_time(from: &Node, to: &Node, path: &Path) -> Result<()> {
    let mut redis = from.redis()?;
    // This exceeds a pipe's buffer, so the export waits in database 0.
    call(&mut redis, "SETRANGE padding 300000 x")?;
    let expected = contents(&mut redis)?;
    let url = format!("http://127.0.0.1:{}", from.http);
    let mut export = Command::new(binary())
        .args(["--node", &url, "--quiet", "export", "--rdb", "-"])
        .args(["--for", "redis"])
        .stdout(Stdio::piped())
        .spawn()?;
    let (mut pipe, mut file) = (export.stdout.take().context("no pipe")?, vec![0]);
    pipe.read_exact(&mut file)?;
    let changes = "RPUSH list late;SELECT 1;SET expiring late;SELECT 7;SET late 1;SELECT 15;\
        DEL expiring;FUNCTION FLUSH";
    for line in changes.split(';') {
        call(&mut redis, line)?;
    }
    pipe.read_to_end(&mut file)?;
    ensure!(export.wait()?.success());
    std::fs::write(path, file)?;
    let imported = to.cli(&["import", "--rdb", text(path)?])?;
    ensure!(contents(&mut to.redis()?)? == expected);
    ensure!(
        imported["keys"] == 37 && imported["libraries"] == 1,
        "{imported}"
    );
    Ok(())
}

#[test]
#[cfg_attr(not(has_redis), ignore = "needs redis-server")]
fn redis_loads_an_exported_file() -> Result<()> {
    let cluster = Processes::start(0, "memory", "batch")?;
    let settings = ["redis.mode=standalone", "listen.sentinel=off"];
    let (node, directory) = (start(&cluster, "one", &settings)?, tempfile::tempdir()?);
    node.cli(&["import", "--rdb", &fixture("redis-7.0")])?;
    node.cli(&["export", "--rdb", text(&directory.path().join("dump.rdb"))?])?;

    let server = RedisServer::start_with(&["--dir", text(directory.path())?])?;
    let mut real = Redis::connect(server.port)?;
    rkv_ct::processes::eventually("Redis has loaded the file", || {
        call(&mut real, "DBSIZE").is_ok()
    })?;
    ensure!(contents(&mut real)? == contents(&mut node.redis()?)?);
    ensure!(call(&mut real, "FCALL hello 0")?.text() == "hello");
    Ok(())
}

#[test]
fn redis_data_moves_in_and_out_completely() -> Result<()> {
    let (cluster, directory) = (
        Processes::start(0, "memory", "batch")?,
        tempfile::tempdir()?,
    );
    let settings = ["redis.mode=standalone", "listen.sentinel=off"];
    let (one, other) = (
        start(&cluster, "one", &settings)?,
        start(&cluster, "other", &settings)?,
    );
    let (mut redis, mut copy) = (one.redis()?, other.redis()?);
    let path = directory.path().join("dump.rdb");
    let exported = text(&path)?;

    let imported = one.cli(&["import", "--rdb", &fixture("redis-7.0")])?;
    ensure!(
        imported["keys"] == 34 && imported["libraries"] == 1,
        "{imported}"
    );
    let expected = contents(&mut redis)?;
    ensure!(expected[1] == Reply::Integer(FUTURE_MS), "{expected:?}");
    one.cli(&["export", "--rdb", exported])?;

    let field_ttls = "HPEXPIRETIME ttl:large FIELDS 3 a b c";
    let times = Reply::Array([FUTURE_MS, -1, FUTURE_MS + 5].map(Reply::Integer).into());
    for name in ["redis-6.2", "redis-7.4", "redis-8.8", "valkey-9.1"] {
        call(&mut redis, "FLUSHALL")?;
        one.cli(&["import", "--rdb", &fixture(name)])?;
        ensure!(contents(&mut redis)? == expected, "{name}");
        ensure!(
            name == "redis-6.2" || call(&mut redis, field_ttls)? == times,
            "{name}"
        );
    }

    let earlier = std::fs::read(&path)?;
    let (status, error) = one.cli_raw(&["export", "--rdb", exported])?;
    ensure!(
        status == Some(2) && error["error"]["reason"] == "field_ttls",
        "{error}"
    );
    ensure!(
        std::fs::read(&path)? == earlier,
        "a failed export changed the file"
    );
    one.cli(&["export", "--rdb", exported, "--for", "valkey"])?;
    other.cli(&["import", "--rdb", exported])?;
    let stream = "XINFO STREAM stream FULL";
    ensure!(contents(&mut copy)? == expected && call(&mut copy, field_ttls)? == times);
    ensure!(call(&mut copy, stream)? == call(&mut redis, stream)?);

    call(&mut copy, "FLUSHALL")?;
    call(&mut copy, "FUNCTION FLUSH")?;
    let url = format!("redis://127.0.0.1:{}", one.redis);
    let imported = other.cli(&["import", "--redis", &url])?;
    ensure!(imported["keys"] == 36, "{imported}");
    // SCAN transfers the remaining TTL, so the expiry time is not exact.
    ensure!(contents(&mut copy)?[2..] == expected[2..] && call(&mut copy, field_ttls)? == times);
    ensure!(call(&mut copy, "XINFO GROUPS stream")? == call(&mut redis, "XINFO GROUPS stream")?);
    ensure!(call(&mut copy, "FCALL hello 0")?.text() == "hello");

    // Cluster mode has no database 15.
    let third = start(&cluster, "third", &[])?;
    let error = expect_rejection(
        &third,
        &["import", "--redis", &url],
        9,
        "--skip-unsupported",
    )?;
    ensure!(error["omitted_databases"][0] == 15, "{error}");

    call(&mut copy, "FLUSHALL")?;
    call(&mut copy, "FUNCTION FLUSH")?;
    check_export_is_one_point_in_time(&one, &other, &path)
}

#[test]
fn each_import_error_has_its_exit_code_and_writes_nothing() -> Result<()> {
    let password = [("RKV_REDIS__PASSWORD", "secret")];
    let cluster = Processes::start_with(1, "memory", "batch", &password)?;
    let (node, directory) = (&cluster.nodes[0], tempfile::tempdir()?);
    let (good, path) = (fixture("redis-7.4"), directory.path().join("input"));
    let (bytes, input) = (std::fs::read(&good)?, text(&path)?);
    let mut flipped = bytes.clone();
    *flipped.last_mut().context("the fixture is empty")? ^= 1;
    let with_commands = [&bytes[..], b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n"].concat();
    let cases: [(&[u8], _, _); 8] = [
        (&bytes[..bytes.len() - 1], 6, "truncated"),
        (&bytes[..3], 6, "truncated"),
        (&flipped, 7, "checksum"),
        (
            b"REDIS0099\x63\x03key",
            8,
            "type byte 99 at byte 14, in key 'key'",
        ),
        (b"{\"key\":\"a\",\"value\":\"1\"}\n", 2, "has JSON lines"),
        (b"BZh9", 2, "bzip2 -dc"),
        (&with_commands, 2, "append-only file"),
        (b"", 2, "is empty"),
    ];
    for (contents, code, words) in cases {
        std::fs::write(&path, contents)?;
        expect_rejection(
            node,
            &["import", "--rdb", input, "--skip-unsupported"],
            code,
            words,
        )?;
    }
    expect_rejection(node, &["import", &good], 2, "rkv import --rdb")?;
    let import = |more: &[&'static str]| [&["import", "--rdb", &good[..]], more].concat();
    expect_rejection(
        node,
        &import(&["--keyspace", "strong"]),
        2,
        "databases 0, 1, 15",
    )?;
    for (login, words) in [
        ("", "requires a password"),
        (":wrong@", "rejected the user name"),
    ] {
        let url = format!("redis://{login}127.0.0.1:{}", node.redis);
        expect_rejection(node, &["import", "--redis", &url], 4, words)?;
    }

    // In cluster mode, database 0 is not strong, and there is no database 15.
    let error = expect_rejection(node, &import(&[]), 9, "--skip-unsupported")?;
    let unsupported = error["unsupported"].as_array().context("no list of keys")?;
    let mut keys = Vec::from_iter(unsupported.iter().filter_map(|it| it["key"].as_str()));
    keys.sort_unstable();
    ensure!(
        keys == [
            "expiring",
            "list",
            "stream",
            "stream:empty",
            "ttl:large",
            "ttl:small"
        ],
        "{error}"
    );
    let checked = node.cli(&import(&["--skip-unsupported", "--check"]))?;
    ensure!(
        checked["keys"] == 30 && checked["written"] == false,
        "{checked}"
    );
    let mut redis = node.redis()?;
    call(&mut redis, "AUTH secret")?;
    ensure!(call(&mut redis, "DBSIZE")? == Reply::Integer(0));
    ensure!(call(&mut redis, "FUNCTION LIST")? == Reply::Array(Vec::new()));

    node.cli(&import(&["--skip-unsupported"]))?;
    ensure!(call(&mut redis, "DBSIZE")? == Reply::Integer(29));
    expect_rejection(node, &import(&["--skip-unsupported"]), 11, "--overwrite")?;
    let library = "#!lua name=greetings\nredis.register_function('hello', function() return 1 end)";
    ensure!(
        redis
            .call(&["FUNCTION", "LOAD", "REPLACE", library])?
            .text()
            == "greetings"
    );
    expect_rejection(
        node,
        &import(&["--skip-unsupported"]),
        11,
        "library 'greetings'",
    )?;
    node.cli(&import(&["--skip-unsupported", "--overwrite"]))?;
    ensure!(
        call(&mut redis, "SELECT 1")
            .and_then(|_| call(&mut redis, "FCALL hello 0"))?
            .text()
            == "hello"
    );
    Ok(())
}

#[test]
fn import_from_a_host_whose_clock_is_ahead_keeps_live_keys() -> Result<()> {
    const DAY_MS: i64 = 86_400_000;
    // The node is a day behind, so this host is a day ahead of it.
    let clock = WrongClock::new()?;
    clock.set(&[("node1", -DAY_MS)])?;
    let mut environment = clock.environment();
    environment.push(("RKV_REDIS__MODE".to_owned(), "standalone".to_owned()));
    let environment = Vec::from_iter(environment.iter().map(|(name, it)| (&**name, &**it)));
    let cluster = Processes::start_with(1, "fjall", "batch", &environment)?;
    let (node, dir) = (&cluster.nodes[0], tempfile::tempdir()?);
    let (mut redis, path) = (node.redis()?, dir.path().join("dump.rdb"));
    call(&mut redis, "SET key value EX 3600")?;
    node.cli(&["export", "--rdb", text(&path)?])?;
    call(&mut redis, "DEL key")?;
    node.cli(&["import", "--rdb", text(&path)?])?;
    ensure!(call(&mut redis, "GET key")?.text() == "value");
    Ok(())
}

#[test]
fn stream_that_servers_encode_differently_needs_an_encoding() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    let value = "x".repeat(16_378);
    call(
        &mut node.database(1)?,
        &format!("XADD stream * field {value}"),
    )?;
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("dump.rdb");
    let export = ["export", "--rdb", text(&path)?, "--for", "valkey"];
    let (code, report) = node.cli_raw(&export)?;
    ensure!(code == Some(2) && !path.exists(), "{report}");

    for (encoding, size) in [("old", &b"\x00\xff\xff"[..]), ("new", b"\x7f\xff")] {
        node.cli(&[&export[..], &["--stream-encoding", encoding]].concat())?;
        let element = [value.as_bytes(), size].concat();
        let file = std::fs::read(&path)?;
        ensure!(file.windows(element.len()).any(|bytes| bytes == element));
    }
    Ok(())
}
