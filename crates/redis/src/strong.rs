//! Commands of connections that have chosen a strong keyspace: `SELECT 1`.
//!
//! What a client has sent is asked together, and what comes meanwhile is the next request: so the commands of one connection
//! take effect in their order, however many are in its pipeline. MULTI is one request in any case. Commands about the
//! connection and the node are answered as everywhere.
//!
//! Where a keyspace may have several shards, the keys of one request share a slot. What is asked together then goes to each shard by
//! itself, and a command about all keys waits for all before it.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rkv_groups::{
    AskId, CROSSES_SLOTS, Failure, Parcel, Replies, Request, crosses_slots, limited, slot_of,
};
use rkv_resp::acl::Rules;
use rkv_resp::frame::detach;
use rkv_resp::reply::write_length;
use rkv_resp::{Protocol, Reply};
use rkv_types::command::waits_ms;

use super::bundle::{Row, Together, UnderWay};
use super::inbox::{Answer, Promise, Ticket};
use super::server::Server;
use super::slots::Manner;

/// Marks the tickets of such requests, which stand in no lane.
pub(crate) const PART: u32 = u32::MAX;
/// The same of a bundle, whose commands have one answer.
pub(crate) const BUNDLE: u32 = u32::MAX - 1;
/// So much is asked together; a single command may be larger.
const MOST_BYTES: usize = 1 << 20;
/// The same where no disk is waited for: more would save nothing, and of large buffers that are needed for a moment the allocator keeps
/// some.
const MOST_BYTES_IN_MEMORY: usize = 8 << 10;
/// So many commands.
const MOST_COMMANDS: usize = 256;
/// So long a request may take at least: elections on a busy machine take seconds, and most applications would rather wait.
const PATIENCE_MS: u64 = 10_000;
/// Nobody gets this text. See [`is_unanswered`].
pub(crate) const UNANSWERED: &str =
    "UNKNOWN no answer came in time; the command may have been applied";

/// What one request of a client asks.
#[derive(Debug)]
pub(crate) struct Asked {
    pub(crate) keyspace: Arc<str>,
    pub(crate) protocol: Protocol,
    /// What its scripts may do; none: everything.
    pub(crate) rules: Option<Arc<Rules>>,
    pub(crate) commands: Vec<Vec<Bytes>>,
    pub(crate) form: Form,
    /// It goes to all shards of a keyspace that may have several.
    pub(crate) spans: bool,
}

/// What the replies to its commands become.
#[derive(Debug)]
pub(crate) enum Form {
    /// One command: its reply.
    Command,
    /// Those of a MULTI: an array.
    Transaction {
        /// What it relies on.
        watches: Option<Arc<Watches>>,
        /// So many of its commands are conditions.
        conditions: usize,
    },
    /// A WATCH: kept there for EXEC.
    Watch(Arc<Watches>),
}

/// What a client watches on one keyspace.
#[derive(Debug)]
pub(crate) struct Watches {
    pub(crate) keyspace: Arc<str>,
    /// What each WATCH was answered, and its keys.
    seen: Mutex<Vec<(Bytes, Vec<Bytes>)>>,
}

impl Watches {
    pub(crate) fn new(keyspace: Arc<str>) -> Watches {
        let seen = Mutex::default();
        Watches { keyspace, seen }
    }

    fn answered(&self, reply: &Bytes, keys: &[Bytes]) -> Reply {
        let (token, reply) = match reply.first() {
            Some(b'$') => {
                let begin = reply.iter().position(|byte| *byte == b'\n');
                let begin = begin.map_or(reply.len(), |at| at + 1);
                (reply.slice(begin..reply.len() - 2), Reply::OK)
            }
            // A transaction behind it is not to take effect.
            _ => (Bytes::new(), command_reply(reply.clone())),
        };
        let keys = keys.iter().map(detach).collect();
        self.seen.lock().push((token, keys));
        reply
    }
}

fn command_reply(reply: Bytes) -> Reply {
    if reply.first() != Some(&b'-') {
        return Reply::Written(reply);
    }
    // Errors are counted by their texts.
    let text = String::from_utf8_lossy(&reply[1..]);
    Reply::error(text.trim_end().to_owned())
}

impl Asked {
    fn bytes(&self) -> usize {
        self.commands.iter().flatten().map(Bytes::len).sum()
    }

