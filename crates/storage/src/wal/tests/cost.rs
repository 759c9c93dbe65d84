//! Counts the work that reads and flushes cause in the engine.

use super::*;
use crate::key_encoding::CHANGE_ROW_PREFIX;

const ELEMENTS: u64 = 5_000;

/// Opens a WAL whose segments rotate only through [`flush`].
fn open_large(disk: &Disk, dir: &Path) -> Wal<Disk> {
    Wal::with_logs_of(1 << 30, disk.clone(), dir).unwrap()
}

fn seal(wal: &Wal<Disk>) {
    wal.seal(&mut wal.log.lock()).unwrap();
}

fn flush(wal: &Wal<Disk>) {
    seal(wal);
    wal.shared.wait_for_flush().unwrap();
}

fn element(n: u64) -> Bytes {
    [&[1, 2, 0, 7, 128, 0, 0, 1][..], &[0; 9], &n.to_be_bytes()]
        .concat()
        .into()
}

fn log_entry(index: u64) -> Bytes {
    [&[Space::Log as u8][..], &[5; 29], &index.to_be_bytes()]
        .concat()
        .into()
}

fn change_row(row: u64) -> Bytes {
    [&CHANGE_ROW_PREFIX[..], &[128; 12], &row.to_be_bytes()]
        .concat()
        .into()
}

fn write(wal: &impl Backend, ops: impl Iterator<Item = Op>) {
    let batch = Batch {
        ops: ops.collect(),
        ..Batch::default()
    };
    wal.apply(&batch).unwrap();
}

fn put_all(wal: &impl Backend, keys: impl Iterator<Item = Bytes>) {
    write(wal, keys.map(|key| Op::Put(key, Bytes::from("v"))));
}

fn delete_all(wal: &impl Backend, keys: impl Iterator<Item = Bytes>) {
    write(wal, keys.map(Op::Delete));
}

fn written_to(disk: &Disk) -> Vec<Bytes> {
    let written = disk.0.written.lock();
    written
        .iter()
        .filter(|key| *key != number::KEY)
        .cloned()
        .collect()
}

#[test]
fn draining_a_queue_passes_each_entry_a_bounded_number_of_times() {
    for direction in [Direction::Forward, Direction::Backward] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
        let wal = open_large(&disk, dir.path());
        put_all(&wal, (0..ELEMENTS).map(element));
        flush(&wal);
        let (start, end, mut left) = (element(0), element(u64::MAX), 0..ELEMENTS);
        while let Some(n) = direction.next(&mut left) {
            let page = match direction {
                Direction::Forward => wal.page(&start, &end, 1, usize::MAX),
                Direction::Backward => wal.page_back(&start, &end, 1, usize::MAX),
            };
            assert_eq!(page.unwrap()[0].0, element(n));
            delete_all(&wal, [element(n)].into_iter());
            if n % 500 == 0 {
                flush(&wal);
            }
        }
        let passed = disk.0.passed.load(Ordering::Relaxed) as u64;
        assert!(passed <= 4 * ELEMENTS, "{direction:?}: {passed} entries");
    }
}

/// The top member of a leaderboard moves up with every increment, and so does the range's end.
#[test]
fn moving_range_end_does_not_rescan_engine_tombstones() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let wal = open_large(&disk, dir.path());
    put_all(&wal, (0..ELEMENTS).map(element));
    flush(&wal);
    delete_all(&wal, (1..ELEMENTS).map(element));
    flush(&wal);
    for top in ELEMENTS..2 * ELEMENTS {
        delete_all(&wal, [element(top - 1)].into_iter());
        put_all(&wal, [element(top)].into_iter());
        let page = wal.page_back(&element(0), &after(&element(top)), 2, usize::MAX);
        let keys = page.unwrap().into_iter().map(|(key, _)| key);
        assert!(keys.eq([element(top), element(0)]));
        if top % 500 == 0 {
            flush(&wal);
        }
    }
    let passed = disk.0.passed.load(Ordering::Relaxed) as u64;
    assert!(passed <= 4 * ELEMENTS, "{passed} entries");
}

