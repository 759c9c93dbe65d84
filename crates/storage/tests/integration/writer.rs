//! Tests of group commit: order, groups, syncs and failures.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::commit::{MAX_QUEUE_BYTES, MAX_QUEUE_JOBS};
use rkv_storage::{
    Backend, BackendKind, Batch, DiskFault, Durability, Error, Faults, Job, Listener, Op, Scan,
    Stats, Store, WriteResult, WriteTicket, open, start,
};

const NEVER: Duration = Duration::from_secs(3600);

/// A mock disk that records calls and can be blocked.
#[derive(Default)]
struct Disk {
    memory: Memory,
    calls: Mutex<Vec<String>>,
    stopped: Mutex<bool>,
    resumed: Condvar,
    fails: AtomicBool,
    is_full: AtomicBool,
    waiting: AtomicUsize,
    life: AtomicU64,
}

impl Disk {
    fn record(&self, call: String) -> Result<(), Error> {
        let mut stopped = self.stopped.lock();
        while *stopped {
            self.waiting.store(1, Ordering::SeqCst);
            self.resumed.wait(&mut stopped);
        }
        self.waiting.store(0, Ordering::SeqCst);
        self.calls.lock().push(call);
        match self.fails.load(Ordering::SeqCst) {
            true => Err(Error::Broken("it fails".to_owned())),
            false => Ok(()),
        }
    }

    fn stop(&self, stopped: bool) {
        *self.stopped.lock() = stopped;
        self.resumed.notify_all();
    }

    fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.calls.lock())
    }
}

/// A shared handle to the mock disk, which the store uses as its engine.
#[derive(Clone, Default)]
struct Handle(Arc<Disk>);

impl Backend for Handle {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.0.memory.get(key)
    }
    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.0.record(format!("apply {}", batch.ops.len()))?;
        if self.0.is_full.load(Ordering::SeqCst) && batch.needs_room() {
            return Err(Error::Full);
        }
        self.0.memory.apply(batch)
    }
    fn takes_at_once(&self) -> bool {
        true
    }
    fn apply_at_once(&self, make: &mut dyn FnMut() -> Batch) -> Option<Result<(), Error>> {
        Some(self.0.memory.apply(&make()))
    }
    fn push_at_once(&self) -> Option<Result<(), Error>> {
        Some(self.0.record("inline push".to_owned()))
    }
    fn life(&self) -> u64 {
        self.0.life.load(Ordering::SeqCst)
    }
    fn push(&self) -> Result<(), Error> {
        self.0.record("push".to_owned())
    }
    fn sync(&self) -> Result<(), Error> {
        self.0.record("sync".to_owned())
    }
    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        self.0.memory.scan(start, end)
    }
    fn stats(&self) -> Stats {
        self.0.memory.stats()
    }
}

fn store_over(disk: &Handle, durability: Durability) -> (Arc<dyn Store>, Faults) {
    let faults = Faults::default();
    let store = start(Arc::new(disk.clone()), durability, NEVER, faults.clone()).unwrap();
    (store, faults)
}

fn put(key: &str, value: &str) -> Batch {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
    Batch {
        ops: [Op::Put(key, value)].into(),
        ..Batch::default()
    }
}

/// A channel on which jobs report their names and results.
type Results = mpsc::Sender<(String, Result<(), Error>)>;

fn report(sender: &Results, name: &str) -> rkv_storage::Done {
    let (sender, name) = (sender.clone(), name.to_owned());
    Box::new(move |result| sender.send((name, result)).unwrap())
}

fn submit(store: &dyn Store, sender: &Results, name: &str, sync: bool) {
    store.submit(Job {
        batch: put(name, name),
        sync,
        done: report(sender, name),
    });
}

/// Blocks the writer in the disk with a first job, so that the following jobs form one group.
fn block_writer(disk: &Handle, store: &dyn Store, sender: &Results) {
    disk.0.stop(true);
    submit(store, sender, "first", false);
    while disk.0.waiting.load(Ordering::SeqCst) == 0 {
        std::thread::yield_now();
    }
}

