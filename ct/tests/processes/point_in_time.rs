//! Backups of a cluster under load restore to a state that existed.
//!
//! Each writer makes a fixed sequence of writes to its own keys, one after the other, and stamps each
//! value with the number of its write. A state existed if it equals a prefix of that sequence.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, Result, bail, ensure};
use rkv_ct::processes::{Node, Processes, Redis, Reply, eventually, set_all};
use rkv_ct::transient::{check_reply, expect_once_served, retry};

/// A keyspace with one shard, and one that is split and has leader leases.
const KEYSPACES: [&str; 2] = ["strong", "orders"];
const WRITERS: usize = 2;
const ACCOUNTS: usize = 40;
const ORDERS: usize = 60;
/// An export reads a collection of this size in two pages.
const FIELDS: usize = 2_500;

/// A string key, or a key with one of its fields.
type Cell = (String, Option<String>);
type State = BTreeMap<Cell, String>;

/// The sequence of writes of one writer, and its state after those so far.
struct Model {
    writer: usize,
    writes: usize,
    balances: [i64; ACCOUNTS],
    state: State,
}

impl Model {
    fn new(writer: usize) -> Model {
        Model {
            writer,
            writes: 0,
            balances: [100; ACCOUNTS],
            state: State::new(),
        }
    }

    /// Advances by one transaction. Returns the index of its keyspace, and its commands, which are
    /// idempotent.
    fn next(&mut self) -> (usize, Vec<Vec<String>>) {
        self.writes += 1;
        let (writer, number, turn) = (self.writer, self.writes, self.writes / 3);
        let account = |at: usize, balance: i64| ((format!("{writer}:account{at}"), None), balance);
        let field = |at: usize| ((format!("{writer}:hash"), Some(at.to_string())), 0);
        let (keyspace, cells): (usize, Vec<(Cell, i64)>) = match number % 3 {
            _ if number == 1 => (0, (0..FIELDS).map(field).collect()),
            0 => {
                let [from, to] = [turn, turn + ACCOUNTS / 2].map(|at| at % ACCOUNTS);
                self.balances[from] -= turn as i64;
                self.balances[to] += turn as i64;
                (
                    0,
                    [from, to].map(|at| account(at, self.balances[at])).into(),
                )
            }
            1 => (
                0,
                (0..8).map(|at| field((turn * 8 + at) % FIELDS)).collect(),
            ),
            _ => {
                let key = format!("{writer}:order{}", turn % ORDERS);
                (1, vec![((key, None), 0)])
            }
        };
        let mut commands = vec![vec!["MULTI".to_owned()]];
        for (cell, payload) in cells {
            let value = format!("{number} {payload}");
            commands.push(match cell.clone() {
                (key, None) => vec!["SET".to_owned(), key, value.clone()],
                (key, Some(field)) => vec!["HSET".to_owned(), key, field, value.clone()],
            });
            self.state.insert(cell, value);
        }
        commands.push(vec!["EXEC".to_owned()]);
        (keyspace, commands)
    }
}

fn connect(port: u16, keyspace: &str) -> Result<Redis> {
    let mut redis = Redis::connect(port)?;
    check_reply(redis.call(&["RKV.USE", keyspace])?)?;
    Ok(redis)
}

/// Makes the writes of one writer until `stops`, and counts the acknowledged ones.
fn write(writer: usize, port: u16, acknowledged: &AtomicUsize, stops: &AtomicBool) -> Result<()> {
    let (mut model, mut connections) = (Model::new(writer), [None, None]);
    while !stops.load(Ordering::Relaxed) {
        let (at, commands) = model.next();
        retry(|| {
            let known = connections[at].take();
            let mut redis = known.map_or_else(|| connect(port, KEYSPACES[at]), Ok)?;
            let replies = redis.pipeline(&commands)?.into_iter().map(check_reply);
            let replies = replies.collect::<Result<Vec<_>>>()?;
            ensure!(
                matches!(replies.last(), Some(Reply::Array(_))),
                "{replies:?}"
            );
            connections[at] = Some(redis);
            Ok(())
        })?;
        acknowledged.store(model.writes, Ordering::Relaxed);
    }
    Ok(())
}

fn texts(reply: Reply) -> Result<Vec<String>> {
    match check_reply(reply)? {
        Reply::Array(all) => Ok(all.iter().map(Reply::text).collect()),
        other => bail!("expected an array, got {other:?}"),
    }
}

/// Returns the keys of one writer.
fn read(node: &Node, writer: usize) -> Result<State> {
    let mut state = State::new();
    for keyspace in KEYSPACES {
        let mut redis = connect(node.redis, keyspace)?;
        for key in texts(redis.call(&["KEYS", &format!("{writer}:*")])?)? {
            if key.ends_with("hash") {
                for pair in texts(redis.call(&["HGETALL", &key])?)?.chunks(2) {
                    state.insert((key.clone(), Some(pair[0].clone())), pair[1].clone());
                }
            } else {
                let value = check_reply(redis.call(&["GET", &key])?)?;
                ensure!(matches!(value, Reply::Bulk(Some(_))), "{key}: {value:?}");
                state.insert((key, None), value.text());
            }
        }
    }
    Ok(state)
}

