//! Ring changes while the disk of one of five nodes is full. The other nodes continue, and the full
//! node catches up by itself once it has space.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rkv_ct::processes::{
    DEFAULT_TIMEOUT, Node, NodeOptions, Processes, Reply, entries, eventually, expect_all,
    expect_equal_copies, run_alone, set_all, use_production_timings,
};
use serde_json::json;

/// Index of the node that gets a full disk. Admin commands go to another node.
const VICTIM: usize = 2;
/// Maximum duration of a FLUSHALL.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of lines that the node may log during and after the fault.
const MAX_LOG_LINES: usize = 60;

/// The operation that changes the ring.
#[derive(Debug, Clone, Copy)]
enum Change {
    Join,
    Leave,
    Weight,
    Pause,
    Flush,
}

const CHANGES: [Change; 5] = [
    Change::Join,
    Change::Leave,
    Change::Weight,
    Change::Pause,
    Change::Flush,
];

/// Five nodes, one of which gets a full disk.
struct Scenario {
    cluster: Processes,
    /// Writes that were acknowledged while two nodes could not write.
    written: Vec<(String, String)>,
    newcomer: Option<Node>,
}

impl Scenario {
    fn new(backend: &str) -> Result<Scenario> {
        let shape = NodeOptions {
            backend: backend.to_owned(),
            durability: "batch".to_owned(),
            faults: true,
            ..NodeOptions::default()
        };
        let cluster = Processes::start_shaped(5, shape)?;
        cluster.join()?;
        set_all(&mut cluster.nodes[0].redis()?, entries(0..400))?;
        Ok(Scenario {
            cluster,
            written: Vec::new(),
            newcomer: None,
        })
    }

    fn victim(&self) -> &Node {
        &self.cluster.nodes[VICTIM]
    }

