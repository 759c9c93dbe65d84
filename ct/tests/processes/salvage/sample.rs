//! A data directory with keys of every kind, and the comparison of a salvage with its contents.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Reply, binary};
use rkv_ring::Slot;
use rkv_testkit::Rng;
use serde_json::Value;

/// The lines of each key in a backup, by keyspace and key.
pub(crate) type Contents = BTreeMap<(String, String), Vec<Value>>;

const RAFT_KEYSPACES: [&str; 2] = ["strong", "sharded"];

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().expect("a temporary path is UTF-8")
}

pub(crate) fn run_all(node: &Node, keyspace: &str, lines: &[String]) -> Result<()> {
    let mut redis = node.redis()?;
    let words = |line: &String| line.split(' ').map(str::to_owned).collect();
    let first = format!("RKV.USE {keyspace}");
    let commands: Vec<Vec<String>> = [&first].into_iter().chain(lines).map(words).collect();
    // A pipeline may become one WAL record, and a flipped bit is repaired only in a small record.
    for chunk in commands.chunks(16) {
        for (reply, command) in redis.pipeline(chunk)?.iter().zip(chunk) {
            ensure!(!matches!(reply, Reply::Error(_)), "{command:?}: {reply:?}");
        }
    }
    Ok(())
}

fn noise(rng: &mut Rng, bytes: usize) -> String {
    String::from_iter((0..bytes / 16).map(|_| format!("{:016x}", rng.draw())))
}

/// Returns commands that create, overwrite and delete keys.
pub(crate) fn commands(round: u64, is_raft: bool, rng: &mut Rng) -> Vec<String> {
    let mut lines = Vec::new();
    for _ in 0..150 {
        let key = rng.below(200);
        lines.push(match rng.below(12) {
            0 | 1 => format!("DEL key{key}"),
            2 => format!("SET key{key} {round} PXAT 400000000000{round}"),
            3 => format!("SET key{key} {}", noise(rng, 640)),
            4 => format!("INCRBY counter{} {key}", key % 5),
            5 => format!("HSET small{} f{key} {round}", key % 5),
            _ => format!("SET key{key} {}", noise(rng, 64)),
        });
    }
    lines.extend((0..2).map(|_| format!("SET blob{} {}", rng.below(5), noise(rng, 9_000))));
    let mut pairs = |count| {
        let pair = |_| format!(" {} {}", rng.below(1_000), rng.below(1_000));
        String::from_iter((0..count).map(pair))
    };
    lines.push(format!("HSET hash{}", pairs(200)));
    lines.push(format!("HDEL hash{}", pairs(20)));
    lines.push(format!("SADD set{}", pairs(100)));
    lines.push(format!("ZADD zset{}", pairs(200)));
    if is_raft {
        lines.push(format!("RPUSH list{}", pairs(100)));
        lines.push("LPOP list 7".to_owned());
        lines.push(format!("HSET hash timed{round} 1"));
        lines.push(format!(
            "HPEXPIREAT hash 4000000000000 FIELDS 1 timed{round}"
        ));
        lines.extend((1..20).map(|id| format!("XADD stream {round}-{id}{}", pairs(5))));
        lines.push(format!("XGROUP CREATE stream group{round} 0"));
        lines.push(format!(
            "XREADGROUP GROUP group{round} ann COUNT 5 STREAMS stream >"
        ));
    }
    lines
}

/// Writes in three runs of the node, so that the data is in several tables and in the WAL. Then
/// kills the node, and returns the contents of a backup that was taken before.
pub(crate) fn fill(node: &mut Node, backup: &Path, has_format_2: bool) -> Result<Contents> {
    let mut rng = Rng(1);
    node.cli(&[
        "keyspace",
        "set",
        "default",
        "collections=true",
        "counters=true",
    ])?;
    node.cli(&[
        "keyspace",
        "create",
        "sharded",
        "rule=strong",
        "shards=2..2",
    ])?;
    node.cli(&["keyspace", "create", "carts", "rule=siblings"])?;
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    node.redis()?.call(&["FUNCTION", "LOAD", library])?;
    for round in 1..=3 {
        if round > 1 {
            node.stop()?;
            node.start()?;
        }
        for keyspace in ["default"].into_iter().chain(RAFT_KEYSPACES) {
            let mut lines = commands(round, keyspace != "default", &mut rng);
            // Format 1 has no field TTLs, and its backups omit the details of consumer groups.
            let is_old = |line: &String| !line.starts_with("HPEXPIREAT") && !line.contains("GROUP");
            lines.retain(|line| has_format_2 || is_old(line));
            if round == 1 {
                lines.splice(..0, ["SET flushed 1".to_owned(), "FLUSHDB".to_owned()]);
            }
            run_all(node, keyspace, &lines)?;
        }
        run_all(node, "carts", &[format!("RKV.PUT cart item{round}")])?;
    }
    node.cli(&["backup", text(backup)])?;
    node.kill()?;
    contents(backup)
}

