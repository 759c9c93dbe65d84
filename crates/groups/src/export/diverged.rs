//! Exports the keys of a stale generation to a file, as Redis commands that restore them.
//!
//! A group that has lost its majority continues as a new generation. On the other side of a network
//! partition, the old generation may have kept running and acknowledged writes that the new one
//! will never have. When that side learns of the new generation, its replicas are exported and then
//! deleted.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use rkv_api::records::by_command::{KeyReader, Kind, writes};
use rkv_api::records::{MAX_CHUNK_BYTES, Record};
use rkv_raft::GroupId;
use rkv_resp::{Protocol, Reply, ReplyLimits, ReplyParser};
use rkv_storage::Store;
use rkv_types::key_layout::key_of;
use rkv_types::{KeyPrefix, Table as _};

use crate::evaluate::{EvalContext, evaluate};
use crate::machine::running::SingleState;
use crate::request::{Replies, Request};
use crate::store::overlay::StoredTable;
use crate::store::prefix_map::PrefixMap;

/// Maximum number of elements that are read from a collection at a time.
const MAX_PAGE_ELEMENTS: usize = 256;

/// A callback that stores a [`DivergedExport`] where operators can find it.
pub type ExportSink = Arc<dyn Fn(DivergedExport) + Send + Sync>;

/// The data of a stale replica, ready for export. The replica is kept until the export completes.
pub struct DivergedExport {
    /// The keyspace.
    pub keyspace: String,
    /// The group of the stale replica.
    pub group: GroupId,
    pub(crate) held: ReplicaData,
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

/// Writes a command in RESP.
fn put(out: &mut dyn Write, args: &[impl AsRef<[u8]>]) -> io::Result<()> {
    write!(out, "*{}\r\n", args.len())?;
    for arg in args.iter().map(AsRef::as_ref) {
        write!(out, "${}\r\n", arg.len())?;
        out.write_all(arg)?;
        out.write_all(b"\r\n")?;
    }
    Ok(())
}

/// Writes a command of a restore in the form that a Redis client can send. `created_groups` has the
/// consumer groups of the key so far.
fn put_public(
    out: &mut dyn Write,
    command: &[Bytes],
    created_groups: &mut BTreeSet<Bytes>,
) -> io::Result<()> {
    match command {
        // The current generation may have added elements to the key.
        [name, _] if name == "DEL" => Ok(()),
        // Each chunk of a group creates it, and redis-cli would report an error.
        [name, verb, _, group, ..]
            if name == "XGROUP"
                && verb == "CREATE"
                && command.last().is_some_and(|it| it != "MKSTREAM")
                && !created_groups.insert(group.clone()) =>
        {
            Ok(())
        }
        [name, key, group, consumers @ ..] if name == "RKV.CONSUMERS" => {
            consumers.chunks_exact(3).try_for_each(|consumer| {
                let args: [&[u8]; 5] = [b"XGROUP", b"CREATECONSUMER", key, group, &consumer[0]];
                put(out, &args)
            })
        }
        [name, key, group, pending @ ..] if name == "RKV.PENDING" => {
            let (pending, _) = pending.as_chunks();
            pending.iter().try_for_each(|[id, consumer, ms, count]| {
                let claim: [&[u8]; 6] = [b"XCLAIM", key, group, consumer, b"0", id];
                let how: [&[u8]; 6] = [b"TIME", ms, b"RETRYCOUNT", count, b"FORCE", b"JUSTID"];
                put(out, &[claim, how].concat())
            })
        }
        _ => put(out, command),
    }
}

impl DivergedExport {
    /// Returns whether the data is state machine state, which Redis clients cannot write.
    pub fn is_machine(&self) -> bool {
        self.held.is_machine || self.held.one.is_some()
    }

    /// Marks the export as stored, which allows the replica to be deleted.
    pub fn is_kept(self) {
        self.is_done.store(true, Ordering::Release);
    }

    /// Writes commands that recreate the keys, in the format of `redis-cli --pipe`, and returns the
    /// number of keys. As in a rewritten append-only file of Redis, a stream loses the idle times
    /// of its consumers and the pending entries that were deleted. State machine states are
    /// exported in serialized form, as string values.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<u64> {
        self.held.write(out)
    }
}

impl ReplicaData {
    fn write(&self, out: &mut dyn Write) -> io::Result<u64> {
        if let Some((name, state)) = &self.one {
            // An error would be retried forever, and the replica would never be replaced.
            let Ok(state) = state.serialize() else {
                return Ok(0);
            };
            put(out, &["SET".into(), name.clone(), state])?;
            return Ok(1);
        }
        let (place, mut slot, mut keys) = (KeyPrefix::default(), 0, 0);
        let stored = self.stored();
        while let Some(next) = stored.next_slot(place, slot).map_err(unreadable)? {
            let (from, to) = place.heads(next, 0);
            for (head, value) in stored.range(&from, &to, usize::MAX).map_err(unreadable)? {
                let (key, _) = key_of(&head);
                match self.is_machine {
                    true => put(out, &["SET".into(), key, value])?,
                    false => self.write_key(out, key)?,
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
    fn ask(&self, args: Vec<Bytes>) -> io::Result<Reply> {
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

    fn write_key(&self, out: &mut dyn Write, key: Bytes) -> io::Result<()> {
        let mut reader = match Kind::of(&self.ask(vec!["TYPE".into(), key.clone()])?) {
            Some(Kind::String) => KeyReader::chunked_string(self.setting.limits.value_bytes),
            Some(kind) => KeyReader::begin(kind, true),
            // The key has expired.
            None => return Ok(()),
        };
        let (mut count, mut continues, mut created_groups) = (1, false, BTreeSet::new());
        loop {
            let reply = self.ask(reader.command(&key, count))?;
            let read = reader.take(&reply, count, self.setting.now_ms);
            let (content, next) = read.map_err(|error| unreadable(format!("{error:?}")))?;
            count = next_count(count, content.bytes());
            let record = Record {
                key: key.clone(),
                content,
                ends_ms: None,
                continues: std::mem::replace(&mut continues, true),
            };
            for command in record.in_pieces().flat_map(|piece| writes(&piece)) {
                put_public(out, &command, &mut created_groups)?;
            }
            match next {
                Some(next) => reader = next,
                None => break,
            }
        }
        match self.ask(vec!["PEXPIRETIME".into(), key.clone()])? {
            Reply::Integer(ms) if ms > 0 => {
                put(out, &["PEXPIREAT".into(), key, ms.to_string().into()])
            }
            _ => Ok(()),
        }
    }
}

/// Returns how many elements to read after a page of `count` elements that took `bytes`.
fn next_count(count: usize, bytes: usize) -> usize {
    let fitting = count * MAX_CHUNK_BYTES / bytes.max(1);
    fitting.clamp(1, (2 * count).min(MAX_PAGE_ELEMENTS))
}
