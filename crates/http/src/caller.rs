//! Identifies the client of the current request, for the log of the ring's changes.

use std::net::SocketAddr;

use rkv_kv::Caller;

tokio::task_local! {
    /// Each connection has a task of its own, which also runs its handlers.
    static CALLER: Caller;
}

/// Runs `connection` on behalf of the client at `address`.
pub(crate) async fn scope(address: SocketAddr, connection: impl Future<Output = ()>) {
    CALLER.scope(Caller::Http(address), connection).await;
}

/// Returns the client of the running handler, or this node outside a handler.
pub(crate) fn current() -> Caller {
    CALLER.try_with(Caller::clone).unwrap_or_default()
}