#[test]
fn queued_jobs_commit_as_one_group_in_order() {
    let disk = Handle::default();
    let (store, _) = store_over(&disk, Durability::Os);
    let (sender, receiver) = mpsc::channel();
    block_writer(&disk, &*store, &sender);
    let names: Vec<String> = (0..100).map(|n| format!("{n:03}")).collect();
    for name in &names {
        submit(&*store, &sender, name, name == "050");
    }
    disk.0.stop(false);
    let receiver: Vec<_> = receiver.iter().take(101).collect();
    assert_eq!(receiver[0], ("first".to_owned(), Ok(())));
    for (name, (reported, result)) in names.iter().zip(&receiver[1..]) {
        assert_eq!((reported, result), (name, &Ok(())));
    }
    // First the blocked group, then one merged batch and the one sync that a job requested.
    assert_eq!(disk.0.calls(), ["apply 1", "push", "apply 100", "sync"]);
    store.close().unwrap();
    assert_eq!(disk.0.calls(), Vec::<String>::new(), "nothing was unsynced");
}

#[test]
fn inline_writes_are_persisted_and_fail_after_reopen() {
    for durability in Durability::ALL {
        let disk = Handle::default();
        let (store, _) = store_over(&disk, durability);
        store.sync(Box::new(|result| result.unwrap()));
        let land = |life| {
            let (sender, receiver) = mpsc::channel();
            let now = store.land_at_once(life);
            now.unwrap_or_else(|| {
                store.land(life, Box::new(move |landed| sender.send(landed).unwrap()));
                receiver.recv().unwrap()
            })
        };
        let applied = store.apply_at_once(&mut || put("a", "a"));
        assert_eq!((applied, land(0)), (Some(Ok(())), Ok(())));
        assert_eq!(store.get(b"a"), Ok(Some("a".into())));
        let (sender, receiver) = mpsc::channel();
        store.sync(Box::new(move |result| sender.send(result).unwrap()));
        receiver.recv().unwrap().unwrap();
        let calls = disk.0.calls();
        let syncs = calls.iter().filter(|call| *call == "sync").count();
        assert!(syncs >= 1, "{durability} {calls:?}");
        let pushes = calls.iter().filter(|call| *call == "inline push").count();
        assert_eq!(pushes, usize::from(durability != Durability::Always));
        disk.0.life.store(1, Ordering::SeqCst);
        assert!(
            land(0).is_err(),
            "{durability}: the write was lost with the old engine"
        );
        assert_eq!(land(1), Ok(()));
    }
}

#[test]
fn each_durability_level_syncs_as_specified() {
    let one = |durability, sync| {
        let disk = Handle::default();
        let (store, _) = store_over(&disk, durability);
        // First sync the writes that a previous process may have left.
        store.sync(Box::new(|result| result.unwrap()));
        let (sender, receiver) = mpsc::channel();
        submit(&*store, &sender, "a", sync);
        receiver.recv().unwrap().1.unwrap();
        let mut calls = disk.0.calls();
        calls.retain(|call| !call.starts_with("apply"));
        (calls, store, disk)
    };
    for (durability, sync, expected) in [
        (Durability::Always, false, ["sync", "sync"]),
        (Durability::Always, true, ["sync", "sync"]),
        (Durability::Batch, false, ["sync", "push"]),
        (Durability::Batch, true, ["sync", "sync"]),
        (Durability::Os, false, ["sync", "push"]),
        (Durability::Os, true, ["sync", "sync"]),
    ] {
        let (mut calls, store, disk) = one(durability, sync);
        // Both jobs may have been in one group.
        if calls.len() == 1 {
            calls.insert(0, "sync".to_owned());
        }
        let both_in_one = calls == ["sync", "sync"];
        assert!(calls == expected || both_in_one, "{durability} {calls:?}");
        store.close().unwrap();
        let at_close: Vec<&str> = if calls[1] == "push" {
            vec!["sync"]
        } else {
            vec![]
        };
        assert_eq!(disk.0.calls(), at_close, "{durability}");
    }
}

