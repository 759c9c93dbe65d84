//! Carries out the commands of a request over a table that it does not change.

use bytes::Bytes;
use rkv_resp::acl::{Rules, User};
use rkv_resp::command::by_text;
use rkv_resp::{CommandError, Reply, integer};
use rkv_ring::Slot;
use rkv_ring::slot::SLOTS;
use rkv_scripts::{Ended, Script, Scripts};
use rkv_types::command::Keys;
use rkv_types::{
    Context, Evaluation, EventClasses, KeyEvent, KnownBlocks, Limits, Nothing, Place, Spec, Table,
    Unreadable,
};

use crate::layers::{Layer, Layered, Plot};
use crate::outcome::Outcome;
use crate::own::Own;
use crate::reach::{CROSSES_SLOTS, keys_of};
use crate::request::{Answers, Published, Request, is_about_each_key};
use crate::script_slots::ScriptSlots;
use crate::space::adds_data;
use crate::watches::Token;

/// What commands are told beside the table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Setting {
    /// The log's time.
    pub(crate) now_ms: u64,
    pub(crate) seed: u64,
    pub(crate) last_id: u64,
    /// How many keys there are.
    pub(crate) keys: i64,
    pub(crate) limits: Limits,
    /// Which keyspace events are wanted.
    pub(crate) classes: EventClasses,
    /// The group's number and generation.
    pub(crate) group: (u64, u32),
    /// The last entry of the log whose writes are seen.
    pub(crate) index: u64,
    /// The slots that commands may touch: the first, and the first behind them.
    pub(crate) slots: (u16, u16),
    /// Whether the keyspace's policy allows more than one shard.
    pub(crate) may_split: bool,
}

impl Setting {
    fn context(&self) -> Context {
        Context {
            now_ms: self.now_ms,
            seed: self.seed,
            last_id: self.last_id,
            limits: self.limits,
            ..Context::default()
        }
    }
}

/// What came out.
#[derive(Debug)]
pub(crate) struct Evaluated {
    pub(crate) outcome: Outcome,
    /// See [`rkv_types::Outcome::ended_ms`].
    pub(crate) ended_ms: Option<u64>,
    /// See [`rkv_types::Outcome::dropped`].
    pub(crate) dropped: Vec<Bytes>,
    /// The keys of commands that wrote.
    pub(crate) changed: Vec<Bytes>,
    /// To be published when it is committed.
    pub(crate) events: Vec<KeyEvent>,
    /// By how many keys slots have more.
    pub(crate) moved: Vec<(u16, i64)>,
    /// Whether a command wrote that may add data.
    pub(crate) adds_data: bool,
    /// Whether the last reply says that there is nothing.
    pub(crate) is_nothing: bool,
    /// Whether it is an error.
    pub(crate) is_error: bool,
    /// See [`rkv_types::Outcome::next_args`].
    pub(crate) next_args: Option<Vec<Bytes>>,
    /// What it knows of sorted sets, but for what it wrote.
    pub(crate) blocks: KnownBlocks,
}

/// So much one entry may always hold.
const LEAST_ENTRY: usize = 16 << 20;

/// Commands that are being carried out one after the other.
struct Run<'a> {
    setting: Setting,
    /// What they have done since all was emptied, if it was.
    on: Evaluation<'a>,
    done: Done,
    next_args: Option<Vec<Bytes>>,
    /// Of a script: what its commands may do; none: everything.
    rules: Option<Rules>,
    /// Which command is carried out; none: one of a script.
    at: Option<usize>,
    /// So many commands are not carried out: what they rely on has changed.
    void: usize,
}

/// What else commands have done.
#[derive(Default)]
struct Done {
    empties: bool,
    adds_data: bool,
    /// What was written before that, in bytes.
    bytes: usize,
    /// See [`rkv_types::Outcome::ended_ms`], before that.
    ended_ms: Option<u64>,
    changed: Vec<Bytes>,
    published: Vec<Published>,
    events: Vec<KeyEvent>,
}

