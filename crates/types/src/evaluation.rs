//! Evaluates commands into the writes of one Raft log entry.
//!
//! An [`Evaluation`] runs one command, or all commands of a transaction or script, against a
//! read-only table. Reads pass through two layers, and writes stay in them until
//! [`Evaluation::finish`]:
//!
//! ```text
//!  command ──▶ cached metadata record ──▶ Changes ──▶ Table
//!              (the last key used)           │
//!                                            └──▶ Outcome
//! ```
//!
//! Time, randomness and collection IDs come from the [`Context`], so the result is deterministic.
//! An expired key is treated as missing, and a write command that encounters one deletes it.

pub(crate) mod clock_offset;
pub(crate) mod counts;
pub(crate) mod peek;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use bytes::Bytes;
use rkv_resp::{CommandError, Protocol, Reply, glob, integer};

use crate::command::Keys;
use crate::elements::displaced::Mirror;
use crate::encoding::entry_buffer::EntryBuffer;
use crate::encoding::head::{Body, Head};
use crate::error::{Result, Stop, WRONG_TYPE, reject};
use crate::evaluation::counts::{Counts, Lookups};
use crate::reclaim::access::{AccessTable, KeyHash};
use crate::reclaim::expiry_index::TtlChange;
use crate::store::budget::ELEMENT_BYTES;
use crate::store::key_layout::{is_of, slot_of};
use crate::values::rank::block_cache::BlockCache;
use crate::{Budget, Changes, Format, KeyPrefix, ReadError, Spec, Table, Write, command};

/// The inputs of an evaluation, other than the table.
#[derive(Debug, Clone, Copy, Default)]
pub struct Context {
    /// The store key prefix of the replica's data.
    pub place: KeyPrefix,
    /// The log entry's time in milliseconds, shared by all its commands.
    pub now_ms: u64,
    /// The difference between that time and Unix time.
    pub clock_offset: crate::ClockOffset,
    /// The seed for random selection. Should differ for each log entry.
    pub seed: u64,
    /// The [`Outcome::last_id`] of the previous evaluation, or 0 for the first.
    pub last_id: u64,
    /// Whether the table has all slots and no split is expected. Only then does RENAME leave
    /// elements in another slot than their key; see [`crate::has_displaced`].
    pub is_unsharded: bool,
    /// Size limits and thresholds.
    pub limits: Limits,
    /// The format in which records may be written.
    pub format: Format,
    /// Whether the commands are those of another server, which decides when keys and fields expire.
    pub is_importer: bool,
}

/// Size limits and representation thresholds. They only affect evaluation: data written under other
/// limits remains readable.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum bytes in a string that is stored in one piece.
    pub value_bytes: usize,
    /// Maximum bytes in the writes and replies of one request.
    pub request_bytes: usize,
    /// Maximum evaluation time of one request.
    pub request_time: Duration,
    /// The steps (see [`crate::Allowance`]) from which a request moves to a worker thread.
    pub inline_steps: u64,
    /// The time from which it does so, for reads that wait for a disk. Unlimited by default, which
    /// keeps simulations deterministic.
    pub inline_time: Duration,
    /// Maximum number of elements in a collection that is packed into its metadata record.
    pub packed_parts: usize,
    /// Maximum bytes in a packed collection.
    pub packed_bytes: usize,
    /// Maximum number of members per block in the rank index of a large sorted set.
    pub block_members: u64,
    /// Bytes per segment of a long string that is written in part.
    pub segment_bytes: usize,
    /// Maximum number of elements that a trim deletes itself. It leaves more to the sweeper.
    pub inline_deletes: u64,
    /// Bytes per store batch of a log entry that is larger than two such batches.
    pub chunk_bytes: usize,
    /// The number of stream entries that approximate trimming removes together.
    pub trim_batch: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            value_bytes: 512 << 20,
            request_bytes: 64 << 20,
            request_time: Duration::from_secs(5),
            inline_steps: 8_192,
            inline_time: Duration::MAX,
            packed_parts: 128,
            packed_bytes: 2 << 10,
            block_members: 512,
            segment_bytes: 1 << 10,
            inline_deletes: 1_024,
            chunk_bytes: 1 << 20,
            trim_batch: 100,
        }
    }
}

