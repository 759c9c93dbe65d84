//! The task that owns a running node: it restarts or stops the node when the cluster, a failure or
//! the application requires it.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rkv_kv::NodeCore;
use rkv_server::node::DISK;
use rkv_server::task;
use rkv_server::{StopReason as Cause, Strong};
use tokio::sync::watch;

use crate::error::NodeError;
use crate::listeners::Http;
use crate::start::{Launch, Running};

/// Log filters refer to this target, so it does not follow the module name.
pub(crate) const LOG_TARGET: &str = "rkv_node::start";

/// How long a stopping node keeps serving after `/health/ready` turns 503 and its peers are
/// notified. This lets clients and load balancers move away before connections close.
const DRAIN_DELAY: Duration = Duration::from_secs(1);
/// How long a node keeps serving after its removal from the cluster, so that clients learn of it.
const REMOVAL_DELAY: Duration = Duration::from_secs(1);

/// The reason why a node has shut down cleanly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopReason {
    /// The application called [`shutdown`](crate::NodeHandle::shutdown).
    Shutdown,
    /// The node has left its cluster, or was removed from it.
    Removed,
}

/// The lifecycle state of a node.
pub(crate) enum State {
    /// The references are weak, so that a handle cannot keep the store open.
    Running(Weak<NodeCore>, Weak<Strong>, Weak<Http>),
    /// The node is restarting or shutting down.
    Stopping {
        is_disk_lost: bool,
    },
    Stopped(Result<StopReason, NodeError>),
}

impl State {
    fn of(running: &Running) -> State {
        let node = running.node();
        State::Running(
            Arc::downgrade(node.node_core()),
            Arc::downgrade(node.strong()),
            Arc::downgrade(&running.serving.api),
        )
    }

    /// Returns the node's parts. Do not hold them across an await, which would delay a shutdown.
    pub(crate) fn parts(&self) -> Result<(Arc<NodeCore>, Arc<Strong>), NodeError> {
        let parts = match self {
            State::Running(node_core, strong, _) => node_core.upgrade().zip(strong.upgrade()),
            State::Stopping { .. } | State::Stopped(_) => None,
        };
        parts.ok_or(NodeError::NotRunning)
    }

    /// Returns whether the node has yet to stop although its disk has hung for a minute.
    pub(crate) fn is_disk_lost(&self) -> bool {
        match self {
            State::Running(node_core, ..) => {
                (node_core.upgrade()).is_some_and(|it| it.host().store().is_lost())
            }
            State::Stopping { is_disk_lost } => *is_disk_lost,
            State::Stopped(_) => false,
        }
    }
}

/// Controls a supervised node. Dropping the last clone requests a shutdown.
#[derive(Clone)]
pub(crate) struct Supervisor {
    pub(crate) state: watch::Receiver<State>,
    shutdown: watch::Sender<bool>,
}

impl Supervisor {
    pub(crate) fn request_shutdown(&self) {
        self.shutdown.send_replace(true);
    }

    /// Waits until the node has stopped and released its data directory.
    pub(crate) async fn stopped(&self) -> Result<StopReason, NodeError> {
        let mut state = self.state.clone();
        let stopped = state.wait_for(|it| matches!(it, State::Stopped(_))).await;
        match stopped.as_deref() {
            Ok(State::Stopped(result)) => result.clone(),
            _ => Err(NodeError::Internal(
                "the node was killed: its task panicked, or its runtime has shut down".to_owned(),
            )),
        }
    }
}

/// Reports `running` as ready, and spawns its supervisor on the current runtime.
pub(crate) fn supervise(running: Running) -> Supervisor {
    let (publisher, state) = watch::channel(State::of(&running));
    let (shutdown, requested) = watch::channel(false);
    running.serving.set_ready();
    let stop_flag = running.launch.stop_flag.clone();
    task::spawn(async move {
        let result = run(running, &publisher, requested).await;
        stop_flag.store(true, Ordering::Release);
        publisher.send_replace(State::Stopped(result));
    });
    Supervisor { state, shutdown }
}

