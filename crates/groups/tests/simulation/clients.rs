//! Clients that increment and read counters, and the invariants on their replies.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_groups::machine::{MachineCall, answered};
use rkv_groups::{Failure, Replies, Request, RequestId};
use rkv_resp::Protocol;

use crate::counters::MACHINE;

/// A pending request.
#[derive(Debug, Clone)]
struct Open {
    counter: u64,
    is_read: bool,
    /// The highest value that any client had seen when the request started.
    floor: i64,
}

/// The state of all clients.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    /// The number of counters; at least three are used.
    pub(crate) counters: u64,
    last: u64,
    open: BTreeMap<RequestId, Open>,
    shown: BTreeMap<u64, i64>,
    values: BTreeSet<(u64, i64)>,
    acknowledged: BTreeMap<u64, i64>,
    unknown: BTreeMap<u64, i64>,
    pub(crate) done: usize,
    /// Set if the counters are in a state machine: `true` for a single state, `false` for one each.
    pub(crate) machine: Option<bool>,
}

impl Clients {
    /// See [`Clients::machine`].
    pub(crate) fn of(machine: Option<bool>) -> Clients {
        Clients {
            machine,
            ..Clients::default()
        }
    }

    /// Generates the next request.
    pub(crate) fn ask(&mut self, random: u64) -> (RequestId, Request) {
        self.last += 1;
        let counter = (random >> 8) % self.counters.max(3);
        let (ask, is_read) = (RequestId(self.last), random.is_multiple_of(4));
        let floor = self.shown.get(&counter).copied().unwrap_or(0);
        let open = Open {
            counter,
            is_read,
            floor,
        };
        self.open.insert(ask, open);
        (ask, self.request(is_read, counter))
    }

    /// Returns a request that reads or increments a counter.
    pub(crate) fn request(&self, is_read: bool, counter: u64) -> Request {
        let name = format!("counter{counter}");
        match self.machine {
            None if is_read => request(&["get", &name]),
            None => request(&["incr", &name]),
            Some(is_one) => {
                let name = Bytes::from(name);
                let key = if is_one { Bytes::new() } else { name.clone() };
                let ask = match is_read {
                    true => MachineCall::Read(name),
                    false => MachineCall::Write(name),
                };
                ask.of(MACHINE, key)
            }
        }
    }

    /// Parses the number in a reply.
    pub(crate) fn value(&self, replies: &Bytes) -> i64 {
        match self.machine.is_some() {
            true => {
                let answer = answered(replies).unwrap();
                str::from_utf8(&answer).unwrap().parse().unwrap()
            }
            false => value(replies),
        }
    }

    pub(crate) fn answered(&mut self, ask: RequestId, result: &Result<Bytes, Failure>) {
        let open = self.open.remove(&ask).expect("each request completes once");
        let counter = open.counter;
        let Ok(replies) = result else {
            if !open.is_read && *result == Err(Failure::Unknown) {
                *self.unknown.entry(counter).or_default() += 1;
            }
            assert!(!matches!(result, Err(Failure::Refused(_))), "{result:?}");
            return;
        };
        let value = self.value(replies);
        let is_fresh = open.is_read || self.values.insert((counter, value));
        assert!(is_fresh, "{value} was returned twice for counter {counter}");
        let is_seen = value > open.floor || (open.is_read && value == open.floor);
        assert!(is_seen, "counter {counter} went back to {value}: {open:?}");
        let shown = self.shown.entry(counter).or_default();
        *shown = value.max(*shown);
        if !open.is_read {
            *self.acknowledged.entry(counter).or_default() += 1;
        }
        self.done += 1;
    }

    /// Checks the final value of a counter.
    pub(crate) fn ends(&self, counter: u64, value: i64) {
        let acknowledged = self.acknowledged.get(&counter).copied().unwrap_or(0);
        // Requests submitted to a node that crashed never complete.
        let is_lost = |open: &&Open| open.counter == counter && !open.is_read;
        let lost = self.open.values().filter(is_lost).count() as i64;
        let unknown = self.unknown.get(&counter).copied().unwrap_or(0) + lost;
        let range = acknowledged..=acknowledged + unknown;
        assert!(
            range.contains(&value),
            "counter {counter} is {value}, not in {range:?}"
        );
    }
}

pub(crate) fn request(words: &[&str]) -> Request {
    let words = words
        .iter()
        .map(|word| Bytes::copy_from_slice(word.as_bytes()));
    Request {
        protocol: Protocol::Resp2,
        commands: vec![words.collect()],
        waits_ms: None,
    }
}

/// Parses the only reply as an integer or a string. Nil counts as 0.
fn value(replies: &Bytes) -> i64 {
    let replies = Replies::decode(replies.clone()).unwrap();
    let text = String::from_utf8(replies.0[0].to_vec()).unwrap();
    let last = text.trim_end().rsplit(['\n', ':']).next().unwrap();
    if last == "$-1" {
        0
    } else {
        last.parse().unwrap_or_else(|_| panic!("{text}"))
    }
}
