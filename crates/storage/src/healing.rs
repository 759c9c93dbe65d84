//! Keeps a store usable when the disk is full or the engine gives up.
//!
//! Engines take a failed write for the end: fjall refuses all writes afterwards, sled all reads as well. So puts stop before
//! the disk is full (the reserve lets deletes go on, and the engine tidy up), and start again when there is space. An
//! engine that failed all the same is closed and opened again by a thread of its own. Nobody waits for that: reads and writes are
//! refused at once meanwhile, so that other replicas are asked.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard};

use crate::backend::{Backend, Batch, Scan, Stats};
use crate::error::Error;
use crate::problem::Problem;

/// Puts stop when the disk has less than this left, or than its 16th if that is less. What two full logs hold goes into the
/// engine all the same, through its journal and into its tables.
pub const RESERVE_BYTES: u64 = 256 << 20;

/// How often free space is asked for while there are writes, at least after [`LOOK_EVERY_BYTES`] more.
const LOOK_EVERY: Duration = Duration::from_millis(100);

const LOOK_EVERY_BYTES: u64 = 4 << 20;

/// How often free space is asked for anyway.
const LOOK_IDLE: Duration = Duration::from_secs(1);

/// How long a folder is left alone before its engine is opened once more; twice as long after each time in vain.
const REST: Duration = Duration::from_secs(1);

const LONGEST_REST: Duration = Duration::from_secs(8);

/// An engine that takes longer to close and to open again has a disk that does not answer. Only a new process gets rid of it.
pub const MOST_REOPENING: Duration = Duration::from_secs(60);

/// Free and total bytes of the disk; `None`: unknown, as if there were plenty.
pub type Space = Box<dyn Fn() -> Option<(u64, u64)> + Send + Sync>;

/// Of the disk that `dir` lies on.
pub(crate) fn space(dir: &Path) -> Option<(u64, u64)> {
    let disk = nix::sys::statvfs::statvfs(dir).ok()?;
    let block = disk.fragment_size();
    Some((disk.blocks_available() * block, disk.blocks() * block))
}

/// How much of a disk of `total` bytes puts leave alone.
pub(crate) fn reserve(total: u64) -> u64 {
    RESERVE_BYTES.min(total / 16)
}

/// How much must be free before puts go on that were stopped: else each file that the engine lets go of would let in a few.
fn enough(total: u64) -> u64 {
    reserve(total) + reserve(total) / 4
}

/// Opens the engine; told whether one that failed goes before it.
pub type Opener = Box<dyn Fn(bool) -> Result<Box<dyn Backend>, Error> + Send + Sync>;

/// An engine that is closed and opened again when it fails.
pub struct Healing {
    shared: Arc<Shared>,
    healer: Option<JoinHandle<()>>,
}

/// What the thread that heals shares.
struct Shared {
    /// None while it is opened again. Written only while it is broken, and then nobody waits to read it.
    engine: RwLock<Option<Box<dyn Backend>>>,
    opener: Opener,
    space: Space,
    is_broken: AtomicBool,
    /// Counts the engines; changes only under the write lock.
    generation: AtomicU64,
    /// The engine that took the first write since the last push; 0: none. Another engine's push says nothing of it.
    unpushed: AtomicU64,
    failure: Mutex<Failure>,
    /// Told when it fails, and when all ends.
    failed: Condvar,
    /// Held while the disk is asked.
    room: Mutex<Room>,
    /// Free and total bytes, when too few were free.
    full: Mutex<Option<(u64, u64)>>,
    /// Whether it is so, for those who ask often.
    is_full: AtomicBool,
    /// Bytes that were written at once since the disk was asked.
    at_once: AtomicU64,
}

#[derive(Default)]
struct Failure {
    /// Why the engine failed, or could not be opened again.
    what: String,
    /// Since when it is being closed and opened.
    reopening_since: Option<Instant>,
    is_closing: bool,
}

#[derive(Default)]
struct Room {
    looked: Option<Instant>,
    written: u64,
}

/// The engine in use.
struct Held<'a> {
    engine: MappedRwLockReadGuard<'a, Box<dyn Backend>>,
    generation: u64,
}

