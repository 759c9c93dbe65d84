//! Requests that leave the fast path, and puts that wait for a slow disk.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{self, Receiver, TryRecvError};

use parking_lot::Mutex;
use rkv_messages::message::Answer;
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_ring::Epoch;
use rkv_ring::keeper::Outward as _;
use rkv_storage::memory::Memory;
use rkv_storage::store::Snapshot;
use rkv_storage::{Backend, Batch, Done, Error, Job, Stats, Store};

use super::*;
use crate::alone::{engine, engine_over, of_three, ring};
use crate::coordinate::MOST_REQUESTS;
use crate::{Engine, Write};

/// A disk on which nothing lands before it is told to.
#[derive(Default)]
struct SlowDisk {
    entries: Memory,
    queue: Mutex<VecDeque<Job>>,
}

impl SlowDisk {
    /// Lands what is queued, and what that brings, or fails it all.
    fn land(&self, result: &Result<(), Error>) {
        loop {
            let Some(job) = self.queue.lock().pop_front() else {
                return;
            };
            if result.is_ok() {
                self.entries.apply(&job.batch).unwrap();
            }
            (job.done)(result.clone());
        }
    }
}

impl Store for SlowDisk {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.entries.get(key)
    }

    fn page(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.entries.page(start, end, entries, bytes)
    }

    fn submit(&self, job: Job) {
        self.queue.lock().push_back(job);
    }

    fn snapshot(&self, start: Bytes, end: Bytes, done: Snapshot) {
        done(Ok(self.entries.scan(&start, &end)));
    }

    fn drop_range(&self, start: Bytes, end: Bytes, done: Done) {
        done(self.entries.drop_range(&start, &end).map(drop));
    }

    fn sync(&self, done: Done) {
        done(Ok(()));
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.entries.apply(batch)
    }

    fn drop_now(&self, start: &[u8], end: &[u8]) -> Result<(), Error> {
        self.entries.drop_range(start, end).map(drop)
    }

    fn stats(&self) -> Stats {
        self.entries.stats()
    }

    fn is_volatile(&self) -> bool {
        false
    }

    fn close(&self) -> Result<(), Error> {
        Ok(())
    }
}

type Told = Receiver<Result<PutOutcome, KvError>>;

fn put(engine: &Arc<Engine>, key: &[u8], timeout_ms: u64) -> Told {
    let (tell, told) = mpsc::channel();
    let done = Box::new(move |put: Result<_, _>| tell.send(put).expect("somebody waits"));
    let write = Write::Value {
        body: Bytes::from_static(b"v"),
        at_ms: None,
    };
    let options = PutOptions {
        timeout_ms: Some(timeout_ms),
        ..PutOptions::default()
    };
    engine.put(engine.default_keyspace(), key, write, &options, done);
    told
}

const LONG_MS: u64 = 60_000;

#[test]
fn a_write_is_told_when_it_has_landed() {
    // Lost without it: a write is acknowledged that no disk has, or is never acknowledged.
    let disk = Arc::new(SlowDisk::default());
    let engine = engine_over(&ring(), disk.clone());
    let told: Vec<Told> = (0..3_u8).map(|key| put(&engine, &[key], LONG_MS)).collect();
    for told in &told {
        assert_eq!(told.try_recv(), Err(TryRecvError::Empty));
    }
    assert_eq!(engine.in_flight(), 3);
    disk.land(&Ok(()));
    for told in told {
        let put = told.try_recv().unwrap().unwrap();
        assert_eq!(put.replicas.len(), 3, "each place is this node's");
    }
    assert_eq!(engine.in_flight(), 0);
}

#[test]
fn a_write_that_lands_under_another_ring_asks_who_owns_it_now() {
    // Lost without it: a write that landed while a node took over its row is acknowledged by too few.
    let disk = Arc::new(SlowDisk::default());
    let mut ring = ring();
    let engine = engine_over(&ring, disk.clone());
    let told = put(&engine, b"k", LONG_MS);
    ring.epoch = Epoch(2);
    engine.adopt(Arc::new(ring));
    disk.land(&Ok(()));
    let put = told.try_recv().unwrap().unwrap();
    let space = engine.default_keyspace();
    let object = engine.get_at_once(space, b"k", None);
    let object = object.unwrap();
    assert_eq!(object.unwrap().version().stamp(), Some(put.stamp));
    assert_eq!(
        engine.figures().requests.values().sum::<u64>(),
        2,
        "a put, a get"
    );
}

