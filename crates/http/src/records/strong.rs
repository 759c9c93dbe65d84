//! Reads and writes the records of a Raft keyspace by sending Redis commands to its shard
//! leaders.
//!
//! Each request is atomic, and a rejected request was not applied. A rejected multi-key request is
//! retried in halves, because it may be too large or its keys may now be in different shards. A
//! record is written in one request, unless its commands repeat a long key too often for that.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rkv_groups::export::frozen::Position;
use rkv_groups::{EncodedRequest, Failure, Replies};
use rkv_kv::listing::scan::Page;
use rkv_kv::{Done, NodeCore};
use rkv_records::commands::{KeyReader, Kind, ReadError, failed, text, writes};
use rkv_records::{Content, Record};
use rkv_resp::{Protocol, Reply, ReplyLimits, ReplyParser, integer};
use rkv_ring::Slot;
use rkv_server::raft::{Deadline, RaftCall, default_timeout_ms};

use super::error::{RecordError, await_callback};
use super::piece::{Piece, Rest, StrongCursor};

/// Maximum attempts to read a key whose type keeps changing.
const MAX_READ_ATTEMPTS: usize = 8;
/// Elements per page of a collection. Reduced if the elements are large.
const PAGE_ELEMENTS: usize = 2_048;
/// Maximum number of keys in one request.
const MAX_BATCH_KEYS: usize = 4_096;
/// Limits of one MSET, which is not divided if it is rejected.
const MAX_MSET_KEYS: usize = 128;
const MAX_MSET_VALUE_BYTES: usize = 4 << 10;

/// A Raft keyspace.
#[derive(Clone)]
pub(crate) struct Strong {
    pub(super) node_core: Arc<NodeCore>,
    pub(super) groups: Arc<rkv_server::Strong>,
    pub(super) name: String,
    /// The shard's snapshot that commands read; `None` for the current state.
    pub(super) snapshot: Option<Position>,
}

type Commands = Vec<Vec<Bytes>>;

fn command<const N: usize>(words: [&str; N], key: &Bytes) -> Vec<Bytes> {
    let words = words.map(|word| Bytes::copy_from_slice(word.as_bytes()));
    words.into_iter().chain([key.clone()]).collect()
}

/// Returns the expiry time from a PEXPIRETIME reply, or `None` if the key has none.
fn ends_ms(reply: Option<&Reply>) -> Option<u64> {
    match reply {
        Some(Reply::Integer(at_ms @ 0..)) => Some(at_ms.unsigned_abs()),
        _ => None,
    }
}

fn command_bytes(command: impl AsRef<[Bytes]>) -> usize {
    command.as_ref().iter().map(Bytes::len).sum()
}

/// Returns how many of the first items fit in `max_bytes`, and at least one.
fn fitting(sizes: impl Iterator<Item = usize>, max_bytes: usize) -> usize {
    let mut sum = 0;
    let fits = |bytes: &usize| {
        sum += bytes;
        sum <= max_bytes
    };
    sizes.take_while(fits).count().max(1)
}

/// Divides the replies of a request among its keys.
fn replies_per_key(per_key: &[Commands], replies: Vec<Reply>) -> impl Iterator<Item = Vec<Reply>> {
    // With `split_off`, each part would keep the capacity for all later replies.
    let mut replies = replies.into_iter();
    let take = move |commands: &Commands| replies.by_ref().take(commands.len()).collect();
    per_key.iter().map(take)
}

impl Strong {
    /// Returns whether the ring lists the keyspace. Otherwise a request would create it.
    pub(super) fn exists(&self) -> bool {
        let view = self.node_core.view();
        view.ring().keyspaces.named(&self.name).is_some()
    }

    /// Starts a request, whose timeout is at least `timeout_ms`.
    pub(super) fn start(
        &self,
        request: EncodedRequest,
        timeout_ms: u64,
        done: Done<Result<Bytes, Failure>>,
    ) {
        let deadline = Deadline::AfterMs(timeout_ms.max(default_timeout_ms(&self.node_core)));
        let call = RaftCall::new(&self.name, request, deadline);
        self.groups.gateway().submit(call, done);
    }

    pub(super) async fn send_within(
        &self,
        request: EncodedRequest,
        timeout_ms: u64,
    ) -> Result<Bytes, Failure> {
        let reply = await_callback(|done| self.start(request, timeout_ms, done)).await;
        reply.map_err(|_| Failure::Unknown)?
    }

    pub(super) async fn send(&self, request: EncodedRequest) -> Result<Bytes, Failure> {
        self.send_within(request, 0).await
    }

