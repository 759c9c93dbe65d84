//! Converts the keys of Raft keyspaces and machines to records.

use bytes::Bytes;
use rkv_groups::salvage::{SalvagedKeyspace, SalvagedShard};
use rkv_records::commands::{KeyReader, Kind};
use rkv_records::{
    Content, KeyExport, MAX_CHUNK_BYTES, Paging, Record, Stream, key_at, parse_stream_id,
};
use rkv_resp::Reply;
use rkv_types::values::stored_key::StoredKey;

use super::report::Tally;
use super::{Input, failed};
use crate::backup::offline::Description;
use crate::failure::Failure;

/// Maximum number of elements in one read of a collection.
const MAX_PAGE_ELEMENTS: usize = 2_048;
const PAGING: Paging = Paging {
    first_count: 16,
    next_count: |count, bytes| match bytes > MAX_CHUNK_BYTES {
        true => (count / 2).max(1),
        false => (count * 2).min(MAX_PAGE_ELEMENTS),
    },
    chunk_bytes: MAX_CHUNK_BYTES,
};

pub(super) fn export(
    input: &Input<'_>,
    keyspace: &SalvagedKeyspace,
    description: &Description,
    tally: &mut Tally<'_>,
) -> Result<(), Failure> {
    let recovered = input.recovered;
    let has_peers = (input.dir.ring.as_ref()).is_some_and(|ring| ring.members.len() > 1);
    tally.slots(
        |slot| keyspace.may_lack_keys(recovered, slot),
        |slot| has_peers && !keyspace.has_slot(slot),
    );
    if let Some((state, is_suspect)) = keyspace.single_state() {
        tally.chunk(&Bytes::new(), Content::String(state), None)?;
        return tally.end_key(&Bytes::new(), is_suspect);
    }
    for head in keyspace.heads(recovered) {
        let (shard, head) = head.map_err(failed)?;
        let now_ms = shard.clock_offset().to_log(input.now_ms);
        let (key, now_ms) = (key_at(&head.key), now_ms.max(shard.time_ms()));
        let Some(value) = head.value.clone() else {
            tally.end_key(&key, true)?;
            continue;
        };
        if description.machine.is_some() {
            tally.chunk(&key, Content::String(value), None)?;
            tally.end_key(&key, shard.is_suspect(&head))?;
            continue;
        }
        let has_elements = match StoredKey::decode(value, now_ms) {
            Ok(StoredKey::Expired) if head.is_verified() => continue,
            Ok(StoredKey::Split) => true,
            _ => false,
        };
        let reader = Reader { shard, key, now_ms };
        let (is_whole, has_read_suspect) = recovered.track(|| reader.export(tally));
        let is_suspect =
            shard.is_suspect(&head) || has_elements && (has_read_suspect || shard.lacks_writes());
        tally.end_key(&reader.key, !is_whole? || is_suspect)?;
    }
    Ok(())
}

/// Reads one key with commands.
struct Reader<'a> {
    shard: &'a SalvagedShard,
    key: Bytes,
    now_ms: u64,
}

impl Reader<'_> {
    fn inspect(&self, command: &'static str) -> Option<Reply> {
        let args = [Bytes::from(command), self.key.clone()];
        self.shard.read(&args, self.now_ms).ok()
    }

    /// Passes the key's chunks to `tally`. Returns whether it could be read to its end.
    fn export(&self, tally: &mut Tally<'_>) -> Result<bool, Failure> {
        let Some(kind) = self.inspect("TYPE").as_ref().and_then(Kind::of) else {
            return Ok(false);
        };
        let ends_ms = match self.inspect("PEXPIRETIME") {
            Some(Reply::Integer(ms)) => u64::try_from(ms).ok(),
            _ => return Ok(false),
        };
        let reader = KeyReader::in_keyspace(kind, MAX_CHUNK_BYTES);
        let mut export = KeyExport::new(self.key.clone(), reader, ends_ms, PAGING);
        let mut stream = StreamBounds::default();
        let mut write = |chunk: Option<Record>| {
            let may_be_empty = matches!(kind, Kind::String | Kind::Stream);
            let Some(mut chunk) = chunk.filter(|it| may_be_empty || it.content.bytes() > 0) else {
                return Ok(());
            };
            if let Content::Stream(chunk) = &mut chunk.content {
                stream.make_consistent(chunk);
            }
            tally.chunk(&self.key, chunk.content, ends_ms)
        };
        while let Some(command) = export.command() {
            let reply = self.shard.read(&command, self.now_ms).ok();
            match reply.and_then(|it| export.accept(&it, self.now_ms).ok()) {
                Some(chunk) => write(chunk)?,
                // The elements may be too large for one reply.
                None if export.shrink_page() => {}
                None => return write(export.abandon()).map(|()| false),
            }
        }
        Ok(true)
    }
}

/// The entries of a stream so far. Its metadata may be older than they are, which a restore would
/// reject.
#[derive(Default)]
struct StreamBounds {
    entries: u64,
    last_id: Option<Bytes>,
}

impl StreamBounds {
    fn make_consistent(&mut self, chunk: &mut Stream) {
        self.entries += chunk.entries.len() as u64;
        if let Some((id, _)) = chunk.entries.last() {
            self.last_id = Some(id.clone());
        }
        if let (Some(last), Some(last_id)) = (&mut chunk.last, &self.last_id)
            && parse_stream_id(last) < parse_stream_id(last_id)
        {
            last.clone_from(last_id);
        }
        chunk.entries_added = chunk.entries_added.filter(|added| *added >= self.entries);
    }
}
