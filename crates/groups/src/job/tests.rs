//! Drives a single node's groups by hand, so that each test decides when a job runs.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_raft::{GroupId, Options};
use rkv_resp::Protocol;
use rkv_ring::slot::SLOTS;
use rkv_storage::Faults;
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_types::Limits;

use super::*;
use crate::event::tests::view_of;
use crate::{Effect, Event, Failure, Groups, Identity, Replies, RequestId, Writer};

const TIMEOUT_MS: u64 = 5_000;

struct Node {
    groups: Groups,
    store: Arc<dyn Store>,
    now: u64,
    requests: u64,
    jobs: Vec<(Writer, Box<Job>)>,
    results: BTreeMap<RequestId, Result<Bytes, Failure>>,
}

impl Node {
    /// Starts a node that evaluates every request on a worker.
    fn new(limits: Limits) -> Node {
        let store = Arc::new(Direct::new(Arc::new(Memory::new()), Faults::default()));
        let identity = Identity {
            node: "a".into(),
            life: "a".into(),
            boot: 1,
            seed: 1,
            may_lack: false,
        };
        let limits = Limits {
            inline_steps: 0,
            ..limits
        };
        let groups = Groups::open(&identity, store.clone(), Options::default(), limits, 0).unwrap();
        let group = GroupId {
            cluster: rkv_ring::ClusterId(1),
            number: 1 << 32,
            generation: 1,
        };
        let mut view = view_of(&[(0, SLOTS, group)]);
        view.others.clear();
        view.groups[0].founder = Some(("a".into(), groups.store()));
        view.groups[0].row = vec!["a".into()];
        let mut node = Node {
            groups,
            store,
            now: 1,
            requests: 0,
            jobs: Vec::new(),
            results: BTreeMap::new(),
        };
        node.groups.take(1, Event::Clock(Some(1_700_000_000_000)));
        node.groups.take(1, Event::View(view));
        node.wait(1_000);
        // The coordinator's probe for the leader is a request too.
        while !node.jobs.is_empty() {
            node.work();
        }
        node
    }

    /// Advances the time and executes all effects but jobs.
    fn wait(&mut self, ms: u64) {
        let mut effects = Vec::new();
        for _ in 0..ms {
            self.now += 1;
            self.groups.settle(self.now, &mut effects);
            for effect in effects.drain(..) {
                match effect {
                    Effect::Write { by, batch, .. } => {
                        let result = self.store.apply(&batch);
                        self.groups.take(self.now, Event::Written { by, result });
                    }
                    Effect::DropRange(from, to) => self.store.drop_now(&from, &to).unwrap(),
                    Effect::Evaluate { by, job } => self.jobs.push((by, job)),
                    Effect::Answer { ask, result } => drop(self.results.insert(ask, result)),
                    _ => {}
                }
            }
        }
    }

    fn queue(&mut self, request: Request) -> RequestId {
        self.requests += 1;
        let ask = RequestId(self.requests);
        let event = Event::Ask {
            ask,
            keyspace: "strong".to_owned(),
            until_ms: self.now + TIMEOUT_MS + request.waits_ms.unwrap_or(0),
            request: request.into(),
        };
        self.groups.take(self.now, event);
        ask
    }

    fn send(&mut self, request: Request) -> RequestId {
        let ask = self.queue(request);
        self.wait(20);
        ask
    }

    /// Runs the newest job.
    fn work(&mut self) {
        let (by, job) = self.jobs.pop().expect("no job has started");
        let worked = Box::new(job.run(&mut Scripts::new(Default::default(), Default::default())));
        self.groups.take(self.now, Event::Worked { by, worked });
        self.wait(50);
    }

    /// Runs jobs, newest first, until the request completes. Returns its replies or its error.
    fn reply(&mut self, ask: RequestId) -> String {
        while !self.results.contains_key(&ask) {
            self.work();
        }
        match self.results.remove(&ask).unwrap() {
            Ok(replies) => {
                let replies = Replies::decode(replies).unwrap().0.concat();
                String::from_utf8(replies).unwrap().replace("\r\n", " ")
            }
            Err(failure) => format!("{failure:?}"),
        }
    }

    fn call(&mut self, line: &str) -> String {
        let ask = self.send(request(line));
        self.reply(ask)
    }
}

/// Parses a command. `_` stands for a space within an argument.
fn request(line: &str) -> Request {
    let args = line.split(' ').map(|it| it.replace('_', " ").into());
    Request {
        protocol: Protocol::Resp2,
        commands: vec![args.collect()],
        waits_ms: None,
    }
}

fn blocking(line: &str) -> Request {
    let waits_ms = Some(60_000);
    Request {
        waits_ms,
        ..request(line)
    }
}

