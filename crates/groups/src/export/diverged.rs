//! Exports the keys of a stale generation to a file, as Redis commands that restore them.
//!
//! A group that has lost its majority continues as a new generation. On the other side of a network
//! partition, the old generation may have kept running and acknowledged writes that the new one
//! will never have. When that side learns of the new generation, its replicas are exported and then
//! deleted.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use rkv_raft::GroupId;
use rkv_records::commands::{KeyReader, Kind, PipeWriter};
use rkv_records::{Content, KeyExport, MAX_CHUNK_BYTES, Paging, Record};
use rkv_resp::{Protocol, Reply, ReplyLimits, ReplyParser};
use rkv_storage::Store;
use rkv_types::store::key_layout::key_of;
use rkv_types::{KeyPrefix, Table as _};

use crate::evaluate::{EvalContext, evaluate};
use crate::machine::running::SingleState;
use crate::request::{Replies, Request};
use crate::store::overlay::StoredTable;
use crate::store::prefix_map::PrefixMap;

/// Maximum number of elements that are read from a collection at a time.
const MAX_PAGE_ELEMENTS: usize = 256;
/// Pages grow from one element towards the size of a chunk.
const PAGING: Paging = Paging {
    first_count: 1,
    next_count: |count, bytes| {
        let fitting = count * MAX_CHUNK_BYTES / bytes.max(1);
        fitting.clamp(1, (2 * count).min(MAX_PAGE_ELEMENTS))
    },
    chunk_bytes: 0,
};

/// A callback that stores a [`DivergedExport`] where operators can find it.
pub type ExportSink = Arc<dyn Fn(DivergedExport) + Send + Sync>;

/// The data of a stale replica, ready for export. The replica is kept until the export completes.
pub struct DivergedExport {
    /// The keyspace.
    pub keyspace: String,
    /// The group of the stale replica.
    pub group: GroupId,
    pub(crate) data: ReplicaData,
    pub(crate) is_done: Arc<AtomicBool>,
}

/// The data of a replica.
pub(crate) struct ReplicaData {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) prefix_map: Arc<PrefixMap>,
    pub(crate) setting: EvalContext,
    /// Whether the keys hold serialized states of a custom state machine.
    pub(crate) is_machine: bool,
    /// The name and state of a single-state machine.
    pub(crate) one: Option<(Bytes, SingleState)>,
}

fn unreadable(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(error.to_string())
}

impl DivergedExport {
    /// Returns whether the data is state machine state, which Redis clients cannot write.
    pub fn is_machine(&self) -> bool {
        self.data.is_machine || self.data.one.is_some()
    }

    /// Marks the export as stored, which allows the replica to be deleted.
    pub fn is_kept(self) {
        self.is_done.store(true, Ordering::Release);
    }

    /// Writes commands that recreate the keys, in the format of `redis-cli --pipe`, and returns the
    /// number of keys. See [`PipeWriter`] for the state of a stream that they cannot restore. State
    /// machine states are exported in serialized form, as string values.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<u64> {
        self.data.write(out)
    }
}

impl ReplicaData {
    fn write(&self, out: &mut dyn Write) -> io::Result<u64> {
        let mut pipe = PipeWriter::new(out);
        if let Some((name, state)) = &self.one {
            // An error would be retried forever, and the replica would never be replaced.
            let Ok(state) = state.serialize() else {
                return Ok(0);
            };
            pipe.write(Record::new(name.clone(), Content::String(state), None))?;
            return Ok(1);
        }
        let (prefix, mut slot, mut keys) = (KeyPrefix::default(), 0, 0);
        let stored = self.stored();
        while let Some(next) = stored.next_slot(prefix, slot).map_err(unreadable)? {
            let (from, to) = prefix.heads(next, 0);
            for (head, value) in stored.range(&from, &to, usize::MAX).map_err(unreadable)? {
                let (key, _) = key_of(&head);
                match self.is_machine {
                    true => pipe.write(Record::new(key, Content::String(value), None))?,
                    false => self.write_key(&mut pipe, key)?,
                }
                keys += 1;
            }
            slot = next + 1;
        }
        Ok(keys)
    }

    fn stored(&self) -> StoredTable<'_> {
        StoredTable::new(&*self.store, &self.prefix_map)
    }

    /// Evaluates a read. Fails if the reply is an error.
    fn read(&self, args: Vec<Bytes>) -> io::Result<Reply> {
        let request = Request {
            protocol: Protocol::Resp2,
            commands: vec![args],
            waits_ms: None,
        };
        let read = evaluate(&request, &[], &self.stored(), self.setting, None);
        let replies = Replies::decode(read.map_err(unreadable)?.outcome.replies);
        let reply = replies.and_then(|it| it.0.into_iter().next());
        let mut parser = ReplyParser::new(ReplyLimits::default());
        let read = parser.next(&mut BytesMut::from(reply.unwrap_or_default()));
        match read.map_err(unreadable)? {
            Some(Reply::Error(text)) => Err(unreadable(text)),
            Some(reply) => Ok(reply),
            None => Err(unreadable("truncated reply")),
        }
    }

    fn write_key(&self, pipe: &mut PipeWriter<'_>, key: Bytes) -> io::Result<()> {
        let Some(kind) = Kind::of(&self.read(vec!["TYPE".into(), key.clone()])?) else {
            // The key has expired.
            return Ok(());
        };
        let ends_ms = match self.read(vec!["PEXPIRETIME".into(), key.clone()])? {
            Reply::Integer(ms @ 1..) => Some(ms.unsigned_abs()),
            _ => None,
        };
        let reader = KeyReader::in_keyspace(kind, self.setting.limits.value_bytes);
        let mut export = KeyExport::new(key, reader, ends_ms, PAGING);
        while let Some(command) = export.command() {
            let chunk = export.accept(&self.read(command)?, self.setting.now_ms);
            if let Some(chunk) = chunk.map_err(|error| unreadable(format!("{error:?}")))? {
                pipe.write(chunk)?;
            }
        }
        pipe.end_key()
    }
}
