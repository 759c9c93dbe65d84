//! `rkv salvage` on damaged data directories.

mod lost_evidence;
mod merge;
pub(crate) mod sample;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, binary, entries, run_on_disk, set_all};
use rkv_testkit::Rng;
use serde_json::{Value, json};
use tempfile::TempDir;

use sample::{Contents, compare, contents, files, fill, run, salvage, text};

/// Parts of the paths of the files to damage. The empty one matches all.
const KINDS: [&str; 8] = [
    "/tables/", "/tables/", "/tables/", ".log$", ".log$", "/blobs/", "lsm/v", "",
];

/// A stopped node whose directory can be damaged again and again.
struct Subject {
    cluster: Processes,
    model: Contents,
    intact: BTreeMap<PathBuf, Vec<u8>>,
    temp: TempDir,
}

impl Subject {
    fn new(backend: &str, environment: &[(&str, &str)]) -> Result<Subject> {
        let has_format_2 = !environment.contains(&("RKV_RING__FORMAT", "1"));
        let environment = [environment, &[("RKV_REQUEST__TIMEOUT_MS", "30000")]].concat();
        let mut cluster = Processes::start_with(1, backend, "always", &environment)?;
        let temp = tempfile::tempdir()?;
        let model = fill(
            &mut cluster.nodes[0],
            &temp.path().join("model"),
            has_format_2,
        )?;
        let intact = files(cluster.nodes[0].data())?;
        Ok(Subject {
            cluster,
            model,
            intact,
            temp,
        })
    }

    /// Moves all data into one table, which then also has the Raft logs and metadata.
    fn compact(&mut self) -> Result<()> {
        let node = &mut self.cluster.nodes[0];
        node.start()?;
        node.cli(&["cluster", "compact"])?;
        node.kill()?;
        self.intact = files(node.data())?;
        Ok(())
    }

    fn data(&self) -> &Path {
        self.cluster.nodes[0].data()
    }

    fn backup(&self) -> PathBuf {
        self.temp.path().join("salvaged")
    }

    /// Returns the files whose path has `part`, oldest first.
    fn files_with(&self, part: &str) -> Vec<&PathBuf> {
        let has_part = |path: &&PathBuf| {
            let relative = path.strip_prefix(self.data()).unwrap_or(path);
            format!("{}$", text(relative)).contains(part)
        };
        let mut paths = Vec::from_iter(self.intact.keys().filter(has_part));
        paths.sort_by_key(|path| (path.as_os_str().len(), *path));
        paths
    }

    /// Salvages the directory, compares the result with the model, and undoes the damage. Returns
    /// the report, and the number of keys that are right and not suspect.
    fn salvage(&self) -> Result<(Value, usize)> {
        let _ = std::fs::remove_dir_all(self.backup());
        let report = salvage(self.data(), &self.backup())?;
        let certain = compare(&self.model, &self.backup(), &report);
        let certain = certain.with_context(|| report["damage"].to_string())?;
        for (path, bytes) in &self.intact {
            std::fs::write(path, bytes)?;
        }
        Ok((report, certain))
    }

    /// Gives a file of one of the `kinds` one of the `faults`, and returns a description.
    fn damage(&self, rng: &mut Rng, kinds: &[&str], faults: Range<u64>) -> Result<String> {
        let paths = self.files_with(rng.pick::<&str>(kinds));
        let path = *rng.pick(&paths);
        let mut bytes = self.intact[path].clone();
        // A WAL segment ends with padding, or with data from the file's previous use.
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let (at, fault) = (
            rng.below(used as u64 + 1) as usize,
            faults.start + rng.below(faults.end - faults.start),
        );
        match fault {
            _ if bytes.is_empty() => {}
            0 => std::fs::remove_file(path).unwrap_or_default(),
            1 => bytes.truncate(at),
            2 | 3 => bytes.iter_mut().skip(at).take(512).for_each(|it| *it = 0),
            _ => bytes[at] ^= 1 << rng.below(8),
        }
        if fault != 0 && path.exists() {
            std::fs::write(path, bytes)?;
        }
        Ok(format!("fault {fault} at byte {at} of {}", path.display()))
    }

    fn restore_into(&self, node: &Node) -> Result<()> {
        let restored = node.cli(&["restore", text(&self.backup()), "--overwrite"]);
        restored.map(drop)
    }

