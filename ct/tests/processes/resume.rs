//! Resuming a handoff after its source or target is killed, and `rkv cluster repair`.

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, eventually, expect_all, set_all};

/// The size and rate of a handoff.
#[derive(Clone, Copy)]
struct Size {
    keys: usize,
    /// Makes the handoff last several seconds. A killed node loses the data that it has not stored
    /// yet, about a third of a second's worth.
    bytes_per_s: &'static str,
}

const SMALL: Size = Size {
    keys: 20_000,
    bytes_per_s: "450000",
};

/// Takes more than ten seconds.
const LARGE: Size = Size {
    keys: 300_000,
    bytes_per_s: "4000000",
};

fn keys(count: usize) -> impl Iterator<Item = (String, String)> {
    (0..count).map(|i| (format!("key{i}"), format!("{i:0100}")))
}

/// Returns the bytes that a node has handed off to new owners since it started.
fn sent(node: &Node) -> Result<u64> {
    let text = node.metrics()?;
    let name = r#"rkv_handoff_bytes_total{kind="ownership",direction="out"} "#;
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    Ok(line
        .context("the metric is missing")?
        .trim()
        .parse::<f64>()? as u64)
}

/// Runs a handoff, killing node `killed` once half of `baseline` bytes are sent. Returns the total
/// number of bytes sent.
fn run_handoff(size: Size, killed: Option<usize>, baseline: u64) -> Result<u64> {
    let slow = [("RKV_TRANSFERS__BYTES_PER_S", size.bytes_per_s)];
    let environment: &[(&str, &str)] = if killed.is_some() { &slow } else { &[] };
    let mut cluster = Processes::start_with(2, "fjall", "batch", environment)?;
    set_all(&mut cluster.nodes[0].redis()?, keys(size.keys))?;
    let first = format!("127.0.0.1:{}", cluster.nodes[0].peer);
    cluster.nodes[1].cli(&["cluster", "join", &first])?;
    cluster.nodes[0].cli(&["cluster", "commit"])?;
    let mut before = 0;
    if let Some(killed) = killed {
        eventually("half is sent", || {
            before = sent(&cluster.nodes[0]).unwrap_or(0);
            before >= baseline / 2
        })?;
        cluster.nodes[killed].kill()?;
        cluster.nodes[killed].start()?;
        if killed == 1 {
            before = 0;
        }
    }
    cluster.settle()?;
    let total = before + sent(&cluster.nodes[0])?;
    expect_all(&mut cluster.nodes[1].redis()?, keys(size.keys))?;
    Ok(total)
}

fn check_resumption(size: Size) -> Result<()> {
    let baseline = run_handoff(size, None, 0)?;
    ensure!(
        baseline > size.keys as u64 * 100,
        "only {baseline} bytes are seen"
    );
    for killed in [0, 1] {
        let total = run_handoff(size, Some(killed), baseline)?;
        let percent = total.saturating_sub(baseline) * 100 / baseline;
        println!(
            "node{} killed: {total} of {baseline}, {percent} % again",
            killed + 1
        );
        ensure!(percent <= 10, "{total} bytes were sent of {baseline}");
    }
    Ok(())
}

#[test]
fn interrupted_handoff_resumes_and_resends_little() -> Result<()> {
    check_resumption(SMALL)
}

#[test]
#[ignore = "moves 300,000 keys three times"]
fn interrupted_large_handoff_resumes_and_resends_little() -> Result<()> {
    check_resumption(LARGE)
}

#[test]
fn repair_can_be_started_and_monitored_from_any_node() -> Result<()> {
    let mut cluster = Processes::cluster(3, "memory")?;
    set_all(&mut cluster.nodes[0].redis()?, keys(500))?;
    let result = cluster.nodes[1].cli(&["cluster", "repair", "--partition", "3"])?;
    ensure!(result["begun"] == 3, "{result}");
    let result = cluster.nodes[2].cli(&["cluster", "repair", "--node", "node2"])?;
    ensure!(result["begun"] == 16, "{result}");
    eventually("all replicas of node2 have completed anti-entropy", || {
        let shown = cluster.nodes[0].cli(&["cluster", "repair", "--status", "--node", "node2"]);
        let shown = shown.unwrap_or_default();
        let replicas = shown["repairs"].as_array().cloned().unwrap_or_default();
        let is_equal = |replica: &serde_json::Value| {
            replica["last_full_exchange_ms"].is_u64()
                && replica["divergence"] == 0
                && replica["state"] == "idle"
        };
        replicas.len() == 16 && replicas.iter().all(is_equal)
    })?;
    for (args, code, reason) in [
        (&["--partition", "16"][..], 2, "bad_partition"),
        (&["--node", "node9"][..], 4, "not_member"),
    ] {
        let args = [&["cluster", "repair"], args].concat();
        let (status, document) = cluster.nodes[0].cli_raw(&args)?;
        ensure!(status == Some(code), "{args:?}: {status:?} {document}");
        ensure!(document["error"]["reason"] == reason, "{document}");
    }
    cluster.nodes[2].kill()?;
    eventually("node3 is named", || {
        let result = cluster.nodes[0]
            .cli(&["cluster", "repair"])
            .unwrap_or_default();
        result["unreachable"] == serde_json::json!(["node3"])
    })
}
