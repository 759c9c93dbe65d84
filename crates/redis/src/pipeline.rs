//! The operations of a connection that are in flight, and their answers.
//!
//! Operations begin as requests are parsed, as many side by side as [`IN_FLIGHT`] and the memory of their replies allow;
//! those on one key wait for each other ([`super::lanes`]). Replies leave in order ([`super::slots`]).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use rkv_groups::{AskId, Failure};
use rkv_kv::{Landing, Located, Write};
use rkv_quorum::Object;
use rkv_resp::{Args, Label, Name, Reply};
use xxhash_rust::xxh3::xxh3_64;

use super::bundle::{Kind, Row, Together};
use super::client::Client;
use super::inbox::{Answer, Inbox, Promise, Ticket};
use super::lanes::{Access, Lanes};
use super::many::{Each, Spread};
use super::operation::{Ask, Operation};
use super::output::Output;
use super::scope::Scope;
use super::server::Server;
use super::slots::{Manner, Slots};
use super::slow_log;
use super::stats::Counted;
use super::strong::{self, Next};

/// Operations of one connection that are under way or wait for one on the same key; and replies that have not left.
const IN_FLIGHT: usize = 1024;
/// The memory of a longer key written last is given back with the next.
const KEPT_KEY_BYTES: usize = 1024;

/// Marks the ticket of writes that are to land.
const LANDING: u32 = u32::MAX - 2;

/// Writes that were made at once, on their way to where others survive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Landings {
    None,
    /// These are to be sent there.
    Owed(Landing),
    /// By the operation of this number, whose answer is waited for until then.
    UnderWay {
        operation: u64,
        until: Instant,
    },
    /// They are lost, and their clients have yet to be told.
    Lost,
}

const LATE: &str = "UNKNOWN the disk has not answered in time; the write may have been applied";
const LOST: &str = "UNKNOWN the disk has failed; the write may have been applied";

/// One connection's requests, from parsed to answered.
pub(crate) struct Pipeline {
    server: Arc<Server>,
    /// Where the next request works.
    scope: Arc<Scope>,
    inbox: Arc<Inbox>,
    slots: Slots,
    lanes: Lanes<Parked>,
    in_flight: usize,
    next: u64,
    spread: Option<Spread>,
    /// What the request is that is looked at now.
    noted: Option<Note>,
    /// What the requests that have no reply yet were, in their order.
    notes: VecDeque<Note>,
    /// When the last reply was there, or the turn began.
    now: Instant,
    /// The key written last; of a long one the memory is given back when another is written.
    written: Option<Vec<u8>>,
    /// Where that key lies.
    written_in: Arc<Scope>,
    client: Arc<Client>,
    alone: Alone,
    /// About what a value that was got of late measures: so much may each operation under way bring.
    value_bytes: usize,
    pub(crate) counted: Counted,
    /// What was asked of strong keyspaces and has not begun.
    together: strong::Queue,
    /// Replies to some that were refused together, of the request of this number: the others' are to come.
    replies: (u64, BytesMut),
    /// Their keyspace may have several.
    has_shards: bool,
    /// What waits for something to take, as BLPOP does.
    waits: Option<AskId>,
    landings: Landings,
    // Empty between calls.
    came: Vec<(Ticket, Answer)>,
    begin: Vec<Parked>,
}

/// An operation that waits for others on its key.
type Parked = (Ticket, Arc<Scope>, Operation);

/// What a request was, until its reply is there.
#[derive(Debug)]
struct Note {
    /// None: it was no command.
    label: Option<Label>,
    began: Instant,
    /// It may wait for something to take: that is not counted as its time.
    waits: bool,
    /// The first of its arguments, and how many there are; none where nobody may see them.
    args: Option<Box<(Args, usize)>>,
}

impl Note {
    /// Of what is told of elsewhere, or is no command.
    fn nothing(began: Instant) -> Note {
        Note {
            label: None,
            began,
            waits: false,
            args: None,
        }
    }
}

