//! Writes and reads generations without a node.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::num::NonZeroU16;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use rkv_records::{Content, Record, position, sort_key};
use rkv_testkit::Rng;

use super::generation_list::GenerationList;
use super::generations::Generations;
use super::index::INDEX;
use super::layers::{KeyOrder, Layers};
use super::locked_location::LockedLocation;
use super::manifest::{self, KeyspaceBackup};
use super::new_generation::NewGeneration;
use super::storage::Storage;
use super::verifier::Verifier;
use super::writer::{BackupWriter, CheckpointInterval};
use super::{contents, origin};

type Keys = BTreeMap<String, String>;

fn line(key: &str, value: &str) -> Vec<u8> {
    let record = Record {
        key: key.to_owned().into(),
        content: Content::String(value.to_owned().into()),
        ends_ms: None,
        continues: false,
    };
    let mut line = Vec::new();
    record.write_line(&mut line);
    line
}

fn begin(path: &Path) -> NewGeneration {
    let location = LockedLocation::open(&Storage::directory(path)).unwrap();
    NewGeneration::begin(location, None).unwrap()
}

/// A `keep` of 0 leaves the retention unchanged.
fn prune(location: &mut LockedLocation, keep: u16) -> Vec<u64> {
    let mut verifier = Verifier::new(&location.storage, |_| {});
    location
        .prune(NonZeroU16::new(keep), &mut verifier)
        .unwrap()
}

fn generations(path: &Path) -> Generations {
    Generations::read(&Storage::directory(path)).unwrap()
}

fn lww() -> KeyspaceBackup {
    KeyspaceBackup {
        rule: "lww".to_owned(),
        ..KeyspaceBackup::default()
    }
}

/// Backs up `keys` in pages of ten, and returns the start time and the bytes written. Stops abruptly
/// after `pages` pages, as kill -9 would.
fn take(path: &Path, keys: &Keys, now_ms: u64, pages: usize) -> Option<(u64, u64)> {
    let mut generation = begin(path);
    let result = take_into(&mut generation, keys, now_ms, pages)?;
    generation.complete(now_ms + 5).unwrap();
    Some(result)
}

fn take_into(
    generation: &mut NewGeneration,
    keys: &Keys,
    now_ms: u64,
    pages: usize,
) -> Option<(u64, u64)> {
    let interval = CheckpointInterval {
        bytes: 1_000,
        time: Duration::MAX,
    };
    let mut writer = BackupWriter::begin(generation, "default", lww(), now_ms, interval).unwrap();
    let mut all: Vec<&String> = keys.keys().collect();
    all.sort_by_key(|key| sort_key(key.as_bytes()));
    let at = |key: &String| position(&sort_key(key.as_bytes()));
    all.retain(|key| at(key) >= writer.next());
    for (number, page) in all.chunks(10).enumerate() {
        if number == pages {
            return None;
        }
        // The connection breaks once within each page.
        page[..page.len() / 2]
            .iter()
            .for_each(|key| writer.line(&line(key, &keys[*key])).unwrap());
        writer.rewind().unwrap();
        page.iter()
            .for_each(|key| writer.line(&line(key, &keys[*key])).unwrap());
        writer.mark(Some(at(page[page.len() - 1]) + 1)).unwrap();
    }
    writer.mark(None).unwrap();
    assert_eq!(writer.keys, keys.len() as u64);
    let written = writer.written;
    Some((writer.end().unwrap(), written))
}

fn read_backup(path: &Path) -> Keys {
    read_generation(path, None)
}

fn read_generation(path: &Path, number: Option<u64>) -> Keys {
    let storage = Storage::directory(path);
    let manifest = generations(path).select(number, None).unwrap();
    let stored = &manifest.keyspaces["default"];
    assert!(stored.layers.iter().all(|it| it.contents.is_some()));
    contents::verify(&storage, ("default", stored), &mut |_| Ok(())).unwrap();
    let mut layers = Layers::open(&storage, &stored.layers, 0, KeyOrder::of("lww")).unwrap();
    let mut keys = Keys::new();
    while layers.next_sort_key().is_some() {
        let mut visit = |line: &[u8]| {
            let record = Record::read_line(line).unwrap();
            let Content::String(value) = record.content else {
                panic!("{record:?}");
            };
            let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
            assert!(
                keys.insert(text(record.key), text(value)).is_none(),
                "duplicate key"
            );
            Ok(())
        };
        layers.take(&mut visit).unwrap();
    }
    keys
}

fn numbered(numbers: std::ops::Range<u32>) -> Keys {
    numbers
        .map(|it| (format!("key{it}"), "old".to_owned()))
        .collect()
}