    fn try_seeds(&self, seeds: Range<u64>, target: Option<&Node>) -> Result<()> {
        for seed in seeds {
            let mut rng = Rng(seed);
            let mut faults = vec![self.damage(&mut rng, &KINDS, 0..8)?];
            if rng.chance(300) {
                // Any other pair of faults may hide each other.
                faults.push(self.damage(&mut rng, &["/tables/", "/blobs/"], 2..8)?);
            }
            let context = || format!("seed {seed}: {faults:?}");
            let (report, certain) = self.salvage().with_context(context)?;
            println!("{}: {certain} certain, {}", context(), report["damage"]);
            let restored = target.map(|node| self.restore_into(node));
            restored.transpose().with_context(context)?;
        }
        Ok(())
    }
}

fn flip(path: &Path, offsets: Range<usize>) -> Result<()> {
    let mut bytes = std::fs::read(path)?;
    bytes[offsets].iter_mut().for_each(|byte| *byte ^= 4);
    Ok(std::fs::write(path, bytes)?)
}

#[test]
fn salvage_recovers_what_is_readable_and_reports_the_rest() -> Result<()> {
    run_on_disk();
    let subject = Subject::new("fjall", &[])?;
    let (all, data) = (subject.model.len(), subject.data());
    let stray = data.join("storage/lsm/tables/.nfs0001");
    std::fs::write(&stray, "")?;
    let (report, certain) = subject.salvage()?;
    ensure!(report["ok"] == true && certain == all, "{report}");
    ensure!(report["stray_files"] == json!([stray]), "{report}");

    let target = Processes::start(1, "memory", "batch")?;
    let restored = subject.temp.path().join("restored");
    subject.restore_into(&target.nodes[0])?;
    target.nodes[0].cli(&["backup", text(&restored)])?;
    ensure!(contents(&restored)? == subject.model);

    for name in [
        "storage/lsm/current",
        "storage/STORAGE",
        "ring.a",
        "identity",
    ] {
        std::fs::remove_file(data.join(name))?;
    }
    let (report, certain) = subject.salvage()?;
    let damaged = report["damage"].as_array().map(Vec::len);
    ensure!(certain == all && damaged == Some(4), "{report}");

    // One block of the oldest table, one flipped bit in the WAL, and one large value.
    let (tables, wal) = (subject.files_with("/tables/"), subject.files_with(".log$"));
    let largest = tables.iter().max_by_key(|it| subject.intact[**it].len());
    flip(largest.context("a table")?, 20_000..20_010)?;
    flip(wal[0], 30_000..30_001)?;
    flip(subject.files_with("/blobs/")[0], 100..101)?;
    let (code, checked) = run(binary(), &["salvage", "--check", text(data)])?;
    let (report, certain) = subject.salvage()?;
    ensure!(code == Some(7) && checked["damage"] == report["damage"]);
    let damaged = report["damage"].as_array().map(Vec::len);
    ensure!(certain > all / 2 && damaged == Some(3), "{report}");

    // The writes after a hole count, and the keys before it are kept as suspect.
    flip(wal[0], 30_000..30_100)?;
    let (report, certain) = subject.salvage()?;
    ensure!(certain > all / 4 && report["complete"] == false, "{report}");
    ensure!(contents(&subject.backup())?.len() > all * 9 / 10);

    // The file `synced` tells a truncated segment from one with a torn end.
    std::fs::write(wal[0], &subject.intact[wal[0]][..30_000])?;
    ensure!(subject.salvage()?.0["damage"][0]["fault"] == "truncated");
    let torn = [&subject.intact[wal[0]][..], b"an unfinished record"].concat();
    std::fs::write(wal[0], torn)?;
    ensure!(subject.salvage()?.0["ok"] == true);

    // Without a ring, the keyspaces are named after their numbers.
    std::fs::remove_dir_all(subject.backup())?;
    let copy = subject.temp.path().join("storage.set-aside-1");
    std::fs::rename(data.join("storage"), &copy)?;
    ensure!(salvage(&copy, &subject.backup())?["complete"] == false);
    ensure!(contents(&subject.backup())?.len() >= all);
    std::fs::rename(&copy, data.join("storage"))?;

    subject.try_seeds(0..4, None)
}

#[test]
#[ignore = "takes minutes"]
fn salvage_reports_every_difference_after_seeded_damage() -> Result<()> {
    run_on_disk();
    let target = Processes::start(1, "memory", "batch")?;
    let subject = Subject::new("fjall", &[])?;
    subject.try_seeds(rkv_testkit::seeds(4, 300), Some(&target.nodes[0]))
}

