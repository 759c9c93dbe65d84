//! What an acknowledged write survives: a power cut at any moment, whatever of the unsynced pages it leaves, on each disk.

mod disk;
mod writes;

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use disk::{Random, Synced};
use rkv_storage::{BackendKind, Batch, Durability, Sizes, open_sized};
use writes::{LAST, Life};

const DISKS: [BackendKind; 2] = [BackendKind::Sled, BackendKind::Fjall];

/// What each life is cut to, tried one after the other.
const CUTS: usize = 4;

fn life(kind: BackendKind, seed: u64) -> Life {
    let mut random = Random::new(seed);
    // Every fourth writes enough for tables and new journals of fjall's in the midst of it.
    let is_large = kind == BackendKind::Fjall && seed % 4 == 3;
    let (log_bytes, memtable_bytes, value_bytes) = match is_large {
        true => (4 << 20, 8 << 20, 60_000),
        false => (64 << 10, 256 << 10, 400 + random.below(4_000)),
    };
    Life {
        kind,
        durability: [Durability::Always, Durability::Batch][random.below(2) as usize],
        seed,
        sizes: Sizes {
            log_bytes,
            memtable_bytes,
        },
        value_bytes,
        acknowledged: 1,
    }
}

/// Opens what a cut left and compares it with all writes up to the last one that is there, which is `synced` or a later one.
fn check(life: &Life, dir: &Path, synced: Option<u64>, case: &str) -> Option<u64> {
    let opened = open_sized(life.kind, dir, life.sizes).unwrap();
    assert_eq!((&opened.set_aside, &opened.lost), (&None, &None), "{case}");
    let last = opened.backend.get(LAST).unwrap();
    let last = last.map(|last| u64::from_be_bytes((*last).try_into().unwrap()));
    assert!(last >= synced, "{case}: {last:?}, synced up to {synced:?}");
    let held: Result<Vec<_>, _> = opened.backend.scan(&[1], &[2]).collect();
    let expected: Vec<(Bytes, Bytes)> = life.amount(last).into_iter().collect();
    assert!(
        held.unwrap() == expected,
        "{case}: not the writes up to {last:?}"
    );
    assert_eq!(opened.backend.stats().damaged, 0, "{case}");
    // It goes on from there.
    let mut batch = Batch::default();
    batch.put(Bytes::from_static(&[2]), Bytes::from_static(b"later"));
    opened.backend.apply(&batch).unwrap();
    opened.backend.sync().unwrap();
    drop(opened);
    let again = open_sized(life.kind, dir, life.sizes).unwrap();
    assert!(
        again.backend.get(&[2]).unwrap().is_some() && again.lost.is_none(),
        "{case}"
    );
    last
}

fn cut_power(kind: BackendKind, seed: u64) {
    let scratch = tempfile::tempdir().unwrap();
    let library = disk::recorder(scratch.path());
    let mut random = Random::new(seed ^ 0xc07);
    let mut life = life(kind, seed);
    let mut folder = scratch.path().join("0");
    std::fs::create_dir(&folder).unwrap();
    let mut from = 0;
    for turn in 0..3 {
        let synced = Synced(scratch.path().join(format!("{turn}.synced")));
        std::fs::create_dir(&synced.0).unwrap();
        synced.all(&folder);
        life.acknowledged = 1 + random.below(if life.value_bytes > 10_000 {
            1_200
        } else {
            1_500
        });
        if life.durability != Durability::Always {
            life.acknowledged = life.acknowledged / 50 + 1;
        }
        let told = life.live(from, &folder.join("store"), &library, &synced);
        let next = scratch.path().join(format!("{}", turn + 1));
        for cut in 0..CUTS {
            let left = scratch.path().join("left");
            synced.cut(&folder, &left, &mut random);
            if cut + 1 == CUTS {
                disk::copy(&left, &next);
            }
            let case = format!("{kind} seed {seed} life {turn} cut {cut}");
            let last = check(&life, &left.join("store"), told, &case);
            from = last.map_or(0, |last| last + 1);
            std::fs::remove_dir_all(&left).unwrap();
        }
        folder = next;
    }
}