/// The result of an evaluation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The writes, which must be applied atomically.
    pub writes: Vec<Write>,
    /// The highest collection ID allocated. The caller must keep it with the applied state, across
    /// snapshots, splits and merges (taking the maximum), so that no ID is ever reused.
    pub last_id: u64,
    /// The latest expiry time that caused a key or field to be treated as expired. The log's time must
    /// reach it before a reply is sent, or a new leader with a slower clock could resurrect it.
    pub ended_ms: Option<u64>,
    /// Drop markers of collections whose elements still have to be deleted. See
    /// [`crate::sweep`].
    pub dropped: Vec<Bytes>,
    /// The arguments with which to retry a blocked command, if they differ from the original. XREAD
    /// uses this to replace `$` with a concrete ID.
    pub next_args: Option<Vec<Bytes>>,
    /// Changes in the number of keys, as `(slot, delta)`. A slot may appear more than once.
    pub moved: Vec<(u16, i64)>,
    /// The changes to the expiry index, in order.
    pub ttls: Vec<TtlChange>,
}

/// The evaluation of the commands of one log entry.
pub struct Evaluation<'t> {
    pub(crate) changes: Changes<'t>,
    pub(crate) context: Context,
    random: u64,
    /// Whether the current command may write.
    pub(crate) writes: bool,
    ended_ms: Cell<Option<u64>>,
    pub(crate) dropped: Vec<Bytes>,
    /// The displaced collections that write commands have opened.
    pub(crate) mirrors: Vec<Mirror>,
    pub(crate) next_args: Option<Vec<Bytes>>,
    /// See [`Evaluation::ready_in_ms`].
    pub(crate) ready_in_ms: Option<u64>,
    /// A precomputed store key for the metadata record that the next command probably needs.
    expected: Option<Bytes>,
    cached: Option<CachedHead>,
    /// Bytes of metadata records that were overwritten before they were flushed to `changes`.
    replaced: usize,
    /// Cached rank index blocks, which consecutive commands often share.
    pub(crate) blocks: RefCell<BlockCache>,
    /// Whether replies go to a client, and not to a script.
    pub(crate) is_for_client: bool,
    /// See [`Evaluation::encode_replies`].
    pub(crate) reply_protocol: Option<Protocol>,
    moved: Vec<(u16, i64)>,
    pub(crate) ttls: Vec<TtlChange>,
    keys: i64,
    /// A read error from a method that cannot return one. Reported when the command finishes.
    unreadable: Option<ReadError>,
    /// The table in which accesses are recorded, if any.
    pub(crate) accesses: Option<&'t AccessTable>,
    /// CLIENT NO-TOUCH: only TOUCH records accesses, and no hits or misses are counted.
    is_no_touch: bool,
    /// Whether the current command records an access to its keys.
    pub(crate) touches: bool,
    lookups: Lookups,
    pub(crate) counts: Counts,
    /// See [`Evaluation::was_bookkeeping`].
    pub(crate) is_bookkeeping: bool,
}

/// A write-back cache of the most recently used metadata record. Most commands access it several
/// times, and the next command often uses the same key.
struct CachedHead {
    store_key: Bytes,
    exists: bool,
    /// The record's expiry time, which locates its entry in the expiry index.
    expires_at_ms: Option<u64>,
    /// Likewise, the earliest expiry time of a field.
    field_expiry_ms: Option<u64>,
    contents: CachedValue,
    /// Whether the record is dirty, that is, not yet flushed to [`Changes`].
    is_dirty: bool,
}

/// The contents of a cached metadata record.
enum CachedValue {
    /// Not loaded. In a dirty record, this means that the key is deleted.
    Unknown,
    Bytes(Bytes),
    Head(Head),
}

impl CachedHead {
    /// Returns the number of bytes that flushing the record would write.
    fn bytes(&self) -> usize {
        let contents = match &self.contents {
            CachedValue::Unknown => 0,
            CachedValue::Bytes(bytes) => bytes.len(),
            CachedValue::Head(head) => head.bytes(),
        };
        self.store_key.len() + contents
    }
}

