//! Runs the top-level code of new libraries, one at a time, on a thread that starts on demand.

use bytes::Bytes;
use rkv_scripts::{Kill, Library, Limits, Scripts};
use tokio::sync::{Mutex, mpsc, oneshot};

/// Lua code and pattern matching recurse.
const STACK_BYTES: usize = 16 << 20;

type Job = (Bytes, oneshot::Sender<Result<Library, String>>);

/// The queue of the thread, which exits when this is dropped.
#[derive(Default)]
pub(super) struct Loader(Mutex<Option<mpsc::Sender<Job>>>);

impl Loader {
    /// See [`Scripts::describe`].
    pub(super) async fn describe(&self, source: Bytes) -> Result<Library, String> {
        const FAILED: &str = "ERR the thread that loads libraries has failed";
        let (sender, result) = oneshot::channel();
        let mut queue = self.0.lock().await;
        let running = queue.take().filter(|it| !it.is_closed());
        let queue = queue.insert(running.map_or_else(start, Ok)?);
        queue.send((source, sender)).await.map_err(|_| FAILED)?;
        result.await.map_err(|_| FAILED)?
    }
}

fn start() -> Result<mpsc::Sender<Job>, String> {
    let (queue, mut jobs) = mpsc::channel::<Job>(1);
    let run = move || {
        let mut scripts = Scripts::new(Limits::default(), Kill::default());
        while let Some((source, result)) = jobs.blocking_recv() {
            drop(result.send(scripts.describe(&source)));
        }
    };
    let thread = std::thread::Builder::new().name("rkv-functions".to_owned());
    match thread.stack_size(STACK_BYTES).spawn(run) {
        Ok(_) => Ok(queue),
        Err(error) => Err(format!("ERR failed to start a thread: {error}")),
    }
}
