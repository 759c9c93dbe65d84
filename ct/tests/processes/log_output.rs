//! A node whose stderr is a pipe that nobody reads.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, eventually};

/// Starts a node that logs to a named pipe, and returns it with the unread end of the pipe.
fn start_with_pipe(cluster: &Processes) -> Result<(Node, File)> {
    let mut node = cluster.unstarted("node1")?;
    ensure!(Command::new("mkfifo").arg(node.log()).status()?.success());
    // Opening for both directions does not wait for a writer.
    let pipe = OpenOptions::new().read(true).write(true).open(node.log())?;
    node.sets = vec!["log.level=trace".to_owned()];
    node.start()?;
    Ok((node, pipe))
}

fn dropped_lines(node: &Node) -> Result<u64> {
    let metrics = node.metrics()?;
    let mut lines = metrics.lines();
    let count = lines.find_map(|line| line.strip_prefix("rkv_log_lines_dropped_total "));
    Ok(count.unwrap_or("0").parse()?)
}

/// Makes the node log until it drops lines.
fn overflow_log(node: &Node) -> Result<()> {
    for _ in 0..1_000 {
        if dropped_lines(node).context("the node has stopped responding")? > 0 {
            return Ok(());
        }
        // Each connection that closes without a handshake is logged.
        for _ in 0..50 {
            TcpStream::connect(node.peer_address())?;
        }
    }
    anyhow::bail!("no log line was dropped")
}

#[test]
fn node_serves_and_stops_while_stderr_is_blocked() -> Result<()> {
    let cluster = Processes::start(0, "memory", "batch")?;
    let (mut node, _pipe) = start_with_pipe(&cluster)?;
    overflow_log(&node)?;
    ensure!(node.redis()?.call(&["SET", "key", "value"])?.text() == "OK");
    ensure!(node.stop()?.success());
    Ok(())
}

#[test]
fn dropped_lines_are_reported_once_stderr_is_read() -> Result<()> {
    let cluster = Processes::start(0, "memory", "batch")?;
    let (node, pipe) = start_with_pipe(&cluster)?;
    overflow_log(&node)?;
    let reader = std::thread::spawn(|| {
        let mut lines = BufReader::new(pipe).lines().map_while(Result::ok);
        lines.find(|line| line.contains("log lines because stderr"))
    });
    eventually("the loss is logged", || reader.is_finished())?;
    ensure!(reader.join().is_ok_and(|line| line.is_some()));
    Ok(())
}