/// Fails unless `state` is the result of the first writes of `writer`, and of at least `min_writes`.
fn check(state: &State, writer: usize, min_writes: usize) -> Result<()> {
    let stamp = |value: &String| value.split(' ').next()?.parse().ok();
    let writes: usize = state.values().filter_map(stamp).max().unwrap_or(0);
    ensure!(writes >= min_writes, "{writes} of {min_writes} writes");
    let mut model = Model::new(writer);
    (0..writes).for_each(|_| drop(model.next()));
    let mut cells = model.state.keys().chain(state.keys());
    match cells.find(|cell| model.state.get(cell) != state.get(cell)) {
        None => Ok(()),
        Some(cell) => bail!(
            "this state never existed: after write {writes}, {cell:?} was {:?}, not {:?}",
            model.state.get(cell),
            state.get(cell)
        ),
    }
}

/// Restores a backup into empty keyspaces, and checks it.
fn restore_and_check(node: &Node, backup: &str, acknowledged: [usize; WRITERS]) -> Result<()> {
    for keyspace in KEYSPACES {
        node.cli(&["restore", backup, "--keyspace", keyspace])?;
    }
    for (writer, min_writes) in acknowledged.into_iter().enumerate() {
        check(&retry(|| read(node, writer))?, writer, min_writes)?;
    }
    for keyspace in KEYSPACES {
        expect_once_served("OK", || node.keyspace(keyspace)?.call(&["FLUSHDB"]))?;
    }
    Ok(())
}

/// Fills a keyspace that a backup reads first. With a rate limit, the others are then read only after
/// the election and the split.
fn add_ballast(node: &Node, mib: usize) -> Result<()> {
    if mib == 0 {
        return Ok(());
    }
    node.cli(&["keyspace", "create", "ballast", "rule=strong"])?;
    let keys = (0..mib << 10).map(|key| (key.to_string(), "x".repeat(1 << 10)));
    set_all(&mut connect(node.redis, "ballast")?, keys)
}

/// Takes and checks incremental backups, each during an election and a split.
fn back_up_under_load(
    backend: &str,
    rounds: usize,
    ballast_mib: usize,
    options: &[&str],
) -> Result<()> {
    let cluster = Processes::cluster(3, backend)?;
    let (nodes, target) = (&cluster.nodes, cluster.another("target")?);
    nodes[0].cli(&[
        "keyspace",
        "create",
        "orders",
        "rule=strong",
        "shards=2",
        "lease_ms=100",
    ])?;
    add_ballast(&nodes[0], ballast_mib)?;
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup").display().to_string();
    let acknowledged = [const { AtomicUsize::new(0) }; WRITERS];
    let so_far = || acknowledged.each_ref().map(|it| it.load(Ordering::Relaxed));
    let stops = AtomicBool::new(false);
    let round = |round: usize| {
        let before = so_far();
        eventually("the writers make progress", || {
            (so_far().iter().zip(before)).all(|(now, before)| *now > before + 20)
        })?;
        let (node, other, before) = (&nodes[round % 3], &nodes[(round + 1) % 3], so_far());
        let (operator, candidate) = (other.asked(), other.name.as_str());
        let shards = format!("shards={}", round + 3);
        let taken = std::thread::scope(|scope| {
            // An election may be rejected or lost, for example during a split.
            scope.spawn(|| operator.cli_raw(&["raft", "elect", KEYSPACES[round % 2], candidate]));
            scope.spawn(|| operator.cli_raw(&["keyspace", "set", "orders", &shards]));
            node.cli(&[&["backup", &backup], options].concat())
        })?;
        restore_and_check(&target, &backup, before).context(format!("round {round}: {taken}"))
    };
    std::thread::scope(|scope| {
        let writers = Vec::from_iter((0..WRITERS).map(|writer| {
            let (port, acknowledged, stops) = (nodes[writer].redis, &acknowledged[writer], &stops);
            scope.spawn(move || write(writer, port, acknowledged, stops))
        }));
        let result = (0..rounds).try_for_each(round);
        stops.store(true, Ordering::Relaxed);
        let mut written = writers.into_iter().map(|it| it.join());
        result.and(written.try_for_each(|it| it.ok().context("a writer panicked")?))
    })?;

    let files = std::fs::read_dir(directory.path().join("backup"))?.flatten();
    let manifests = files.filter(|it| it.file_name().to_string_lossy().ends_with(".manifest"));
    let newest = manifests.map(|it| it.path()).max().context("no manifest")?;
    let manifest = std::fs::read_to_string(newest)?;
    let manifest: serde_json::Value = manifest.lines().next().unwrap_or_default().parse()?;
    let layers = manifest["keyspaces"]["orders"]["layers"].as_array();
    let last = layers.and_then(|it| it.last()).context("no layer")?;
    println!("the last backup has the shards {}", last["snapshot"]);
    ensure!(last["snapshot"][0]["index"].as_u64() > Some(0), "{last}");
    ensure!(last["contents"]["keys"].as_u64() > Some(0), "{last}");
    Ok(())
}

#[test]
fn backups_under_load_restore_to_a_state_that_existed() -> Result<()> {
    back_up_under_load("memory", 3, 0, &[])
}

#[test]
#[ignore = "takes two minutes"]
fn twenty_backups_under_load_restore_to_a_state_that_existed() -> Result<()> {
    back_up_under_load("fjall", 20, 32, &["--rate", "16M"])
}

#[test]
#[ignore = "checks the test itself, and depends on timing"]
fn backups_without_a_snapshot_are_found_to_be_inconsistent() {
    let error = back_up_under_load("memory", 20, 0, &["--no-snapshot"]).unwrap_err();
    println!("{error:#}");
    assert!(format!("{error:#}").contains("never existed"));
}