#[test]
#[ignore = "takes minutes"]
fn loss_of_any_block_keeps_the_other_keys() -> Result<()> {
    run_on_disk();
    let target = Processes::start(1, "memory", "batch")?;
    let mut subject = Subject::new("fjall", &[])?;
    subject.compact()?;
    let tables = subject.files_with("/tables/").into_iter();
    let table = tables.max_by_key(|it| subject.intact[*it].len());
    let table = table.context("a table")?;
    let bytes = &subject.intact[table];
    let blocks = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"LSM\x03"));
    for at in blocks {
        flip(table, at + 40..at + 41)?;
        let (report, certain) = subject.salvage().with_context(|| format!("byte {at}"))?;
        let keys = contents(&subject.backup())?.len();
        let keyspaces = report["keyspaces"].as_array().into_iter().flatten();
        let notes = Vec::from_iter(keyspaces.map(|it| it["notes"].to_string()));
        println!("byte {at}: {keys} keys, {certain} certain, {notes:?}");
        ensure!(keys > subject.model.len() * 9 / 10, "{report}");
        subject.restore_into(&target.nodes[0])?;
    }
    Ok(())
}

#[test]
#[ignore = "fills two more nodes"]
fn layout_1_and_sled_are_read_from_a_copy() -> Result<()> {
    run_on_disk();
    for (backend, format) in [("fjall", "1"), ("sled", "2")] {
        let subject = Subject::new(backend, &[("RKV_RING__FORMAT", format)])?;
        let (report, certain) = subject.salvage()?;
        ensure!(
            report["ok"] == true && certain == subject.model.len(),
            "{report}"
        );
        for path in subject.files_with("/tables/") {
            flip(path, 100..101)?;
            ensure!(subject.salvage()?.0["ok"] == false, "{}", path.display());
        }
    }
    Ok(())
}

#[test]
fn salvage_refuses_a_running_node_and_unsafe_targets() -> Result<()> {
    run_on_disk();
    let mut cluster = Processes::start(1, "fjall", "always")?;
    let (node, temp) = (&mut cluster.nodes[0], tempfile::tempdir()?);
    set_all(&mut node.redis()?, entries(0..10))?;
    let data = node.data().to_owned();
    let code =
        |to: &Path| run(binary(), &["salvage", text(&data), "--to", text(to)]).map(|it| it.0);
    ensure!(code(temp.path())? == Some(4), "the node runs");
    node.stop()?;
    let before = files(&data)?;
    ensure!(code(&data.join("backup"))? == Some(2) && files(&data)? == before);
    ensure!(code(temp.path())? == Some(0));
    ensure!(code(temp.path())? == Some(4), "the target has a backup");
    ensure!(run(binary(), &["backup", "--check", text(temp.path())])?.0 == Some(0));
    ensure!(contents(temp.path())?.len() == 10);
    node.start()?;
    let restored = node.cli(&["restore", text(temp.path()), "--overwrite"])?;
    ensure!(restored["keyspaces"][0]["taken_at_ms"] == 0, "{restored}");
    Ok(())
}

#[test]
#[ignore = "starts a cluster"]
fn member_of_a_cluster_reports_the_slots_of_other_nodes() -> Result<()> {
    run_on_disk();
    let replicas = [("RKV_RING__REPLICAS", "1")];
    let mut cluster = Processes::start_with(2, "fjall", "always", &replicas)?;
    cluster.join()?;
    for database in ["0", "1"] {
        let mut redis = cluster.nodes[0].redis()?;
        redis.call(&["SELECT", database])?;
        set_all(&mut redis, entries(0..100))?;
    }
    let (temp, mut keys) = (tempfile::tempdir()?, Vec::new());
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    for node in &cluster.nodes {
        let backup = temp.path().join(&node.name);
        let report = salvage(node.data(), &backup)?;
        let foreign_slots = &report["keyspaces"][0]["foreign_slots"];
        ensure!(
            report["complete"] == false && *foreign_slots != json!([]),
            "{report}"
        );
        let check = ["salvage", "--check", text(node.data())];
        let output = std::process::Command::new(binary()).args(check).output()?;
        let stdout = String::from_utf8(output.stdout)?;
        ensure!(
            stdout.starts_with("INCOMPLETE: default lacks 50% of its slots"),
            "{stdout}"
        );
        ensure!(output.status.code() == Some(7));
        keys.extend(contents(&backup)?.into_keys());
    }
    ensure!(keys.len() == 200, "{} keys", keys.len());
    Ok(())
}