#[test]
fn retained_generations_survive_random_changes_and_kills() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path();
    let mut rng = Rng(1);
    let mut expected = BTreeMap::new();
    let mut keys = numbered(0..60);
    for now_ms in 0..60 {
        let mut generation = begin(path);
        let number = generation.manifest.generation.number;
        // A resumed backup does not read the keys before its checkpoint again.
        if !generation
            .location
            .generations
            .manifests
            .contains_key(&number)
            && rng.below(4) > 0
        {
            keys = numbered(rng.below(30) as u32..rng.below(90) as u32);
        }
        let pages = rng.below(12) as usize;
        if take_into(&mut generation, &keys, now_ms, pages).is_some() && rng.below(5) > 0 {
            generation.complete(now_ms).unwrap();
            expected.insert(number, keys.clone());
            for number in prune(&mut generation.location, 3) {
                expected.remove(&number);
            }
            let listed = BTreeSet::from_iter(generation.location.generations.file_names());
            let others = ["lock", INDEX].len() + expected.len();
            assert_eq!(fs::read_dir(path).unwrap().count(), listed.len() + others);
        }
        for (number, keys) in &expected {
            assert_eq!(read_generation(path, Some(*number)), *keys);
        }
        if let Some((_, newest)) = expected.last_key_value() {
            assert_eq!(read_backup(path), *newest);
        }
    }
    assert_eq!(expected.len(), 3);
}

#[test]
fn backup_without_a_cluster_is_recognised_by_its_keys() {
    for (numbers, is_same) in [(10..70, true), (30..90, false), (0..0, false)] {
        let path = tempfile::tempdir().unwrap();
        take(path.path(), &numbered(0..50), 1, usize::MAX).unwrap();
        let mut generation = begin(path.path());
        let previous = generation.manifest.keyspaces["default"].clone();
        take_into(&mut generation, &numbered(numbers), 2, usize::MAX).unwrap();
        let result = origin::check_keys(&generation, ("default", &previous), 2);
        assert_eq!(result.is_ok(), is_same, "{result:?}");
    }
}

#[test]
fn damaged_backup_is_neither_extended_nor_deleted() {
    let path = tempfile::tempdir().unwrap();
    take(path.path(), &numbered(0..5), 1, usize::MAX).unwrap();
    let mut generation = begin(path.path());
    let file = path
        .path()
        .join(generation.manifest.file_names().next().unwrap());
    let mut damaged = fs::read(&file).unwrap();
    *damaged.last_mut().unwrap() ^= 1;
    fs::write(&file, damaged).unwrap();
    let writer = BackupWriter::begin(&mut generation, "default", lww(), 2, Default::default());
    let result = writer.and_then(|mut writer| writer.mark(None));
    assert!(result.unwrap_err().has_reason("damaged"));
    drop(generation);

    let manifest = path.path().join(manifest::file_name(1));
    fs::File::create(&manifest)
        .unwrap()
        .set_len(2 << 30)
        .unwrap();
    let failure = generations(path.path()).select(None, None).unwrap_err();
    assert!(failure.message.contains("too large"));
    drop(begin(path.path()));
    fs::remove_file(manifest).unwrap();
    fs::remove_file(path.path().join(INDEX)).unwrap();
    let failure = LockedLocation::open(&Storage::directory(path.path())).unwrap_err();
    assert!(failure.message.contains("is missing") && file.exists());
}

#[test]
fn unrelated_or_locked_directory_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let storage = Storage::directory(&directory.path().join("backup"));
    let _locked = LockedLocation::open(&storage).unwrap();
    assert!(
        LockedLocation::open(&storage)
            .unwrap_err()
            .has_reason("in_use")
    );
    let parent = Generations::read_or_empty(&Storage::directory(directory.path()));
    assert!(parent.unwrap_err().has_reason("no_backup"));
}

#[test]
fn resumed_generation_lists_its_first_attempt_and_its_end() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    assert_eq!(take(path, &numbered(0..200), 1_000, 10), None);
    take(path, &numbered(0..200), 61_000, usize::MAX).unwrap();
    assert_eq!(
        GenerationList::of(&generations(path)).describe(),
        "generation 1 from 1970-01-01T00:00:01.000Z to 1970-01-01T00:01:01.005Z: default (200 keys)\n"
    );
}

#[test]
fn damaged_checkpoint_is_discarded() {
    let directory = tempfile::tempdir().unwrap();
    let (path, keys) = (directory.path(), numbered(0..200));
    assert_eq!(take(path, &keys, 1_000, 10), None);
    fs::remove_file(path.join(generations(path).file_names().next().unwrap())).unwrap();
    assert_eq!(take(path, &keys, 2_000, usize::MAX).unwrap().0, 2_000);
    assert_eq!(read_backup(path), keys);
}