/// Lost without it: acknowledged writes after a power cut.
#[test]
fn a_power_cut_takes_nothing_that_was_synced() {
    DISKS.into_iter().for_each(|kind| cut_power(kind, 1));
}

/// The same at many more moments.
#[test]
#[ignore = "takes minutes"]
fn many_power_cuts_take_nothing_that_was_synced() {
    for seed in 2..26 {
        DISKS.into_iter().for_each(|kind| cut_power(kind, seed));
    }
}

/// The journal of fjall's that is written to.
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
    journals.max_by_key(number).expect("it has one")
}

/// Lost without it: one unwritten page of fjall's newest journal, and the node starts empty.
#[test]
fn an_unwritten_page_of_the_newest_journal_takes_nothing() {
    let scratch = tempfile::tempdir().unwrap();
    let library = disk::recorder(scratch.path());
    let mut tried = 0;
    for seed in 0.. {
        let folder = scratch.path().join(seed.to_string());
        let synced = Synced(scratch.path().join(format!("{seed}.synced")));
        std::fs::create_dir(&folder).unwrap();
        std::fs::create_dir(&synced.0).unwrap();
        let mut life = Life {
            value_bytes: 16_000,
            ..life(BackendKind::Fjall, 4 * seed)
        };
        life.durability = Durability::Always;
        life.sizes.log_bytes = 1 << 20;
        life.acknowledged = 150 + 37 * (seed % 20);
        let told = life.live(0, &folder.join("store"), &library, &synced);
        let pages = synced.unwritten_pages(&newest_journal(&folder.join("store")));
        // None where the kill came while nothing was on its way into fjall.
        for page in pages.iter().step_by(pages.len() / 4 + 1) {
            let left = scratch.path().join("left");
            disk::copy(&folder, &left);
            let journal = newest_journal(&left.join("store"));
            let journal = std::fs::OpenOptions::new()
                .write(true)
                .open(journal)
                .unwrap();
            journal.write_all_at(&[0; 4096], page * 4096).unwrap();
            check(
                &life,
                &left.join("store"),
                told,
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
            "of 200 kills too few came while fjall's journal was written"
        );
    }
}

/// Lost without it: damage to what was synced passes for the work of a power cut, and the copy votes without it.
#[test]
fn damage_to_a_synced_page_is_told_and_costs_no_more_than_it_must() {
    let scratch = tempfile::tempdir().unwrap();
    let library = disk::recorder(scratch.path());
    let folder = scratch.path().join("0");
    let synced = Synced(scratch.path().join("0.synced"));
    std::fs::create_dir(&folder).unwrap();
    std::fs::create_dir(&synced.0).unwrap();
    let mut life = life(BackendKind::Fjall, 4);
    life.durability = Durability::Always;
    // No table is written, so fjall's journal has everything.
    life.sizes.memtable_bytes = 64 << 20;
    life.acknowledged = 900;
    let told = life.live(0, &folder.join("store"), &library, &synced);
    let journal = newest_journal(&folder.join("store"));
    let journal = std::fs::OpenOptions::new()
        .write(true)
        .open(journal)
        .unwrap();
    journal.write_all_at(&[0; 4096], 8 * 4096).unwrap();
    let store = folder.join("store");
    let opened = open_sized(life.kind, &store, life.sizes).unwrap();
    let lost = opened.lost.expect("it is told");
    assert!(lost.contains("the engine held log"), "{lost}");
    assert_eq!(opened.set_aside, None);
    // The last writes lie in the logs.
    let last = opened.backend.get(LAST).unwrap().expect("it is there");
    assert!(u64::from_be_bytes((*last).try_into().unwrap()) >= told.unwrap());
    drop(opened.backend);
    let again = open_sized(life.kind, &store, life.sizes).unwrap();
    assert_eq!(
        again.lost,
        Some(lost),
        "until somebody has written down what follows"
    );
    drop(again.backend);
    rkv_storage::loss_is_known(&store).unwrap();
    assert_eq!(
        open_sized(life.kind, &store, life.sizes).unwrap().lost,
        None
    );
}
