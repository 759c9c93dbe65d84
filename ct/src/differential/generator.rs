//! Generates the command sequence of a seed.

use bytes::Bytes;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_resp::integer;

use super::grammar::{Grammar, Kind, Template};
use super::peer::Peer;
use super::{Command, command, has_option, name};

/// Steps per sequence, not counting those that create large collections.
const STEPS: usize = 200;

/// Commands whose results are predictable only together, such as those of a transaction. An empty
/// command is a pause, in which a TTL of 1 ms expires.
pub(super) type Step = Vec<Command>;

pub(super) struct Generator<'a> {
    grammar: &'a Grammar,
    rng: ChaCha8Rng,
    counter: u64,
    /// A few families only, so that their commands interact.
    families: Vec<&'a Vec<Template>>,
}

impl<'a> Generator<'a> {
    pub(super) fn new(grammar: &'a Grammar, seed: u64) -> Generator<'a> {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        // Families with more commands are chosen more often.
        let weighted = grammar.families.iter();
        let weighted = Vec::from_iter(weighted.flat_map(|it| std::iter::repeat_n(it, it.len())));
        let count = rng.random_range(1..=4);
        let families = (0..count)
            .filter_map(|_| weighted.choose(&mut rng).copied())
            .collect();
        Generator {
            grammar,
            rng,
            counter: 0,
            families,
        }
    }

    /// Returns a sequence that starts from an empty database. Its replies depend neither on the
    /// clock nor on chance, except where `compare` allows for that.
    pub(super) fn sequence(&mut self) -> Vec<Step> {
        let mut steps = Vec::new();
        if self.rng.random_ratio(1, 4) {
            for template in self.families.clone().into_iter().flatten() {
                if template.kind == Kind::Fill {
                    steps.push(self.expand(template));
                }
            }
        }
        let expires_keys = self.rng.random_ratio(1, 4);
        for _ in 0..STEPS {
            steps.push(match self.rng.random_range(0..1_000) {
                40..50 if expires_keys => {
                    let key = self.grammar.word("key", &mut self.rng);
                    vec![vec!["PEXPIRE".into(), key, "1".into()], Vec::new()]
                }
                0 => vec![command(&["FLUSHDB"])],
                1..40 => self.transaction(),
                _ => self.predictable_step(false),
            });
        }
        if expires_keys {
            // It counts an expired key until that is removed.
            steps.retain(|step| !step.contains(&command(&["DBSIZE"])));
        }
        steps
    }

    /// Returns the commands of a template, possibly mutated, whether predictable or not.
    #[cfg(test)]
    pub(super) fn unrestricted_step(&mut self) -> Step {
        let template = self.template();
        let mut step = self.expand(template);
        if let [command] = &mut step[..] {
            for _ in 0..self.rng.random_range(0..3) {
                self.mutate(command, template);
            }
        }
        step
    }

    fn transaction(&mut self) -> Step {
        let mut step = vec![command(&["MULTI"])];
        for _ in 0..self.rng.random_range(0..5) {
            step.extend(self.predictable_step(true));
        }
        let commits = self.rng.random_ratio(9, 10);
        step.push(command(&[if commits { "EXEC" } else { "DISCARD" }]));
        step
    }

    fn template(&mut self) -> &'a Template {
        loop {
            let family = match self.rng.random_ratio(1, 12) {
                true => self.grammar.families.choose(&mut self.rng),
                false => self.families.choose(&mut self.rng).copied(),
            };
            let template = family.and_then(|family| family.choose(&mut self.rng));
            if let Some(template) = template.filter(|it| it.kind != Kind::Fill) {
                return template;
            }
        }
    }

    fn expand(&mut self, template: &Template) -> Step {
        let grammar = self.grammar;
        grammar.expand(template, &mut self.rng, &mut self.counter)
    }