/// Otherwise a write to a Raft keyspace would wait for two syncs at `always`.
#[test]
fn repeatable_write_does_not_wait_for_sync() {
    let disk = Handle::default();
    let (store, _) = store_over(&disk, Durability::Always);
    store.apply(&put("log", "1")).unwrap();
    disk.0.calls();
    let (sender, receiver) = mpsc::channel();
    store.submit_repeatable(put("state", "1"), report(&sender, "state"));
    assert_eq!(receiver.recv().unwrap(), ("state".to_owned(), Ok(())));
    assert_eq!(disk.0.calls(), ["apply 1", "push"]);
    block_writer(&disk, &*store, &sender);
    store.submit_repeatable(put("state", "2"), report(&sender, "state"));
    submit(&*store, &sender, "log", false);
    disk.0.stop(false);
    assert!(receiver.iter().take(3).all(|(_, result)| result.is_ok()));
    let expected = ["apply 1", "sync", "apply 2", "sync"];
    assert_eq!(disk.0.calls(), expected, "it shares the group's sync");
}

#[test]
fn batch_durability_syncs_without_further_writes() {
    let disk = Handle::default();
    let interval = Duration::from_millis(5);
    let backend = Arc::new(disk.clone());
    let store = start(backend, Durability::Batch, interval, Faults::default()).unwrap();
    for name in ["a", "b"] {
        store.apply(&put(name, "v")).unwrap();
        while !disk.0.calls.lock().iter().any(|call| call == "sync") {
            std::thread::yield_now();
        }
        disk.0.calls();
    }
}

#[test]
#[ignore = "system tier: slow"]
fn jobs_snapshots_and_drops_keep_submission_order() {
    for kind in BackendKind::ALL {
        let dir = tempfile::tempdir().unwrap();
        let backend = open(kind, dir.path()).unwrap().backend;
        let store = start(backend, Durability::Os, NEVER, Faults::default()).unwrap();
        let (sender, receiver) = mpsc::channel();
        let (scans, scanned) = mpsc::channel();
        let (from, to) = (Bytes::from("k"), Bytes::from("l"));
        for round in 0..200 {
            submit(&*store, &sender, &format!("k{round:03}"), false);
            let scans = scans.clone();
            let done =
                Box::new(move |scan: Result<Scan, Error>| scans.send(scan.unwrap()).unwrap());
            store.snapshot(from.clone(), to.clone(), done);
            if round % 10 == 9 {
                store.drop_range(from.clone(), to.clone(), report(&sender, "drop"));
            }
        }
        store.sync(report(&sender, "sync"));
        for (round, scan) in scanned.iter().take(200).enumerate() {
            let keys: Vec<Bytes> = scan.map(|entry| entry.unwrap().0).collect();
            let first = round - round % 10;
            let expected: Vec<Bytes> = (first..=round)
                .map(|n| Bytes::from(format!("k{n:03}")))
                .collect();
            assert_eq!(keys, expected, "{kind}");
        }
        assert!(receiver.iter().take(221).all(|(_, result)| result.is_ok()));
        assert!(store.is_empty(&from, &to).unwrap());
        store.close().unwrap();
        submit(&*store, &sender, "late", false);
        let late = if kind == BackendKind::Memory {
            Ok(())
        } else {
            Err(Error::Closed)
        };
        assert_eq!(receiver.recv().unwrap(), ("late".to_owned(), late));
    }
}

