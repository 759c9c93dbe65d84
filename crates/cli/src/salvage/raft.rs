//! Converts the keys of Raft keyspaces and machines to records.

use std::cmp::Ordering;

use bytes::Bytes;
use rkv_groups::salvage::{SalvagedKeyspace, SalvagedShard};
use rkv_records::commands::{KeyReader, Kind};
use rkv_records::{
    Content, KeyExport, MAX_CHUNK_BYTES, Paging, Record, Stream, key_at, parse_stream_id,
};
use rkv_resp::Reply;
use rkv_ring::slot::SLOTS;
use rkv_storage::salvage::{Entry, Recovered};
use rkv_types::values::stored_key::StoredKey;

use super::join::Join;
use super::ranking::Ranking;
use super::report::Tally;
use super::{Input, failed, slot_of};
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

/// The metadata record of a key, and the shard that has it.
type Head<'a> = (&'a SalvagedShard, Entry);

/// The members from which the keys of a slot are read.
struct SlotSources {
    /// Their indexes, newest first. Each one only fills the gaps of those before it.
    members: Vec<usize>,
    /// Whether a replica with later writes is missing or unreadable.
    may_be_outdated: bool,
    may_lack_keys: bool,
}

impl SlotSources {
    fn of(input: &Input<'_>, replicas: &[SalvagedKeyspace], ranking: &Ranking, slot: u16) -> Self {
        let has_gap =
            |member: usize| replicas[member].may_lack_keys(input.members[member].entries(), slot);
        let located = (0..replicas.len())
            .filter_map(|member| Some((member, replicas[member].provenance_at(slot)?)));
        let mut ranked = Vec::from_iter(located);
        ranked.sort_by_key(|(member, replica)| (ranking.age(replica), has_gap(*member)));
        let Some(((newest, replica), older)) = ranked.split_first() else {
            return SlotSources {
                members: Vec::new(),
                may_be_outdated: false,
                may_lack_keys: (0..replicas.len()).any(has_gap),
            };
        };
        let may_be_outdated =
            ranking.is_outdated(replica) || older.iter().any(|(_, other)| other.may_lack_end);
        let mut members = Vec::from_iter(ranked.iter().map(|(member, _)| *member));
        if let Some(intact) = members.iter().position(|member| !has_gap(*member)) {
            members.truncate(intact + 1);
        }
        SlotSources {
            members,
            may_be_outdated,
            may_lack_keys: may_be_outdated || has_gap(*newest),
        }
    }

    /// Returns whether a value from `member` may not be the last one.
    fn doubts(&self, member: usize) -> bool {
        self.may_be_outdated || self.members.first() != Some(&member)
    }
}

/// Compares store keys without their prefixes, which each node chooses for itself.
fn export_order((_, one): &Head<'_>, (_, other): &Head<'_>) -> Ordering {
    const PREFIX_END: usize = 8;
    let by_slot = slot_of(&one.key).cmp(&slot_of(&other.key));
    by_slot.then_with(|| one.key.get(PREFIX_END..).cmp(&other.key.get(PREFIX_END..)))
}

/// Exports the newest state of each slot. `replicas` has an item for each member.
pub(super) fn export(
    input: &Input<'_>,
    replicas: &[SalvagedKeyspace],
    description: &Description,
    tally: &mut Tally<'_>,
) -> Result<(), Failure> {
    let provenances = replicas.iter().flat_map(SalvagedKeyspace::provenances);
    let ranking = Ranking::new(&Vec::from_iter(provenances));
    let slots = (0..SLOTS).map(|slot| SlotSources::of(input, replicas, &ranking, slot));
    let slots = Vec::from_iter(slots);
    let has_peers = !input.other_members().is_empty();
    let definition = input
        .ring()
        .and_then(|ring| ring.keyspaces.named(&description.name));
    // A keyspace has no replicas before its first request.
    let is_unused = definition.is_some_and(|(_, keyspace)| keyspace.group.is_none());
    let needs_replicas = !has_peers && definition.is_some() && !is_unused;
    let lacks_replica = |slot: u16| slots[usize::from(slot)].members.is_empty();
    tally.slots(
        |slot| slots[usize::from(slot)].may_lack_keys || needs_replicas && lacks_replica(slot),
        |slot| has_peers && !is_unused && lacks_replica(slot),
    );
    for member in &slots[0].members {
        if let Some((state, is_suspect)) = replicas[*member].single_state() {
            tally.chunk(&Bytes::new(), Content::String(state), None)?;
            return tally.end_key(&Bytes::new(), is_suspect || slots[0].doubts(*member));
        }
    }
    let streams = replicas.iter().zip(input.members);
    let streams = streams.map(|(replica, member)| replica.heads(member.entries()));
    for heads in Join::new(streams, export_order) {
        let heads = heads.map_err(failed)?;
        let Some((_, any_head)) = heads.iter().flatten().next() else {
            continue;
        };
        let sources = &slots[usize::from(slot_of(&any_head.key))];
        let candidates = sources.members.iter();
        let candidates = candidates.filter_map(|member| Some((*member, heads[*member].as_ref()?)));
        // Without a candidate, only outdated replicas have the key, so it was deleted.
        if let Some((member, head)) = candidates.min_by_key(|(_, (_, head))| head.value.is_none()) {
            let recovered = input.members[member].entries();
            let is_suspect = export_key(recovered, head, description, input.now_ms, tally)?;
            tally.end_key(&key_at(&any_head.key), is_suspect || sources.doubts(member))?;
        }
    }
    Ok(())
}

/// Passes the chunks of a key to `tally`, unless it has expired. Returns whether it is suspect.
fn export_key(
    recovered: &Recovered,
    (shard, head): &Head<'_>,
    description: &Description,
    unix_ms: u64,
    tally: &mut Tally<'_>,
) -> Result<bool, Failure> {
    let now_ms = shard.clock_offset().to_log(unix_ms).max(shard.time_ms());
    let key = key_at(&head.key);
    let Some(value) = head.value.clone() else {
        return Ok(true);
    };
    if description.machine.is_some() {
        tally.chunk(&key, Content::String(value), None)?;
        return Ok(shard.is_suspect(head));
    }
    let has_elements = match StoredKey::decode(value, now_ms) {
        Ok(StoredKey::Expired) if head.is_verified() => return Ok(false),
        Ok(StoredKey::Split) => true,
        _ => false,
    };
    let reader = Reader { shard, key, now_ms };
    let (is_whole, has_read_suspect) = recovered.track(|| reader.export(tally));
    let is_suspect =
        shard.is_suspect(head) || has_elements && (has_read_suspect || shard.lacks_writes());
    Ok(!is_whole? || is_suspect)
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
