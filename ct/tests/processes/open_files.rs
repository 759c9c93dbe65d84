//! Idle connections leave the store its file descriptors.

use std::io::Read;
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, Reply, binary, eventually};

const FILE_LIMIT: usize = 256;
/// More than a memtable holds, so that the store creates files.
const WRITTEN_MIB: usize = 20;

fn start_with_file_limit(cluster: &Processes) -> Result<Node> {
    let mut node = cluster.unstarted("node1")?;
    let wrapper = node.data().with_extension("sh");
    let program = binary().display();
    let script = format!("#!/bin/sh\nulimit -n {FILE_LIMIT}\nexec '{program}' \"$@\"\n");
    let source = wrapper.with_extension("txt");
    std::fs::write(&source, script)?;
    // Another test's fork could inherit a descriptor for writing, which would fail the exec.
    let status = Command::new("install").args([&source, &wrapper]).status()?;
    ensure!(status.success());
    node.program = Some(wrapper);
    node.sets.push("node.cores=1".to_owned());
    node.start()?;
    Ok(node)
}

fn connect_idle(port: u16, count: usize) -> Result<Vec<TcpStream>> {
    let streams = (0..count).map(|_| TcpStream::connect((Ipv4Addr::LOCALHOST, port)));
    Ok(streams.collect::<Result<_, _>>()?)
}

#[test]
fn idle_connections_beyond_the_file_limit_do_not_fail_the_store() -> Result<()> {
    let cluster = Processes::start(0, "fjall", "batch")?;
    let node = start_with_file_limit(&cluster)?;
    let mut redis = node.redis()?;
    redis.call(&["PING"])?;

    let idle_redis = connect_idle(node.redis, FILE_LIMIT)?;
    let idle_others = [
        connect_idle(node.http, FILE_LIMIT / 2)?,
        connect_idle(node.peer, FILE_LIMIT / 2)?,
    ];
    let value = "v".repeat(1 << 20);
    for key in 0..WRITTEN_MIB {
        let reply = redis.call(&["SET", &key.to_string(), &value])?;
        ensure!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }
    let mut rejection = [0; 33];
    let mut surplus = &idle_redis[FILE_LIMIT - 1];
    surplus.set_read_timeout(Some(std::time::Duration::from_secs(30)))?;
    surplus.read_exact(&mut rejection)?;
    ensure!(rejection.starts_with(b"-ERR max number of clients"));

    node.metrics()?;
    drop(idle_others);
    let log = std::fs::read_to_string(node.log())?;
    ensure!(!log.contains("Too many open files"), "{log}");

    drop(idle_redis);
    eventually("new clients are admitted", || {
        let reply = node.redis().and_then(|mut redis| redis.call(&["PING"]));
        matches!(reply, Ok(Reply::Simple(_)))
    })
}