impl Shared {
    fn engine(&self) -> Result<Held<'_>, Error> {
        // Only who replaces a broken engine keeps others out.
        let held = match self.is_broken.load(Ordering::Relaxed) {
            true => None,
            false => self.engine.try_read(),
        };
        let engine = held.and_then(|held| RwLockReadGuard::try_map(held, Option::as_ref).ok());
        match engine {
            Some(engine) => Ok(Held {
                engine,
                generation: self.generation.load(Ordering::Relaxed),
            }),
            None => Err(Error::Broken(self.failure.lock().what.clone())),
        }
    }

    fn engine_to_write(&self) -> Result<Held<'_>, Error> {
        let held = self.engine()?;
        let _ = self.unpushed.compare_exchange(
            0,
            held.generation,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        Ok(held)
    }

    fn engine_to_push(&self) -> Result<Held<'_>, Error> {
        // Whoever asks is told, so it is asked about those writes once.
        let wrote = self.unpushed.swap(0, Ordering::Relaxed);
        let held = self.engine()?;
        if wrote != 0 && wrote != held.generation {
            // The engine in use has nothing to do with it.
            return Err(Error::Broken(
                "the engine failed before these writes had left it".to_owned(),
            ));
        }
        Ok(held)
    }

    /// Engines panic where they find what they did not expect: that is a failure like others.
    fn watch<T>(
        &self,
        held: Held<'_>,
        call: impl FnOnce(&dyn Backend) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let result = catch_unwind(AssertUnwindSafe(|| call(&**held.engine)))
            .unwrap_or_else(|_| Err(Error::Broken("the engine panicked".to_owned())));
        if let Err(Error::Broken(what)) = &result {
            // With the engine in hand: so it is not the next one that is taken for broken.
            self.fail(what);
        }
        result
    }

    fn fail(&self, what: &str) {
        let mut failure = self.failure.lock();
        if !self.is_broken.swap(true, Ordering::Relaxed) {
            failure.what = what.to_owned();
            self.failed.notify_all();
        }
    }

    /// Refuses puts while the disk is as good as full.
    fn make_room(&self, batch: &Batch) -> Result<(), Error> {
        if !batch.needs_room() {
            return Ok(());
        }
        let mut room = self.room.lock();
        room.written += batch.bytes() as u64 + self.at_once.swap(0, Ordering::Relaxed);
        let is_fresh = room.looked.is_some_and(|at| at.elapsed() < LOOK_EVERY);
        if !is_fresh || room.written >= LOOK_EVERY_BYTES {
            self.look(&mut room);
        }
        match self.is_full() {
            true => Err(Error::Full),
            false => Ok(()),
        }
    }

    fn look(&self, room: &mut Room) {
        room.looked = Some(Instant::now());
        room.written = 0;
        self.at_once.store(0, Ordering::Relaxed);
        let needed = match self.is_full() {
            true => enough,
            false => reserve,
        };
        let seen = (self.space)();
        let full = seen.filter(|(free, total)| *free < needed(*total));
        self.is_full.store(full.is_some(), Ordering::Relaxed);
        *self.full.lock() = full;
    }

    fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Looks after the disk and the engine until all ends.
    fn heal(&self) {
        let mut rest = REST;
        let mut last = None;
        loop {
            let mut failure = self.failure.lock();
            while !failure.is_closing && !self.is_broken.load(Ordering::Relaxed) {
                if self.failed.wait_for(&mut failure, LOOK_IDLE).timed_out() {
                    drop(failure);
                    let mut room = self.room.lock();
                    if room.looked.is_none_or(|at| at.elapsed() >= LOOK_IDLE) {
                        self.look(&mut room);
                    }
                    drop(room);
                    failure = self.failure.lock();
                }
            }
            let again = last.map_or_else(Instant::now, |last: Instant| last + rest);
            while !failure.is_closing && Instant::now() < again {
                self.failed.wait_until(&mut failure, again);
            }
            if failure.is_closing {
                return;
            }
            failure.reopening_since = Some(Instant::now());
            drop(failure);
            rest = match self.reopen() {
                true => REST,
                false => (rest * 2).min(LONGEST_REST),
            };
            last = Some(Instant::now());
        }
    }

    /// Closes the engine, if there still is one, and opens it again; whether that worked.
    fn reopen(&self) -> bool {
        // The old one goes first: it holds the folder's lock. It may panic once more.
        let old = self.engine.write().take();
        let _ = catch_unwind(AssertUnwindSafe(move || drop(old)));
        let opened = (self.opener)(true);
        // Before the failure, as whoever uses an engine takes them.
        let mut engine = self.engine.write();
        let mut failure = self.failure.lock();
        failure.reopening_since = None;
        match opened {
            Ok(fresh) => {
                *engine = Some(fresh);
                self.generation.fetch_add(1, Ordering::Relaxed);
                self.is_broken.store(false, Ordering::Relaxed);
                tracing::info!("the storage was opened again, after: {}", failure.what);
                true
            }
            Err(error) => {
                failure.what = reason(error);
                false
            }
        }
    }

    /// Whether the disk keeps the engine from closing or opening.
    fn is_lost(&self) -> bool {
        let since = self.failure.lock().reopening_since;
        since.is_some_and(|since| since.elapsed() > MOST_REOPENING)
    }
}

