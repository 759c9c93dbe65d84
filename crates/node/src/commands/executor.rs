//! Runs the handlers of commands on a thread of their own, so that they cannot stall the node.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use rkv_client::{Builder, Client};
use rkv_redis::{CustomCommands, CustomRequest};
use rkv_resp::{Reply, Spec};
use rkv_wire::local::LocalListener;
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, Semaphore, oneshot};

use super::call::{Call, CommandError};

/// Maximum total size of the requests in progress. Behind a handler that blocks, requests stay
/// queued even after their timeout.
const MAX_PENDING_BYTES: usize = 64 << 20;
/// The size that a request counts for besides its arguments.
const REQUEST_OVERHEAD_BYTES: usize = 4096;

type CommandResult<T = Reply> = Result<T, CommandError>;

/// A valid command with its handler.
#[derive(Clone)]
pub(super) struct Registration {
    pub(super) spec: &'static Spec,
    pub(super) timeout: Duration,
    pub(super) handler: Arc<dyn Fn(Call) -> BoxFuture<'static, CommandResult> + Send + Sync>,
}

/// Starts its thread and its client with the first request.
pub(super) struct Executor {
    local: LocalListener,
    client: OnceCell<Client>,
    worker: OnceCell<Worker>,
    pending_bytes: Arc<Semaphore>,
}

impl Executor {
    pub(super) fn new(local: LocalListener) -> Executor {
        Executor {
            local,
            client: OnceCell::new(),
            worker: OnceCell::new(),
            pending_bytes: Arc::new(Semaphore::new(MAX_PENDING_BYTES)),
        }
    }

    /// Runs the handler, and returns its reply or an error reply.
    pub(super) async fn execute(
        self: Arc<Self>,
        command: Registration,
        request: CustomRequest,
    ) -> Reply {
        let result = self.try_execute(command, request).await;
        result.unwrap_or_else(|error| Reply::error(error.to_string()))
    }

    async fn try_execute(&self, command: Registration, request: CustomRequest) -> CommandResult {
        let Registration {
            spec,
            timeout,
            handler,
        } = command;
        let args = &request.args;
        let bytes: usize = args.iter().map(|it| it.len() + size_of::<Bytes>()).sum();
        let bytes = (bytes + REQUEST_OVERHEAD_BYTES).min(MAX_PENDING_BYTES) as u32;
        let permit = self.pending_bytes.clone().try_acquire_many_owned(bytes);
        let permit = permit
            .map_err(|_| CommandError::new("BUSY", "too many custom commands are in progress"))?;
        let connect = || {
            Builder::local(self.local.clone())
                .name(CustomCommands::CLIENT_NAME)
                .build()
        };
        let client = self.client.get_or_try_init(connect).await?;
        let client = client.tracking_writes();
        let worker = self.worker.get_or_try_init(Worker::start).await;
        let worker = worker.map_err(|error| {
            CommandError::new(
                "ERR",
                format!("failed to start the command thread: {error}"),
            )
        })?;
        let mut task = worker.runtime.spawn(async move {
            let _permit = permit;
            let call = Call {
                client: client.clone(),
                request,
            };
            let error = match handler(call).await {
                Ok(Reply::Error(text)) => CommandError::verbatim(text.into_owned()),
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            match client.may_have_written() {
                true => Err(error.after_write()),
                false => Err(error),
            }
        });
        let failure = match tokio::time::timeout(timeout, &mut task).await {
            Ok(Ok(result)) => return result,
            Ok(Err(_)) => "panicked".to_owned(),
            Err(_) => format!("did not finish within {timeout:?}"),
        };
        task.abort();
        let message = format!(
            "the handler of '{}' {failure}; it may have taken effect",
            spec.text
        );
        tracing::warn!("{message}");
        Err(CommandError::new("UNKNOWN", message))
    }
}

/// A thread with a runtime. It ends when this is dropped.
struct Worker {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl Worker {
    async fn start() -> io::Result<Worker> {
        let (sender, started) = oneshot::channel();
        let thread = std::thread::Builder::new().name("rkv-commands".to_owned());
        // The thread creates the runtime, because async code must not drop one.
        thread.spawn(move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let runtime = match builder.enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(sender.send(Err(error))),
            };
            let (stop, stopped) = oneshot::channel();
            drop(sender.send(Ok(Worker {
                runtime: runtime.handle().clone(),
                _stop: stop,
            })));
            let _ = runtime.block_on(stopped);
        })?;
        started.await.map_err(io::Error::other)?
    }
}
