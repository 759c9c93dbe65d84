//! The contract tests that every storage backend must pass, built-in or custom.
//!
//! They compare a backend with an ordered map, reopen it, and open copies of its directory as a
//! killed process would have left it. They cannot simulate a power failure, so they do not show
//! that `sync` reaches the disk.

mod crash;
mod entries;

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::backend::{Backend, Batch, Op, Scan};
use crate::engines::custom::CustomBackend;
use crate::error::{Error, OpenError, panic_message};
use crate::key_encoding::{Space, StoreKey};
use crate::memory_limits::MemoryLimits;

/// The first contract test that a backend failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("storage contract test `{test}` failed: {reason}")]
#[non_exhaustive]
pub struct Violation {
    /// The name of the test.
    pub test: &'static str,
    /// The expectation that did not hold, or the backend's error.
    pub reason: String,
}

/// Runs all contract tests against `backend`. Blocks for a few seconds.
///
/// Each test creates a subdirectory of `dir`, which must not exist yet, and removes it if it
/// passes. The largest writes about 15 MiB.
pub fn check(backend: &CustomBackend, dir: impl AsRef<Path>) -> Result<(), Violation> {
    // The cache would answer reads in place of the engine.
    let limits = MemoryLimits {
        entry_cache_bytes: 0,
        ..MemoryLimits::default()
    };
    let open = |dir: &Path| Ok(backend.open_store(dir, limits)?.backend);
    check_with(&open, dir.as_ref())
}

/// Opens or creates a store in a directory.
type OpenFn<'a> = &'a dyn Fn(&Path) -> Result<Arc<dyn Backend>, OpenError>;

/// Like [`check`], for any implementation of [`Backend`].
#[doc(hidden)]
pub fn check_with(open: OpenFn<'_>, dir: &Path) -> Result<(), Violation> {
    for (test, run) in TESTS {
        let dir = dir.join(test);
        let run = || -> Checked {
            fs::create_dir_all(dir.parent().unwrap_or(&dir))?;
            fs::create_dir(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
            run(&Subject { open, dir: &dir })?;
            Ok(fs::remove_dir_all(&dir)?)
        };
        let reason = match catch_unwind(AssertUnwindSafe(run)) {
            Ok(Ok(())) => continue,
            Ok(Err(error)) => error.to_string(),
            Err(panic) => format!("panicked: {}", panic_message(&*panic)),
        };
        return Err(Violation { test, reason });
    }
    Ok(())
}

type Checked<T = ()> = Result<T, Box<dyn std::error::Error>>;

type Test = (&'static str, fn(&Subject<'_>) -> Checked);

macro_rules! tests {
    ($($module:ident::$test:ident,)*) => { &[$((stringify!($test), $module::$test)),*] };
}

const TESTS: &[Test] = tests![
    entries::entries_match_ordered_map,
    entries::last_operation_on_a_key_in_a_batch_wins,
    entries::scan_ignores_later_writes,
    entries::concurrent_reads_see_whole_batches,
    entries::drop_range_deletes_exactly_its_range,
    entries::discard_removes_exactly_its_prefixes,
    crash::writes_survive_reopen,
    crash::flushed_writes_survive_process_crash,
    crash::crash_leaves_a_prefix_of_whole_batches,
    entries::edge_case_keys_and_values_round_trip,
    entries::repeated_reads_follow_writes,
];

/// The backend under test, and the directory of one test.
struct Subject<'a> {
    open: OpenFn<'a>,
    dir: &'a Path,
}

impl Subject<'_> {
    const STORE: &'static str = "store";

    /// Opens the test's store. An earlier handle to it must have been dropped.
    fn open(&self) -> Checked<Arc<dyn Backend>> {
        Ok((self.open)(&self.dir.join(Self::STORE))?)
    }
}

/// Sorts after all entries.
const END: &[u8] = &[4];

type Entries = Vec<(Bytes, Bytes)>;

fn ensure(holds: bool, otherwise: &str) -> Checked {
    match holds {
        true => Ok(()),
        false => Err(otherwise.into()),
    }
}

/// Fails with the first difference unless the entries that `read` returned are `expected`.
fn ensure_entries(read: &str, actual: &[(Bytes, Bytes)], expected: &[(Bytes, Bytes)]) -> Checked {
    if actual == expected {
        return Ok(());
    }
    let at = actual.iter().zip(expected).take_while(|(a, b)| a == b);
    let at = at.count();
    let show = |entry: Option<&(Bytes, Bytes)>| match entry {
        Some((key, value)) => {
            let head = |bytes: &Bytes| bytes.slice(..bytes.len().min(32));
            format!("{:?} = {:?}", head(key), head(value))
        }
        None => "nothing".to_owned(),
    };
    let (entries, expected_entries) = (actual.len(), expected.len());
    let (actual, expected) = (show(actual.get(at)), show(expected.get(at)));
    Err(format!(
        "{read} returned {entries} entries, expected {expected_entries}; entry {at} is {actual}, expected {expected}"
    )
    .into())
}

fn key(slot: u16, name: &str) -> Bytes {
    StoreKey::entry(Space::Data, 1, slot, 0, name.as_bytes())
}

fn put(backend: &dyn Backend, entries: &[(Bytes, Bytes)]) -> Result<(), Error> {
    let ops = entries.iter().map(|(k, v)| Op::Put(k.clone(), v.clone()));
    backend.apply(&Batch {
        ops: ops.collect(),
        ..Batch::default()
    })
}

fn all(scan: Scan) -> Result<Entries, Error> {
    scan.collect()
}