impl<'t> Evaluation<'t> {
    /// Starts an evaluation over `table`.
    pub fn new(table: &'t dyn Table, context: Context) -> Evaluation<'t> {
        Evaluation {
            changes: Changes::new(table),
            random: context.seed,
            context,
            writes: false,
            ended_ms: Cell::new(None),
            dropped: Vec::new(),
            mirrors: Vec::new(),
            next_args: None,
            ready_in_ms: None,
            expected: None,
            cached: None,
            replaced: 0,
            blocks: RefCell::default(),
            is_for_client: false,
            reply_protocol: None,
            moved: Vec::new(),
            ttls: Vec::new(),
            keys: 0,
            unreadable: None,
            accesses: None,
            is_no_touch: false,
            touches: false,
            lookups: Lookups::None,
            counts: Counts::default(),
            is_bookkeeping: false,
        }
    }

    /// Charges all further commands to `budget`. A command that exceeds it fails with a
    /// [`ReadError`], and [`Budget::exceeded`] tells the two apart.
    pub fn metered(mut self, budget: &'t Budget) -> Evaluation<'t> {
        self.changes.budget = Some(budget);
        self
    }

    /// Records the accesses of all further commands in `accesses`, or with `is_no_touch` only those
    /// of TOUCH.
    pub fn recording(mut self, accesses: Option<&'t AccessTable>, is_no_touch: bool) -> Self {
        (self.accesses, self.is_no_touch) = (accesses, is_no_touch);
        self
    }

    /// Charges work that neither reads nor writes. See [`Budget::spend_on`].
    #[inline]
    pub(crate) fn spend(&self, steps: u64, bytes: usize) -> Result<()> {
        let budget = self.changes.budget;
        Ok(budget.map_or(Ok(()), |it| it.spend_on(steps, bytes))?)
    }

    /// Charges memory that the command keeps until it ends, other than the data that it has read.
    pub(crate) fn hold(&self, bytes: usize) -> Result<()> {
        Ok(self.changes.budget.map_or(Ok(()), |it| it.hold(bytes))?)
    }

    /// Charges the memory of a visited element of `bytes` that the command is about to copy.
    #[inline]
    pub(crate) fn hold_element(&self, bytes: usize) -> Result<()> {
        let budget = self.changes.budget;
        Ok(budget.map_or(Ok(()), |it| it.reserve(bytes + ELEMENT_BYTES))?)
    }

    /// Copies a visited element to `buffer`, and charges its memory.
    #[inline]
    pub(crate) fn collect(
        &self,
        buffer: &mut EntryBuffer,
        name: &[u8],
        value: &[u8],
    ) -> Result<()> {
        self.hold_element(name.len() + value.len())?;
        buffer.push(name, value);
        Ok(())
    }

    /// Charges the memory that `read` collects only while it runs. The caller must drop the result
    /// before it reads another one.
    pub(crate) fn briefly<T>(&self, read: impl FnOnce() -> T) -> T {
        match self.changes.budget {
            Some(budget) => budget.briefly(read),
            None => read(),
        }
    }

    /// Charges a buffer of `bytes` before `make` allocates it, and for as long as it is in use.
    pub(crate) fn allocate(
        &self,
        bytes: usize,
        make: impl FnOnce() -> Result<Bytes>,
    ) -> Result<Bytes> {
        match self.changes.budget {
            Some(budget) => budget.allocate(bytes, make),
            None => make(),
        }
    }

    /// Returns whether `name` matches a glob pattern, and charges the work, which can be the product
    /// of their lengths. Returns `false` once the budget is exceeded.
    pub(crate) fn matches(&self, pattern: &[u8], name: &[u8]) -> bool {
        let mut proceed = |compared: usize| self.spend(compared as u64 / 64, 0).is_ok();
        proceed(0) && glob::matches_while(pattern, name, &mut proceed)
    }

    /// Passes in the store key ([`KeyPrefix::head`]) that the next command probably needs, to avoid
    /// computing it again.
    pub fn expect(&mut self, store_key: Bytes) {
        self.expected = Some(store_key);
    }

    /// Reserves capacity for about `writes` writes.
    pub fn expect_writes(&mut self, writes: usize) {
        self.changes.reserve(writes);
    }

    /// Installs a block cache, which must be consistent with the table.
    pub fn knows_blocks(&mut self, blocks: BlockCache) {
        *self.blocks.get_mut() = blocks;
    }

    /// Takes the block cache, which is consistent with the table once this evaluation's writes are
    /// applied.
    pub fn take_blocks(&mut self) -> BlockCache {
        self.blocks.take()
    }

    /// Sets whether later replies go unchanged to a client, rather than being inspected by a
    /// script.
    pub fn answers_client(&mut self, answers_client: bool) {
        (self.is_for_client, self.reply_protocol) = (answers_client, None);
    }

    /// Like [`Evaluation::answers_client`], given the client's protocol, or `None` for a script.
    /// Replies for a client may then be or contain a [`Reply::Written`].
    pub fn encode_replies(&mut self, protocol: Option<Protocol>) {
        (self.is_for_client, self.reply_protocol) = (protocol.is_some(), protocol);
    }

    /// Executes a command and returns its reply, which may be an error reply. `args` start with the
    /// command name.
    ///
    /// After [`ReadError`] the caller must drop the evaluation, because it may hold a partial
    /// update.
    pub fn run(&mut self, args: &[Bytes]) -> Result<Reply, ReadError> {
        match command::find(args) {
            Ok(spec) => self.run_found(spec, args),
            Err(error) => Ok(error.into()),
        }
    }

    /// Like [`Evaluation::run`], for a command that has already been looked up and checked for
    /// arity.
    pub fn run_found(&mut self, spec: &Spec, args: &[Bytes]) -> Result<Reply, ReadError> {
        self.next_args = None;
        self.touches = spec.touches && (!self.is_no_touch || spec.name == "touch");
        self.is_bookkeeping = false;
        if spec.looks_up && !self.is_no_touch {
            self.lookups = Lookups::Next;
        }
        let reply = self.execute(spec, args);
        self.lookups = Lookups::None;
        if let Some(accesses) = self.accesses.filter(|_| self.touches) {
            match spec.keys {
                // The common case, which needs no allocation.
                Keys::First(1) => self.touch(accesses, &args[1]),
                _ => (spec.named_keys_of(args).iter()).for_each(|key| self.touch(accesses, key)),
            }
        }
        match (self.unreadable.take(), reply) {
            (Some(error), _) | (None, Err(Stop::Unreadable(error))) => Err(error),
            (None, Ok(reply)) => Ok(reply),
            (None, Err(Stop::Rejected(text))) => Ok(Reply::Error(text)),
        }
    }

    /// Records an access, unless the key is known to be missing. A record of a missing key is
    /// harmless, because creating the key replaces it.
    #[inline]
    fn touch(&mut self, accesses: &AccessTable, key: &[u8]) {
        let hash = match self.cached.as_ref().filter(|_| self.is_cached(key)) {
            Some(cached) if !cached.exists => return,
            Some(cached) => KeyHash::of_head(&cached.store_key),
            None => KeyHash::of(key),
        };
        accesses.touch(hash, self.context.now_ms, || self.random());
    }

    fn execute(&mut self, spec: &Spec, args: &[Bytes]) -> Result<Reply> {
        self.writes = spec.writes;
        if spec.keys == Keys::First(0) {
            // The command may scan all keys, so flush the cached record.
            self.flush_cached();
        }
        let Some(budget) = self.changes.budget else {
            return (spec.run)(self, args);
        };
        budget.begin_command(args)?;
        let reply = (spec.run)(self, args);
        match budget.exceeded() {
            Some(exceeded) => Err(exceeded.into()),
            None => reply,
        }
    }

    /// Returns the bytes written so far, including overwritten data. Increases with every write.
    pub fn bytes(&self) -> usize {
        let new = self.cached.as_ref().filter(|cached| cached.is_dirty);
        self.changes.bytes() + self.replaced + new.map_or(0, CachedHead::bytes)
    }

    /// Returns the keys that a command may have changed, given that it has just written something.
    /// Leaves out keys that the evaluation has only read.
    pub fn changed_keys<'a>(&self, spec: &Spec, args: &'a [Bytes]) -> Vec<&'a Bytes> {
        let mut keys = spec.named_keys_of(args);
        // Among multi-key commands, only XREADGROUP changes a key without writing its metadata.
        if keys.len() > 1 && spec.keys != Keys::Streams {
            let is_pending = self.cached.as_ref().is_some_and(|cached| cached.is_dirty);
            let is_written = |key: &[u8]| {
                self.changes
                    .written(&self.context.place.head(key))
                    .is_some()
            };
            keys.retain(|key| is_pending && self.is_cached(key) || is_written(key));
        }
        keys
    }

