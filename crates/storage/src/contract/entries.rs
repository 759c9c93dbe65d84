//! Contract tests of reads and writes.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Checked, END, Entries, Subject, all, ensure, ensure_entries, key, put};
use crate::backend::discard::{Discard, PrefixSet};
use crate::backend::page::Direction;
use crate::backend::span::{Caching, RangeCursor};
use crate::backend::{Backend, Batch};
use crate::key_encoding::{Space, StoreKey, after};

/// Reads a range in pages of at most 7 entries and about 100 bytes.
fn pages(backend: &dyn Backend, start: &Bytes, end: &[u8]) -> Checked<Entries> {
    let (mut entries, mut from) = (Vec::new(), start.clone());
    loop {
        let page = backend.page(&from, end, 7, 100)?;
        let Some((last, _)) = page.last() else {
            return Ok(entries);
        };
        ensure(page.len() <= 7, "a page exceeds its limit")?;
        ensure(*last >= from, "a page ends before its range")?;
        from = after(last);
        entries.extend(page);
    }
}

/// Reads a range backwards in pages of `entries`, and returns it in ascending order.
fn pages_back(backend: &dyn Backend, start: &[u8], end: &[u8], entries: usize) -> Checked<Entries> {
    let (mut result, mut end) = (Vec::new(), Bytes::copy_from_slice(end));
    loop {
        let page = backend.page_back(start, &end, entries, usize::MAX)?;
        ensure(page.len() <= entries, "a page exceeds its limit")?;
        let is_last = page.len() < entries;
        if let Some((last, _)) = page.last() {
            ensure(*last < end, "a backward page ends after its range")?;
            end = last.clone();
        }
        result.extend(page);
        if is_last {
            result.reverse();
            return Ok(result);
        }
    }
}

/// Reads a range in spans, in both directions, with and without the cache.
fn ensure_spans(
    backend: &dyn Backend,
    start: &[u8],
    end: &[u8],
    expected: &[(Bytes, Bytes)],
) -> Checked {
    for (direction, caching, count) in [
        (Direction::Forward, Caching::Bypass, 50),
        (Direction::Backward, Caching::Fill, 7),
        (Direction::Forward, Caching::Fill, usize::MAX),
    ] {
        let mut cursor = RangeCursor::new(start, end, direction, caching);
        let mut actual = Entries::new();
        while let Some(span) = cursor.read(count, |it, span| backend.read_span(it, span))? {
            actual.extend((0..span.len()).map(|at| span.to_entry(at)));
        }
        if direction == Direction::Backward {
            actual.reverse();
        }
        ensure_entries("a read in spans", &actual, expected)?;
    }
    Ok(())
}

pub(super) fn repeated_reads_follow_writes(subject: &Subject<'_>) -> Checked {
    let backend = &*subject.open()?;
    let (start, end) = StoreKey::range(Space::Data, 1, 0..=9);
    // An engine stores keys that differ only after this stem out of order.
    let long_stem = [&key(1, "")[..], &[7; 66_000]].concat();
    let key = |n: usize| match n % 50 {
        0 => Bytes::from([&long_stem[..], &n.to_be_bytes()].concat()),
        _ => key(n as u16 % 3, &n.to_string()),
    };
    let mut model = BTreeMap::new();
    for round in 1..=5 {
        let mut batch = Batch::default();
        for n in (0..500).step_by(round) {
            let value = Bytes::from(vec![round as u8; if n % 97 == 0 { 50 * n } else { 9 }]);
            if (n + round) % 3 == 0 {
                batch.delete(key(n));
                model.remove(&key(n));
            } else {
                batch.put(key(n), value.clone());
                model.insert(key(n), value);
            }
        }
        backend.apply(&batch)?;
        let expected = Entries::from_iter(model.clone());
        ensure_spans(backend, &start, &end, &expected)?;
        // Moves the writes beneath the caches.
        backend.compact()?;
        ensure_spans(backend, &start, &end, &expected)?;
        for key in (0..500).map(key) {
            let is_right = backend.get(&key)?.as_ref() == model.get(&key);
            ensure(is_right, "`get` does not reflect the last write to a key")?;
        }
    }
    Ok(())
}

