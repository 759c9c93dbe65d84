//! A key that is imported in several chunks ends up whole or absent.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, Redis, Reply, binary, eventually};
use serde_json::{Value, json};

use super::messages::{strong, texts};

const FAR_MS: u64 = 4_000_000_000_000;

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |it| it.as_millis() as u64)
}

fn call(redis: &mut Redis, line: &str) -> Result<String> {
    let reply = redis.call(&Vec::from_iter(line.split(' ')))?;
    ensure!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    Ok(texts(&reply).join(" "))
}

fn await_reply(redis: &mut Redis, line: &str, expected: &str) -> Result<()> {
    eventually(line, || call(redis, line).is_ok_and(|it| it == expected))
}

/// Imports `first`, calls `between`, and imports `rest`, through one pipe. Returns the report.
fn import(
    (node, keyspace): (&Node, &str),
    first: &[Value],
    between: impl FnOnce() -> Result<()>,
    rest: &[Value],
) -> Result<Value> {
    let url = format!("http://{}:{}", node.host, node.http);
    let mut child = Command::new(binary())
        .args([
            "--node",
            &url,
            "--json",
            "import",
            "-",
            "--keyspace",
            keyspace,
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut input = child.stdin.take().context("no pipe")?;
    let mut write = |lines: &[Value]| {
        let text = String::from_iter(lines.iter().map(|line| format!("{line}\n")));
        anyhow::Ok(input.write_all(text.as_bytes())?)
    };
    let written = write(first)
        .and_then(|()| between())
        .and_then(|()| write(rest));
    drop(input);
    let output = child.wait_with_output()?;
    written?;
    Ok(serde_json::from_slice(&output.stdout)?)
}

#[test]
fn chunked_key_is_whole_or_absent() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    evicted_key_stays_absent(node, &mut strong(node.redis)?)?;
    expired_fields_do_not_affect_the_others(node, &mut strong(node.redis)?)?;
    changed_ttl_leaves_no_part((node, "strong"), &mut strong(node.redis)?)?;
    changed_ttl_leaves_no_part((node, "default"), &mut node.redis()?)
}

fn evicted_key_stays_absent(node: &Node, redis: &mut Redis) -> Result<()> {
    let list = |at: usize| json!({"key": "k", "list": [at.to_string()], "continued": at > 0});
    let stream = |at: usize| match at {
        0 | 1 => {
            json!({"key": "k", "stream": [[format!("1-{at}"), ["f", "v"]]], "continued": at > 0})
        }
        _ => json!({"key": "k", "last_id": "9-0", "continued": true}),
    };
    let cases = [("LLEN k", list as fn(usize) -> Value), ("XLEN k", stream)];
    for (length, chunk) in cases {
        let evict = || {
            await_reply(redis, length, "2")?;
            call(
                redis,
                "CONFIG SET maxmemory 1 maxmemory-policy allkeys-random",
            )?;
            await_reply(redis, "EXISTS k", "0")?;
            call(redis, "CONFIG SET maxmemory 0").map(drop)
        };
        let rest = [chunk(2), chunk(3), json!({"key": "next", "value": "1"})];
        let report = import((node, "strong"), &[chunk(0), chunk(1)], evict, &rest)?;
        ensure!(call(redis, "KEYS *")? == "next", "{length}: {report}");
        ensure!(report["keys"] == 2 && report["evicted"] == 1, "{report}");
    }
    let report = import((node, "strong"), &[list(1)], || Ok(()), &[])?;
    ensure!(report["error"]["line"] == 1, "{report}");
    await_reply(redis, "EXISTS k", "0")
}

fn expired_fields_do_not_affect_the_others(node: &Node, redis: &mut Redis) -> Result<()> {
    let lines = [
        json!({"key": "h", "hash": {"a": "1"}, "field_expires_at_ms": {"a": 5}}),
        json!({"key": "h", "hash": {"b": "2"}, "continued": true}),
    ];
    let report = import((node, "strong"), &lines, || Ok(()), &[])?;
    ensure!(call(redis, "HGETALL h")? == "b 2", "{report}");
    Ok(())
}

/// The chunks of an export have different expiry times if the TTL changes while they are read.
fn changed_ttl_leaves_no_part(target: (&Node, &str), redis: &mut Redis) -> Result<()> {
    let chunk = |key: &str, at: usize, at_ms: u64| json!({"key": key, "set": [at.to_string()], "expires_at_ms": at_ms, "continued": at > 0});
    call(redis, "SADD existing old")?;
    let soon_ms = now_ms() + 300;
    let first = [
        chunk("existing", 0, 5),
        chunk("existing", 1, FAR_MS),
        chunk("shortened", 0, FAR_MS),
        chunk("shortened", 1, 5),
        chunk("shortened", 2, 5),
        chunk("renewed", 0, soon_ms),
        chunk("renewed", 1, soon_ms),
    ];
    let expire = || {
        eventually("the TTL passes", || now_ms() > soon_ms)?;
        await_reply(redis, "EXISTS renewed", "0")
    };
    let report = import(target, &first, expire, &[chunk("renewed", 2, FAR_MS)])?;
    ensure!(call(redis, "EXISTS shortened renewed")? == "0", "{report}");
    ensure!(call(redis, "SMEMBERS existing")? == "old", "{report}");
    ensure!(report["keys"] == 3 && report["ended"] == 3, "{report}");
    Ok(())
}
