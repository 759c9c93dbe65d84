//! Tests that synced writes survive a power failure on each disk backend, at any point and
//! whichever unsynced pages reach the disk.

pub(crate) mod disk;
mod writes;

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use disk::{Synced, rng};
use nix::errno::Errno;
use rkv_storage::{BackendKind, Batch, Durability, Sizes, open_sized};
use writes::{LAST, SyncFault, Workload};

const DISKS: [BackendKind; 2] = [BackendKind::Sled, BackendKind::Fjall];

/// Number of post-failure disk states to check per run.
const CUTS: usize = 4;

fn workload(kind: BackendKind, seed: u64) -> Workload {
    let mut random = rng(seed);
    // Every fourth seed writes enough for fjall to flush tables and rotate journals.
    let is_large = kind == BackendKind::Fjall && seed % 4 == 3;
    let (log_bytes, memtable_bytes, value_bytes) = match is_large {
        true => (4 << 20, 8 << 20, 60_000),
        false => (64 << 10, 256 << 10, 400 + random.below(4_000)),
    };
    Workload {
        kind,
        durability: [Durability::Always, Durability::Batch][random.below(2) as usize],
        seed,
        sizes: Sizes {
            log_bytes,
            memtable_bytes,
        },
        value_bytes,
        acknowledged: 1,
        upgrade_after: u64::MAX,
        is_transfer: false,
        fault: None,
    }
}

/// Opens the store after a power failure and checks that it contains a prefix of the writes that
/// includes `synced`. Returns the number of the last write in that prefix.
fn check(workload: &Workload, dir: &Path, synced: Option<u64>, case: &str) -> Option<u64> {
    let opened = open_sized(workload.kind, dir, workload.sizes).unwrap();
    assert_eq!((&opened.set_aside, &opened.lost), (&None, &None), "{case}");
    let last = opened.backend.get(LAST).unwrap();
    let last = last.map(|last| u64::from_be_bytes((*last).try_into().unwrap()));
    assert!(last >= synced, "{case}: {last:?}, synced up to {synced:?}");
    let stored: Result<Vec<_>, _> = opened.backend.scan(&[1], &[5]).collect();
    let expected: Vec<(Bytes, Bytes)> = workload.state_after(last).into_iter().collect();
    assert!(
        stored.unwrap() == expected,
        "{case}: not the writes up to {last:?}"
    );
    assert_eq!(opened.backend.stats().damaged, 0, "{case}");
    // The recovered store must accept writes.
    let mut batch = Batch::default();
    batch.put(Bytes::from_static(&[2]), Bytes::from_static(b"later"));
    opened.backend.apply(&batch).unwrap();
    opened.backend.sync().unwrap();
    drop(opened);
    let again = open_sized(workload.kind, dir, workload.sizes).unwrap();
    assert!(
        again.backend.get(&[2]).unwrap().is_some() && again.lost.is_none(),
        "{case}"
    );
    last
}

/// With `upgrades`, the first run starts the migration to layout 2 shortly before its end.
fn cut_power(kind: BackendKind, seed: u64, upgrades: bool) {
    let scratch = tempfile::tempdir().unwrap();
    let library = disk::recorder(scratch.path());
    let mut random = rng(seed ^ 0xc07);
    let mut workload = workload(kind, seed);
    if upgrades {
        // Some values go to blob files, and the migration takes several steps.
        workload.value_bytes = 24_000;
        workload.sizes.log_bytes = 512 << 10;
    }
    let mut dir = scratch.path().join("0");
    std::fs::create_dir(&dir).unwrap();
    let mut from = 0;
    for round in 0..3 {
        let synced = Synced(scratch.path().join(format!("{round}.synced")));
        std::fs::create_dir(&synced.0).unwrap();
        synced.all(&dir);
        workload.acknowledged = 1 + random.below(if workload.value_bytes > 10_000 {
            1_200
        } else {
            1_500
        });
        if upgrades {
            workload.upgrade_after = match round {
                0 => workload.acknowledged.saturating_sub(random.below(300)),
                _ => 0,
            };
        }
        if workload.durability != Durability::Always {
            workload.acknowledged = workload.acknowledged / 50 + 1;
        }
        let last_synced = workload.run(from, &dir.join("store"), &library, &synced);
        let next = scratch.path().join(format!("{}", round + 1));
        for cut in 0..CUTS {
            let left = scratch.path().join("left");
            synced.cut(&dir, &left, &mut random);
            if cut + 1 == CUTS {
                disk::copy(&left, &next);
            }
            let case = format!("{kind} seed {seed} run {round} cut {cut}");
            let last = check(&workload, &left.join("store"), last_synced, &case);
            from = last.map_or(0, |last| last + 1);
            std::fs::remove_dir_all(&left).unwrap();
        }
        dir = next;
    }
}

