//! User-defined services and state machines, on an example program that embeds a node.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rkv_client::{Client, Cx, Machine};
use rkv_ct::processes::{Node, NodeOptions, Processes, binary, eventually};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::truth::ready;

const LIMIT: u64 = 1_000_000;
const CALLERS: u64 = 12;
const CALLS: u64 = 50;
const KEYS: u64 = 4;

fn limiters(count: usize) -> Result<Processes> {
    // A killed node loses all its data.
    programs(count, "memory")
}

pub(crate) fn programs(count: usize, backend: &str) -> Result<Processes> {
    let shape = NodeOptions {
        backend: backend.to_owned(),
        durability: "batch".to_owned(),
        binary: Some(env!("CARGO_BIN_EXE_rkv-example-node").into()),
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(count, shape)?;
    cluster.join()?;
    Ok(cluster)
}

pub(crate) async fn client(cluster: &Processes) -> Result<Client> {
    let peers = cluster.nodes.iter().map(|node| node.peer);
    let seeds = peers.map(|peer| format!("127.0.0.1:{peer}"));
    Ok(Client::connect(seeds).await?)
}

/// Client-side stub of the `limiter` example's state machine.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Limiter;

impl Machine for Limiter {
    type Command = (u64, u64);
    type Reply = Option<u64>;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: &mut Cx<'_>, _: (u64, u64)) -> Option<u64> {
        None
    }

    fn query(&self, (): ()) -> u64 {
        0
    }
}

/// Takes one permit and returns the number taken so far.
async fn call(client: &Client, who: &str) -> Result<u64, rkv_client::Error> {
    let limiter = client.machines::<Limiter>("limiter").at(who);
    // A single window that starts at the Unix epoch.
    let left = limiter.write((LIMIT, u64::MAX)).await?;
    Ok(LIMIT - left.unwrap_or(0))
}