fn most_bytes(limits: &Limits) -> usize {
    limits.value_bytes.saturating_mul(2).max(LEAST_ENTRY)
}

fn too_much(what: &str, most: usize) -> String {
    format!(
        "ERR {what} more than {most} bytes, which is what goes together (twice limits.value_bytes, or 16 MiB): ask for less at a time; \
         nothing was applied"
    )
}

/// From so many commands on it pays to say before which keys they are about.
const MANY: usize = 4;
/// A first argument that is longer is a script, or no key worth it.
const KEY_BYTES: usize = 128;

/// Where the own entry of each command's first key lies; none where it is that of the command before. What the engine holds there in
/// memory is on its way then.
fn places(request: &Request, plot: &Plot<'_>) -> Vec<Option<Bytes>> {
    if request.commands.len() < MANY {
        return Vec::new();
    }
    let mut last = None;
    let keys = request.commands.iter().map(|args| {
        let key = args.get(1).filter(|key| key.len() <= KEY_BYTES);
        key.filter(|_| std::mem::replace(&mut last, key) != key)
    });
    let keys = Vec::from_iter(keys);
    let bytes = |key: &&Bytes| Place::head_bytes(key);
    let mut buffer = Vec::with_capacity(keys.iter().flatten().map(bytes).sum());
    for key in keys.iter().flatten() {
        Place::default().put_head(&mut buffer, key);
    }
    let mut buffer = Bytes::from(buffer);
    let place = |key: &Option<&Bytes>| Some(buffer.split_to(bytes(key.as_ref()?)));
    let places = Vec::from_iter(keys.iter().map(place));
    plot.expect(places.iter().flatten());
    places
}

/// Carries out `request` over `layers`, the uppermost first, and the plot below them. An error is what its client is told; nothing
/// holds then.
pub(crate) fn evaluate(
    request: &Request,
    layers: &[&Layer],
    plot: &Plot<'_>,
    setting: Setting,
    scripts: Option<&mut Scripts>,
) -> Result<Evaluated, String> {
    let blocks = KnownBlocks::default();
    evaluate_knowing(request, layers, plot, setting, scripts, blocks)
}

/// The same, where `blocks` are as these layers have them.
pub(crate) fn evaluate_knowing(
    request: &Request,
    layers: &[&Layer],
    plot: &Plot<'_>,
    setting: Setting,
    mut scripts: Option<&mut Scripts>,
    blocks: KnownBlocks,
) -> Result<Evaluated, String> {
    let below = Layered {
        layers,
        plot: *plot,
    };
    let mut places = places(request, plot).into_iter();
    let mut run = Run::new(&below, setting);
    run.on.knows_blocks(blocks);
    run.on.expect_writes(request.commands.len());
    run.done.changed.reserve(request.commands.len());
    let mut replies = Answers::with_room_for(request.commands.len());
    let most = most_bytes(&setting.limits);
    let mut last = Reply::OK;
    for (at, args) in request.commands.iter().enumerate() {
        run.at = Some(at);
        if let Some(Some(place)) = places.next() {
            run.on.expect(place);
        }
        last = match run.void {
            0 => {
                let reply = run.command(args, scripts.as_deref_mut());
                reply.map_err(|error| format!("ERR {error}"))?
            }
            _ => {
                run.void -= 1;
                Reply::Null
            }
        };
        replies.push(&last, request.protocol);
        if replies.bytes() > most {
            return Err(too_much("the replies take", most));
        }
    }
    let Run {
        mut on,
        done,
        next_args,
        ..
    } = run;
    let blocks = on.take_blocks();
    replies.push_published(done.published);
    let (keys, made) = (on.keys(), on.finish());
    let outcome = Outcome {
        empties: done.empties,
        keys,
        last_id: made.last_id,
        replies: replies.encode(),
        writes: made.writes,
    };
    if outcome.bytes() > most {
        return Err(too_much("these commands write and answer", most));
    }
    Ok(Evaluated {
        is_nothing: matches!(last, Reply::Null | Reply::NullArray),
        is_error: matches!(last, Reply::Error(_)),
        outcome,
        ended_ms: made.ended_ms.max(done.ended_ms),
        dropped: made.dropped,
        changed: done.changed,
        adds_data: done.adds_data,
        events: done.events,
        moved: made.moved,
        next_args,
        blocks,
    })
}

