use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use rkv_testkit::Rng;
use xxhash_rust::xxh3::xxh3_64;

use super::*;

/// An empty value is a tombstone.
#[derive(Clone)]
struct Table {
    entries: BTreeMap<Bytes, Bytes>,
    page_entries: usize,
}

impl Contents for Table {
    fn wall_ms(&self) -> u64 {
        0
    }

    fn page(&self, from: Bytes, _: u64) -> Pending<'_, ItemPage> {
        let mut rest = self.entries.range(from..).map(|(key, value)| Item {
            key: key.clone(),
            value: value.clone(),
            digest: (!value.is_empty()).then(|| xxh3_64(value)),
        });
        let items = rest.by_ref().take(self.page_entries).collect();
        let next = rest.next().map(|item| item.key);
        std::future::ready(Ok(ItemPage { items, next })).boxed()
    }
}

/// Returns a key as long as the store key of an 11-byte key.
fn key(number: u64) -> Bytes {
    format!("{number:025}").into()
}

/// A standby that sends the requests of a quorum keyspace's repair, and changes nothing.
struct Standby {
    before: Table,
    after_repair: Table,
}

impl Mirror for Standby {
    fn contents(&self) -> &dyn Contents {
        &self.before
    }

    fn now_ms(&self) -> u64 {
        0
    }

    fn check_ready(&self) -> Pending<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn resolve<'a>(&'a self, remote: Remote<'a>, suspects: Suspects) -> Pending<'a, Findings> {
        Box::pin(async move {
            let confirmed = suspects.unchanged(&self.before, remote).await?;
            let suspects = Suspects::of(&confirmed);
            let remaining = suspects.unchanged(&self.after_repair, remote).await?;
            Ok(Findings {
                repaired: (confirmed.len() - remaining.len()) as u64,
                ..Findings::default()
            })
        })
    }
}

/// The result of comparing two tables.
#[derive(Default)]
struct Outcome {
    repaired: u64,
    steps: usize,
    traffic_bytes: usize,
    max_message_bytes: usize,
}

/// Returns a connection to `source`, which passes the size of each message to `count`.
fn connect<'a>(
    source: &'a Table,
    count: impl Fn(usize) + Sync + 'a,
) -> impl Fn(Bytes) -> Pending<'static, Bytes> + Sync + 'a {
    move |request: Bytes| {
        let reply = serve(source, &request).now_or_never().unwrap().unwrap();
        count(request.len());
        count(reply.len());
        std::future::ready(Ok(reply)).boxed()
    }
}

fn repair(local: &Table, source: &Table) -> Outcome {
    let (traffic, max_message) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let remote = connect(source, |bytes| {
        traffic.fetch_add(bytes, Ordering::Relaxed);
        max_message.fetch_max(bytes, Ordering::Relaxed);
    });
    let standby = Standby {
        before: local.clone(),
        after_repair: source.clone(),
    };
    let (mut outcome, mut next) = (Outcome::default(), Some(Bytes::new()));
    while let Some(cursor) = next {
        let findings;
        (findings, next) = step(&standby, &remote, cursor)
            .now_or_never()
            .unwrap()
            .unwrap();
        outcome.repaired += findings.repaired;
        outcome.steps += 1;
    }
    outcome.traffic_bytes = traffic.load(Ordering::Relaxed);
    outcome.max_message_bytes = max_message.load(Ordering::Relaxed);
    outcome
}

/// Returns the keys that differ in a first and a second comparison.
fn differing_keys(local: &Table, source: &Table) -> Vec<Bytes> {
    let connection = connect(source, |_| {});
    let remote = |request: Bytes| {
        crate::fuzz(&request);
        let reply = connection(request);
        reply
            .inspect(|reply| crate::fuzz(reply.as_ref().unwrap()))
            .boxed()
    };
    let (mut keys, mut next) = (Vec::new(), Some(Bytes::new()));
    while let Some(from) = next {
        let compared = ranges::compare(local, &remote, from)
            .now_or_never()
            .unwrap()
            .unwrap();
        let confirmed = compared.suspects.unchanged(local, &remote).now_or_never();
        keys.extend(confirmed.unwrap().unwrap().into_keys());
        next = compared.next;
    }
    keys
}

fn table(keys: u64, value_bytes: usize) -> Table {
    let value = Bytes::from("v".repeat(value_bytes));
    Table {
        entries: (0..keys)
            .map(|number| (key(number), value.clone()))
            .collect(),
        page_entries: (1 << 20) / (key(0).len() + value_bytes),
    }
}

#[test]
fn each_readable_difference_is_found_once_whatever_the_pages() {
    let values = ["".to_owned(), "a".repeat(900), "b".to_owned()].map(Bytes::from);
    for seed in 1..100 {
        let mut rng = Rng(seed);
        let common = (0..100).map(|number| (key(number), values[1].clone()));
        let [local, source] = [(); 2].map(|()| {
            let mut entries = BTreeMap::from_iter(common.clone());
            let lost = key(rng.below(100))..key(rng.below(130));
            entries.retain(|key, _| !lost.contains(key));
            for _ in 0..rng.below(20) {
                entries.insert(key(rng.below(120)), values[rng.below(3) as usize].clone());
            }
            Table {
                entries,
                page_entries: 1 + rng.below(30) as usize,
            }
        });
        let expected = (0..120).map(key).filter(|key| {
            let read = |table: &Table| table.entries.get(key).cloned().unwrap_or_default();
            read(&local) != read(&source)
        });
        assert_eq!(differing_keys(&local, &source), Vec::from_iter(expected));
    }
}

#[test]
fn suspect_that_either_site_writes_is_no_difference() {
    let (mut local, mut source) = (table(0, 1), table(3, 1));
    let compared = ranges::compare(&local, &connect(&source, |_| {}), Bytes::new()).now_or_never();
    let suspects = compared.unwrap().unwrap().suspects;
    local.entries.insert(key(0), Bytes::new());
    source.entries.insert(key(1), "new".into());
    let confirmed = suspects
        .unchanged(&local, &connect(&source, |_| {}))
        .now_or_never();
    assert_eq!(
        Vec::from_iter(confirmed.unwrap().unwrap().into_keys()),
        [key(2)]
    );
}

/// A twentieth of a million keys of 100 bytes, of which 100 are lost. The goals of 1 % and 2 % also
/// cover the polling of the link, for which this leaves the larger part.
#[test]
fn traffic_is_a_small_part_of_the_data() {
    const KEYS: u64 = 50_000;
    let percent = |outcome: Outcome| 100.0 * outcome.traffic_bytes as f64 / (KEYS * 100) as f64;
    // A stored value also has a version.
    let source = table(KEYS, 110);
    let equal = percent(repair(&source, &source));
    let mut local = source.clone();
    for number in (7_777..KEYS).step_by(10_000) {
        local.entries.remove(&key(number));
    }
    let outcome = repair(&local, &source);
    assert_eq!(outcome.repaired, 5);
    let differing = percent(outcome);
    println!("equal: {equal:.2} %; differing: {differing:.2} %");
    assert!(equal < 0.35 && differing < 0.55);
}

#[test]
fn loss_of_all_entries_is_repaired_in_bounded_steps_and_messages() {
    let outcome = repair(&table(0, 1), &table(20_000, 2_000));
    assert_eq!(outcome.repaired, 20_000);
    assert!(outcome.steps > 1 && outcome.max_message_bytes < 2 << 20);
}