    fn predictable_step(&mut self, in_transaction: bool) -> Step {
        let template = self.template();
        let mut step = self.expand(template);
        let ([args], false) = (&mut step[..], template.kind == Kind::Fixed) else {
            return self.with_consumers(step);
        };
        if self.rng.random_ratio(1, 5) {
            let mut mutated = args.clone();
            for _ in 0..self.rng.random_range(1..=2) {
                self.mutate(&mut mutated, template);
            }
            let keeps_keys = || keys(&mutated).is_none_or(|it| Some(it) == keys(args));
            if template.kind == Kind::Mutable || keeps_keys() {
                *args = mutated;
            }
        }
        self.lengthen_durations(args);
        if is_unpredictable(args) || depends_on_version(self.grammar.peer, args) {
            return Vec::new();
        }
        // Nothing blocks inside a transaction.
        let name = name(args);
        let memory_key = args.get(2).filter(|_| name == "memory").cloned();
        let blocks = has_option(args, "BLOCK");
        let may_block = name.starts_with('b') && !name.starts_with("bit");
        if (may_block || blocks) && !in_transaction {
            step.insert(0, command(&["MULTI"]));
            step.push(command(&["EXEC"]));
        }
        if name.starts_with("sort") {
            // SORT in Redis fails on the `errno` of an earlier command. Parsing a score clears it.
            step.insert(0, command(&["ZADD", "errno", "XX", "0", "a"]));
        } else if let Some(key) = memory_key {
            // MEMORY USAGE in Redis does not notice that a key has expired.
            step.insert(0, vec!["EXISTS".into(), key]);
        }
        self.with_consumers(step)
    }

    /// For Redis 7.0, creates the consumer of each read or claim beforehand.
    fn with_consumers(&self, step: Step) -> Step {
        if self.grammar.peer.redis >= (7, 2) {
            return step;
        }
        let prepared = |args: Command| [create_consumer(&args), vec![args]].concat();
        step.into_iter().flat_map(prepared).collect()
    }

    /// Changes the arguments, but never the command name.
    fn mutate(&mut self, args: &mut Command, template: &Template) {
        let at = self.rng.random_range(1..=args.len());
        let junk = self.grammar.word("junk", &mut self.rng);
        match (self.rng.random_range(0..9), at < args.len()) {
            (0, _) => args.truncate(at),
            (1, true) => drop(args.remove(at)),
            (2, _) => args.insert(at, junk),
            (3, true) => args[at] = args[at].to_ascii_lowercase().into(),
            (4, true) => {
                let other = self.rng.random_range(1..args.len());
                args.swap(at, other);
            }
            (5..7, true) => args[at] = junk,
            // The end of another expansion repeats options, often with different values.
            _ => {
                let other = self.expand(template).concat();
                let from = self.rng.random_range(1..=other.len());
                args.extend_from_slice(&other[from..]);
            }
        }
    }

    /// Replaces durations that could elapse during the test.
    fn lengthen_durations(&mut self, args: &mut Command) {
        let name = name(args);
        for at in 2..args.len() {
            let follows = |option: &str| args[at - 1].eq_ignore_ascii_case(option.as_bytes());
            let (is_ttl, is_min_idle) = match name.as_str() {
                "expire" | "pexpire" | "setex" | "psetex" => (at == 2, false),
                "set" | "getex" => (follows("EX") || follows("PX"), false),
                "xclaim" | "xautoclaim" => (false, at == 4),
                "xpending" => (false, follows("IDLE")),
                _ => return,
            };
            // The largest TTL is an error, which is worth comparing.
            if integer::parse(&args[at]).is_none_or(|it| it <= 0 || it == i64::MAX) {
                continue;
            } else if is_ttl {
                // Nearly equal TTLs would make the result of GT and LT depend on timing.
                let ttl = self.rng.random_range(10_000_000..1_000_000_000_u64);
                args[at] = ttl.to_string().into();
            } else if is_min_idle {
                args[at] = "3600000".into();
            }
        }
    }
}

/// Returns `None` if the command is rejected before its keys are determined.
fn keys(args: &[Bytes]) -> Option<Vec<&Bytes>> {
    Some(rkv_types::command::find(args).ok()?.keys_of(args))
}

