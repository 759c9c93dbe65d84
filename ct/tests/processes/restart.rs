//! Acknowledged writes survive a stop and a crash, on every durable engine and at every durability
//! level.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, expect_all, run_on_disk, set_all};

fn keys() -> impl Iterator<Item = (String, String)> {
    (0..1000).map(|i| (format!("key{i}"), format!("value{i}")))
}

fn survives(backend: &str, durability: &str) -> Result<()> {
    let mut cluster = Processes::start(1, backend, durability)?;
    let node = &mut cluster.nodes[0];
    set_all(&mut node.redis()?, keys())?;
    node.kill()?;
    node.start()?;
    expect_all(&mut node.redis()?, keys())?;
    let ended = node.stop()?;
    ensure!(ended.success(), "{ended}");
    node.start()?;
    expect_all(&mut node.redis()?, keys())
}

#[test]
fn fjall_keeps_acknowledged_writes() -> Result<()> {
    run_on_disk();
    ["always", "batch", "os"]
        .into_iter()
        .try_for_each(|level| survives("fjall", level))
}

/// sled's own flush does not sync.
#[test]
fn sled_keeps_acknowledged_writes() -> Result<()> {
    run_on_disk();
    ["always", "batch", "os"]
        .into_iter()
        .try_for_each(|level| survives("sled", level))
}

#[test]
fn failed_startup_names_the_responsible_setting() -> Result<()> {
    let mut cluster = Processes::start(1, "fjall", "batch")?;
    let start = |sets: &[String]| {
        let mut command = std::process::Command::new(rkv_ct::processes::binary());
        command.arg("start");
        for set in sets {
            command.args(["--set", set]);
        }
        command.output()
    };
    let node = &cluster.nodes[0];
    let data_dir = format!("node.data_dir={}", node.data().display());
    let name = format!("node.name={}", node.name);
    let ports = ["redis", "peer", "http"].map(|l| format!("listen.{l}=127.0.0.1:0"));
    let mut sets = vec![data_dir, name];
    sets.extend(ports);
    let expect_failure = |sets: &[String], key: &str| -> Result<()> {
        let output = start(sets)?;
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(
            !output.status.success() && text.contains(key),
            "{key}: {text}"
        );
        Ok(())
    };
    expect_failure(&sets, "node.data_dir")?;
    let mut taken = sets.clone();
    taken[2] = format!("listen.redis=127.0.0.1:{}", node.redis);
    expect_failure(&taken, "listen.redis")?;
    cluster.nodes[0].stop()?;
    let with = |extra: &str| {
        let mut sets = sets.clone();
        sets.push(extra.to_owned());
        sets
    };
    expect_failure(&with("storage.backend=sled"), "storage.backend")?;
    expect_failure(&with("ring.partitions=12"), "ring.partitions")?;
    expect_failure(&with("ring.partition=16"), "ring.partitions")?;
    let mut other = sets.clone();
    other[1] = "node.name=somebody".to_owned();
    expect_failure(&other, "node.name")
}
