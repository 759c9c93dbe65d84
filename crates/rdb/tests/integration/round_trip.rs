//! Random values survive writing and reading.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
use rkv_rdb::{
    CHUNK_BYTES, Consumer, Counters, Dialect, Entry, FileWriter, Group, Item, Key, Limits, Outline,
    Pending, payload,
};

use crate::common::{file_with, read};

/// Returns a runner that generates the same cases each time.
pub(crate) fn seeded(cases: u32) -> TestRunner {
    let config = ProptestConfig {
        cases,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha))
}

fn text() -> impl Strategy<Value = Bytes> {
    let lengths = prop::sample::select(&[63, 64, 125, 126, 4_095, 4_096, 16_378, 16_384][..]);
    prop_oneof![
        8 => vec(any::<u8>(), 0..4).prop_map(Bytes::from),
        8 => (any::<i64>(), 0..64_u32).prop_map(|(number, shift)| (number >> shift).to_string().into()),
        1 => lengths.prop_map(|length| vec![b'x'; length].into()),
    ]
}

fn group() -> impl Strategy<Value = Group> {
    let time = || 0..1_u64 << 48;
    let consumers = btree_map(text(), (time(), option::of(time())), 1..4);
    let pending = btree_map(any::<u128>(), (0..12_usize, time(), time()), 0..5);
    let parts = (any::<u128>(), option::of(time()), consumers, pending);
    parts.prop_map(|(last_id, entries_read, consumers, pending)| Group {
        name: last_id.to_string().into(),
        last_id,
        entries_read,
        pending: Vec::from_iter(pending.into_iter().map(
            |(id, (owner, delivered_ms, deliveries))| Pending {
                id,
                consumer: owner % consumers.len(),
                delivered_ms,
                deliveries,
            },
        )),
        consumers: Vec::from_iter(consumers.into_iter().map(|(name, (seen_ms, active_ms))| {
            Consumer {
                name,
                seen_ms,
                active_ms,
            }
        })),
    })
}

fn stream() -> impl Strategy<Value = Vec<Item>> {
    let pairs = vec((prop::sample::select(&["a", "b"][..]), text()), 1..3);
    let parts = (
        btree_set(any::<u128>(), 0..130),
        vec(pairs, 1..4),
        vec(group(), 0..3),
    );
    parts.prop_map(|(ids, samples, groups): (BTreeSet<u128>, _, _)| {
        let counters = Counters {
            last_id: ids.last().copied().unwrap_or(7),
            max_deleted_id: 3,
            entries_added: 1_000,
        };
        let entries = ids
            .into_iter()
            .zip(samples.iter().cycle())
            .map(|(id, pairs)| {
                let fields = pairs
                    .iter()
                    .flat_map(|(name, value)| [Bytes::from(*name), value.clone()]);
                Item::Entry(id, fields.collect())
            });
        let groups = groups.into_iter().map(|it| Item::Group(Box::new(it)));
        entries
            .chain([Item::Counters(counters)])
            .chain(groups)
            .collect()
    })
}

fn value() -> impl Strategy<Value = Vec<Item>> {
    let score = any::<f64>().prop_filter("not NaN", |it| !it.is_nan());
    let field = (text(), text(), option::weighted(0.1, 0..1_u64 << 48));
    prop_oneof![
        vec(text().prop_map(Item::Chunk), 1),
        vec(text().prop_map(Item::Element), 1..70),
        vec(text().prop_map(Item::Member), 1..9),
        vec(
            (text(), score).prop_map(|(member, score)| Item::Scored(member, score)),
            1..9
        ),
        vec(
            field.prop_map(|(name, value, expiry)| Item::Field(name, value, expiry)),
            1..9
        ),
        stream(),
    ]
}