/// Without what every failure is called.
fn reason(error: Error) -> String {
    match error {
        Error::Broken(what) => what,
        error => error.to_string(),
    }
}

impl Healing {
    /// Opens the engine.
    pub fn open(opener: Opener, space: Space) -> Result<Healing, Error> {
        let engine = opener(false)?;
        let shared = Arc::new(Shared {
            engine: RwLock::new(Some(engine)),
            opener,
            space,
            is_broken: AtomicBool::new(false),
            generation: AtomicU64::new(1),
            unpushed: AtomicU64::new(0),
            failure: Mutex::default(),
            failed: Condvar::new(),
            room: Mutex::default(),
            full: Mutex::default(),
            is_full: AtomicBool::new(false),
            at_once: AtomicU64::new(0),
        });
        let of_healer = Arc::clone(&shared);
        let healer = std::thread::Builder::new()
            .name("rkv-healer".to_owned())
            .spawn(move || of_healer.heal())
            .map_err(|error| Error::from_io(&error))?;
        Ok(Healing {
            shared,
            healer: Some(healer),
        })
    }
}

impl Drop for Healing {
    fn drop(&mut self) {
        self.shared.failure.lock().is_closing = true;
        self.shared.failed.notify_all();
        // Else it would be waited for as long as the disk.
        if !self.shared.is_lost() {
            let _ = self.healer.take().map(JoinHandle::join);
        }
    }
}