    /// Returns whether the last command changed only the idle times and delivery counts of a
    /// consumer group, which INFO does not count as a change.
    pub fn was_bookkeeping(&self) -> bool {
        self.is_bookkeeping
    }

    /// Takes the statistics since the last call.
    #[inline]
    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    /// Returns the net change in the number of keys so far.
    pub fn keys(&self) -> i64 {
        self.keys
    }

    /// Returns the highest collection ID so far. See [`Outcome::last_id`].
    pub fn last_id(&self) -> u64 {
        self.context.last_id
    }

    /// Takes the retry arguments of the last command. See [`Outcome::next_args`].
    pub fn take_next_args(&mut self) -> Option<Vec<Bytes>> {
        self.next_args.take()
    }

    /// Returns the state that the next command would see.
    pub fn table(&mut self) -> &dyn Table {
        self.flush_cached();
        &self.changes
    }

    /// Merges in the outcome of a nested evaluation over [`Evaluation::table`].
    pub fn take_over(&mut self, outcome: Outcome) {
        self.flush_cached();
        self.blocks.get_mut().follow(&outcome.writes);
        for (key, value) in outcome.writes {
            match value {
                Some(value) => self.changes.put(key, value),
                None => self.changes.delete(key),
            }
        }
        self.cached = None;
        self.context.last_id = outcome.last_id;
        self.ended_ms.set(self.ended_ms.get().max(outcome.ended_ms));
        self.dropped.extend(outcome.dropped);
        self.keys += outcome.moved.iter().map(|(_, more)| more).sum::<i64>();
        self.moved.extend(outcome.moved);
        self.ttls.extend(outcome.ttls);
    }