#[test]
fn failure_is_reported_and_does_not_affect_later_groups() {
    let disk = Handle::default();
    let (store, faults) = store_over(&disk, Durability::Os);
    disk.0.fails.store(true, Ordering::SeqCst);
    assert_eq!(
        store.apply(&put("a", "1")),
        Err(Error::Broken("it fails".to_owned()))
    );
    assert_eq!(store.get(b"a"), Ok(None));
    disk.0.fails.store(false, Ordering::SeqCst);
    store.apply(&put("a", "2")).unwrap();

    let memory: Arc<dyn Backend> = Arc::new(Memory::new());
    let direct_faults = Faults::default();
    let direct = start(memory, Durability::Os, NEVER, direct_faults.clone()).unwrap();
    direct.apply(&put("a", "2")).unwrap();
    for (store, faults) in [(store, faults), (direct, direct_faults)] {
        for fault in [DiskFault::Full, DiskFault::Error] {
            faults.set(Some(fault));
            let error = store.apply(&put("a", "3")).unwrap_err();
            assert_eq!(error == Error::Full, fault == DiskFault::Full);
            assert_eq!(error.is_maybe_applied(), fault == DiskFault::Error);
            // A full disk rejects only values.
            let other = match fault {
                DiskFault::Full => Ok(()),
                DiskFault::Error => Err(error.clone()),
            };
            assert_eq!(store.drop_now(b"x", b"y"), other);
            let (sender, receiver) = mpsc::channel();
            store.sync(report(&sender, "sync"));
            assert_eq!(receiver.recv().unwrap().1, other);
            assert_eq!(store.refusal(), (fault == DiskFault::Full).then_some(error));
            assert_eq!(store.problems().len(), 1);
            assert_eq!(store.get(b"a"), Ok(Some(Bytes::from("2"))));
            assert_eq!(store.is_empty(b"a", b"b"), Ok(false));
        }
        faults.set(None);
        store.apply(&put("a", "4")).unwrap();
        assert_eq!(store.get(b"a"), Ok(Some(Bytes::from("4"))));
    }
}

#[test]
fn full_disk_accepts_deletes_grouped_with_puts() {
    let disk = Handle::default();
    let (store, _) = store_over(&disk, Durability::Os);
    store.apply(&put("old", "v")).unwrap();
    let (sender, receiver) = mpsc::channel();
    block_writer(&disk, &*store, &sender);
    disk.0.is_full.store(true, Ordering::SeqCst);
    submit(&*store, &sender, "a", false);
    let ops = [Op::Delete(Bytes::from("old"))].into();
    store.submit(Job {
        batch: Batch {
            ops,
            ..Batch::default()
        },
        sync: false,
        done: report(&sender, "delete"),
    });
    submit(&*store, &sender, "b", false);
    store.sync(report(&sender, "sync"));
    disk.0.stop(false);
    let full = || Err(Error::Full);
    let expected = [
        ("first", full()),
        ("a", full()),
        ("delete", Ok(())),
        ("b", full()),
        ("sync", Ok(())),
    ];
    for (name, result) in expected {
        assert_eq!(receiver.recv().unwrap(), (name.to_owned(), result));
    }
    assert_eq!(store.get(b"old"), Ok(None));
}

/// A listener that forwards each call as the names of its writes and their combined result.
struct ForwardingListener(Mutex<Results>);

impl Listener for ForwardingListener {
    fn landed(&self, ended: Vec<WriteResult>) {
        let sender = self.0.lock();
        let names = ended.iter().map(|e| format!("{}.{}", e.of, e.number));
        let names: Vec<String> = names.collect();
        let results = ended.into_iter().map(|e| e.result);
        let result = results.fold(Ok(()), Result::and);
        sender.send((names.join(" "), result)).unwrap();
    }
}

fn listener(sender: &Results) -> Arc<ForwardingListener> {
    Arc::new(ForwardingListener(Mutex::new(sender.clone())))
}

fn submit_awaited(
    store: &dyn Store,
    by: &Arc<ForwardingListener>,
    of: u64,
    number: u64,
    batch: Batch,
) {
    let by = Arc::downgrade(by);
    let by: std::sync::Weak<dyn Listener> = by;
    store.submit_awaited(batch, WriteTicket { by, of, number });
}

