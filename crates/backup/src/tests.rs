//! Plans, damage and retention, on chains that have one record in every millisecond.

#[path = "../fuzz/entry.rs"]
mod fuzz;

use std::fs;
use std::future::ready;

use bytes::Bytes;
use rkv_changes::quorum::Batch;
use rkv_changes::{Position, Record, RecordContents, RecordHeader};
use rkv_config::backup::Location;
use rkv_testkit::Rng;
use tempfile::TempDir;

use crate::catalog::{Catalog, Definition};
use crate::chain::BaseManifest;
use crate::history::History;
use crate::names::{self, BaseId, ChainId, ScanId, SegmentId};
use crate::replay::LogCursor;
use crate::{Store, object, retention, time};

/// The log time minus Unix time.
const OFFSET_MS: u64 = 3_599_950;

fn position(unix_ms: u64) -> Position {
    Position::at_ms(unix_ms + OFFSET_MS)
}

struct Fixture {
    store: Store,
    chain: ChainId,
    keyspace: Definition,
    dir: TempDir,
}

impl Fixture {
    fn empty() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&Location::Directory(dir.path().to_owned())).unwrap();
        let chain = ChainId::parse("1_1_0_orders").unwrap();
        Fixture {
            store,
            chain,
            keyspace: Definition::default(),
            dir,
        }
    }

    /// Has bases at 0..5 and 62..65, and segments of 10 ms up to 100, whose paths it returns.
    async fn with_two_bases() -> (Fixture, Vec<String>) {
        let (fixture, mut segments) = (Fixture::empty(), Vec::new());
        fixture.base(0, 5).await;
        fixture.base(62, 65).await;
        for index in 0..10 {
            segments.push(fixture.segment(10 * index, 10 * index + 10).await);
        }
        (fixture, segments)
    }

    async fn write(&self, name: &str, payload: Bytes) -> String {
        object::write(&self.store, name, payload).await.unwrap();
        self.store.url(name)
    }

    /// Returns the path of the base's only part.
    async fn base(&self, start_ms: u64, unix_ms: u64) -> String {
        let scan = ScanId {
            start: position(start_ms),
            nonce: 7,
        };
        let base = BaseId {
            scan,
            end: position(unix_ms),
            unix_ms,
        };
        let manifest = BaseManifest {
            keyspace: self.keyspace.clone(),
            source: Default::default(),
            parts: 1,
        };
        self.write(&self.chain.base(&base), object::encode_json(&manifest))
            .await;
        self.write(&self.chain.part(scan, 0), Bytes::new()).await
    }

    async fn segment(&self, after_ms: u64, unix_ms: u64) -> String {
        let header = RecordHeader {
            clock_offset_ms: OFFSET_MS.cast_signed(),
            ..RecordHeader::default()
        };
        let body = RecordContents {
            header,
            ..RecordContents::default()
        }
        .encode();
        let record = |ms| {
            Record::from((
                Position {
                    seq: 1,
                    ..position(ms)
                },
                body.clone(),
            ))
        };
        let mut payload = Vec::new();
        object::encode_records(
            &mut payload,
            &Vec::from_iter((after_ms..unix_ms).map(record)),
        );
        let id = SegmentId {
            after: position(after_ms),
            through: position(unix_ms),
            unix_ms,
            is_idle: false,
        };
        self.write(&self.chain.segment(&id), payload.into()).await
    }

    /// Has a quorum base at 1..2 s, and a segment every 10 s up to 100 s. Each record is given by
    /// its time and its complete time, in seconds.
    async fn of_quorum(records: &[(u64, u64)]) -> Fixture {
        let mut fixture = Fixture::empty();
        fixture
            .keyspace
            .properties
            .insert("rule".to_owned(), "lww".to_owned());
        fixture.base(1_000, 2_000).await;
        for index in 0..10 {
            let mut payload = Vec::new();
            for (at_s, complete_s) in records.iter().filter(|it| it.0 / 10 == index) {
                let (mut batch, mut contents) = (Batch::default(), RecordContents::default());
                batch.info.complete_ms = complete_s * 1_000;
                // The records of odd seconds have an entry.
                if at_s % 2 == 1 {
                    batch.entries.push((
                        Bytes::from_static(b"\x01\x01\0\0\0\0\0\0\0\0\0\0\0\0k"),
                        Bytes::from_static(b"v"),
                    ));
                }
                contents.header.clock_offset_ms = OFFSET_MS.cast_signed();
                contents.writes = batch.into_items().map(|it| (it.0, Some(it.1))).collect();
                let record = Record::from((position(at_s * 1_000), contents.encode()));
                object::encode_records(&mut payload, &[record]);
            }
            let unix_ms = 10_000 * (index + 1);
            let id = SegmentId {
                after: position(unix_ms - 10_000),
                through: position(unix_ms),
                unix_ms,
                is_idle: payload.is_empty(),
            };
            fixture
                .write(&fixture.chain.segment(&id), payload.into())
                .await;
        }
        fixture
    }

    /// Returns the verified ranges and the number of problems.
    async fn check(&self) -> (Vec<(u64, u64)>, usize) {
        let mut history = History::list(&self.store, "orders").await.unwrap();
        history.verify(&mut |_| {}).await.unwrap();
        (history.ranges(), history.problems().len())
    }

    /// Returns the times of the records that a restore applies.
    async fn replay(&self, at_ms: Option<u64>) -> Result<Vec<u64>, String> {
        let mut history = History::list(&self.store, "orders").await.unwrap();
        let plan = history
            .plan(at_ms, &mut |_| {})
            .await
            .map_err(|it| it.to_string())?;
        let (mut cursor, mut times) = (LogCursor::new(&plan), Vec::new());
        while let Some(batch) = cursor.next(&self.store).await.unwrap() {
            times.extend(batch.records.iter().map(|it| it.unix_ms().unwrap()));
        }
        Ok(times)
    }
}