#[test]
fn manifest_is_not_saved_for_each_keyspace() {
    let directory = tempfile::tempdir().unwrap();
    let mut generation = begin(directory.path());
    let interval = CheckpointInterval {
        time: Duration::MAX,
        ..CheckpointInterval::default()
    };
    for name in ["a", "b", "c"] {
        let mut writer = BackupWriter::begin(&mut generation, name, lww(), 1, interval).unwrap();
        writer.line(&line("key", "value")).unwrap();
        writer.mark(None).unwrap();
        writer.end().unwrap();
    }
    assert!(generations(directory.path()).manifests.is_empty());
    generation.location.clean_up().unwrap();
    assert_eq!(
        fs::read_dir(&directory).unwrap().count(),
        ["lock", INDEX].len()
    );
}

#[test]
fn retention_is_remembered_even_without_the_index() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    assert!(prune(&mut begin(path).location, 2).is_empty());
    for now_ms in 1..=3 {
        take(path, &numbered(0..5), now_ms, usize::MAX).unwrap();
    }
    fs::remove_file(path.join(INDEX)).unwrap();
    assert_eq!(prune(&mut begin(path).location, 0), [1]);
}

#[test]
fn combined_manifest_beside_separate_ones_overwrites_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    take(path, &numbered(0..5), 1, usize::MAX).unwrap();
    let layer = r#"{"taken_at_ms":9,"files":[],"contents":{"keys":0,"digest":"0"}}"#;
    let keyspace = format!(r#"{{"rule":"lww","properties":{{}},"layers":[{layer}]}}"#);
    let line = format!(r#"{{"format":1,"keyspaces":{{"default":{keyspace}}}}}"#) + "\n";
    fs::write(
        path.join(INDEX),
        line.clone() + &manifest::trailer(line.as_bytes()),
    )
    .unwrap();
    begin(path).location.save_index().unwrap();
    assert_eq!(read_generation(path, Some(1)), numbered(0..5));
    assert_eq!(read_generation(path, Some(2)), Keys::new());
}

#[test]
fn missing_layer_is_detected_although_all_files_are_intact() {
    let path = tempfile::tempdir().unwrap();
    let mut keys = Keys::from_iter((0..50).map(|it| (format!("key{it}"), "old".to_owned())));
    for (now_ms, key) in [(1, "key1"), (2, "added"), (3, "key2"), (4, "key3")] {
        keys.insert(key.to_owned(), "new".to_owned());
        take(path.path(), &keys, now_ms, usize::MAX).unwrap();
    }
    let storage = Storage::directory(path.path());
    let manifest = generations(path.path()).select(None, None).unwrap();
    for (missing, expected) in [(1, "have 50 keys, expected 51"), (2, "another digest")] {
        let mut stored = manifest.keyspaces["default"].clone();
        stored.layers.remove(missing);
        let failure =
            contents::verify(&storage, ("default", &stored), &mut |_| Ok(())).unwrap_err();
        assert!(failure.message.contains(expected), "{}", failure.message);
    }
}

#[test]
fn backup_is_incremental_and_resumes_after_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup");
    let mut keys: Keys = (0..500)
        .map(|it| (format!("key{it}"), format!("{it}")))
        .collect();
    assert_eq!(take(&path, &keys, 1_000, 20), None);
    let (taken_at_ms, written) = take(&path, &keys, 2_000, usize::MAX).unwrap();
    assert_eq!(
        taken_at_ms, 1_000,
        "a resumed backup keeps its original start time"
    );
    let manifest = generations(&path).select(None, None).unwrap();
    let all = manifest.keyspaces["default"].layers[0].bytes() as usize;
    assert!(
        (written as usize) < all * 2 / 3,
        "the backup did not resume: wrote {written} of {all} bytes"
    );
    assert_eq!(read_backup(&path), keys);
    for round in 0..20 {
        let now_ms = 10_000 + round;
        keys.remove(&format!("key{}", round * 7));
        keys.insert(format!("key{}", round * 11), "changed".to_owned());
        keys.insert(format!("new{round}"), "new".to_owned());
        if round % 3 == 0 {
            assert_eq!(take(&path, &keys, now_ms, 30), None);
            // The last completed backup is still readable.
            assert_ne!(read_backup(&path), keys);
        }
        let (_, written) = take(&path, &keys, now_ms + 1, usize::MAX).unwrap();
        assert_eq!(read_backup(&path), keys, "round {round}");
        let is_whole = written as usize > all / 3;
        assert!(
            !is_whole || round > 8,
            "round {round} wrote {written} bytes"
        );
    }
    let (taken_at_ms, written) = take(&path, &keys, 90_000, usize::MAX).unwrap();
    assert!(written == 0 || written as usize > all / 3);
    assert_eq!(taken_at_ms, 90_000);
}
