//! One entry of the log in the making: a command, or those of a MULTI or script, over the state that they find.

use std::cell::RefCell;

use bytes::{BufMut, Bytes};
use rkv_resp::{CommandError, Reply, integer};
use rkv_ring::Slot;

use crate::command::Keys;
use crate::head::{Body, Head};
use crate::known_blocks::KnownBlocks;
use crate::place::{Tag, is_of, slot_of};
use crate::refusal::{Result, Stop, WRONG_TYPE, refuse};
use crate::{Changes, Place, Spec, Table, Unreadable, Write, command};

/// What an evaluation is told beside the table.
#[derive(Debug, Clone, Copy, Default)]
pub struct Context {
    /// Where the entries lie.
    pub place: Place,
    /// The time of the log's entry in unix milliseconds, one for all its commands.
    pub now_ms: u64,
    /// For random picks: another for each entry.
    pub seed: u64,
    /// The [`Outcome::last_id`] of the last evaluation; 0 at first.
    pub last_id: u64,
    /// Sizes.
    pub limits: Limits,
}

/// From which size on what is treated how. Only the evaluation goes by them: what was written under others is read as well.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Bytes of a string.
    pub value_bytes: usize,
    /// Parts of a collection that lies in its head.
    pub packed_parts: usize,
    /// Bytes of such a collection.
    pub packed_bytes: usize,
    /// Members of a large sorted set that are counted together.
    pub block_members: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            value_bytes: 512 << 20,
            packed_parts: 128,
            packed_bytes: 2 << 10,
            block_members: 512,
        }
    }
}

/// What came out of an evaluation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// To be made together or not at all.
    pub writes: Vec<Write>,
    /// Kept with the applied state, through snapshots, splits and merges (the larger): no collection's parts may lie
    /// under the id of one before it.
    pub last_id: u64,
    /// The latest deadline that had passed and made a key count as gone. The log's time must have reached it before a
    /// reply leaves, or another leader's clock could bring the key back.
    pub ended_ms: Option<u64>,
    /// Collections whose parts are to be deleted: see [`crate::sweep`].
    pub dropped: Vec<Bytes>,
    /// What a command that waits is to be asked the next time, if not the same: XREAD of what comes from now on.
    pub next_args: Option<Vec<Bytes>>,
    /// By how many keys slots have more, in parts.
    pub moved: Vec<(u16, i64)>,
}

/// One entry of the log in the making.
pub struct Evaluation<'t> {
    pub(crate) changes: Changes<'t>,
    pub(crate) context: Context,
    random: u64,
    /// Whether the command that runs may write.
    writes: bool,
    ended_ms: Option<u64>,
    dropped: Vec<Bytes>,
    pub(crate) next_args: Option<Vec<Bytes>>,
    /// Where the own entry of a key lies that the next command is about, perhaps.
    expected: Option<Bytes>,
    looked: Option<Looked>,
    /// Bytes of keys' own entries that were written anew before they came among the changes.
    replaced: usize,
    /// Commands in a row often need the same.
    pub(crate) blocks: RefCell<KnownBlocks>,
    /// Replies go to a client, and may be [`Reply::Written`] where both protocols agree.
    pub(crate) may_write_replies: bool,
    moved: Vec<(u16, i64)>,
    keys: i64,
    /// Met where there was nobody to tell.
    unreadable: Option<Unreadable>,
}

/// The key's own entry that was looked at last: most commands need it some times, and the next one often as well.
struct Looked {
    place: Bytes,
    is_there: bool,
    held: Held,
    /// [`Changes`] lack it still.
    is_new: bool,
}

/// What a key's own entry holds.
enum Held {
    /// It is not at hand.
    Unknown,
    Bytes(Bytes),
    Head(Head),
}

impl Looked {
    /// What it takes to write it.
    fn bytes(&self) -> usize {
        let held = match &self.held {
            Held::Unknown => 0,
            Held::Bytes(bytes) => bytes.len(),
            Held::Head(head) => head.bytes(),
        };
        self.place.len() + held
    }
}

