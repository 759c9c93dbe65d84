//! One node on a tmpfs that fills up. Needs root; `RKV_DISK_MIB` overrides the size.

use std::ops::Range;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rand::SeedableRng;
use rand::distr::{Alphanumeric, Distribution};
use rand_chacha::ChaCha8Rng;
use rkv_ct::processes::{Node, Processes, Redis, Reply, eventually};

/// Set in the process that has its own mount namespace.
const UNSHARED: &str = "RKV_CT_UNSHARED";

const SETTLE_TIME: Duration = Duration::from_secs(2);

const LARGE: usize = 100_000;
const SMALL: usize = 200;

/// A node, the size of its disk, and its keys `0..keys` in one database.
struct Trial {
    node: Node,
    disk_bytes: u64,
    database: &'static str,
    value_bytes: usize,
    keys: usize,
    /// Values are slices of this text, which does not compress.
    noise: String,
}

fn run(value_bytes: usize, test: fn(&mut Trial) -> Result<()>) -> Result<()> {
    run_on_disk(128, value_bytes, test)
}

/// Runs `test` on both kinds of keyspace, by executing the calling test again with private mounts.
fn run_on_disk(mib: u64, value_bytes: usize, test: fn(&mut Trial) -> Result<()>) -> Result<()> {
    if std::env::var_os(UNSHARED).is_none() {
        let thread = std::thread::current();
        let mut command = Command::new("unshare");
        command.arg("--mount").arg(std::env::current_exe()?);
        command.arg(thread.name().context("not called on a test's thread")?);
        command.args(["--exact", "--ignored", "--nocapture"]);
        ensure!(command.env(UNSHARED, "1").status()?.success(), "see above");
        return Ok(());
    }
    let mib = std::env::var("RKV_DISK_MIB").map_or(Ok(mib), |mib| mib.parse::<u64>())?;
    for database in ["0", "1"] {
        let processes = Processes::start(0, "fjall", "batch")?;
        let mut node = processes.unstarted("node1")?;
        std::fs::create_dir(node.data())?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs"]);
        ensure!(mount.arg(node.data()).status()?.success(), "mount failed");
        node.start()?;
        let noise = Alphanumeric.sample_iter(ChaCha8Rng::seed_from_u64(1));
        let mut trial = Trial {
            node,
            disk_bytes: mib << 20,
            database,
            value_bytes,
            keys: 0,
            noise: noise.take(1 << 20).map(char::from).collect(),
        };
        let result = test(&mut trial);
        let _ = trial.node.kill();
        Command::new("umount").arg(trial.node.data()).status()?;
        let log = std::fs::read_to_string(trial.node.log())?;
        result.with_context(|| format!("database {database}; the node's log:\n{log}"))?;
    }
    Ok(())
}

/// Scatters key numbers.
fn hash(key: usize) -> usize {
    key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32
}

fn is_deleted(key: usize) -> bool {
    hash(key) % 5 < 3
}

impl Trial {
    fn value(&self, key: usize) -> &str {
        &self.noise[hash(key) % (self.noise.len() - self.value_bytes)..][..self.value_bytes]
    }

    fn connect(&self) -> Result<Redis> {
        let mut redis = self.node.redis()?;
        redis.call(&["SELECT", self.database])?;
        Ok(redis)
    }

    fn batch_keys(&self) -> usize {
        (2 * LARGE / self.value_bytes).min(500)
    }

    fn free_percent(&self) -> u64 {
        let disk = nix::sys::statvfs::statvfs(self.node.data());
        disk.map_or(0, |disk| disk.blocks_available() * 100 / disk.blocks())
    }

    /// Sends `name` for each of `keys`, and repeats commands that time out or meet a reopening store.
    /// Returns the replies.
    fn send(&self, redis: &mut Redis, name: &str, keys: &[usize]) -> Result<Vec<Reply>> {
        let command = |key: &usize| {
            let value = (name == "SET").then(|| self.value(*key).to_owned());
            let words = [name.to_owned(), format!("key{key}")].into_iter();
            words.chain(value).collect()
        };
        let commands: Vec<Vec<String>> = keys.iter().map(command).collect();
        let mut replies = Vec::new();
        let is_final = |reply: &Reply| !matches!(reply, Reply::Error(_)) || is_oom(reply);
        let result = eventually(name, || {
            replies = redis.pipeline(&commands).unwrap_or_default();
            // A write to a Raft keyspace that times out closes its connection.
            if replies.is_empty()
                && let Ok(connection) = self.connect()
            {
                *redis = connection;
            }
            replies.len() == keys.len() && replies.iter().all(is_final)
        });
        result.with_context(|| format!("{:?}", replies.iter().find(|it| !is_final(it))))?;
        Ok(replies)
    }

    /// Sets `keys` until a write is rejected. Returns the end of those that were all stored.
    fn set(&self, keys: Range<usize>) -> Result<usize> {
        let mut redis = self.connect()?;
        for first in keys.clone().step_by(self.batch_keys()) {
            let batch: Vec<usize> = (first..keys.end).take(self.batch_keys()).collect();
            if self.send(&mut redis, "SET", &batch)?.iter().any(is_oom) {
                return Ok(first);
            }
        }
        Ok(keys.end)
    }

    /// Adds keys until their values are `percent` of the disk, or the disk is full.
    fn fill(&mut self, percent: u64) -> Result<()> {
        let keys = (self.disk_bytes * percent / 100) as usize / self.value_bytes;
        loop {
            self.keys = self.set(self.keys..keys)?;
            // A compaction may need the reserve for a moment.
            std::thread::sleep(SETTLE_TIME);
            if self.keys == keys || self.free_percent() < 8 {
                break;
            }
        }
        self.report("filled");
        Ok(())
    }

