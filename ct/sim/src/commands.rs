//! The history of client commands on the Raft keyspace, with their replies.

use bytes::Bytes;
use rkv_groups::{Failure, Replies, Request};
use rkv_resp::Protocol;

/// An operation on one key. Each written number is unique.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandOp {
    /// INCR.
    Increment,
    /// GET of a counter.
    Count,
    /// RPUSH.
    Push(u64),
    /// LRANGE of a whole list.
    List,
    /// SET.
    Set(u64),
    /// GET of a register, which is a key that [`CommandOp::Set`] writes.
    Get,
    /// RPUSH to a queue, which is a list that clients also pop from.
    Enqueue(u64),
    /// Removes the head of a queue. The reply is the element, or empty.
    Dequeue {
        /// The command that removes it.
        pop: Pop,
        /// The timeout of a blocking command; 0 blocks indefinitely.
        timeout_ms: u64,
    },
    /// LRANGE of a whole queue.
    Queue,
    /// XADD with the ID `0-*`, so that the reply is the entry's position, counted from 1.
    Append(u64),
    /// XRANGE of a whole stream. The reply has the position and the value of each entry.
    Range,
    /// XREAD BLOCK. The reply is like that of [`CommandOp::Range`].
    Follow {
        /// The position to read after; `None` is `$`.
        after: Option<u64>,
        /// The timeout; 0 blocks indefinitely.
        timeout_ms: u64,
    },
    /// SET NX GET PX of a lease. The reply is the current holder, or empty on success.
    Acquire {
        /// The new holder.
        holder: u64,
        /// The TTL of the lease.
        ttl_ms: u64,
    },
    /// GET of a lease.
    Holder,
    /// SET of an item, which is a key that scans look for.
    Create,
    /// DEL of an item.
    Delete,
    /// One page of SCAN from a cursor. The reply is the next cursor, then the numbers of the items.
    Scan(u64),
}

/// A command that removes the head of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pop {
    /// LPOP, which does not block.
    Lpop,
    /// BLPOP.
    Blpop,
    /// BLMPOP.
    Blmpop,
    /// BLMOVE to another list in the same slot.
    Blmove,
}

/// The name of an item is this prefix and its number.
pub const ITEM_PREFIX: &str = "item";
/// The name of a lease that is a hash field is this prefix and a number. Odd numbers are fields of one
/// large hash, and each even number has a small hash of its own.
pub const FIELD_LEASE_PREFIX: &str = "field";
/// The length of a value that keeps a hash from being packed.
const PADDING_BYTES: usize = 2_100;
/// The only field of a stream entry.
const FIELD: &str = "value";
/// Small, so that a scan spans splits, merges and leader changes.
const SCAN_COUNT: u32 = 6;

impl CommandOp {
    /// Returns the Redis command line for this operation on `key`.
    pub fn line(self, key: &str) -> String {
        match self {
            CommandOp::Increment => format!("incr {key}"),
            CommandOp::Count | CommandOp::Get | CommandOp::Holder => format!("get {key}"),
            CommandOp::Push(number) | CommandOp::Enqueue(number) => format!("rpush {key} {number}"),
            CommandOp::List | CommandOp::Queue => format!("lrange {key} 0 -1"),
            CommandOp::Set(number) => format!("set {key} {number}"),
            CommandOp::Dequeue { pop, timeout_ms } => {
                let seconds = timeout_ms as f64 / 1_000.0;
                match pop {
                    Pop::Lpop => format!("lpop {key}"),
                    Pop::Blpop => format!("blpop {key} {seconds}"),
                    Pop::Blmpop => format!("blmpop {seconds} 1 {key} left"),
                    Pop::Blmove => format!("blmove {key} {{{key}}}done left right {seconds}"),
                }
            }
            CommandOp::Append(number) => format!("xadd {key} 0-* {FIELD} {number}"),
            CommandOp::Range => format!("xrange {key} - +"),
            CommandOp::Follow { after, timeout_ms } => {
                let id = after.map_or("$".to_owned(), |position| format!("0-{position}"));
                format!("xread block {timeout_ms} streams {key} {id}")
            }
            CommandOp::Acquire { holder, ttl_ms } => {
                format!("set {key} {holder} nx get px {ttl_ms}")
            }
            CommandOp::Create => format!("set {key} 1"),
            CommandOp::Delete => format!("del {key}"),
            CommandOp::Scan(cursor) => format!("scan {cursor} count {SCAN_COUNT}"),
        }
    }

