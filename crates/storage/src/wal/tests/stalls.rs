//! Tests that reads and statistics do not wait for the WAL's syncs.

use rkv_testkit::{eventually, holds_within};

use super::*;

#[test]
fn reads_and_statistics_do_not_wait_for_a_rotation_that_hangs() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
    let wal = open(&disk, dir.path());
    put(&wal, 1, "value").unwrap();
    let bytes = wal.stats().bytes;
    assert_eq!(bytes, wal.log.lock().bytes());
    std::thread::scope(|scope| {
        // A rotation takes this lock between its syncs.
        let hang = wal.synced_file.lock();
        scope.spawn(|| wal.flush_all().unwrap());
        eventually(|| wal.log.is_locked());
        let reader = scope.spawn(|| {
            assert_eq!(wal.get(&key(1)).unwrap().unwrap(), "value");
            assert!(wal.is_cached(&key(1)));
            assert_eq!(wal.page(&[], &[9], 9, 999).unwrap().len(), 1);
            assert_eq!(wal.page_back(&[], &[9], 9, 999).unwrap().len(), 1);
            assert_eq!(wal.stats().bytes, bytes);
            assert!(wal.memory_use().memtables_bytes > 0 && !wal.is_congested());
            assert!(wal.apply_at_once(&mut Batch::default).is_none());
            assert!(wal.push_at_once().is_none());
        });
        let (timeout, interval) = (Duration::from_secs(20), Duration::from_millis(1));
        let has_finished = holds_within(timeout, interval, || reader.is_finished());
        drop(hang);
        assert!(has_finished, "a reader waits for the rotation");
    });
}