    fn report(&self, stage: &str) {
        let (database, keys, free) = (self.database, self.keys, self.free_percent());
        eprintln!("database {database}, {stage}: {keys} keys written, {free} % free");
    }

    /// Lets another file take all free space.
    fn fill_with_foreign_file(&self) -> Result<()> {
        let mut file = std::fs::File::create(self.node.data().join("foreign"))?;
        match std::io::copy(&mut std::io::repeat(1), &mut file) {
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => Ok(()),
            result => bail!("the disk did not fill up: {result:?}"),
        }
    }

    /// Deletes 60 % of the keys. Checks that writes resume by themselves, that a compaction leaves
    /// `free_percent` of the disk free, and that the other keys are intact.
    fn recover(&self, free_percent: u64) -> Result<()> {
        let mut redis = self.connect()?;
        let (deleted, kept): (Vec<_>, Vec<_>) = (0..self.keys).partition(|key| is_deleted(*key));
        for keys in deleted.chunks(self.batch_keys()) {
            let replies = self.send(&mut redis, "DEL", keys)?;
            ensure!(!replies.iter().any(is_oom), "a delete was rejected");
        }
        self.report("deleted");
        eventually("space is freed", || self.free_percent() >= free_percent / 2)?;
        eventually("writes resume", || {
            (self.set(self.keys..self.keys + 1)).is_ok_and(|end| end > self.keys)
        })?;
        self.report("resumed");
        self.node.cli(&["cluster", "compact"])?;
        self.report("compacted");
        ensure!(self.free_percent() >= free_percent, "too little is free");
        for keys in kept.chunks(self.batch_keys()) {
            for (key, reply) in keys.iter().zip(self.send(&mut redis, "GET", keys)?) {
                ensure!(reply.text() == self.value(*key), "key{key} has changed");
            }
        }
        Ok(())
    }
}

fn is_oom(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("OOM"))
}

fn fill_kill_and_recover(trial: &mut Trial) -> Result<()> {
    trial.fill(100)?;
    trial.node.kill()?;
    trial.node.start()?;
    trial.recover(45)
}

#[test]
#[ignore = "needs root to mount a file system"]
fn deleting_large_values_frees_a_full_disk() -> Result<()> {
    run(LARGE, fill_kill_and_recover)
}

#[test]
#[ignore = "needs root to mount a file system"]
fn deleting_small_values_frees_a_full_disk() -> Result<()> {
    run(SMALL, fill_kill_and_recover)
}

#[test]
#[ignore = "needs root to mount a file system"]
fn flush_frees_a_full_disk() -> Result<()> {
    run(LARGE, |trial| {
        trial.fill(100)?;
        ensure!(trial.connect()?.call(&["FLUSHDB"])?.text() == "OK");
        eventually("space is freed", || trial.free_percent() >= 70)
    })
}

#[test]
#[ignore = "needs root to mount a file system"]
fn node_starts_on_a_disk_that_something_else_has_filled() -> Result<()> {
    run(LARGE, |trial| {
        trial.fill(50)?;
        let ballast = trial.node.data().join("storage/BALLAST");
        eventually("the ballast has grown", || {
            (ballast.metadata()).is_ok_and(|file| file.len() >= trial.disk_bytes / 40)
        })?;
        trial.node.kill()?;
        trial.fill_with_foreign_file()?;
        trial.node.start()?;
        trial.recover(20)
    })
}

#[test]
#[ignore = "needs root to mount a file system"]
fn running_node_recovers_from_a_disk_that_something_else_has_filled() -> Result<()> {
    run(LARGE, |trial| {
        trial.fill(50)?;
        let ballast = trial.node.data().join("storage/BALLAST");
        eventually("the ballast has grown", || {
            (ballast.metadata()).is_ok_and(|file| file.len() >= trial.disk_bytes / 40)
        })?;
        trial.fill_with_foreign_file()?;
        trial.recover(20)
    })
}

/// The sizing rule of the manual: the disk has twice the size of the data, with 100 bytes per key.
fn overwrite_half_of_the_disk(trial: &mut Trial) -> Result<()> {
    let keys = trial.disk_bytes as usize / 2 / (trial.value_bytes + 100);
    trial.keys = trial.set(0..keys)?;
    ensure!(trial.keys == keys, "only {} keys fit", trial.keys);
    let (mut redis, batch_keys) = (trial.connect()?, trial.batch_keys());
    for first in (0..2 * keys).step_by(batch_keys) {
        let batch: Vec<usize> = (first..first + batch_keys)
            .map(|at| hash(at) % keys)
            .collect();
        let replies = trial.send(&mut redis, "SET", &batch)?;
        ensure!(!replies.iter().any(is_oom), "full after {first} overwrites");
    }
    trial.report("overwritten");
    Ok(())
}

#[test]
#[ignore = "needs root to mount a file system"]
fn large_values_on_half_of_the_disk_can_be_overwritten() -> Result<()> {
    // The manual exempts smaller disks, much of which the Raft log would take.
    run_on_disk(1_024, LARGE, overwrite_half_of_the_disk)
}

#[test]
#[ignore = "needs root to mount a file system"]
fn small_values_on_half_of_the_disk_can_be_overwritten() -> Result<()> {
    run(SMALL, overwrite_half_of_the_disk)
}
