//! Signal handling.
//!
//! SIGTERM and SIGINT start a graceful shutdown. A SIGINT during the shutdown exits immediately,
//! like a crash. SIGHUP is ignored: the configuration is read only at startup, and a node must
//! outlive the terminal that started it.

use rkv_server::task;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Installs a handler that logs SIGHUP instead of exiting.
pub(crate) fn ignore_sighup() -> std::io::Result<()> {
    let mut hangup = signal(SignalKind::hangup())?;
    task::spawn(async move {
        while hangup.recv().await.is_some() {
            tracing::info!(
                target: "rkv_node::signals",
                "ignoring SIGHUP: the configuration is read only at startup; restart the node to \
                 change it"
            );
        }
    });
    Ok(())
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
