//! Tests of particular kinds of damage.

use super::*;
use crate::engines::lsm::files::Pointer;
use crate::engines::lsm::manifest::Manifest;
use crate::engines::lsm::read::get_in;
use crate::engines::lsm::repair::blob_format::{HEADER_BYTES, Record};
use crate::integrity::loss_file;

/// Returns an open store without metadata, so that any damage can be repaired.
fn subject() -> Subject {
    let mut subject = Subject::build(7, false);
    subject.reopen().unwrap();
    subject
}

/// Runs `step` while no ordinary compaction runs. The one that follows an open may start at any
/// time, and would repair a deleted or truncated table before the test finds it.
fn without_compactions(subject: &mut Subject, step: impl FnOnce(&mut Subject)) {
    let compactor = subject.compactor();
    let _upper = compactor.upper.lock();
    step(subject);
}

/// Returns a key whose current value is in a blob file, with that file and the value's offset.
fn current_blob(subject: &Subject) -> (Bytes, PathBuf, u64) {
    let compactor = subject.compactor();
    let locate = |key: &Bytes| {
        let entry = compactor.tree.get_internal_entry(key, u64::MAX).unwrap()?;
        let pointer = Pointer::of(&entry)?;
        let path = compactor
            .tree
            .dir
            .join(BLOBS)
            .join(pointer.file.to_string());
        Some((key.clone(), path, pointer.offset))
    };
    subject.model.keys().find_map(locate).unwrap()
}

#[test]
fn corrupt_block_loses_only_its_own_keys() {
    let mut subject = subject();
    let path = subject.paths().swap_remove(0);
    flip(&path, 10_000, 0);
    let errors = subject.read_all(false);
    assert!(errors[0].contains(path.to_str().unwrap()), "{errors:?}");
    subject.wait_for_repairs();
    assert_eq!(loss_file::read(&subject.dir()).unwrap().len(), 1);
    let aside = crate::folders_set_aside(&subject.dir());
    assert!(
        aside[0]
            .join(path.strip_prefix(subject.dir()).unwrap())
            .exists()
            && !path.exists()
    );

    // A process that is killed now still fences the range.
    let mut killed = subject.copy();
    assert!(!killed.read_all(false).is_empty());
    for subject in [&mut subject, &mut killed] {
        subject.recover();
        // A block has about 25 values, and its range about 80 keys.
        assert!((1..40).contains(&subject.missing_keys()));
        subject.check_whole();
        assert_eq!(loss_file::read(&subject.dir()).unwrap(), []);
    }
}

#[test]
fn lost_entries_leave_the_entry_cache() {
    let mut subject = subject();
    let ops = (0..KEYS).map(|number| Op::Put(key(number), value(number, 80)));
    subject.write(ops);
    flip(&subject.paths()[0], 10_000, 0);
    assert_eq!(subject.scrub().len(), 1);
    subject.recover();
    let is_missing = |key: &&Bytes| subject.backend().get(key).unwrap().is_none();
    let missing = subject.model.keys().filter(is_missing).count();
    assert!(missing > 0 && missing == subject.missing_keys());
}

#[test]
fn compaction_repairs_its_input_and_leaves_no_files() {
    let mut subject = subject();
    flip(&subject.paths()[4], 50_000, 0);
    for round in 0..40 {
        subject.write(
            [0, KEYS - 1]
                .into_iter()
                .map(|n| Op::Put(key(n), value(round, 80))),
        );
    }
    subject.backend().compact().unwrap();
    assert_eq!(subject.losses().pending(Owner::Groups).len(), 1);
    subject.recover();
    eventually(|| subject.file_count(TABLES) == subject.compactor().tree.table_count());
    subject.check_whole();
}

#[test]
fn writes_during_a_repair_are_kept() {
    let mut subject = subject();
    for path in &subject.paths()[..5] {
        flip(path, 9_000, 0);
    }
    assert_eq!(subject.scrub().len(), 5);
    for round in 0..6 {
        let numbers = (round..KEYS).step_by(12);
        subject.write(numbers.map(|number| Op::Put(key(number), value(round, 80))));
    }
    subject.recover();
    for number in (0..KEYS).filter(|number| number % 12 < 6) {
        assert!(subject.backend().get(&key(number)).unwrap().is_some());
    }
    subject.check_whole();
}

#[test]
fn damaged_index_filter_and_footer_lose_nothing() {
    let mut subject = subject();
    let table = subject.compactor().tree.tables().swap_remove(1);
    let (path, data_bytes) = (table.path.to_path_buf(), table.metadata.file_size);
    drop(table);
    let file = OpenOptions::new().write(true).open(path).unwrap();
    without_compactions(&mut subject, |subject| {
        file.set_len(data_bytes).unwrap();
        assert!(!subject.read_all(false).is_empty());
    });
    subject.recover();
    assert!(subject.acknowledged.is_empty());
    subject.check_whole();
}

