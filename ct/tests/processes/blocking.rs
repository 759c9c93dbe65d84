//! Blocking commands consume no element for a client that has gone.

mod job_queue;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use anyhow::{Result, ensure};
use rkv_ct::processes::{DEFAULT_TIMEOUT, Node, Redis, Reply, eventually};
use rkv_ct::sentinel::SentinelCluster;

use job_queue::JobQueue;

/// Waits until a field of `INFO clients` has a value.
fn await_clients(redis: &mut Redis, field: &str, count: usize) -> Result<()> {
    let line = format!("{field}:{count}\r\n");
    eventually(line.trim_end(), || {
        (redis.call(&["INFO", "clients"])).is_ok_and(|it| it.text().contains(&line))
    })
}

/// Sends inline commands on a new connection.
fn send(node: &Node, commands: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", node.redis))?;
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT))?;
    stream.write_all(commands.as_bytes())?;
    Ok(stream)
}

/// Reads until the node closes the connection.
fn output(mut stream: TcpStream) -> Result<String> {
    let mut output = String::new();
    stream.read_to_string(&mut output)?;
    Ok(output)
}

/// Pushes a job to each queue, and checks that it is still there for the next pop.
fn expect_jobs_stay(redis: &mut Redis, queues: &[String]) -> Result<()> {
    let for_each = |name: &str, last: &str| {
        let command = |queue: &String| vec![name.to_owned(), queue.clone(), last.to_owned()];
        Vec::from_iter(queues.iter().map(command))
    };
    for pushed in redis.pipeline(&for_each("RPUSH", "job"))? {
        ensure!(pushed == Reply::Integer(1), "{pushed:?}");
    }
    let popped = redis.pipeline(&for_each("LPOP", "1"))?;
    let job = Reply::Array(vec![Reply::Bulk(Some(b"job".to_vec()))]);
    let lost = popped.iter().filter(|it| **it != job).count();
    ensure!(lost == 0, "{lost} jobs were consumed");
    Ok(())
}

#[test]
fn clients_of_a_stopped_master_consume_nothing() -> Result<()> {
    let mut cluster = SentinelCluster::start()?;
    let master = cluster.leading_master(0)?;
    let nodes = &mut cluster.processes.nodes;
    let blocked = (0..10).map(|_| send(&nodes[master], "BRPOP jobs 0\r\nSET behind 1\r\n"));
    let blocked = blocked.collect::<Result<Vec<TcpStream>>>()?;
    await_clients(&mut nodes[master].redis()?, "blocked_clients", 10)?;

    ensure!(nodes[master].stop()?.success());
    let mut redis = nodes[(master + 1) % 3].redis()?;
    expect_jobs_stay(&mut redis, &["jobs".to_owned()])?;
    ensure!(redis.call(&["EXISTS", "behind"])? == Reply::Integer(0));
    for stream in blocked {
        let output = output(stream)?;
        ensure!(output.is_empty(), "{output}");
    }
    Ok(())
}

#[test]
fn clients_that_disconnect_at_once_consume_nothing() -> Result<()> {
    const CLIENTS: usize = 400;
    let cluster = SentinelCluster::start()?;
    let master = cluster.leading_master(0)?;
    let nodes = &cluster.processes.nodes;
    for node in [&nodes[master], &nodes[(master + 1) % 3]] {
        let mut redis = node.redis()?;
        for client in 0..CLIENTS {
            let pop = format!("BLPOP q{client} 0\r\n");
            let commands = match client % 100 {
                // The pipeline is full, so the node has no other reason to read.
                0 => pop + &"PING\r\n".repeat(2_000),
                1..10 => pop + "QUIT\r\n",
                10..20 => pop.repeat(2),
                20..30 => format!("SET key 1\r\n{pop}"),
                _ => pop,
            };
            drop(send(node, &commands)?);
        }
        // Connections are accepted in order, so this one follows all others.
        ensure!(output(send(node, "QUIT\r\n")?)? == "+OK\r\n");
        await_clients(&mut redis, "connected_clients", 1)?;
        let queues = Vec::from_iter((0..CLIENTS).map(|client| format!("q{client}")));
        expect_jobs_stay(&mut redis, &queues)?;
    }
    Ok(())
}

#[test]
fn client_that_has_stopped_sending_gets_the_replies_before_its_blocking_command() -> Result<()> {
    let cluster = SentinelCluster::start()?;
    cluster.leading_master(0)?;
    for node in &cluster.processes.nodes {
        let stream = send(node, "SET key 1\r\nBLPOP q 0\r\nDEL key\r\n")?;
        stream.shutdown(Shutdown::Write)?;
        ensure!(output(stream)? == "+OK\r\n");
        let stream = send(node, "EXISTS key\r\nBLPOP q 0.05\r\nQUIT\r\n")?;
        ensure!(output(stream)? == ":1\r\n*-1\r\n+OK\r\n");
    }
    Ok(())
}

/// Returns the number of rolling restarts or leader kills.
fn rounds() -> Result<usize> {
    Ok(std::env::var("RKV_ROUNDS").map_or(Ok(1), |rounds| rounds.parse())?)
}

/// Restarts a node, and waits until the cluster has recovered and jobs flow.
fn recover(cluster: &mut SentinelCluster, node: usize, queue: &JobQueue) -> Result<()> {
    queue.await_progress()?;
    cluster.processes.nodes[node].start()?;
    cluster.leading_master(node)?;
    queue.await_progress()
}

#[test]
fn job_queue_loses_nothing_in_rolling_restarts() -> Result<()> {
    let mut cluster = SentinelCluster::start()?;
    cluster.leading_master(0)?;
    let queue = JobQueue::start(&cluster.processes.nodes)?;
    queue.await_progress()?;
    for node in (0..3).cycle().take(3 * rounds()?) {
        ensure!(cluster.processes.nodes[node].stop()?.success());
        recover(&mut cluster, node, &queue)?;
    }
    let lost = queue.finish()?;
    ensure!(lost.is_empty(), "lost {} jobs: {lost:?}", lost.len());
    Ok(())
}

#[test]
fn job_queue_loses_only_pops_in_flight_when_the_leader_is_killed() -> Result<()> {
    let mut cluster = SentinelCluster::start()?;
    let mut leader = cluster.leading_master(0)?;
    let queue = JobQueue::start(&cluster.processes.nodes)?;
    queue.await_progress()?;
    let mut in_flight = BTreeSet::new();
    for _ in 0..rounds()? {
        cluster.processes.nodes[leader].kill()?;
        in_flight.extend(queue.outstanding());
        recover(&mut cluster, leader, &queue)?;
        leader = cluster.leading_master(leader)?;
    }
    let lost = queue.finish()?;
    println!("lost {} jobs in flight", lost.len());
    let others = Vec::from_iter(lost.difference(&in_flight));
    ensure!(others.is_empty(), "lost jobs not in flight: {others:?}");
    Ok(())
}