/// Returns the commands that create the consumer of a read or claim. Redis 7.0 creates it only if
/// it receives an entry.
fn create_consumer(args: &[Bytes]) -> Step {
    let is_group = |it: &&[Bytes]| it[0].eq_ignore_ascii_case(b"GROUP");
    let names = match name(args).as_str() {
        "xclaim" | "xautoclaim" => Vec::from_iter(args.get(2..4)),
        "xreadgroup" => Vec::from_iter(args.windows(3).filter(is_group).map(|it| &it[1..])),
        _ => return Vec::new(),
    };
    let mut step = Vec::new();
    for key in keys(args).unwrap_or_default() {
        for names in &names {
            let start = ["XGROUP".into(), "CREATECONSUMER".into(), key.clone()];
            step.push([&start, *names].concat());
        }
    }
    step
}

/// Whether a mutation has produced a form that the peer and Redis 7.4 treat differently.
fn depends_on_version(peer: Peer, args: &[Bytes]) -> bool {
    match name(args).as_str() {
        "zrank" | "zrevrank" => peer.redis < (7, 2) && args.len() > 3,
        "lpos" | "lrem" => peer.redis < (7, 2) && has_option(args, "-9223372036854775808"),
        "xread" | "xreadgroup" if has_option(args, "+") => peer.redis < (7, 4),
        "xread" | "xreadgroup" => peer.redis < (7, 2) && has_option(args, "9223372036854775807"),
        "bitcount" => peer.valkey.is_some() && args.len() == 3,
        // Later versions return members for a negative offset in a large sorted set.
        name if name.starts_with('z') && peer.redis >= (7, 2) => {
            let is_limit = |it: &&[Bytes]| it[0].eq_ignore_ascii_case(b"LIMIT");
            let mut limits = args.windows(2).filter(is_limit);
            limits.any(|it| it[1].starts_with(b"-"))
        }
        _ => false,
    }
}

/// Whether the command would store an unspecified result, or make Redis overflow an integer or
/// allocate gigabytes.
fn is_unpredictable(args: &[Bytes]) -> bool {
    let number = |arg: &Bytes| integer::parse(arg.strip_prefix(b"#").unwrap_or(arg));
    let is_large = |arg: &Bytes| matches!(number(arg), Some(100_000..0x1_0000_0000));
    let has = |option| has_option(args, option);
    match name(args).as_str() {
        // With an early time, rkv regards an entry of the unnamed consumer as released.
        "xclaim" if has("TIME") && args.get(3).is_some_and(Bytes::is_empty) => true,
        // Redis truncates the index of a small list to 32 bits.
        "lset" | "lindex" => args
            .get(2)
            .and_then(number)
            .is_some_and(|it| i32::try_from(it).is_err()),
        "setbit" | "setrange" => args.get(2).is_some_and(is_large),
        "bitfield" | "bitfield_ro" => args.windows(2).any(|pair| {
            let overflows = pair[1].starts_with(b"#") && pair[1].len() > 10;
            overflows
                || matches!(pair[0].first(), Some(b'i' | b'u' | b'I' | b'U')) && is_large(&pair[1])
        }),
        "srandmember" | "hrandfield" | "zrandmember" => {
            matches!(
                args.get(2).and_then(number),
                Some(-0x7fff_ffff_ffff_ffff..-1_000)
            )
        }
        "xautoclaim" => {
            let mut options = args.iter().skip(6);
            options.any(|arg| matches!(number(arg), Some(100_000..0x0800_0000_0000_0000)))
        }
        "xadd" | "xtrim" => has("~"),
        // These counters overflow in Redis.
        "xgroup" | "xsetid" | "xclaim" => args.windows(2).any(|pair| {
            let counters = ["ENTRIESREAD", "ENTRIESADDED", "RETRYCOUNT"];
            counters
                .iter()
                .any(|name| pair[0].eq_ignore_ascii_case(name.as_bytes()))
                && number(&pair[1]) == Some(i64::MAX)
        }),
        "sort" => has("STORE") && has("BY") && has("ALPHA"),
        "geosearchstore" => has("ANY"),
        "georadius" | "georadiusbymember" => has("ANY") && (has("STORE") || has("STOREDIST")),
        _ => false,
    }
}
