//! Reads the archived log entries that a leader sends to lagging followers.

use bytes::Bytes;
use rkv_raft::{ArchiveRead, GroupId};
use rkv_storage::{Error, Store};
use rkv_types::Format;

use super::{Replica, ReplicaContext};
use crate::store::{entry_chunks, layout};
use crate::task::{ShouldYield, TaskLength};

/// Returns the first of the requested entries, up to any that has been deleted meanwhile.
fn read_entries(store: &dyn Store, of: GroupId, read: &ArchiveRead) -> Result<Vec<Bytes>, Error> {
    let from = layout::entry(of, *read.indexes.start());
    let to = layout::entry(of, read.indexes.end() + 1);
    let records = store.page(&from, &to, usize::MAX, read.max_bytes)?;
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for (index, (key, record)) in read.indexes.clone().zip(records) {
        if key != layout::entry(of, index) || bytes >= read.max_bytes {
            break;
        }
        let entry = entry_chunks::assemble(record, |it| store.get(&layout::chunk(of, it)))?;
        bytes += entry.len();
        entries.push(entry);
    }
    Ok(entries)
}

impl Replica {
    pub(crate) fn archive_bytes(&self) -> usize {
        self.group.archive_bytes()
    }

    /// Limits the archive. There is none in format 1, because earlier releases cannot open a log
    /// with entries before its base.
    pub(crate) fn set_archive_limit(&mut self, bytes: usize) {
        let is_allowed = self.state.shard.format() >= Format::V2;
        self.group
            .set_archive_limit(if is_allowed { bytes } else { 0 });
    }

    /// Schedules the deletion of the archive that an earlier process left, from index `first` on.
    pub(crate) fn delete_archive_from(&mut self, first: u64) {
        self.group.delete_archive_from(first);
    }

    /// Starts a task for each pending read.
    pub(super) fn read_archive(&mut self, env: &mut ReplicaContext<'_>) {
        for read in self.group.take_archive_reads() {
            let (store, of) = (self.state.guard.unguarded(), self.of);
            let work = move |_: ShouldYield<'_>| (read_entries(&*store, of, &read), read);
            self.spawn(
                TaskLength::Long,
                env,
                work,
                |replica, (entries, read), _| {
                    let entries = entries.unwrap_or_else(|error| {
                        tracing::warn!(
                            group = replica.of.number, %error,
                            "failed to read archived log entries; sending a snapshot instead"
                        );
                        Vec::new()
                    });
                    replica.group.archive_was_read(&read, entries);
                },
            );
        }
    }
}