    /// Ends the evaluation and returns its outcome.
    pub fn finish(mut self) -> Outcome {
        self.flush_cached();
        let mut writes = self.changes.into_writes();
        self.mirrors.iter().for_each(|it| it.extend(&mut writes));
        Outcome {
            writes,
            last_id: self.context.last_id,
            ended_ms: self.ended_ms.get(),
            dropped: self.dropped,
            next_args: self.next_args,
            moved: self.moved,
            ttls: self.ttls,
        }
    }

    /// Returns a key's metadata record, or `None` if the key is missing or has expired. A write
    /// command also deletes the expired key.
    #[inline]
    pub(crate) fn head(&mut self, key: &[u8]) -> Result<Option<Head>> {
        match self.lookups {
            Lookups::None => return self.live_head(key),
            Lookups::OfOtherKeys if self.is_cached(key) => return self.live_head(key),
            Lookups::Next | Lookups::OfOtherKeys => self.lookups = Lookups::OfOtherKeys,
        }
        let head = self.live_head(key);
        self.counts.hits += u64::from(matches!(head, Ok(Some(_))));
        self.counts.misses += u64::from(matches!(head, Ok(None)));
        head
    }

    fn live_head(&mut self, key: &[u8]) -> Result<Option<Head>> {
        match self.cached.as_ref().filter(|_| self.is_cached(key)) {
            // The handler's work on a value does not depend on where it comes from.
            Some(cached) => self.spend(1, cached.bytes())?,
            None => self.load_uncached(key)?,
        }
        let Some(cached) = self.cached.as_mut().filter(|it| it.exists) else {
            return Ok(None);
        };
        let head = match &cached.contents {
            CachedValue::Head(head) => Some(head.clone()),
            CachedValue::Bytes(bytes) if !self.writes || cached.is_dirty => {
                Some(Head::decode(bytes.clone())?)
            }
            // A write will probably replace the record, so take it instead of cloning it.
            CachedValue::Bytes(_) => {
                match std::mem::replace(&mut cached.contents, CachedValue::Unknown) {
                    CachedValue::Bytes(bytes) => Some(Head::decode(bytes)?),
                    _ => None,
                }
            }
            CachedValue::Unknown => {
                let contents = self.changes.get(&cached.store_key)?;
                contents.map(Head::decode).transpose()?
            }
        };
        let Some(head) = head else {
            return Ok(None);
        };
        // A large collection's record often stays unchanged, and the next command needs it again.
        if matches!(
            (&cached.contents, &head.body),
            (CachedValue::Unknown, Body::Split(_))
        ) {
            cached.contents = CachedValue::Head(head.clone());
        }
        self.unless_expired(key, head)
    }

    fn unless_expired(&mut self, key: &[u8], mut head: Head) -> Result<Option<Head>> {
        if !self.has_expired(&head) {
            if let Body::Split(split) = &mut head.body
                && split.is_extended()
            {
                self.open_extended(key, split, self.writes)?;
            }
            return Ok(Some(head));
        } else if self.writes {
            self.remove_expired(key, &head);
        }
        Ok(None)
    }

    /// Deletes a key that has expired, or whose fields all have.
    pub(crate) fn remove_expired(&mut self, key: &[u8], head: &Head) {
        if head.ends_ms() != head.expires_at_ms {
            self.counts.expired_fields += head.field_expiry.map_or(0, |it| it.count);
        }
        self.remove(key, head);
    }

