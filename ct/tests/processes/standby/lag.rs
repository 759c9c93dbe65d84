//! Measures a standby's lag over a link with a 50 ms round trip, at half of the saturating load:
//!
//! ```text
//! RKV_BIN=$PWD/target/release/rkv scripts/system --ignored standby::lag
//! ```
//!
//! `RKV_CT_NODES` sets the size of each cluster (3), and `RKV_CT_SHARDS` the number of shards (1).

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use rkv_ct::processes::{Node, Processes, Redis, run_alone};

use super::{await_reply, expect};

const ONE_WAY_DELAY: Duration = Duration::from_millis(25);
const SATURATION_TIME: Duration = Duration::from_secs(5);
const MEASUREMENT_TIME: Duration = Duration::from_secs(20);
const CLIENTS: usize = 16;
const PIPELINE: usize = 16;
const VALUE_BYTES: usize = 100;
const KEYS_PER_CLIENT: usize = 4_096;

pub(super) static RELAYED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Returns the address of a delaying relay to `target`.
pub(super) fn start_proxy(target: String) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    thread::spawn(move || -> Result<()> {
        loop {
            let (client, server) = (listener.accept()?.0, TcpStream::connect(&target)?);
            relay(client.try_clone()?, server.try_clone()?)?;
            relay(server, client)?;
        }
    });
    Ok(address)
}

fn relay(mut from: TcpStream, mut to: TcpStream) -> Result<()> {
    to.set_nodelay(true)?;
    let (sender, receiver) = mpsc::sync_channel(1_024);
    thread::spawn(move || -> Result<()> {
        let mut buffer = vec![0; 256 << 10];
        while let length @ 1.. = from.read(&mut buffer)? {
            RELAYED_BYTES.fetch_add(length, Ordering::Relaxed);
            sender.send((Instant::now(), buffer[..length].to_vec()))?;
        }
        Ok(())
    });
    thread::spawn(move || {
        for (read_at, bytes) in receiver {
            thread::sleep(ONE_WAY_DELAY.saturating_sub(read_at.elapsed()));
            to.write_all(&bytes)?;
        }
        to.shutdown(Shutdown::Write)
    });
    Ok(())
}

/// Sends at most `rate` SETs per second, and returns the rate achieved.
fn write(port: u16, duration: Duration, rate: f64) -> Result<f64> {
    let started = Instant::now();
    let client = move |id: usize| -> Result<usize> {
        // Encoding in advance keeps an unoptimised test from limiting the load.
        let value = "v".repeat(VALUE_BYTES);
        let commands = Vec::from_iter((0..KEYS_PER_CLIENT).map(|key| {
            format!("*3\r\n$3\r\nSET\r\n$8\r\n{id:02}:{key:05}\r\n${VALUE_BYTES}\r\n{value}\r\n")
        }));
        let batches = Vec::from_iter(commands.chunks(PIPELINE).map(<[String]>::concat));
        let expected = b"+OK\r\n".repeat(PIPELINE);
        let (mut replies, mut count) = (expected.clone(), 0);
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(MEASUREMENT_TIME))?;
        for batch in batches
            .iter()
            .cycle()
            .take_while(|_| started.elapsed() < duration)
        {
            stream.write_all(batch.as_bytes())?;
            stream.read_exact(&mut replies)?;
            ensure!(replies == expected, "{}", replies.escape_ascii());
            count += PIPELINE;
            let due = Duration::from_secs_f64((count * CLIENTS) as f64 / rate);
            thread::sleep(due.saturating_sub(started.elapsed()));
        }
        Ok(count)
    };
    let clients = Vec::from_iter((0..CLIENTS).map(|id| thread::spawn(move || client(id))));
    let total: Result<usize> = clients.into_iter().map(join).sum();
    Ok(total? as f64 / started.elapsed().as_secs_f64())
}

fn join<T>(thread: thread::JoinHandle<Result<T>>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("a client panicked"))?
}

/// Returns the time from the acknowledgement of a write until the standby serves it.
fn probe(primary: &mut Redis, standby: &mut Redis) -> Result<Duration> {
    let value = primary.call(&["INCR", "probe"])?.text();
    let acknowledged = Instant::now();
    while standby.call(&["GET", "probe"])?.text() != value {
        ensure!(
            acknowledged.elapsed() < 3 * MEASUREMENT_TIME,
            "{value} never arrived"
        );
        thread::sleep(Duration::from_millis(5));
    }
    Ok(acknowledged.elapsed())
}

fn start_site(nodes: usize) -> Result<Processes> {
    let site = Processes::start_with(
        nodes,
        "fjall",
        "always",
        &[("RKV_REDIS__MODE", "standalone")],
    )?;
    if nodes > 1 {
        site.join()?;
    }
    Ok(site)
}

fn catch_up(primary: &Node, standby: &Node, marker: &str) -> Result<()> {
    expect(primary, "0", &["SET", "marker", marker], "OK")?;
    await_reply(standby, "0", &["GET", "marker"], marker)
}

#[test]
#[ignore = "a measurement, which needs an optimised build and an idle host"]
fn lag_at_half_of_the_saturating_load() -> Result<()> {
    run_alone();
    let setting = |name, default: usize| std::env::var(name).map_or(Ok(default), |it| it.parse());
    let (nodes, shards) = (setting("RKV_CT_NODES", 3)?, setting("RKV_CT_SHARDS", 1)?);
    let sites = [start_site(nodes)?, start_site(nodes)?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    primary.cli(&[
        "keyspace",
        "create",
        "redis-0",
        "rule=strong",
        &format!("shards={shards}"),
    ])?;
    standby.cli(&["standby", "follow", &start_proxy(primary.peer_address())?])?;
    sites.iter().try_for_each(Processes::settle)?;
    catch_up(primary, standby, "started")?;
    let port = primary.redis;
    let saturating = write(port, SATURATION_TIME, f64::INFINITY)?;
    catch_up(primary, standby, "saturated")?;

    RELAYED_BYTES.store(0, Ordering::Relaxed);
    let load = thread::spawn(move || write(port, MEASUREMENT_TIME, saturating / 2.0));
    let (mut writer, mut reader, mut lags) = (primary.redis()?, standby.redis()?, Vec::new());
    while !load.is_finished() {
        lags.push(probe(&mut writer, &mut reader)?);
    }
    let rate = join(load)?;
    catch_up(primary, standby, "measured")?;
    let written_bytes = (rate * MEASUREMENT_TIME.as_secs_f64()) as usize * VALUE_BYTES;
    ensure!(
        RELAYED_BYTES.load(Ordering::Relaxed) >= written_bytes,
        "the link bypassed the proxy"
    );
    lags.sort();
    let [median, p99, max] = [50, 99, 100].map(|it| lags[(lags.len() - 1) * it / 100]);
    println!("nodes per cluster: {nodes}; shards: {shards}");
    println!("SET/s with the standby attached: {saturating:.0} at saturation, {rate:.0} measured");
    println!(
        "lag of {} probes: median {median:.0?}, p99 {p99:.0?}, max {max:.0?}",
        lags.len()
    );
    Ok(())
}