#[test]
fn scattered_deletes_are_passed_once_and_later_puts_survive_the_flush() {
    let dir = tempfile::tempdir().unwrap();
    let wal = Wal::with_logs_of(1 << 30, Cached::new(Disk::default()), dir.path()).unwrap();
    let read = || {
        let (start, end) = (element(0), element(ELEMENTS));
        let mut cursor =
            crate::RangeCursor::new(&start, &end, Direction::Forward, crate::Caching::Fill);
        let (mut entries, mut skipped) = (0, 0);
        while let Some(span) = cursor
            .read(999, |it, span| wal.read_span(it, span))
            .unwrap()
        {
            (entries, skipped) = (entries + span.len(), skipped + span.skipped());
        }
        (entries, skipped)
    };
    put_all(&wal, (0..900).map(element));
    wal.flush_all().unwrap();
    delete_all(&wal, (0..900).filter(|n| n % 3 > 0).map(element));
    put_all(&wal, [element(1)].into_iter());
    assert_eq!([read(), read()], [(301, 600), (301, 0)]);
    put_all(&wal, [element(2)].into_iter());
    wal.flush_all().unwrap();
    assert_eq!(read(), (302, 0));
    assert_eq!(wal.scan(&[], &[9]).count(), 302);
}

#[test]
fn short_lived_entries_never_reach_the_engine() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let wal = open_large(&disk, dir.path());
    put_all(&wal, [element(0)].into_iter());
    flush(&wal);
    put_all(&wal, (0..100).map(element));
    delete_all(&wal, (0..99).map(element));
    flush(&wal);
    assert_eq!(written_to(&disk), [element(0), element(99)]);
    assert_eq!(disk.get(&element(0)).unwrap(), None);
}

#[test]
fn truncated_log_entries_are_left_out_only_once_the_truncation_is_synced() {
    let logs = [log_entry, change_row].into_iter();
    for (log_entry, is_synced) in logs.flat_map(|log| [(log, false), (log, true)]) {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
        let wal = open_large(&disk, dir.path());
        put_all(&wal, (0..10).map(log_entry));
        // Fill one flush batch, so that the flush blocks before it reaches the log.
        write(
            &wal,
            [Op::Put(element(0), vec![0; 1 << 20].into())].into_iter(),
        );
        disk.stop(true);
        seal(&wal);
        delete_all(&wal, (0..9).map(log_entry));
        if is_synced {
            wal.sync().unwrap();
        }
        disk.stop(false);
        wal.shared.wait_for_flush().unwrap();
        let first = if is_synced { 9 } else { 0 };
        let expected = [element(0)].into_iter().chain((first..10).map(log_entry));
        let expected = Vec::from_iter(expected);
        assert_eq!(written_to(&disk), expected);
        flush(&wal);
        assert_eq!(written_to(&disk), expected, "no needless tombstones");
        let stored = disk
            .scan(&CHANGE_ROW_PREFIX, &[5])
            .map(|entry| entry.unwrap().0);
        assert!(stored.eq([log_entry(9)]));
    }
}

#[test]
fn change_row_refers_to_the_entry_that_ends_with_its_record() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    disk.0.is_upgraded.store(true, Ordering::Relaxed);
    let wal = open_large(&disk, dir.path());
    let entry = |n: u64| Bytes::from_iter((0..4_000).map(|at| (at % 251 + n) as u8));
    write(&wal, (0..2).map(|n| Op::Put(log_entry(n), entry(n))));
    let row = |n| {
        (
            change_row(n),
            Bytes::from([&[n as u8; 45], &entry(n)[30..]].concat()),
        )
    };
    for (n, is_logged) in [(0, true), (1, true), (2, false)] {
        let before = wal.log.lock().bytes();
        write(&wal, [Op::Put(row(n).0, row(n).1)].into_iter());
        assert_eq!(wal.log.lock().bytes() - before < 200, is_logged);
    }
    wal.push().unwrap();
    let left = crash(dir.path());
    let recovered = open_large(&Disk::default(), left.path());
    assert!(
        recovered
            .scan(&[1], &[2])
            .map(Result::unwrap)
            .eq((0..3).map(row))
    );
}