/// Makes calls and reports the key and the error, if any, of each. A call with an error may have been
/// executed.
async fn calls(
    client: Client,
    number: u64,
    outcome_tx: UnboundedSender<(u64, Option<String>)>,
) -> Result<()> {
    for n in 0..CALLS {
        let key = (number + n) % KEYS;
        match call(&client, &format!("who{key}")).await {
            Ok(_) => outcome_tx.send((key, None))?,
            Err(error) if error.was_maybe_applied() => {
                outcome_tx.send((key, Some(error.to_string())))?
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[test]
fn killed_node_loses_no_acknowledged_call() -> Result<()> {
    let mut cluster = limiters(3)?;
    let runtime = Runtime::new()?;
    let client = runtime.block_on(client(&cluster))?;
    let (mut acknowledged, mut unknown) = (BTreeMap::new(), 0);
    let mut errors = BTreeMap::new();
    for node in 0..3 {
        let (outcome_tx, mut outcome_rx) = unbounded_channel();
        let callers = (0..CALLERS).map(|number| calls(client.clone(), number, outcome_tx.clone()));
        let callers: Vec<_> = callers.map(|caller| runtime.spawn(caller)).collect();
        drop(outcome_tx);
        let mut count = 0;
        while let Some((key, error)) = outcome_rx.blocking_recv() {
            count += 1;
            match error {
                None => *acknowledged.entry(key).or_insert(0) += 1,
                Some(error) => {
                    unknown += 1;
                    *errors.entry((node, error)).or_insert(0) += 1;
                }
            }
            if count == CALLERS * CALLS / 2 {
                cluster.nodes[node].kill()?;
            }
        }
        for caller in callers {
            runtime.block_on(caller)??;
        }
        for (key, acknowledged) in &mut acknowledged {
            let counted = runtime.block_on(call(&client, &format!("who{key}")))?;
            *acknowledged += 1;
            let range = *acknowledged..=*acknowledged + unknown;
            ensure!(
                range.contains(&counted),
                "who{key}: {counted}, not in {range:?}"
            );
        }
        cluster.nodes[node].start()?;
        cluster.settle()?;
    }
    // The test proves nothing if most outcomes are unknown.
    ensure!(
        unknown <= 3 * CALLERS * CALLS / 10,
        "{unknown} calls are unknown, by round and error: {errors:#?}"
    );
    Ok(())
}

#[test]
fn member_without_the_service_blocks_neither_its_join_nor_calls() -> Result<()> {
    let cluster = limiters(2)?;
    let runtime = Runtime::new()?;
    let client = runtime.block_on(client(&cluster))?;
    for n in 1..=10 {
        ensure!(runtime.block_on(call(&client, "ada"))? == n);
    }
    let mut plain = cluster.another("node3")?;
    plain.kill()?;
    plain.wipe()?;
    plain.program = Some(Path::to_owned(binary()));
    plain.start()?;
    let first = format!("127.0.0.1:{}", cluster.nodes[0].peer);
    plain.cli(&["cluster", "join", &first])?;
    let mut plan = Value::Null;
    eventually("the plan names the node without the service", || {
        let planned = cluster.nodes[0].cli(&["cluster", "plan"]);
        plan = planned.unwrap_or_default();
        let warnings = plan["warnings"].to_string();
        warnings.contains("node3 lacks the service limiter")
    })?;
    let id = plan["plan"].as_str().context("the plan has an id")?;
    cluster.nodes[0].cli(&["cluster", "commit", "--plan", id])?;
    cluster.settle()?;
    let seed = [format!("127.0.0.1:{}", plain.peer)];
    let client = runtime.block_on(Client::connect(seed))?;
    for n in 11..=20 {
        ensure!(runtime.block_on(call(&client, "ada"))? == n);
    }
    Ok(())
}

/// Client-side stub of the `store` example's state machine.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Store;

#[derive(Serialize, Deserialize)]
pub(crate) struct Put(pub(crate) String, pub(crate) String);

impl Machine for Store {
    type Command = Put;
    type Reply = Option<String>;
    type Query = String;
    type Answer = Option<String>;

    fn apply(&mut self, _: &mut Cx<'_>, _: Put) -> Option<String> {
        None
    }

    fn query(&self, _: String) -> Option<String> {
        None
    }
}

#[test]
fn state_machine_survives_its_leader_and_can_be_shown_and_dropped() -> Result<()> {
    let mut cluster = programs(3, "fjall")?;
    let runtime = Runtime::new()?;
    let store = runtime
        .block_on(client(&cluster))?
        .machine::<Store>("store");
    let put = |key: &str| runtime.block_on(store.write(Put(key.into(), "x".into())));
    let read = || runtime.block_on(store.read("first".into()));
    put("first")?;
    cluster.settle()?;
    let leader = runtime.block_on(store.leader())?;
    let names = |node: &Node| node.name == leader.as_str();
    let leads = cluster.nodes.iter().position(names);
    let leads = leads.context("a leader is a node")?;
    cluster.nodes[leads].kill()?;
    ensure!(read()?.as_deref() == Some("x"));
    cluster.nodes[leads].start()?;
    cluster.settle()?;

    let node = &cluster.nodes[0];
    let shown = node.cli(&["keyspace", "show", "store"])?;
    ensure!(shown["rule"] == "machine", "{shown}");
    ensure!(
        shown["shards"][0]["nodes"].as_array().map(Vec::len) == Some(3),
        "{shown}"
    );
    let listed = node.cli(&["keyspace", "list"])?;
    let listed = listed["keyspaces"].to_string();
    ensure!(listed.contains("\"store\""), "{listed}");
    let status = node.cli(&["status"])?;
    ensure!(status["shards"]["all"] == 1, "{status}");

    node.cli(&["keyspace", "set", "store", "stale_reads=false"])?;
    let stale_read = runtime.block_on(store.stale().read("first".into()));
    let stale_read = stale_read
        .err()
        .context("stale reads are disabled")?
        .to_string();
    ensure!(stale_read.contains("takes no stale reads"), "{stale_read}");
    let split = node.cli(&["keyspace", "set", "store", "shards=2"]);
    ensure!(split.is_err(), "a single state machine cannot be sharded");

    node.cli(&["keyspace", "drop", "store", "--yes"])?;
    put("second")?;
    ensure!(read()?.is_none(), "the state survived the drop");
    Ok(())
}

#[test]
fn stopped_replica_is_reported_and_holds_up_a_rolling_upgrade() -> Result<()> {
    let mut cluster = programs(3, "fjall")?;
    let runtime = Runtime::new()?;
    let client = runtime.block_on(client(&cluster))?;
    let store = client.machine::<Store>("store");
    let store = store.within(Duration::from_secs(30));
    runtime.block_on(store.write(Put("key".into(), "value".into())))?;
    cluster.settle()?;
    let directory = tempfile::tempdir()?;
    let incompatible = directory.path().join("incompatible");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_rkv-example-node"), &incompatible)?;
    let restart = |node: &mut Node, program: Option<&Path>| {
        node.stop()?;
        node.program = program.map(Path::to_owned);
        node.start()
    };
    let status = |node: &Node| node.cli_raw(&["status"]).unwrap_or_default().1;

    restart(&mut cluster.nodes[2], Some(&incompatible))?;
    eventually("the upgraded node names its stopped replica", || {
        let (code, document) = ready(&cluster.nodes[2]).unwrap_or_default();
        assert_ne!(code, 200, "the upgraded node was ready");
        document["reason"] == "replica_stopped"
    })?;
    let mut shown = Value::Null;
    eventually("status shows only the stopped replica", || {
        shown = status(&cluster.nodes[0]);
        let alarms = &shown["troubles"];
        alarms.as_array().map(Vec::len) == Some(1)
            && alarms.to_string().contains("machine store")
            && shown["health"] == "degraded"
    })?;
    let alarm = &shown["troubles"][0];
    ensure!(alarm["node"] == "node3", "{alarm}");
    let what = alarm["what"].as_str().unwrap_or_default();
    let parts = ["machine store", "log entry", "cannot decode the command"];
    ensure!(parts.iter().all(|part| what.contains(part)), "{what}");
    eventually("the next node may not stop", || {
        let next = cluster.nodes[0].cli_raw(&["cluster", "can-stop"]);
        next.is_ok_and(|(_, document)| document["keyspaces"][0] == "store")
    })?;

    for node in &mut cluster.nodes[..2] {
        restart(node, Some(&incompatible))?;
    }
    eventually("the machine serves nothing", || {
        status(&cluster.nodes[0])["health"] == "no-quorum"
    })?;

    for node in &mut cluster.nodes {
        restart(node, None)?;
    }
    let value = runtime.block_on(store.read("key".into()))?;
    ensure!(value.as_deref() == Some("value"));
    eventually("all nodes are ready again", || {
        let is_ready = |node| ready(node).is_ok_and(|(code, _)| code == 200);
        cluster.nodes.iter().all(is_ready)
    })
}

#[test]
fn new_member_restarts_by_itself_to_adopt_the_service_numbers() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let both = directory.path().join("tasks-and-tokens");
    let tokens_only = directory.path().join("tokens-only");
    let mut cluster = Processes::start(2, "fjall", "batch")?;
    for link in [&both, &tokens_only] {
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_rkv-example-node"), link)?;
    }
    // The two names hash to the same number. node1 gives it to `tokens`, and node2 to `tasks`.
    for (node, program) in [(0, &tokens_only), (0, &both), (1, &both)] {
        let node = &mut cluster.nodes[node];
        node.stop()?;
        node.program = Some(program.clone());
        node.start()?;
    }
    let runtime = Runtime::new()?;
    let count = |node: &Node| -> Result<Option<u64>> {
        let seed = format!("127.0.0.1:{}", node.peer);
        let client = runtime.block_on(Client::connect([seed]))?;
        let tokens = client.machines::<Limiter>("tokens").at("ada");
        Ok(runtime.block_on(tokens.write((LIMIT, u64::MAX)))?)
    };
    ensure!(count(&cluster.nodes[0])? == Some(LIMIT - 1));

    cluster.join()?;
    let mut left = None;
    eventually("both members serve the machine", || {
        left = count(&cluster.nodes[1]).unwrap_or_default();
        left.is_some()
    })?;
    ensure!(left < Some(LIMIT - 1), "{left:?}");
    eventually("the alarm is cleared", || {
        let status = cluster.nodes[0].cli(&["status"]);
        status.is_ok_and(|status| status["health"] == "ok")
    })
}
