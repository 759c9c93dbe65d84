//! Differential testing: runs generated command sequences on redis-server and on database 1 of a
//! node, and compares every reply and the final contents.
//!
//! A seed determines one sequence and its protocol version. Each sequence starts from an empty
//! database and is pipelined. A sequence with a difference is shrunk to a short reproduction.
//!
//! In reading order: `peer` (the version of redis-server), `grammar` (the command templates),
//! `generator` (mutation and transactions), `value` (parsed replies), `compare` (the differences
//! that are allowed). `connections` is a separate mode, with several connections to three nodes.
//! `concurrent` is another, with overlapping commands on quorum keyspaces.

mod compare;
pub mod concurrent;
pub mod connections;
mod generator;
mod grammar;
#[cfg(test)]
mod key_access;
mod peer;
mod value;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use rkv_resp::Protocol;

pub use self::compare::Listed;
use self::generator::{Generator, Step};
use self::grammar::Grammar;
use self::peer::Peer;
use self::value::Value;
use crate::redis::Redis;

/// Maximum number of replays spent on shrinking one sequence.
const MAX_SHRINK_RUNS: usize = 120;
/// Maximum number of characters printed of a command or a reply.
const MAX_SHOWN: usize = 400;
/// Long enough for a TTL of 1 ms to expire.
const PAUSE: Duration = Duration::from_millis(5);

/// The functions that `grammar.txt` calls. Each runs the command in its arguments on its key.
const LIBRARY: &str = "#!lua name=differential
    local function run(keys, args) return redis.pcall(args[1], keys[1], unpack(args, 2)) end
    redis.register_function('run', run)
    redis.register_function{function_name = 'read', callback = run, flags = {'no-writes'}}";

/// A command name and its arguments.
type Command = Vec<Bytes>;

/// The result of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// Sequences that were run.
    pub sequences: u64,
    /// Generated commands whose replies were compared.
    pub commands: u64,
    /// Those of them that redis-server rejected.
    pub errors: u64,
    /// Keys whose final type, contents and expiry time were compared.
    pub keys: u64,
    /// Replies that differ only in a way that DIFFERENCES.md lists.
    pub listed: BTreeMap<Listed, u64>,
    /// Sequences with any other difference.
    pub failures: u64,
    /// A reproduction of the first failure of each kind.
    pub reproductions: BTreeMap<String, String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for reproduction in self.reproductions.values() {
            writeln!(f, "{reproduction}")?;
        }
        writeln!(
            f,
            "compared {} commands ({} errors) and {} final keys in {} sequences",
            self.commands, self.errors, self.keys, self.sequences
        )?;
        writeln!(f, "listed differences: {:?}", self.listed)?;
        write!(f, "sequences with other differences: {}", self.failures)
    }
}

/// Runs the seeds from `first_seed` on until at least `commands` replies have been compared.
/// Deletes all data in database 1 of both servers, which listen on these loopback ports.
pub fn run(redis: u16, rkv: u16, first_seed: u64, commands: u64) -> Result<Report> {
    let mut pairs = [
        Pair::open(redis, rkv, Protocol::Resp2)?,
        Pair::open(redis, rkv, Protocol::Resp3)?,
    ];
    let grammar = Grammar::load(pairs[0].peer)?;
    let mut report = Report::default();
    while report.commands < commands {
        let seed = first_seed.wrapping_add(report.sequences);
        report.sequences += 1;
        let pair = &mut pairs[(seed % 2) as usize];
        let steps = Generator::new(&grammar, seed).sequence();
        let checked = pair.check(&steps, &mut report);
        let Some(difference) = checked.with_context(|| format!("seed {seed} failed"))? else {
            continue;
        };
        report.failures += 1;
        if let std::collections::btree_map::Entry::Vacant(entry) =
            report.reproductions.entry(difference.kind())
        {
            let (steps, difference) = pair.shrink(steps, difference)?;
            let lines = steps.iter().flatten().map(|args| shown(args) + "\n  ");
            entry.insert(format!(
                "seed {seed}, {:?}:\n  {}{difference}",
                pair.protocol,
                String::from_iter(lines)
            ));
        }
    }
    Ok(report)
}

/// A difference that DIFFERENCES.md does not list.
struct Difference {
    command: Command,
    redis: Value,
    rkv: Value,
}