#[test]
fn listener_receives_group_results_in_one_ordered_call() {
    let disk = Handle::default();
    let (store, _) = store_over(&disk, Durability::Always);
    let (sender, receiver) = mpsc::channel();
    let (one, other) = (listener(&sender), listener(&sender));
    block_writer(&disk, &*store, &sender);
    submit_awaited(&*store, &one, 7, 1, put("a", "1"));
    submit_awaited(&*store, &one, 8, 1, put("b", "1"));
    submit(&*store, &sender, "between", false);
    submit_awaited(&*store, &one, 7, 2, put("a", "2"));
    submit_awaited(&*store, &other, 7, 9, put("a", "3"));
    let gone = listener(&sender);
    submit_awaited(&*store, &gone, 7, 10, put("a", "4"));
    drop(gone);
    disk.0.stop(false);
    for name in ["first", "7.1 8.1", "between", "7.2", "7.9"] {
        assert_eq!(receiver.recv().unwrap(), (name.to_owned(), Ok(())));
    }
    assert_eq!(store.get(b"a").unwrap(), Some(Bytes::from("4")));
    store.close().unwrap();
    submit_awaited(&*store, &one, 7, 3, put("a", "5"));
    let refused = ("7.3".to_owned(), Err(Error::Closed));
    assert_eq!(receiver.recv().unwrap(), refused);
    assert!(receiver.try_recv().is_err(), "each write completes once");
}

#[test]
fn listener_receives_result_of_each_write() {
    let disk = Handle::default();
    let (store, faults) = store_over(&disk, Durability::Always);
    store.apply(&put("old", "v")).unwrap();
    let (sender, receiver) = mpsc::channel();
    let (puts, deletes) = (listener(&sender), listener(&sender));
    block_writer(&disk, &*store, &sender);
    disk.0.is_full.store(true, Ordering::SeqCst);
    submit_awaited(&*store, &puts, 1, 1, put("a", "1"));
    let ops = [Op::Delete(Bytes::from("old"))].into();
    let batch = Batch {
        ops,
        ..Batch::default()
    };
    submit_awaited(&*store, &deletes, 1, 2, batch);
    disk.0.stop(false);
    let full = || Err(Error::Full);
    for (name, result) in [("first", full()), ("1.1", full()), ("1.2", Ok(()))] {
        assert_eq!(receiver.recv().unwrap(), (name.to_owned(), result));
    }
    disk.0.is_full.store(false, Ordering::SeqCst);
    disk.0.fails.store(true, Ordering::SeqCst);
    submit_awaited(&*store, &puts, 1, 3, put("a", "2"));
    let (name, result) = receiver.recv().unwrap();
    assert_eq!(name, "1.3");
    assert!(matches!(result, Err(Error::Broken(_))), "{result:?}");
    disk.0.fails.store(false, Ordering::SeqCst);
    faults.set(Some(DiskFault::Full));
    submit_awaited(&*store, &puts, 1, 4, put("a", "3"));
    assert_eq!(receiver.recv().unwrap(), ("1.4".to_owned(), full()));
}

#[test]
fn blocking_call_in_completion_fails_instead_of_deadlocking() {
    let disk = Handle::default();
    let (store, _) = store_over(&disk, Durability::Batch);
    let (sender, receiver) = std::sync::mpsc::channel();
    let again = store.clone();
    let done = Box::new(move |_: Result<(), Error>| {
        let applied = again.apply(&put("b", "2"));
        let dropped = again.drop_now(b"a", b"z");
        sender.send((applied, dropped)).unwrap();
    });
    let batch = put("a", "1");
    store.submit(Job {
        batch,
        sync: false,
        done,
    });
    let (applied, dropped) = receiver.recv().unwrap();
    assert!(matches!(applied, Err(Error::Busy)), "{applied:?}");
    assert!(matches!(dropped, Err(Error::Busy)), "{dropped:?}");
    store.apply(&put("c", "3")).unwrap();
    assert_eq!(store.get(b"b").unwrap(), None);
}