    /// Returns a key's metadata record, even if the key has expired.
    pub(crate) fn stored_head(&mut self, key: &[u8]) -> Result<Option<Head>, ReadError> {
        let store_key = self.context.place.head(key);
        self.table().get(&store_key)?.map(Head::decode).transpose()
    }

    /// Deletes a key if it has expired. Returns whether it had, and the size of its record and of
    /// a detached value.
    pub(crate) fn expire(&mut self, key: &[u8]) -> Result<(bool, usize)> {
        self.writes = true;
        self.load(key)?;
        let (keys, mut bytes) = (self.keys, self.cached.as_ref().map_or(0, CachedHead::bytes));
        if let Some(CachedValue::Bytes(record)) = self.cached.as_ref().map(|it| &it.contents)
            && Head::is_split(record)
            && let Body::Split(split) = Head::decode(record.clone())?.body
        {
            bytes += split.detached_bytes();
        }
        self.head(key)?;
        Ok((self.keys < keys, bytes))
    }

    /// Returns the number of separately stored elements of a key, or `None` if it has no metadata
    /// record.
    pub(crate) fn size(&mut self, key: &[u8]) -> Result<Option<u64>, ReadError> {
        Ok(self.stored_head(key)?.map(|head| match head.body {
            Body::Inline(_) => 0,
            Body::Split(split) => split.count,
        }))
    }

    fn is_cached(&self, key: &[u8]) -> bool {
        let cached = self.cached.as_ref();
        cached.is_some_and(|cached| is_of(&cached.store_key, key))
    }

    /// Returns the store key of a key's metadata record.
    fn head_key(&mut self, key: &[u8]) -> Bytes {
        let expected = self.expected.take_if(|store_key| is_of(store_key, key));
        expected.unwrap_or_else(|| self.context.place.head(key))
    }

    /// Loads a key's metadata record into the cache.
    fn load(&mut self, key: &[u8]) -> Result<(), ReadError> {
        match self.is_cached(key) {
            true => Ok(()),
            false => self.load_uncached(key),
        }
    }

    fn load_uncached(&mut self, key: &[u8]) -> Result<(), ReadError> {
        self.flush_cached();
        let store_key = self.head_key(key);
        let contents = self.changes.get(&store_key)?;
        self.cache(store_key, contents);
        Ok(())
    }

    /// Puts a record that has just been read into the empty cache.
    #[inline]
    fn cache(&mut self, store_key: Bytes, contents: Option<Bytes>) {
        self.cached = Some(CachedHead {
            store_key,
            exists: contents.is_some(),
            expires_at_ms: contents.as_deref().and_then(Head::expiry_of),
            field_expiry_ms: contents.as_deref().and_then(Head::field_expiry_of),
            contents: contents.map_or(CachedValue::Unknown, CachedValue::Bytes),
            is_dirty: false,
        });
    }

    /// Empties the cache, writing the record to `changes` if it is dirty.
    fn flush_cached(&mut self) {
        if let Some(CachedHead {
            store_key,
            contents,
            is_dirty: true,
            ..
        }) = self.cached.take()
        {
            match contents {
                CachedValue::Head(head) => {
                    let bytes = self.changes.make(head.bytes(), |it| head.encode_into(it));
                    self.changes.put(store_key, bytes);
                }
                CachedValue::Bytes(bytes) => self.changes.put(store_key, bytes),
                CachedValue::Unknown => self.changes.delete(store_key),
            }
        }
    }

    /// Returns whether a key is known to need no removal before it is overwritten, without copying
    /// its value.
    fn is_plain(&mut self, key: &[u8]) -> Result<bool, ReadError> {
        if let Some(cached) = self.cached.as_ref().filter(|_| self.is_cached(key)) {
            return Ok(match &cached.contents {
                CachedValue::Head(head) => {
                    head.expires_at_ms.is_none() && matches!(head.body, Body::Inline(_))
                }
                CachedValue::Bytes(bytes) => Head::is_plain(bytes),
                CachedValue::Unknown => !cached.exists,
            });
        }
        let now_ms = self.context.expiry_clock_ms();
        let is_live_string =
            |record: &[u8]| Head::plain_string(record).is_some_and(|(_, ms)| ms > Some(now_ms));
        self.seen(key, |record| {
            record.is_none_or(|it| Head::is_plain(it) || is_live_string(it))
        })
    }