impl<'a> Run<'a> {
    fn new(below: &'a dyn Table, setting: Setting) -> Run<'a> {
        Run {
            on: Evaluation::new(below, setting.context()),
            setting,
            done: Done::default(),
            next_args: None,
            rules: None,
            at: None,
            void: 0,
        }
    }

    fn command(
        &mut self,
        args: &[Bytes],
        scripts: Option<&mut Scripts>,
    ) -> Result<Reply, Unreadable> {
        let Some(own) = Own::find(args) else {
            return self.evaluate(args);
        };
        if let Err(error) = own.check(args) {
            return Ok(error.into());
        }
        match own {
            Own::Watch => self.watch(&args[1..]),
            Own::Script {
                is_digest: true, ..
            } => Ok(Reply::error(
                "NOSCRIPT No matching script. Please use EVAL.",
            )),
            Own::Script {
                only_reads,
                is_limited,
                ..
            } => {
                let Some(scripts) = scripts else {
                    return Ok(Reply::error("ERR scripts are not run here"));
                };
                let (args, rules) = match args.split_last() {
                    Some((rules, args)) if is_limited => {
                        match User::parse(&String::from_utf8_lossy(rules)) {
                            Ok(user) => (args, Some(user.rules)),
                            // It may be newer than this program.
                            Err(why) => {
                                let text = format!("ERR a rule of this user is not known: {why}");
                                return Ok(Reply::error(text));
                            }
                        }
                    }
                    _ => (args, None),
                };
                self.script(args, only_reads, rules, scripts)
            }
            own => Ok(self.answer(own, args)),
        }
    }

    /// Commands that need no key.
    fn answer(&mut self, own: Own, args: &[Bytes]) -> Reply {
        match own {
            Own::Flush => self.flush(args),
            Own::Count => Reply::Integer(self.all_keys()),
            Own::Watched if args[1] == Own::HELD => Reply::OK,
            Own::Watched => {
                let void = integer::parse(&args[1]).and_then(|count| count.try_into().ok());
                self.void = void.unwrap_or(0);
                Reply::Null
            }
            Own::Time => {
                let now_ms = self.setting.now_ms;
                let parts = [now_ms / 1_000, now_ms % 1_000 * 1_000];
                Reply::bulks(parts.map(|part| part.to_string()))
            }
            // Who hears it is known once it is published.
            Own::Publish { is_sharded } => {
                self.done.published.push(Published {
                    command: self.at,
                    is_sharded,
                    channel: args[1].clone(),
                    text: args[2].clone(),
                });
                Reply::Integer(0)
            }
            Own::Ping if args.len() == 1 => Reply::PONG,
            Own::Ping | Own::Echo => Reply::Bulk(args[1].clone()),
            Own::Machine(_) => Reply::error("ERR this keyspace has no machine"),
            Own::Stale => Reply::error("ERR only replicas are asked so"),
            Own::Unwatch | Own::Watch | Own::Script { .. } => Reply::OK,
        }
    }

    /// A command on some keys.
    fn evaluate(&mut self, args: &[Bytes]) -> Result<Reply, Unreadable> {
        let spec = match rkv_types::command::find(args) {
            Ok(spec) => spec,
            Err(error) => return Ok(error.into()),
        };
        if self.is_elsewhere(spec, args) {
            return Ok(Reply::error(CROSSES_SLOTS));
        }
        let before = self.on.bytes();
        self.on.answers_client(self.at.is_some());
        let (classes, events) = (self.setting.classes, &mut self.done.events);
        let reply = match spec.writes && classes.is_on() {
            true => self.on.run_with_events(spec, args, classes, events)?,
            false => self.on.run_found(spec, args)?,
        };
        if self.on.bytes() != before {
            self.done.adds_data = self.done.adds_data || adds_data(spec.name, args);
            match spec.keys {
                Keys::First(1) if self.done.changed.last() == Some(&args[1]) => {}
                // Of most commands, without a list of its own.
                Keys::First(1) => self.done.changed.push(args[1].clone()),
                _ => {
                    let keys = spec.keys_of(args).into_iter().cloned();
                    self.done.changed.extend(keys);
                }
            }
        }
        self.next_args = self.on.take_next_args();
        self.setting.seed = self.setting.seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) + 1;
        Ok(self.goes_on(args, reply))
    }

