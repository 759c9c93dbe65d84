//! Status, readiness and alarms of real nodes while one of them has a fault.

mod stop_checks;

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rkv_ct::clock::WrongClock;
use rkv_ct::processes::{
    Node, NodeOptions, Processes, Reply, binary, eventually, set_all, use_production_timings,
};
use serde_json::{Value, json};

/// How long log growth is measured during a fault.
const LOG_WATCH_TIME: Duration = Duration::from_secs(6);

fn start(count: usize, environment: Vec<(String, String)>) -> Result<Processes> {
    let shape = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        environment,
        faults: true,
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(count, shape)?;
    cluster.join()?;
    eventually("the cluster is healthy", || {
        cluster.nodes.iter().all(is_healthy)
    })?;
    Ok(cluster)
}

fn status(node: &Node) -> Value {
    node.cli(&["status"]).unwrap_or_default()
}

fn is_healthy(node: &Node) -> bool {
    status(node)["health"] == "ok" && ready(node).is_ok_and(|(code, _)| code == 200)
}

/// Returns the verdict of `rkv status` and the next three lines, after checking the size of the output.
fn first_lines(node: &Node) -> Result<String> {
    let url = format!("http://127.0.0.1:{}", node.http);
    let shown = Command::new(binary())
        .args(["--node", &url, "status"])
        .output()?;
    let text = String::from_utf8(shown.stdout)?;
    let is_long = |line: &&str| line.chars().count() > 79;
    ensure!(!text.lines().any(|line| is_long(&line)), "{text}");
    ensure!(
        !text.contains('\x1b'),
        "colour codes without a terminal: {text}"
    );
    ensure!(text.lines().count() <= 40, "the output is too long: {text}");
    Ok(text.lines().take(4).collect::<Vec<_>>().join("\n"))
}

/// Returns the status code and the body of `/health/ready`.
pub(crate) fn ready(node: &Node) -> Result<(u16, Value)> {
    ready_with(node, "")
}

/// Like [`ready`], with `query` appended to the path.
pub(crate) fn ready_with(node: &Node, query: &str) -> Result<(u16, Value)> {
    let agent = ureq::Agent::config_builder()
        .timeout_global(Some(Duration::from_secs(2)))
        .http_status_as_error(false);
    let agent: ureq::Agent = agent.build().into();
    let url = format!("http://127.0.0.1:{}/health/ready{query}", node.http);
    let mut answer = agent.get(&url).call()?;
    let document = serde_json::from_str(&answer.body_mut().read_to_string()?)?;
    Ok((answer.status().as_u16(), document))
}

fn is_ready(node: &Node) -> bool {
    ready(node).is_ok_and(|(code, _)| code == 200)
}

/// Returns whether `node` reports that it is not ready for `reason`.
fn is_unready(node: &Node, reason: &str) -> bool {
    ready(node).is_ok_and(|(code, document)| code == 503 && document["reason"] == reason)
}

fn can_stop(target: &Node, node: &str) -> Result<bool> {
    let (_, answer) = target.cli_raw(&["cluster", "can-stop", node])?;
    answer["can_stop"]
        .as_bool()
        .with_context(|| format!("can-stop answered {answer}"))
}

fn has_alarm(node: &Node, cause: &str) -> bool {
    let series = format!("rkv_trouble{{cause=\"{cause}\"}} 1");
    node.metrics().is_ok_and(|text| text.contains(&series))
}

/// Waits until the first lines of `rkv status` contain all `words` on all `nodes`.
fn wait_for_status(nodes: &[&Node], words: &[&str]) -> Result<()> {
    let all_report = || {
        nodes.iter().all(|node| {
            let lines = first_lines(node).unwrap_or_default();
            words.iter().all(|word| lines.contains(word))
        })
    };
    let result = eventually(&format!("{words:?} come first"), all_report);
    result.with_context(|| {
        format!(
            "{:?}",
            nodes.iter().map(|n| first_lines(n)).collect::<Vec<_>>()
        )
    })
}

fn lines(node: &Node) -> Result<usize> {
    Ok(std::fs::read_to_string(node.log())?.lines().count())
}

/// Checks that every log grows by less than one line per second under writes.
fn logs_stay_short(nodes: &[Node]) -> Result<()> {
    let before: Vec<usize> = nodes.iter().map(lines).collect::<Result<_>>()?;
    let begun = Instant::now();
    let mut number = 0;
    while begun.elapsed() < LOG_WATCH_TIME {
        for node in nodes {
            number += 1;
            let mut redis = node.redis()?;
            // Some writes are rejected because of the fault.
            redis.call(&["SET", &format!("log{number}"), "1"])?;
        }
        std::thread::park_timeout(Duration::from_millis(20));
    }
    for (node, before) in nodes.iter().zip(before) {
        let grown = lines(node)? - before;
        ensure!(
            grown < LOG_WATCH_TIME.as_secs() as usize,
            "{} logged {grown} lines in {LOG_WATCH_TIME:?}",
            node.name
        );
    }
    Ok(())
}