/// A request about all keys: nothing else of the connection is under way beside it.
enum Alone {
    None,
    /// It waits for what is under way.
    Waits {
        slot: u64,
        ask: Ask,
    },
    /// It is the operation of this number.
    UnderWay(u64),
}

impl Pipeline {
    pub(crate) fn new(server: Arc<Server>, client: Arc<Client>) -> Pipeline {
        let scope = Scope::new(&server, server.config.first_database());
        Pipeline {
            server,
            written_in: scope.clone(),
            scope,
            client,
            noted: None,
            notes: VecDeque::new(),
            now: Instant::now(),
            written: None,
            inbox: Arc::default(),
            slots: Slots::default(),
            lanes: Lanes::new(),
            in_flight: 0,
            next: 0,
            spread: None,
            alone: Alone::None,
            value_bytes: 0,
            counted: Counted::default(),
            together: strong::Queue::default(),
            replies: (0, BytesMut::new()),
            has_shards: false,
            waits: None,
            landings: Landings::None,
            came: Vec::new(),
            begin: Vec::new(),
        }
    }

    /// Where answers come in; to wait for them.
    pub(crate) fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    /// Whether answers are to come.
    pub(crate) fn is_waiting(&self) -> bool {
        self.in_flight > 0
    }

    /// Whether every request has been answered, and its reply written.
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.len() == 0
    }

    /// What replies hold that cannot leave yet.
    pub(crate) fn bytes(&self) -> usize {
        self.slots.bytes()
    }

    /// Whether no more may begin for now, with so many bytes of replies already written.
    pub(crate) fn is_full(&self, written: usize) -> bool {
        // What a request of several values has gathered only leaves when its last key has begun.
        if self.spread.is_some() && self.in_flight == 0 && self.slots.len() == 1 && written == 0 {
            return false;
        }
        let to_come = self.in_flight.saturating_mul(self.value_bytes);
        !matches!(self.alone, Alone::None)
            || self.is_landing()
            || self.in_flight >= IN_FLIGHT
            || self.slots.len() >= IN_FLIGHT
            || written + self.slots.bytes() + to_come >= self.server.output_bytes()
    }

    /// A turn with requests begins: they began now or later.
    pub(crate) fn look_at_the_clock(&mut self) {
        self.now = Instant::now();
    }

    /// When the last reply was there, or the turn began.
    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    /// Where the next request works.
    pub(crate) fn scope(&self) -> &Arc<Scope> {
        &self.scope
    }

    /// The next request works there.
    pub(crate) fn go_to(&mut self, scope: Arc<Scope>) {
        self.scope = scope;
    }

    /// What the request that is answered or asked next is.
    pub(crate) fn note(&mut self, name: Name, args: &Args) {
        let is_secret = matches!(name, Name::AUTH | Name::HELLO);
        let most = if is_secret { 0 } else { slow_log::ARGS };
        let first = match self.server.slow_log.is_on() {
            true => args.iter().take(most).cloned().collect(),
            false => Args::new(),
        };
        self.note_as(Some(name.into()), first, args.len());
    }

    /// The same; `args` are the first of so many.
    pub(crate) fn note_as(&mut self, label: Option<Label>, args: Args, count: usize) {
        self.noted = Some(Note {
            label,
            args: (!args.is_empty()).then(|| Box::new((args, count))),
            ..Note::nothing(self.now)
        });
    }

    /// The same of a command on a strong keyspace.
    pub(crate) fn note_strong(&mut self, mut args: Args) {
        let (label, count) = (Label::of(&args), args.len());
        match self.server.slow_log.is_on() {
            true => args.truncate(slow_log::ARGS),
            false => args.clear(),
        }
        self.note_as(label, args, count);
    }

    /// The same of one that waits for something to take.
    pub(crate) fn note_waiting(&mut self, label: Option<Label>) {
        self.note_as(label, Args::new(), 0);
        self.noted.iter_mut().for_each(|note| note.waits = true);
    }

    fn open(&mut self) {
        let note = self.noted.take();
        let note = note.unwrap_or_else(|| Note::nothing(self.now));
        self.notes.push_back(note);
    }

    /// A request that is answered already.
    pub(crate) fn answered(&mut self, manner: Manner, reply: Reply) {
        self.open();
        self.slots.ready(manner, reply);
    }

    /// A request about the key written last, behind that write; `otherwise` is the reply where none was written.
    pub(crate) fn ask_of_last_written(&mut self, manner: Manner, ask: Ask, otherwise: Reply) {
        let Some(written) = &self.written else {
            return self.answered(manner, otherwise);
        };
        let key = Bytes::copy_from_slice(written);
        let scope = self.written_in.clone();
        self.ask_in(scope, manner, key, ask);
    }

    /// A request of one operation, in another keyspace than the connection's.
    pub(crate) fn ask_in(&mut self, scope: Arc<Scope>, manner: Manner, key: Bytes, ask: Ask) {
        let own = std::mem::replace(&mut self.scope, scope);
        self.ask(manner, key, ask);
        self.scope = own;
    }

    /// A request of one operation.
    pub(crate) fn ask(&mut self, manner: Manner, key: Bytes, ask: Ask) {
        self.open();
        // One without a deadline has been tried.
        if let Ask::Set(Write::Value { body, at_ms }) = &ask
            && at_ms.is_some()
            && self.in_flight == 0
        {
            let engine = &self.server.engine;
            let keyspace = &self.scope.keyspace;
            let landing = engine.landing();
            if engine.put_at_once(keyspace, &key, None, body, *at_ms) {
                let lands = landing.is_some();
                self.owe(landing);
                self.remember(&key);
                return self.slots.ready(Manner { lands, ..manner }, Reply::OK);
            }
        }
        let slot = self.slots.open(manner);
        self.begin(slot, 0, Operation { key, ask });
    }

    /// Answers within this call what can be: a plain GET or SET while nothing else is under way. False: nothing was done.
    pub(crate) fn answer_at_once(
        &mut self,
        manner: Manner,
        name: Name,
        args: &Args,
        located: Option<Located>,
        output: &mut Output,
    ) -> bool {
        if !self.is_empty() {
            return false;
        }
        let engine = &self.server.engine;
        let keyspace = &self.scope.keyspace;
        let mut lands = false;
        let reply = match (name, &args[1..]) {
            (Name::GET, [key]) => {
                let Some(object) = engine.get_at_once(keyspace, key, located) else {
                    return false;
                };
                if object
                    .as_ref()
                    .is_some_and(|it| it.version().collection().is_some())
                {
                    return false;
                }
                let live = object.filter(|o| o.version().is_live_by(|| engine.wall_ms()));
                let value = live.map(Object::into_body);
                note_value(value.as_ref(), &mut self.value_bytes, &mut self.counted);
                value.map_or(Reply::Null, Reply::Bulk)
            }
            (Name::SET, [key, value]) => {
                let landing = engine.landing();
                if !engine.put_at_once(keyspace, key, located, value, None) {
                    return false;
                }
                lands = landing.is_some();
                self.owe(landing);
                self.remember(key);
                Reply::OK
            }
            _ => return false,
        };
        let began = std::mem::replace(&mut self.now, Instant::now());
        let us = micros(self.now.saturating_duration_since(began));
        self.counted.called.called(name, us, false);
        if self.server.slow_log.is_slow(us) {
            self.log_slow(us, args, args.len());
        }
        match lands {
            _ if manner.is_silent => {}
            true => output.push_landing(manner.protocol),
            false => output.push(&reply, manner.protocol),
        }
        true
    }

    /// A request to a strong keyspace: it begins with the others that came with it, by [`Pipeline::begin_together`].
    pub(crate) fn ask_together(&mut self, manner: Manner, asked: strong::Asked) {
        self.open();
        let ticket = Ticket {
            operation: self.next,
            slot: self.slots.open(manner),
            part: strong::PART,
            key: 0,
            access: Access::Write,
        };
        self.next += 1;
        self.in_flight += 1;
        self.together.push(ticket, asked);
    }

    /// The same of a plain command or a script, which is bundled with its neighbours. False: it is to be asked by itself.
    #[inline]
    pub(crate) fn ask_bundled(
        &mut self,
        manner: Manner,
        keyspace: &Arc<str>,
        row: Row,
        args: &[&[u8]],
    ) -> bool {
        if self.together.is_empty() {
            self.has_shards = self.server.has_shards(keyspace);
        }
        if self.has_shards {
            return false;
        }
        match row.kind {
            Kind::Plain(_) => {}
            Kind::Script => self.server.scripts.note(args[1]),
            Kind::Digest(name) => {
                // Else another node may know it, or the calls that wait are to share its text.
                let Some(text) = self.server.scripts.find_short(args[1]) else {
                    return false;
                };
                let args = [&[name.as_bytes(), &text], &args[2..]].concat();
                self.bundle(manner, keyspace, row, &args);
                return true;
            }
        }
        self.bundle(manner, keyspace, row, args);
        true
    }

    fn bundle(&mut self, manner: Manner, keyspace: &Arc<str>, row: Row, args: &[&[u8]]) {
        self.in_flight += 1;
        let most_bytes = strong::most_bytes(self.is_in_memory());
        // Its reply leaves with that of the command before it.
        if let Some(slot) = self.slots.last()
            && let of = (keyspace, slot, manner)
            && self.together.joins(of, row, args, most_bytes)
        {
            return;
        }
        let slot = self.slots.open(manner);
        self.notes.push_back(Note::nothing(self.now));
        let mut together = Together::new(keyspace.clone(), slot, manner, self.now);
        together.add(row, args);
        self.together.push_bundle(together);
    }

    /// A bundle has ended.
    fn bundle_ended(&mut self, answer: Answer) {
        let Some(ended) = self.together.take_bundled() else {
            return;
        };
        let answer = match answer {
            Answer::Bundle(Err(Failure::Refused(_))) if ended.of.len() > 1 => {
                return self.together.ask_in_parts(ended);
            }
            Answer::Bundle(Ok(replies)) => Ok(replies),
            Answer::Bundle(Err(failure)) => Err(strong::text_of(&failure)),
            Answer::Reply(Reply::Error(text)) => Err(text.into_owned()),
            _ => Err(strong::UNANSWERED.to_owned()),
        };
        self.in_flight -= ended.of.len();
        let us = micros(ended.of.began.elapsed());
        if self.server.slow_log.is_slow(us) {
            for args in ended.as_sent() {
                let first = &args[..args.len().min(slow_log::ARGS)];
                self.log_slow(us, first, args.len());
            }
        }
        self.replies.0 = ended.of.slot;
        let reply = ended.reply(answer, us, &mut self.replies.1, &mut self.counted);
        if let Some(reply) = reply {
            self.slots.reply(ended.of.slot, reply);
        }
    }

    fn is_in_memory(&self) -> bool {
        self.server.engine.host().store().is_volatile()
    }

    fn owe(&mut self, landing: Option<Landing>) {
        if let (Landings::None, Some(landing)) = (self.landings, landing) {
            self.landings = Landings::Owed(landing);
        }
    }

    /// Has what was written at once land. Whether replies may leave: those of writes that did not land in time are errors then.
    pub(crate) fn land(&mut self, output: &mut Output) -> bool {
        if let Landings::Owed(landing) = self.landings {
            let landed = self.server.engine.land_at_once(landing);
            self.landings = match landed {
                Some(Ok(())) => Landings::None,
                Some(Err(_)) => Landings::Lost,
                None => self.begin_landing(landing),
            };
        }
        match self.landings {
            Landings::None | Landings::Owed(_) => output.landed(),
            Landings::UnderWay { until, .. } if Instant::now() < until => return false,
            Landings::UnderWay { .. } => {
                self.in_flight -= 1;
                self.have_not_landed(LATE, output);
            }
            Landings::Lost => self.have_not_landed(LOST, output),
        }
        self.landings = Landings::None;
        true
    }

    fn begin_landing(&mut self, landing: Landing) -> Landings {
        let operation = self.next;
        let ticket = Ticket {
            operation,
            slot: 0,
            part: LANDING,
            key: 0,
            access: Access::Write,
        };
        let promise = Promise::new(self.inbox.clone(), ticket);
        self.server.engine.land(landing, move |landed| {
            promise.keep(Answer::Landed(landed.is_ok()));
        });
        self.next += 1;
        self.in_flight += 1;
        let patience = self.server.engine.default_keyspace().defaults.timeout_ms;
        Landings::UnderWay {
            operation,
            until: Instant::now() + Duration::from_millis(patience),
        }
    }

    fn have_not_landed(&mut self, why: &'static str, output: &mut Output) {
        let told = output.has_not_landed(&Reply::error(why));
        self.counted.errors += told as u64;
        (0..told).for_each(|_| self.counted.called.failed(why));
    }

    /// Whether replies wait for what was written at once.
    pub(crate) fn is_landing(&self) -> bool {
        matches!(self.landings, Landings::UnderWay { .. } | Landings::Lost)
    }

    /// Until when they do at the latest.
    pub(crate) fn lands_until(&self) -> Option<Instant> {
        match self.landings {
            Landings::UnderWay { until, .. } => Some(until),
            _ => None,
        }
    }

    /// Whether something is asked of a strong keyspace.
    pub(crate) fn asks_together(&self) -> bool {
        !self.together.is_empty()
    }

    /// Begins what waits for a strong keyspace, if nothing of it is under way, and its client takes the replies: so many bytes are
    /// written.
    pub(crate) fn begin_together(&mut self, written: usize) {
        if self.together.is_empty() || written >= self.server.output_bytes() {
            return;
        }
        let promise = |ticket| Promise::new(self.inbox.clone(), ticket);
        match self.together.next(self.is_in_memory()) {
            None => {}
            Some(Next::Asked(all)) => {
                let all = all.into_iter();
                let all = all.map(|(ticket, asked)| (promise(ticket), asked));
                self.waits = strong::begin(&self.server, all.collect());
            }
            Some(Next::Bundle(keyspace, parcel)) => {
                let ticket = Ticket {
                    operation: self.next,
                    slot: 0,
                    part: strong::BUNDLE,
                    key: 0,
                    access: Access::Write,
                };
                let promise = promise(ticket);
                self.next += 1;
                strong::begin_bundle(&self.server, &keyspace, parcel, promise);
            }
        }
    }

    /// Whether a blocking command is in flight.
    pub(crate) fn is_blocked(&self) -> bool {
        self.waits.is_some()
    }

    /// The client is gone, or about to be: it is not to be given what it waits for.
    pub(crate) fn stop_waiting(&mut self) {
        if let (Some(ask), Some(strong)) = (self.waits.take(), &self.server.config.strong) {
            strong.forget(ask);
        }
    }

    /// A request about all keys: it begins when all before it has ended, and nothing begins until it has.
    pub(crate) fn ask_alone(&mut self, manner: Manner, ask: Ask) {
        self.open();
        let slot = self.slots.open(manner);
        self.alone = Alone::Waits { slot, ask };
        self.begin_alone();
    }

    fn begin_alone(&mut self) {
        if self.in_flight > 0 || !matches!(self.alone, Alone::Waits { .. }) {
            return;
        }
        let under_way = Alone::UnderWay(self.next);
        if let Alone::Waits { slot, ask } = std::mem::replace(&mut self.alone, under_way) {
            let key = Bytes::new();
            self.begin(slot, 0, Operation { key, ask });
        }
    }

    /// A request of several keys, one at least; they begin one by one, by [`Pipeline::begin_next_key`].
    pub(crate) fn ask_each(&mut self, manner: Manner, each: Each, args: Args) {
        self.open();
        let slot = match each {
            Each::Exists | Each::Delete => self.slots.open_count(manner, args.len()),
            Each::Set => self.slots.open_all(manner, args.len() / 2),
            Each::Get => self.slots.open_gather(manner, args.len()),
        };
        self.spread = Some(Spread::new(slot, each, args));
    }

    /// Begins the next key of a request of several; false: all have begun.
    pub(crate) fn begin_next_key(&mut self) -> bool {
        let Some(spread) = &mut self.spread else {
            return false;
        };
        let slot = spread.slot;
        let Some((part, operation)) = spread.next() else {
            self.spread = None;
            return false;
        };
        self.begin(slot, part, operation);
        true
    }

    /// Looks at the answers that came, and writes the replies that may leave.
    pub(crate) fn settle(&mut self, output: &mut Output) {
        // Nothing comes of what was not asked yet.
        if self.in_flight > self.together.unasked() {
            self.inbox.take(&mut self.came);
            self.look(None);
            if self.landings == Landings::None {
                output.landed();
            }
            self.begin_alone();
        }
        let mut now = None;
        while let Some((manner, reply)) = self.slots.pop_ready() {
            let now = *now.get_or_insert_with(Instant::now);
            self.now = now;
            self.ended(&reply, now);
            if strong::is_unanswered(&reply) {
                tracing::info!(target: "rkv_node::redis::pipeline", client = self.client.id,
                    "no answer came in time: its connection ends"
                );
                return self.client.kill();
            }
            match manner.lands {
                _ if manner.is_silent => {}
                true => output.push_landing(manner.protocol),
                false => output.push(&reply, manner.protocol),
            }
        }
        self.write_part(output);
    }

    /// Writes what is there of a reply whose parts are asked for one after the other: all of them may be more than fits in memory.
    fn write_part(&mut self, output: &mut Output) {
        let (number, replies) = &mut self.replies;
        if let Some((first, manner)) = self.slots.first()
            && first == *number
            && !replies.is_empty()
        {
            let part = Reply::Written(replies.split().freeze());
            if !manner.is_silent {
                output.push(&part, manner.protocol);
            }
        }
    }

    /// Counts a request whose reply is there.
    fn ended(&mut self, reply: &Reply, now: Instant) {
        let Some(note) = self.notes.pop_front() else {
            return;
        };
        let error = match reply {
            Reply::Error(text) => Some(text),
            _ => None,
        };
        if let Some(text) = error {
            self.counted.errors += 1;
            self.counted.called.failed(text);
        }
        let Some(label) = note.label else {
            return;
        };
        let us = match note.waits {
            true => 0,
            false => micros(now.saturating_duration_since(note.began)),
        };
        self.counted.called.called(label, us, error.is_some());
        // WAIT is slow by request
        if let Some((args, count)) = note.args.as_deref()
            && label != Name::WAIT.into()
            && self.server.slow_log.is_slow(us)
        {
            self.log_slow(us, args, *count);
        }
    }

    fn log_slow(&self, us: u64, args: &[Bytes], count: usize) {
        let client = self.client.shown.lock().name.clone();
        let log = &self.server.slow_log;
        log.add(us, args, count, self.client.addr, client);
    }

    fn begin(&mut self, slot: u64, part: u32, operation: Operation) {
        let ticket = Ticket {
            operation: self.next,
            slot,
            part,
            key: xxh3_64(&operation.key),
            access: operation.access(),
        };
        if ticket.access == Access::Write {
            self.remember(&operation.key);
        }
        self.next += 1;
        self.in_flight += 1;
        if !self.lanes.is_free(ticket.key, ticket.access) {
            let parked = (ticket, self.scope.clone(), operation);
            self.lanes.park(ticket.key, ticket.access, parked);
            return;
        }
        self.hand_on(ticket, &self.scope.clone(), operation);
        // Answered before the call returned, as on one node in memory: then it never stands in a lane.
        let mut came = self.came.iter();
        if came.any(|(of, _)| of.operation == ticket.operation) {
            self.look(Some(ticket.operation));
        } else {
            self.lanes.began(ticket.key, ticket.access);
            self.look(None);
        }
    }

    /// Keeps the key written last, in a buffer of its own.
    fn remember(&mut self, key: &[u8]) {
        let written = self.written.get_or_insert_default();
        if written.capacity() > KEPT_KEY_BYTES {
            *written = Vec::new();
        }
        written.clear();
        written.extend_from_slice(key);
        if !Arc::ptr_eq(&self.written_in, &self.scope) {
            self.written_in = self.scope.clone();
        }
    }

    fn hand_on(&mut self, ticket: Ticket, scope: &Arc<Scope>, operation: Operation) {
        operation.begin(scope, Promise::new(self.inbox.clone(), ticket));
        self.inbox.take(&mut self.came);
    }

    /// Looks at what came, and begins what waited for it. `laneless` stands in no lane.
    fn look(&mut self, laneless: Option<u64>) {
        let mut bundled = None;
        loop {
            for (ticket, answer) in self.came.drain(..) {
                if ticket.part == strong::BUNDLE {
                    bundled = Some(answer);
                    continue;
                }
                if ticket.part == LANDING {
                    // Whoever has waited too long for it has been told so.
                    if matches!(self.landings, Landings::UnderWay { operation, .. } if operation == ticket.operation)
                    {
                        self.in_flight -= 1;
                        self.landings = match answer {
                            Answer::Landed(true) => Landings::None,
                            _ => Landings::Lost,
                        };
                    }
                    continue;
                }
                self.in_flight -= 1;
                if matches!(self.alone, Alone::UnderWay(number) if number == ticket.operation) {
                    self.alone = Alone::None;
                }
                if ticket.part == strong::PART {
                    self.together.ended();
                    self.waits = None;
                } else if laneless != Some(ticket.operation) {
                    self.lanes.ended(ticket.key, ticket.access, &mut self.begin);
                }
                match answer {
                    Answer::Value(value) => {
                        note_value(value.as_ref(), &mut self.value_bytes, &mut self.counted);
                        let reply = value.map_or(Reply::Null, Reply::Bulk);
                        self.slots.reply(ticket.slot, reply);
                    }
                    Answer::Part(value) => {
                        if let Ok(value) = &value {
                            note_value(value.as_ref(), &mut self.value_bytes, &mut self.counted);
                        }
                        let most_bytes = self.server.output_bytes();
                        self.slots
                            .gather(ticket.slot, ticket.part, value, most_bytes);
                    }
                    Answer::Counts(counts) => self.slots.count(ticket.slot, counts),
                    // These have tickets of their own.
                    Answer::Bundle(_) | Answer::Landed(_) => {}
                    Answer::Reply(reply) => self.slots.reply(ticket.slot, reply),
                }
            }
            if let Some(answer) = bundled.take() {
                self.bundle_ended(answer);
            }
            let Some((ticket, scope, operation)) = self.begin.pop() else {
                return;
            };
            self.hand_on(ticket, &scope, operation);
        }
    }
}

fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX)
}

/// A value was read, or its absence.
fn note_value(value: Option<&Bytes>, value_bytes: &mut usize, counted: &mut Counted) {
    let bytes = value.map_or(0, Bytes::len);
    *value_bytes = bytes.max(*value_bytes - *value_bytes / 8);
    counted.hits += u64::from(value.is_some());
    counted.misses += u64::from(value.is_none());
}