fn json_lines(path: &Path) -> Result<Vec<Value>> {
    let mut bytes = std::fs::read(path)?;
    if path.extension().is_some_and(|it| it == "zst") {
        bytes = zstd::decode_all(&bytes[..])?;
    }
    let lines = String::from_utf8(bytes)?;
    let values = lines.lines().map(serde_json::from_str);
    Ok(values.collect::<Result<_, _>>()?)
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn field(object: &Value, name: &str) -> String {
    object[name].as_str().unwrap_or_default().to_owned()
}

/// Reads a backup that has one layer.
pub(crate) fn contents(backup: &Path) -> Result<Contents> {
    let manifest = json_lines(&backup.join("generation-000001.manifest"))?;
    let mut contents = Contents::new();
    for (name, stored) in manifest[0]["keyspaces"].as_object().context("keyspaces")? {
        for file in items(&stored["layers"][0]["files"]) {
            for line in json_lines(&backup.join(field(file, "name")))? {
                let key = (name.clone(), field(&line, "key"));
                contents.entry(key).or_default().push(line);
            }
        }
    }
    Ok(contents)
}

/// Returns the contents of all files in a directory.
pub(crate) fn files(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        match path.is_dir() {
            true => all.extend(files(&path)?),
            false => drop(all.insert(path.clone(), std::fs::read(path)?)),
        }
    }
    Ok(all)
}

/// Runs a command that needs no node, and returns its exit code and JSON output.
pub(crate) fn run(program: &Path, args: &[&str]) -> Result<(Option<i32>, Value)> {
    let output = Command::new(program).arg("--json").args(args).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let document = serde_json::from_slice(&output.stdout);
    let document = document.with_context(|| format!("{args:?}: {errors}"))?;
    Ok((output.status.code(), document))
}

/// Salvages `dir`, and checks that it is unchanged and that the exit code fits the report.
pub(crate) fn salvage(dir: &Path, backup: &Path) -> Result<Value> {
    let before = files(dir)?;
    let (code, report) = run(binary(), &["salvage", text(dir), "--to", text(backup)])?;
    ensure!(files(dir)? == before, "the directory has changed");
    let expected = match (report["complete"] == true, items(&report["damage"]).count()) {
        (true, 0) => 0,
        (true, _) => 15,
        (false, _) => 14,
    };
    ensure!(code == Some(expected), "exit code {code:?}: {report}");
    Ok(report)
}

/// Checks that every difference between a salvaged backup and `model` is in the report. Returns the
/// number of keys that are right and not suspect.
pub(crate) fn compare(model: &Contents, backup: &Path, report: &Value) -> Result<usize> {
    let listed = json_lines(&backup.join("salvage-keys.jsonl"))?;
    let listed = listed.iter();
    let listed = BTreeSet::from_iter(listed.map(|it| (field(it, "keyspace"), field(it, "key"))));
    let (salvaged, mut certain) = (contents(backup)?, 0);
    for (key, lines) in salvaged.iter().filter(|it| !listed.contains(it.0)) {
        let expected = model.get(key);
        ensure!(
            expected == Some(lines),
            "{key:?} is wrong: {lines:?} instead of {expected:?}"
        );
        certain += 1;
    }
    for key in model.keys() {
        let keyspace = items(&report["keyspaces"]).find(|it| it["name"] == key.0);
        let slot = Some(u64::from(Slot::of(key.1.as_bytes()).0));
        let has_slot = |range: &Value| (range[0].as_u64()..=range[1].as_u64()).contains(&slot);
        let is_in_gap = keyspace.is_some_and(|it| items(&it["missing_slots"]).any(has_slot));
        let is_known = salvaged.contains_key(key) || listed.contains(key) || is_in_gap;
        ensure!(is_known, "{key:?} is missing");
    }
    Ok(certain)
}