    /// Returns whether the command names a key that this shard does not have.
    fn is_elsewhere(&self, spec: &Spec, args: &[Bytes]) -> bool {
        let (first, end) = self.setting.slots;
        let is_here = |key: &Bytes| (first..end).contains(&Slot::of(key).0);
        (first, end) != (0, SLOTS) && !spec.keys_of(args).into_iter().all(is_here)
    }

    /// A SCAN that has seen all keys of this shard goes on with the next one.
    fn goes_on(&self, args: &[Bytes], mut reply: Reply) -> Reply {
        let (_, end) = self.setting.slots;
        if end < SLOTS
            && args[0].eq_ignore_ascii_case(b"scan")
            && let Reply::Array(parts) = &mut reply
            && let Some(cursor) = parts.first_mut().filter(|it| **it == Reply::bulk("0"))
        {
            *cursor = Reply::bulk(rkv_types::scan_from(end).to_string());
        }
        reply
    }

    /// EVAL and its kin: `args` has the script's text, how many keys there are, the keys, and what else it is given.
    fn script(
        &mut self,
        args: &[Bytes],
        only_reads: bool,
        rules: Option<Rules>,
        scripts: &mut Scripts,
    ) -> Result<Reply, Unreadable> {
        let Some(count) = integer::parse(&args[2]) else {
            return Ok(CommandError::NotInteger.into());
        };
        let split = usize::try_from(count).map(|count| args[3..].split_at_checked(count));
        let (keys, argv) = match split {
            Ok(Some(split)) => split,
            Ok(None) => {
                let text = "ERR Number of keys can't be greater than number of args";
                return Ok(Reply::error(text));
            }
            Err(_) => return Ok(Reply::error("ERR Number of keys can't be negative")),
        };
        let script = Script {
            source: &args[1],
            keys,
            args: argv,
            seed: self.setting.seed,
        };
        let setting = Setting {
            keys: self.all_keys(),
            last_id: self.on.last_id(),
            ..self.setting
        };
        let mut inner = Run::new(self.on.table(), setting);
        inner.rules = rules;
        let mut unreadable = None;
        let is_brief = scripts.is_brief();
        let slots = ScriptSlots::of(keys, setting.slots, setting.may_split);
        let mut call = |args: Vec<Bytes>| {
            if let Some(slots) = &slots {
                slots.check(&args)?;
            }
            if is_brief && is_about_each_key(&args) {
                return Err("ERR this takes long".to_owned());
            }
            let reply = inner.command_of_script(&args, only_reads);
            let most = most_bytes(&setting.limits);
            match reply {
                Err(error) => {
                    let text = error.to_string();
                    unreadable = Some(error);
                    Err(text)
                }
                Ok(_) if inner.bytes() > most => Err(format!(
                    "ERR the script was ended: it writes more than {most} bytes (twice limits.value_bytes, or 16 MiB); nothing of it was applied"
                )),
                Ok(reply) => Ok(reply),
            }
        };
        let result = scripts.run(script, &mut call);
        if let Some(error) = unreadable {
            return Err(error);
        }
        Ok(match result {
            Ok(reply) => {
                let Run {
                    on, done, setting, ..
                } = inner;
                let made = on.finish();
                self.take_over(made, done);
                self.setting.seed = setting.seed;
                reply
            }
            Err(Ended(text)) => Reply::error(text),
        })
    }