#[test]
fn misdirected_write_loses_its_block() {
    let mut subject = subject();
    let ops = (0..KEYS).map(|number| Op::Put(key(number), value(number, 80)));
    subject.write(ops);
    let path = subject.paths().swap_remove(0);
    let bytes = fs::read(&path).unwrap();
    let starts = bytes.windows(4).enumerate().filter(|it| it.1 == b"LSM\x03");
    let starts: Vec<usize> = starts.map(|it| it.0).collect();
    let block = &bytes[starts[1]..starts[2]];
    overwrite(
        &path,
        starts[3] as u64,
        |it| it.copy_from_slice(block),
        block.len(),
    );
    assert_eq!(subject.scrub().len(), 1);
    subject.recover();
    subject.check_whole();
}

#[test]
fn deleted_files_are_restored_from_their_descriptors() {
    let mut subject = subject();
    subject.read_all(false);
    let (_, blob, _) = current_blob(&subject);
    without_compactions(&mut subject, |subject| {
        for path in [subject.paths().swap_remove(2), blob] {
            fs::remove_file(path).unwrap();
        }
        assert_eq!(subject.scrub().len(), 2);
    });
    subject.recover();
    assert!(subject.acknowledged.is_empty());
    subject.check_whole();
}

#[test]
fn deleted_or_truncated_file_loses_its_keys() {
    let template = Subject::build(7, false);
    // A table, and the newest blob file.
    for file in [1, 9] {
        for length in [None, Some(7_000)] {
            let mut subject = template.copy();
            let path = subject.paths().swap_remove(file);
            let id = subject
                .compactor()
                .tree
                .files()
                .into_iter()
                .find(|it| it.path() == path);
            subject.compactor().tree.close_descriptor(id.unwrap().id());
            without_compactions(&mut subject, |subject| {
                match length {
                    None => fs::remove_file(path).unwrap(),
                    Some(length) => fs::write(&path, &fs::read(&path).unwrap()[..length]).unwrap(),
                }
                assert_eq!(subject.scrub().len(), 1);
            });
            subject.recover();
            assert!(subject.missing_keys() > 0);
            subject.reopen().unwrap();
            subject.check_whole();
            subject.write((0..KEYS).map(|number| Op::Delete(key(number))));
            for _ in 0..2 {
                subject.backend().compact().unwrap();
            }
            assert!(file == 1 || subject.compactor().tree.blob_file_count() == 0);
        }
    }
}

#[test]
fn corrupt_blob_loses_one_key_unless_it_is_outdated() {
    let template = Subject::build(7, false);
    for is_outdated in [false, true] {
        let mut subject = template.copy();
        let (key, path, offset) = current_blob(&subject);
        if is_outdated {
            subject.write([Op::Put(key.clone(), value(1, 8))].into_iter());
        }
        flip(&path, offset + 1_000, 0);
        assert_eq!(subject.backend().get(&key).is_ok(), is_outdated);
        subject.scrub();
        subject.recover();
        let range = key.clone()..crate::key_encoding::after(&key);
        assert_eq!(
            subject.acknowledged,
            Vec::from_iter((!is_outdated).then_some(range))
        );
        subject.check_whole();
    }
}

#[test]
fn each_damaged_field_of_a_blob_header_is_handled() {
    let template = Subject::build(7, false);
    // The magic, checksum, sequence number, three lengths and key.
    for (field, is_lost) in [
        (0, 0),
        (4, 1),
        (20, 0),
        (28, 0),
        (31, 0),
        (33, 0),
        (37, 0),
        (40, 0),
    ] {
        let mut subject = template.copy();
        let (_, path, offset) = current_blob(&subject);
        flip(&path, offset + field, 0);
        subject.scrub();
        subject.recover();
        assert_eq!(subject.missing_keys(), is_lost, "{field}");
        assert_eq!(subject.scrub(), [""; 0]);
    }
}

/// Returns a store that has written the same keys twice, and the blob file of each time. The values
/// compress to the same size if `second_seed` is 0.
fn subject_with_two_blob_files(second_seed: u64) -> (Subject, [PathBuf; 2]) {
    let mut subject = Subject::empty();
    subject.open = Some(Open::new(&subject.dir(), Lsm::create).unwrap());
    let paths = [(1, 0), (2, second_seed)].map(|(byte, seed)| {
        let body = [value(seed, 9_000 + 800 * seed), vec![byte].into()].concat();
        subject.write((0..5).map(|number| Op::Put(key(number), body.clone().into())));
        current_blob(&subject).1
    });
    subject.reopen().unwrap();
    (subject, paths)
}

