//! Reads all stored data at a limited rate, so that damage is found before a second replica fails.
//!
//! ```text
//! pass:  verify the small files -> verify the store -> compare the shards that this node leads
//! ```
//!
//! The store and the Raft groups repair what a pass finds. `schedule` makes all decisions, and this
//! module performs the I/O on a thread of its own. A request has no reply: the node publishes the
//! progress and the findings in its status report.

mod schedule;
mod small_files;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use rkv_kv::NodeCore;
use rkv_messages::message::Message;
use rkv_ring::NodeName;
use rkv_vnode::World as _;
use xxhash_rust::xxh3::xxh3_64;

use crate::data_dir::files;
use crate::env::NodeEnv;
use crate::raft::Strong;
use crate::settings::Settings;
use schedule::{Action, Checkpoint, Now, Schedule};

/// The file in the data directory that holds the [`Checkpoint`]. Its loss only restarts the pass.
const CHECKPOINT_FILE: &str = "scrub";
/// Maximum number of requests that wait for the thread.
const MAX_QUEUED_REQUESTS: usize = 16;

/// An operator's request for a pass.
struct Request {
    number: u64,
    bytes_per_s: u64,
}

/// Runs this node's scrubber, and starts passes on its peers.
pub struct Scrubber {
    env: Weak<NodeEnv>,
    /// `None` once stopped. The thread exits when the sender is dropped.
    thread: Mutex<Option<(SyncSender<Request>, JoinHandle<()>)>>,
}

impl Scrubber {
    /// Starts the thread. It must be stopped before the store is closed.
    pub(crate) fn spawn(
        settings: &Settings,
        node_core: &Arc<NodeCore>,
        strong: &Arc<Strong>,
        env: &Arc<NodeEnv>,
    ) -> anyhow::Result<Scrubber> {
        let checkpoint = files::read(&settings.data_dir.join(CHECKPOINT_FILE));
        let checkpoint = checkpoint.ok().flatten();
        let checkpoint = checkpoint.and_then(|bytes| rkv_ring::msgpack::from_slice(&bytes).ok());
        let stagger = xxh3_64(settings.name.as_str().as_bytes());
        let worker = Worker {
            schedule: Schedule::new(settings.scrub, checkpoint, stagger, now(node_core)),
            data_dir: settings.data_dir.clone(),
            node: settings.name.clone(),
            node_core: Arc::downgrade(node_core),
            strong: Arc::downgrade(strong),
        };
        // Peers send requests only to a node that reports on its scrubber.
        worker.publish(node_core);
        let (sender, requests) = sync_channel(MAX_QUEUED_REQUESTS);
        let thread = std::thread::Builder::new().name("scrubber".to_owned());
        let thread = thread.spawn(move || worker.run(&requests));
        let thread = thread.context("failed to start the scrubber")?;
        Ok(Scrubber {
            env: Arc::downgrade(env),
            thread: Mutex::new(Some((sender, thread))),
        })
    }

    /// Asks `node` to start pass `number` at the given rate. The request may be lost.
    pub fn request(&self, node: &NodeName, number: u64, bytes_per_s: u64) {
        let message = Message::Scrub {
            number,
            bytes_per_s,
        };
        match self.env.upgrade() {
            Some(env) if env.me() != node => env.send(node, message),
            _ => self.start(number, bytes_per_s),
        }
    }

    /// Starts a local pass in place of a running one, unless the request is a duplicate.
    pub(crate) fn start(&self, number: u64, bytes_per_s: u64) {
        if let Some((sender, _)) = &*self.thread.lock() {
            // The caller repeats a request that the report does not reflect.
            let _ = sender.try_send(Request {
                number,
                bytes_per_s,
            });
        }
    }

    /// Stops the thread, and blocks until its current step has ended.
    pub(crate) fn stop(&self) {
        let Some((sender, thread)) = self.thread.lock().take() else {
            return;
        };
        drop(sender);
        if thread.join().is_err() {
            tracing::error!("the scrubber has panicked");
        }
    }
}

fn now(node_core: &NodeCore) -> Now {
    Now {
        monotonic_ms: node_core.now_ms(),
        wall_ms: node_core.wall_ms(),
    }
}

/// The state of the scrubber's thread.
struct Worker {
    schedule: Schedule,
    data_dir: PathBuf,
    node: rkv_ring::NodeName,
    node_core: Weak<NodeCore>,
    strong: Weak<Strong>,
}

impl Worker {
    fn run(mut self, requests: &Receiver<Request>) {
        while let Some(pause) = self.step() {
            match requests.recv_timeout(pause) {
                Ok(request) => self.schedule.request(request.number, request.bytes_per_s),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        if let Some(node_core) = self.node_core.upgrade()
            && self.schedule.is_running()
        {
            self.save(&self.schedule.checkpoint(now(&node_core)));
        }
    }

    /// Performs the next action. Returns the pause before the following one; `None` if the node has
    /// stopped.
    fn step(&mut self) -> Option<Duration> {
        let (node_core, strong) = (self.node_core.upgrade()?, self.strong.upgrade()?);
        let mut pause = Duration::ZERO;
        match self.schedule.next_action(node_core.now_ms()) {
            Action::Wait { ms } => pause = Duration::from_millis(ms),
            Action::Save => self.save(&self.schedule.checkpoint(now(&node_core))),
            Action::Begin(request) => {
                strong.scrub(request);
                // The store no longer reads what it has lost, but a sole copy stays damaged.
                let losses = node_core.host().store().losses();
                let losses = losses.iter().flat_map(|it| it.unresolved());
                let mut corrupt = BTreeSet::from_iter(losses.map(|loss| loss.cause));
                corrupt.extend(small_files::verify(&self.data_dir, &self.node));
                self.schedule.files_verified(Vec::from_iter(corrupt));
            }
            Action::Verify { cursor, max_bytes } => {
                if cursor.is_empty() {
                    node_core.host().verify_summaries();
                }
                let started_ms = node_core.now_ms();
                let result = node_core.host().store().scrub(&cursor, max_bytes);
                let result = result.map_err(|error| error.to_string());
                self.schedule.store_verified(started_ms, result);
            }
            Action::Compare(request) => {
                let shards = strong.scrub(request);
                self.schedule.shards_polled(node_core.now_ms(), &shards);
            }
        }
        self.publish(&node_core);
        Some(pause)
    }

    fn publish(&self, node_core: &NodeCore) {
        let scrub = Some(self.schedule.report(now(node_core)));
        (node_core.host())
            .status()
            .update_store_report(|report| report.scrub = scrub);
    }

    fn save(&self, checkpoint: &Checkpoint) {
        let path = self.data_dir.join(CHECKPOINT_FILE);
        let content = rmp_serde::to_vec_named(checkpoint).map_err(anyhow::Error::from);
        if let Err(error) = content.and_then(|content| Ok(files::write(&path, &content)?)) {
            tracing::warn!(%error, "failed to save the scrubber's position; a restart repeats work");
        }
    }
}
