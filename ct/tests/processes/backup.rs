//! Backup and restore, export and import, on real nodes.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, Redis, Reply, set_all};

/// Runs commands and fails if any of them returns an error.
fn run_all(redis: &mut Redis, lines: &[&str]) -> Result<()> {
    for line in lines {
        let words: Vec<&str> = line.split(' ').collect();
        let reply = redis.call(&words)?;
        ensure!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
    Ok(())
}

/// Returns the replies to reads of a key of every type.
fn read_all_types(node: &Node, database: &str) -> Result<Vec<Reply>> {
    let mut redis = node.redis()?;
    run_all(&mut redis, &[&format!("SELECT {database}")])?;
    let on_both = [
        "GET text",
        "PEXPIRETIME text",
        "HGETALL hash",
        "SMEMBERS set",
        "ZRANGE zset 0 -1 WITHSCORES",
        "PEXPIRETIME zset",
        "DBSIZE",
    ];
    let on_strong = [
        "LRANGE list 0 -1",
        "XRANGE stream - +",
        "XPENDING stream workers",
        "XINFO STREAM stream FULL",
        "HPEXPIRETIME hash FIELDS 2 f1 f2",
        "HPEXPIRETIME large FIELDS 2 f1 f2",
    ];
    let more = if database == "1" { &on_strong[..] } else { &[] };
    let reads = on_both.iter().chain(more);
    reads
        .map(|line| redis.call(&line.split(' ').collect::<Vec<_>>()))
        .collect()
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("the path is not UTF-8")
}

/// Verifies that a backup covers every type, expiry time and keyspace, that it fits a cluster of
/// another size, and that a corrupt file is detected.
#[test]
fn backup_of_three_nodes_restores_into_one() -> Result<()> {
    let mut cluster = Processes::cluster(3, "memory")?;
    let other = cluster.another("other")?;
    for database in ["0", "1"] {
        let mut redis = cluster.nodes[1].redis()?;
        run_all(&mut redis, &[&format!("SELECT {database}")])?;
        let keys = (0..2_000).map(|it| (format!("key{it}"), format!("{database}-{it}")));
        set_all(&mut redis, keys)?;
        let mut lines = vec![
            "SET text a PXAT 4000000000000".to_owned(),
            "ZADD zset 0.1 a -inf b 3 c".to_owned(),
            "PEXPIREAT zset 4000000000001".to_owned(),
        ];
        for number in 0..100 {
            lines.push(format!("HSET hash f{number} {number}"));
            lines.push(format!("SADD set {number}"));
        }
        if database == "1" {
            lines.extend((0..300).map(|it| format!("RPUSH list {it}")));
            lines.extend((1..20).map(|it| format!("XADD stream {it}-0 f {it}")));
            lines.push("XGROUP CREATE stream workers 0".to_owned());
            lines.push("XREADGROUP GROUP workers ann COUNT 5 STREAMS stream >".to_owned());
            lines.push("XGROUP CREATECONSUMER stream workers idle".to_owned());
            lines.push("XDEL stream 3-0 19-0".to_owned());
            let fields = String::from_iter((0..600).map(|it| format!(" f{it} {it}")));
            lines.push(format!("HSET large{fields}"));
            let expire = |key| format!("HPEXPIREAT {key} 4000000000002 FIELDS 1 f1");
            lines.extend(["hash", "large"].map(expire));
        }
        run_all(
            &mut redis,
            &lines.iter().map(String::as_str).collect::<Vec<_>>(),
        )?;
    }
    let node = &cluster.nodes[0];
    node.cli(&["keyspace", "create", "carts", "rule=siblings"])?;
    run_all(
        &mut node.redis()?,
        &["RKV.USE carts", "RKV.PUT cart pear", "RKV.PUT cart plum"],
    )?;
    let dir = tempfile::tempdir()?;
    let backup_dir = dir.path().join("backup");
    let backup_dir = text(&backup_dir)?;
    let first = node.cli(&["backup", backup_dir])?;
    ensure!(
        first["keyspaces"].as_array().context("keyspaces")?.len() == 3,
        "{first}"
    );

    // Reading the keys with commands gives the same lines as a snapshot does.
    let strong = ["backup", backup_dir, "--keyspace", "strong"];
    for (options, is_point_in_time) in [(&["--no-snapshot"][..], false), (&[], true)] {
        let again = &node.cli(&[&strong, options].concat())?["keyspaces"][0];
        let is_expected = again["written_bytes"] == 0 && again["point_in_time"] == is_point_in_time;
        ensure!(is_expected, "{again}");
    }

    let mut redis = node.redis()?;
    run_all(&mut redis, &["DEL key7", "SET key8 changed"])?;
    let second = node.cli(&["backup", backup_dir])?;
    let written = |of: &serde_json::Value| of["keyspaces"][0]["written_bytes"].as_u64();
    ensure!(
        written(&second) < Some(500) && written(&first) > Some(5_000),
        "{first} {second}"
    );
    cluster.nodes[2].kill()?;

    let restored = other.cli(&["restore", backup_dir])?;
    ensure!(restored["ok"] == true, "{restored}");
    for database in ["0", "1"] {
        let (before, after) = (
            read_all_types(&cluster.nodes[0], database)?,
            read_all_types(&other, database)?,
        );
        ensure!(before == after, "{database}: {before:?} became {after:?}");
    }
    let carts = dir.path().join("carts.jsonl");
    other.cli(&["export", "--keyspace", "carts", text(&carts)?])?;
    let carts = std::fs::read_to_string(carts)?;
    ensure!(
        carts == "{\"key\":\"cart\",\"siblings\":[\"pear\",\"plum\"]}\n",
        "{carts}"
    );
    let mut there = other.redis()?;
    ensure!(there.call(&["GET", "key7"])? == Reply::Bulk(None));
    ensure!(there.call(&["GET", "key8"])?.text() == "changed");

    let again = other.cli_raw(&["restore", backup_dir])?;
    ensure!(
        again.0 == Some(4) && again.1["error"]["reason"] == "has_keys",
        "{again:?}"
    );
    other.cli(&["restore", backup_dir, "--overwrite"])?;
    ensure!(there.call(&["DBSIZE"])? == redis.call(&["DBSIZE"])?);
    let copy = [
        "restore",
        backup_dir,
        "--keyspace",
        "strong",
        "--as",
        "copy",
    ];
    other.cli(&copy)?;
    run_all(&mut there, &["RKV.USE copy"])?;
    ensure!(there.call(&["LLEN", "list"])? == Reply::Integer(300));

    let files = std::fs::read_dir(backup_dir)?
        .flatten()
        .map(|entry| entry.path());
    let file = files.filter(|path| path.extension().is_some_and(|it| it == "zst"));
    let file = file.max_by_key(|path| path.metadata().map_or(0, |it| it.len()));
    let file = file.context("a file")?;
    let mut bytes = std::fs::read(&file)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&file, bytes)?;
    let (code, error) = other.cli_raw(&["restore", backup_dir, "--overwrite"])?;
    let message = error["error"]["message"].as_str().unwrap_or_default();
    ensure!(code == Some(4) && message.contains(text(&file)?), "{error}");
    Ok(())
}