/// Injects the disk fault `fault` into one of three nodes. Every node's status must begin with
/// `words`.
fn one_bad_disk(fault: &str, cause: &str, words: &[&str]) -> Result<()> {
    let cluster = start(3, Vec::new())?;
    let [one, two, three] = &cluster.nodes[..] else {
        unreachable!("three were started");
    };
    ensure!(can_stop(one, "node2")?, "all nodes are healthy");
    three.set_faults(&json!({"disk": fault}))?;
    for node in &cluster.nodes {
        set_all(
            &mut node.redis()?,
            (0..20).map(|i| (format!("k{i}"), "1".to_owned())),
        )?;
    }
    wait_for_status(&[one, two, three], words)?;
    ensure!(
        cluster.nodes.iter().all(is_ready),
        "writes succeed through any node"
    );
    ensure!(has_alarm(three, cause) && !has_alarm(one, cause));
    ensure!(status(one)["health"] == "degraded", "{}", status(one));
    ensure!(!can_stop(one, "node2")?, "node1 alone would take writes");
    ensure!(can_stop(one, "node3")?, "no quorum depends on node3");
    logs_stay_short(&cluster.nodes)?;

    // If all nodes have the fault, none is worse than another, and they still serve reads.
    for node in &cluster.nodes {
        node.set_faults(&json!({"disk": fault}))?;
    }
    ensure!(cluster.nodes.iter().all(is_ready), "reads are served");
    for node in &cluster.nodes {
        node.set_faults(&json!({}))?;
    }
    eventually("the cluster is healthy again", || {
        cluster.nodes.iter().all(is_healthy)
    })
}

#[test]
fn full_disk_is_reported() -> Result<()> {
    one_bad_disk("full", "disk_full", &["node3", "disk is full", "->"])
}

#[test]
fn failing_disk_is_reported() -> Result<()> {
    one_bad_disk("error", "disk_failing", &["node3", "->"])
}

#[test]
fn wrong_clock_is_reported() -> Result<()> {
    let clock = WrongClock::new()?;
    let cluster = start(3, clock.environment())?;
    let [one, two, three] = &cluster.nodes[..] else {
        unreachable!("three were started");
    };
    for (ahead_ms, words) in [
        (3_600_000, "3600 s ahead of its peers'"),
        (-3_600_000, "3600 s behind its peers'"),
    ] {
        clock.set(&[("node3", ahead_ms)])?;
        wait_for_status(&[one, two, three], &["node3", words, "set its clock"])?;
        eventually("it is not ready", || is_unready(three, "clock_off"))?;
        ensure!(is_ready(one) && is_ready(two), "others are ready");
        ensure!(has_alarm(three, "clock_off") && !has_alarm(one, "clock_off"));
        ensure!(!can_stop(one, "node2")?, "two that disagree refuse writes");
        ensure!(can_stop(one, "node3")?);
        let since_ms = status(one)["troubles"][0]["since_ms"].as_u64();
        let now_ms = status(one)["now_ms"].as_u64();
        let lasts_ms = now_ms.zip(since_ms).map(|(now, since)| now.abs_diff(since));
        ensure!(lasts_ms.is_some_and(|ms| ms < 120_000), "{lasts_ms:?}");
    }
    logs_stay_short(&cluster.nodes)?;
    clock.set(&[])?;
    eventually("the cluster is healthy again", || {
        cluster.nodes.iter().all(is_healthy)
    })
}

#[test]
fn cut_links_and_a_lost_majority_are_reported() -> Result<()> {
    use_production_timings();
    let cluster = start(3, Vec::new())?;
    let [one, two, three] = &cluster.nodes[..] else {
        unreachable!("three were started");
    };
    three.set_faults(&json!({"drop": ["node1"]}))?;
    wait_for_status(&[one], &["no connection to node3", "fix the network"])?;
    wait_for_status(&[three], &["no connection to node1", "fix the network"])?;
    wait_for_status(&[two], &["no connection to node", "fix the network"])?;
    eventually("both ends raise the alarm", || {
        has_alarm(one, "cut_links") && has_alarm(three, "cut_links")
    })?;
    // Both ends have a majority only with node2, so it must not stop.
    ensure!(cluster.nodes.iter().all(is_ready));
    eventually("node2 must stay", || {
        can_stop(two, "node2").is_ok_and(|can| !can)
    })?;
    logs_stay_short(&cluster.nodes)?;

    three.set_faults(&json!({"drop": ["node1", "node2"]}))?;
    wait_for_status(&[three], &["node1, node2: unreachable", "start them"])?;
    wait_for_status(&[one, two], &["node3: unreachable (for ", "->"])?;
    eventually("it is not ready", || is_unready(three, "no_majority"))?;
    ensure!(is_ready(one) && is_ready(two), "others are ready");
    ensure!(has_alarm(three, "no_majority") && !has_alarm(one, "no_majority"));
    logs_stay_short(&cluster.nodes)?;
    three.set_faults(&json!({}))?;
    eventually("the cluster is healthy again", || {
        cluster.nodes.iter().all(is_healthy)
    })
}

#[test]
fn last_surviving_node_is_not_ready() -> Result<()> {
    let mut cluster = start(3, Vec::new())?;
    cluster.nodes[1].kill()?;
    wait_for_status(&[&cluster.nodes[0]], &["node2: unreachable (for ", "->"])?;
    ensure!(is_ready(&cluster.nodes[0]), "two of three serve all");
    cluster.nodes[2].kill()?;
    let one = &cluster.nodes[0];
    eventually("it is not ready", || is_unready(one, "no_majority"))?;
    ensure!(status(one)["health"] == "no-quorum");
    let refused = one.redis()?.call(&["SET", "k", "1"])?;
    ensure!(matches!(refused, Reply::Error(_)), "{refused:?}");
    cluster.nodes[1].start()?;
    eventually("it is ready with a second one", || {
        is_ready(&cluster.nodes[0])
    })
}