fn latest(unix_ms: u64) -> String {
    format!(
        "latest restorable time before it is {}",
        time::format(unix_ms)
    )
}

#[tokio::test]
async fn overlapping_segments_yield_each_record_before_the_time_once() {
    for seed in 0..5 {
        let (fixture, mut rng, mut end_ms) = (Fixture::empty(), Rng(seed), 0_u64);
        fixture.base(3, 5).await;
        while end_ms < 100 {
            let after_ms = end_ms.saturating_sub(rng.below(8));
            let through_ms = after_ms + 1 + rng.below(20);
            fixture.segment(after_ms, through_ms).await;
            end_ms = end_ms.max(through_ms);
        }
        for at_ms in [6, 6 + rng.below(90), 6 + rng.below(90), end_ms] {
            assert_eq!(
                fixture.replay(Some(at_ms)).await,
                Ok(Vec::from_iter(3..at_ms))
            );
        }
        assert!(
            fixture
                .replay(Some(5))
                .await
                .unwrap_err()
                .contains("starts later")
        );
        assert!(
            fixture
                .replay(Some(end_ms + 1))
                .await
                .unwrap_err()
                .contains(&latest(end_ms))
        );
    }
}

#[tokio::test]
async fn damaged_segment_is_named_with_the_latest_restorable_time() {
    let (fixture, segments) = Fixture::with_two_bases().await;
    let (path, intact) = (&segments[8], fs::read(&segments[8]).unwrap());
    let mut versions = vec![
        Vec::new(),
        intact[..100].to_vec(),
        fs::read(&segments[7]).unwrap(),
    ];
    for offset in (0..intact.len()).step_by(7) {
        versions.push(intact.clone());
        versions.last_mut().unwrap()[offset] ^= 2;
    }
    for version in versions {
        fs::write(path, version).unwrap();
        let error = fixture.replay(None).await.unwrap_err();
        assert!(
            error.contains(path) && error.contains(&latest(80)),
            "{error}"
        );
    }
    assert_eq!(fixture.replay(Some(80)).await, Ok(Vec::from_iter(62..80)));
    assert_eq!(fixture.check().await, (vec![(6, 80)], 1));
}