    async fn execute(&self, commands: Commands) -> Result<Vec<Reply>, Failure> {
        let request = match &self.snapshot {
            Some(position) => position.read(&commands),
            // A backup must not make every key look recently used.
            None => {
                EncodedRequest::of(Protocol::Resp2, None, commands.iter()).without_touching(true)
            }
        };
        let replies = self.send(request).await?;
        let replies = Replies::decode(replies).unwrap_or_default().0;
        let read = |reply: Bytes| {
            let mut parser = ReplyParser::new(ReplyLimits::default());
            let read = parser.next(&mut BytesMut::from(reply)).ok().flatten();
            read.unwrap_or(Reply::Null)
        };
        Ok(replies.into_iter().map(read).collect())
    }

    /// Returns the size up to which commands share a request. Their writes and replies take more.
    fn max_request_bytes(&self) -> usize {
        self.node_core.bounds().request_bytes / 4
    }

    /// Executes the commands of each key, batching many keys per request. Returns the replies per
    /// key.
    async fn execute_per_key(
        &self,
        per_key: &[Commands],
    ) -> Result<Vec<Vec<Reply>>, (usize, Failure)> {
        let (mut results, mut batch_keys) = (Vec::new(), MAX_BATCH_KEYS);
        while results.len() < per_key.len() {
            let from = results.len();
            let next = &per_key[from..(from + batch_keys).min(per_key.len())];
            let sizes = next.iter().map(|it| it.iter().map(command_bytes).sum());
            let now = &next[..fitting(sizes, self.max_request_bytes())];
            match self.execute(now.concat()).await {
                Ok(replies) => {
                    results.extend(replies_per_key(now, replies));
                    batch_keys = (2 * batch_keys).min(MAX_BATCH_KEYS);
                }
                Err(Failure::Refused(_)) if now.len() > 1 => batch_keys = now.len() / 2,
                Err(failure) => return Err((from, failure)),
            }
        }
        Ok(results)
    }

    /// Lists a page of keys starting at `position`.
    pub(super) async fn page(&self, position: u64, max_keys: u32) -> Result<Page, RecordError> {
        if !self.exists() {
            return Ok(Page::default());
        }
        let words = ["SCAN", &position.to_string(), "COUNT"];
        let scan = command(words, &max_keys.to_string().into());
        let replies = self.execute(vec![scan]).await?;
        let (cursor, keys) = match replies.first() {
            Some(Reply::Array(page)) if page.len() == 2 => (&page[0], &page[1]),
            other => {
                return Err(RecordError::Refused(format!(
                    "expected a page of keys, got {other:?}"
                )));
            }
        };
        let next = text(cursor).and_then(|cursor| integer::parse(&cursor));
        let Reply::Array(keys) = keys else {
            return Err(RecordError::Refused(
                "the SCAN reply has no list of keys".to_owned(),
            ));
        };
        Ok(Page {
            emptied: 0,
            keys: keys.iter().filter_map(text).collect(),
            next: next.map_or(0, i64::unsigned_abs),
        })
    }

    /// Returns a cursor at the start of a key. A string may be longer than one value or reply.
    fn reader(&self, kind: Kind) -> KeyReader {
        KeyReader::in_keyspace(kind, self.node_core.bounds().value_bytes)
    }

    /// Returns the first piece of each key, or `None` for a key that no longer exists.
    pub(super) async fn read(&self, keys: &[Bytes]) -> Result<Vec<Option<Piece>>, RecordError> {
        let max_bytes = self.node_core.bounds().value_bytes;
        let inspect = |key: &Bytes| {
            let [kind, ends] = ["TYPE", "PEXPIRETIME"].map(|name| command([name], key));
            vec![kind, ends, self.reader(Kind::String).command(key, 1)]
        };
        let per_key: Vec<Commands> = keys.iter().map(inspect).collect();
        let results = self.execute_per_key(&per_key).await?;
        let (mut pieces, mut collections) = (Vec::new(), Vec::new());
        for (key, replies) in keys.iter().zip(&results) {
            let kind = replies.first().and_then(Kind::of);
            match (kind, replies.get(2).and_then(text)) {
                (Some(Kind::String), Some(value)) if value.len() <= max_bytes => {
                    let content = Content::String(value);
                    pieces.push(Some(Piece::new(
                        key,
                        content,
                        ends_ms(replies.get(1)),
                        None,
                    )));
                }
                (Some(kind), _) => {
                    collections.push((pieces.len(), kind));
                    pieces.push(None);
                }
                (None, _) => pieces.push(None),
            }
        }
        let begin = |(at, kind): &(usize, Kind)| {
            let reading = self.reader(*kind);
            page_of(&keys[*at], &reading, PAGE_ELEMENTS)
        };
        let per_key: Vec<Commands> = collections.iter().map(begin).collect();
        let results = match self.execute_per_key(&per_key).await {
            Ok(results) => results,
            // One of the pages is too large, so read each collection separately.
            Err((_, Failure::Refused(_))) => vec![Vec::new(); collections.len()],
            Err(failure) => return Err(failure.into()),
        };
        for ((at, kind), replies) in collections.into_iter().zip(results) {
            let key = &keys[at];
            let reading = self.reader(kind);
            let first = match replies.is_empty() {
                true => None,
                false => self.parse_page(key, reading, PAGE_ELEMENTS, &replies).ok(),
            };
            let first = first.map(|(piece, _)| piece);
            pieces[at] = match first {
                Some(piece) => Some(piece),
                None => self.first(key).await?,
            };
        }
        Ok(pieces)
    }

