//! The dispatcher counts, limits and queues requests to database 1 as it does those to database 0.

use anyhow::{Context, Result};
use rkv_ct::processes::{Node, Processes, Redis, Reply, eventually};

/// Starts a node with small values, and selects database 1.
fn start() -> Result<(Processes, Redis)> {
    let limits = [("RKV_LIMITS__VALUE_BYTES", "1024")];
    let cluster = Processes::start_with(1, "memory", "batch", &limits)?;
    let redis = cluster.nodes[0].database(1)?;
    Ok((cluster, redis))
}

/// Sends a pipeline of commands that are separated by semicolons. Returns the last reply.
fn run(redis: &mut Redis, commands: &str) -> Result<Reply> {
    let words = |line: &str| Vec::from_iter(line.split_whitespace().map(str::to_owned));
    let commands = Vec::from_iter(commands.split(';').map(words));
    redis.pipeline(&commands)?.pop().context("no reply")
}

/// Returns the value of a metric for each pair of operation and result.
fn metric<const N: usize>(node: &Node, name: &str, labels: [(&str, &str); N]) -> Result<[u64; N]> {
    let text = node.metrics()?;
    Ok(labels.map(|(op, result)| {
        let series = format!("{name}{{op=\"{op}\",result=\"{result}\"}} ");
        let value = |line: &str| line.strip_prefix(&series)?.parse().ok();
        text.lines().find_map(value).unwrap_or(0)
    }))
}

#[test]
fn raft_commands_appear_in_the_request_metrics() -> Result<()> {
    let (cluster, mut redis) = start()?;
    let node = &cluster.nodes[0];
    run(
        &mut redis,
        "SET a 1; LPUSH l x; GET a; GET b; LPUSH a x; DEL a",
    )?;
    run(&mut redis, "MULTI; INCR n; INCR n; GET n; EXEC")?;
    run(&mut redis, "DBSIZE; BLPOP l 0; PING")?;
    node.cli(&["put", "c", "1", "--keyspace", "strong"])?;
    let labels = [
        ("put", "ok"),
        ("put", "usage"),
        ("get", "ok"),
        ("get", "notfound"),
        ("delete", "ok"),
    ];
    assert_eq!(metric(node, "rkv_requests_total", labels)?, [6, 1, 3, 1, 1]);
    // The time that BLPOP blocks is not latency.
    let labels = [("put", "ok"), ("get", "ok"), ("delete", "ok")];
    let timed = metric(node, "rkv_request_duration_seconds_count", labels)?;
    assert_eq!(timed, [5, 4, 1]);
    Ok(())
}

#[test]
fn client_list_shows_raft_commands_and_transactions() -> Result<()> {
    let (cluster, mut redis) = start()?;
    let mut observer = cluster.nodes[0].redis()?;
    for (commands, fields) in [
        ("LPUSH l x", &["cmd=lpush", "multi=-1"][..]),
        ("XINFO STREAM l", &["cmd=xinfo|stream"]),
        ("MULTI; INCR a; INCR b", &["cmd=incr", "flags=x", "multi=2"]),
        ("EXEC", &["cmd=exec", "flags=N", "multi=-1"]),
    ] {
        run(&mut redis, commands)?;
        eventually(&format!("CLIENT LIST shows {fields:?}"), || {
            let list = observer.call(&["CLIENT", "LIST"]).unwrap().text();
            let line = list.lines().find(|line| line.contains(" db=1 ")).unwrap();
            fields
                .iter()
                .all(|field| line.split(' ').any(|it| it == *field))
        })?;
    }
    Ok(())
}

#[test]
fn rejected_request_aborts_a_raft_transaction() -> Result<()> {
    let (_cluster, mut redis) = start()?;
    // The dispatcher rejects the first value. The parser discards the second without buffering it.
    let [large, huge] = [2 << 10, 4 << 20].map(|bytes| format!("SET b {}", "x".repeat(bytes)));
    for rejected in [&large, &huge, "GET", "NOSUCH", "MOVE a 2"] {
        let reply = run(&mut redis, &format!("MULTI; SET a 1; {rejected}; EXEC"))?;
        assert!(
            reply.text().starts_with("EXECABORT"),
            "{rejected:.9}: {reply:?}"
        );
    }
    // An EXEC with arguments discards the transaction.
    let reply = run(&mut redis, "MULTI; SET a 1; EXEC now; EXISTS a")?;
    assert_eq!(reply, Reply::Integer(0));
    Ok(())
}

#[test]
fn pipelined_writes_to_one_hash_share_their_quorum_requests() -> Result<()> {
    let cluster = Processes::cluster(3, "memory")?;
    let (node, hsets) = (&cluster.nodes[0], 200);
    let mut redis = node.redis()?;
    let pipeline = Vec::from_iter((0..hsets).map(|at| format!("HSET h f {at}")));
    run(&mut redis, &pipeline.join(";"))?;
    assert_eq!(run(&mut redis, "HGET h f")?.text(), "199");
    let [puts] = metric(node, "rkv_requests_total", [("put", "ok")])?;
    assert!((2..hsets / 4).contains(&puts), "{puts} puts");
    Ok(())
}

#[test]
fn pipeline_that_mixes_transactions_and_plain_commands_shares_log_entries() -> Result<()> {
    let (cluster, mut redis) = start()?;
    let pipeline = ["INCR n; MULTI; INCR n; EXEC"; 200].join(";");
    assert_eq!(
        run(&mut redis, &format!("{pipeline}; GET n"))?.text(),
        "400"
    );
    let mut entries = 0;
    eventually("the metrics show the log", || {
        let text = cluster.nodes[0].metrics().unwrap_or_default();
        let line = text
            .lines()
            .find(|it| it.starts_with("rkv_raft_last_index"));
        let index = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
        entries = index.unwrap_or(0);
        entries > 2
    })?;
    assert!(entries < 100, "{entries} log entries");
    Ok(())
}