#[test]
fn what_a_broken_disk_may_hold_is_said_so() {
    // Lost without it: a client that is told "not applied" writes again over what another has written since.
    let disk = Arc::new(SlowDisk::default());
    let engine = engine_over(&ring(), disk.clone());
    let told = put(&engine, b"k", LONG_MS);
    disk.land(&Err(Error::Broken("told to".to_owned())));
    let error = told.try_recv().unwrap().unwrap_err();
    assert!(error.was_maybe_applied(), "{error}");
    assert_eq!(engine.in_flight(), 0);
}

#[test]
fn beyond_the_bound_the_answer_is_busy_at_once() {
    // Lost without it: a node whose disk falls behind takes writes until its memory is full.
    let disk = Arc::new(SlowDisk::default());
    let engine = engine_over(&ring(), disk.clone());
    let all = 0..MOST_REQUESTS as u32;
    let told: Vec<Told> = all
        .map(|key| put(&engine, &key.to_be_bytes(), LONG_MS))
        .collect();
    let refused = put(&engine, b"k", LONG_MS);
    let error = refused.try_recv().unwrap().unwrap_err();
    assert_eq!(
        error.redis_text(),
        "BUSY 0 of 2 answered; the write was not applied"
    );
    disk.land(&Ok(()));
    for told in told {
        assert!(told.try_recv().unwrap().is_ok());
    }
    let again = put(&engine, b"k", LONG_MS);
    disk.land(&Ok(()));
    assert!(again.try_recv().unwrap().is_ok());
}

#[test]
fn a_disk_that_never_answers_is_not_waited_for() {
    // Lost without it: a client of a hung disk waits for ever.
    let disk = Arc::new(SlowDisk::default());
    let engine = engine_over(&ring(), disk.clone());
    let patient = put(&engine, b"patient", LONG_MS);
    let told = put(&engine, b"k", 1);
    let error = loop {
        engine.tick();
        match told.try_recv() {
            Ok(put) => break put.unwrap_err(),
            Err(_) => std::thread::yield_now(),
        }
    };
    assert!(error.was_maybe_applied(), "{error}");
    assert_eq!(patient.try_recv(), Err(TryRecvError::Empty));
    disk.land(&Ok(()));
    assert!(patient.try_recv().unwrap().is_ok());
    assert_eq!(engine.in_flight(), 0);
}

/// The engine of `a` with `b` and `c` up, who hear nothing and say what the test says; and the number of its next request.
fn among_three() -> (Arc<Engine>, u64) {
    let engine = engine(&of_three());
    engine.suspect(&"b".into(), true);
    engine.suspect(&"c".into(), true);
    let number = engine.coordinator().fresh_number() + 1;
    (engine, number)
}

/// `node` answers; `a`, `b` and `c` are asked in the order of the row.
fn says(engine: &Engine, number: u64, node: &str, answer: Answer) {
    says_with(engine, number, node, answer, Bytes::new());
}

fn says_with(engine: &Engine, number: u64, node: &str, answer: Answer, body: Bytes) {
    let view = engine.view();
    let mut row = view.ring().rows[0].iter();
    let at = row.position(|it| it.as_str() == node).expect("an owner");
    let id = wire_id(number, Ask(at as u32 + 1));
    let now = Now::at_us(engine.now_us());
    let coordinator = engine.coordinator();
    coordinator.answered(id, &node.into(), answer, body, now);
}

/// How many requests in flight have left the fast path.
fn grown(engine: &Engine) -> usize {
    let is_grown = |request: &InFlight| match &request.machine {
        Machine::Put(put, _) => !put.is_fast(),
        Machine::Get(get, _) => !get.is_fast(),
        Machine::Ask(..) => false,
    };
    let grown = engine.coordinator().select(|it| is_grown(it).then_some(()));
    grown.len()
}

fn fails() -> Answer {
    Answer::Failed {
        text: "no".to_owned(),
        maybe_applied: false,
    }
}

#[test]
fn it_is_told_by_two_and_lingers_for_the_third() {
    // Lost without it: a put is told by one copy, or twice, or is never forgotten.
    let (engine, number) = among_three();
    let told = put(&engine, b"k", LONG_MS);
    assert_eq!(told.try_recv(), Err(TryRecvError::Empty), "a alone");
    says(&engine, number, "b", Answer::Stored);
    says(&engine, number, "b", Answer::Stored);
    assert_eq!(told.try_recv().unwrap().unwrap().replicas.len(), 2);
    assert_eq!((engine.in_flight(), grown(&engine)), (1, 0));
    says(&engine, number, "c", Answer::Stored);
    assert_eq!(engine.in_flight(), 0);
    assert_eq!(told.try_recv(), Err(TryRecvError::Disconnected));
}

