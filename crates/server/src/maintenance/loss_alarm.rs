//! Lists the writes that may be lost in the file `DATA_LOSS`, and raises the alarm `data_loss`.
//!
//! **Invariant:** the alarm ends only when an operator deletes the file. It outlasts restarts.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::time::Duration;

use rkv_groups::groups::{LossReport, LossSink};
use rkv_kv::NodeCore;
use rkv_kv::replica::KV;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::groups::StoreSlots;
use rkv_ring::NodeName;
use rkv_storage::{Space, StoreKey};
use rkv_vnode::service::ping::PING;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::data_dir::permissions::file_options;

/// The file within `node.data_dir`. It has one line of text for each loss.
const FILE: &str = "DATA_LOSS";

/// Interval at which an active alarm checks whether the file has been deleted.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the task that maintains the alarm. It runs until the returned sink is dropped.
pub(crate) fn spawn(data_dir: &Path, node_core: Weak<NodeCore>) -> LossSink {
    // The groups send each report only once, which bounds the queue.
    let (sender, reports) = unbounded_channel();
    tokio::spawn(run(LossFile::new(data_dir), reports, node_core));
    Box::new(move |report| _ = sender.send(report))
}

async fn run(
    mut file: LossFile,
    mut reports: UnboundedReceiver<LossReport>,
    node_core: Weak<NodeCore>,
) -> Option<()> {
    let remedy = format!(
        "check those keys, and restore missing ones from a backup; then delete {}, which lists \
         all losses",
        file.path.display()
    );
    loop {
        let problem;
        (problem, file) = tokio::task::spawn_blocking(move || (file.update(), file))
            .await
            .ok()?;
        let is_active = problem.is_some();
        set_alarm(&*node_core.upgrade()?, problem, &remedy);
        let report = tokio::select! {
            report = reports.recv() => report?,
            () = tokio::time::sleep(POLL_INTERVAL), if is_active => continue,
        };
        for line in describe(&*node_core.upgrade()?, &report) {
            tracing::error!("{line}; {remedy}");
            file.unsaved.push(line);
        }
    }
}

fn set_alarm(node_core: &NodeCore, problem: Option<String>, remedy: &str) {
    let alarms = node_core.host().alarms();
    match problem {
        Some(problem) => alarms.raise(AlarmKind::DataLoss, problem, remedy),
        None => alarms.clear(AlarmKind::DataLoss),
    };
}

/// Returns the lines for a report. There are none if it concerns no client's writes.
fn describe(node_core: &NodeCore, report: &LossReport) -> Vec<String> {
    match report {
        LossReport::SharedDamage { peer, slots } => describe_damage(node_core, peer, *slots),
        // The change log of a quorum keyspace is derived from the vnodes.
        LossReport::EmptiedSlots { keyspace, .. } | LossReport::RecoveredShard { keyspace, .. }
            if rkv_ring::quorum_log::source_of(keyspace).is_some() =>
        {
            Vec::new()
        }
        LossReport::EmptiedSlots {
            keyspace,
            slots: (first, end),
            ..
        } => vec![format!(
            "a forced recovery has emptied slots {first}-{} of keyspace {keyspace}; a node that \
             still has their keys exports them to aside/",
            end - 1
        )],
        LossReport::RecoveredShard {
            keyspace,
            slots: (first, end),
            ..
        } => vec![format!(
            "a forced recovery has continued slots {first}-{} of keyspace {keyspace} from one \
             replica; writes that it missed are lost, also those after a split or merge",
            end - 1
        )],
    }
}

/// Returns a line for each service that has vnodes in `damaged` on both this node and `peer`.
fn describe_damage(node_core: &NodeCore, peer: &NodeName, damaged: StoreSlots) -> Vec<String> {
    let view = node_core.view();
    let mut by_service = BTreeMap::new();
    for replica in node_core.host().report().copies {
        let vnode_id = replica.copy;
        let slots = view.ring().partitions.slots(vnode_id.partition);
        let (start, end) = StoreKey::range(Space::Data, vnode_id.service.0, slots);
        let owners = view.owners_of(vnode_id);
        if let Some(slots) = damaged.intersection(StoreSlots::of_keys(&start, &end))
            && vnode_id.service != PING
            && owners.contains(peer)
            && owners.contains(view.me())
        {
            let all = by_service.entry(vnode_id.service).or_insert(slots);
            all.first = all.first.min(slots.first);
            all.last = all.last.max(slots.last);
        }
    }
    let lines = by_service.into_iter().map(|(service, slots)| {
        let subject = match service {
            KV => "the quorum keyspaces".to_owned(),
            _ => format!("service {}", service.0),
        };
        format!(
            "slots {}-{} of {subject} were damaged on {} and {peer} at once; writes that no other \
             node had are lost",
            slots.first as u16,
            slots.last as u16,
            view.me()
        )
    });
    lines.collect()
}

/// The durable list of losses.
struct LossFile {
    path: PathBuf,
    /// The lines that have yet to be written. They count meanwhile.
    unsaved: Vec<String>,
}

impl LossFile {
    fn new(data_dir: &Path) -> LossFile {
        LossFile {
            path: data_dir.join(FILE),
            unsaved: Vec::new(),
        }
    }

    /// Saves the new lines if possible. Returns the text of the alarm, or `None` without a loss.
    fn update(&mut self) -> Option<String> {
        if !self.unsaved.is_empty() {
            if let Err(error) = self.append() {
                let summary = summarize(&self.unsaved.join("\n"));
                return Some(format!("{summary}; failed to write {FILE}: {error}"));
            }
            self.unsaved.clear();
        }
        match fs::read(&self.path) {
            Ok(bytes) => Some(summarize(&String::from_utf8_lossy(&bytes))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => Some(format!("failed to read {FILE}: {error}")),
        }
    }

    fn append(&self) -> io::Result<()> {
        let mut file = file_options().create(true).append(true).open(&self.path)?;
        let saved = fs::read(&self.path)?;
        let saved = String::from_utf8_lossy(&saved);
        for line in self.unsaved.iter().filter(|line| !saved.contains(*line)) {
            writeln!(file, "{line}")?;
        }
        file.sync_all()?;
        File::open(self.path.with_file_name("."))?.sync_all()
    }
}

fn summarize(text: &str) -> String {
    let mut lines = text.lines();
    let first = lines.next().unwrap_or("writes may be lost; see the log");
    match lines.count() {
        0 => first.to_owned(),
        count => format!("{first} (and {count} more)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_outlasts_a_failed_write_and_a_restart_until_its_file_is_deleted() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("data");
        let mut file = LossFile::new(&data_dir);
        assert_eq!(file.update(), None);
        file.unsaved.push("first".to_owned());
        assert!(file.update().unwrap().starts_with("first; failed to write"));
        fs::create_dir(&data_dir).unwrap();
        assert_eq!(file.update().unwrap(), "first");

        let mut file = LossFile::new(&data_dir);
        file.unsaved = vec!["second".to_owned(), "first".to_owned()];
        assert_eq!(file.update().unwrap(), "first (and 1 more)");
        fs::remove_file(&file.path).unwrap();
        assert_eq!(file.update(), None);
    }
}
