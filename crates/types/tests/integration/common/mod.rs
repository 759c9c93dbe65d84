//! Test helpers: an in-memory keyspace, a command line parser, and a client for a reference
//! redis-server.
#![allow(dead_code, reason = "each test uses a part of it")]
#![allow(unreachable_pub, reason = "each test has this as a module")]
#![allow(clippy::disallowed_types, reason = "the reference server is external")]

pub mod metered;
pub mod model;
pub mod random;

use std::collections::BTreeMap;
use std::net::TcpStream;

use bytes::{Bytes, BytesMut};
use rkv_resp::client::{Client, encode};
use rkv_resp::{Protocol, Reply};
use rkv_types::sweep;
use rkv_types::{BlockCache, Context, Evaluation, Limits, apply, relocate};

/// An in-memory keyspace.
pub struct Keyspace {
    pub table: BTreeMap<Bytes, Bytes>,
    pub context: Context,
    /// Drop markers that have not been swept yet.
    pub dropped: Vec<Bytes>,
    /// The block cache, kept between log entries as on a leader.
    blocks: BlockCache,
}

impl Keyspace {
    pub fn new(limits: Limits) -> Keyspace {
        let context = Context {
            now_ms: 1_800_000_000_000,
            limits,
            ..Context::default()
        };
        Keyspace {
            table: BTreeMap::new(),
            context,
            dropped: Vec::new(),
            blocks: BlockCache::default(),
        }
    }

    /// Executes `commands` as one log entry.
    pub fn run(&mut self, commands: &[Vec<Bytes>]) -> Vec<Reply> {
        self.context.seed += 1;
        let is_for_client = self.context.seed.is_multiple_of(2);
        let mut evaluation = Evaluation::new(&self.table, self.context);
        evaluation.knows_blocks(std::mem::take(&mut self.blocks));
        evaluation.answers_client(is_for_client);
        let run = |command: &Vec<Bytes>| {
            evaluation
                .run(command)
                .expect("in-memory reads cannot fail")
        };
        let replies = Vec::from_iter(commands.iter().map(run));
        if is_for_client {
            self.check_encoded_replies(commands, &replies);
        }
        self.blocks = evaluation.take_blocks();
        let outcome = evaluation.finish();
        self.context.last_id = outcome.last_id;
        self.dropped.extend(outcome.dropped);
        apply(&mut self.table, outcome.writes);
        replies
    }

    /// Checks that replies that are encoded directly equal the encoding of `replies`.
    fn check_encoded_replies(&self, commands: &[Vec<Bytes>], replies: &[Reply]) {
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let mut evaluation = Evaluation::new(&self.table, self.context);
            evaluation.encode_replies(Some(protocol));
            for (command, reply) in commands.iter().zip(replies) {
                let (mut direct, mut expected) = (BytesMut::new(), BytesMut::new());
                evaluation
                    .run(command)
                    .expect("in-memory reads cannot fail")
                    .write(protocol, &mut direct);
                reply.write(protocol, &mut expected);
                assert_eq!(direct, expected, "{command:?}");
            }
        }
    }

    /// Sweeps one page of the oldest marker. Returns `false` if there is none.
    pub fn sweep_page(&mut self, max_count: usize) -> bool {
        let Some(marker) = self.dropped.first() else {
            return false;
        };
        let writes = sweep(&self.table, marker, max_count).expect("in-memory reads cannot fail");
        if writes.is_empty() {
            self.dropped.remove(0);
        }
        self.blocks.follow(&writes);
        apply(&mut self.table, writes);
        true
    }

    /// Relocates one page of a displaced collection. Returns `false` if there is none.
    pub fn relocate_page(&mut self, max_count: usize) -> bool {
        let page = relocate(&self.table, self.context, max_count).expect("records are consistent");
        let Some(page) = page else {
            return false;
        };
        self.context.last_id = page.last_id;
        self.dropped.extend(page.dropped);
        self.blocks.follow(&page.writes);
        apply(&mut self.table, page.writes);
        true
    }
}

/// Splits a line at spaces. Supports double quotes and the escapes `\xff`, `\n` and `\r`.
pub fn words(line: &str) -> Vec<Bytes> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let (word, tail) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').expect("quotes are closed"),
            None => rest.split_once(' ').unwrap_or((rest, "")),
        };
        words.push(unescaped(word));
        rest = tail.trim_start();
    }
    words
}

fn unescaped(word: &str) -> Bytes {
    let mut bytes = Vec::new();
    let mut rest = word.as_bytes();
    while let Some((first, tail)) = rest.split_first() {
        rest = tail;
        let escaped = match (first, tail) {
            (b'\\', [b'x', high, low, ..]) => {
                rest = &tail[3..];
                let digits = [*high, *low];
                let digits = str::from_utf8(&digits).expect("hexadecimal digits");
                u8::from_str_radix(digits, 16).expect("hexadecimal digits")
            }
            (b'\\', [letter @ (b'n' | b'r'), ..]) => {
                rest = &tail[1..];
                if *letter == b'n' { b'\n' } else { b'\r' }
            }
            _ => *first,
        };
        bytes.push(escaped);
    }
    bytes.into()
}

/// Formats an encoded reply as one line. `is_sorted` sorts its tokens, to compare unordered
/// replies.
pub fn shown(reply: &Reply, protocol: Protocol, is_sorted: bool) -> String {
    let mut out = BytesMut::new();
    reply.write(protocol, &mut out);
    text(&out, is_sorted)
}

fn text(reply: &[u8], is_sorted: bool) -> String {
    let reply = reply.strip_suffix(b"\r\n").unwrap_or(reply);
    let text = reply.escape_ascii().to_string();
    let text = text.replace("\\r\\n", " ").replace("\\'", "'");
    if !is_sorted {
        return text.trim_end().to_owned();
    }
    let mut parts: Vec<&str> = text.split(' ').collect();
    parts[1..].sort();
    parts.join(" ")
}

/// A connection to a disposable redis-server.
pub struct Redis(Client<TcpStream>);

impl Redis {
    pub fn connect(address: &str, protocol: Protocol) -> Redis {
        let stream = TcpStream::connect(address).expect("a redis-server listens there");
        let mut redis = Redis(Client::new(stream));
        redis.query(&words(&format!("HELLO {}", protocol.number())), false);
        redis
    }

    /// Sends a command and returns the reply, formatted as one line.
    pub fn query(&mut self, command: &[Bytes], is_sorted: bool) -> String {
        self.0.send(&encode(&[command])).expect("the server reads");
        text(&self.0.raw_reply().expect("a reply"), is_sorted)
    }
}
