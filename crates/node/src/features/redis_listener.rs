//! Replaces `listeners::redis` in a build without the Cargo feature `redis`.

use tokio::net::{TcpListener, UnixListener};
use tokio::task::JoinSet;

use crate::listeners::ListenerContext;
use crate::listeners::unix_socket::SocketFile;

pub(crate) struct RedisMetrics;

pub(crate) struct Sentinel;

impl Sentinel {
    pub(crate) fn new(_: Option<(TcpListener, String)>, _: &ListenerContext<'_>) -> Sentinel {
        Sentinel
    }

    pub(crate) async fn hand_over(&self) {}
}

pub(crate) struct CustomCommands;

impl CustomCommands {
    pub(crate) async fn drain(&self) {}
}

pub(crate) fn bind_commands(_: &ListenerContext<'_>) -> CustomCommands {
    CustomCommands
}

pub(crate) fn serve(
    _: Option<TcpListener>,
    _: Option<(UnixListener, SocketFile)>,
    _: &Sentinel,
    _: &CustomCommands,
    _: &ListenerContext<'_>,
    _: &mut JoinSet<()>,
) -> RedisMetrics {
    RedisMetrics
}
