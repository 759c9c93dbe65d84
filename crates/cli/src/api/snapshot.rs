//! Reads several keyspaces at one point in time.
//!
//! Raft keyspaces come from one snapshot, and the others are read key by key. A snapshot cannot be
//! resumed, so the whole read starts again if it is lost.

use std::time::{Duration, Instant};

use rkv_api::documents::Keyspaces;
use rkv_api::snapshot::{ShardPosition, SnapshotHeader};
use rkv_ring::keyspace::is_created_on_first_use;

use super::Node;
use super::export_stream::{ExportItem, ExportStream};
use super::retry::{RETRY_TIMEOUT, is_transient};
use crate::Global;
use crate::failure::Failure;

/// A read fails once it has made this many attempts and [`RETRY_TIMEOUT`] has passed.
const MIN_ATTEMPTS: u32 = 3;
/// The pause before the second attempt. It grows with each, because each holds writes briefly.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Returns whether the keyspaces with this rule have snapshots.
pub(crate) fn has_snapshots(rule: &str) -> bool {
    ["strong", "machine"].contains(&rule)
}

/// The keyspaces of one attempt.
pub(crate) struct Source<'a> {
    global: &'a Global,
    node: &'a Node,
    /// The keyspaces of the snapshot, in the order in which they are read.
    names: Vec<&'a str>,
    snapshot: Option<(SnapshotHeader, ExportStream<'a>)>,
    /// The stream of a keyspace that is not in the snapshot.
    other: Option<ExportStream<'a>>,
    may_restart: bool,
}

impl<'a> Source<'a> {
    /// Returns a source whose snapshot has these Raft keyspaces. It is opened on first use.
    pub(crate) fn new(global: &'a Global, node: &'a Node, names: Vec<&'a str>) -> Source<'a> {
        Source {
            global,
            node,
            names,
            snapshot: None,
            other: None,
            may_restart: true,
        }
    }

    /// Opens the snapshot unless it is open. Returns `false` if there is none.
    pub(crate) fn open(&mut self) -> Result<bool, Failure> {
        if self.snapshot.is_some() || self.names.is_empty() {
            return Ok(self.snapshot.is_some());
        }
        let mut stream = ExportStream::snapshot(self.node, &self.names);
        let header = match stream.next_item() {
            Ok(ExportItem::Record(line)) => serde_json::from_slice(line).ok(),
            Ok(_) => None,
            Err(failure) if is_too_old(&failure) => {
                self.global.output().inform(
                    "warning: snapshots need data format 2 (see `rkv cluster upgrade`); reading the \
                     keys separately, so the result is not one point in time",
                );
                self.names.clear();
                return Ok(false);
            }
            Err(failure) => return Err(failure),
        };
        let invalid = || Failure::internal("the node's snapshot has no valid header");
        self.snapshot = Some((header.ok_or_else(invalid)?, stream));
        Ok(true)
    }

    /// Returns the shards of a keyspace of the open snapshot.
    pub(crate) fn positions(&self, keyspace: &str) -> Option<Vec<ShardPosition>> {
        self.snapshot.as_ref()?.0.snapshot.get(keyspace).cloned()
    }

    /// Returns the export of a keyspace. Those of the snapshot must be read in order, each to its end.
    pub(crate) fn stream(&mut self, keyspace: &str) -> Result<&mut ExportStream<'a>, Failure> {
        let is_in_snapshot = self.names.contains(&keyspace) && self.open()?;
        Ok(match self.snapshot.as_mut().filter(|_| is_in_snapshot) {
            Some((_, stream)) => stream,
            None => (self.other).insert(ExportStream::from(self.node, keyspace, 0)),
        })
    }

    /// Makes [`read`] fail instead of starting again once the snapshot is open, because the output
    /// cannot be taken back.
    pub(crate) fn forbid_restart(&mut self) {
        self.may_restart = false;
    }
}

/// Returns whether a request failed because the node or another member lacks the feature.
pub(crate) fn is_too_old(failure: &Failure) -> bool {
    failure.has_reason("too_old") || failure.has_reason("unknown_path")
}

/// Decides whether a read starts again.
#[derive(Default)]
pub(crate) struct Retries {
    attempts: u32,
    first_failure: Option<Instant>,
}

impl Retries {
    /// Waits for the next attempt, or returns the failure if there is none.
    pub(crate) fn after(&mut self, global: &Global, failure: Failure) -> Result<(), Failure> {
        self.attempts += 1;
        let since = self.first_failure.get_or_insert_with(Instant::now);
        let is_over = self.attempts >= MIN_ATTEMPTS && since.elapsed() >= RETRY_TIMEOUT;
        if is_over || !is_transient(&failure) {
            return Err(failure);
        }
        let text = format!("{}; starting again", failure.message);
        global.output().inform(&text);
        std::thread::sleep(RETRY_DELAY * self.attempts);
        Ok(())
    }
}

/// Calls `attempt` to read `keyspaces`, and again from the start whenever the snapshot is lost.
pub(crate) fn read<T>(
    global: &Global,
    node: &Node,
    keyspaces: &[&str],
    mut attempt: impl FnMut(&mut Source<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let catalog: Keyspaces = node.get_json("/v1/keyspaces")?;
    let is_raft = |name: &&str| {
        let keyspace = catalog.keyspaces.iter().find(|it| it.name == *name);
        // A database may get its first key before the snapshot is opened.
        keyspace.map_or(is_created_on_first_use(name), |it| has_snapshots(&it.rule))
    };
    let mut retries = Retries::default();
    loop {
        let names = keyspaces.iter().copied().filter(is_raft).collect();
        let mut source = Source::new(global, node, names);
        let failure = match attempt(&mut source) {
            Ok(result) => return Ok(result),
            Err(failure) => failure,
        };
        // Without a snapshot, the streams have made their own retries.
        if source.names.is_empty() || source.snapshot.is_some() && !source.may_restart {
            return Err(failure);
        }
        drop(source);
        retries.after(global, failure)?;
    }
}