    /// Calls `see` on a key's encoded metadata record without copying it, and returns the result.
    fn seen<T>(&mut self, key: &[u8], see: impl Fn(Option<&[u8]>) -> T) -> Result<T, ReadError> {
        self.flush_cached();
        let store_key = self.head_key(key);
        let (mut exists, mut seen, mut expires_at_ms) = (false, None, None);
        let mut field_expiry_ms = None;
        self.changes.see(&store_key, &mut |contents| {
            (exists, seen) = (contents.is_some(), Some(see(contents)));
            expires_at_ms = contents.and_then(Head::expiry_of);
            field_expiry_ms = contents.and_then(Head::field_expiry_of);
        })?;
        self.cached = Some(CachedHead {
            store_key,
            exists,
            expires_at_ms,
            field_expiry_ms,
            contents: CachedValue::Unknown,
            is_dirty: false,
        });
        Ok(seen.unwrap_or_else(|| see(None)))
    }

    /// Writes or deletes a key's metadata record.
    fn write(&mut self, key: &[u8], head: Option<Head>) {
        self.write_cached(key, head.map_or(CachedValue::Unknown, CachedValue::Head));
    }

    /// Writes the cached record and updates the key counts and the expiry index. `Unknown`
    /// deletes the key.
    fn write_cached(&mut self, key: &[u8], contents: CachedValue) {
        debug_assert!(self.writes, "a read-only command attempted to write");
        if let Err(error) = self.load(key) {
            self.unreadable = Some(error);
        }
        let Some(cached) = &mut self.cached else {
            return;
        };
        if cached.is_dirty {
            self.replaced += cached.bytes();
        }
        let exists = !matches!(contents, CachedValue::Unknown);
        let more = i64::from(exists) - i64::from(cached.exists);
        if more != 0 {
            self.keys += more;
            self.moved.push((slot_of(&cached.store_key).0, more));
            match (self.accesses, KeyHash::of_head(&cached.store_key)) {
                (Some(table), key) if exists => {
                    table.create(key, self.context.now_ms, self.touches)
                }
                (Some(table), key) => table.remove(key),
                (None, _) => {}
            }
        }
        let expires_at_ms = match &contents {
            CachedValue::Unknown => None,
            CachedValue::Bytes(bytes) => Head::expiry_of(bytes),
            CachedValue::Head(head) => head.expires_at_ms,
        };
        let before = std::mem::replace(&mut cached.expires_at_ms, expires_at_ms);
        let field_ms = match &contents {
            CachedValue::Unknown => None,
            CachedValue::Bytes(bytes) => Head::field_expiry_of(bytes),
            CachedValue::Head(head) => head.field_expiry.map(|it| it.first_ms()),
        };
        let field_before = std::mem::replace(&mut cached.field_expiry_ms, field_ms);
        (cached.exists, cached.is_dirty, cached.contents) = (exists, true, contents);
        let slot = slot_of(&cached.store_key).0;
        if before != expires_at_ms {
            self.reindex(slot, key, before, expires_at_ms);
        }
        if field_before != field_ms {
            self.reindex_fields(slot, key, field_before, field_ms);
        }
    }

    /// Returns whether a key, or its last field, has expired. See [`Evaluation::has_passed`].
    pub(crate) fn has_expired(&self, head: &Head) -> bool {
        head.ends_ms().is_some_and(|ms| self.has_passed(ms))
    }

    /// Returns whether an expiry time has come. If so, records it for [`Outcome::ended_ms`].
    pub(crate) fn has_passed(&self, expires_at_ms: u64) -> bool {
        let has_passed = expires_at_ms <= self.context.expiry_clock_ms();
        if has_passed {
            self.ended_ms
                .set(self.ended_ms.get().max(Some(expires_at_ms)));
        }
        has_passed
    }

    /// Writes a key's metadata record. To replace a collection, the caller must remove it first.
    pub(crate) fn put_head(&mut self, key: &[u8], head: Head) {
        self.write(key, Some(head));
    }

    /// Deletes only the metadata record, for a key that has no elements left to delete.
    pub(crate) fn delete_head(&mut self, key: &[u8]) {
        self.write(key, None);
    }

    /// Deletes a collection whose last element has been deleted.
    pub(crate) fn remove_empty(&mut self, key: &[u8], head: &Head) {
        match &head.body {
            Body::Split(split) if split.is_extended() => self.remove(key, head),
            _ => self.delete_head(key),
        }
    }

