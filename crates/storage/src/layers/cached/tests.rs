use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rkv_testkit::Rng;

use super::*;
use crate::backend::ingest::Value;
use crate::backend::page::{Direction, Page};
use crate::engines::memory::Memory;
use crate::faults::BadBlocks;
use crate::{PrefixSet, RangeCursor, Space};

/// An engine that counts its reads and can be made to fail writes.
#[derive(Default)]
struct Counting {
    engine: Memory,
    reads: AtomicU64,
    fails: AtomicBool,
    bad_blocks: BadBlocks,
    /// Runs once between a read and its return, like a concurrent thread.
    after_read: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl Counting {
    fn finish_read<T>(&self, result: T) -> T {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let interleaved = self.after_read.lock().take();
        interleaved.into_iter().for_each(|run| run());
        result
    }
}

impl Backend for Counting {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.bad_blocks.check(key, &[key, &[0]].concat())?;
        self.finish_read(self.engine.get(key))
    }

    fn read_span(&self, request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        self.engine.read_span(request, span)?;
        let covered = request.until(span.boundary());
        self.finish_read(self.bad_blocks.check(covered.start, covered.end))
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.engine.apply(batch)?;
        match self.fails.load(Ordering::Relaxed) {
            true => Err(Error::Broken("injected failure".to_owned())),
            false => Ok(()),
        }
    }

    fn push(&self) -> Result<(), Error> {
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        Ok(())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        self.engine.scan(start, end)
    }

    fn stats(&self) -> Stats {
        self.engine.stats()
    }
}

fn put(backend: &dyn Backend, value: &'static str) -> Result<(), Error> {
    let mut batch = Batch::default();
    batch.put(
        Bytes::from_static(b"k"),
        Bytes::from_static(value.as_bytes()),
    );
    backend.apply(&batch)
}

fn get(backend: &dyn Backend) -> Option<Bytes> {
    backend.get(b"k").unwrap()
}

#[test]
fn uncached_write_evicts_the_previous_value() {
    let cached = Cached::new(Counting::default());
    put(&cached, "old").unwrap();
    let mut batch = Batch::default();
    batch.put(Bytes::from_static(b"k"), Bytes::from_static(b"new"));
    cached.apply_uncached(&batch).unwrap();
    assert_eq!(cached.memory_use().entry_cache_bytes, 0);
    assert_eq!(get(&cached).unwrap(), "new");
}

#[test]
fn cached_entry_does_not_retain_the_buffer_of_its_write() {
    let cached = Cached::new(Counting::default());
    let buffer = Bytes::from(vec![7; 1 << 20]);
    let mut batch = Batch::default();
    batch.put(buffer.slice(..8), buffer.slice(8..16));
    cached.apply(&batch).unwrap();
    drop(batch);
    assert!(buffer.is_unique());
}

#[test]
fn read_returns_latest_write() {
    let cached = Cached::new(Counting::default());
    let reads = || cached.engine.reads.load(Ordering::Relaxed);
    assert_eq!(get(&cached), None);
    put(&cached, "1").unwrap();
    assert_eq!((get(&cached), reads()), (Some("1".into()), 1));
    put(&cached, "2").unwrap();
    assert_eq!((get(&cached), reads()), (Some("2".into()), 1));
    let mut batch = Batch::default();
    batch.delete(Bytes::from_static(b"k"));
    cached.apply(&batch).unwrap();
    assert_eq!((get(&cached), reads()), (None, 2));
    assert_eq!((get(&cached), reads()), (None, 2), "the miss is cached");
    batch.put(Bytes::from_static(b"k"), Bytes::from_static(b"3"));
    cached.apply_uncached(&batch).unwrap();
    assert_eq!(
        (get(&cached), get(&cached)),
        (Some("3".into()), Some("3".into()))
    );
    assert_eq!(reads(), 3, "the value read is cached");
    assert_eq!(cached.drop_range(b"a", b"z"), Ok(1));
    assert_eq!(get(&cached), None);
}

#[test]
fn failed_write_evicts_cached_entry() {
    let cached = Cached::new(Counting::default());
    put(&cached, "1").unwrap();
    cached.engine.fails.store(true, Ordering::Relaxed);
    assert!(put(&cached, "2").is_err());
    assert_eq!(get(&cached), Some("2".into()));
}

