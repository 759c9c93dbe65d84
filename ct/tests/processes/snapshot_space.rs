//! A follower catches up by snapshot although its disk has no room for a second copy.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rkv_ct::damage::operator::{await_healthy, compact, elect, start_cluster};
use rkv_ct::disk::BadDisk;
use rkv_ct::processes::{Node, use_production_timings};
use rkv_ct::transient::retry;
use rkv_testkit::Rng;

const VALUE_BYTES: usize = 128 << 10;
/// 64 MiB of values.
const KEYS: usize = 512;
/// 20 MiB, which is more than a Raft log retains.
const OVERWRITTEN_KEYS: usize = 160;
/// Room for the values, two WAL segments of 16 MiB and the reserve, but not for the values twice.
const DISK_BYTES: usize = 112 << 20;

const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the value of a key: its number and version, and incompressible `filler`.
fn value(number: usize, version: usize, filler: &str) -> String {
    format!("{number} {version} {filler}")
}

fn write(node: &Node, numbers: Range<usize>, version: usize, filler: &str) -> Result<()> {
    let mut redis = node.database(1)?;
    for number in numbers {
        let (key, value) = (number.to_string(), value(number, version, filler));
        let reply = redis.call(&["SET", &key, &value])?;
        ensure!(reply.text() == "OK", "{reply:?}");
    }
    Ok(())
}

#[test]
fn follower_without_room_for_two_copies_catches_up() -> Result<()> {
    // The snapshot is sent twice, which needs the CPU for most of the test.
    use_production_timings();
    let mut rng = Rng(1);
    let filler = (0..VALUE_BYTES).map(|_| char::from(b'0' + rng.below(64) as u8));
    let filler: String = filler.collect();
    let disk = BadDisk::new()?;
    let mut cluster = start_cluster(3, disk.environment())?;
    write(&cluster.nodes[0], 0..KEYS, 1, &filler)?;
    await_healthy(&cluster.nodes, &["strong"])?;
    retry(|| elect(&cluster.nodes[0], "strong", ELECTION_TIMEOUT))?;
    compact(&cluster.nodes[2])?;
    ensure!(cluster.nodes[2].stop()?.success());

    write(&cluster.nodes[0], 0..OVERWRITTEN_KEYS, 2, &filler)?;
    // A new leader has not archived the entries that the follower lacks.
    retry(|| elect(&cluster.nodes[1], "strong", ELECTION_TIMEOUT))?;
    let follower = &mut cluster.nodes[2];
    disk.set(&format!("size {DISK_BYTES} {}", follower.data().display()))?;
    follower.start()?;
    await_healthy(&cluster.nodes, &["strong"]).context("the follower does not catch up")?;

    let follower = &cluster.nodes[2];
    retry(|| elect(follower, "strong", ELECTION_TIMEOUT))?;
    let mut redis = follower.database(1)?;
    for number in (0..KEYS).step_by(15) {
        let version = if number < OVERWRITTEN_KEYS { 2 } else { 1 };
        let reply = redis.call(&["GET", &number.to_string()])?.text();
        ensure!(reply == value(number, version, &filler), "{reply:.40}");
    }
    Ok(())
}