#[test]
fn exchanged_blob_files_lose_their_keys() {
    for has_equal_sizes in [false, true] {
        let (mut subject, [old, new]) = subject_with_two_blob_files(u64::from(!has_equal_sizes));
        without_compactions(&mut subject, |subject| {
            let contents = [&old, &new].map(|path| fs::read(path).unwrap());
            fs::write(&old, &contents[1]).unwrap();
            fs::write(&new, &contents[0]).unwrap();
            let error = Manifest::verify(&subject.dir().join("lsm")).err();
            assert!(error.is_some_and(|it| it.to_string().contains("it contains blob file")));
            match has_equal_sizes {
                true => assert_eq!(subject.scrub().len(), 2),
                false => assert!(subject.backend().get(&key(0)).is_err()),
            }
        });
        subject.recover();
        assert_eq!(
            (subject.is_store_lost(), subject.missing_keys()),
            (false, 5)
        );
        subject.scrub();
        subject.recover();
        subject.check_whole();
    }
}

#[test]
fn read_that_keeps_failing_loses_the_store_although_its_file_seems_intact() {
    let (subject, [_, path]) = subject_with_two_blob_files(0);
    // Two intact records take the place of the first one.
    let record_bytes = fs::read(&path).unwrap()[4..]
        .windows(4)
        .position(|it| it == b"BLOB");
    let record = |bytes: usize| Record::new(&[0], 0, 0, &vec![0; bytes - HEADER_BYTES - 1]).bytes;
    let records = [record(100), record(4 + record_bytes.unwrap() - 100)].concat();
    overwrite(&path, 0, |it| it.copy_from_slice(&records), records.len());
    assert!(subject.backend().get(&key(0)).is_err());
    subject.wait_for_repairs();
    assert!(subject.is_store_lost());
    assert!(
        subject.losses().unresolved()[0]
            .cause
            .contains(path.to_str().unwrap())
    );
}

#[test]
fn damaged_list_of_blob_files_does_not_reach_a_compaction() {
    let template = Subject::build(7, false);
    // The high bytes of the count and of the first file's number.
    for field in [3, 11] {
        let mut subject = template.copy();
        let table = subject.compactor().tree.tables().swap_remove(4);
        flip(
            &table.path,
            *table.regions.linked_blob_files.unwrap().offset() + field,
            7,
        );
        drop(table);
        subject.backend().compact().unwrap();
        subject.check_whole();
    }
}

#[test]
fn metadata_damaged_before_opening_loses_the_store_but_leaves_it_readable() {
    let mut subject = Subject::build(7, true);
    subject.reopen().unwrap();
    let paths = subject.paths();
    flip(&paths[0], 100, 0);
    subject.reopen().unwrap();
    assert!(matches!(
        subject.backend().compact(),
        Err(Error::Corrupt(_))
    ));
    assert!(subject.is_store_lost() && paths[0].exists());
    assert!(get_in(&subject.compactor().tree.tables()[0], &[0, 1]).is_err());
    // Without compactions, writes are rejected before they would fail the tree.
    let mut batch = Batch::default();
    batch.put(key(KEYS + 1), Bytes::new());
    eventually(|| subject.backend().sync().is_ok() && subject.backend().apply(&batch).is_err());
    assert!(subject.compactor().tree.check().is_ok());
    assert!(subject.backend().get(&key(KEYS / 2)).is_ok());
    subject.open = None;
    assert_eq!(
        loss_file::read(&subject.dir()).unwrap()[0].0,
        LossExtent::Store
    );
}

#[test]
fn scrub_rewrites_a_damaged_manifest() {
    let mut subject = subject();
    let dir = subject.dir().join("lsm");
    for is_deleted in [false, true] {
        for is_current in [false, true] {
            let manifest = format!("v{}", subject.compactor().tree.current_version().id());
            let path = dir.join(if is_current { "current" } else { &manifest });
            match is_deleted {
                true => fs::remove_file(path).unwrap(),
                false => flip(&path, 9, 0),
            }
            assert_eq!(subject.scrub().len(), 1);
            subject.reopen().unwrap();
        }
    }
    subject.check_whole();
}

#[test]
fn scrub_reads_all_bytes_and_ends_despite_restarts_and_writes() {
    let mut subject = subject();
    let sizes = subject
        .paths()
        .into_iter()
        .map(|it| it.metadata().unwrap().len());
    let (total, whole) = (sizes.sum(), subject.backend().scrub(&[], u64::MAX).unwrap());
    assert!(whole.next.is_none() && (total..total + 4_096).contains(&whole.read_bytes));
    flip(subject.paths().last().unwrap(), 1_000, 0);
    let (mut cursor, mut corrupt) = (Bytes::new(), 0);
    for round in 0.. {
        let step = subject.backend().scrub(&cursor, 60_000).unwrap();
        assert!(step.read_bytes <= 60_010 && step.remaining_bytes < total && round < 40);
        corrupt += step.corrupt.len();
        let Some(next) = step.next else { break };
        cursor = next;
        subject.write([Op::Put(key(KEYS + round), value(round, 90_000))].into_iter());
        if round == 1 {
            subject.reopen().unwrap();
        }
    }
    assert_eq!(corrupt, 1);
}