impl Backend for Healing {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let held = self.shared.engine()?;
        self.shared.watch(held, |engine| engine.get(key))
    }

    fn expect(&self, keys: &[&[u8]]) {
        if let Ok(held) = self.shared.engine() {
            held.engine.expect(keys);
        }
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.shared.make_room(batch)?;
        let held = self.shared.engine_to_write()?;
        self.shared.watch(held, |engine| engine.apply(batch))
    }

    fn takes_at_once(&self) -> bool {
        let held = self.shared.engine();
        held.is_ok_and(|held| held.engine.takes_at_once())
    }

    /// Whoever writes much now and then takes the usual way, which asks for free space.
    fn apply_at_once(&self, make: &mut dyn FnMut() -> Batch) -> Option<Result<(), Error>> {
        let shared = &self.shared;
        if shared.is_full() || shared.at_once.load(Ordering::Relaxed) >= LOOK_EVERY_BYTES {
            return None;
        }
        let held = shared.engine().ok()?;
        let (mut applied, mut bytes) = (None, 0);
        let watched = shared.watch(held, |engine| {
            applied = engine.apply_at_once(&mut || {
                let batch = make();
                bytes = batch.bytes() as u64;
                batch
            });
            applied.clone().unwrap_or(Ok(()))
        });
        shared.at_once.fetch_add(bytes, Ordering::Relaxed);
        match (applied, watched) {
            (None, Ok(())) => None,
            (_, watched) => Some(watched),
        }
    }

    fn push_at_once(&self) -> Option<Result<(), Error>> {
        let held = match self.shared.engine() {
            Ok(held) => held,
            Err(error) => return Some(Err(error)),
        };
        let mut pushed = None;
        let watched = self.shared.watch(held, |engine| {
            pushed = engine.push_at_once();
            pushed.clone().unwrap_or(Ok(()))
        });
        match (pushed, watched) {
            (None, Ok(())) => None,
            (_, watched) => Some(watched),
        }
    }

    fn life(&self) -> u64 {
        self.shared.generation.load(Ordering::Relaxed)
    }

    fn push(&self) -> Result<(), Error> {
        let held = self.shared.engine_to_push()?;
        self.shared.watch(held, |engine| engine.push())
    }

    fn sync(&self) -> Result<(), Error> {
        let held = self.shared.engine_to_push()?;
        self.shared.watch(held, |engine| engine.sync())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        match self.shared.engine() {
            Ok(held) => held.engine.scan(start, end),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn page(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let held = self.shared.engine()?;
        self.shared
            .watch(held, |engine| engine.page(start, end, entries, bytes))
    }

    fn drop_range(&self, start: &[u8], end: &[u8]) -> Result<u64, Error> {
        let held = self.shared.engine_to_write()?;
        self.shared
            .watch(held, |engine| engine.drop_range(start, end))
    }

    fn tidy(&self, live: u64, prepare: &dyn Fn() -> Result<(), Error>) -> Result<(), Error> {
        let held = self.shared.engine()?;
        self.shared.watch(held, |engine| engine.tidy(live, prepare))
    }

    fn take_damaged(&self) -> Vec<Bytes> {
        let held = self.shared.engine();
        held.map(|held| held.engine.take_damaged())
            .unwrap_or_default()
    }

    fn stats(&self) -> Stats {
        let held = self.shared.engine();
        held.map(|held| held.engine.stats()).unwrap_or_default()
    }

    fn problems(&self) -> Vec<Problem> {
        let full = *self.shared.full.lock();
        let full = full.map(|(free, total)| Problem::disk_full(free, total));
        let failing = self.shared.is_broken.load(Ordering::Relaxed);
        let failing = failing.then(|| Problem::disk_failing(&self.shared.failure.lock().what));
        full.into_iter().chain(failing).collect()
    }

    fn refusal(&self) -> Option<Error> {
        self.shared.is_full().then_some(Error::Full)
    }

    fn is_lost(&self) -> bool {
        self.shared.is_lost()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Memory;
    use std::sync::Arc;

    fn put(key: &'static str) -> Batch {
        let mut batch = Batch::default();
        batch.put(Bytes::from(key), Bytes::from("v"));
        batch
    }

    /// Lost without it: a full disk ends the engine, or the node stays read-only when there is space again.
    #[test]
    fn a_full_disk_refuses_puts_and_clears_by_itself() {
        let free = Arc::new(AtomicU64::new(1 << 40));
        let seen = Arc::clone(&free);
        let healing = Healing::open(
            Box::new(|_| Ok(Box::new(Memory::new()))),
            Box::new(move || Some((seen.load(Ordering::Relaxed), 1 << 40))),
        )
        .unwrap();
        healing.apply(&put("a")).unwrap();
        free.store(1 << 20, Ordering::Relaxed);
        let until = |full: bool| {
            while (healing.apply(&put("b")) == Err(Error::Full)) != full {
                std::thread::yield_now();
            }
        };
        until(true);
        assert_eq!(healing.get(b"a").unwrap(), Some(Bytes::from("v")));
        let mut deletes = Batch::default();
        deletes.delete(Bytes::from("a"));
        healing.apply(&deletes).unwrap();
        assert_eq!(healing.get(b"a").unwrap(), None);
        free.store(1 << 40, Ordering::Relaxed);
        until(false);
    }

    /// Fails at writes while it is told to, and panics at one key, as an engine does on a page that makes no sense.
    struct Failing(Memory, Arc<AtomicBool>);

    impl Backend for Failing {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
            assert_ne!(key, b"bad");
            self.0.get(key)
        }
        fn apply(&self, batch: &Batch) -> Result<(), Error> {
            match self.1.load(Ordering::Relaxed) {
                true => Err(Error::Broken("no space left on device".into())),
                false => self.0.apply(batch),
            }
        }
        fn push(&self) -> Result<(), Error> {
            Ok(())
        }
        fn sync(&self) -> Result<(), Error> {
            Ok(())
        }
        fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
            self.0.scan(start, end)
        }
        fn stats(&self) -> Stats {
            self.0.stats()
        }
    }

    /// Lost without it: an engine's panic ends the thread that reads or writes, and with it the node.
    #[test]
    fn an_engine_that_panics_is_opened_afresh() {
        let opener: Opener = Box::new(|_| Ok(Box::new(Failing(Memory::new(), Arc::default()))));
        let healing = Healing::open(opener, Box::new(|| None)).unwrap();
        healing.apply(&put("old")).unwrap();
        assert!(matches!(healing.get(b"bad"), Err(Error::Broken(_))));
        while healing.get(b"k").is_err() {
            std::thread::yield_now();
        }
        // Nothing is left of the first engine: so it is another that takes this.
        assert_eq!(healing.get(b"old").unwrap(), None);
        healing.apply(&put("k")).unwrap();
        assert_eq!(healing.get(b"k").unwrap(), Some(Bytes::from("v")));
    }

    fn count(count: &Arc<AtomicU64>) -> u64 {
        count.load(Ordering::Relaxed)
    }

    /// Lost without it: one failed write, and the node stores nothing until somebody restarts it; or each write after a failure
    /// closes the engine that replaced the broken one.
    #[test]
    fn a_broken_engine_is_replaced_once() {
        let (failing, opened) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(AtomicU64::new(0)),
        );
        let (flag, counter) = (Arc::clone(&failing), Arc::clone(&opened));
        let opener: Opener = Box::new(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            match flag.load(Ordering::Relaxed) {
                true => Err(Error::Broken("still".into())),
                false => Ok(Box::new(Failing(Memory::new(), Arc::clone(&flag)))),
            }
        });
        let healing = Healing::open(opener, Box::new(|| None)).unwrap();
        healing.apply(&put("a")).unwrap();
        failing.store(true, Ordering::Relaxed);
        assert!(matches!(healing.apply(&put("b")), Err(Error::Broken(_))));
        assert!(healing.push().is_err(), "nobody knows where that write is");
        assert!(healing.get(b"a").is_err(), "another replica is to be asked");
        assert_eq!(healing.problems().len(), 1);
        while count(&opened) < 2 {
            std::thread::yield_now();
        }
        failing.store(false, Ordering::Relaxed);
        while healing.get(b"a").is_err() {
            std::thread::yield_now();
        }
        assert_eq!(healing.problems(), []);
        let opened_until_now = count(&opened);
        for _ in 0..10 {
            healing.apply(&put("c")).unwrap();
            healing.push().unwrap();
            healing.sync().unwrap();
        }
        assert_eq!(healing.get(b"c").unwrap(), Some(Bytes::from("v")));
        assert_eq!(count(&opened), opened_until_now);
    }

    /// Takes as long to close as a disk takes that does not answer.
    struct Hanging(Failing, Arc<Mutex<()>>);

    impl Backend for Hanging {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
            self.0.get(key)
        }
        fn apply(&self, batch: &Batch) -> Result<(), Error> {
            self.0.apply(batch)
        }
        fn push(&self) -> Result<(), Error> {
            Ok(())
        }
        fn sync(&self) -> Result<(), Error> {
            Ok(())
        }
        fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
            self.0.scan(start, end)
        }
        fn stats(&self) -> Stats {
            self.0.stats()
        }
    }

    impl Drop for Hanging {
        fn drop(&mut self) {
            drop(self.1.lock());
        }
    }

    /// Lost without it: reads wait for the end of an engine that the disk holds up, where other replicas could answer.
    #[test]
    fn nobody_waits_for_the_end_of_a_broken_engine() {
        let disk = Arc::new(Mutex::new(()));
        let of_engine = Arc::clone(&disk);
        let opener: Opener = Box::new(move |_| {
            let failing = Failing(Memory::new(), Arc::default());
            Ok(Box::new(Hanging(failing, Arc::clone(&of_engine))))
        });
        let healing = Healing::open(opener, Box::new(|| None)).unwrap();
        let held = disk.lock();
        assert!(healing.get(b"bad").is_err());
        while healing.shared.failure.lock().reopening_since.is_none() {
            std::thread::yield_now();
        }
        // Would wait for ever.
        assert!(healing.get(b"k").is_err() && healing.apply(&put("k")).is_err());
        assert!(!healing.is_lost(), "a minute has not passed");
        drop(held);
        while healing.get(b"k").is_err() {
            std::thread::yield_now();
        }
    }
}