    /// Deletes a key, given its metadata record. A split collection leaves a drop marker for the
    /// sweeper.
    pub(crate) fn remove(&mut self, key: &[u8], head: &Head) {
        self.delete_head(key);
        if let Body::Split(split) = &head.body {
            self.drop_collection(key, split);
        }
    }

    /// Removes a key of any type. Returns whether it existed.
    pub(crate) fn delete_key(&mut self, key: &[u8]) -> Result<bool> {
        let head = self.head(key)?;
        Ok(head.inspect(|head| self.remove(key, head)).is_some())
    }

    /// Fails the current command when it finishes, from a method that cannot return an error.
    pub(crate) fn fail_later(&mut self, error: ReadError) {
        self.unreadable = Some(error);
    }

    /// Returns the error of [`Evaluation::fail_later`], for work outside a command.
    pub(crate) fn take_failure(&mut self) -> Result<(), ReadError> {
        self.unreadable.take().map_or(Ok(()), Err)
    }

    /// Replaces the key, whatever its type.
    pub(crate) fn replace(&mut self, key: &[u8], head: Head) -> Result<()> {
        if !self.is_plain(key)?
            && let Some(before) = self.head(key)?
            && matches!(before.body, Body::Split(_))
        {
            self.remove(key, &before);
        }
        self.put_head(key, head);
        Ok(())
    }

    /// Returns a string's value and expiry time. Fails if the key has another type.
    pub(crate) fn string(&mut self, key: &[u8]) -> Result<Option<(Bytes, Option<u64>)>> {
        let Some(head) = self.head(key)? else {
            return Ok(None);
        };
        let expires_at_ms = head.expires_at_ms;
        match self.value_of(key, head)? {
            Some(value) => Ok(Some((value, expires_at_ms))),
            None => reject(WRONG_TYPE),
        }
    }

    /// Drops the segments of the string that the caller has just read, if it has any.
    fn drop_segments(&mut self, key: &[u8]) {
        debug_assert!(self.is_cached(key), "the string has just been read");
        let contents = self.cached.as_ref().map(|cached| &cached.contents);
        if let Some(CachedValue::Head(head)) = contents
            && let Body::Split(split) = &head.body
        {
            self.drop_collection(key, &split.clone());
        }
    }

    /// Overwrites the string that the caller has just read, and sets its expiry time.
    pub(crate) fn put_string(&mut self, key: &[u8], value: Bytes, expires_at_ms: Option<u64>) {
        self.drop_segments(key);
        let head = Head {
            expires_at_ms,
            ..Head::string(value)
        };
        self.put_head(key, head);
    }

    /// Returns an integer string's value and expiry time, avoiding a copy where possible.
    pub(crate) fn number(&mut self, key: &[u8]) -> Result<Option<(i64, Option<u64>)>> {
        if !self.is_cached(key)
            && let Some((number, expires_at_ms)) =
                self.seen(key, |contents| Head::number(contents?))?
            && expires_at_ms.is_none_or(|expires_at| expires_at > self.context.expiry_clock_ms())
        {
            return Ok(Some((number, expires_at_ms)));
        }
        let Some((value, expires_at_ms)) = self.string(key)? else {
            return Ok(None);
        };
        let number = integer::parse(&value).ok_or(CommandError::NotInteger)?;
        Ok(Some((number, expires_at_ms)))
    }

    /// Like [`Evaluation::put_string`], for an integer.
    pub(crate) fn put_number(&mut self, key: &[u8], number: i64, expires_at_ms: Option<u64>) {
        self.drop_segments(key);
        let head = Head::encode_number(number, expires_at_ms, &mut self.changes);
        self.write_cached(key, CachedValue::Bytes(head));
    }

    /// Allocates a collection ID. IDs track the clock, so a new one exceeds all IDs that the
    /// keyspace used before a restore.
    pub(crate) fn new_id(&mut self) -> u64 {
        self.context.last_id = (self.context.last_id + 1).max(self.context.now_ms);
        self.context.last_id
    }

    /// Returns the next pseudorandom number (SplitMix64).
    pub(crate) fn random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a random number below `end`, or 0 if `end` is 0.
    pub(crate) fn random_below(&mut self, end: usize) -> usize {
        let scaled = u128::from(self.random()) * end as u128;
        (scaled >> 64) as usize
    }
}