impl<'t> Evaluation<'t> {
    /// An entry over the state that `table` shows.
    pub fn new(table: &'t dyn Table, context: Context) -> Evaluation<'t> {
        Evaluation {
            changes: Changes::new(table),
            random: context.seed,
            context,
            writes: false,
            ended_ms: None,
            dropped: Vec::new(),
            next_args: None,
            expected: None,
            looked: None,
            replaced: 0,
            blocks: RefCell::default(),
            may_write_replies: false,
            moved: Vec::new(),
            keys: 0,
            unreadable: None,
        }
    }

    /// The next command may be about the key whose own entry lies there: see [`Place::head`].
    pub fn expect(&mut self, place: Bytes) {
        self.expected = Some(place);
    }

    /// About so many writes are to come.
    pub fn expect_writes(&mut self, writes: usize) {
        self.changes.reserve(writes);
    }

    /// These blocks are as the table has them.
    pub fn knows_blocks(&mut self, blocks: KnownBlocks) {
        *self.blocks.get_mut() = blocks;
    }

    /// Those that it knows, as the table has them once all is written that comes out.
    pub fn take_blocks(&mut self) -> KnownBlocks {
        self.blocks.take()
    }

    /// Whether the next replies go to a client as they are: no script looks at them.
    pub fn answers_client(&mut self, answers_client: bool) {
        self.may_write_replies = answers_client;
    }

    /// Carries out a command, its name first, and returns its reply, which may be an error. After [`Unreadable`] the
    /// evaluation is to be dropped: what it has written may be half of something.
    pub fn run(&mut self, args: &[Bytes]) -> Result<Reply, Unreadable> {
        match command::find(args) {
            Ok(spec) => self.run_found(spec, args),
            Err(error) => Ok(error.into()),
        }
    }

    /// The same where the command's row is known, and its arity right.
    pub fn run_found(&mut self, spec: &Spec, args: &[Bytes]) -> Result<Reply, Unreadable> {
        self.next_args = None;
        let reply = self.carry_out(spec, args);
        match (self.unreadable.take(), reply) {
            (Some(error), _) | (None, Err(Stop::Unreadable(error))) => Err(error),
            (None, Ok(reply)) => Ok(reply),
            (None, Err(Stop::Refused(text))) => Ok(Reply::Error(text)),
        }
    }

    fn carry_out(&mut self, spec: &Spec, args: &[Bytes]) -> Result<Reply> {
        self.writes = spec.writes;
        if spec.keys == Keys::First(0) {
            // It may be about all keys.
            self.settle();
        }
        (spec.run)(self, args)
    }

    /// Bytes that were written so far, also of what was replaced since: they rise with each write.
    pub fn bytes(&self) -> usize {
        let new = self.looked.as_ref().filter(|looked| looked.is_new);
        self.changes.bytes() + self.replaced + new.map_or(0, Looked::bytes)
    }

    /// Returns the keys that a command may have changed, given that it has just written something.
    /// Leaves out keys that the evaluation has only read.
    pub fn changed_keys<'a>(&self, spec: &Spec, args: &'a [Bytes]) -> Vec<&'a Bytes> {
        let mut keys = spec.named_keys_of(args);
        // Of the commands with several keys, only XREADGROUP changes one without writing its head.
        if keys.len() > 1 && spec.keys != Keys::Streams {
            let is_pending = self.looked.as_ref().is_some_and(|looked| looked.is_new);
            let is_written = |key: &[u8]| {
                self.changes
                    .written(&self.context.place.head(key))
                    .is_some()
            };
            keys.retain(|key| is_pending && self.has_looked(key) || is_written(key));
        }
        keys
    }

    /// By how many keys there are more so far.
    pub fn keys(&self) -> i64 {
        self.keys
    }

    /// The highest id of a collection so far: see [`Outcome::last_id`].
    pub fn last_id(&self) -> u64 {
        self.context.last_id
    }

    /// See [`Outcome::next_args`], of the last command.
    pub fn take_next_args(&mut self) -> Option<Vec<Bytes>> {
        self.next_args.take()
    }

    /// What the next command finds.
    pub fn table(&mut self) -> &dyn Table {
        self.settle();
        &self.changes
    }

    /// Takes over what came of an evaluation over [`Evaluation::table`].
    pub fn take_over(&mut self, outcome: Outcome) {
        self.settle();
        self.blocks.get_mut().follow(&outcome.writes);
        for (key, value) in outcome.writes {
            match value {
                Some(value) => self.changes.put(key, value),
                None => self.changes.delete(key),
            }
        }
        self.looked = None;
        self.context.last_id = outcome.last_id;
        self.ended_ms = self.ended_ms.max(outcome.ended_ms);
        self.dropped.extend(outcome.dropped);
        self.keys += outcome.moved.iter().map(|(_, more)| more).sum::<i64>();
        self.moved.extend(outcome.moved);
    }

    /// What came out.
    pub fn finish(mut self) -> Outcome {
        self.settle();
        Outcome {
            writes: self.changes.into_writes(),
            last_id: self.context.last_id,
            ended_ms: self.ended_ms,
            dropped: self.dropped,
            next_args: self.next_args,
            moved: self.moved,
        }
    }

    /// The head of a key that is there. One whose time has come is not; a command that may write takes it away.
    pub(crate) fn head(&mut self, key: &[u8]) -> Result<Option<Head>> {
        self.look(key)?;
        let Some(looked) = self.looked.as_mut().filter(|it| it.is_there) else {
            return Ok(None);
        };
        let head = match &looked.held {
            Held::Head(head) => Some(head.clone()),
            Held::Bytes(bytes) if !self.writes || looked.is_new => {
                Some(Head::decode(bytes.clone())?)
            }
            // It is about to be another.
            Held::Bytes(_) => match std::mem::replace(&mut looked.held, Held::Unknown) {
                Held::Bytes(bytes) => Some(Head::decode(bytes)?),
                _ => None,
            },
            Held::Unknown => {
                let held = self.changes.get(&looked.place)?;
                held.map(Head::decode).transpose()?
            }
        };
        let Some(head) = head else {
            return Ok(None);
        };
        // A large collection's head often stays as it is, and the next command needs it again.
        if matches!((&looked.held, &head.body), (Held::Unknown, Body::Split(_))) {
            looked.held = Held::Head(head.clone());
        }
        self.unless_ended(key, head)
    }

    fn unless_ended(&mut self, key: &[u8], head: Head) -> Result<Option<Head>> {
        if !self.has_ended(&head) {
            return Ok(Some(head));
        } else if self.writes {
            self.remove(key, &head);
        }
        Ok(None)
    }

    /// A key's head, whether its time has come or not.
    fn stored_head(&mut self, key: &[u8]) -> Result<Option<Head>, Unreadable> {
        let place = self.context.place.head(key);
        self.table().get(&place)?.map(Head::decode).transpose()
    }

    /// Deletes a key if its time has come, ahead of a command that writes; says whether it had.
    pub(crate) fn remove_if_ended(&mut self, key: &[u8]) -> Result<bool, Unreadable> {
        let ended = self.stored_head(key)?.filter(|head| self.has_ended(head));
        if let Some(head) = &ended {
            self.writes = true;
            self.remove(key, head);
        }
        Ok(ended.is_some())
    }

    /// How many entries a key has beside its head; none: it has no head.
    pub(crate) fn size(&mut self, key: &[u8]) -> Result<Option<u64>, Unreadable> {
        Ok(self.stored_head(key)?.map(|head| match head.body {
            Body::Whole(_) => 0,
            Body::Split(split) => split.count,
        }))
    }

    fn has_looked(&self, key: &[u8]) -> bool {
        let looked = self.looked.as_ref();
        looked.is_some_and(|looked| is_of(&looked.place, key))
    }

    /// Where a key's own entry lies.
    fn place_of(&mut self, key: &[u8]) -> Bytes {
        let expected = self.expected.take_if(|place| is_of(place, key));
        expected.unwrap_or_else(|| self.context.place.head(key))
    }

    /// Looks at a key's own entry.
    fn look(&mut self, key: &[u8]) -> Result<(), Unreadable> {
        if self.has_looked(key) {
            return Ok(());
        }
        self.settle();
        let place = self.place_of(key);
        let held = self.changes.get(&place)?;
        self.looked = Some(Looked {
            place,
            is_there: held.is_some(),
            held: held.map_or(Held::Unknown, Held::Bytes),
            is_new: false,
        });
        Ok(())
    }

    /// What was written last comes among the changes.
    fn settle(&mut self) {
        if let Some(Looked {
            place,
            held,
            is_new: true,
            ..
        }) = self.looked.take()
        {
            match held {
                Held::Head(head) => {
                    let bytes = self.changes.make(head.bytes(), |it| head.encode_into(it));
                    self.changes.put(place, bytes);
                }
                Held::Bytes(bytes) => self.changes.put(place, bytes),
                Held::Unknown => self.changes.delete(place),
            }
        }
    }

    /// Whether a key holds nothing, or something that [`Head::is_plain`]. What it holds is not copied for that.
    fn is_plain(&mut self, key: &[u8]) -> Result<bool, Unreadable> {
        if let Some(looked) = self.looked.as_ref().filter(|_| self.has_looked(key)) {
            return Ok(match &looked.held {
                Held::Head(head) => {
                    head.deadline_ms.is_none() && matches!(head.body, Body::Whole(_))
                }
                Held::Bytes(bytes) => Head::is_plain(bytes),
                Held::Unknown => !looked.is_there,
            });
        }
        self.seen(key, |held| held.is_none_or(Head::is_plain))
    }

    /// Looks at a key's own entry where it lies, and returns what `see` makes of it.
    fn seen<T>(&mut self, key: &[u8], see: impl Fn(Option<&[u8]>) -> T) -> Result<T, Unreadable> {
        self.settle();
        let place = self.place_of(key);
        let (mut is_there, mut seen) = (false, None);
        self.changes.see(&place, &mut |held| {
            (is_there, seen) = (held.is_some(), Some(see(held)));
        })?;
        self.looked = Some(Looked {
            place,
            is_there,
            held: Held::Unknown,
            is_new: false,
        });
        Ok(seen.unwrap_or_else(|| see(None)))
    }

    /// Writes a key's own entry, or deletes it.
    fn write(&mut self, key: &[u8], head: Option<Head>) {
        self.write_held(key, head.map_or(Held::Unknown, Held::Head));
    }

    /// The same, and counts keys. What is not known is deleted.
    fn write_held(&mut self, key: &[u8], held: Held) {
        debug_assert!(
            self.writes,
            "only commands that are said to write may write"
        );
        if let Err(error) = self.look(key) {
            self.unreadable = Some(error);
        }
        let Some(looked) = &mut self.looked else {
            return;
        };
        if looked.is_new {
            self.replaced += looked.bytes();
        }
        let is_there = !matches!(held, Held::Unknown);
        let more = i64::from(is_there) - i64::from(looked.is_there);
        if more != 0 {
            self.keys += more;
            self.moved.push((slot_of(&looked.place).0, more));
        }
        (looked.is_there, looked.is_new, looked.held) = (is_there, true, held);
    }

    /// Whether a key's time has come; then the log's time is to reach that.
    pub(crate) fn has_ended(&mut self, head: &Head) -> bool {
        let ended = head.deadline_ms;
        let ended = ended.filter(|deadline| *deadline <= self.context.now_ms);
        self.ended_ms = self.ended_ms.max(ended);
        ended.is_some()
    }

    /// Writes a key's head. Whoever replaces a collection removes it first.
    pub(crate) fn put_head(&mut self, key: &[u8], head: Head) {
        self.write(key, Some(head));
    }

    /// Deletes the head of a key that has no parts left.
    pub(crate) fn delete_head(&mut self, key: &[u8]) {
        self.write(key, None);
    }

    /// Deletes a key, whose head this is.
    pub(crate) fn remove(&mut self, key: &[u8], head: &Head) {
        self.delete_head(key);
        if let Body::Split(split) = &head.body {
            let slot = Slot::of(key).0;
            let mut note = self.context.place.parts(slot, 0, Tag::Dropped);
            note.put_u64(split.id);
            let note = note.freeze();
            self.changes.put(note.clone(), Bytes::new());
            self.dropped.push(note);
        }
    }

    /// Replaces whatever the key holds.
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

    /// A string and its deadline.
    pub(crate) fn string(&mut self, key: &[u8]) -> Result<Option<(Bytes, Option<u64>)>> {
        let Some(head) = self.head(key)? else {
            return Ok(None);
        };
        let deadline_ms = head.deadline_ms;
        match head.into_string() {
            Some(value) => Ok(Some((value, deadline_ms))),
            None => refuse(WRONG_TYPE),
        }
    }

    /// Replaces a string's value; its deadline stays.
    pub(crate) fn put_string(&mut self, key: &[u8], value: Bytes, deadline_ms: Option<u64>) {
        let head = Head {
            deadline_ms,
            ..Head::string(value)
        };
        self.put_head(key, head);
    }

    /// A string that is a number, and its deadline. It is not copied for that.
    pub(crate) fn number(&mut self, key: &[u8]) -> Result<Option<(i64, Option<u64>)>> {
        if !self.has_looked(key)
            && let Some((number, deadline_ms)) = self.seen(key, |held| Head::number(held?))?
            && deadline_ms.is_none_or(|deadline| deadline > self.context.now_ms)
        {
            return Ok(Some((number, deadline_ms)));
        }
        let Some((value, deadline_ms)) = self.string(key)? else {
            return Ok(None);
        };
        let number = integer::parse(&value).ok_or(CommandError::NotInteger)?;
        Ok(Some((number, deadline_ms)))
    }

    /// Replaces a string by a number; its deadline stays.
    pub(crate) fn put_number(&mut self, key: &[u8], number: i64, deadline_ms: Option<u64>) {
        let head = Head::encode_number(number, deadline_ms, &mut self.changes);
        self.write_held(key, Held::Bytes(head));
    }

    /// An id for the parts of a collection. Following the time, it is above all that a keyspace had before it was restored.
    pub(crate) fn new_id(&mut self) -> u64 {
        self.context.last_id = (self.context.last_id + 1).max(self.context.now_ms);
        self.context.last_id
    }

    /// The next random number: SplitMix64.
    pub(crate) fn random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A random number below `end`; 0 where there is none.
    pub(crate) fn random_below(&mut self, end: usize) -> usize {
        let scaled = u128::from(self.random()) * end as u128;
        (scaled >> 64) as usize
    }
}