#[test]
fn full_queue_rejects_immediately() {
    let disk = Handle::default();
    let (store, _) = store_over(&disk, Durability::Os);
    let (sender, receiver) = mpsc::channel();
    block_writer(&disk, &*store, &sender);
    for _ in 0..MAX_QUEUE_JOBS {
        submit(&*store, &sender, "queued", false);
    }
    assert!(receiver.try_recv().is_err());
    submit(&*store, &sender, "over", false);
    assert_eq!(
        receiver.try_recv(),
        Ok(("over".to_owned(), Err(Error::Busy)))
    );
    disk.0.stop(false);
    assert!(
        receiver
            .iter()
            .take(MAX_QUEUE_JOBS + 1)
            .all(|(_, result)| result.is_ok())
    );

    block_writer(&disk, &*store, &sender);
    let large = Bytes::from(vec![0; MAX_QUEUE_BYTES / 4]);
    let mut answers = Vec::new();
    for n in 0..5 {
        let mut batch = Batch::default();
        batch.put(Bytes::from(n.to_string()), large.clone());
        let (sync, done) = (false, report(&sender, "large"));
        store.submit(Job { batch, sync, done });
        answers.extend(receiver.try_iter().map(|(_, result)| result));
    }
    assert_eq!(answers, [Err(Error::Busy), Err(Error::Busy)]);
    disk.0.stop(false);
    assert!(receiver.iter().take(4).all(|(_, result)| result.is_ok()));
}

#[test]
fn every_job_completes_exactly_once() {
    for kind in BackendKind::ALL {
        let dir = tempfile::tempdir().unwrap();
        let backend = open(kind, dir.path()).unwrap().backend;
        let store = start(backend, Durability::Os, NEVER, Faults::default()).unwrap();
        let counts: Vec<AtomicUsize> = (0..4000).map(|_| AtomicUsize::new(0)).collect();
        let counts = Arc::new(counts);
        std::thread::scope(|scope| {
            for thread in 0..4 {
                let (store, counts) = (&store, &counts);
                scope.spawn(move || {
                    for n in 0..1000 {
                        let number = thread * 1000 + n;
                        let counts = Arc::clone(counts);
                        store.submit(Job {
                            batch: put(&format!("{thread}"), &n.to_string()),
                            sync: n % 100 == 0,
                            done: Box::new(move |result| {
                                result.unwrap();
                                counts[number].fetch_add(1, Ordering::SeqCst);
                            }),
                        });
                    }
                });
            }
        });
        store.close().unwrap();
        assert!(
            counts.iter().all(|count| count.load(Ordering::SeqCst) == 1),
            "{kind}"
        );
        for thread in 0..4 {
            let value = store.get(thread.to_string().as_bytes()).unwrap();
            assert_eq!(value, Some(Bytes::from("999")), "{kind}");
        }
    }
}

#[test]
fn dropping_store_completes_queued_jobs() {
    for kind in [BackendKind::Sled, BackendKind::Fjall] {
        let dir = tempfile::tempdir().unwrap();
        for round in 0..3 {
            let backend = open(kind, dir.path()).unwrap().backend;
            let store = start(backend, Durability::Batch, NEVER, Faults::default()).unwrap();
            let key = Bytes::from("\u{1}round");
            let expected = (round > 0).then(|| Bytes::from((round - 1).to_string()));
            assert_eq!(store.get(&key).unwrap(), expected, "{kind}");
            let (sender, receiver) = mpsc::channel();
            for _ in 0..100 {
                store.submit(Job {
                    batch: put("\u{1}round", &round.to_string()),
                    sync: false,
                    done: report(&sender, "put"),
                });
            }
            drop((store, sender));
            assert_eq!(
                receiver.iter().filter(|(_, result)| result.is_ok()).count(),
                100
            );
        }
    }
}