    /// Returns the command lines of the request, of which the first gives the reply.
    fn lines(self, key: &str) -> Vec<String> {
        let number = key.strip_prefix(FIELD_LEASE_PREFIX);
        let Some(number) = number.and_then(|it| it.parse::<u32>().ok()) else {
            return vec![self.line(key)];
        };
        let is_large = number % 2 == 1;
        let hash = if is_large { "leases" } else { key };
        let mut lines = vec![format!("hget {hash} {key}")];
        if let CommandOp::Acquire { holder, ttl_ms } = self {
            lines.push(format!(
                "hsetex {hash} fnx px {ttl_ms} fields 1 {key} {holder}"
            ));
            let padding = || format!("hsetnx {hash} padding {}", "x".repeat(PADDING_BYTES));
            lines.extend(is_large.then(padding));
        }
        lines
    }

    /// Returns the timeout of a blocking command, 0 if it blocks indefinitely, and `None` for a
    /// command that does not block.
    pub fn timeout_ms(self) -> Option<u64> {
        match self {
            CommandOp::Dequeue { pop: Pop::Lpop, .. } => None,
            CommandOp::Dequeue { timeout_ms, .. } | CommandOp::Follow { timeout_ms, .. } => {
                Some(timeout_ms)
            }
            _ => None,
        }
    }
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandOutcome {
    /// No definite reply: the command may have taken effect, or may still do so.
    Unknown,
    /// The command was not executed and never will be.
    Nothing,
    /// The command took effect, and its reply contained these numbers.
    Done(Vec<u64>),
}

/// One command.
#[derive(Debug, Clone)]
pub struct Command {
    /// The key.
    pub key: String,
    /// The operation.
    pub deed: CommandOp,
    /// The moment at which it began: a position in the order of all starts and completions.
    pub began: u64,
    /// The moment at which it completed, or `u64::MAX` if its outcome is unknown.
    pub ended: u64,
    /// The outcome.
    pub fate: CommandOutcome,
    /// The completion time in milliseconds, by [`Commands::now_ms`].
    pub ended_ms: u64,
    /// The time at which it began.
    pub began_ms: u64,
    /// The value of [`Commands::skew_ms`] when it ended.
    pub skew_ms: u64,
    /// For XREAD with `$`: a moment by which the ID must have been resolved, if one is known.
    pub resolved_by: Option<u64>,
}

impl Command {
    /// Returns the numbers in the reply, or `None` unless the command succeeded.
    pub fn reply(&self) -> Option<&[u64]> {
        match &self.fate {
            CommandOutcome::Done(reply) => Some(reply),
            CommandOutcome::Unknown | CommandOutcome::Nothing => None,
        }
    }
}

/// All commands of a run.
#[derive(Debug, Default)]
pub struct Commands {
    /// The commands in start order. The index of a command is its number.
    pub all: Vec<Command>,
    /// The current time, which the caller sets if commands are to be timestamped.
    pub now_ms: u64,
    /// The largest difference between the errors of any two wall clock readings so far.
    pub skew_ms: u64,
    moment: u64,
    /// A description of the first unexpected reply.
    odd: Option<String>,
}

impl Commands {
    /// Records the start of a command. Returns its number and the request to send.
    pub fn begins(&mut self, key: &str, deed: CommandOp) -> (usize, Request) {
        let words = |line: &String| line.split(' ').map(|it| it.to_owned().into()).collect();
        let commands: Vec<Vec<Bytes>> = deed.lines(key).iter().map(words).collect();
        let request = Request {
            protocol: Protocol::Resp2,
            waits_ms: rkv_types::command::waits_ms(&commands[0]),
            commands,
        };
        (self.note(key, deed), request)
    }

    /// Records the start of a command and returns its number.
    pub fn note(&mut self, key: &str, deed: CommandOp) -> usize {
        self.moment += 1;
        self.all.push(Command {
            key: key.to_owned(),
            deed,
            began: self.moment,
            ended: u64::MAX,
            fate: CommandOutcome::Unknown,
            ended_ms: 0,
            began_ms: self.now_ms,
            skew_ms: 0,
            resolved_by: None,
        });
        self.all.len() - 1
    }

    /// Records that the `$` of an XREAD must have been resolved by now.
    pub fn mark_resolved(&mut self, number: usize) {
        self.all[number].resolved_by.get_or_insert(self.moment);
    }

    /// Parses the result of a command and records its outcome.
    pub fn ends(&mut self, number: usize, result: &Result<Bytes, Failure>) {
        match result {
            _ if is_out_of_memory(result) => self.end(number, CommandOutcome::Nothing),
            Ok(replies) => match numbers(&self.all[number], replies) {
                Some(numbers) => self.end(number, CommandOutcome::Done(numbers)),
                None => self.end_oddly(number, &format!("{replies:?}")),
            },
            Err(Failure::NoLeader) => self.end(number, CommandOutcome::Nothing),
            Err(Failure::Unknown) => self.end(number, CommandOutcome::Unknown),
            Err(Failure::Refused(text)) => self.end_oddly(number, text),
        }
    }