#[test]
fn read_overtaken_by_write_does_not_cache_stale_value() {
    for (old, new) in [(Some(1), Some(2)), (Some(1), None), (None, Some(2))] {
        for is_point in [false, true] {
            let cached = Arc::new(Cached::new(Counting::default()));
            write(&cached.engine, 5..6, old);
            let writer = Arc::clone(&cached);
            *cached.engine.after_read.lock() = Some(Box::new(move || write(&*writer, 5..6, new)));
            match is_point {
                true => drop(cached.get(&element(5))),
                false => drop(read_all(&*cached, Caching::Fill)),
            }
            let value = cached.get(&element(5)).unwrap();
            assert_eq!(value.map(|value| value.len()), new);
            assert_eq!(
                read_all(&*cached, Caching::Fill),
                read_all(&*cached, Caching::Bypass)
            );
        }
    }
}

const ELEMENTS: u64 = 600;

/// Returns the key of an element. Each 200 have their own prefix.
fn element(n: u64) -> Bytes {
    let prefix = [1, 2, 0, 7, 128, 0, 0, (n / 200) as u8];
    [&prefix[..], &[0; 9], &n.to_be_bytes()].concat().into()
}

/// Puts values of this length, or deletes the elements.
fn write(backend: &dyn Backend, elements: Range<u64>, length: Option<usize>) {
    let mut batch = Batch::default();
    elements.for_each(|n| match length {
        Some(length) => batch.put(element(n), vec![n as u8; length].into()),
        None => batch.delete(element(n)),
    });
    // Some tests make the engine fail.
    let _ = backend.apply(&batch);
}

fn read(
    backend: &dyn Backend,
    elements: Range<u64>,
    (direction, caching): (Direction, Caching),
    count: usize,
) -> Result<Page, Error> {
    let (start, end, mut page) = (element(elements.start), element(elements.end), Page::new());
    let mut cursor = RangeCursor::new(&start, &end, direction, caching);
    while page.len() < count
        && let Some(span) =
            cursor.read(count - page.len(), |it, span| backend.read_span(it, span))?
    {
        page.extend((0..span.len()).map(|at| span.to_entry(at)));
    }
    Ok(page)
}

fn read_all(backend: &dyn Backend, caching: Caching) -> Result<Page, Error> {
    read(
        backend,
        0..ELEMENTS,
        (Direction::Forward, caching),
        usize::MAX,
    )
}

fn filled(capacity: u64) -> Cached<Counting> {
    let cached = Cached::with_capacity(Counting::default(), capacity);
    write(&cached.engine, 0..ELEMENTS, Some(100));
    cached
}

#[test]
fn interval_answers_ranges_and_misses_also_after_writes() {
    let cached = filled(1 << 20);
    read_all(&cached, Caching::Fill).unwrap();
    write(&cached, 100..500, None);
    write(&cached, 300..310, Some(7));
    assert_eq!(read_all(&cached, Caching::Fill).unwrap().len(), 210);
    assert_eq!(cached.get(&element(200)), Ok(None));
    assert!(cached.get(&element(3)).unwrap().is_some());
    assert_eq!(cached.engine.reads.load(Ordering::Relaxed), 1);
}

#[test]
fn moving_range_in_an_empty_collection_is_read_once() {
    let cached = Cached::new(Counting::default());
    for n in 1..100 {
        read(
            &cached,
            100 - n..100 + n,
            (Direction::Forward, Caching::Fill),
            5,
        )
        .unwrap();
    }
    assert_eq!(cached.engine.reads.load(Ordering::Relaxed), 3);
}

#[test]
fn bulk_reads_displace_no_interval() {
    let cached = filled(48 << 10);
    read(&cached, 0..80, (Direction::Forward, Caching::Fill), 99).unwrap();
    let bytes = cached.memory_use().entry_cache_bytes;
    read_all(&cached, Caching::Bypass).unwrap();
    read_all(&cached, Caching::FillSpare).unwrap();
    cached.page(&[], &[9], usize::MAX, usize::MAX).unwrap();
    assert_eq!(cached.scan(&[], &[9]).count() as u64, ELEMENTS);
    assert!(bytes > 0 && cached.memory_use().entry_cache_bytes == bytes);
}

#[test]
fn corrupt_entry_is_never_cached_as_absent() {
    let cached = filled(1 << 20);
    cached.engine.bad_blocks.add(element(300)..element(301));
    for _ in 0..2 {
        assert!(read_all(&cached, Caching::Fill).is_err());
        assert!(cached.get(&element(300)).is_err());
    }
    assert!(cached.memory_use().entry_cache_bytes == 0);
}

