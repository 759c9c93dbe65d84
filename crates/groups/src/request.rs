//! Encodes a client's request to a strong keyspace, and the replies.
//!
//! The commands of one request take effect together, at one moment: those of a MULTI, or what has come in a pipeline.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rkv_resp::{CommandError, Protocol, Reply};
use rkv_types::Spec;

use crate::own::{Deed, Own};

/// Room for a pipeline of some short commands.
const FIRST_BYTES: usize = 512;

/// Room for a status or a number, with its length.
const SHORT_REPLY_BYTES: usize = 16;

const RESP3: u8 = 1;
const WAITS: u8 = 2;

/// Commands of one client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// In which protocol the replies are written.
    pub protocol: Protocol,
    /// In order; the name of each is its first argument.
    pub commands: Vec<Vec<Bytes>>,
    /// So long its only command waits for something to take, in milliseconds; `u64::MAX`: for ever. None: it does not wait.
    pub waits_ms: Option<u64>,
}

/// What a leader is to know of a request before it carries it out.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Nature {
    /// Something in it can write.
    pub(crate) is_write: bool,
    /// It may take so long that others must go on meanwhile.
    pub(crate) is_long: bool,
    /// It becomes an entry of the log.
    pub(crate) is_logged: bool,
    /// Any replica may answer it.
    pub(crate) is_stale: bool,
    /// Some of it relies on keys that are watched.
    pub(crate) is_conditional: bool,
}

impl Nature {
    /// Takes a command in.
    fn add(&mut self, args: &[Bytes]) -> Option<Own> {
        let own = Own::find(args);
        self.is_write |= writes(own, args);
        self.is_long |= is_long_one(own, args);
        self.is_stale |= is_stale_one(own);
        self.is_conditional |= own == Some(Own::Watched);
        self.is_logged |= self.is_write || self.is_long;
        own
    }
}

/// A request as it travels, with what whoever sends it is to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parcel {
    /// See [`Request::encode`].
    pub(crate) body: Bytes,
    /// How many commands it has.
    pub commands: usize,
    /// Whether it may not be one request with those of other clients.
    pub(crate) is_alone: bool,
    pub(crate) waits_ms: Option<u64>,
    /// See [`Request::only_reads`].
    pub(crate) is_write: bool,
    /// See [`Nature::is_long`].
    pub(crate) is_long: bool,
    /// See [`Nature::is_stale`].
    pub(crate) is_stale: bool,
}

impl Parcel {
    /// Commands of one client, as a [`Request`] has them.
    pub fn of<'a>(
        protocol: Protocol,
        waits_ms: Option<u64>,
        commands: impl Iterator<Item = &'a Vec<Bytes>> + Clone,
    ) -> Parcel {
        let arg = |arg: &Bytes| arg.len() + 4;
        let bytes = |args: &Vec<Bytes>| 4 + args.iter().map(arg).sum::<usize>();
        let bytes: usize = commands.clone().map(bytes).sum();
        let mut body = Vec::with_capacity(9 + bytes);
        let waits = if waits_ms.is_some() { WAITS } else { 0 };
        body.put_u8(u8::from(protocol == Protocol::Resp3) | waits);
        waits_ms.iter().for_each(|ms| body.put_u64(*ms));
        let mut nature = Nature::default();
        let (mut count, mut is_alone) = (0, waits_ms.is_some());
        for args in commands {
            count += 1;
            put_command(&mut body, args);
            let own = nature.add(args);
            is_alone |= own.is_some_and(Own::stands_alone);
        }
        Parcel {
            body: body.into(),
            commands: count,
            is_alone,
            waits_ms,
            is_write: nature.is_write,
            is_long: nature.is_long,
            is_stale: nature.is_stale,
        }
    }
}

/// Plain commands and scripts of one client that are asked together, encoded as they come.
#[derive(Debug)]
pub struct Bundle {
    body: Vec<u8>,
    commands: usize,
    is_write: bool,
    has_scripts: bool,
}

impl Bundle {
    /// One without commands, whose replies are to be in this protocol.
    pub fn new(protocol: Protocol) -> Bundle {
        let mut body = Vec::with_capacity(FIRST_BYTES);
        body.put_u8(u8::from(protocol == Protocol::Resp3));
        Bundle {
            body,
            commands: 0,
            is_write: false,
            has_scripts: false,
        }
    }

