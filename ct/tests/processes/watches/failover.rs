//! A Redis client, a Rust stream and `rkv watch` each rebuild a keyspace from its changes, while
//! its leaders are killed and its shards split and merge.
//!
//! `RKV_CT_LEADER_KILLS=20 scripts/system watches::failover` runs it longer.

use std::collections::BTreeMap;
use std::fs::File;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rkv_client::Client;
use rkv_client::changes::{Change, Token};
use rkv_ct::processes::{Node, Processes, Reply, binary, eventually};
use rkv_ct::transient::{Pending, retry};
use rkv_testkit::Rng;
use serde_json::Value;

use super::{USERS, array, call, connect, first_stream, latest, rkv};

/// The key that is written last.
const END: &str = "user:end";

/// The changed keys in order, each with its value or `None` for a delete.
type History = Vec<(String, Option<String>)>;

fn is_complete(history: &History) -> bool {
    history.iter().rev().any(|(key, _)| key == END)
}

/// Sends a command through random nodes until one executes it or reports a gap.
fn call_any(ports: &[u16], rng: &mut Rng, line: &str) -> Result<Reply> {
    retry(|| {
        let port = ports[rng.draw() as usize % ports.len()];
        match call(&mut connect(port)?, line)? {
            Reply::Error(text) if text.starts_with("TRYAGAIN") || text.starts_with("LOADING") => {
                Err(Pending(text).into())
            }
            reply => Ok(reply),
        }
    })
    .with_context(|| line.to_owned())
}

/// Writes most keys only once, so that no later write hides a lost change.
fn write(ports: &[u16], writes: &AtomicUsize, stops: &AtomicBool) -> Result<()> {
    let mut rng = Rng(1);
    while !stops.load(Ordering::Relaxed) {
        let number = writes.fetch_add(1, Ordering::Relaxed);
        let line = match number % 4 {
            0 | 1 => format!("MSET user:{{{number}}}a 1 user:{{{number}}}b 2 other{{{number}}} 3"),
            2 => format!("DEL user:{{{}}}a", rng.draw() as usize % number),
            _ => format!("INCR user:counter{}", number % 7),
        };
        let reply = call_any(ports, &mut rng, &line)?;
        ensure!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
        thread::park_timeout(Duration::from_millis(10));
    }
    Ok(())
}

fn watch_with_redis(ports: &[u16], mut position: Token) -> Result<History> {
    let (mut rng, mut history) = (Rng(2), History::new());
    while !is_complete(&history) {
        let count = 1 + rng.draw() % 40;
        let line = format!("XREAD COUNT {count} BLOCK 0 STREAMS {USERS} {position}");
        for mut entry in first_stream(&call_any(ports, &mut rng, &line)?)? {
            let previous = std::mem::replace(&mut position, entry["id"].parse()?);
            ensure!(position > previous, "{position} follows {previous}");
            history.extend(entry.remove("key").map(|key| (key, entry.remove("value"))));
        }
    }
    Ok(history)
}

async fn watch_with_rust(client: Client, start: Token) -> Result<History> {
    let users = client.keyspace("orders").changes().prefix("user:");
    let (mut stream, mut history) = (users.after(start).await?, History::new());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    while !is_complete(&history) {
        for change in stream
            .try_next()
            .await?
            .context("the stream ended")?
            .changes
        {
            history.push(match change {
                Change::Put { key, value } => (text(&key), value.as_deref().map(text)),
                Change::Delete(key) => (text(&key), None),
                other => anyhow::bail!("unexpected {other:?}"),
            });
        }
    }
    Ok(history)
}

/// A running `rkv watch`, and the file with its output.
struct CliWatch(Child, tempfile::NamedTempFile);

impl CliWatch {
    fn start(node: &Node, start: Token) -> Result<CliWatch> {
        let output = tempfile::NamedTempFile::new()?;
        let url = format!("http://{}:{}", node.host, node.http);
        let line = format!("--node {url} --json -q watch user: --keyspace orders --after {start}");
        let mut command = Command::new(binary());
        command.args(line.split(' ')).stdin(Stdio::null());
        Ok(CliWatch(
            command.stdout(File::create(&output)?).spawn()?,
            output,
        ))
    }

    fn history(&self) -> History {
        let change = |line| {
            let change: Value = serde_json::from_str(line).ok()?;
            let text = |name| change[name].as_str().map(str::to_owned);
            Some((text("key")?, text("value")))
        };
        let output = std::fs::read_to_string(&self.1).unwrap_or_default();
        output.lines().map_while(change).collect()
    }
}

