//! Records what clients asked of the strong keyspace and what they were answered.

use bytes::Bytes;
use rkv_groups::{Failure, Replies, Request};
use rkv_resp::Protocol;

/// What is asked of one key. Each number is written once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deed {
    /// INCR.
    Increment,
    /// GET of what is incremented.
    Count,
    /// RPUSH.
    Push(u64),
    /// LRANGE of all.
    List,
    /// SET.
    Set(u64),
    /// GET of what is set.
    Get,
}

impl Deed {
    /// The Redis command that does it to `key`.
    pub fn line(self, key: &str) -> String {
        match self {
            Deed::Increment => format!("incr {key}"),
            Deed::Count | Deed::Get => format!("get {key}"),
            Deed::Push(number) => format!("rpush {key} {number}"),
            Deed::List => format!("lrange {key} 0 -1"),
            Deed::Set(number) => format!("set {key} {number}"),
        }
    }
}

/// What came of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    /// Nobody has said: it may take effect, or have taken it.
    Unknown,
    /// Nothing was carried out, nor will be.
    Nothing,
    /// It took effect, and these numbers are the reply.
    Done(Vec<u64>),
}

/// One command.
#[derive(Debug, Clone)]
pub struct Command {
    /// Of what.
    pub key: String,
    /// What.
    pub deed: Deed,
    /// Its place among all beginnings and ends.
    pub began: u64,
    /// The same of its end; `u64::MAX`: it has none that anybody knows.
    pub ended: u64,
    /// What came of it.
    pub fate: Fate,
    /// When it ended, in milliseconds since the beginning of a run with real nodes.
    pub ended_ms: u64,
}

/// All commands of a life.
#[derive(Debug, Default)]
pub struct Commands {
    /// In the order in which they began; the place of each is its number.
    pub all: Vec<Command>,
    /// The time, where it is to be noted.
    pub now_ms: u64,
    moment: u64,
    /// The first reply that no command like this may get.
    odd: Option<String>,
}

impl Commands {
    /// A command begins: its number, and what is asked.
    pub fn begins(&mut self, key: &str, deed: Deed) -> (usize, Request) {
        let line = deed.line(key);
        let words = line.split(' ').map(|word| Bytes::from(word.to_owned()));
        let request = Request {
            protocol: Protocol::Resp2,
            commands: vec![words.collect()],
            waits_ms: None,
        };
        (self.note(key, deed), request)
    }

    /// A command begins: its number.
    pub fn note(&mut self, key: &str, deed: Deed) -> usize {
        self.moment += 1;
        self.all.push(Command {
            key: key.to_owned(),
            deed,
            began: self.moment,
            ended: u64::MAX,
            fate: Fate::Unknown,
            ended_ms: 0,
        });
        self.all.len() - 1
    }

    /// It ended.
    pub fn ends(&mut self, number: usize, result: &Result<Bytes, Failure>) {
        match result {
            Ok(replies) => match numbers(replies) {
                Some(numbers) => self.end(number, Fate::Done(numbers)),
                None => self.end_oddly(number, &format!("{replies:?}")),
            },
            Err(Failure::NoLeader) => self.end(number, Fate::Nothing),
            Err(Failure::Unknown) => self.end(number, Fate::Unknown),
            Err(Failure::Refused(text)) => self.end_oddly(number, text),
        }
    }

    /// This came of it. What is unknown may take effect at any later time.
    pub fn end(&mut self, number: usize, fate: Fate) {
        self.moment += 1;
        let command = &mut self.all[number];
        if fate != Fate::Unknown {
            command.ended = self.moment;
        }
        command.fate = fate;
        command.ended_ms = self.now_ms;
    }

    /// No command like these may get such a reply.
    pub fn end_oddly(&mut self, number: usize, reply: &str) {
        let command = &self.all[number];
        let why = format!("{command:?} is answered {reply}");
        self.odd.get_or_insert(why);
    }

    /// The first reply that no command like these may get.
    pub fn odd(&self) -> Option<&String> {
        self.odd.as_ref()
    }

    /// Those that took effect or may have, by key.
    pub fn of<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a Command> {
        let counts = move |command: &&Command| command.key == key && command.fate != Fate::Nothing;
        self.all.iter().filter(counts)
    }
}

/// The numbers in the only reply, be they integers or texts; none: it is an error.
fn numbers(replies: &Bytes) -> Option<Vec<u64>> {
    let replies = Replies::decode(replies.clone())?;
    let [reply] = &replies.0[..] else {
        return None;
    };
    let lines = str::from_utf8(reply).ok()?.split_terminator("\r\n");
    let told = lines.filter(|line| !line.starts_with(['$', '*', '+']));
    let told = told.map(|line| line.trim_start_matches(':').parse().ok());
    told.collect()
}
