//! What real nodes say of themselves and of each other while something is wrong with one of them.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rkv_ct::clock::WrongClock;
use rkv_ct::processes::{Node, Processes, Reply, Shape, binary, eventually, set_all};
use serde_json::{Value, json};

/// How long the logs are watched while something is wrong.
const WATCHED: Duration = Duration::from_secs(6);

fn start(count: usize, environment: Vec<(String, String)>) -> Result<Processes> {
    let shape = Shape {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        environment,
        faults: true,
        ..Shape::default()
    };
    let cluster = Processes::start_shaped(count, shape)?;
    cluster.join()?;
    eventually("all is well at first", || cluster.nodes.iter().all(is_well))?;
    Ok(cluster)
}

fn status(node: &Node) -> Value {
    node.cli(&["status"]).unwrap_or_default()
}

fn is_well(node: &Node) -> bool {
    status(node)["health"] == "ok" && ready(node).is_ok_and(|(code, _)| code == 200)
}

/// What `rkv status` prints first.
fn first_lines(node: &Node) -> Result<String> {
    let url = format!("http://127.0.0.1:{}", node.http);
    let shown = Command::new(binary())
        .args(["--node", &url, "status"])
        .output()?;
    let text = String::from_utf8(shown.stdout)?;
    let is_long = |line: &&str| line.chars().count() > 79;
    ensure!(!text.lines().any(|line| is_long(&line)), "{text}");
    ensure!(!text.contains('\x1b'), "colour off a terminal: {text}");
    ensure!(text.lines().count() <= 40, "a long screen: {text}");
    Ok(text.lines().take(3).collect::<Vec<_>>().join("\n"))
}

/// What a load balancer is told.
pub(crate) fn ready(node: &Node) -> Result<(u16, Value)> {
    let agent = ureq::Agent::config_builder()
        .timeout_global(Some(Duration::from_secs(2)))
        .http_status_as_error(false);
    let agent: ureq::Agent = agent.build().into();
    let url = format!("http://127.0.0.1:{}/health/ready", node.http);
    let mut answer = agent.get(&url).call()?;
    let document = serde_json::from_str(&answer.body_mut().read_to_string()?)?;
    Ok((answer.status().as_u16(), document))
}

fn is_ready(node: &Node) -> bool {
    ready(node).is_ok_and(|(code, _)| code == 200)
}

/// Whether `node` is told not to be ready, for this reason.
fn is_unfit(node: &Node, reason: &str) -> bool {
    ready(node).is_ok_and(|(code, document)| code == 503 && document["reason"] == reason)
}

fn can_stop(asked: &Node, node: &str) -> Result<bool> {
    let (_, answer) = asked.cli_raw(&["cluster", "can-stop", node])?;
    answer["can_stop"]
        .as_bool()
        .with_context(|| format!("can-stop answered {answer}"))
}

fn has_trouble(node: &Node, cause: &str) -> bool {
    let series = format!("rkv_trouble{{cause=\"{cause}\"}} 1");
    node.metrics().is_ok_and(|text| text.contains(&series))
}

/// Whether the first lines of each of these nodes' screens have all these words.
fn tell(nodes: &[&Node], words: &[&str]) -> Result<()> {
    let all_tell = || {
        nodes.iter().all(|node| {
            let lines = first_lines(node).unwrap_or_default();
            words.iter().all(|word| lines.contains(word))
        })
    };
    let told = eventually(&format!("{words:?} come first"), all_tell);
    told.with_context(|| {
        format!(
            "{:?}",
            nodes.iter().map(|n| first_lines(n)).collect::<Vec<_>>()
        )
    })
}

fn lines(node: &Node) -> Result<usize> {
    Ok(std::fs::read_to_string(node.log())?.lines().count())
}

/// No log grows by a line a second while what is wrong lasts, under some writes.
fn logs_stay_short(nodes: &[Node]) -> Result<()> {
    let before: Vec<usize> = nodes.iter().map(lines).collect::<Result<_>>()?;
    let begun = Instant::now();
    let mut number = 0;
    while begun.elapsed() < WATCHED {
        for node in nodes {
            number += 1;
            let mut redis = node.redis()?;
            // Some are refused: that is what is wrong.
            redis.call(&["SET", &format!("log{number}"), "1"])?;
        }
        std::thread::park_timeout(Duration::from_millis(20));
    }
    for (node, before) in nodes.iter().zip(before) {
        let grown = lines(node)? - before;
        ensure!(
            grown < WATCHED.as_secs() as usize,
            "{} logged {grown} lines in {WATCHED:?}",
            node.name
        );
    }
    Ok(())
}