    /// Repeats a command while no majority agrees on it. The victim may be the claimant, in which
    /// case another node has to take over first.
    fn agree(node: &Node, args: &[&str]) -> Result<()> {
        let mut may_have_applied = false;
        let deadline = Instant::now() + DEFAULT_TIMEOUT;
        loop {
            let (code, document) = node.cli_raw(args)?;
            let reason = &document["error"]["reason"];
            if code == Some(0) || may_have_applied && reason == "nothing_planned" {
                return Ok(());
            }
            ensure!(
                reason == "no_majority" && Instant::now() < deadline,
                "{args:?}: {document}"
            );
            may_have_applied = true;
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Changes the ring through the nodes with healthy disks.
    fn change(&mut self, change: Change) -> Result<()> {
        let first = &self.cluster.nodes[0];
        match change {
            Change::Join => {
                let newcomer = self.cluster.another("node6")?;
                Self::agree(&newcomer, &["cluster", "join", &first.peer_address()])?;
                self.newcomer = Some(newcomer);
                Self::agree(first, &["cluster", "commit"])
            }
            Change::Leave => {
                Self::agree(first, &["cluster", "leave", "node5"])?;
                Self::agree(first, &["cluster", "commit"])
            }
            Change::Weight => {
                Self::agree(first, &["cluster", "weight", "node2", "2"])?;
                Self::agree(first, &["cluster", "commit"])
            }
            Change::Pause => {
                Self::agree(first, &["cluster", "handoff", "pause"])?;
                Self::agree(first, &["cluster", "handoff", "resume"])
            }
            Change::Flush => {
                for at in [0, VICTIM] {
                    let begun = Instant::now();
                    let reply = self.cluster.nodes[at].redis()?.call(&["FLUSHALL"])?.text();
                    let took = begun.elapsed();
                    ensure!(took < FLUSH_TIMEOUT, "FLUSHALL took {took:?}: {reply}");
                    ensure!(
                        reply.contains("node3") || (at == VICTIM && reply.contains("ring")),
                        "FLUSHALL does not name the failed node: {reply:?}"
                    );
                }
                Ok(())
            }
        }
    }

    /// Checks that a restarted healthy node receives its hints although the victim has an old ring.
    fn hints_arrive(&mut self) -> Result<()> {
        self.cluster.nodes[3].kill()?;
        eventually("node4 is detected as down", || {
            let status = self.cluster.nodes[0].cli(&["cluster", "status"]);
            status.is_ok_and(|status| status["unreachable"].to_string().contains("node4"))
        })?;
        // A replica set that contains both nodes rejects writes.
        let mut redis = self.cluster.nodes[0].redis()?;
        for (key, value) in entries(400..430) {
            if redis.call(&["SET", &key, &value])?.text() == "OK" {
                self.written.push((key, value));
            }
        }
        ensure!(
            self.written.len() > 9,
            "only {} writes succeeded",
            self.written.len()
        );
        self.cluster.nodes[3].start()?;
        eventually("node4 has its hints", || {
            let all = self.cluster.nodes[0].cli(&["cluster", "transfers"]);
            let all = all.unwrap_or_default();
            let transfers = all["transfers"].as_array().cloned();
            transfers.is_some_and(|transfers| {
                !transfers
                    .iter()
                    .any(|it| it["kind"] == "hinted" && it["to"] == "node4")
            })
        })
    }

    fn epoch(&self, at: usize) -> Option<u64> {
        self.cluster.nodes[at].cli(&["cluster", "members"]).ok()?["epoch"].as_u64()
    }
}

fn lines(node: &Node) -> Result<usize> {
    Ok(std::fs::read_to_string(node.log())?.lines().count())
}

/// Fills the victim's disk `after` the change has begun, or beforehand if `None`, and frees it some
/// seconds later.
fn run_scenario(backend: &str, change: Change, after: Option<Duration>) -> Result<()> {
    let mut scenario = Scenario::new(backend)?;
    let before = lines(scenario.victim())?;
    let full = json!({"disk": "full"});
    match after {
        None => {
            scenario.victim().set_faults(&full)?;
            scenario.change(change)?;
        }
        Some(after) => {
            let victim = format!("http://127.0.0.1:{}/v1/faults", scenario.victim().http);
            let fills = std::thread::spawn(move || {
                std::thread::sleep(after);
                ureq::post(&victim).send_json(&full).map(drop)
            });
            if matches!(change, Change::Flush) {
                let _ = scenario.cluster.nodes[0].redis()?.call(&["FLUSHALL"])?;
            } else {
                scenario.change(change)?;
            }
            fills.join().expect("it does not panic")?;
        }
    }
    if !matches!(change, Change::Leave) {
        scenario.hints_arrive()?;
    }
    scenario.victim().set_faults(&json!({}))?;
    let freed = Instant::now();
    scenario.cluster.settle()?;
    eventually("the victim has the current ring", || {
        scenario.epoch(0) == scenario.epoch(VICTIM)
    })?;
    println!(
        "{backend} {change:?} {after:?}: settled {:?} after there was space",
        freed.elapsed()
    );
    ensure!(freed.elapsed() < DEFAULT_TIMEOUT);
    let logged = lines(scenario.victim())? - before;
    ensure!(
        logged <= MAX_LOG_LINES,
        "{logged} lines in the log of the full node"
    );
    let before = entries(0..400).filter(|_| !matches!(change, Change::Flush));
    let all: Vec<(String, String)> = before.chain(scenario.written.clone()).collect();
    let mut redis = scenario.victim().redis()?;
    expect_all(&mut redis, all.iter().cloned())?;
    for (key, _) in all.iter().step_by(20) {
        expect_equal_copies(&mut redis, key)?;
    }
    Ok(())
}

#[test]
fn node_adopts_the_ring_without_a_restart_once_its_disk_has_space() -> Result<()> {
    run_scenario("fjall", Change::Weight, None)
}

#[test]
fn flush_names_the_node_with_the_full_disk() -> Result<()> {
    run_scenario("fjall", Change::Flush, None)
}

/// A flush waits only for the reachable members, so a stall of the full node lets it succeed.
#[test]
fn flush_succeeds_while_the_full_node_is_suspected_and_reaches_it_later() -> Result<()> {
    use_production_timings();
    let scenario = Scenario::new("fjall")?;
    scenario.victim().set_faults(&json!({"disk": "full"}))?;
    scenario.victim().pause()?;
    let reply = scenario.cluster.nodes[0].redis()?.call(&["FLUSHALL"])?;
    ensure!(reply.text() == "OK", "{reply:?}");
    scenario.victim().resume()?;
    scenario.victim().set_faults(&json!({}))?;
    scenario.cluster.settle()?;
    let mut redis = scenario.victim().redis()?;
    for (key, _) in entries(0..400) {
        let reply = redis.call(&["GET", &key])?;
        ensure!(reply == Reply::Bulk(None), "{key}: {reply:?}");
    }
    Ok(())
}

/// Each 15 seeds cover every change on every backend. In the first 15, the disk is full beforehand.
#[test]
#[ignore = "takes ten minutes"]
fn every_change_survives_a_full_disk() -> Result<()> {
    run_alone();
    const BACKENDS: [&str; 3] = ["fjall", "sled", "memory"];
    for seed in rkv_testkit::seeds(0, 30) {
        let round = seed as usize;
        let (backend, change) = (BACKENDS[round % 3], CHANGES[round % CHANGES.len()]);
        let after = Duration::from_millis(seed * 130 % 1_700);
        let after = (round >= BACKENDS.len() * CHANGES.len()).then_some(after);
        run_scenario(backend, change, after).map_err(|error| {
            error.context(format!("seed {seed}: {backend} {change:?} {after:?}"))
        })?;
    }
    Ok(())
}
