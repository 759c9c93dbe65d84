//! Tests of a WAL whose files are damaged, or whose writes fail.

use super::*;

fn copy_of(disk: &Disk) -> Disk {
    let (copy, mut batch) = (Disk::default(), Batch::default());
    let entries = disk.0.memory.collect(&[], &[0xff; 9]).into_iter();
    entries.for_each(|(key, value)| batch.put(key, value));
    copy.0.memory.apply(&batch).unwrap();
    copy
}

fn reopen(disk: &Disk, dir: &Path) -> Result<Wal<Disk>, Error> {
    Wal::with_logs_of(SMALL, copy_of(disk), dir)
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(path).unwrap();
    change(&mut bytes);
    std::fs::write(path, bytes).unwrap();
}

fn assert_names(opened: Result<Wal<Disk>, Error>, path: &Path) {
    let Err(Error::Corrupt(cause)) = opened else {
        panic!("the damage to {} went unnoticed", path.display());
    };
    assert!(cause.contains(path.to_str().unwrap()), "{cause}");
}

#[test]
fn damage_to_the_newest_segment_is_a_loss_only_within_its_synced_part() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let wal = open(&disk, dir.path());
    put(&wal, 1, "synced").unwrap();
    wal.sync().unwrap();
    let synced = wal.log.lock().bytes() as usize;
    put(&wal, 2, "pushed").unwrap();
    wal.push().unwrap();
    for at in [0, 5, 15, synced - 1, synced, synced + 25] {
        for truncates in [false, true] {
            let left = crash(dir.path());
            let path = log_of(left.path(), 1);
            edit(&path, |bytes| match truncates {
                true => bytes.truncate(at),
                false => {
                    bytes.truncate(synced.max(at + 1));
                    bytes[at] ^= 1;
                }
            });
            match reopen(&disk, left.path()) {
                opened if at < synced => assert_names(opened, &path),
                opened => assert!(opened.unwrap().get(&key(1)).unwrap().is_some()),
            }
        }
    }
}

#[test]
fn missing_segment_is_a_loss_even_before_the_newest_has_a_record() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let wal = open(&disk, dir.path());
    put(&wal, 1, "sealed").unwrap();
    disk.stop(true);
    wal.seal(&mut wal.log.lock()).unwrap();
    let crashes = [(1, false), (1, true), (2, false)].map(|case| (case, crash(dir.path())));
    disk.stop(false);
    for ((number, truncates), left) in crashes {
        let path = log_of(left.path(), number);
        match truncates {
            true => edit(&path, Vec::clear),
            false => std::fs::remove_file(&path).unwrap(),
        }
        assert_names(reopen(&Disk::default(), left.path()), &path);
    }
}

#[test]
fn corrupt_or_outdated_record_of_the_synced_length_is_harmless() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let read = || std::fs::read(dir.path().join("synced")).unwrap();
    let mut records = vec![Vec::new()];
    // As when an earlier version, which does not update the file, runs after each record.
    for writes in [0, 1, 0, 90, 0] {
        let wal = open(&disk, dir.path());
        records.push(read());
        for n in 0..writes {
            put(&wal, n, "value").unwrap();
        }
        wal.sync().unwrap();
        records.push(read());
        drop(wal);
        records.push(read());
    }
    records.extend((0..read().len()).step_by(5).map(|at| {
        let mut flipped = read();
        flipped[at] ^= 0x40;
        flipped
    }));
    for record in records {
        let left = crash(dir.path());
        std::fs::write(left.path().join("synced"), record).unwrap();
        reopen(&disk, left.path()).unwrap();
    }
    files::unlink_spares(dir.path()).unwrap();
    reopen(&disk, crash(dir.path()).path()).unwrap();
    let emptied = reopen(&Disk::default(), dir.path());
    assert!(matches!(emptied, Err(Error::Corrupt(_))));
}

#[test]
fn segment_that_was_retired_long_ago_is_not_replayed() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let wal = open(&disk, dir.path());
    put(&wal, 1, "old").unwrap();
    wal.sync().unwrap();
    let path = log_of(dir.path(), 1);
    let segment = std::fs::read(&path).unwrap();
    drop(wal);
    put(&open(&disk, dir.path()), 1, "new").unwrap();
    std::fs::write(&path, segment).unwrap();
    let value = open(&disk, dir.path()).get(&key(1)).unwrap();
    assert_eq!(value.unwrap(), "new");
}

#[test]
fn verification_retires_a_damaged_segment() {
    let faults: [fn(&Path); 3] = [
        |path| edit(path, |bytes| bytes[30] ^= 1),
        |path| edit(path, Vec::clear),
        |path| std::fs::remove_file(path).unwrap(),
    ];
    for fault in faults {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
        let wal = open(&disk, dir.path());
        put(&wal, 1, "synced").unwrap();
        wal.sync().unwrap();
        let step = wal.verify_segments().unwrap();
        assert!(step.read_bytes > 0 && step.corrupt.is_empty());
        let path = log_of(dir.path(), 1);
        fault(&path);
        let corrupt = wal.verify_segments().unwrap().corrupt;
        assert!(corrupt[0].contains(path.to_str().unwrap()), "{corrupt:?}");
        assert!(wal.verify_segments().unwrap().corrupt.is_empty());
        let again = reopen(&disk, crash(dir.path()).path()).unwrap();
        assert_eq!(again.get(&key(1)).unwrap().unwrap(), "synced");
    }
}

#[test]
fn visible_writes_survive_a_failed_sync_and_a_failed_reopen() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let (carryover, failure) = (Arc::default(), Error::Broken("EIO".to_owned()));
    let mut wal = open(&disk, dir.path());
    wal.take_over(&carryover).unwrap();
    (1..4).for_each(|n| put(&wal, n, "synced").unwrap());
    wal.sync().unwrap();
    put(&wal, 1, "visible").unwrap();
    let mut delete = Batch::default();
    delete.delete(key(2));
    wal.apply(&delete).unwrap();
    wal.shared.fail(&failure);
    drop(wal);

    let mut wal = open(&disk, dir.path());
    wal.shared.fail(&failure);
    assert_eq!(wal.take_over(&carryover), Err(failure));
    drop(wal);

    let mut wal = open(&disk, dir.path());
    wal.take_over(&carryover).unwrap();
    assert_eq!(disk.get(&key(1)).unwrap().unwrap(), "synced");
    let left = crash(dir.path());
    for wal in [&reopen(&disk, left.path()).unwrap(), &wal] {
        let values = [1, 2, 3].map(|n| wal.get(&key(n)).unwrap());
        assert_eq!(
            values,
            [Some("visible".into()), None, Some("synced".into())]
        );
    }
    put(&wal, 1, "later").unwrap();
    drop(wal);
    let mut wal = open(&disk, dir.path());
    wal.take_over(&carryover).unwrap();
    assert_eq!(wal.get(&key(1)).unwrap().unwrap(), "later");
}