    /// Adds a command, whose row [`is_plain`](Spec::is_plain).
    pub fn add(&mut self, spec: &Spec, args: &[&[u8]]) {
        put_command(&mut self.body, args);
        self.commands += 1;
        self.is_write |= spec.writes;
    }

    /// Adds an EVAL or an EVAL_RO.
    pub fn add_script(&mut self, args: &[&[u8]]) {
        put_command(&mut self.body, args);
        self.commands += 1;
        self.is_write |= !args[0].eq_ignore_ascii_case(b"eval_ro");
        self.has_scripts = true;
    }

    /// How many bytes it has.
    pub fn bytes(&self) -> usize {
        self.body.len()
    }

    /// Takes its commands out, to be asked. None is added after that.
    pub fn finish(&mut self) -> Parcel {
        Parcel {
            body: std::mem::take(&mut self.body).into(),
            commands: self.commands,
            is_alone: false,
            waits_ms: None,
            is_write: self.is_write,
            is_long: self.has_scripts,
            is_stale: false,
        }
    }
}

fn protocol_of(flags: u8) -> Protocol {
    match flags & RESP3 {
        0 => Protocol::Resp2,
        _ => Protocol::Resp3,
    }
}

fn put_command(body: &mut Vec<u8>, args: &[impl AsRef<[u8]>]) {
    put_length(body, args.len());
    args.iter().for_each(|arg| put(body, arg.as_ref()));
}

impl Parcel {
    /// Its commands.
    pub fn to_commands(&self) -> Vec<Vec<Bytes>> {
        let request = Request::decode(self.body.clone());
        request.map(|it| it.commands).unwrap_or_default()
    }

    /// Whether it has scripts, or else KEYS.
    pub fn is_long(&self) -> bool {
        self.is_long
    }

    /// Whether both may be one request.
    pub(crate) fn goes_with(&self, other: &Parcel) -> bool {
        !self.is_alone
            && !other.is_alone
            && (self.is_write, self.is_long) == (other.is_write, other.is_long)
            && self.body.first() == other.body.first()
    }

    /// What stands behind the other's commands then.
    pub(crate) fn commands(&self) -> &[u8] {
        // Only who waits has more in front of them.
        &self.body[1..]
    }
}

impl From<Request> for Parcel {
    fn from(request: Request) -> Parcel {
        Parcel::of(request.protocol, request.waits_ms, request.commands.iter())
    }
}

fn writes(own: Option<Own>, args: &[Bytes]) -> bool {
    match own {
        Some(own) => own.writes(),
        None => !rkv_types::command::find(args).is_ok_and(|spec| !spec.writes),
    }
}

fn is_long_one(own: Option<Own>, args: &[Bytes]) -> bool {
    matches!(own, Some(Own::Script { .. })) || is_about_each_key(args)
}

/// Whether it looks at all keys at once: KEYS.
pub(crate) fn is_about_each_key(args: &[Bytes]) -> bool {
    let name = args.first();
    name.is_some_and(|name| name.eq_ignore_ascii_case(b"keys"))
}

fn is_stale_one(own: Option<Own>) -> bool {
    matches!(own, Some(Own::Stale | Own::Machine(Deed::Stale)))
}

/// The reply to each command, written in the request's protocol.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Replies(pub Vec<Bytes>);

/// What a PUBLISH or SPUBLISH has published. Subscribers hear it once the commands hold, from the node whose client sent them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// Which of the request's commands it was; none: one of a script.
    pub command: Option<usize>,
    /// Whether it was SPUBLISH.
    pub is_sharded: bool,
    /// Where.
    pub channel: Bytes,
    /// What.
    pub text: Bytes,
}

#[inline]
fn put_length(out: &mut Vec<u8>, length: usize) {
    let length = u32::try_from(length).expect("arguments and replies are bounded");
    out.extend_from_slice(&length.to_be_bytes());
}

/// Appends bytes behind their length.
#[inline]
pub(crate) fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn take_length(bytes: &mut Bytes) -> Option<usize> {
    (bytes.len() >= 4).then(|| bytes.get_u32() as usize)
}