#[test]
fn long_read_lets_writes_pass_and_sees_a_consistent_state() {
    let mut node = Node::new(Limits::default());
    node.call("mset a 1 b 1");
    let read = node.send(request("mget a b"));
    assert_eq!(node.call("set c 1"), "+OK ");
    node.work();
    assert!(
        node.jobs.is_empty(),
        "an unrelated write restarted the read"
    );
    assert_eq!(node.reply(read), "*2 $1 1 $1 1 ");
    for (write, expected) in [
        ("mset a 2 b 2", "*2 $1 2 $1 2 "),
        ("flushdb", "*2 $-1 $-1 "),
    ] {
        let read = node.send(request("mget a b"));
        assert_eq!(node.call(write), "+OK ");
        node.work();
        assert!(!node.results.contains_key(&read), "{write} went unnoticed");
        assert_eq!(node.reply(read), expected);
    }
}

#[test]
fn long_stale_read_runs_on_a_worker() {
    let mut node = Node::new(Limits::default());
    node.call("set a 1");
    let read = node.send(Request::of_stale_get("a".into()));
    assert_eq!(node.jobs.len(), 1);
    assert_eq!(node.reply(read), "$1 1 ");
}

#[test]
fn blocked_clients_are_served_in_order_by_workers() {
    let mut node = Node::new(Limits::default());
    let clients = [(); 3].map(|()| {
        let ask = node.send(blocking("blpop list 0"));
        node.work();
        ask
    });
    assert_eq!(node.call("rpush list a b"), ":2 ");
    assert_eq!(node.reply(clients[0]), "*2 $4 list $1 a ");
    assert_eq!(node.reply(clients[1]), "*2 $4 list $1 b ");
    assert_eq!(node.call("rpush list c"), ":1 ");
    assert_eq!(node.reply(clients[2]), "*2 $4 list $1 c ");
}

#[test]
fn blocked_read_of_new_entries_resolves_its_position_on_a_worker() {
    let mut node = Node::new(Limits::default());
    node.call("xadd s 1-1 f old");
    let read = node.send(blocking("xread block 0 streams s $"));
    while !node.jobs.is_empty() {
        node.work();
    }
    node.call("xadd s 2-1 f new");
    assert!(node.reply(read).ends_with("2-1 *2 $1 f $3 new "));
}

#[test]
fn request_over_the_limit_does_not_fail_the_others_in_its_batch() {
    let mut node = Node::new(Limits {
        request_bytes: 1 << 20,
        request_time: Duration::from_millis(500),
        ..Limits::default()
    });
    node.call(&format!("set big {}", "x".repeat(600_000)));
    let large = node.queue(request("mget big big"));
    let small = node.send(request("exists big"));
    assert!(node.reply(large).contains("limits.request_bytes"));
    assert_eq!(node.reply(small), ":1 ");
    let endless = node.queue(request("eval while_true_do_end 0"));
    let short = node.send(request("eval return_redis.call('incr','a') 0"));
    assert!(node.reply(endless).contains("500 ms (limits.request_ms)"));
    assert_eq!(node.reply(short), ":1 ");
}

#[test]
fn job_returns_the_requests_that_follow_a_large_result() {
    let mut node = Node::new(Limits::default());
    let first = node.send(request("incr a"));
    let large = node.send(request(&format!("set big {}", "x".repeat(MAX_JOB_BYTES))));
    let later = [(); 2].map(|()| node.send(request("incr a")));
    assert_eq!(node.reply(first), ":1 ");
    assert_eq!(node.reply(large), "+OK ");
    assert!(!node.results.contains_key(&later[0]));
    assert_eq!(later.map(|ask| node.reply(ask)), [":2 ", ":3 "]);
}

#[test]
fn timeout_is_extended_once_while_a_worker_is_busy() {
    let mut node = Node::new(Limits::default());
    let slow = node.send(request("incr a"));
    node.wait(TIMEOUT_MS + 4_000);
    assert_eq!(node.reply(slow), ":1 ");
    let stuck = node.send(request("incr a"));
    node.wait(TIMEOUT_MS + 5_000);
    assert_eq!(node.results[&stuck], Err(Failure::Unknown));
}

#[test]
fn slow_write_gets_the_error_of_its_limit() {
    let mut node = Node::new(Limits {
        request_bytes: 1_000,
        ..Limits::default()
    });
    let large = format!("set a {}", "x".repeat(2_000));
    let [running, queued] = [(); 2].map(|()| node.send(request(&large)));
    // Long enough for the coordinator to send both again.
    node.wait(3_000);
    for write in [running, queued] {
        let reply = node.reply(write);
        assert!(reply.contains("limits.request_bytes"), "{reply}");
    }
}
