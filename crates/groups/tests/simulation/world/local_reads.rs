//! Reads through a leader's published handle, with other events between their steps.

use rand::RngExt as _;
use rkv_groups::local_reads::{Acquired, Step, SteppedRead};
use rkv_groups::{Effect, EncodedRequest, Event, Replies, Request, RequestId};
use rkv_raft::Fault;

use super::{MS, SimEvent, World};
use crate::clients::request;

/// Encodes commands that are separated by a semicolon.
fn encode(line: &str) -> EncodedRequest {
    let commands = line
        .split("; ")
        .map(|it| request(&Vec::from_iter(it.split(' '))));
    let commands = commands.flat_map(|it| it.commands).collect();
    Request {
        commands,
        ..request(&["ping"])
    }
    .into()
}

impl World {
    /// Returns three nodes with an injected bug and no background clients. Node `a` leads a group on
    /// `row`, whose only key is `k`.
    pub(crate) fn for_reads(row: &[&str], fault: Fault) -> World {
        let mut world = World::with_fault(1, row, 3, fault).with_bad_disks();
        world.asks = false;
        assert_eq!(world.call("a", "set k old"), "+OK");
        world.run(3_000 * MS);
        assert_eq!(world.groups("a").led().count(), 1);
        world
    }

    fn acquire_request(&mut self, name: &str, request: EncodedRequest) -> Option<Box<SteppedRead>> {
        let reads = self.nodes[name].groups.as_ref()?.local_reads();
        let acquired = reads.acquire(self.now / MS, "strong", &request)?;
        let (read, round) = SteppedRead::new(acquired, request);
        if round.is_some() {
            self.step(name, Event::LocalReads { round });
        }
        Some(read)
    }

    /// Returns whether a background client's request has started as a local read.
    pub(super) fn start_read(&mut self, name: &str, ask: RequestId, request: Request) -> bool {
        let read = self.acquire_request(name, request.into());
        read.map(|read| self.plan_read(name, ask, read)).is_some()
    }

    fn plan_read(&mut self, name: &str, ask: RequestId, read: Box<SteppedRead>) {
        let max_ms = if self.rng.random_ratio(1, 20) { 200 } else { 4 };
        let (after, boot) = (self.rng.random_range(1..max_ms * MS), self.nodes[name].boot);
        self.at(after, SimEvent::Read(name.to_owned(), boot, ask, read));
    }

    pub(super) fn step_read(&mut self, name: &str, boot: u64, ask: RequestId, read: SteppedRead) {
        if self.nodes[name].boot != boot {
            return;
        }
        match read.step(self.now / MS) {
            Step::Continue(read) => self.plan_read(name, ask, read),
            Step::Served(replies) => self.execute(
                name,
                Effect::Answer {
                    ask,
                    result: Ok(replies),
                },
            ),
            Step::Abandoned(request) => {
                let (keyspace, until_ms) = ("strong".to_owned(), self.now / MS + 4_000);
                self.step(
                    name,
                    Event::Ask {
                        ask,
                        keyspace,
                        request,
                        until_ms,
                    },
                );
            }
        }
    }

    /// Starts a local read, which takes no further step until [`World::finish_read`].
    pub(crate) fn acquire(&mut self, name: &str, line: &str) -> Option<SteppedRead> {
        self.acquire_request(name, encode(line)).map(|it| *it)
    }

    /// Returns the replies on one line; `None` if the read is abandoned.
    pub(crate) fn finish_read(&mut self, mut read: SteppedRead) -> Option<String> {
        for _ in 0..2_000 {
            match read.step(self.now / MS) {
                Step::Continue(next) => read = *next,
                Step::Abandoned(_) => return None,
                Step::Served(replies) => {
                    let text = String::from_utf8(Replies::decode(replies).unwrap().0.concat());
                    return Some(text.unwrap().trim_end().replace("\r\n", " "));
                }
            }
            self.run(MS);
        }
        panic!("the read waits for too long");
    }

    pub(crate) fn read_locally(&mut self, name: &str, line: &str) -> Option<String> {
        let read = self.acquire(name, line)?;
        self.finish_read(read)
    }

    /// Returns whether a node serves a command as a local read, `after_ms` into a pause in which it
    /// has handled no event or timer.
    pub(crate) fn serves_locally(&self, name: &str, line: &str, after_ms: u64) -> bool {
        let (reads, mut request) = (self.groups(name).local_reads(), encode(line));
        let acquired = reads.acquire(self.now / MS + after_ms, "strong", &request);
        let Some(Acquired::Ready(mut read)) = acquired else {
            return false;
        };
        read.evaluate(&mut request);
        read.validate().is_some()
    }
}