#[tokio::test]
async fn missing_segment_costs_the_times_up_to_the_next_base() {
    let (fixture, segments) = Fixture::with_two_bases().await;
    fs::rename(&segments[3], format!("{}.bak", segments[3])).unwrap();
    assert_eq!(fixture.check().await, (vec![(6, 30), (66, 100)], 1));
    let error = fixture.replay(Some(50)).await.unwrap_err();
    let name = format!("*_{}_* is missing", position(40));
    assert!(
        error.contains(&name) && error.contains(&latest(30)),
        "{error}"
    );
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn stray_files_with_any_name_are_ignored() {
    use std::os::unix::ffi::OsStrExt;

    let (fixture, segments) = Fixture::with_two_bases().await;
    let parents = std::path::Path::new(&segments[0]).ancestors().skip(1);
    for parent in parents.take_while(|it| it.starts_with(&fixture.dir)) {
        let path = |name: &[u8]| parent.join(std::ffi::OsStr::from_bytes(name));
        fs::create_dir(path(b"\xfe")).unwrap();
        for name in [&b"a\xff"[..], b"Icon\r", b"clock#1"] {
            fs::write(path(name), "stray").unwrap();
        }
    }
    assert!(fixture.store.list("").await.unwrap().objects.is_empty());
    assert_eq!(fixture.check().await, (vec![(6, 100)], 0));
    assert_eq!(fixture.replay(None).await, Ok(Vec::from_iter(62..100)));
}

#[tokio::test]
async fn older_base_replaces_one_with_a_missing_part() {
    let (fixture, _) = Fixture::with_two_bases().await;
    fs::remove_file(fixture.base(90, 92).await).unwrap();
    assert_eq!(fixture.replay(None).await, Ok(Vec::from_iter(62..100)));
    assert_eq!(fixture.check().await, (vec![(6, 100)], 1));
}

#[tokio::test]
async fn chain_under_a_clock_that_ran_ahead_does_not_cover_the_future() {
    let (mut fixture, _) = Fixture::with_two_bases().await;
    fixture.chain.generation += 1;
    fixture.base(20, 21).await;
    fixture.segment(20, 30).await;
    assert_eq!(fixture.replay(None).await, Ok(Vec::from_iter(20..30)));
    let mut history = History::list(&fixture.store, "orders").await.unwrap();
    for (at_ms, is_ambiguous) in [(10, false), (25, true)] {
        let plan = history.plan(Some(at_ms), &mut |_| {}).await.unwrap();
        assert_eq!(history.ambiguity(&plan).is_some(), is_ambiguous);
    }
    assert!(
        fixture
            .replay(Some(40))
            .await
            .unwrap_err()
            .contains(&latest(30))
    );
}

#[tokio::test]
async fn jump_of_the_log_time_is_reported_before_and_after_its_correction() {
    let (mut fixture, _) = Fixture::with_two_bases().await;
    let jump = SegmentId {
        after: position(100),
        through: position(900_000),
        unix_ms: 900_000,
        is_idle: true,
    };
    fixture
        .write(&fixture.chain.segment(&jump), Bytes::new())
        .await;
    let is_reported = async |fixture: &Fixture, at_ms, now_ms| {
        let mut history = History::list(&fixture.store, "orders").await.unwrap();
        let plan = history.plan(Some(at_ms), &mut |_| {}).await.unwrap();
        history.time_jump(&plan, now_ms).is_some()
    };
    assert!(is_reported(&fixture, 150, 200).await);
    assert!(!is_reported(&fixture, 150, 900_000).await);
    (fixture.chain.generation, fixture.chain.started_ms) = (2, 200);
    fixture.base(200, 201).await;
    fixture.segment(200, 210).await;
    for (at_ms, expected) in [(90, false), (150, true), (205, false)] {
        assert_eq!(is_reported(&fixture, at_ms, 900_000).await, expected);
    }
}

#[tokio::test]
async fn retention_keeps_its_period_and_the_last_state_of_an_existing_keyspace() {
    let (mut fixture, segments) = Fixture::with_two_bases().await;
    fixture.chain.generation += 1;
    fixture.segment(200, 210).await;
    let remaining = async |cutoff_ms, is_dropped| {
        retention::enforce(&fixture.store, cutoff_ms, |_| is_dropped, || ready(Ok(())))
            .await
            .unwrap();
        let (ranges, problems) = fixture.check().await;
        assert_eq!(problems, 0);
        ranges
    };
    assert_eq!(remaining(65, false).await, [(6, 100)]);
    assert_eq!(remaining(66, false).await, [(66, 100)]);
    assert!(!fs::exists(&segments[5]).unwrap());
    assert_eq!(remaining(999, false).await, [(66, 100)]);
    fixture.base(200, 201).await;
    assert!(fixture.replay(Some(150)).await.unwrap_err().contains("gap"));
    assert_eq!(remaining(100, true).await, [(66, 100), (202, 210)]);
    assert_eq!(remaining(999, false).await, [(202, 210)]);
    assert_eq!(remaining(999, true).await, []);
    assert_eq!(fs::read_dir(&fixture.dir).unwrap().count(), 0);
}

#[tokio::test]
async fn retention_keeps_the_predecessors_of_a_corrupt_base() {
    let (mut fixture, _) = Fixture::with_two_bases().await;
    fs::write(fixture.base(62, 65).await, "corrupt").unwrap();
    fixture.chain.generation += 1;
    fixture.base(200, 201).await;
    fs::write(fixture.segment(200, 210).await, "corrupt").unwrap();
    retention::enforce(&fixture.store, 999, |_| false, || ready(Ok(())))
        .await
        .unwrap();
    assert_eq!(fixture.replay(Some(100)).await, Ok(Vec::from_iter(0..100)));
}

#[tokio::test]
async fn fork_is_found_by_a_predecessor_or_an_overlap() {
    for ranges in [
        [(100, 110, 9), (110, 120, 8)],
        [(100, 110, 8), (110, 120, 9)],
        [(100, 110, 0), (95, 120, 0)],
    ] {
        let (fixture, _) = Fixture::with_two_bases().await;
        for (after_ms, unix_ms, timeline) in ranges {
            let [after, through] = [after_ms, unix_ms]
                .map(|ms| position(ms).with_timeline(if ms > 100 { timeline } else { 0 }));
            let id = SegmentId {
                after,
                through,
                unix_ms,
                is_idle: true,
            };
            fixture
                .write(&fixture.chain.segment(&id), Bytes::new())
                .await;
        }
        assert!(fixture.replay(None).await.is_err());
        assert_eq!(fixture.replay(Some(90)).await, Ok(Vec::from_iter(62..90)));
        let mut history = History::list(&fixture.store, "orders").await.unwrap();
        history.verify(&mut |_| {}).await.unwrap();
        assert!(history.problems()[0].to_string().contains("the log forks"));
    }
}

#[tokio::test]
async fn forged_count_of_parts_and_a_huge_object_are_damage() {
    let fixture = Fixture::empty();
    let part = fixture.base(0, 5).await;
    fixture.segment(0, 10).await;
    let bases = fixture.chain.path("bases");
    let name = format!(
        "{bases}/{}",
        fixture.store.list(&bases).await.unwrap().objects[0]
    );
    for (parts, expected) in [
        (u32::MAX, "00000001.part is missing"),
        (0, "too few parts"),
        (1, "no valid header"),
    ] {
        let manifest = BaseManifest {
            keyspace: Default::default(),
            source: Default::default(),
            parts,
        };
        fixture.write(&name, object::encode_json(&manifest)).await;
        fs::File::create(&part).unwrap().set_len(1 << 40).unwrap();
        let error = fixture.replay(None).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn keyspace_that_older_disks_have_revived_is_the_latest_of_its_name() {
    let (mut fixture, _) = Fixture::with_two_bases().await;
    fixture.chain.number = 2;
    fixture.base(20, 21).await;
    fixture.segment(20, 30).await;
    for (number, expected) in [(2, 20..30), (1, 62..100)] {
        let keyspaces = vec![Definition {
            name: "orders".to_owned(),
            number,
            ..Definition::default()
        }];
        let catalog = Catalog {
            keyspaces,
            ..Catalog::default()
        };
        catalog
            .append(&fixture.store, rkv_ring::ClusterId(1), 0)
            .await
            .unwrap();
        assert_eq!(fixture.replay(None).await, Ok(Vec::from_iter(expected)));
    }
}

#[test]
fn mutations_of_the_fuzz_corpus_round_trip_or_are_rejected() {
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/backup")).unwrap() {
        let (input, mut rng) = (fs::read(file.unwrap().path()).unwrap(), Rng(1));
        for _ in 0..1_000 {
            let mut data = input.clone();
            for _ in 0..rng.below(4) {
                let start = rng.below(data.len() as u64 + 1) as usize;
                let end = data.len().min(start + rng.below(3) as usize);
                data.splice(start..end, [*rng.pick(b"\0\x01\xc3\xff0199:+-_. TZMy")]);
            }
            fuzz::backup(&data);
        }
    }
}

#[tokio::test]
async fn stalled_export_is_distinguished_from_an_idle_log() {
    for (records, at_s, expected_s) in [
        (&[][..], 50, None),
        (&[(11, 10)], 50, None),
        (&[(11, 10), (71, 70)], 50, None),
        // The log had no leader, so only a later segment shows the stall.
        (&[(11, 10), (71, 20), (72, 71)], 50, Some(20)),
        (&[(11, 10), (71, 20), (72, 71)], 24, None),
        (&[(11, 10), (71, 20), (72, 71)], 100, None),
        (&[(11, 10), (41, 20)], 45, Some(20)),
        (&[(11, 10), (41, 20)], 100, Some(20)),
        // The stall delayed no write.
        (&[(11, 10), (72, 20), (83, 71)], 50, None),
        // The base has the writes from before its start.
        (&[(3, 0)], 50, None),
        (&[(31, 0)], 30, Some(1)),
    ] {
        let fixture = Fixture::of_quorum(records).await;
        let mut history = History::list(&fixture.store, "orders").await.unwrap();
        let plan = history.plan(Some(at_s * 1_000), &mut |_| {}).await.unwrap();
        let from_ms = history.incomplete_from_ms(&plan).await.unwrap();
        assert_eq!(
            from_ms,
            expected_s.map(|it| it * 1_000),
            "{records:?} at {at_s}"
        );
    }
}

#[tokio::test]
async fn check_lists_exactly_the_times_that_restore_without_a_stall() {
    for seed in 0..10 {
        let mut rng = Rng(seed);
        let mut records = Vec::new();
        let mut complete_s = 0;
        for at_s in 3..100 {
            if rng.below(8) == 0 {
                complete_s = *rng.pick(&[complete_s, (complete_s + at_s) / 2, at_s - 1]);
                records.push((at_s, complete_s));
            }
        }
        let fixture = Fixture::of_quorum(&records).await;
        let mut history = History::list(&fixture.store, "orders").await.unwrap();
        let stalls = history.stalls().await.unwrap();
        let ranges = history.ranges_without(&stalls);
        for at_ms in (2_500..100_000).step_by(2_500) {
            let plan = history.plan(Some(at_ms), &mut |_| {}).await.unwrap();
            let is_complete = history.incomplete_from_ms(&plan).await.unwrap().is_none();
            let is_listed = ranges
                .iter()
                .any(|range| (range.0..=range.1).contains(&at_ms));
            assert_eq!(is_listed, is_complete, "{records:?} at {at_ms}");
        }
    }
}
