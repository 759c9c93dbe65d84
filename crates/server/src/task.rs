//! Spawns boxed tasks.
//!
//! `tokio::spawn` compiles its task machinery four times for each type of future. These functions
//! share one set of copies, at the cost of one allocation per task.

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Spawns `task` on the current runtime. Panics outside a runtime.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(None, Box::pin(task))
}

/// Spawns `task` on `runtime`.
pub fn spawn_on(
    runtime: &Handle,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    spawn_boxed(Some(runtime), Box::pin(task))
}

fn spawn_boxed(runtime: Option<&Handle>, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    match runtime {
        Some(runtime) => runtime.spawn(task),
        None => tokio::spawn(task),
    }
}