#[test]
#[ignore = "system tier: slow"]
fn synced_writes_survive_power_cut() {
    DISKS.into_iter().for_each(|kind| cut_power(kind, 1, false));
}

#[test]
#[ignore = "system tier: slow"]
fn synced_writes_survive_power_cut_during_and_after_migration() {
    cut_power(BackendKind::Fjall, 1, true);
}

/// Runs `workload` in layout 2 until `fault` ends it, and then cuts the power.
fn cut_power_after(fault: SyncFault, workload: Workload, library: &Path) {
    let run = tempfile::tempdir().unwrap();
    let workload = Workload {
        durability: Durability::Always,
        acknowledged: 10_000,
        fault: Some(fault),
        ..workload
    };
    let (dir, synced) = (run.path().join("0"), Synced(run.path().join("synced")));
    let opened = open_sized(workload.kind, &dir.join("store"), workload.sizes).unwrap();
    opened.backend.upgrade_layout().unwrap();
    drop(opened);
    std::fs::create_dir(&synced.0).unwrap();
    synced.all(&dir);
    let last_synced = workload.run(0, &dir.join("store"), library, &synced);
    let mut random = rng(fault.sync);
    for cut in 0..2 {
        let left = run.path().join(format!("left{cut}"));
        synced.cut(&dir, &left, &mut random);
        let case = format!("{fault:?} cut {cut}");
        check(&workload, &left.join("store"), last_synced, &case);
    }
}

/// A flush syncs about ten times: a blob file, a table, the manifest, their directories and the WAL's.
#[test]
#[ignore = "system tier: slow"]
fn synced_writes_survive_power_cut_at_each_sync_of_a_flush() {
    let scratch = tempfile::tempdir().unwrap();
    let library = disk::recorder(scratch.path());
    for sync in 12..26 {
        let workload = Workload {
            value_bytes: 12_000,
            ..workload(BackendKind::Fjall, 4 * sync)
        };
        let fault = SyncFault {
            thread: "rkv-drain",
            sync,
            error: None,
        };
        cut_power_after(fault, workload, &library);
    }
}

/// Injects a kill, an I/O error or a full disk at the syncs of a flush with bulk tables, and at those
/// of their placement. Runs one in `stride` of these cases.
fn interrupt_transfers(stride: usize) {
    let scratch = tempfile::tempdir().unwrap();
    let library = disk::recorder(scratch.path());
    let flush = (20..40).map(|sync| ("rkv-drain", sync));
    let placement = (1..100).map(|sync| ("rkv-compact", sync));
    let faults = flush.chain(placement).flat_map(|(thread, sync)| {
        [None, Some(Errno::EIO), Some(Errno::ENOSPC)].map(|error| SyncFault {
            thread,
            sync,
            error,
        })
    });
    for fault in faults.step_by(stride) {
        let workload = Workload {
            value_bytes: 100,
            is_transfer: true,
            ..workload(BackendKind::Fjall, 4 * fault.sync)
        };
        cut_power_after(fault, workload, &library);
    }
}

#[test]
#[ignore = "system tier: slow"]
fn transfer_survives_faults_at_some_syncs() {
    interrupt_transfers(31);
}

#[test]
#[ignore = "takes minutes"]
fn transfer_survives_faults_at_each_sync() {
    interrupt_transfers(1);
}

#[test]
#[ignore = "takes minutes"]
fn synced_writes_survive_many_power_cuts_on_each_engine() {
    for seed in 2..26 {
        DISKS
            .into_iter()
            .for_each(|kind| cut_power(kind, seed, false));
    }
}

#[test]
#[ignore = "takes minutes"]
fn synced_writes_survive_many_power_cuts_in_layout_2() {
    (2..26).for_each(|seed| cut_power(BackendKind::Fjall, seed, true));
}