    /// Its commands, scripts with what they may do.
    fn to_send(&self) -> Cow<'_, [Vec<Bytes>]> {
        let Some(rules) = &self.rules else {
            return Cow::Borrowed(&self.commands);
        };
        let commands = self.commands.iter();
        let limited = commands.map(|args| limited(args, || rules.text()));
        Cow::Owned(limited.collect())
    }

    /// Whether nothing may be asked together with it that comes before it.
    fn is_first(&self) -> bool {
        match &self.form {
            Form::Command => self.is_alone(),
            Form::Transaction { watches, .. } => watches.is_some(),
            Form::Watch(_) => true,
        }
    }

    /// Whether nothing may be asked together with it.
    fn is_alone(&self) -> bool {
        self.spans || self.waits_ms().is_some()
    }

    /// How long it waits if there is nothing to take.
    pub(crate) fn waits_ms(&self) -> Option<u64> {
        match self.form {
            Form::Command => waits_ms(&self.commands[0]),
            _ => None,
        }
    }

    /// What it relies on is known once all before it is answered.
    fn prepare(&mut self) {
        if let Form::Transaction {
            watches,
            conditions,
        } = &mut self.form
            && let Some(watches) = watches.take()
        {
            let seen = std::mem::take(&mut *watches.seen.lock());
            *conditions = seen.len();
            let commands = std::mem::take(&mut self.commands);
            self.commands = Request::unless_changed(&seen, commands);
        }
    }

    /// Its part of the replies.
    fn reply(&self, replies: &mut impl Iterator<Item = Bytes>) -> Reply {
        let mut own = replies.take(self.commands.len());
        let conditions = match &self.form {
            Form::Command => return command_reply(own.next().unwrap_or_default()),
            Form::Watch(watches) => {
                let reply = own.next().unwrap_or_default();
                return watches.answered(&reply, &self.commands[0][1..]);
            }
            Form::Transaction { conditions, .. } => *conditions,
        };
        let held = own.by_ref().take(conditions).filter(|it| it == "+OK\r\n");
        if held.count() < conditions {
            own.for_each(drop);
            return Reply::NullArray;
        }
        let mut all = BytesMut::new();
        write_length(b'*', self.commands.len() - conditions, &mut all);
        own.for_each(|reply| all.extend_from_slice(&reply));
        Reply::Written(all.freeze())
    }
}

/// Requests of one connection that wait for those before them.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    waiting: VecDeque<Waiting>,
    /// How many are under way.
    under_way: usize,
    /// Of those, a bundle.
    bundled: Option<UnderWay>,
    /// Bundled commands that wait.
    unasked: usize,
}

#[derive(Debug)]
enum Waiting {
    Asked(Ticket, Asked),
    Together(Together),
}

/// What begins.
pub(crate) enum Next {
    Asked(Vec<(Ticket, Asked)>),
    Bundle(Arc<str>, Parcel),
}

impl Queue {
    pub(crate) fn push(&mut self, ticket: Ticket, asked: Asked) {
        self.waiting.push_back(Waiting::Asked(ticket, asked));
    }

    /// Adds a command to the bundle of this slot, if that takes it.
    pub(crate) fn joins(
        &mut self,
        (keyspace, slot, manner): (&Arc<str>, u64, Manner),
        row: Row,
        args: &[&[u8]],
        most_bytes: usize,
    ) -> bool {
        let Some(Waiting::Together(last)) = self.waiting.back_mut() else {
            return false;
        };
        let bytes = last.bytes() + args.iter().map(|arg| arg.len()).sum::<usize>();
        let joins = (last.slot, last.manner) == (slot, manner)
            && last.keyspace == *keyspace
            && last.len() < MOST_COMMANDS
            && bytes <= most_bytes;
        if joins {
            last.add(row, args);
            self.unasked += 1;
        }
        joins
    }

    /// A bundle behind all others.
    pub(crate) fn push_bundle(&mut self, together: Together) {
        self.unasked += together.len();
        self.waiting.push_back(Waiting::Together(together));
    }

    /// Bundled commands that nobody was asked for yet.
    pub(crate) fn unasked(&self) -> usize {
        self.unasked
    }

    pub(crate) fn ended(&mut self) {
        self.under_way -= 1;
    }

    /// The bundle under way has ended.
    pub(crate) fn take_bundled(&mut self) -> Option<UnderWay> {
        self.ended();
        self.bundled.take()
    }

    /// They were refused together, and nothing of them was carried out.
    pub(crate) fn ask_in_parts(&mut self, refused: UnderWay) {
        for half in refused.halves().into_iter().rev() {
            self.unasked += half.len();
            self.waiting.push_front(Waiting::Together(half));
        }
    }

    /// Whether all is answered.
    pub(crate) fn is_empty(&self) -> bool {
        self.under_way == 0 && self.waiting.is_empty()
    }

