//! The second pass over an RDB file, which writes what a [`Plan`] includes.

use rkv_rdb::Entry;
use rkv_records::rdb::Chunker;
use rkv_records::{Record, adjust};

use super::{Plan, RdbFile};
use crate::api::{Node, libraries};
use crate::failure::Failure;
use crate::import::sender::Sender;

/// The progress or the result of [`load`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Loaded {
    /// The keys that have been read.
    pub(crate) keys: u64,
    /// The keys that have expired since the first pass.
    pub(crate) expired: u64,
    /// The keys that were left out because they were evicted or deleted between two chunks.
    pub(crate) evicted: u64,
    /// The offset in the file.
    pub(crate) bytes: u64,
}

impl Loaded {
    /// Sends the last records of a database, and counts its keys that were left out.
    fn finish(&mut self, sender: Sender<'_>) -> Result<(), Failure> {
        let sent = sender.finish()?;
        self.expired += sent.expired;
        self.evicted += sent.evicted;
        Ok(())
    }
}

/// Writes the libraries and then the keys. `progress` is called after each record.
pub(crate) fn load(
    node: &Node,
    file: &RdbFile,
    plan: &Plan,
    progress: &mut dyn FnMut(Loaded),
) -> Result<Loaded, Failure> {
    let mut write = || {
        libraries::load(node, &plan.libraries)?;
        let (mut loaded, mut current) = (Loaded::default(), None::<(u64, Sender<'_>)>);
        for_each_record(file, plan, &mut |database, keyspace, record, offset| {
            if let Some((_, earlier)) = current.take_if(|it| it.0 != database) {
                loaded.finish(earlier)?;
            }
            let (_, sender) = current.get_or_insert_with(|| {
                let sender = Sender::to(node, keyspace).within(plan.value_bytes);
                (database, sender)
            });
            sender.push_record(record)?;
            loaded.keys += u64::from(!record.continues);
            loaded.bytes = offset;
            progress(loaded);
            Ok(())
        })?;
        if let Some((_, last)) = current {
            loaded.finish(last)?;
        }
        Ok(loaded)
    };
    write().map_err(|it: Failure| it.partly_written("repeat the import with --overwrite"))
}

/// Receives a record with its database, its keyspace and the offset in the file.
type Visitor<'v, 'p> = dyn FnMut(u64, &'p str, &Record, u64) -> Result<(), Failure> + 'v;

/// Passes the records of the keys that `plan` includes to `visit`, in the order of the file.
pub(crate) fn for_each_record<'p>(
    file: &RdbFile,
    plan: &'p Plan,
    visit: &mut Visitor<'_, 'p>,
) -> Result<(), Failure> {
    let (mut reader, mut position) = (file.reader(plan.limits)?, 0);
    while let Some(entry) = reader.next_entry()? {
        let Entry::Key(key) = entry else { continue };
        position += 1;
        let Some(keyspace) = plan.keyspace_of(position, &key) else {
            continue;
        };
        let (database, offset) = (key.database, reader.offset());
        let send = |record: &Record| visit(database, keyspace, record, offset);
        let mut chunker = Chunker::new(key, plan.value_bytes, send);
        reader.read_value(|mut item| {
            adjust::clamp_item(&mut item);
            match plan.includes(&item) {
                true => chunker.push(item),
                false => Ok(()),
            }
        })?;
        chunker.finish()?;
    }
    Ok(())
}