    fn command_of_script(&mut self, args: &[Bytes], only_reads: bool) -> Result<Reply, Unreadable> {
        let own = Own::find(args);
        let found = match own {
            Some(own) => own.check(args).map(|()| own.writes()),
            None => rkv_types::command::find(args).map(|spec| spec.writes),
        };
        match (found, own) {
            (Err(CommandError::WrongArity(_)), _) => Ok(Reply::error(
                "ERR Wrong number of args calling Redis command from script",
            )),
            (Err(_), _) if by_text(&args[0]).is_some() => Ok(Reply::error(
                "ERR This Redis command is not allowed from script",
            )),
            (Err(_), _) => Ok(Reply::error("ERR Unknown Redis command called from script")),
            (Ok(true), _) if only_reads => Ok(Reply::error(
                "ERR Write commands are not allowed from read-only scripts.",
            )),
            (
                _,
                Some(
                    Own::Watch
                    | Own::Unwatch
                    | Own::Watched
                    | Own::Stale
                    | Own::Machine(_)
                    | Own::Script { .. },
                ),
            ) => Ok(Reply::error(
                "ERR This Redis command is not allowed from script",
            )),
            (_, own) => match self.refusal_by_rules(args) {
                Some(refusal) => Ok(refusal),
                None => match own {
                    Some(own) => Ok(self.answer(own, args)),
                    None => self.evaluate(args),
                },
            },
        }
    }

    /// The error for a script's command that its user may not ask for.
    fn refusal_by_rules(&self, args: &[Bytes]) -> Option<Reply> {
        let rules = self.rules.as_ref()?;
        let keys = keys_of(args).unwrap_or_default();
        let denied = rules.check(args, &keys).err()?;
        Some(denied.reply_to_script())
    }

    /// What a script has done holds.
    fn take_over(&mut self, made: rkv_types::Outcome, done: Done) {
        if done.empties {
            self.empty();
        }
        self.on.take_over(made);
        self.done.bytes += done.bytes;
        self.done.adds_data |= done.adds_data;
        self.done.ended_ms = self.done.ended_ms.max(done.ended_ms);
        self.done.changed.extend(done.changed);
        self.done.published.extend(done.published);
        self.done.events.extend(done.events);
    }

    /// All bytes that were written.
    fn bytes(&self) -> usize {
        self.done.bytes + self.on.bytes()
    }

    /// WATCH
    fn watch(&mut self, keys: &[Bytes]) -> Result<Reply, Unreadable> {
        let mut ends_ms = Vec::with_capacity(keys.len());
        for key in keys {
            let end = self.evaluate(&[Bytes::from_static(b"pexpiretime"), key.clone()])?;
            ends_ms.push(match end {
                Reply::Integer(end @ 1..) => end.unsigned_abs(),
                _ => 0,
            });
        }
        let token = Token {
            group: self.setting.group,
            index: self.setting.index,
            ends_ms,
        };
        Ok(Reply::Bulk(token.encode()))
    }

    fn all_keys(&self) -> i64 {
        match self.done.empties {
            true => self.on.keys(),
            false => self.setting.keys + self.on.keys(),
        }
    }

    /// Nothing of all that was there is found from now on.
    fn empty(&mut self) {
        let setting = Setting {
            last_id: self.on.last_id(),
            ..self.setting
        };
        let before = std::mem::replace(&mut self.on, Evaluation::new(&Nothing, setting.context()));
        self.done.bytes += before.bytes();
        self.done.ended_ms = self.done.ended_ms.max(before.finish().ended_ms);
        self.done.empties = true;
    }