    /// Returns the first piece of one key, retrying if its type changes.
    async fn first(&self, key: &Bytes) -> Result<Option<Piece>, RecordError> {
        for _ in 0..MAX_READ_ATTEMPTS {
            let results = self.execute(vec![command(["TYPE"], key)]).await?;
            let Some(kind) = results.first().and_then(Kind::of) else {
                return Ok(None);
            };
            let reading = self.reader(kind);
            if let Some((piece, _)) = self.step(key, reading, PAGE_ELEMENTS).await? {
                return Ok(Some(piece));
            }
        }
        Err(RecordError::changes(key))
    }

    /// Returns the next piece of a collection. Starts over if the collection has been replaced.
    pub(super) async fn read_next(
        &self,
        key: &Bytes,
        next: StrongCursor,
    ) -> Result<Option<Piece>, RecordError> {
        let StrongCursor { reading, id, parts } = next;
        match self.step(key, reading, parts).await? {
            Some((mut piece, same)) if same == id => {
                piece.record.continues = true;
                Ok(Some(piece))
            }
            _ => self.first(key).await,
        }
    }

    /// Reads one piece and the key's `RKV.ID`. Returns `None` if the key's type has changed.
    async fn step(
        &self,
        key: &Bytes,
        reading: KeyReader,
        mut parts: usize,
    ) -> Result<Option<(Piece, Reply)>, RecordError> {
        loop {
            match self.execute(page_of(key, &reading, parts)).await {
                // The elements are large, so request fewer.
                Err(Failure::Refused(_)) if parts > 1 => parts = (parts / 8).max(1),
                Err(failure) => return Err(failure.into()),
                Ok(replies) => {
                    return match self.parse_page(key, reading, parts, &replies) {
                        Ok(piece) => Ok(Some(piece)),
                        Err(ReadError::Changed) => Ok(None),
                        Err(ReadError::Refused(text)) => Err(RecordError::Refused(text)),
                    };
                }
            }
        }
    }

    fn parse_page(
        &self,
        key: &Bytes,
        reading: KeyReader,
        parts: usize,
        replies: &[Reply],
    ) -> Result<(Piece, Reply), ReadError> {
        let [id, ends, page, time] = replies else {
            return Err(ReadError::Refused(
                "unexpected reply from the keyspace".to_owned(),
            ));
        };
        let now_ms = time_ms(time).unwrap_or_else(|| self.node_core.wall_ms());
        let (content, next) = reading.take(page, parts, now_ms)?;
        if matches!(content, Content::String(_)) && *ends == Reply::Integer(-2) {
            // GETRANGE does not distinguish a missing key from an empty string.
            return Err(ReadError::Changed);
        }
        let mut piece = Piece::new(key, content, ends_ms(Some(ends)), None);
        self.downgrade(&mut piece.record);
        piece.rest = next.map(|reading| {
            let id = id.clone();
            Rest::Strong(StrongCursor { reading, id, parts })
        });
        Ok((piece, id.clone()))
    }

    /// Removes the stream state that an older member could not import, if one may still join.
    fn downgrade(&self, record: &mut Record) {
        if let Content::Stream(stream) = &mut record.content
            && self.node_core.view().ring().version() < rkv_records::WITH_STREAM_DETAILS
        {
            stream.remove_details();
        }
    }

    /// Writes records in order. Returns the leader's time when a continuation first found no key, if
    /// one did. An error has the index of the first failed record.
    pub(super) async fn write(
        &self,
        mut records: Vec<Record>,
    ) -> Result<Option<u64>, (usize, RecordError)> {
        records.iter_mut().for_each(|it| self.downgrade(it));
        let (starts, per_key) = write_commands(&records, self.max_request_bytes());
        let is_first_run = |run: usize| run == 0 || starts[run - 1] != starts[run];
        let results = self.execute_per_key(&per_key).await;
        let results = results.map_err(|(run, failure)| match failure {
            Failure::Refused(_) => (starts[run], failure.into()),
            _ if is_first_run(run) => (starts[run], failure.into()),
            // A part of the record has been written.
            _ => (starts[run], RecordError::Unknown),
        })?;
        let (mut missing_at_ms, mut is_missing) = (None, false);
        for (run, replies) in results.into_iter().enumerate() {
            let (at, record) = (starts[run], &records[starts[run]]);
            is_missing &= !is_first_run(run);
            if let [Reply::Integer(0), time, ..] = &replies[..]
                && record.continues
                && is_first_run(run)
            {
                missing_at_ms
                    .get_or_insert(time_ms(time).unwrap_or_else(|| self.node_core.wall_ms()));
                is_missing = true;
            }
            // The commands that set a stream's metadata fail without its key.
            let is_metadata =
                matches!(&record.content, Content::Stream(it) if it.entries.is_empty());
            let may_fail = is_missing && is_metadata;
            if let Some(text) = replies.iter().find_map(failed).filter(|_| !may_fail) {
                return Err((at, RecordError::Refused(text)));
            }
        }
        Ok(missing_at_ms)
    }
}