    /// Those that begin now, together.
    pub(crate) fn next(&mut self, is_in_memory: bool) -> Option<Next> {
        if self.under_way > 0 {
            return None;
        }
        let first = match self.waiting.pop_front()? {
            Waiting::Asked(ticket, asked) => (ticket, asked),
            Waiting::Together(together) => {
                self.unasked -= together.len();
                self.under_way = 1;
                let UnderWay { of, parcel } = self.bundled.insert(together.begin());
                return Some(Next::Bundle(of.keyspace.clone(), parcel.clone()));
            }
        };
        let (mut bytes, mut commands) = (first.1.bytes(), first.1.commands.len());
        let is_alone = first.1.is_alone();
        let mut all = vec![first];
        let fits = |asked: &Asked, first: &Asked| {
            let is_like_first =
                (&asked.keyspace, asked.protocol) == (&first.keyspace, first.protocol);
            is_like_first && !asked.is_first()
        };
        while let Some(Waiting::Asked(_, asked)) = self.waiting.front()
            && !is_alone
            && fits(asked, &all[0].1)
        {
            bytes += asked.bytes();
            commands += asked.commands.len();
            if bytes > most_bytes(is_in_memory) || commands > MOST_COMMANDS {
                break;
            }
            if let Some(Waiting::Asked(ticket, asked)) = self.waiting.pop_front() {
                all.push((ticket, asked));
            }
        }
        self.under_way = all.len();
        Some(Next::Asked(all))
    }
}

/// How many bytes are asked together.
pub(crate) fn most_bytes(is_in_memory: bool) -> usize {
    match is_in_memory {
        true => MOST_BYTES_IN_MEMORY,
        false => MOST_BYTES,
    }
}

/// Asks the keyspace for a bundle, and keeps the promise.
pub(crate) fn begin_bundle(server: &Arc<Server>, keyspace: &str, parcel: Parcel, promise: Promise) {
    let Some(strong) = &server.config.strong else {
        return promise.reply(Reply::error(text_of(&not_served())));
    };
    let commands = parcel.commands;
    let publisher = parcel.is_long().then(|| server.clone());
    strong.ask(keyspace, parcel, until_ms(server), move |result| {
        if let (Some(server), Ok(replies)) = (publisher, &result) {
            for message in Replies::published(replies, commands) {
                server.publish(message.is_sharded, &[message.channel, message.text], drop);
            }
        }
        promise.keep(Answer::Bundle(result));
    });
}

fn not_served() -> Failure {
    Failure::Refused("ERR strong keyspaces are not served here".to_owned())
}

fn until_ms(server: &Server) -> u64 {
    let engine = &server.engine;
    let timeout_ms = engine.default_keyspace().defaults.timeout_ms;
    engine.now_ms() + timeout_ms.max(PATIENCE_MS)
}

/// Requests with their promises.
type All = Vec<(Promise, Asked)>;

/// Asks the keyspace, and keeps the promises. Returns the request's id if it waits for something to take: then it stands alone.
pub(crate) fn begin(server: &Arc<Server>, mut all: All) -> Option<AskId> {
    all.iter_mut().for_each(|(_, asked)| asked.prepare());
    if server.has_shards(&all.first()?.1.keyspace) {
        refuse_crossing(&mut all);
    }
    let until_ms = until_ms(server);
    let missing = name_scripts(server, &mut all);
    if missing.is_empty() {
        return ask_all(server, all, until_ms);
    }
    // Another node may have been told them.
    let then = {
        let server = server.clone();
        Box::new(move || {
            name_scripts(&server, &mut all);
            ask_all(&server, all, until_ms);
        })
    };
    server.find_scripts(&missing, then);
    None
}

/// Those whose keys do not share a slot are not asked for.
fn refuse_crossing(all: &mut All) {
    let crosses = |(_, asked): &mut (Promise, Asked)| crosses_slots(&asked.commands);
    for (promise, _) in all.extract_if(.., crosses) {
        promise.reply(Reply::error(CROSSES_SLOTS));
    }
}

/// Asks each shard for its part.
fn ask_all(server: &Arc<Server>, all: All, until_ms: u64) -> Option<AskId> {
    let keyspace = all.first()?.1.keyspace.clone();
    let firsts = server.shards_of(&keyspace);
    if firsts.len() < 2 {
        return ask(server, all, Vec::new(), until_ms);
    }
    let mut parts: BTreeMap<usize, All> = BTreeMap::new();
    for (promise, asked) in all {
        let slot = slot_of(&asked.commands).unwrap_or(0);
        let shard = firsts.partition_point(|first| *first <= slot);
        parts.entry(shard).or_default().push((promise, asked));
    }
    // Who waits stands alone.
    let mut waits = None;
    for part in parts.into_values() {
        waits = ask(server, part, Vec::new(), until_ms).or(waits);
    }
    waits
}