    /// Records the outcome of a command. An unknown outcome leaves the command open, because it may
    /// take effect at any later time.
    pub fn end(&mut self, number: usize, fate: CommandOutcome) {
        self.moment += 1;
        let command = &mut self.all[number];
        if fate != CommandOutcome::Unknown {
            command.ended = self.moment;
        }
        command.fate = fate;
        command.ended_ms = self.now_ms;
        command.skew_ms = self.skew_ms;
    }

    /// Records a reply that is never valid for this kind of command.
    pub fn end_oddly(&mut self, number: usize, reply: &str) {
        let command = &self.all[number];
        let why = format!("{command:?} got the unexpected reply {reply}");
        self.odd.get_or_insert(why);
    }

    /// Returns a description of the first unexpected reply, if there was one.
    pub fn odd(&self) -> Option<&String> {
        self.odd.as_ref()
    }

    /// Returns the commands on `key` that took effect or may have.
    pub fn of<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a Command> {
        let counts =
            move |command: &&Command| command.key == key && command.fate != CommandOutcome::Nothing;
        self.all.iter().filter(counts)
    }
}

/// Returns whether a command was rejected with `-OOM`.
pub fn is_out_of_memory(result: &Result<Bytes, Failure>) -> bool {
    match result {
        Ok(replies) => first_reply(replies).is_some_and(|reply| reply.starts_with(b"-OOM ")),
        Err(Failure::Refused(text)) => text.starts_with("OOM "),
        Err(_) => false,
    }
}

fn first_reply(replies: &Bytes) -> Option<Bytes> {
    let replies = Replies::decode(replies.clone())?.0;
    let (first, others) = replies.split_first()?;
    let is_integer = |reply: &Bytes| reply.starts_with(b":");
    others.iter().all(is_integer).then(|| first.clone())
}

/// Returns the integers, numeric strings and stream positions in the only reply, or `None` if it
/// is an error or contains anything unexpected.
fn numbers(command: &Command, replies: &Bytes) -> Option<Vec<u64>> {
    let reply = first_reply(replies)?;
    let lines = str::from_utf8(&reply).ok()?.split_terminator("\r\n");
    let mut values = lines.filter(|line| !line.starts_with(['$', '*', '+']));
    if let CommandOp::Scan(_) = command.deed {
        let cursor = values.next()?;
        let items = values.filter_map(|key| key.strip_prefix(ITEM_PREFIX));
        let all = std::iter::once(cursor).chain(items);
        return all.map(|number| number.parse().ok()).collect();
    }
    let values = values.filter(|value| *value != command.key && *value != FIELD);
    let numbers = values.map(|value| value.trim_start_matches(':').trim_start_matches("0-"));
    numbers.map(|number| number.parse().ok()).collect()
}

/// Builds histories for the tests of the checks.
#[cfg(test)]
pub(crate) mod testing {
    use super::*;

    /// The end of a command that has no reply.
    pub(crate) const NEVER: u64 = u64::MAX;

    /// A command on the key `key`: its beginning, its end and its reply.
    pub(crate) type Step<'a> = (CommandOp, u64, u64, &'a [u64]);

    /// Returns a history in which each moment is also the time in milliseconds.
    pub(crate) fn history(steps: &[Step<'_>]) -> Commands {
        let all = steps.iter().map(|&(deed, began, ended, reply)| Command {
            key: "key".to_owned(),
            deed,
            began,
            ended,
            fate: match ended {
                NEVER => CommandOutcome::Unknown,
                _ => CommandOutcome::Done(reply.to_vec()),
            },
            ended_ms: ended,
            began_ms: began,
            skew_ms: 0,
            resolved_by: None,
        });
        Commands {
            all: all.collect(),
            ..Commands::default()
        }
    }

    /// Returns BLPOP with a timeout.
    pub(crate) fn blpop(timeout_ms: u64) -> CommandOp {
        let pop = Pop::Blpop;
        CommandOp::Dequeue { pop, timeout_ms }
    }

    /// Asserts that a check fails, and for the expected reason.
    #[track_caller]
    pub(crate) fn assert_caught(result: Result<(), String>, reason: &str) {
        let violation = result.expect_err("the anomaly goes unnoticed");
        assert!(violation.contains(reason), "{violation}");
    }
}