/// Changes the engine's contents in one of the ways that the caches must follow.
fn random_change(cached: &Cached<Counting>, rng: &mut Rng) {
    let (first, longest) = (rng.below(ELEMENTS), *rng.pick(&[1, 5, 150]));
    let elements = first..ELEMENTS.min(first + 1 + rng.below(longest));
    cached.engine.fails.store(rng.chance(50), Ordering::Relaxed);
    match rng.below(60) {
        0 => {
            let mut set = PrefixSet::new(Space::Data, 2);
            set.insert(rng.below(3) as u32, 7..=7);
            let _ = cached.discard(&Discard::new(set));
        }
        1 => {
            let _removal = cached.corruption.begin_removal(&[], "damage").unwrap();
            write(&cached.engine, elements, None);
        }
        2..5 => write(cached, first..first + 1, Some(rng.below(30_000) as usize)),
        5..20 => write(cached, elements, None),
        20..35 => {
            let body = rng.draw().to_be_bytes();
            let write = |n: u64| (element(n), (n % 3 < 2).then(|| Value::new(&body)));
            let _ = cached.ingest(Ingest {
                writes: &|| Box::new(elements.clone().map(write)),
                bytes: 0,
                is_bulk_load: rng.chance(300),
                bulk_ranges: &[],
            });
        }
        _ => write(cached, elements, Some(rng.below(900) as usize)),
    }
}

/// Returns whether random reads return the same with and without the caches.
fn random_reads_agree(cached: &Cached<Counting>, rng: &mut Rng) -> bool {
    let (engine, first) = (&cached.engine.engine, rng.below(ELEMENTS));
    let (elements, key) = (first..first + rng.below(250), element(first));
    let direction = *rng.pick(&[Direction::Forward, Direction::Backward]);
    let (mode, count) = ((direction, Caching::Fill), *rng.pick(&[1, 20, 999]));
    let checks_point = rng.chance(500);
    (!checks_point || cached.get(&key) == engine.get(&key))
        && read(cached, elements.clone(), mode, count) == read(engine, elements, mode, count)
}

#[test]
fn caches_match_the_engine_and_stay_within_their_capacity() {
    for seed in rkv_testkit::seeds_by_each_tier(2, 10, 30) {
        let mut rng = Rng(seed);
        let capacity = *rng.pick(&[0, 96 << 10, 384 << 10, 12 << 20]);
        let cached = Arc::new(filled(capacity));
        for step in 0..500 {
            let (writer, mut writer_rng) = (Arc::clone(&cached), Rng(rng.draw()));
            let change = move || random_change(&writer, &mut writer_rng);
            *cached.engine.after_read.lock() = Some(Box::new(change));
            // The change overtakes these reads if they miss. The same reads must then reflect it.
            random_reads_agree(&cached, &mut Rng(rng.0));
            cached.engine.finish_read(());
            assert!(
                random_reads_agree(&cached, &mut rng),
                "seed {seed}, step {step}"
            );
            assert!(cached.memory_use().entry_cache_bytes <= capacity);
        }
    }
}

#[test]
#[ignore = "system tier: slow"]
fn concurrent_fills_leave_no_stale_interval() {
    let cached = &filled(192 << 10);
    std::thread::scope(|scope| {
        for seed in 1..3 {
            let mut rng = Rng(seed);
            scope.spawn(move || (0..4_000).for_each(|_| _ = random_reads_agree(cached, &mut rng)));
        }
        let mut rng = Rng(0);
        for _ in 0..2_000 {
            random_change(cached, &mut rng);
            assert!(random_reads_agree(cached, &mut rng));
        }
    });
}

#[test]
fn entries_use_the_capacity_that_intervals_have_not_needed() {
    const CAPACITY: u64 = 192 << 10;
    let cached = Cached::with_capacity(Counting::default(), CAPACITY);
    write(&cached, 0..ELEMENTS, Some(500));
    assert!(cached.entries.bytes() > CAPACITY / 10 * 9);
    read_all(&cached, Caching::Fill).unwrap();
    assert!(cached.intervals.bytes() > CAPACITY / 6);
    assert!(cached.memory_use().entry_cache_bytes <= CAPACITY);
}

#[test]
fn load_of_large_values_displaces_no_entry() {
    let cached = Cached::with_capacity(Counting::default(), 192 << 10);
    write(&cached, 0..ELEMENTS, Some(1_000));
    assert!((0..10).all(|n| cached.entries.read(&element(n), 0, |_| ()).is_ok()));
    // A value that is not admitted still replaces a cached absence.
    assert_eq!(cached.get(&element(ELEMENTS)), Ok(None));
    write(&cached, ELEMENTS..ELEMENTS + 1, Some(9_000));
    assert!(cached.get(&element(ELEMENTS)).unwrap().is_some());
}