/// Puts the text of each script in the place of its digest, and keeps the others'. Returns the digests that are not known here.
fn name_scripts(server: &Server, all: &mut All) -> Vec<Bytes> {
    let mut missing = Vec::new();
    let commands = all.iter_mut().flat_map(|(_, asked)| &mut asked.commands);
    for args in commands {
        let name = match &args[..] {
            [name, _, _, ..] if matches!(name.first(), Some(b'e' | b'E')) => {
                name.to_ascii_lowercase()
            }
            _ => continue,
        };
        let by_text: &[u8] = match name.as_slice() {
            b"eval" | b"eval_ro" => {
                server.scripts.note(&args[1]);
                continue;
            }
            b"evalsha" => b"eval",
            b"evalsha_ro" => b"eval_ro",
            _ => continue,
        };
        match server.scripts.find(&args[1]) {
            Some(source) => (args[0], args[1]) = (Bytes::from_static(by_text), source),
            None => missing.push(args[1].to_ascii_lowercase().into()),
        }
    }
    missing
}

/// Asks for `all` together, and then for `rest`. What is refused together is asked in parts, as nothing of it was carried out.
fn ask(server: &Arc<Server>, mut all: All, mut rest: All, until_ms: u64) -> Option<AskId> {
    let Some(strong) = server.config.strong.clone() else {
        answer(server, all, Err(not_served()));
        return None;
    };
    let (_, first) = all.first()?;
    let (keyspace, protocol) = (first.keyspace.clone(), first.protocol);
    let waits_ms = first.waits_ms();
    let commands: Vec<_> = all.iter().map(|(_, asked)| asked.to_send()).collect();
    let request = Parcel::of(protocol, waits_ms, commands.iter().flat_map(|it| it.iter()));
    let until_ms = until_ms.saturating_add(waits_ms.unwrap_or(0));
    let server = server.clone();
    let id = strong.ask(&keyspace, request, until_ms, move |result| {
        if all.len() > 1 && matches!(result, Err(Failure::Refused(_))) {
            let mut later = all.split_off(all.len() / 2);
            later.append(&mut rest);
            ask(&server, all, later, until_ms);
            return;
        }
        answer(&server, all, result);
        if !rest.is_empty() {
            ask(&server, rest, Vec::new(), until_ms);
        }
    });
    waits_ms.map(|_| id)
}

fn answer(server: &Server, all: All, result: Result<Bytes, Failure>) {
    let mut replies = match result {
        Ok(replies) => Replies::decode(replies).unwrap_or_default(),
        Err(failure) => {
            let text = text_of(&failure);
            return all.into_iter().for_each(|(promise, _)| {
                promise.reply(Reply::error(text.clone()));
            });
        }
    };
    let commands = all.iter().map(|(_, asked)| asked.commands.len()).sum();
    let published = replies.take_published(commands);
    let answering = Arc::new(Answering {
        replies: Mutex::new(replies.0),
        all,
    });
    for message in published {
        // A script has gone on before anybody could hear it.
        let reply = message.command.map(|at| (at, answering.clone()));
        let then = move |heard: u64| {
            if let Some((at, answering)) = reply
                && let Some(reply) = answering.replies.lock().get_mut(at)
            {
                *reply = format!(":{heard}\r\n").into();
            }
        };
        server.publish(message.is_sharded, &[message.channel, message.text], then);
    }
}

/// Replies that leave when this is dropped: once it is known how many have heard what was published.
struct Answering {
    replies: Mutex<Vec<Bytes>>,
    all: All,
}

impl Drop for Answering {
    fn drop(&mut self) {
        let mut replies = std::mem::take(self.replies.get_mut()).into_iter();
        for (promise, asked) in self.all.drain(..) {
            promise.reply(asked.reply(&mut replies));
        }
    }
}

/// Whether a command was sent, and it is not known what came of it. With Redis that happens only where a connection breaks, and its
/// clients are ready for that alone: the worker of Celery, say, ends at any error. So the connection is to end.
pub(crate) fn is_unanswered(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text == UNANSWERED)
}

/// What a client is told of it.
pub(crate) fn text_of(failure: &Failure) -> String {
    match failure {
        Failure::NoLeader => {
            // Clients know that code of Redis: it serves soon, and they may try again.
            "LOADING no majority of the keyspace's replicas was reached in time; nothing was applied"
        }
        Failure::Unknown => UNANSWERED,
        Failure::Refused(text) => text,
    }
    .to_owned()
}
