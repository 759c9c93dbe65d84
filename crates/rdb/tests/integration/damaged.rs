//! Truncated, corrupt and hostile input.

use proptest::prelude::*;
use proptest::sample::Index;
use rkv_rdb::{Error, Item, Limits, payload};

use crate::common::{directory, file_with, fixture, read};
use crate::round_trip::seeded;

#[path = "../../fuzz/entry.rs"]
mod entry;

fn corpus() -> Vec<Vec<u8>> {
    let files = std::fs::read_dir(directory("fuzz/corpus/rdb")).unwrap();
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|it| std::fs::read(it).unwrap()).collect()
}

#[test]
fn fuzz_corpus_passes() {
    let corpus = corpus();
    assert!(!corpus.is_empty());
    corpus.iter().for_each(|input| entry::file(input));
}

#[test]
#[ignore = "system tier: slow"]
fn mutated_files_never_cause_a_panic() {
    let corpus = corpus();
    let edits = prop::collection::vec((any::<Index>(), any::<u8>()), 1..4);
    let check = |(file, edits): (Index, Vec<(Index, u8)>)| {
        let mut bytes = file.get(&corpus).clone();
        for (at, byte) in edits {
            *at.get_mut(&mut bytes) = byte;
        }
        entry::file(&bytes);
        Ok(())
    };
    seeded(2_000).run(&(any::<Index>(), edits), check).unwrap();
}

#[test]
fn every_truncation_is_reported() {
    let file = fixture("redis-8.8");
    for length in 5..file.len() {
        let result = read(&file[..length], Limits::default());
        assert!(matches!(result, Err(Error::Truncated)), "{length}");
    }
}

#[test]
fn every_changed_byte_is_reported() {
    let mut file = fixture("redis-8.8-extras");
    for at in 0..file.len() {
        file[at] ^= 0x10;
        assert!(read(&file, Limits::default()).is_err(), "{at}");
        file[at] ^= 0x10;
    }
}

#[test]
fn announced_lengths_are_not_allocated() {
    let huge = &b"\x81\x7f\xff\xff\xff\xff\xff\xff\xff"[..];
    let compressed = [b"\xc3", huge, huge, b"\0a"].concat();
    let unlimited = Limits {
        element_bytes: usize::MAX,
        ..Limits::default()
    };
    for code in (0..=28).filter(|code| ![6, 8].contains(code)) {
        for value in [huge, &compressed, &[b"\x01", huge].concat()] {
            assert!(read(&file_with(code, value), unlimited).is_err(), "{code}");
        }
    }
}

#[test]
fn decompression_is_limited() {
    let limits = Limits {
        decompressed_bytes: 10_000,
        ..Limits::default()
    };
    let result = read(&fixture("redis-7.0"), limits);
    assert!(matches!(result, Err(Error::TooLarge(10_000))));
}

#[test]
fn unknown_type_names_its_key_and_depends_on_the_product() {
    let valkey = [b"VALKEY080", &file_with(24, b"")[9..]].concat();
    for (file, code) in [(file_with(99, b""), 99), (valkey, 24)] {
        let error = read(&file, Limits::default()).unwrap_err();
        assert!(
            matches!(error, Error::UnknownType { byte, key: Some(key) } if byte == code && key == "k")
        );
    }
}

#[test]
fn other_files_are_not_rdb() {
    for file in ["", "RED", "{\"key\":\"a\"}", "REDISCOVERED"] {
        let result = read(file.as_bytes(), Limits::default());
        assert!(matches!(result, Err(Error::NotRdb)), "{file}");
    }
}

#[test]
fn payloads_are_verified() {
    let value = payload::dump(&[Item::Chunk("text".into())]).unwrap();
    for wrong in [&value[2..], &value[..9], b""] {
        let result = payload::restore(wrong, Limits::default());
        assert!(matches!(result, Err(Error::Checksum)));
    }
    let result = payload::restore_functions(&value, Limits::default());
    assert!(matches!(result, Err(Error::UnknownType { byte: 0, .. })));
    let result = payload::restore(&payload::dump_functions(["code"]), Limits::default());
    assert!(matches!(result, Err(Error::UnknownType { byte: 245, .. })));
}
