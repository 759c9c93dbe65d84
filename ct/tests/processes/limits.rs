//! Data at the limits of a node can be backed up, exported and restored.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, Reply};
use serde_json::Value;

const KEY_BYTES: usize = 16 << 10;
const VALUE_BYTES: usize = 64 << 10;
const REQUEST_BYTES: usize = 2 << 20;
/// A script can build a string that is almost as large as a request.
const SCRIPT_BYTES: usize = REQUEST_BYTES / 8 * 7;

fn start(value_bytes: usize) -> Result<Processes> {
    let [key, value, request] = [KEY_BYTES, value_bytes, REQUEST_BYTES].map(|it| it.to_string());
    let environment = [
        ("RKV_LIMITS__KEY_BYTES", &*key),
        ("RKV_LIMITS__VALUE_BYTES", &value),
        ("RKV_LIMITS__REQUEST_BYTES", &request),
    ];
    Processes::start_with(1, "memory", "batch", &environment)
}

/// Returns commands in which `K` and `V` stand for the longest key and value, with the rest of the
/// word as their prefix.
fn commands(database: &str) -> Vec<String> {
    let mut lines = Vec::from_iter((0..40).map(|at| format!("SET K{at} V")));
    let mut add = |text: &str| lines.extend(text.split(", ").map(str::to_owned));
    add("HSET Khash K V, SADD Kset K, ZADD Kzset inf K, SET ttl V PXAT 9223372036854775807");
    if database == "0" {
        return lines;
    }
    // A Raft keyspace limits every argument like a value.
    add("SET Vkey V, HSET Vhash V V, HPEXPIREAT Vhash 9000000000000 FIELDS 1 V, SET  ");
    add("XGROUP CREATE Vgroup V 0 MKSTREAM, XADD Vgroup 1-1 V V");
    add("XREADGROUP GROUP V V STREAMS Vgroup >");
    add(&format!("XADD entry 1-1{}", " V".repeat(28)));
    for at in 1..=40 {
        add("RPUSH Vlist V, APPEND Vstring V");
        add(&format!("XADD Vstream 1-{at} f v, HSET Vfields {at} v"));
        add(&format!(
            "HPEXPIREAT Vfields 90000000000{at:02} FIELDS 1 {at}"
        ));
    }
    for call in [
        "'set','s1',_",
        "'set',_,'v'",
        "'hset','s2','f',_",
        "'sadd','s3',_",
        "'rpush','s4',_",
        "'xadd','s5','1-1','f',_",
    ] {
        let call = call.replace('_', &format!("string.rep('\\255',{SCRIPT_BYTES})"));
        add(&format!("EVAL redis.call({call}) 0"));
    }
    lines
}

fn fill(node: &Node) -> Result<()> {
    let mut redis = node.redis()?;
    for (database, filler) in [("0", "\""), ("1", "\u{1}")] {
        redis.call(&["SELECT", database])?;
        for line in commands(database) {
            let words = line.split(' ').map(|word| {
                let (prefix, bytes) = match word.split_at_checked(1) {
                    Some(("K", prefix)) => (prefix, KEY_BYTES),
                    Some(("V", prefix)) => (prefix, VALUE_BYTES),
                    _ => return word.to_owned(),
                };
                prefix.to_owned() + &filler.repeat(bytes - prefix.len())
            });
            let words = Vec::from_iter(words);
            let reply = redis.call(&Vec::from_iter(words.iter().map(String::as_str)))?;
            ensure!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        }
    }
    Ok(())
}

/// Removes the times from consumer groups. They are derived from idle times, and so vary slightly.
fn remove_times(groups: &mut Value) {
    match groups {
        Value::Object(fields) => fields.values_mut().for_each(remove_times),
        Value::Array(elements) => elements.iter_mut().for_each(remove_times),
        Value::Number(number) if number.as_u64() > Some(1 << 40) => *groups = Value::Null,
        _ => {}
    }
}

fn export(node: &Node, keyspace: &str, file: &str) -> Result<Vec<Value>> {
    node.cli(&["export", "--keyspace", keyspace, file])?;
    let text = std::fs::read_to_string(file)?;
    let lines: Result<Vec<Value>, _> = text.lines().map(serde_json::from_str).collect();
    let mut lines = lines?;
    let groups = lines
        .iter_mut()
        .filter_map(|it| it.get_mut("groups_base64"));
    groups.for_each(remove_times);
    Ok(lines)
}

#[test]
fn data_at_the_limits_is_restored_and_imported() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
    let (source, target) = (start(VALUE_BYTES)?, start(VALUE_BYTES)?);
    let (source, target) = (&source.nodes[0], &target.nodes[0]);
    fill(source)?;
    source.cli(&["backup", &path("backup")])?;
    let checked = source.cli(&["backup", &path("backup"), "--check"])?;
    let required = &checked["keyspaces"][0]["required_value_bytes"];
    ensure!(*required == VALUE_BYTES, "{checked}");

    let smaller = start(VALUE_BYTES - 1)?;
    let (status, error) = smaller.nodes[0].cli_raw(&["restore", &path("backup")])?;
    let names_limit = error.to_string().contains("limits.value_bytes = 65536");
    ensure!(status == Some(4) && names_limit, "{error}");
    ensure!(export(&smaller.nodes[0], "default", &path("empty"))?.is_empty());

    target.cli(&["restore", &path("backup")])?;
    for keyspace in ["default", "strong"] {
        let file = path(keyspace);
        let expected = export(source, keyspace, &file)?;
        let restored = export(target, keyspace, &format!("{file}.restored"))?;
        ensure!(expected.len() > 40 && restored == expected, "{keyspace}");
        target.cli(&["import", &file, "--keyspace", keyspace])?;
        let imported = export(target, keyspace, &format!("{file}.imported"))?;
        ensure!(imported == expected, "{keyspace}");
    }
    Ok(())
}