impl Difference {
    /// Returns a text that is equal for differences that probably have the same cause.
    fn kind(&self) -> String {
        let error = |reply: &Value| {
            reply
                .is_error()
                .then(|| format!("{:.24}", reply.to_string()))
        };
        let errors = (error(&self.redis), error(&self.rkv));
        format!("{} {errors:?}", name(&self.command))
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (redis, rkv) = (self.redis.to_string(), self.rkv.to_string());
        // Long replies are shown from shortly before the first difference. They are ASCII.
        let common = redis.bytes().zip(rkv.bytes()).take_while(|(a, b)| a == b);
        let from = common.count().saturating_sub(MAX_SHOWN / 2);
        writeln!(f, "=> {}", shown(&self.command))?;
        writeln!(f, "     redis: {:.MAX_SHOWN$}", &redis[from..])?;
        writeln!(f, "     rkv:   {:.MAX_SHOWN$}", &rkv[from..])
    }
}

/// Why the comparison of a sequence ends early.
enum Stop {
    /// After a listed difference, the servers hold different data.
    Diverged,
    Different(Box<Difference>),
}

/// A connection to each server.
struct Pair {
    peer: Peer,
    protocol: Protocol,
    redis: Redis,
    rkv: Redis,
}

impl Pair {
    fn open(redis: u16, rkv: u16, protocol: Protocol) -> Result<Pair> {
        let open = |port| {
            let mut connection = Redis::open(port, protocol, None)?;
            let reply = connection.say(b"SELECT 1\r\n")?;
            ensure!(reply == b"+OK\r\n", "SELECT 1 failed on port {port}");
            let reply =
                connection.raw_pipeline(&[command(&["FUNCTION", "LOAD", "REPLACE", LIBRARY])])?;
            ensure!(
                reply[0].starts_with(b"$"),
                "FUNCTION LOAD failed on port {port}"
            );
            Ok(connection)
        };
        let mut redis = open(redis)?;
        let info = redis.say(b"INFO server\r\n")?;
        Ok(Pair {
            peer: Peer::of(&String::from_utf8_lossy(&info))?,
            protocol,
            redis,
            rkv: open(rkv)?,
        })
    }

    /// Runs a sequence and returns its first difference.
    fn check(&mut self, steps: &[Step], report: &mut Report) -> Result<Option<Difference>> {
        let mut commands = vec![command(&["FLUSHDB"])];
        commands.extend(steps.iter().flatten().cloned());
        let mut stop = None;
        for (index, batch) in commands.split(Vec::is_empty).enumerate() {
            if index > 0 {
                std::thread::sleep(PAUSE);
            }
            stop = self.compare(batch, report)?;
            if stop.is_some() {
                break;
            }
        }
        if stop.is_none() {
            let reads = self.final_reads(report)?;
            stop = self.compare(&reads, &mut Report::default())?;
        }
        if stop.is_none() {
            stop = self.compare_order()?;
        }
        Ok(match stop {
            Some(Stop::Different(difference)) => Some(*difference),
            Some(Stop::Diverged) | None => None,
        })
    }

    fn compare(&mut self, commands: &[Command], report: &mut Report) -> Result<Option<Stop>> {
        let redis = self.redis.raw_pipeline(commands).context("redis-server")?;
        let rkv = self.rkv.raw_pipeline(commands).context("rkv")?;
        let mut queued = Vec::new();
        for (args, (redis, rkv)) in commands.iter().zip(redis.iter().zip(&rkv)) {
            report.commands += 1;
            report.errors += u64::from(redis.starts_with(b"-"));
            if args[0] == "MULTI" {
                queued.clear();
            } else if redis == b"+QUEUED\r\n" {
                queued.push(args);
            }
            if redis == rkv {
                continue;
            }
            let (redis, rkv) = (Value::parse(redis), Value::parse(rkv));
            let is_exec = args[0] == "EXEC" && (redis.kind, &redis.text) == (rkv.kind, &rkv.text);
            let replies = match is_exec {
                true => {
                    Vec::from_iter(queued.drain(..).zip(redis.items.into_iter().zip(rkv.items)))
                }
                false => vec![(args, (redis, rkv))],
            };
            for (args, (redis, rkv)) in replies.into_iter().filter(|(_, (a, b))| a != b) {
                let Some(listed) = compare::explain(self.peer, args, &redis, &rkv) else {
                    let command = args.clone();
                    let difference = Difference {
                        command,
                        redis,
                        rkv,
                    };
                    return Ok(Some(Stop::Different(Box::new(difference))));
                };
                *report.listed.entry(listed).or_default() += 1;
                if listed.changes_state(args) {
                    return Ok(Some(Stop::Diverged));
                }
            }
        }
        Ok(None)
    }