#[test]
fn import_and_export_work_with_redis_and_files() -> Result<()> {
    let cluster = Processes::start(2, "memory", "batch")?;
    let (from, to) = (&cluster.nodes[0], &cluster.nodes[1]);
    // To a client, database 1 of a node behaves like a Redis server.
    let mut redis = from.redis()?;
    run_all(
        &mut redis,
        &[
            "SELECT 1",
            "SET text a PX 3600000",
            "HSET hash f 1 g 2",
            "HPEXPIREAT hash 7000000000000 FIELDS 1 g",
            "SADD set 1 2",
            "ZADD zset 0.3 a",
            "RPUSH list a b a",
        ],
    )?;
    run_all(
        &mut redis,
        &["XADD stream 1-0 f v", "XGROUP CREATE stream workers 0"],
    )?;
    let url = format!("redis://127.0.0.1:{}/1", from.redis);
    let imported = to.cli(&["import", "--redis", &url, "--keyspace", "strong"])?;
    ensure!(imported["keys"] == 6, "{imported}");
    let mut target = to.redis()?;
    run_all(&mut target, &["SELECT 1"])?;
    let times = target.call(&["HPEXPIRETIME", "hash", "FIELDS", "2", "f", "g"])?;
    ensure!(times == Reply::Array([-1, 7_000_000_000_000].map(Reply::Integer).into()));
    let dir = tempfile::tempdir()?;
    let [one, other] = ["one.jsonl", "other.jsonl"].map(|name| dir.path().join(name));
    from.cli(&["export", "--keyspace", "strong", text(&one)?])?;
    to.cli(&["export", "--keyspace", "strong", text(&other)?])?;
    let lines = |path: &Path| -> Result<Vec<String>> {
        // The expiry time of `text` may be 1 ms off, because Redis reports the remaining TTL.
        let all = std::fs::read_to_string(path)?;
        Ok(all
            .lines()
            .filter(|line| !line.contains("\"text\""))
            .map(str::to_owned)
            .collect())
    };
    ensure!(
        lines(&one)? == lines(&other)? && lines(&one)?.len() == 5,
        "{:?}",
        lines(&one)?
    );

    let odd = dir.path().join("odd.jsonl");
    let lines = "\u{feff}{\"key\":\"a\",\"value\":\"1\"}\r\n\r\n{\"key_base64\":\"/w==\",\"value\":\"2\"}\n{\"key\":\"old\",\"value\":\"3\",\"expires_at_ms\":5}";
    std::fs::write(&odd, lines)?;
    let imported = to.cli(&["import", text(&odd)?])?;
    ensure!(
        imported["keys"] == 3 && imported["ended"] == 1,
        "{imported}"
    );
    ensure!(to.redis()?.call(&["DBSIZE"])? == Reply::Integer(2));
    std::fs::write(
        &odd,
        "{\"key\":\"a\",\"value\":\"1\"}\n\n{\"key\":\"b\",\"list\":[\"1\"]}\n",
    )?;
    let (code, error) = to.cli_raw(&["import", text(&odd)?])?;
    ensure!(code == Some(2) && error["error"]["line"] == 3, "{error}");
    Ok(())
}