    /// FLUSHDB and FLUSHALL; both ways of them are as quick.
    fn flush(&mut self, args: &[Bytes]) -> Reply {
        match args {
            [_] => {}
            [_, how] if how.eq_ignore_ascii_case(b"async") || how.eq_ignore_ascii_case(b"sync") => {
            }
            _ => return CommandError::Syntax.into(),
        }
        self.empty();
        Reply::OK
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rkv_resp::Protocol;
    use rkv_storage::Faults;
    use rkv_storage::direct::Direct;
    use rkv_storage::memory::Memory;

    use super::*;
    use crate::ground::Ground;
    use crate::own::limited;
    use crate::request::Replies;

    fn run(lines: &[&str], below: &Layer, keys: i64) -> (String, Outcome) {
        let args = |line: &&str| {
            let words = line.split(' ');
            words
                .map(|word| Bytes::copy_from_slice(word.as_bytes()))
                .collect()
        };
        run_all(lines.iter().map(args).collect(), below, keys)
    }

    fn run_all(commands: Vec<Vec<Bytes>>, below: &Layer, keys: i64) -> (String, Outcome) {
        let store = Direct::new(Arc::new(Memory::new()), Faults::default());
        let mut scripts = Scripts::new(Default::default(), Default::default());
        let request = Request {
            protocol: Protocol::Resp2,
            commands,
            waits_ms: None,
        };
        let setting = Setting {
            now_ms: 1_000,
            seed: 1,
            last_id: 0,
            keys,
            limits: Limits::default(),
            classes: EventClasses::default(),
            group: (1, 1),
            index: 0,
            slots: (0, SLOTS),
            may_split: false,
        };
        let ground = Ground::new(0..SLOTS, 1);
        let plot = Plot {
            store: &store,
            ground: &ground,
        };
        let evaluated = evaluate(&request, &[below], &plot, setting, Some(&mut scripts)).unwrap();
        let replies = Replies::decode(evaluated.outcome.replies.clone()).unwrap();
        let replies = String::from_utf8(replies.0.concat()).unwrap();
        (replies.replace("\r\n", " "), evaluated.outcome)
    }

    /// Lost without it: the commands of a MULTI do not see each other, or DBSIZE is wrong for ever.
    #[test]
    fn commands_see_those_before_them_and_keys_are_counted() {
        let (replies, first) = run(
            &["incr a", "incr a", "set b x", "dbsize"],
            &Layer::default(),
            5,
        );
        assert_eq!(replies, ":1 :2 +OK :7 ");
        assert_eq!((first.keys, first.writes.len()), (2, 2));
        let mut below = Layer::default();
        below.write(1, first.writes);
        let (replies, second) = run(&["get a", "del a c", "exists a b"], &below, 7);
        assert_eq!(replies, "$1 2 :1 :1 ");
        assert_eq!(second.keys, -1);
        let lines = ["set c x", "flushdb", "get b", "set d x", "dbsize"];
        let (replies, third) = run(&lines, &below, 7);
        assert_eq!(replies, "+OK +OK $-1 +OK :1 ");
        assert_eq!(
            (third.empties, third.keys, third.writes.len()),
            (true, 1, 1)
        );
    }
    /// Lost without it: whoever may run scripts may do anything by them.
    #[test]
    fn a_script_does_what_its_user_may() {
        let replies = |source: &str| {
            let args = ["EVAL", source, "1", "cache:1"];
            let args = args.map(|arg| Bytes::copy_from_slice(arg.as_bytes()));
            let limited = limited(&args, || {
                "~cache:* resetchannels -@all +get +publish".to_owned()
            });
            run_all(vec![limited], &Layer::default(), 0).0
        };
        let no = "-ERR The user executing the script can't";
        for (source, expected) in [
            ("return redis.call('get', KEYS[1])", "$-1 ".to_owned()),
            (
                "return redis.pcall('get', 'other')",
                format!("{no} access at least one of the keys mentioned in the command arguments "),
            ),
            (
                "return redis.pcall('set', KEYS[1], 'x')",
                format!("{no} run this command or subcommand "),
            ),
            (
                "return redis.pcall('publish', 'news', 'x')",
                format!("{no} publish to the channel mentioned in the command "),
            ),
        ] {
            assert_eq!(replies(source), expected, "{source}");
        }
    }
}