    /// Compares the order of the hashes that redis-server stores as listpacks, and of its intsets.
    /// That of other sets depends on members that they no longer have.
    fn compare_order(&mut self) -> Result<Option<Stop>> {
        let keys = Value::parse(&self.redis.say(b"KEYS *\r\n")?).items;
        for key in keys.into_iter().map(|key| Bytes::from(key.text)) {
            let about = |words: &[&str]| [command(words), vec![key.clone()]].concat();
            let queries = [about(&["TYPE"]), about(&["OBJECT", "ENCODING"])];
            let read = match &self.redis.raw_pipeline(&queries)?.concat()[..] {
                b"+hash\r\n$8\r\nlistpack\r\n" => [about(&["HKEYS"])],
                b"+set\r\n$6\r\nintset\r\n" => [about(&["SMEMBERS"])],
                _ => continue,
            };
            let redis = Value::parse(&self.redis.raw_pipeline(&read)?.concat());
            let rkv = Value::parse(&self.rkv.raw_pipeline(&read)?.concat());
            if redis != rkv {
                let [command] = read;
                let difference = Difference {
                    command,
                    redis,
                    rkv,
                };
                return Ok(Some(Stop::Different(Box::new(difference))));
            }
        }
        Ok(None)
    }

    /// Returns commands that read everything that redis-server holds.
    fn final_reads(&mut self, report: &mut Report) -> Result<Vec<Command>> {
        let mut reads = vec![command(&["KEYS", "*"])];
        let keys = Value::parse(&self.redis.raw_pipeline(&reads)?.concat()).items;
        let mut keys = Vec::from_iter(keys.into_iter().map(|key| Bytes::from(key.text)));
        keys.sort();
        let types = Vec::from_iter(keys.iter().map(|key| vec!["TYPE".into(), key.clone()]));
        for (key, kind) in keys.iter().zip(self.redis.raw_pipeline(&types)?) {
            let contents: &[&str] = match &Value::parse(&kind).text[..] {
                // The keys that grammar.txt gives to PFADD.
                b"string" if matches!(key[..], [b'p' | b'g', b'0'..=b'9'] | [b't', b'e', ..]) => {
                    &["PFCOUNT", ""]
                }
                b"string" => &["GET", ""],
                b"list" => &["LRANGE", "", "0", "-1"],
                b"hash" => &["HGETALL", ""],
                b"set" => &["SMEMBERS", ""],
                b"zset" => &["ZRANGE", "", "0", "-1", "WITHSCORES"],
                _ => &["XINFO", "STREAM", "", "FULL", "COUNT", "0"],
            };
            for read in [&["TYPE", ""], &["PEXPIRETIME", ""], contents] {
                let fill = |word: Bytes| if word.is_empty() { key.clone() } else { word };
                reads.push(command(read).into_iter().map(fill).collect());
            }
            report.keys += 1;
        }
        Ok(reads)
    }

    /// Removes ever smaller runs of steps while the same kind of difference remains.
    fn shrink(
        &mut self,
        mut steps: Vec<Step>,
        mut difference: Difference,
    ) -> Result<(Vec<Step>, Difference)> {
        steps.retain(|step| !step.is_empty());
        let (mut length, mut end) = (steps.len().div_ceil(2), steps.len());
        for _ in 0..MAX_SHRINK_RUNS {
            let start = end.saturating_sub(length);
            let shorter = [&steps[..start], &steps[end..]].concat();
            if let Some(found) = self.check(&shorter, &mut Report::default())?
                && found.kind() == difference.kind()
            {
                (steps, difference) = (shorter, found);
            }
            (length, end) = match (start, length) {
                (0, ..=1) => break,
                (0, _) => (length.min(steps.len()).div_ceil(2), steps.len()),
                _ => (length, start),
            };
        }
        Ok((steps, difference))
    }
}

fn command(words: &[&str]) -> Command {
    let words = words.iter().map(|word| word.as_bytes());
    words.map(Bytes::copy_from_slice).collect()
}

/// Returns the command name in lower case.
fn name(args: &[Bytes]) -> String {
    String::from_utf8_lossy(&args[0]).to_ascii_lowercase()
}

fn has_option(args: &[Bytes], option: &str) -> bool {
    let mut options = args.iter().skip(1);
    options.any(|arg| arg.eq_ignore_ascii_case(option.as_bytes()))
}

/// Formats a command as input for redis-cli, truncated if it is long.
fn shown(args: &[Bytes]) -> String {
    let quote = |arg: &Bytes| match !arg.is_empty() && arg.iter().all(u8::is_ascii_graphic) {
        true => String::from_utf8_lossy(arg).into_owned(),
        false => format!("\"{}\"", arg.escape_ascii()),
    };
    match Vec::from_iter(args.iter().map(quote)).join(" ") {
        line if line.is_empty() => "(pause)".to_owned(),
        line if line.len() > MAX_SHOWN => format!("{line:.MAX_SHOWN$} ..."),
        line => line,
    }
}
