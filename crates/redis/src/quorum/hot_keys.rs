//! Samples the commands that this node receives for quorum keyspaces, to find their hot keys.
//!
//! In a Raft keyspace, each leader does so instead.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;

use crate::server::Server;
use crate::server::scope::Scope;

thread_local! {
    /// The number of commands before this thread's next sample. A count per connection would
    /// overrate the commands of short connections.
    static SKIP: Cell<usize> = const { Cell::new(0) };
}

/// Adds the server's hot keys to the node's reports.
pub(crate) fn attach(server: &Arc<Server>) {
    let weak = Arc::downgrade(server);
    let source = move || {
        let hottest = |it: Arc<Server>| {
            it.hot_keys
                .lock()
                .hottest_with_keyspaces(it.node_core.now_ms())
        };
        weak.upgrade().map_or(Vec::new(), hottest)
    };
    server
        .node_core
        .host()
        .status()
        .set_hot_keys_source(Box::new(source));
}

/// Counts a command, and samples it if it is due.
#[inline]
pub(crate) fn record(scope: &Scope, args: &[Bytes]) {
    SKIP.set(
        SKIP.get()
            .checked_sub(1)
            .unwrap_or_else(|| sample(scope, args)),
    );
}

/// Returns the number of commands to skip.
#[cold]
fn sample(scope: &Scope, args: &[Bytes]) -> usize {
    let now_ms = scope.node_core.now_ms();
    scope
        .hot_keys
        .lock()
        .sample(now_ms, scope.keyspace.id, args)
        - 1
}