#[test]
fn cached_value_is_overwritten_in_place_unless_a_reader_has_it() {
    let cached = Cached::new(Counting::default());
    let put_and_get = |byte| {
        let mut batch = Batch::default();
        batch.put(element(0), Bytes::from(vec![byte; 4_000]));
        cached.apply(&batch).unwrap();
        cached.get(&element(0)).unwrap().unwrap()
    };
    let address = put_and_get(1).as_ptr();
    let held = put_and_get(2);
    assert_eq!(held.as_ptr(), address);
    assert_eq!(put_and_get(3)[..], [3; 4_000]);
    assert_eq!(held[..], [2; 4_000]);
}

/// Returns caches in front of three values that are too large for them, under the keys 0, 1 and 2.
fn with_large_values() -> Cached<Counting> {
    let (engine, mut batch) = (Counting::default(), Batch::default());
    (0..3).for_each(|key| batch.put(vec![key].into(), vec![key; 100_000].into()));
    engine.apply(&batch).unwrap();
    Cached::new(engine)
}

#[test]
fn fetched_large_values_and_pages_are_not_read_again() {
    let (start, end) = (Bytes::from_static(&[0]), Bytes::from_static(&[9]));
    let reads = |cached: &Cached<Counting>| cached.engine.reads.load(Ordering::Relaxed);
    let cached = with_large_values();
    cached
        .fetch(&Read::Key(start.clone()), Priority::Request)
        .unwrap();
    assert_eq!(cached.get(&start).unwrap().unwrap().len(), 100_000);
    assert_eq!((reads(&cached), cached.awaited_bytes()), (1, 0));

    for direction in [Direction::Forward, Direction::Backward] {
        for caching in [Caching::Bypass, Caching::Fill] {
            let cached = with_large_values();
            let read_all = |is_fetch: bool| {
                let mut cursor = RangeCursor::new(&start, &end, direction, caching);
                let read = |request: SpanRequest<'_>, span: &mut Span| {
                    if is_fetch {
                        cached.fetch(&Read::span(request), Priority::Request)?;
                    }
                    cached.read_span(request, span)
                };
                let mut keys = Vec::new();
                while let Some(span) = cursor.read(2, read).unwrap() {
                    keys.extend((0..span.len()).map(|at| span.key(at)[0]));
                }
                (keys, reads(&cached))
            };
            let fetched = read_all(true);
            assert_eq!(fetched.0.len(), 3);
            assert_eq!(read_all(false), fetched, "{direction:?}, {caching:?}");
            assert_eq!(cached.page(&start, &end, 9, usize::MAX).unwrap().len(), 3);
            assert_eq!((reads(&cached), cached.awaited_bytes()), (fetched.1, 0));
        }
    }
}

#[test]
fn write_during_or_after_a_fetch_is_not_hidden_by_it() {
    let (start, end) = (Bytes::from_static(&[0]), Bytes::from_static(&[9]));
    for read in [
        Read::Key(start.clone()),
        Read::page(&start, &end, 9, usize::MAX),
    ] {
        for is_during in [false, true] {
            let cached = Arc::new(with_large_values());
            let writer = Arc::clone(&cached);
            let delete = move || {
                let mut batch = Batch::default();
                batch.delete(vec![0].into());
                writer.apply(&batch).unwrap();
            };
            if is_during {
                *cached.engine.after_read.lock() = Some(Box::new(delete.clone()));
            }
            cached.fetch(&read, Priority::Request).unwrap();
            if !is_during {
                delete();
            }
            assert_eq!(cached.get(&start).unwrap(), None);
            assert_eq!(cached.page(&start, &end, 9, usize::MAX).unwrap().len(), 2);
        }
    }
}

#[test]
fn page_whose_reader_stops_early_is_no_longer_awaited() {
    let (engine, mut batch) = (Counting::default(), Batch::default());
    (0..3).for_each(|key| batch.put(vec![key].into(), vec![key; 300_000].into()));
    engine.apply(&batch).unwrap();
    let (start, end) = (Bytes::from_static(&[0]), Bytes::from_static(&[9]));
    let (cached, read) = (Cached::new(engine), Read::page(&start, &end, 9, usize::MAX));
    cached.fetch(&read, Priority::Request).unwrap();
    assert!(cached.awaited_bytes() > 900_000);
    cached.page(&start, &end, 1, usize::MAX).unwrap();
    assert_eq!(cached.awaited_bytes(), 0);
}