/// What ends one run of a node.
enum Interruption {
    Shutdown,
    Cluster(Cause),
    Renumbered,
    /// The store has lost data for this reason.
    StoreLoss(String),
    Broken(&'static str),
}

/// The action after a graceful shutdown.
enum AfterShutdown {
    Stop(StopReason),
    /// Restart the node on the same data directory and rejoin the cluster.
    Restart(Box<Launch>),
}

async fn run(
    mut running: Running,
    state: &watch::Sender<State>,
    mut requested: watch::Receiver<bool>,
) -> Result<StopReason, NodeError> {
    loop {
        let node = running.node();
        let interruption = tokio::select! {
            // This also completes when all handles have been dropped.
            () = async { drop(requested.wait_for(|it| *it).await) } => Interruption::Shutdown,
            cause = node.let_go() => Interruption::Cluster(cause),
            () = node.services_renumbered() => Interruption::Renumbered,
            cause = node.store_needs_restart() => Interruption::StoreLoss(cause),
            cause = node.store_is_obsolete() => Interruption::StoreLoss(cause),
            part = node.broken() => Interruption::Broken(part),
        };
        let is_disk_lost = matches!(interruption, Interruption::Broken(DISK));
        state.send_replace(State::Stopping { is_disk_lost });
        running = match stop(running, interruption).await? {
            AfterShutdown::Stop(reason) => return Ok(reason),
            AfterShutdown::Restart(launch) => launch.start().await?,
        };
        running.serving.set_ready();
        state.send_replace(State::of(&running));
    }
}

async fn stop(running: Running, interruption: Interruption) -> Result<AfterShutdown, NodeError> {
    match interruption {
        Interruption::Shutdown => {
            running.shut_down(DRAIN_DELAY).await?;
            Ok(AfterShutdown::Stop(StopReason::Shutdown))
        }
        Interruption::Cluster(Cause::LetGo) => {
            tracing::info!(
                target: LOG_TARGET,
                "stopping: this node was removed from the cluster; to add it again, start it on an \
                 empty node.data_dir and run `rkv cluster join`"
            );
            running.serving.set_removed();
            running.shut_down(REMOVAL_DELAY).await?;
            Ok(AfterShutdown::Stop(StopReason::Removed))
        }
        Interruption::Cluster(Cause::Superseded { may_return: true }) => {
            tracing::warn!(
                target: LOG_TARGET,
                "restarting with a new incarnation to rejoin the cluster with this node's data"
            );
            restart(running).await
        }
        Interruption::Renumbered => {
            tracing::warn!(target: LOG_TARGET, "restarting to use the service numbers of the cluster");
            restart(running).await
        }
        Interruption::StoreLoss(cause) => {
            tracing::error!(target: LOG_TARGET, "restarting to recover from a storage fault: {cause}");
            restart(running).await
        }
        Interruption::Cluster(Cause::Superseded { may_return: false }) => {
            let name = running.close().await?.config.node.name;
            Err(NodeError::Superseded(name.into()))
        }
        Interruption::Cluster(Cause::IsCopy(clone)) => {
            running.close().await?;
            Err(NodeError::Duplicate(clone.to_string()))
        }
        Interruption::Broken(part) => {
            // A partly working node leaves requests hanging. Peers detect a dead one and route
            // around it.
            running.kill().await;
            Err(match part {
                DISK => NodeError::DiskFailed,
                part => NodeError::Internal(format!(
                    "{part} stopped because of an internal error, and the node has stopped \
                     without a clean shutdown. Restart it and report the error with its log"
                )),
            })
        }
    }
}

async fn restart(running: Running) -> Result<AfterShutdown, NodeError> {
    let launch = running.shut_down(Duration::ZERO).await?;
    Ok(AfterShutdown::Restart(Box::new(launch)))
}
