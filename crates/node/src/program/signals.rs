//! Signal handling.
//!
//! SIGTERM and SIGINT start a graceful shutdown. A SIGINT during the shutdown exits immediately,
//! like a crash. SIGHUP reloads the configuration, so a node outlives the terminal that started it.

use std::sync::Arc;

use nix::sys::signal::{SigSet, Signal::SIGHUP};
use rkv_server::task;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::reload::Reloader;

/// Keeps SIGHUP pending until [`reload_on_sighup`], instead of letting it kill the process. Call it
/// before any thread is spawned: only later ones inherit the mask.
pub(crate) fn defer_sighup() {
    // This fails only for an invalid argument.
    let _ = SigSet::from(SIGHUP).thread_block();
}

/// Installs the handler of SIGHUP, which the calling thread then receives. A signal during a reload
/// causes another one.
pub(crate) fn reload_on_sighup(reloader: Arc<Reloader>) -> std::io::Result<()> {
    let mut hangup = signal(SignalKind::hangup())?;
    task::spawn(async move {
        while hangup.recv().await.is_some() {
            // The reloader logs the result.
            let _ = reloader.clone().reload("SIGHUP").await;
        }
    });
    Ok(SigSet::from(SIGHUP).thread_unblock()?)
}

/// The signals that request a shutdown.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs the handlers. Until then, during startup, these signals kill the process.
    pub(crate) fn listen() -> std::io::Result<Signals> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for a shutdown signal and returns its name.
    pub(crate) async fn stop(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Makes a further Ctrl-C exit immediately. Call this when the shutdown begins.
    pub(crate) fn stopping(mut self) {
        task::spawn(async move {
            if self.interrupt.recv().await.is_some() {
                tracing::warn!(
                    target: "rkv_node::signals",
                    "SIGINT while stopping: exiting immediately, without a clean shutdown"
                );
                crate::program::log::drain();
                std::process::exit(1);
            }
        });
    }
}
