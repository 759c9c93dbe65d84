//! Tests requests that leave their batch, and puts that wait for a slow disk.

mod batches;

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{self, Receiver, TryRecvError};

use parking_lot::Mutex;
use rkv_messages::message::Answer;
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_ring::Epoch;
use rkv_ring::driver::RingIo as _;
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::Snapshot;
use rkv_storage::{Backend, Batch, Done, Error, Job, Stats, Store};

use super::*;
use crate::coordinate::MAX_REQUESTS;
use crate::test_node::{node_core, node_core_with_store, ring, ring_of_three};
use crate::{NodeCore, Write};

/// A store that applies queued writes only when the test asks it to.
#[derive(Default)]
struct SlowDisk {
    entries: Memory,
    takes_at_once: bool,
    queue: Mutex<VecDeque<Job>>,
}

impl SlowDisk {
    /// Completes all queued writes, and any that they trigger, with `result`.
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

    fn takes_at_once(&self) -> bool {
        self.takes_at_once
    }

    fn apply_at_once(&self, make: &mut dyn FnMut() -> Batch) -> Option<Result<(), Error>> {
        Some(self.entries.apply(&make()))
    }

    fn land(&self, _: u64, done: Done) {
        let (batch, sync) = (Batch::default(), false);
        self.submit(Job { batch, sync, done });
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

type PutReceiver = Receiver<Result<PutOutcome, KvError>>;

fn put(node_core: &Arc<NodeCore>, key: &[u8], timeout_ms: u64) -> PutReceiver {
    let (tx, rx) = mpsc::channel();
    let done = Box::new(move |put: Result<_, _>| tx.send(put).expect("receiver dropped"));
    let write = Write::Value {
        body: Bytes::from_static(b"v"),
        at_ms: None,
    };
    let options = PutOptions {
        timeout_ms: Some(timeout_ms),
        ..PutOptions::default()
    };
    node_core.keys().put(
        node_core.catalog().default_keyspace(),
        key,
        write,
        &options,
        done,
    );
    rx
}

const LONG_MS: u64 = 60_000;

#[test]
fn put_is_acknowledged_only_after_it_is_persisted() {
    let disk = Arc::new(SlowDisk::default());
    let node_core = node_core_with_store(&ring(), disk.clone());
    let rx: Vec<PutReceiver> = (0..3_u8)
        .map(|key| put(&node_core, &[key], LONG_MS))
        .collect();
    for rx in &rx {
        assert_eq!(rx.try_recv(), Err(TryRecvError::Empty));
    }
    assert_eq!(node_core.coordinator().in_flight(), 3);
    disk.land(&Ok(()));
    for rx in rx {
        let put = rx.try_recv().unwrap().unwrap();
        assert_eq!(put.replicas.len(), 3, "this node holds all three positions");
    }
    assert_eq!(node_core.coordinator().in_flight(), 0);
}

#[test]
fn put_persisted_after_ring_change_is_checked_against_new_owners() {
    // Otherwise a write that races with a handoff could be acknowledged by too few owners.
    let disk = Arc::new(SlowDisk::default());
    let mut ring = ring();
    let node_core = node_core_with_store(&ring, disk.clone());
    let rx = put(&node_core, b"k", LONG_MS);
    ring.epoch = Epoch(2);
    node_core.adopt(Arc::new(ring));
    disk.land(&Ok(()));
    let put = rx.try_recv().unwrap().unwrap();
    let space = node_core.catalog().default_keyspace();
    let object = node_core.records().get_inline(space, b"k", None);
    let object = object.unwrap();
    assert_eq!(object.unwrap().version().stamp(), Some(put.stamp));
    assert_eq!(
        node_core
            .coordinator()
            .counters()
            .read()
            .requests
            .values()
            .sum::<u64>(),
        2,
        "a put, a get"
    );
}

#[test]
fn put_on_broken_disk_is_reported_as_maybe_applied() {
    // After "not applied", a client could retry and overwrite another client's later write.
    let disk = Arc::new(SlowDisk::default());
    let node_core = node_core_with_store(&ring(), disk.clone());
    let rx = put(&node_core, b"k", LONG_MS);
    disk.land(&Err(Error::Broken("injected fault".to_owned())));
    let error = rx.try_recv().unwrap().unwrap_err();
    assert!(error.was_maybe_applied(), "{error}");
    assert_eq!(node_core.coordinator().in_flight(), 0);
}

#[test]
#[ignore = "full size"]
fn requests_beyond_the_limit_fail_immediately_with_busy() {
    let disk = Arc::new(SlowDisk::default());
    let node_core = node_core_with_store(&ring(), disk.clone());
    let all = 0..MAX_REQUESTS as u32;
    let rx: Vec<PutReceiver> = all
        .map(|key| put(&node_core, &key.to_be_bytes(), LONG_MS))
        .collect();
    let refused = put(&node_core, b"k", LONG_MS);
    let error = refused.try_recv().unwrap().unwrap_err();
    assert_eq!(
        error.redis_text(),
        "BUSY 0 of 2 answered; the write was not applied"
    );
    disk.land(&Ok(()));
    for rx in rx {
        assert!(rx.try_recv().unwrap().is_ok());
    }
    let again = put(&node_core, b"k", LONG_MS);
    disk.land(&Ok(()));
    assert!(again.try_recv().unwrap().is_ok());
}

#[test]
fn put_on_hung_disk_times_out() {
    let disk = Arc::new(SlowDisk::default());
    let node_core = node_core_with_store(&ring(), disk.clone());
    let patient = put(&node_core, b"patient", LONG_MS);
    let rx = put(&node_core, b"k", 1);
    let error = loop {
        node_core.tick();
        match rx.try_recv() {
            Ok(put) => break put.unwrap_err(),
            Err(_) => std::thread::yield_now(),
        }
    };
    assert!(error.was_maybe_applied(), "{error}");
    assert_eq!(patient.try_recv(), Err(TryRecvError::Empty));
    disk.land(&Ok(()));
    assert!(patient.try_recv().unwrap().is_ok());
    assert_eq!(node_core.coordinator().in_flight(), 0);
}

/// Returns node `a` and the number of its next request. `b` and `c` count as up, but receive
/// nothing; the test supplies their replies.
fn among_three() -> (Arc<NodeCore>, u64) {
    let node_core = node_core(&ring_of_three());
    node_core.suspect(&"b".into(), true);
    node_core.suspect(&"c".into(), true);
    let number = node_core.coordinator().fresh_number() + 1;
    (node_core, number)
}

/// Injects a reply from `node`. Sub-requests are numbered in replica set order.
fn reply_from(node_core: &NodeCore, number: u64, node: &str, answer: Answer) {
    reply_with(node_core, number, node, answer, Bytes::new());
}

fn reply_with(node_core: &NodeCore, number: u64, node: &str, answer: Answer, body: Bytes) {
    let view = node_core.view();
    let mut row = view.ring().rows[0].iter();
    let at = row.position(|it| it.as_str() == node).expect("an owner");
    let id = wire_id(number, ReplicaRequestId(at as u32 + 1));
    let now = Now::at_us(node_core.now_us());
    let coordinator = node_core.coordinator();
    coordinator.answered(id, &node.into(), answer, body, now);
}

/// Returns the number of in-flight requests that have left their batch.
fn detached(node_core: &NodeCore) -> usize {
    node_core.coordinator().select(|_| Some(())).len()
}

fn fails() -> Answer {
    Answer::Failed {
        text: "no".to_owned(),
        maybe_applied: false,
    }
}

#[test]
fn put_completes_after_two_replies_and_stays_in_flight_for_the_third() {
    let (node_core, number) = among_three();
    let rx = put(&node_core, b"k", LONG_MS);
    assert_eq!(
        rx.try_recv(),
        Err(TryRecvError::Empty),
        "only a has replied"
    );
    reply_from(&node_core, number, "b", Answer::Stored);
    reply_from(&node_core, number, "b", Answer::Stored);
    assert_eq!(rx.try_recv().unwrap().unwrap().replicas.len(), 2);
    assert_eq!(
        (node_core.coordinator().in_flight(), detached(&node_core)),
        (1, 0)
    );
    reply_from(&node_core, number, "c", Answer::Stored);
    assert_eq!(node_core.coordinator().in_flight(), 0);
    assert_eq!(rx.try_recv(), Err(TryRecvError::Disconnected));
}

#[test]
fn put_handles_failing_lost_and_silent_owners() {
    let (node_core, number) = among_three();
    let rx = put(&node_core, b"k", LONG_MS);
    reply_from(&node_core, number, "b", fails());
    assert_eq!(detached(&node_core), 1);
    reply_from(&node_core, number, "c", Answer::Stored);
    assert!(rx.try_recv().unwrap().is_ok());
    assert_eq!(
        node_core.coordinator().in_flight(),
        0,
        "the hint for b must be sent"
    );

    let (node_core, number) = among_three();
    let rx = put(&node_core, b"k", LONG_MS);
    reply_from(&node_core, number, "c", Answer::Stored);
    assert!(rx.try_recv().unwrap().is_ok());
    let coordinator = node_core.coordinator();
    coordinator.node_lost(&"c".into(), &[], node_core.now_ms());
    assert_eq!(
        (node_core.coordinator().in_flight(), detached(&node_core)),
        (1, 0),
        "the put must wait only for b"
    );
    coordinator.node_lost(&"b".into(), &[], node_core.now_ms());
    assert_eq!(node_core.coordinator().in_flight(), 0);

    let (node_core, _) = among_three();
    let rx = put(&node_core, b"k", LONG_MS);
    let coordinator = node_core.coordinator();
    coordinator.tick(node_core.now_ms() + LONG_MS - 1_000);
    assert_eq!(detached(&node_core), 0);
    coordinator.tick(node_core.now_ms() + LONG_MS);
    let error = rx.try_recv().unwrap().unwrap_err();
    assert!(error.is_timeout() && error.was_maybe_applied(), "{error}");
    assert_eq!(node_core.coordinator().in_flight(), 0);
}

type Got = Receiver<Result<GetOutcome, KvError>>;

fn get(node_core: &Arc<NodeCore>, key: &[u8]) -> Got {
    let (tx, rx) = mpsc::channel();
    let done = Box::new(move |got: Result<_, _>| tx.send(got).expect("receiver dropped"));
    let options = GetOptions {
        timeout_ms: Some(LONG_MS),
        ..GetOptions::default()
    };
    node_core
        .keys()
        .get(node_core.catalog().default_keyspace(), key, &options, done);
    rx
}

/// Like [`among_three`], but all replicas store the same object for `k`, which is also returned.
fn with_equal_replicas() -> (Arc<NodeCore>, u64, Object) {
    let (node_core, number) = among_three();
    let rx = put(&node_core, b"k", LONG_MS);
    reply_from(&node_core, number, "b", Answer::Stored);
    reply_from(&node_core, number, "c", Answer::Stored);
    let stamp = rx.try_recv().unwrap().unwrap().stamp;
    let held = Object::value(stamp, Bytes::from_static(b"v"));
    let number = node_core.coordinator().fresh_number() + 1;
    (node_core, number, held)
}

fn holds(node_core: &NodeCore, number: u64, node: &str, held: &Object) {
    reply_with(node_core, number, node, Answer::Found, held.encode().into());
}

#[test]
fn get_completes_after_two_matching_replies() {
    let (node_core, number, held) = with_equal_replicas();
    let got = get(&node_core, b"k");
    assert_eq!(
        got.try_recv(),
        Err(TryRecvError::Empty),
        "only a has replied"
    );
    holds(&node_core, number, "b", &held);
    holds(&node_core, number, "b", &held);
    let outcome = got.try_recv().unwrap().unwrap();
    assert_eq!(outcome.object.as_ref(), Some(&held));
    assert_eq!(
        (outcome.replicas.len(), node_core.coordinator().in_flight()),
        (2, 1)
    );
    holds(&node_core, number, "c", &held);
    assert_eq!(got.try_recv(), Err(TryRecvError::Disconnected));
    assert_eq!(node_core.coordinator().in_flight(), 0);

    let (node_core, number) = among_three();
    let got = get(&node_core, b"nowhere");
    reply_from(&node_core, number, "c", Answer::NotFound);
    assert_eq!(got.try_recv().unwrap().unwrap().object, None);
    reply_from(&node_core, number, "b", Answer::NotFound);
    assert_eq!(node_core.coordinator().in_flight(), 0);
}

#[test]
fn get_handles_diverged_failing_and_lost_owners() {
    let (node_core, number, held) = with_equal_replicas();
    let got = get(&node_core, b"k");
    reply_from(&node_core, number, "b", Answer::NotFound);
    let outcome = got.try_recv().unwrap().unwrap();
    assert_eq!(outcome.object.as_ref(), Some(&held));
    assert_eq!(detached(&node_core), 1, "the get must wait for c");
    holds(&node_core, number, "c", &held);
    assert_eq!(node_core.coordinator().in_flight(), 0);
    assert_eq!(
        node_core.coordinator().counters().read().read_repairs,
        1,
        "b must be repaired"
    );

    let (node_core, number, held) = with_equal_replicas();
    let got = get(&node_core, b"k");
    let newer = node_core
        .coordinator()
        .clock
        .after(&held.version().stamp().unwrap());
    let newer = Object::value(newer, Bytes::from_static(b"w"));
    holds(&node_core, number, "b", &newer);
    let outcome = got.try_recv().unwrap().unwrap();
    assert_eq!(
        outcome.object.as_ref(),
        Some(&newer),
        "the newer object must win"
    );

    let (node_core, number, held) = with_equal_replicas();
    let got = get(&node_core, b"k");
    reply_from(&node_core, number, "b", fails());
    assert_eq!(got.try_recv(), Err(TryRecvError::Empty));
    holds(&node_core, number, "c", &held);
    assert_eq!(got.try_recv().unwrap().unwrap().object, Some(held));

    let (node_core, number, held) = with_equal_replicas();
    let got = get(&node_core, b"k");
    reply_with(
        &node_core,
        number,
        "b",
        Answer::Found,
        Bytes::from_static(b"?"),
    );
    holds(&node_core, number, "c", &held);
    assert_eq!(got.try_recv().unwrap().unwrap().object, Some(held));

    let (node_core, number, held) = with_equal_replicas();
    let got = get(&node_core, b"k");
    let coordinator = node_core.coordinator();
    coordinator.node_lost(&"c".into(), &[], node_core.now_ms());
    holds(&node_core, number, "b", &held);
    assert_eq!(got.try_recv().unwrap().unwrap().object, Some(held));
    assert_eq!(node_core.coordinator().in_flight(), 0);

    let (node_core, _, _) = with_equal_replicas();
    let got = get(&node_core, b"k");
    let coordinator = node_core.coordinator();
    coordinator.tick(node_core.now_ms() + LONG_MS);
    assert!(got.try_recv().unwrap().unwrap_err().is_timeout());
    assert_eq!(node_core.coordinator().in_flight(), 0);
}

/// An event for the request with the given number. Each runs on its own thread.
type Action = fn(&NodeCore, u64);

fn b_stores(node_core: &NodeCore, number: u64) {
    reply_from(node_core, number, "b", Answer::Stored);
}

fn c_stores(node_core: &NodeCore, number: u64) {
    reply_from(node_core, number, "c", Answer::Stored);
}

fn b_holds_nothing(node_core: &NodeCore, number: u64) {
    reply_from(node_core, number, "b", Answer::NotFound);
}

fn c_holds_nothing(node_core: &NodeCore, number: u64) {
    reply_from(node_core, number, "c", Answer::NotFound);
}

fn c_holds_something(node_core: &NodeCore, number: u64) {
    let stamp = node_core.coordinator().clock.now(1_700_000_000_000);
    let held = Object::value(stamp, Bytes::from_static(b"w"));
    holds(node_core, number, "c", &held);
}

fn c_refuses(node_core: &NodeCore, number: u64) {
    reply_from(node_core, number, "c", fails());
}

fn c_is_lost(node_core: &NodeCore, _: u64) {
    let coordinator = node_core.coordinator();
    coordinator.node_lost(&"c".into(), &[], node_core.now_ms());
}

fn it_is_late(node_core: &NodeCore, _: u64) {
    node_core.coordinator().tick(node_core.now_ms() + LONG_MS);
}

/// Repeatedly starts a request, races each set of events against it, and checks that it completes
/// exactly once.
fn race<T>(races: &[&[Action]], begin: impl Fn(&Arc<NodeCore>) -> Receiver<T>) {
    const ROUNDS: usize = 200;
    for actions in races.iter().cycle().take(ROUNDS * races.len()) {
        let (node_core, number) = among_three();
        let is_sent = AtomicBool::new(false);
        let rx = std::thread::scope(|scope| {
            for action in *actions {
                let (node_core, is_sent) = (&node_core, &is_sent);
                scope.spawn(move || {
                    // `in_flight` also counts a queued operation, to which no peer can reply yet.
                    let table = node_core.coordinator().shard(number);
                    while table.lock().members().next().is_none()
                        && !is_sent.load(Ordering::Acquire)
                    {
                        // With fewer cores than threads, spinning would starve the sender.
                        std::thread::yield_now();
                    }
                    action(node_core, number);
                });
            }
            let rx = begin(&node_core);
            is_sent.store(true, Ordering::Release);
            rx
        });
        assert!(rx.recv().is_ok(), "the request must complete");
        assert!(rx.recv().is_err(), "the request must complete only once");
        assert_eq!(node_core.coordinator().in_flight(), 0);
    }
}

#[test]
#[ignore = "system tier: slow"]
fn put_completes_once_under_concurrent_events() {
    // A reply that arrives while the put is being sent, or is leaving its batch, must be
    // counted exactly once.
    let races: [&[Action]; 6] = [
        &[b_stores, c_stores],
        &[b_stores, b_stores, c_stores],
        &[b_stores, c_refuses],
        &[b_stores, c_is_lost],
        &[b_stores, c_stores, c_is_lost],
        &[b_stores, c_stores, it_is_late],
    ];
    race(&races, |node_core| put(node_core, b"k", LONG_MS));
}

#[test]
#[ignore = "system tier: slow"]
fn get_completes_once_under_concurrent_events() {
    // As for puts. In addition, a thread that finds diverged replicas must not take the get away
    // from another thread.
    let races: [&[Action]; 6] = [
        &[b_holds_nothing, c_holds_nothing],
        &[b_holds_nothing, b_holds_nothing, c_holds_nothing],
        &[b_holds_nothing, c_refuses],
        &[b_holds_nothing, c_holds_something],
        &[b_holds_nothing, c_holds_nothing, c_is_lost],
        &[b_holds_nothing, c_holds_something, it_is_late],
    ];
    race(&races, |node_core| get(node_core, b"k"));
}

#[test]
fn service_call_retries_busy_owner_on_each_tick() {
    // Verifies that the tick returns when the local vnode is busy twice in a row. If it hung, no
    // request on the node would time out.
    let disk = Arc::new(SlowDisk::default());
    let node_core = node_core_with_store(&ring(), disk.clone());
    let fill = |number| put(&node_core, format!("{{k}}{number}").as_bytes(), LONG_MS);
    let _puts: Vec<PutReceiver> = (0..rkv_vnode::replica_store::MAX_QUEUED_WRITES)
        .map(fill)
        .collect();
    let (tx, rx) = mpsc::channel();
    let done = Box::new(move |reply: Option<(_, Reply)>| {
        let answer = reply.map(|(_, reply)| reply.answer);
        tx.send(answer).expect("receiver dropped");
    });
    let command = (Bytes::new(), Default::default());
    node_core
        .services()
        .call((KV, None), b"k", command, LONG_MS, done);
    node_core.tick();
    assert_eq!(rx.try_recv(), Err(TryRecvError::Empty));
    disk.land(&Ok(()));
    node_core.tick();
    let answer = rx.try_recv().unwrap();
    assert!(matches!(answer, Some(Answer::Failed { .. })), "{answer:?}");
}

/// Inspects the replicas of `k`. The channel receives their states.
fn replicas(node_core: &NodeCore, timeout_ms: u64) -> Receiver<Vec<&'static str>> {
    let (tx, rx) = mpsc::channel();
    let done = Box::new(move |views: Result<Vec<crate::ReplicaView>, _>| {
        let states = views.unwrap().iter().map(|view| view.state).collect();
        tx.send(states).expect("receiver dropped");
    });
    node_core.records().inspect(
        node_core.catalog().default_keyspace(),
        b"k",
        timeout_ms,
        done,
    );
    rx
}

const HELD: Answer = Answer::Held(rkv_messages::message::ReplicaState::Serving);

/// Completes the latest round: `b` replies as given and `c` with its contents. The local replica
/// has already replied inline.
fn answer_round(node_core: &NodeCore, b: Answer) {
    let coordinator = node_core.coordinator();
    let next = coordinator.fresh_number();
    for (number, node, answer) in [(next - 2, "b", b), (next - 1, "c", HELD)] {
        let id = wire_id(number, ONLY_SUB_REQUEST);
        coordinator.answered(
            id,
            &node.into(),
            answer,
            Bytes::new(),
            node_core.coordinator().now(),
        );
    }
}

#[test]
fn inspection_retries_replica_with_newer_ring() {
    // Otherwise RKV.REPLICAS would report nodes as unreachable just because they adopted a ring
    // earlier.
    let mut ring = ring_of_three();
    let node_core = node_core(&ring);
    let rx = replicas(&node_core, LONG_MS);
    ring.epoch = Epoch(2);
    answer_round(&node_core, Answer::NotOwner(ring.id()));
    assert_eq!(rx.try_recv(), Err(TryRecvError::Empty));
    node_core.adopt(Arc::new(ring));
    node_core.tick();
    answer_round(&node_core, HELD);
    assert_eq!(rx.try_recv(), Ok(vec!["missing"; 3]));
}

#[test]
fn inspection_returns_last_round_when_no_time_is_left_to_retry() {
    let mut ring = ring_of_three();
    let node_core = node_core(&ring);
    let rx = replicas(&node_core, 20);
    let until_ms = node_core.now_ms() + 20;
    ring.epoch = Epoch(2);
    answer_round(&node_core, Answer::NotOwner(ring.id()));
    while node_core.now_ms() < until_ms {
        std::thread::yield_now();
    }
    node_core.tick();
    let states = vec!["missing", "unreachable", "missing"];
    assert_eq!(rx.try_recv(), Ok(states));
}