#[test]
fn whatever_else_happens_happens_to_a_request_like_any_other() {
    // Lost without it: a put whose owner refuses, is lost, or says nothing is never told, or leaves nobody a hint.
    let (engine, number) = among_three();
    let told = put(&engine, b"k", LONG_MS);
    says(&engine, number, "b", fails());
    assert_eq!(grown(&engine), 1);
    says(&engine, number, "c", Answer::Stored);
    assert!(told.try_recv().unwrap().is_ok());
    assert_eq!(engine.in_flight(), 0, "b has its hint");

    let (engine, number) = among_three();
    let told = put(&engine, b"k", LONG_MS);
    says(&engine, number, "c", Answer::Stored);
    assert!(told.try_recv().unwrap().is_ok());
    let coordinator = engine.coordinator();
    coordinator.node_lost(&"c".into(), &[], engine.now_ms());
    assert_eq!(
        (engine.in_flight(), grown(&engine)),
        (1, 0),
        "it waits for b alone"
    );
    coordinator.node_lost(&"b".into(), &[], engine.now_ms());
    assert_eq!(engine.in_flight(), 0);

    let (engine, _) = among_three();
    let told = put(&engine, b"k", LONG_MS);
    let coordinator = engine.coordinator();
    coordinator.tick(engine.now_ms() + LONG_MS - 1_000);
    assert_eq!(grown(&engine), 0);
    coordinator.tick(engine.now_ms() + LONG_MS);
    let error = told.try_recv().unwrap().unwrap_err();
    assert!(error.is_timeout() && error.was_maybe_applied(), "{error}");
    assert_eq!(engine.in_flight(), 0);
}

type Got = Receiver<Result<GetOutcome, KvError>>;

fn get(engine: &Arc<Engine>, key: &[u8]) -> Got {
    let (tell, told) = mpsc::channel();
    let done = Box::new(move |got: Result<_, _>| tell.send(got).expect("somebody waits"));
    let options = GetOptions {
        timeout_ms: Some(LONG_MS),
        ..GetOptions::default()
    };
    engine.get(engine.default_keyspace(), key, &options, done);
    told
}

/// As [`among_three`], when all of them hold the same for `k`; the object is what they hold.
fn that_hold_the_same() -> (Arc<Engine>, u64, Object) {
    let (engine, number) = among_three();
    let told = put(&engine, b"k", LONG_MS);
    says(&engine, number, "b", Answer::Stored);
    says(&engine, number, "c", Answer::Stored);
    let stamp = told.try_recv().unwrap().unwrap().stamp;
    let held = Object::value(stamp, Bytes::from_static(b"v"));
    let number = engine.coordinator().fresh_number() + 1;
    (engine, number, held)
}

fn holds(engine: &Engine, number: u64, node: &str, held: &Object) {
    says_with(engine, number, node, Answer::Found, held.encode().into());
}

#[test]
fn a_get_is_told_by_two_that_hold_the_same() {
    // Lost without it: a get is told by one copy, or twice, or is never forgotten.
    let (engine, number, held) = that_hold_the_same();
    let got = get(&engine, b"k");
    assert_eq!(got.try_recv(), Err(TryRecvError::Empty), "a alone");
    holds(&engine, number, "b", &held);
    holds(&engine, number, "b", &held);
    let outcome = got.try_recv().unwrap().unwrap();
    assert_eq!(outcome.object.as_ref(), Some(&held));
    assert_eq!((outcome.replicas.len(), engine.in_flight()), (2, 1));
    holds(&engine, number, "c", &held);
    assert_eq!(got.try_recv(), Err(TryRecvError::Disconnected));
    assert_eq!(engine.in_flight(), 0);

    let (engine, number) = among_three();
    let got = get(&engine, b"nowhere");
    says(&engine, number, "c", Answer::NotFound);
    assert_eq!(got.try_recv().unwrap().unwrap().object, None);
    says(&engine, number, "b", Answer::NotFound);
    assert_eq!(engine.in_flight(), 0);
}

