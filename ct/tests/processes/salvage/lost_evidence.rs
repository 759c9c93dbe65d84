//! Damage whose usual evidence, the manifest or the WAL's file `synced`, is missing or outdated.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Processes, binary, entries, set_all};

use super::sample::{files, run, text};

fn is_complete(data: &Path) -> Result<bool> {
    let (_, report) = run(binary(), &["salvage", "--check", text(data)])?;
    report["complete"].as_bool().context(report)
}

fn file_with(dir: &Path, part: &[u8]) -> Result<(PathBuf, usize)> {
    let found = files(dir)?.into_iter().find_map(|(path, bytes)| {
        let offset = bytes
            .windows(part.len())
            .position(|window| window == part)?;
        Some((path, offset))
    });
    found.context("no file has these bytes")
}

#[test]
fn truncated_wal_is_reported_without_its_synced_length() -> Result<()> {
    let mut cluster = Processes::start(1, "fjall", "always")?;
    let node = &mut cluster.nodes[0];
    let wal = node.data().join("storage/fjall.log");
    set_all(&mut node.redis()?, entries(0..10))?;
    // A power failure can leave this version of the file.
    let outdated = fs::read(wal.join("synced"))?;
    node.redis()?.call(&["SET", "key0", "the last write"])?;
    node.kill()?;
    let (segment, offset) = file_with(&wal, b"the last write")?;
    let bytes = fs::read(&segment)?;

    fs::write(wal.join("synced"), outdated)?;
    ensure!(is_complete(node.data())?);
    fs::write(&segment, &bytes[..offset])?;
    ensure!(!is_complete(node.data())?);

    fs::remove_file(wal.join("synced"))?;
    for length in [0, 7, offset, bytes.len()] {
        fs::write(&segment, &bytes[..length])?;
        ensure!(
            is_complete(node.data())? == (length == bytes.len()),
            "{length} bytes"
        );
    }
    Ok(())
}

#[test]
fn missing_table_is_reported_without_a_manifest() -> Result<()> {
    let mut cluster = Processes::start(1, "fjall", "always")?;
    let node = &mut cluster.nodes[0];
    // The loss of the first or the last table would show in the records of the engine.
    for value in ["a brown fox", "jumps over", "a lazy dog"] {
        node.stop()?;
        node.start()?;
        node.redis()?.call(&["SET", value, value])?;
    }
    node.stop()?;
    let tree = node.data().join("storage/lsm");
    fs::remove_file(file_with(&tree.join("tables"), b"jumps over")?.0)?;
    for file in fs::read_dir(&tree)? {
        let file = file?;
        if file.file_name().to_string_lossy().starts_with('v') {
            fs::remove_file(file.path())?;
        }
    }
    ensure!(!is_complete(node.data())?);
    Ok(())
}