fn write(dialect: Dialect, keys: &[(Key, Vec<Item>)]) -> std::io::Result<Vec<u8>> {
    let mut file = FileWriter::start(Vec::new(), dialect)?;
    for (key, items) in keys {
        let mut outline = Outline::default();
        items.iter().for_each(|item| outline.add(item));
        let mut value = file.key(key, outline)?;
        items.iter().try_for_each(|item| value.push(item))?;
        value.finish()?;
    }
    file.finish()
}

fn key(name: Bytes, database: u64, expires_at_ms: Option<u64>) -> Key {
    Key {
        database,
        name,
        expires_at_ms,
    }
}

#[test]
fn payloads_round_trip() {
    let check = |items: Vec<Item>| {
        let restored = payload::restore(&payload::dump(&items).unwrap(), Limits::default());
        prop_assert_eq!(restored.unwrap(), items);
        Ok(())
    };
    seeded(300).run(&value(), check).unwrap();
}

#[test]
fn files_round_trip() {
    let key = (text(), 0..3_u64, option::of(0..1_u64 << 63)).prop_map(|(a, b, c)| key(a, b, c));
    let check = |keys: Vec<(Key, Vec<Item>)>| {
        let expected = keys
            .iter()
            .cloned()
            .map(|(key, items)| (Entry::Key(key), items, Default::default()));
        let expected: Vec<_> = expected.collect();
        for dialect in [Dialect::Redis, Dialect::Valkey] {
            let contents = read(&write(dialect, &keys).unwrap(), Limits::default());
            prop_assert_eq!(&contents.unwrap(), &expected);
        }
        Ok(())
    };
    seeded(60).run(&vec((key, value()), 0..5), check).unwrap();
}

#[test]
fn function_payloads_round_trip() {
    for libraries in [&[][..], &["first", "second"]] {
        let dumped = payload::dump_functions(libraries);
        assert_eq!(
            payload::restore_functions(&dumped, Limits::default()).unwrap(),
            libraries
        );
    }
}

#[test]
fn long_strings_are_read_in_chunks() {
    let chunks = b"abc".map(|byte| Item::Chunk(vec![byte; CHUNK_BYTES].into()));
    let plain = write(
        Dialect::Common,
        &[(key("k".into(), 0, None), chunks.to_vec())],
    );
    assert!(read(&plain.unwrap(), Limits::default()).unwrap()[0].1 == chunks);

    // 8 KiB of literals, then references of 264 bytes at the greatest distance.
    let window: Vec<u8> = (0..8_192_u32).map(|at| (at % 251) as u8).collect();
    let mut data: Vec<u8> = window
        .chunks(32)
        .flat_map(|run| [&[31], run].concat())
        .collect();
    data.extend([0xff; 3].repeat(5_000));
    let length = window.len() + 264 * 5_000;
    let number = |it: usize| [&[0x80][..], &(it as u32).to_be_bytes()].concat();
    let value = [vec![0xc3], number(data.len()), number(length), data].concat();
    let expected: Vec<u8> = window.into_iter().cycle().take(length).collect();
    let expected = expected
        .chunks(CHUNK_BYTES)
        .map(|it| Item::Chunk(Bytes::copy_from_slice(it)));
    assert!(
        read(&file_with(0, &value), Limits::default()).unwrap()[0].1
            == expected.collect::<Vec<_>>()
    );
}

#[test]
fn items_that_form_no_value_are_rejected() {
    let entry = |id| Item::Entry(id, vec!["f".into(), "v".into()]);
    let counters = Item::Counters(Counters::default());
    for items in [
        vec![],
        vec![Item::Member("a".into()), Item::Element("b".into())],
        vec![entry(1)],
        vec![entry(2), entry(1), counters.clone()],
        vec![counters, entry(1)],
        vec![Item::Field("f".into(), "v".into(), Some(5))],
    ] {
        let written = write(Dialect::Common, &[(key("k".into(), 0, None), items)]);
        assert_eq!(
            written.unwrap_err().kind(),
            std::io::ErrorKind::InvalidInput
        );
    }
}