#[test]
fn applied_value_is_logged_once_after_the_upgrade() {
    const BYTES: usize = 16 << 10;
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let wal = open_large(&disk, dir.path());
    let mut expected = Vec::new();
    for (n, is_upgraded, rotates, copies) in [
        (0, false, false, 2),
        (1, true, false, 1),
        (2, true, true, 1),
    ] {
        disk.0.is_upgraded.store(is_upgraded, Ordering::Relaxed);
        let entry = Bytes::from_iter((0..BYTES + 9).map(|at| (at % 251) as u8 ^ n as u8));
        let mut before = wal.log.lock().bytes();
        write(&wal, [Op::Put(log_entry(n), entry.clone())].into_iter());
        if rotates {
            // The entry's segment is retired, so the next one needs its own copy.
            flush(&wal);
            before = 0;
        }
        write(&wal, [Op::Put(element(n), entry.slice(9..))].into_iter());
        delete_all(&wal, [log_entry(n)].into_iter());
        assert_eq!((wal.log.lock().bytes() - before) as usize / BYTES, copies);
        expected.push((element(n), entry.slice(9..)));

        wal.push().unwrap();
        let (left, engine) = (crash(dir.path()), Disk::default());
        let stored = disk.0.memory.collect(&[], &[0xff; 9]).into_iter();
        stored.for_each(|(key, value)| _ = engine.0.memory.put(&key, &value));
        let recovered = open_large(&engine, left.path());
        assert!(
            recovered
                .scan(&[], &[9])
                .map(Result::unwrap)
                .eq(expected.clone())
        );
    }
}

#[test]
fn memtable_of_small_entries_is_sealed_before_the_segment_is_full() {
    const LIMIT: u64 = 256 << 10;
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let wal = Wal::with_logs_of(LIMIT, disk, dir.path()).unwrap();
    // Each collection of one element needs a run of its own, of more than 200 bytes.
    let only_element = |id: u64| {
        [&element(0)[..8], &id.to_be_bytes(), &[1, 1]]
            .concat()
            .into()
    };
    let mut entries = 0;
    while wal.log.lock().name().number == 1 {
        put_all(&wal, (entries..entries + 10).map(only_element));
        entries += 10;
    }
    assert!((LIMIT / 500..LIMIT / 200).contains(&entries), "{entries}");
}

#[test]
fn memtable_refers_to_a_large_log_entry_until_its_truncation() {
    let dir = tempfile::tempdir().unwrap();
    let wal = open_large(&Disk::default(), dir.path());
    let entry = Bytes::from(vec![7; 16_000]);
    write(&wal, [Op::Put(log_entry(1), entry.clone())].into_iter());
    let mut is_shared = |value: Option<&[u8]>| assert!(std::ptr::eq(value.unwrap(), &*entry));
    wal.look(&log_entry(1), &mut is_shared).unwrap();
    assert!(wal.memory_use().wal_buffer_bytes >= 16_000);
    delete_all(&wal, [log_entry(1)].into_iter());
    assert!(entry.is_unique());
    assert!(wal.memtable_bytes.load(Ordering::Relaxed) < 2_000);
}

#[test]
fn blocks_serve_the_next_memtable_and_are_released_when_idle() {
    let dir = tempfile::tempdir().unwrap();
    let wal = open_large(&Disk::default(), dir.path());
    let empty_bytes = wal.memory_use().memtables_bytes;
    for round in 0..3 {
        let value = |n: u64| Bytes::from(vec![n as u8 + round; 16 << 10]);
        write(&wal, (0..128).map(|n| Op::Put(element(n), value(n))));
        assert!((0..128).all(|n| wal.get(&element(n)) == Ok(Some(value(n)))));
        assert_eq!((wal.memory_use().memtables_bytes - empty_bytes) >> 20, 2);
        let table = Arc::clone(&wal.shared.tables.read().active);
        flush(&wal);
        rkv_testkit::eventually(|| Arc::strong_count(&table) == 1);
        assert_eq!(wal.value_blocks.lock().bytes(), 2 << 20);
        assert!((0..128).all(|n| wal.get(&element(n)) == Ok(Some(value(n)))));
    }
    (0..2).for_each(|_| wal.tidy_segments().unwrap());
    assert_eq!(wal.memory_use().memtables_bytes, empty_bytes);
}

#[test]
fn repeatedly_written_key_leaves_one_value_in_a_block_which_still_counts() {
    let dir = tempfile::tempdir().unwrap();
    let wal = open_large(&Disk::default(), dir.path());
    for n in 0..30 {
        let value = Bytes::from(vec![n; 10_000]);
        write(&wal, [Op::Put(element(0), value.clone())].into_iter());
        assert_eq!(wal.get(&element(0)), Ok(Some(value)));
        delete_all(&wal, (n % 3 == 2).then(|| element(0)).into_iter());
    }
    assert_eq!(wal.memtable_bytes.load(Ordering::Relaxed) / 10_000, 1);
}
