//! Ends the process when its disk hangs and the node cannot stop itself.
//!
//! The supervisor stops a node whose store is lost. But hung reads can block the threads that run
//! it, or those that it waits for, so this check has a thread of its own.

use std::time::Duration;

use tokio::sync::watch;

use crate::error::NodeError;
use crate::supervisor::{LOG_TARGET, State};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time that the supervisor gets to stop the node.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts the thread, which runs until the process ends.
pub(super) fn spawn(state: watch::Receiver<State>) -> std::io::Result<()> {
    let thread = std::thread::Builder::new().name("disk-watchdog".to_owned());
    thread.spawn(move || run(&state)).map(drop)
}

fn run(state: &watch::Receiver<State>) {
    // The borrow holds a restart back, so this thread never keeps the old store open.
    while !state.borrow().is_disk_lost() {
        std::thread::sleep(CHECK_INTERVAL);
    }
    std::thread::sleep(STOP_TIMEOUT);
    tracing::error!(target: LOG_TARGET, "{}", NodeError::DiskFailed);
    super::log::drain();
    std::process::exit(1);
}
