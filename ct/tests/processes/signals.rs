//! Signal handling.

use std::fs::OpenOptions;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::fcntl::OFlag;
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use rkv_ct::processes::{Processes, eventually, use_production_timings};

/// Closing the terminal that started a node must not stop the node.
#[test]
fn sighup_does_not_stop_the_node() -> Result<()> {
    let mut cluster = Processes::start(1, "memory", "batch")?;
    let node = &mut cluster.nodes[0];
    node.signal(Signal::SIGHUP)?;
    eventually("the log says what SIGHUP does", || {
        let log = std::fs::read_to_string(node.log());
        log.is_ok_and(|log| log.contains("SIGHUP"))
    })?;
    ensure!(node.ended().is_none());
    ensure!(node.redis()?.call(&["PING"])?.text() == "PONG");
    ensure!(node.stop()?.success());
    Ok(())
}

#[test]
fn sighup_during_startup_causes_a_reload() -> Result<()> {
    let cluster = Processes::start(0, "memory", "batch")?;
    let mut node = cluster.unstarted("node1")?;
    // A named pipe holds the node at its first step, reading the configuration.
    node.config = node.data().with_extension("toml");
    mkfifo(&node.config, Mode::S_IRWXU)?;
    let _stdout = node.launch()?;
    let mut options = OpenOptions::new();
    options.write(true).custom_flags(OFlag::O_NONBLOCK.bits());
    let mut pipe = None;
    eventually("the node opens its configuration", || {
        pipe = options.open(&node.config).ok();
        pipe.is_some()
    })?;
    node.signal(Signal::SIGHUP)?;
    std::fs::remove_file(&node.config)?;
    std::fs::write(&node.config, "")?;
    drop(pipe);

    eventually("the node reloads or exits", || {
        let log = std::fs::read_to_string(node.log());
        log.is_ok_and(|log| log.contains("SIGHUP")) || node.ended().is_some()
    })?;
    ensure!(node.ended().is_none(), "the signal has killed the node");
    ensure!(node.redis()?.call(&["PING"])?.text() == "PONG");
    Ok(())
}

#[test]
fn second_sigint_exits_immediately() -> Result<()> {
    use_production_timings();
    let mut cluster = Processes::start(1, "memory", "batch")?;
    let node = &mut cluster.nodes[0];
    // An incomplete request delays a clean stop by several seconds.
    let mut request = TcpStream::connect(("127.0.0.1", node.http))?;
    request.write_all(
        b"POST /v1/kv/put HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\ncontent-length: 9\r\n\r\n",
    )?;
    let mut taken_on = [0; 12];
    request.read_exact(&mut taken_on)?;
    ensure!(&taken_on == b"HTTP/1.1 100", "{taken_on:?}");
    node.signal(Signal::SIGINT)?;
    eventually("it stops", || {
        std::fs::read_to_string(node.log()).is_ok_and(|log| log.contains("stopping: SIGINT"))
    })?;
    let begun = Instant::now();
    let mut ended = None;
    eventually("the node exits", || {
        // The node handles a second signal only from about the time that it logs the stop.
        let _ = node.signal(Signal::SIGINT);
        ended = node.ended();
        ended.is_some()
    })?;
    let took = begun.elapsed();
    ensure!(
        took < Duration::from_secs(3),
        "the node exited after {took:?}"
    );
    ensure!(
        ended.is_some_and(|status| status.code() == Some(1)),
        "{ended:?}"
    );
    Ok(())
}