pub(super) fn entries_match_ordered_map(subject: &Subject<'_>) -> Checked {
    let backend = &*subject.open()?;
    let (mut model, mut touched) = (BTreeMap::new(), Vec::new());
    let mut seed = 7u64;
    for round in 0..40 {
        let mut batch = Batch::default();
        for _ in 0..50 {
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1);
            let slot = (seed >> 33) as u16 % 16384;
            let space = [Space::Data, Space::Hint, Space::Foreign][(seed >> 60) as usize % 3];
            // These bytes sort differently if they are compared as signed.
            let name = ((seed >> 40) % 8 * 32).to_be_bytes();
            let key = StoreKey::entry(space, 1, slot % 64 * 256, round % 3, &name);
            touched.push(key.clone());
            if seed.is_multiple_of(4) {
                batch.delete(key.clone());
                model.remove(&key);
            } else {
                let value = Bytes::from(seed.to_string());
                batch.put(key.clone(), value.clone());
                model.insert(key, value);
            }
        }
        backend.apply(&batch)?;
    }
    let expected: Entries = model.clone().into_iter().collect();
    ensure_entries("a full scan", &all(backend.scan(&[], END))?, &expected)?;
    let actual = pages_back(backend, &[], END, 100)?;
    ensure_entries("a full backward read", &actual, &expected)?;

    let slots = [0..=u16::MAX, 0..=16383, 256..=511, 300..=4000, 1..=255];
    let ranges = [Space::Data, Space::Hint].into_iter().flat_map(|space| {
        let slots = slots.clone().into_iter();
        slots.map(move |slots| StoreKey::range(space, 1, slots))
    });
    let between_keys = (expected[10].0.clone(), expected[30].0.clone());
    for (start, end) in ranges.chain([between_keys]) {
        let range = model.range(start.clone()..end.clone());
        let expected: Entries = range.map(|(k, v)| (k.clone(), v.clone())).collect();
        ensure_entries("a scan", &all(backend.scan(&start, &end))?, &expected)?;
        ensure_entries("a paged read", &pages(backend, &start, &end)?, &expected)?;
        let actual = pages_back(backend, &start, &end, 7)?;
        ensure_entries("a backward read", &actual, &expected)?;
        ensure_spans(backend, &start, &end, &expected)?;
        let is_right = backend.is_empty(&start, &end)? == expected.is_empty();
        ensure(is_right, "a range is wrongly reported as empty or not")?;
    }
    for key in touched.iter().chain(&[Bytes::new(), key(3, "absent")]) {
        let is_right = backend.get(key)?.as_ref() == model.get(key);
        ensure(is_right, "`get` does not reflect the last write to a key")?;
    }
    Ok(())
}

pub(super) fn last_operation_on_a_key_in_a_batch_wins(subject: &Subject<'_>) -> Checked {
    let backend = &*subject.open()?;
    let (a, b, c) = (key(1, "a"), key(1, "b"), key(9, "c"));
    let v = |n: u8| Bytes::from(vec![n]);
    put(backend, &[(b.clone(), v(0))])?;
    let mut batch = Batch::default();
    for n in 0..100 {
        batch.put(a.clone(), v(n));
        batch.delete(b.clone());
        batch.delete(c.clone());
        batch.put(c.clone(), v(n));
    }
    batch.put(b.clone(), v(1));
    batch.delete(a.clone());
    backend.apply(&batch)?;
    backend.apply(&Batch::default())?;
    let actual = all(backend.scan(&[], END))?;
    ensure_entries("a scan", &actual, &[(b, v(1)), (c, v(99))])
}

pub(super) fn scan_ignores_later_writes(subject: &Subject<'_>) -> Checked {
    let backend = &*subject.open()?;
    let half = |first: u32| -> Entries {
        let entry = |n: u32| (key(5, &format!("{n:05}")), Bytes::from(n.to_string()));
        (first..2000).step_by(2).map(entry).collect()
    };
    let (stored, other) = (half(0), half(1));
    put(backend, &stored)?;
    let mut sorted = stored.clone();
    sorted.sort();
    let (start, end) = StoreKey::range(Space::Data, 1, 5..=5);
    let untouched = backend.scan(&start, &end);
    let mut begun = backend.scan(&start, &end);
    let first: Entries = begun.by_ref().take(300).collect::<Result<_, _>>()?;
    let abandoned = backend.scan(&start, &end);
    // Overwrite, delete and insert entries twice while the scans are open.
    for round in 0..2 {
        let mut batch = Batch::default();
        for (n, (key, _)) in stored.iter().enumerate() {
            if (n + round) % 2 == 0 {
                batch.put(key.clone(), Bytes::from("changed"));
            } else {
                batch.delete(key.clone());
            }
        }
        backend.apply(&batch)?;
        put(backend, &other)?;
    }
    drop(abandoned);
    backend.drop_range(&start, &end)?;
    ensure_entries("a begun scan", &[first, all(begun)?].concat(), &sorted)?;
    ensure_entries("an open scan", &all(untouched)?, &sorted)?;
    ensure(backend.is_empty(&start, &end)?, "deleted entries remain")
}

pub(super) fn concurrent_reads_see_whole_batches(subject: &Subject<'_>) -> Checked {
    let backend = &*subject.open()?;
    let keys: Vec<_> = (0..64).map(|slot| key(slot * 100, "k")).collect();
    let write = |n: u32| {
        let value = Bytes::from(n.to_string());
        let entries: Entries = keys.iter().map(|k| (k.clone(), value.clone())).collect();
        put(backend, &entries)
    };
    write(0)?;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (1..200).try_for_each(write));
        while !writer.is_finished() {
            let mut actual = all(backend.scan(&[], END))?;
            ensure(actual.len() == keys.len(), "a scan misses a rewritten key")?;
            actual.dedup_by(|a, b| a.1 == b.1);
            ensure(actual.len() == 1, "a scan sees part of a batch")?;
            let page = backend.page(&[], END, usize::MAX, usize::MAX)?;
            ensure(page.len() == keys.len(), "a page misses a rewritten key")?;
            let value = backend.get(&keys[0])?;
            ensure(value.is_some(), "`get` misses a rewritten key")?;
        }
        Ok(writer.join().map_err(|_| "a write panicked")??)
    })
}