/// One node of three with a bad disk, as `fault` says; `words` come first on every screen.
fn one_bad_disk(fault: &str, cause: &str, words: &[&str]) -> Result<()> {
    let cluster = start(3, Vec::new())?;
    let [one, two, three] = &cluster.nodes[..] else {
        unreachable!("three were started");
    };
    ensure!(can_stop(one, "node2")?, "all are well");
    three.set_faults(&json!({"disk": fault}))?;
    for node in &cluster.nodes {
        set_all(
            &mut node.redis()?,
            (0..20).map(|i| (format!("k{i}"), "1".to_owned())),
        )?;
    }
    tell(&[one, two, three], words)?;
    ensure!(
        cluster.nodes.iter().all(is_ready),
        "what is written through any of them succeeds"
    );
    ensure!(has_trouble(three, cause) && !has_trouble(one, cause));
    ensure!(status(one)["health"] == "degraded", "{}", status(one));
    ensure!(!can_stop(one, "node2")?, "node1 alone would take writes");
    ensure!(can_stop(one, "node3")?, "nobody counts on its disk");
    logs_stay_short(&cluster.nodes)?;

    // With the same trouble everywhere each node is as good as the others, and reads are served.
    for node in &cluster.nodes {
        node.set_faults(&json!({"disk": fault}))?;
    }
    ensure!(cluster.nodes.iter().all(is_ready), "reads are served");
    for node in &cluster.nodes {
        node.set_faults(&json!({}))?;
    }
    eventually("all is well again", || cluster.nodes.iter().all(is_well))
}

/// Lost without it: one disk is full, every node says that it is well, another one is stopped, and all writes fail.
#[test]
fn a_full_disk_is_told() -> Result<()> {
    one_bad_disk("full", "disk_full", &["node3", "disk is full", "->"])
}

/// Lost without it: the same of a disk that refuses writes.
#[test]
fn a_failing_disk_is_told() -> Result<()> {
    one_bad_disk("error", "disk_failing", &["node3", "->"])
}

/// Lost without it: a node whose clock is an hour off refuses writes, and no screen says so in words that people read.
#[test]
fn a_wrong_clock_is_told() -> Result<()> {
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
        tell(&[one, two, three], &["node3", words, "set its clock"])?;
        eventually("it is not ready", || is_unfit(three, "clock_off"))?;
        ensure!(is_ready(one) && is_ready(two), "others are ready");
        ensure!(has_trouble(three, "clock_off") && !has_trouble(one, "clock_off"));
        ensure!(!can_stop(one, "node2")?, "two that disagree refuse writes");
        ensure!(can_stop(one, "node3")?);
        let since_ms = status(one)["troubles"][0]["since_ms"].as_u64();
        let now_ms = status(one)["now_ms"].as_u64();
        let lasts_ms = now_ms.zip(since_ms).map(|(now, since)| now.abs_diff(since));
        ensure!(lasts_ms.is_some_and(|ms| ms < 120_000), "{lasts_ms:?}");
    }
    logs_stay_short(&cluster.nodes)?;
    clock.set(&[])?;
    eventually("all is well again", || cluster.nodes.iter().all(is_well))
}

/// Lost without it: a node behind a cut is sent requests that it cannot serve, and nobody learns which link it is.
#[test]
fn cut_links_and_a_lost_majority_are_told() -> Result<()> {
    let cluster = start(3, Vec::new())?;
    let [one, two, three] = &cluster.nodes[..] else {
        unreachable!("three were started");
    };
    three.set_faults(&json!({"drop": ["node1"]}))?;
    tell(&[one], &["no connection to node3", "mend the network"])?;
    tell(&[three], &["no connection to node1", "mend the network"])?;
    tell(&[two], &["no connection to node", "mend the network"])?;
    eventually("both ends note it", || {
        has_trouble(one, "cut_links") && has_trouble(three, "cut_links")
    })?;
    // Each has a majority by way of node2, which must stay.
    ensure!(cluster.nodes.iter().all(is_ready));
    eventually("node2 must stay", || {
        can_stop(two, "node2").is_ok_and(|can| !can)
    })?;
    logs_stay_short(&cluster.nodes)?;

    three.set_faults(&json!({"drop": ["node1", "node2"]}))?;
    tell(&[three], &["node3: no majority", "start the others"])?;
    tell(&[one, two], &["node3: unreachable (for ", "->"])?;
    eventually("it is not ready", || is_unfit(three, "no_majority"))?;
    ensure!(is_ready(one) && is_ready(two), "others are ready");
    ensure!(has_trouble(three, "no_majority") && !has_trouble(one, "no_majority"));
    logs_stay_short(&cluster.nodes)?;
    three.set_faults(&json!({}))?;
    eventually("all is well again", || cluster.nodes.iter().all(is_well))
}

/// Lost without it: two of three nodes are dead, and the third one calls itself ready.
#[test]
fn who_is_left_alone_says_so() -> Result<()> {
    let mut cluster = start(3, Vec::new())?;
    cluster.nodes[1].kill()?;
    tell(&[&cluster.nodes[0]], &["node2: unreachable (for ", "->"])?;
    ensure!(is_ready(&cluster.nodes[0]), "two of three serve all");
    cluster.nodes[2].kill()?;
    let one = &cluster.nodes[0];
    eventually("it is not ready", || is_unfit(one, "no_majority"))?;
    ensure!(status(one)["health"] == "no-quorum");
    let refused = one.redis()?.call(&["SET", "k", "1"])?;
    ensure!(matches!(refused, Reply::Error(_)), "{refused:?}");
    cluster.nodes[1].start()?;
    eventually("it is ready with a second one", || {
        is_ready(&cluster.nodes[0])
    })
}