impl Drop for CliWatch {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// Returns the index of each shard's leader, or `None` while one has no leader.
fn leaders(nodes: &[Node]) -> Option<Vec<usize>> {
    let status = rkv(&nodes[0], "raft status orders").ok()?;
    let index = |group: &Value| nodes.iter().position(|it| group["leader"] == it.name);
    status["groups"].as_array()?.iter().map(index).collect()
}

/// Requests a number of shards, kills leaders meanwhile, and waits for that number.
fn reshard(nodes: &mut [Node], shards: usize, kills: usize, writes: &AtomicUsize) -> Result<()> {
    let await_writes = || {
        let goal = writes.load(Ordering::Relaxed) + 20;
        eventually("more writes", || writes.load(Ordering::Relaxed) >= goal)
    };
    let set = format!("keyspace set orders shards={shards}");
    retry(|| rkv(&nodes[0], &set))?;
    for kill in 0..kills {
        let mut victim = 0;
        eventually("all shards have leaders", || {
            leaders(nodes)
                .map(|all| victim = all[kill % all.len()])
                .is_some()
        })?;
        nodes[victim].kill()?;
        await_writes()?;
        nodes[victim].start()?;
        await_writes()?;
    }
    eventually(&format!("{shards} shards"), || {
        leaders(nodes).is_some_and(|it| it.len() == shards)
    })?;
    await_writes()
}

fn contents(node: &Node) -> Result<BTreeMap<String, Option<String>>> {
    let mut redis = connect(node.redis)?;
    let keys = Vec::from_iter(
        array(&call(&mut redis, "KEYS user:*")?)?
            .iter()
            .map(Reply::text),
    );
    let gets = Vec::from_iter(keys.iter().map(|key| vec!["GET".to_owned(), key.clone()]));
    let values = redis.pipeline(&gets)?.into_iter().map(|it| Some(it.text()));
    Ok(keys.into_iter().zip(values).collect())
}

#[test]
fn watchers_rebuild_the_keyspace_through_leader_kills_a_split_and_a_merge() -> Result<()> {
    let kills: usize = std::env::var("RKV_CT_LEADER_KILLS").map_or(Ok(2), |it| it.parse())?;
    let mut cluster = Processes::cluster(3, "fjall")?;
    let nodes = &mut cluster.nodes;
    rkv(
        &nodes[0],
        "keyspace create orders rule=strong cooldown_s=1 change_retention_s=3600",
    )?;
    let ports = [0, 1, 2].map(|at| nodes[at].redis);
    eventually("all nodes know the keyspace", || {
        ports.iter().all(|it| connect(*it).is_ok())
    })?;
    let start: Token = latest(&mut connect(ports[0])?)?.parse()?;
    // That request has bootstrapped the group, which needs three voters to survive a kill.
    rkv(&nodes[0], "cluster wait --timeout 60")?;

    let runtime = tokio::runtime::Runtime::new()?;
    let client = runtime.block_on(Client::connect(nodes.iter().map(Node::peer_address)))?;
    let rust = runtime.spawn(watch_with_rust(client, start));
    let redis = thread::spawn(move || watch_with_redis(&ports, start));
    let cli = CliWatch::start(&nodes[0], start)?;
    let (writes, stops) = (AtomicUsize::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let writer = scope.spawn(|| write(&ports, &writes, &stops));
        let result = eventually("`rkv watch` runs", || !cli.history().is_empty())
            .and_then(|()| reshard(nodes, 2, kills / 2, &writes))
            .and_then(|()| reshard(nodes, 1, kills - kills / 2, &writes));
        stops.store(true, Ordering::Relaxed);
        writer.join().expect("the writer panicked").and(result)
    })?;
    call_any(&ports, &mut Rng(3), &format!("SET {END} 1 NX"))?;

    eventually("the watchers end", || {
        redis.is_finished() && rust.is_finished()
    })?;
    let history = redis.join().expect("the watcher panicked")?;
    let mut rebuilt = BTreeMap::new();
    rebuilt.extend(history.iter().cloned());
    rebuilt.retain(|_, value| value.is_some());
    assert_eq!(rebuilt, contents(&nodes[0])?);
    assert_eq!(runtime.block_on(rust)??, history);
    eventually("`rkv watch` prints the same", || cli.history() == history)?;
    println!(
        "{kills} kills, {} changes, {} keys",
        history.len(),
        rebuilt.len()
    );
    Ok(())
}