pub(super) fn drop_range_deletes_exactly_its_range(subject: &Subject<'_>) -> Checked {
    let backend = &*subject.open()?;
    let entry = |n: u16| (key(n % 3, &n.to_string()), Bytes::from(vec![1; 2000]));
    let mut entries: Entries = (0..3000).map(entry).collect();
    put(backend, &entries)?;
    let (start, end) = StoreKey::range(Space::Data, 1, 1..=1);
    for expected in [1000, 0] {
        let dropped = backend.drop_range(&start, &end)?;
        ensure(dropped == expected, "wrong number of deleted entries")?;
    }
    ensure(backend.is_empty(&start, &end)?, "deleted entries remain")?;
    for (start, end) in [(&b"b"[..], &b"a"[..]), (b"a", b"a"), (END, b"")] {
        let is_empty = backend.is_empty(start, end)?
            && all(backend.scan(start, end))?.is_empty()
            && backend.drop_range(start, end)? == 0;
        ensure(is_empty, "an empty or inverted range contains entries")?;
    }
    entries.retain(|(key, _)| *key < start || *key >= end);
    entries.sort();
    ensure_entries("a scan", &all(backend.scan(&[], END))?, &entries)
}

pub(super) fn discard_removes_exactly_its_prefixes(subject: &Subject<'_>) -> Checked {
    let backend = &*subject.open()?;
    let entry = |n: u16| {
        let key = StoreKey::entry(Space::Data, 2, n % 100, u32::from(n % 3), &n.to_be_bytes());
        (key, Bytes::from(vec![7; 100]))
    };
    let mut entries: Entries = (0..6_000).map(entry).collect();
    for chunk in entries.chunks(100) {
        put(backend, chunk)?;
    }
    let mut set = PrefixSet::new(Space::Data, 2);
    set.insert(1, 0..=u16::MAX);
    set.insert(2, 10..=19);
    let discard = Discard::new(set);
    backend.discard(&discard)?;
    for (key, value) in &entries {
        let expected = (!discard.set.contains(key)).then(|| value.clone());
        ensure(backend.get(key)? == expected, "wrong keys were removed")?;
    }
    entries.retain(|(key, _)| !discard.set.contains(key));
    entries.sort();
    ensure(entries.len() == 3_800, "the prefixes match wrong keys")?;
    ensure_entries("a scan", &all(backend.scan(&[], END))?, &entries)
}

pub(super) fn edge_case_keys_and_values_round_trip(subject: &Subject<'_>) -> Checked {
    // Lengths around the engine's key limit, and the longest that a client may use.
    let lengths = (65_500..65_525).chain([0usize, 1, 65_534, 65_535, 65_536]);
    let mut entries = Vec::new();
    for length in lengths {
        for byte in [0, 0xff] {
            let key = StoreKey::entry(Space::Data, 1, 16383, u32::MAX, &vec![byte; length]);
            entries.push((key, Bytes::from(vec![byte; length % 7])));
        }
    }
    let large: Vec<u8> = (0..8u32 << 20).map(|n| (n / 7) as u8).collect();
    entries.push((key(16383, "large"), large.into()));
    entries.sort();
    entries.dedup_by(|a, b| a.0 == b.0);
    let check = |backend: &dyn Backend| -> Checked {
        ensure_entries("a scan", &all(backend.scan(&[], END))?, &entries)?;
        let actual = pages_back(backend, &[], END, 5)?;
        ensure_entries("a backward read", &actual, &entries)?;
        ensure_spans(backend, &[], END, &entries)?;
        for (at, (key, value)) in entries.iter().enumerate() {
            let is_right = backend.get(key)?.as_ref() == Some(value);
            ensure(is_right, "`get` returned a wrong value")?;
            let actual = all(backend.scan(key, &after(key)))?;
            ensure_entries("a scan of one key", &actual, &entries[at..=at])?;
            let actual = backend.page(&after(key), END, 1000, usize::MAX)?;
            ensure_entries("a page", &actual, &entries[at + 1..])?;
        }
        Ok(())
    };
    let mut backend = subject.open()?;
    put(&*backend, &entries)?;
    backend.sync()?;
    check(&*backend)?;
    if !backend.is_volatile() {
        drop(backend);
        backend = subject.open()?;
        check(&*backend)?;
    }
    for (key, _) in &entries {
        let mut batch = Batch::default();
        batch.delete(key.clone());
        backend.apply(&batch)?;
    }
    ensure(backend.is_empty(&[], END)?, "deleted entries remain")
}
