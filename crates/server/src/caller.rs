//! Identifies the client of the current request, for the log of the ring's changes.

use rkv_kv::Caller;

tokio::task_local! {
    static CALLER: Caller;
}

/// Runs `work` on behalf of `caller`. The tasks that it spawns do not inherit that.
pub async fn scope<T>(caller: Caller, work: impl Future<Output = T>) -> T {
    CALLER.scope(caller, work).await
}

/// Returns the client of the running request, or this node outside a request.
pub fn current() -> Caller {
    CALLER.try_with(Caller::clone).unwrap_or_default()
}
