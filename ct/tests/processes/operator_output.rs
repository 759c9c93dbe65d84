//! What the command line and the log show an operator who forms a cluster and loses nodes.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, binary, eventually, set_all};

/// The result of a command without `--json`.
#[derive(Debug)]
struct Printed {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

fn run(node: &Node, arguments: &str) -> Result<Printed> {
    let output = Command::new(binary())
        .args(["--node", &format!("http://127.0.0.1:{}", node.http)])
        .args(arguments.split(' '))
        .output()?;
    Ok(Printed {
        code: output.status.code(),
        stdout: String::from_utf8(output.stdout)?,
        stderr: String::from_utf8(output.stderr)?,
    })
}

fn has_log_line(node: &Node, words: &[&str]) -> bool {
    let log = std::fs::read_to_string(node.log()).unwrap_or_default();
    log.lines()
        .any(|line| words.iter().all(|word| line.contains(word)))
}

#[test]
fn status_starts_with_its_verdict_and_has_one_alarm_for_dead_nodes() -> Result<()> {
    let mut cluster = Processes::cluster(3, "memory")?;
    let exit_code = |node: &Node| run(node, "status --exit-code").ok()?.code;
    cluster.nodes[2].kill()?;
    let shown = run(&cluster.nodes[0], "status")?.stdout;
    ensure!(
        shown.starts_with("Health:       degraded (2 of 3"),
        "{shown}"
    );
    ensure!(!shown.contains("reachable from"), "{shown}");
    ensure!(exit_code(&cluster.nodes[0]) == Some(1));

    cluster.nodes[1].kill()?;
    let survivor = &cluster.nodes[0];
    eventually("the lost majority is reported", || {
        run(survivor, "status").is_ok_and(|it| it.stdout.contains("no majority"))
    })?;
    let Printed { code, stdout, .. } = run(survivor, "status")?;
    ensure!(code == Some(0) && exit_code(survivor) == Some(4));
    ensure!(stdout.starts_with("Health:       no-quorum"), "{stdout}");
    ensure!(stdout.contains("\nnode2, node3: unreachable"), "{stdout}");
    ensure!(stdout.matches("->").count() == 1, "{stdout}");
    ensure!(stdout.matches("recover").count() == 1, "{stdout}");
    Ok(())
}

#[test]
fn dead_member_shows_in_every_view_and_is_a_warning_in_the_log() -> Result<()> {
    let mut cluster = Processes::cluster(3, "memory")?;
    let address = cluster.nodes[2].peer_address();
    cluster.nodes[2].kill()?;
    let node = &cluster.nodes[0];
    eventually("the cluster has settled without it", || {
        let shown = run(node, "cluster status");
        shown.is_ok_and(|it| it.stdout.contains("Settled:      only without node3"))
    })?;
    let members = run(node, "cluster members")?.stdout;
    let row = members.lines().find(|line| line.ends_with("node3"));
    let row = Vec::from_iter(row.context("node3 is not listed")?.split_whitespace());
    ensure!(
        row == ["valid", "33.3%", "--", "no", "--", &address, "node3"],
        "{members}"
    );
    let ring = run(node, "cluster ring")?.stdout;
    ensure!(
        ring.contains("\nnode1, node2, node3: 16 of 16 partitions"),
        "{ring}"
    );
    let warning = ["WARN", "failure_detector", "down", "node=node3"];
    ensure!(has_log_line(node, &warning));
    let leave = run(node, "cluster leave node3")?;
    ensure!(leave.stderr.contains("cluster remove node3"), "{leave:?}");
    Ok(())
}

#[test]
fn log_names_the_keyspace_of_a_raft_group() -> Result<()> {
    let cluster = Processes::start(1, "memory", "batch")?;
    let node = &cluster.nodes[0];
    node.database(1)?.call(&["SET", "key", "value"])?;
    eventually("the election is logged", || {
        has_log_line(
            node,
            &["became the leader", "keyspace=strong slots=0-16383"],
        )
    })
}

#[test]
fn join_takes_an_http_address_and_the_joiner_shows_the_plan() -> Result<()> {
    let cluster = Processes::start(3, "memory", "batch")?;
    let (member, joiner) = (&cluster.nodes[0], &cluster.nodes[1]);
    let http = format!("127.0.0.1:{}", member.http);
    let wrong = run(joiner, &format!("cluster join 127.0.0.1:{}", member.redis))?;
    ensure!(
        wrong.code == Some(4) && wrong.stderr.contains("is a Redis port"),
        "{wrong:?}"
    );
    joiner.cli(&["cluster", "join", &http])?;
    cluster.nodes[2].cli(&["cluster", "join", &format!("http://{http}/")])?;

    let id = member.cli(&["cluster", "plan"])?["plan"].clone();
    eventually("the joiner has the member's plan", || {
        let shown = joiner.cli(&["cluster", "plan"]);
        shown.is_ok_and(|shown| shown["join"]["plan"]["plan"] == id)
    })?;
    let plan = run(joiner, "cluster plan")?.stdout;
    ensure!(plan.contains("join           node3"), "{plan}");
    let status = run(joiner, "status --exit-code")?;
    ensure!(status.code == Some(4), "{status:?}");
    ensure!(joiner.cli(&["status"])?["health"] == "no-quorum");
    let commit = run(joiner, "cluster commit")?;
    let advice = format!("--node {http} cluster commit");
    ensure!(
        commit.code == Some(4) && commit.stderr.contains(&advice),
        "{commit:?}"
    );

    member.cli(&["cluster", "commit"])?;
    cluster.settle()?;
    eventually("the joiner is healthy", || {
        run(joiner, "status --exit-code").is_ok_and(|it| it.code == Some(0))
    })
}

#[test]
fn wait_shows_what_is_left_and_keeps_an_explicit_timeout() -> Result<()> {
    let cluster = Processes::start(2, "memory", "batch")?;
    let first = &cluster.nodes[0];
    let entries = (0..100).map(|i| (format!("key{i}"), "value".to_owned()));
    set_all(&mut first.redis()?, entries)?;
    first.cli(&["cluster", "handoff", "pause"])?;
    cluster.commit_joins()?;
    let shown = run(first, "cluster wait --timeout 1")?;
    ensure!(shown.code == Some(5), "{shown:?}");
    for expected in ["transfers left (0 active), 100 keys", "paused"] {
        ensure!(shown.stderr.contains(expected), "{shown:?}");
    }
    first.cli(&["cluster", "handoff", "resume"])?;
    first.cli(&["cluster", "wait"])?;
    Ok(())
}