#[test]
fn a_get_whose_owners_differ_fail_or_are_lost_is_one_like_any_other() {
    // Lost without it: an older copy is told, or stays old; or a get whose owner fails or is lost is never told.
    let (engine, number, held) = that_hold_the_same();
    let got = get(&engine, b"k");
    says(&engine, number, "b", Answer::NotFound);
    let outcome = got.try_recv().unwrap().unwrap();
    assert_eq!(outcome.object.as_ref(), Some(&held));
    assert_eq!(grown(&engine), 1, "it waits for c");
    holds(&engine, number, "c", &held);
    assert_eq!(engine.in_flight(), 0);
    assert_eq!(engine.figures().read_repairs, 1, "b is told");

    let (engine, number, held) = that_hold_the_same();
    let got = get(&engine, b"k");
    let newer = engine
        .coordinator()
        .clock
        .after(&held.version().stamp().unwrap());
    let newer = Object::value(newer, Bytes::from_static(b"w"));
    holds(&engine, number, "b", &newer);
    let outcome = got.try_recv().unwrap().unwrap();
    assert_eq!(outcome.object.as_ref(), Some(&newer), "a is behind");

    let (engine, number, held) = that_hold_the_same();
    let got = get(&engine, b"k");
    says(&engine, number, "b", fails());
    assert_eq!(got.try_recv(), Err(TryRecvError::Empty));
    holds(&engine, number, "c", &held);
    assert_eq!(got.try_recv().unwrap().unwrap().object, Some(held));

    let (engine, number, held) = that_hold_the_same();
    let got = get(&engine, b"k");
    says_with(
        &engine,
        number,
        "b",
        Answer::Found,
        Bytes::from_static(b"?"),
    );
    holds(&engine, number, "c", &held);
    assert_eq!(got.try_recv().unwrap().unwrap().object, Some(held));

    let (engine, number, held) = that_hold_the_same();
    let got = get(&engine, b"k");
    let coordinator = engine.coordinator();
    coordinator.node_lost(&"c".into(), &[], engine.now_ms());
    holds(&engine, number, "b", &held);
    assert_eq!(got.try_recv().unwrap().unwrap().object, Some(held));
    assert_eq!(engine.in_flight(), 0);

    let (engine, _, _) = that_hold_the_same();
    let got = get(&engine, b"k");
    let coordinator = engine.coordinator();
    coordinator.tick(engine.now_ms() + LONG_MS);
    assert!(got.try_recv().unwrap().unwrap_err().is_timeout());
    assert_eq!(engine.in_flight(), 0);
}

/// What is done to a request at the same time by threads of their own, each when the request is known.
type Deed = fn(&Engine, u64);

fn b_stores(engine: &Engine, number: u64) {
    says(engine, number, "b", Answer::Stored);
}

fn c_stores(engine: &Engine, number: u64) {
    says(engine, number, "c", Answer::Stored);
}

fn b_holds_nothing(engine: &Engine, number: u64) {
    says(engine, number, "b", Answer::NotFound);
}

fn c_holds_nothing(engine: &Engine, number: u64) {
    says(engine, number, "c", Answer::NotFound);
}

fn c_holds_something(engine: &Engine, number: u64) {
    let stamp = engine.coordinator().clock.now(1_700_000_000_000);
    let held = Object::value(stamp, Bytes::from_static(b"w"));
    holds(engine, number, "c", &held);
}

fn c_refuses(engine: &Engine, number: u64) {
    says(engine, number, "c", fails());
}

fn c_is_lost(engine: &Engine, _: u64) {
    let coordinator = engine.coordinator();
    coordinator.node_lost(&"c".into(), &[], engine.now_ms());
}

fn it_is_late(engine: &Engine, _: u64) {
    engine.coordinator().tick(engine.now_ms() + LONG_MS);
}

/// For each of these meetings, many times, a request is begun, and is to be told once.
fn meet<T>(meetings: &[&[Deed]], begin: impl Fn(&Arc<Engine>) -> Receiver<T>) {
    const ROUNDS: usize = 200;
    for deeds in meetings.iter().cycle().take(ROUNDS * meetings.len()) {
        let (engine, number) = among_three();
        let is_sent = AtomicBool::new(false);
        let told = std::thread::scope(|scope| {
            for deed in *deeds {
                let (engine, is_sent) = (&engine, &is_sent);
                scope.spawn(move || {
                    while engine.in_flight() == 0 && !is_sent.load(Ordering::Acquire) {
                        // With fewer cores than threads, spinning would starve the sender.
                        std::thread::yield_now();
                    }
                    deed(engine, number);
                });
            }
            let told = begin(&engine);
            is_sent.store(true, Ordering::Release);
            told
        });
        assert!(told.recv().is_ok(), "somebody tells it");
        assert!(told.recv().is_err(), "once");
        assert_eq!(engine.in_flight(), 0);
    }
}

