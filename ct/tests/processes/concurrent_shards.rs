//! The shards of a node write on several threads.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes};

const KEYS: usize = 64;
const ROUNDS: usize = 10;

/// Returns a node's serial time in seconds.
fn serial_time(node: &Node, section: &str) -> Result<f64> {
    let name = format!("rkv_raft_serial_seconds_total{{section=\"{section}\"}} ");
    let metrics = node.metrics()?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(&name));
    Ok(value.unwrap_or_default().parse()?)
}

/// Appends to keys of all shards with pipelines, and checks each resulting length.
fn append(node: &Node, client: usize) -> Result<()> {
    let (mut redis, value) = (node.keyspace("sharded")?, "x".repeat(500));
    let command = |key| vec!["APPEND".into(), format!("{client}:{key}"), value.clone()];
    let commands = Vec::from_iter((0..KEYS).map(command));
    for round in 1..=ROUNDS {
        for reply in redis.pipeline(&commands)? {
            ensure!(
                reply.text() == (round * value.len()).to_string(),
                "{reply:?}"
            );
        }
    }
    Ok(())
}

#[test]
fn shards_write_concurrently_unless_the_node_has_one_core() -> Result<()> {
    for (nodes, backend, cores) in [(1, "memory", "8"), (1, "memory", "1"), (3, "fjall", "8")] {
        let cluster = Processes::cluster_with(nodes, backend, &[("RKV_NODE__CORES", cores)])?;
        let node = &cluster.nodes[0];
        node.cli(&["keyspace", "create", "sharded", "rule=strong", "shards=8"])?;
        std::thread::scope(|scope| {
            let clients = Vec::from_iter((0..8).map(|it| scope.spawn(move || append(node, it))));
            clients
                .into_iter()
                .try_for_each(|it| it.join().expect("a client panicked"))
        })?;
        ensure!(serial_time(node, "driver")? > 0.0);
        ensure!((serial_time(node, "barrier")? > 0.0) == (cores != "1"));
        ensure!((serial_time(node, "store")? > 0.0) == (backend != "memory"));
    }
    Ok(())
}

#[test]
fn pipelined_writes_keep_their_order_among_other_commands() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    node.cli(&["keyspace", "create", "sharded", "rule=strong", "shards=8"])?;
    let mut redis = node.keyspace("sharded")?;
    let others = [
        ("GET 0:7", "7"),
        ("PING", "PONG"),
        ("DEL a b", "CROSSSLOT"),
        ("LPUSH 3:7 x", "WRONGTYPE"),
    ];
    for (round, (other, expected)) in others.into_iter().enumerate() {
        let add = Vec::from_iter((0..KEYS).map(|key| format!("INCRBY {round}:{key} {key}")));
        let lines = [add.clone(), vec![other.to_owned()], add].concat();
        let words = |line: &String| Vec::from_iter(line.split(' ').map(str::to_owned));
        let replies = redis.pipeline(&Vec::from_iter(lines.iter().map(words)))?;
        ensure!(replies[KEYS].text().starts_with(expected), "{replies:?}");
        for (key, (first, second)) in replies.iter().zip(&replies[KEYS + 1..]).enumerate() {
            ensure!(first.text() == key.to_string(), "{replies:?}");
            ensure!(second.text() == (2 * key).to_string(), "{replies:?}");
        }
    }
    Ok(())
}
