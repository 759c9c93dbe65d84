//! Reads the archived log entries that a leader sends to lagging followers.

use bytes::Bytes;
use rkv_raft::{ArchiveRead, GroupId};
use rkv_storage::{Error, Store};
use rkv_types::Format;

use super::RaftNode;
use crate::log_names::log_shard;
use crate::replica::TaskOutput;
use crate::replica::context::ReplicaContext;
use crate::store::{entry_chunks, layout};
use crate::task::TaskLength;

/// Returns the first of the requested entries, up to any that has been deleted meanwhile.
fn read_entries(
    store: &dyn Store,
    group_id: GroupId,
    read: &ArchiveRead,
) -> Result<Vec<Bytes>, Error> {
    let from = layout::entry(group_id, *read.indexes.start());
    let to = layout::entry(group_id, read.indexes.end() + 1);
    let records = store.page(&from, &to, usize::MAX, read.max_bytes)?;
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for (index, (key, record)) in read.indexes.clone().zip(records) {
        if key != layout::entry(group_id, index) || bytes >= read.max_bytes {
            break;
        }
        let entry = entry_chunks::assemble(record, |it| store.get(&layout::chunk(group_id, it)))?;
        bytes += entry.len();
        entries.push(entry);
    }
    Ok(entries)
}

impl RaftNode {
    /// Limits the archive. There is none in format 1, because earlier releases cannot open a log
    /// with entries before its base.
    pub(crate) fn set_archive_limit(&mut self, bytes: usize, format: Format) {
        let bytes = if format >= Format::V2 { bytes } else { 0 };
        self.group.set_archive_limit(bytes);
    }

    /// Schedules the deletion of the archive that an earlier process left, from index `first` on.
    pub(crate) fn delete_archive_from(&mut self, first: u64) {
        self.group.delete_archive_from(first);
    }

    /// Starts a task for each pending read.
    pub(in crate::replica) fn read_archive(&mut self, env: &mut ReplicaContext<'_>) {
        for read in self.group.take_archive_reads() {
            let (store, group_id) = (self.guard.unguarded(), self.group_id);
            env.spawn(TaskLength::Long, move |_| {
                TaskOutput::Archive(read_entries(&*store, group_id, &read), read)
            });
        }
    }

    /// Passes the entries that a task has read to Raft.
    pub(in crate::replica) fn finish_archive_read(
        &mut self,
        read: &ArchiveRead,
        entries: Result<Vec<Bytes>, Error>,
    ) {
        let entries = entries.unwrap_or_else(|error| {
            log_shard!(
                warn, target: "rkv_groups::replica::archive",
                self.group_id, %error,
                "failed to read archived log entries; sending a snapshot instead"
            );
            Vec::new()
        });
        self.group.archive_was_read(read, entries);
    }

    /// Returns an applied entry as stored; `None` if it has been compacted away.
    pub(crate) fn stored_entry(&self, index: u64) -> Result<Option<Bytes>, Error> {
        let store = self.guard.unguarded();
        let record = match self.head(index - 1) {
            Some(_) => store.get(&layout::entry(self.group_id, index))?,
            None => None,
        };
        let chunk = |number| store.get(&layout::chunk(self.group_id, number));
        record
            .map(|it| entry_chunks::assemble(it, chunk))
            .transpose()
    }
}