/// Takes off the front what [`put`] wrote.
pub(crate) fn take(bytes: &mut Bytes) -> Option<Bytes> {
    let length = take_length(bytes)?;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

impl Request {
    /// Whether nothing in it can write.
    pub fn only_reads(&self) -> bool {
        let mut commands = self.commands.iter();
        !commands.any(|args| writes(Own::find(args), args))
    }

    /// See [`Nature`].
    pub(crate) fn nature(&self) -> Nature {
        let mut nature = Nature::default();
        // A pipeline often repeats one command, whose name and arity say all.
        let is_like = |one: &Vec<Bytes>, other: &Vec<Bytes>| {
            (one.len(), one.first()) == (other.len(), other.first())
        };
        for alike in self.commands.chunk_by(is_like) {
            nature.add(&alike[0]);
        }
        nature
    }

    /// Takes its commands out. One that waits keeps them too: it may be evaluated again.
    pub(crate) fn for_a_job(&mut self) -> Request {
        let commands = match self.waits_ms {
            Some(_) => self.commands.clone(),
            None => std::mem::take(&mut self.commands),
        };
        Request { commands, ..*self }
    }

    /// The texts of its scripts.
    pub(crate) fn scripts(&self) -> impl Iterator<Item = &Bytes> {
        let is_script = |args: &&Vec<Bytes>| matches!(Own::find(args), Some(Own::Script { .. }));
        let scripts = self.commands.iter().filter(is_script);
        scripts.filter_map(|args| args.get(1))
    }

    /// Reads a value from any replica, by what that has.
    pub fn of_stale_get(key: Bytes) -> Request {
        Request {
            protocol: Protocol::Resp2,
            commands: vec![vec![Bytes::from_static(Own::STALE.as_bytes()), key]],
            waits_ms: None,
        }
    }

    /// The GET that a stale one stands for.
    pub(crate) fn stale_get(&self) -> Option<Request> {
        let [args] = &self.commands[..] else {
            return None;
        };
        let key = args.get(1)?.clone();
        Some(Request {
            commands: vec![vec![Bytes::from_static(b"get"), key]],
            ..self.clone()
        })
    }

    /// The keys that it waits for, and how long.
    pub(crate) fn waits_for(&self) -> Option<(Vec<Bytes>, u64)> {
        let args = self.commands.first()?;
        let spec = rkv_types::command::find(args).ok()?;
        let keys = spec.keys_of(args).into_iter().cloned();
        Some((keys.collect(), self.waits_ms?))
    }

    /// Whether it waits for what a stream's group of consumers has not had.
    pub(crate) fn is_of_stream_group(&self) -> bool {
        let name = self.commands.first().and_then(|args| args.first());
        name.is_some_and(|name| name.eq_ignore_ascii_case(b"xreadgroup"))
    }

    /// The commands of a transaction, which take effect only if no key has changed that was watched: each of `watched` is the
    /// answer to a WATCH, with its keys. If one has, all replies are null, also that which stands for each WATCH.
    pub fn unless_changed(
        watched: &[(Bytes, Vec<Bytes>)],
        commands: Vec<Vec<Bytes>>,
    ) -> Vec<Vec<Bytes>> {
        let all = watched.len() + commands.len();
        let conditions = watched.iter().enumerate().map(|(at, (token, keys))| {
            let behind = Bytes::from((all - at - 1).to_string());
            let args = [Own::WATCHED.into(), behind, token.clone()];
            args.into_iter().chain(keys.iter().cloned()).collect()
        });
        conditions.chain(commands).collect()
    }

    /// Decides which conditions hold, just before it is carried out; `have_changed` is asked for each with its token and keys.
    pub(crate) fn judge(&mut self, have_changed: impl Fn(&[u8], &[Bytes]) -> bool) {
        let conditions = self.commands.iter_mut();
        for args in conditions.filter(|args| args.first().is_some_and(|it| it == Own::WATCHED)) {
            if let [_, _, token, keys @ ..] = &args[..] {
                if !have_changed(token, keys) {
                    args[1] = Bytes::from_static(Own::HELD);
                }
                args.truncate(2);
            }
        }
    }

    /// As it travels.
    pub fn encode(&self) -> Bytes {
        Parcel::of(self.protocol, self.waits_ms, self.commands.iter()).body
    }

    /// The same request, encoded, when it waits for so long still.
    pub(crate) fn still_waits(encoded: &Bytes, waits_ms: u64) -> Bytes {
        let mut bytes = BytesMut::from(&encoded[..]);
        if let Some(ms) = bytes.get_mut(1..9) {
            ms.copy_from_slice(&waits_ms.to_be_bytes());
        }
        bytes.freeze()
    }

    /// Reads what [`Request::encode`] wrote; arguments are slices of it.
    pub fn decode(mut bytes: Bytes) -> Option<Request> {
        let flags = bytes.try_get_u8().ok()?;
        let protocol = protocol_of(flags);
        let waits_ms = match flags & WAITS {
            0 => None,
            _ => Some(bytes.try_get_u64().ok()?),
        };
        // About as many as short ones that fill it.
        let mut commands = Vec::with_capacity((bytes.len() / 32).clamp(1, 256));
        while !bytes.is_empty() {
            let count = take_length(&mut bytes)?;
            let mut args = Vec::with_capacity(count.min(bytes.len() / 4));
            for _ in 0..count {
                args.push(take(&mut bytes)?);
            }
            commands.push(args);
        }
        Some(Request {
            protocol,
            commands,
            waits_ms,
        })
    }
}

/// Whether a strong keyspace carries out this command; an error is its reply. False: it is about the connection or the node.
/// In a MULTI it also carries out some that any node answers itself.
pub fn serves(args: &[Bytes], is_in_multi: bool) -> Result<bool, CommandError> {
    match Own::find(args) {
        // Only a node says that.
        Some(
            Own::Watched
            | Own::Stale
            | Own::Machine(_)
            | Own::Script {
                is_limited: true, ..
            },
        ) => return Ok(false),
        Some(own) if own.is_anywhere() && !is_in_multi => return Ok(false),
        Some(own) => return own.check(args).map(|()| true),
        None => {}
    }
    match rkv_types::command::find(args) {
        // Not for Redis clients.
        Ok(spec) if spec.name.starts_with("rkv.") => Ok(false),
        // The others of its subcommands are about the node.
        Ok(spec) if spec.name == "memory" && !args[1].eq_ignore_ascii_case(b"usage") => Ok(false),
        Ok(_) => Ok(true),
        Err(CommandError::UnknownCommand { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Replies in the making, as [`Replies`] are encoded.
#[derive(Debug, Default)]
pub(crate) struct Answers(BytesMut);

impl Answers {
    /// None yet, of so many.
    pub(crate) fn with_room_for(replies: usize) -> Answers {
        Answers(BytesMut::with_capacity(replies * SHORT_REPLY_BYTES))
    }

    /// How long they are so far.
    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Adds one.
    pub(crate) fn push(&mut self, reply: &Reply, protocol: Protocol) {
        let begin = self.0.len();
        self.0.put_u32(0);
        reply.write(protocol, &mut self.0);
        let length = self.0.len() - begin - 4;
        let length = u32::try_from(length).expect("replies are bounded");
        self.0[begin..begin + 4].copy_from_slice(&length.to_be_bytes());
    }

    /// Adds what was published, behind the last reply.
    pub(crate) fn push_published(&mut self, all: Vec<Published>) {
        for published in all {
            let command = published.command.and_then(|at| u32::try_from(at).ok());
            self.0.put_u32(5);
            self.0.put_u8(u8::from(published.is_sharded));
            self.0.put_u32(command.unwrap_or(u32::MAX));
            let texts = Replies(vec![published.channel, published.text]);
            self.0.put_slice(&texts.encode());
        }
    }

    pub(crate) fn encode(self) -> Bytes {
        self.0.freeze()
    }
}

impl Replies {
    /// Takes off what was published and stands behind the replies to so many commands.
    pub fn take_published(&mut self, commands: usize) -> Vec<Published> {
        let behind = self.0.split_off(commands.min(self.0.len()));
        let (all, _) = behind.as_chunks::<3>();
        let published = |[mark, channel, text]: &[Bytes; 3]| {
            let mut mark = mark.clone();
            let is_sharded = mark.try_get_u8().ok()? != 0;
            let command = mark.try_get_u32().ok()?;
            Some(Published {
                command: (command != u32::MAX).then_some(command as usize),
                is_sharded,
                channel: channel.clone(),
                text: text.clone(),
            })
        };
        all.iter().filter_map(published).collect()
    }

    /// The same of encoded ones, which stay as they are.
    pub fn published(encoded: &Bytes, commands: usize) -> Vec<Published> {
        if Replies::each(encoded).nth(commands).is_none() {
            return Vec::new();
        }
        let mut all = Replies::decode(encoded.clone()).unwrap_or_default();
        all.take_published(commands)
    }

    /// As they travel and as they are logged.
    pub fn encode(&self) -> Bytes {
        let bytes: usize = self.0.iter().map(|reply| reply.len() + 4).sum();
        let mut out = Vec::with_capacity(bytes);
        self.0.iter().for_each(|reply| put(&mut out, reply));
        out.into()
    }

    /// Encoded ones, each as it is sent. Behind a damaged one there are no more.
    pub fn each(mut encoded: &[u8]) -> impl Iterator<Item = &[u8]> {
        std::iter::from_fn(move || {
            let (length, behind) = encoded.split_first_chunk()?;
            let length = u32::from_be_bytes(*length) as usize;
            let reply;
            (reply, encoded) = behind.split_at_checked(length)?;
            Some(reply)
        })
    }

    /// Takes the first off encoded ones; none: there is none, or it is damaged.
    pub fn take_first(encoded: &mut Bytes) -> Option<Bytes> {
        take(encoded)
    }

    /// Reads what [`Replies::encode`] wrote.
    pub fn decode(mut bytes: Bytes) -> Option<Replies> {
        let mut replies = Vec::new();
        while !bytes.is_empty() {
            replies.push(Replies::take_first(&mut bytes)?);
        }
        Some(Replies(replies))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(lines: &[&str]) -> Request {
        let args = |line: &&str| {
            let words = line.split(' ');
            words
                .map(|word| Bytes::copy_from_slice(word.as_bytes()))
                .collect()
        };
        Request {
            protocol: Protocol::Resp3,
            commands: lines.iter().map(args).collect(),
            waits_ms: None,
        }
    }

    /// Lost without it: a leader carries out something else than what a client asked of another node.
    #[test]
    fn requests_are_read_as_they_were_written() {
        let sent = request(&["set a 1", "get a", "dbsize"]);
        let bytes = sent.encode();
        assert_eq!(Request::decode(bytes.clone()), Some(sent));
        assert_eq!(Request::decode(bytes.slice(..bytes.len() - 1)), None);
        let waits = Request {
            waits_ms: Some(7),
            ..request(&["blpop a 0.007"])
        };
        assert_eq!(Request::decode(waits.encode()), Some(waits));
        assert_eq!(Request::decode(Bytes::new()), None);
        let replies = Replies(vec![Bytes::from_static(b"+OK\r\n"), Bytes::new()]);
        assert!(Replies::each(&replies.encode()).eq(replies.0.iter().map(|it| &it[..])));
        assert_eq!(Replies::decode(replies.encode()), Some(replies));
    }

    /// Lost without it: subscribers hear nothing of what a transaction publishes, or its reply names another command's count.
    #[test]
    fn what_was_published_stands_behind_the_replies() {
        let published = |command, is_sharded| Published {
            command,
            is_sharded,
            channel: "news".into(),
            text: "x".into(),
        };
        let all = vec![published(Some(1), false), published(None, true)];
        let only_replies = Replies(vec!["+OK\r\n".into(), ":0\r\n".into()]);
        let mut answers = Answers::default();
        answers.push(&Reply::OK, Protocol::Resp2);
        answers.push(&Reply::Integer(0), Protocol::Resp2);
        answers.push_published(all.clone());
        let mut replies = Replies::decode(answers.encode()).unwrap();
        assert_eq!(replies.take_published(2), all);
        assert_eq!(replies, only_replies);
        assert_eq!(replies.take_published(2), []);
    }

    /// Lost without it: a write is answered without being logged, or each read costs an fsync.
    #[test]
    fn who_only_reads_is_known_before() {
        assert!(request(&["get a", "DBSIZE", "exists a b"]).only_reads());
        for line in ["set a 1", "incr a", "flushdb", "FLUSHALL async", "del a"] {
            assert!(!request(&["get a", line]).only_reads(), "{line}");
        }
    }
}
