//! Replaces `listeners::http` in a build without the Cargo feature `http`.

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::listeners::ListenerContext;

pub(crate) struct Http;

#[derive(Default)]
pub(crate) struct NodeState;

impl NodeState {
    pub(crate) fn set_ready(&self) {}

    pub(crate) fn set_draining(&self) {}

    pub(crate) fn set_let_go(&self) {}
}

pub(crate) struct NoBackup;

pub(crate) fn run_backup(_: &ListenerContext<'_>, _: &mut JoinSet<()>) -> NoBackup {
    NoBackup
}

pub(crate) fn serve<RedisMetrics>(
    _: Option<TcpListener>,
    _: &ListenerContext<'_>,
    _: RedisMetrics,
    _: NoBackup,
    _: &mut JoinSet<()>,
) -> (Arc<Http>, Arc<NodeState>) {
    (Arc::new(Http), Arc::default())
}
