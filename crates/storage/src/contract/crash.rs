//! Contract tests of recovery.
//!
//! A copy of an open store's directory contains what the operating system has received, which is
//! what a killed process leaves behind.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use super::{Checked, END, Entries, Subject, all, ensure, ensure_entries, key};
use crate::backend::{Batch, Op};

/// Maximum number of attempts to copy a directory while the engine's threads change it.
const MAX_COPY_ATTEMPTS: usize = 200;
const COPY_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns batch `n` of a sequence. Each adds 50 entries, rewrites one and deletes 10 earlier ones.
fn batch(n: u16) -> Batch {
    let mut batch = Batch::default();
    let value = Bytes::from(format!("{n:0100}"));
    for slot in 0..50 {
        batch.put(key(slot, &n.to_string()), value.clone());
    }
    batch.put(key(0, "last"), value);
    for slot in 0..10 {
        batch.delete(key(slot, &n.wrapping_sub(1).to_string()));
    }
    batch
}

/// Returns the entries that the first `batches` of the sequence leave.
fn state_after(batches: u16) -> Entries {
    let mut model = BTreeMap::new();
    for op in (0..batches).flat_map(|n| batch(n).ops) {
        match op {
            Op::Put(key, value) => model.insert(key, value),
            Op::Delete(key) => model.remove(&key),
        };
    }
    model.into_iter().collect()
}

pub(super) fn writes_survive_reopen(subject: &Subject<'_>) -> Checked {
    for n in 0..5 {
        let backend = subject.open()?;
        let expected = state_after(if backend.is_volatile() { 0 } else { n });
        let recovered = all(backend.scan(&[], END))?;
        ensure_entries("a scan after a reopen", &recovered, &expected)?;
        // A clean shutdown needs no push.
        backend.apply(&batch(n))?;
    }
    Ok(())
}

pub(super) fn flushed_writes_survive_process_crash(subject: &Subject<'_>) -> Checked {
    let backend = subject.open()?;
    if backend.is_volatile() {
        return Ok(());
    }
    backend.apply(&batch(0))?;
    backend.sync()?;
    let recovered = entries_after_crash(subject)?;
    ensure_entries(
        "a scan after `sync` and a crash",
        &recovered,
        &state_after(1),
    )?;
    backend.apply(&batch(1))?;
    backend.push()?;
    let recovered = entries_after_crash(subject)?;
    ensure_entries(
        "a scan after `flush` and a crash",
        &recovered,
        &state_after(2),
    )
}

pub(super) fn crash_leaves_a_prefix_of_whole_batches(subject: &Subject<'_>) -> Checked {
    let backend = subject.open()?;
    if backend.is_volatile() {
        return Ok(());
    }
    // The batches overflow the usual sizes of write buffers.
    for batches in [0..3, 3..20] {
        let written = batches.end;
        for n in batches {
            backend.apply(&batch(n))?;
        }
        let recovered = entries_after_crash(subject)?;
        let is_prefix = (0..=written).any(|batches| recovered == state_after(batches));
        ensure(is_prefix, "a crash left part of a batch, or skipped one")?;
    }
    Ok(())
}

/// Returns the entries that the open store would recover if its process were killed now.
fn entries_after_crash(subject: &Subject<'_>) -> Checked<Entries> {
    let (store, image) = (subject.dir.join(Subject::STORE), subject.dir.join("crash"));
    for _ in 0..MAX_COPY_ATTEMPTS {
        if image.exists() {
            fs::remove_dir_all(&image)?;
        }
        match copy_if_stable(&store, &image) {
            Ok(true) => return Ok(all((subject.open)(&image)?.scan(&[], END))?),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
            _ => std::thread::sleep(COPY_RETRY_DELAY),
        }
    }
    Err("the files of the idle engine keep changing".into())
}

/// Copies a directory. Returns `false` if it changed meanwhile.
fn copy_if_stable(from: &Path, to: &Path) -> io::Result<bool> {
    let before = list(from)?;
    fs::create_dir(to)?;
    for (path, file) in &before {
        match file {
            Some(_) => drop(fs::copy(from.join(path), to.join(path))?),
            None => fs::create_dir(to.join(path))?,
        }
    }
    Ok(list(from)? == before)
}

/// Lists the paths below `root`, with the size and modification time of each file.
fn list(root: &Path) -> io::Result<BTreeMap<PathBuf, Option<(u64, SystemTime)>>> {
    let (mut files, mut dirs) = (BTreeMap::new(), vec![PathBuf::new()]);
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(root.join(&dir))? {
            let entry = entry?;
            let (path, metadata) = (dir.join(entry.file_name()), entry.metadata()?);
            if metadata.is_dir() {
                dirs.push(path.clone());
                files.insert(path, None);
            } else {
                files.insert(path, Some((metadata.len(), metadata.modified()?)));
            }
        }
    }
    Ok(files)
}
