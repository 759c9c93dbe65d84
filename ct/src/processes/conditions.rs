//! The conditions under which nodes run: their timings, and where their data is stored.
//!
//! By default a test does not depend on the speed of its host. Its nodes tolerate a silent peer or
//! disk ten times longer than in production, and keep their data in `RKV_CT_DATA_DIR`, which
//! `scripts/system` puts on tmpfs.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};

use rkv_storage::stall_factor;
use tempfile::TempDir;

/// A message to a killed node can be lost without a refused connection, if another process takes
/// its address. The wait for the reply must then end within the 15 s of an admin request.
const STALL_FACTOR: u32 = 10;

static IS_TOOL: AtomicBool = AtomicBool::new(false);

thread_local! {
    static HAS_PRODUCTION_TIMINGS: Cell<bool> = const { Cell::new(false) };
    static IS_ON_DISK: Cell<bool> = const { Cell::new(false) };
}

/// Gives production timings to the clusters that this thread starts, for a test of failure
/// detection. `scripts/system` runs only a few such tests at once, so none may load the host.
///
/// The call must be in the test function itself, where `scripts/system` finds it.
pub fn use_production_timings() {
    enter_group("production", "use_production_timings");
}

/// Like [`use_production_timings`], for a test that measures latency or loads the host.
/// `scripts/system` runs nothing beside it.
pub fn run_alone() {
    enter_group("alone", "run_alone");
}

fn enter_group(group: &str, function: &str) {
    assert!(
        std::env::var_os("RKV_CT_GROUP").is_none_or(|running| running == group),
        "scripts/system did not find {function}(); call it in the test function itself"
    );
    HAS_PRODUCTION_TIMINGS.set(true);
}

/// Keeps the data of the clusters that this thread starts off tmpfs.
pub fn run_on_disk() {
    IS_ON_DISK.set(true);
}

/// Gives production timings to all clusters of this program, and leaves their logs unchecked.
pub fn run_as_tool() {
    IS_TOOL.store(true, Ordering::Relaxed);
}

pub(super) fn is_tool() -> bool {
    IS_TOOL.load(Ordering::Relaxed)
}

/// Returns the environment variables that set the timings of a node.
pub fn timing_environment() -> Vec<(String, String)> {
    if is_tool() || HAS_PRODUCTION_TIMINGS.get() {
        return vec![(stall_factor::VARIABLE.into(), "1".into())];
    }
    vec![
        (stall_factor::VARIABLE.into(), STALL_FACTOR.to_string()),
        ("RKV_REQUEST__TIMEOUT_MS".into(), "30000".into()),
    ]
}

/// Creates the directory for the data and logs of a cluster.
pub(super) fn cluster_directory() -> std::io::Result<TempDir> {
    if std::env::var_os("RKV_CT_KEEP").is_some() {
        let directory = tempfile::Builder::new().disable_cleanup(true).tempdir()?;
        let path = directory.path().display();
        eprintln!("data directories and logs are kept in {path}");
        return Ok(directory);
    }
    match std::env::var_os("RKV_CT_DATA_DIR") {
        Some(parent) if !IS_ON_DISK.get() => tempfile::tempdir_in(parent),
        _ => tempfile::tempdir(),
    }
}