/// Returns the commands that write runs of records, and the index at which each run starts. Strings
/// of one slot without a TTL, which are adjacent in a backup, share an MSET. The run of a continuation
/// starts with EXISTS and TIME. A record whose commands exceed `max_bytes` takes several runs.
fn write_commands(records: &[Record], max_bytes: usize) -> (Vec<usize>, Vec<Commands>) {
    let (mut starts, mut runs) = (Vec::new(), Vec::<Commands>::new());
    // The slot of the last run, if that is an MSET.
    let mut open = None;
    for (at, record) in records.iter().enumerate() {
        let is_plain = record.ends_ms.is_none() && !record.continues;
        let value = match &record.content {
            Content::String(value) if is_plain && value.len() <= MAX_MSET_VALUE_BYTES => value,
            _ => {
                open = None;
                let (commands, mut run) = (writes(record), Commands::new());
                if record.continues {
                    let time = vec![Bytes::from_static(b"TIME")];
                    run = vec![command(["EXISTS"], &record.key), time];
                }
                let mut commands = commands.into_iter();
                while commands.len() > 0 || !run.is_empty() {
                    let count = fitting(commands.as_slice().iter().map(command_bytes), max_bytes);
                    run.extend(commands.by_ref().take(count));
                    starts.push(at);
                    runs.push(std::mem::take(&mut run));
                }
                continue;
            }
        };
        let slot = Some(Slot::of(&record.key));
        let is_open = std::mem::replace(&mut open, slot) == slot;
        let mset = runs.last_mut().and_then(|run| run.first_mut());
        let pair = [record.key.clone(), value.clone()];
        match mset.filter(|args| is_open && args.len() < 2 * MAX_MSET_KEYS) {
            Some(args) => args.extend(pair),
            None => {
                let name = Bytes::from_static(b"MSET");
                starts.push(at);
                runs.push(vec![[name].into_iter().chain(pair).collect()]);
            }
        }
    }
    (starts, runs)
}

/// Returns the commands that read one piece, with the collection's ID, its expiry time and the
/// current time.
fn page_of(key: &Bytes, reading: &KeyReader, parts: usize) -> Commands {
    let [id, ends] = ["RKV.ID", "PEXPIRETIME"].map(|name| command([name], key));
    let time = vec![Bytes::from_static(b"TIME")];
    vec![id, ends, reading.command(key, parts), time]
}

/// Converts a reply to TIME to Unix milliseconds.
fn time_ms(reply: &Reply) -> Option<u64> {
    let Reply::Array(parts) = reply else {
        return None;
    };
    let part = |at: usize| u64::try_from(integer::parse(&text(parts.get(at)?)?)?).ok();
    Some(part(0)? * 1_000 + part(1)? / 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_strings_of_one_slot_share_a_command() {
        let string = |(key, ends_ms): (&'static str, _)| {
            Record::new(key.into(), Content::String("v".into()), ends_ms)
        };
        let keys = ["{a}1", "{a}2", "b", "b", "b"].into_iter();
        let records = keys.zip([None, None, None, Some(5), None]).map(string);
        let (starts, runs) = write_commands(&Vec::from_iter(records), 1 << 20);
        let lines = runs.concat().into_iter().map(|args| args.join(&b' '));
        let lines = Vec::from_iter(lines.map(|line| String::from_utf8(line).unwrap()));
        let expected = [
            "MSET {a}1 v {a}2 v",
            "MSET b v",
            "SET b v PXAT 5",
            "MSET b v",
        ];
        assert_eq!(lines, expected);
        assert_eq!(starts, [0, 2, 3, 4]);
    }

    #[test]
    fn replies_per_key_take_memory_in_proportion_to_their_number() {
        let per_key: Vec<Commands> = vec![vec![Vec::new(); 2]; 1_000];
        let replies = (0..2_000).map(Reply::Integer).collect();
        let parts: Vec<Vec<Reply>> = replies_per_key(&per_key, replies).collect();
        assert_eq!(parts[999], [1_998, 1_999].map(Reply::Integer));
        assert!(parts.iter().map(Vec::capacity).sum::<usize>() <= 4_000);
    }
}