#[test]
fn threads_that_meet_at_one_put_tell_it_once() {
    // Lost without it: an answer that comes while the put is still being sent, or becomes a machine, is counted twice or by
    // nobody.
    let meetings: [&[Deed]; 6] = [
        &[b_stores, c_stores],
        &[b_stores, b_stores, c_stores],
        &[b_stores, c_refuses],
        &[b_stores, c_is_lost],
        &[b_stores, c_stores, c_is_lost],
        &[b_stores, c_stores, it_is_late],
    ];
    meet(&meetings, |engine| put(engine, b"k", LONG_MS));
}

#[test]
fn threads_that_meet_at_one_get_tell_it_once() {
    // Lost without it: as of puts; and one who finds the copies differ takes the get from under another.
    let meetings: [&[Deed]; 6] = [
        &[b_holds_nothing, c_holds_nothing],
        &[b_holds_nothing, b_holds_nothing, c_holds_nothing],
        &[b_holds_nothing, c_refuses],
        &[b_holds_nothing, c_holds_something],
        &[b_holds_nothing, c_holds_nothing, c_is_lost],
        &[b_holds_nothing, c_holds_something, it_is_late],
    ];
    meet(&meetings, |engine| get(engine, b"k"));
}

#[test]
fn a_command_waits_tick_after_tick_for_an_owner_that_is_busy() {
    // Lost without it: a node whose own copy is busy twice in a row hangs in its tick, and no deadline ends there any more.
    let disk = Arc::new(SlowDisk::default());
    let engine = engine_over(&ring(), disk.clone());
    let fill = |number| put(&engine, format!("{{k}}{number}").as_bytes(), LONG_MS);
    let _puts: Vec<Told> = (0..rkv_vnode::holding::MAILBOX).map(fill).collect();
    let (tell, told) = mpsc::channel();
    let done = Box::new(move |reply: Option<(_, Reply)>| {
        let answer = reply.map(|(_, reply)| reply.answer);
        tell.send(answer).expect("somebody waits");
    });
    engine.ask(KV, b"k", Bytes::new(), LONG_MS, done);
    engine.tick();
    assert_eq!(told.try_recv(), Err(TryRecvError::Empty));
    disk.land(&Ok(()));
    engine.tick();
    let answer = told.try_recv().unwrap();
    assert!(matches!(answer, Some(Answer::Failed { .. })), "{answer:?}");
}

/// Asks what the replicas of a key hold; their states are told.
fn replicas(engine: &Engine, timeout_ms: u64) -> Receiver<Vec<&'static str>> {
    let (tell, told) = mpsc::channel();
    let done = Box::new(move |views: Result<Vec<crate::ReplicaView>, _>| {
        let states = views.unwrap().iter().map(|view| view.state).collect();
        tell.send(states).expect("somebody waits");
    });
    engine.replicas(engine.default_keyspace(), b"k", timeout_ms, done);
    told
}

const HELD: Answer = Answer::Held(rkv_messages::message::CopyState::Serving);

/// Answers the round that began last: `b` as given, `c` with what it holds. This node's own copy has answered at once.
fn answer_round(engine: &Engine, b: Answer) {
    let coordinator = engine.coordinator();
    let next = coordinator.fresh_number();
    for (number, node, answer) in [(next - 2, "b", b), (next - 1, "c", HELD)] {
        let id = wire_id(number, ONLY_ASK);
        coordinator.answered(id, &node.into(), answer, Bytes::new(), engine.now());
    }
}

#[test]
fn a_replica_that_has_a_later_ring_is_asked_again() {
    // Lost without it: whenever a ring is adopted, RKV.REPLICAS calls nodes unreachable that only had it a moment sooner.
    let mut ring = of_three();
    let engine = engine(&ring);
    let told = replicas(&engine, LONG_MS);
    ring.epoch = Epoch(2);
    answer_round(&engine, Answer::NotOwner(ring.id()));
    assert_eq!(told.try_recv(), Err(TryRecvError::Empty));
    engine.adopt(Arc::new(ring));
    engine.tick();
    answer_round(&engine, HELD);
    assert_eq!(told.try_recv(), Ok(vec!["missing"; 3]));
}

#[test]
fn answers_of_replicas_stand_when_no_time_is_left_to_ask_again() {
    // Lost without it: a WAIT that ends while a ring is adopted ends late, and counts none of those that have answered.
    let mut ring = of_three();
    let engine = engine(&ring);
    let told = replicas(&engine, 20);
    let until_ms = engine.now_ms() + 20;
    ring.epoch = Epoch(2);
    answer_round(&engine, Answer::NotOwner(ring.id()));
    while engine.now_ms() < until_ms {
        std::thread::yield_now();
    }
    engine.tick();
    let states = vec!["missing", "unreachable", "missing"];
    assert_eq!(told.try_recv(), Ok(states));
}