/// Returns the path of fjall's active journal.
fn newest_journal(store: &Path) -> PathBuf {
    let files = std::fs::read_dir(store.join("fjall")).unwrap();
    let number = |path: &PathBuf| {
        let stem = path.file_stem()?.to_str()?;
        stem.parse::<u64>()
            .ok()
            .filter(|_| path.extension().is_some_and(|kind| kind == "jnl"))
    };
    let journals = files
        .map(|file| file.unwrap().path())
        .filter(|path| number(path).is_some());
    journals.max_by_key(number).expect("a journal exists")
}

#[test]
#[ignore = "system tier: slow"]
fn unwritten_page_in_newest_journal_loses_nothing() {
    let scratch = tempfile::tempdir().unwrap();
    let library = disk::recorder(scratch.path());
    let mut tried = 0;
    for seed in 0.. {
        let dir = scratch.path().join(seed.to_string());
        let synced = Synced(scratch.path().join(format!("{seed}.synced")));
        std::fs::create_dir(&dir).unwrap();
        std::fs::create_dir(&synced.0).unwrap();
        let mut workload = Workload {
            value_bytes: 16_000,
            ..workload(BackendKind::Fjall, 4 * seed)
        };
        workload.durability = Durability::Always;
        workload.sizes.log_bytes = 1 << 20;
        workload.acknowledged = 150 + 37 * (seed % 20);
        let last_synced = workload.run(0, &dir.join("store"), &library, &synced);
        let pages = synced.unwritten_pages(&newest_journal(&dir.join("store")));
        // There are no such pages if no flush to fjall was in progress at the kill.
        for page in pages.iter().step_by(pages.len() / 4 + 1) {
            let left = scratch.path().join("left");
            disk::copy(&dir, &left);
            let journal = newest_journal(&left.join("store"));
            let journal = std::fs::OpenOptions::new()
                .write(true)
                .open(journal)
                .unwrap();
            journal.write_all_at(&[0; 4096], page * 4096).unwrap();
            check(
                &workload,
                &left.join("store"),
                last_synced,
                &format!("seed {seed} page {page}"),
            );
            std::fs::remove_dir_all(&left).unwrap();
            tried += 1;
        }
        if tried >= 20 {
            break;
        }
        assert!(
            seed < 200,
            "too few of 200 kills interrupted a write to fjall's journal"
        );
    }
}

#[test]
fn corrupt_synced_page_is_reported_and_wal_is_still_replayed() {
    let scratch = tempfile::tempdir().unwrap();
    let library = disk::recorder(scratch.path());
    let dir = scratch.path().join("0");
    let synced = Synced(scratch.path().join("0.synced"));
    std::fs::create_dir(&dir).unwrap();
    std::fs::create_dir(&synced.0).unwrap();
    let mut workload = workload(BackendKind::Fjall, 4);
    workload.durability = Durability::Always;
    // No table is flushed, so all of fjall's data is in its journal.
    workload.sizes.memtable_bytes = 64 << 20;
    workload.acknowledged = 900;
    let store = dir.join("store");
    let in_journal = workload.run(0, &store, &library, &synced).unwrap();
    // A kill right after a flush leaves the WAL empty. The second process does not fill a segment,
    // so its writes are only in the WAL.
    workload.sizes.log_bytes = 64 << 20;
    workload.acknowledged = 1;
    let last_synced = workload.run(in_journal + 1_000, &store, &library, &synced);
    let journal = std::fs::OpenOptions::new()
        .write(true)
        .open(newest_journal(&store))
        .unwrap();
    journal.write_all_at(&[0; 4096], 8 * 4096).unwrap();
    let opened = open_sized(workload.kind, &store, workload.sizes).unwrap();
    let lost = opened.lost.expect("the loss is reported");
    assert!(lost.contains("the engine had synced WAL segment"), "{lost}");
    assert!(opened.set_aside.is_some());
    let last = opened
        .backend
        .get(LAST)
        .unwrap()
        .expect("the last write exists");
    assert!(u64::from_be_bytes((*last).try_into().unwrap()) >= last_synced.unwrap());
    drop(opened.backend);
    let again = open_sized(workload.kind, &store, workload.sizes).unwrap();
    assert_eq!(
        again.lost,
        Some(lost),
        "the loss is reported until it is acknowledged"
    );
    drop(again.backend);
    rkv_storage::loss_is_known(&store).unwrap();
    assert_eq!(
        open_sized(workload.kind, &store, workload.sizes)
            .unwrap()
            .lost,
        None
    );
}
