use super::*;
use crate::error::Error;
use crate::key_encoding::Space;
use crate::wal::files::*;
use crate::wal::replay::replay;
use crate::wal::survey::{Survey, Verdict};

fn batch(n: u8) -> Batch {
    let mut batch = Batch::default();
    batch.put(
        Bytes::from(vec![n; 3]),
        Bytes::from(vec![n; usize::from(n)]),
    );
    batch.delete(Bytes::from(vec![n; 2]));
    batch
}

fn write(dir: &Path, number: u64, batches: impl IntoIterator<Item = u8>) -> (Name, Vec<usize>) {
    let mut log = Log::begin(dir, number).unwrap();
    let mut ends = Vec::new();
    for n in batches {
        log.add(&batch(n));
        ends.push(log.bytes() as usize);
    }
    log.push().unwrap();
    (log.name(), ends)
}

/// Replays `logs`. Also returns the losses.
fn recover(dir: &Path, logs: &[Name]) -> (Vec<Batch>, Vec<String>) {
    let plan = Survey::read(dir).unwrap().plan(0, "the engine");
    let mut all = Vec::new();
    for (name, verdict) in plan.segments.iter().filter(|it| logs.contains(&it.0)) {
        let take = |batch| {
            all.push(batch);
            Ok(())
        };
        replay(dir, *name, *verdict == Verdict::Damaged, take).unwrap();
    }
    (all, plan.losses)
}

fn read(dir: &Path, logs: &[Name]) -> Result<Vec<Batch>, Error> {
    match recover(dir, logs) {
        (all, losses) if losses.is_empty() => Ok(all),
        (_, losses) => Err(Error::Corrupt(losses.concat())),
    }
}

/// Truncates the segment at each byte and flips a bit in each byte, and calls `check` each time
/// with the offset and whether it truncated.
fn corrupt_each_byte(dir: &Path, log: Name, mut check: impl FnMut(usize, bool)) {
    let path = log.path(dir);
    let valid = std::fs::read(&path).unwrap();
    for at in 0..valid.len() {
        std::fs::write(&path, &valid[..at]).unwrap();
        check(at, true);
        let mut flipped = valid.clone();
        flipped[at] ^= 1;
        std::fs::write(&path, flipped).unwrap();
        check(at, false);
    }
    std::fs::write(&path, valid).unwrap();
}

#[test]
fn reference_to_corrupt_entry_drops_its_batch() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = Log::begin(dir.path(), 1).unwrap();
    log.max_shared_bytes = Some(1 << 20);
    let put = |key: [u8; 2], value: Bytes| Batch {
        ops: [Op::Put(key.to_vec().into(), value)].into(),
        ..Batch::default()
    };
    let entries = [1u8, 3].map(|n| Bytes::from_iter((0..600).map(|at| (at as u8).wrapping_mul(n))));
    let batches = [
        put([Space::Log as u8, 0], entries[0].clone()),
        put([Space::Log as u8, 1], entries[1].clone()),
        put([Space::Data as u8, 0], entries[0].slice(50..)),
        put([Space::Data as u8, 1], entries[1].slice(..550)),
    ];
    for batch in &batches {
        log.add(batch);
        log.push().unwrap();
        log.synced(log.pushed());
    }
    assert!(log.bytes() < 1_500, "{} bytes", log.bytes());
    assert_eq!(read(dir.path(), &[log.name()]).unwrap(), batches);
    log.file().write_all_at(b"corruption", 100).unwrap();
    let (found, losses) = recover(dir.path(), &[log.name()]);
    let found: Vec<Op> = found.into_iter().flat_map(|batch| batch.ops).collect();
    assert!(losses.concat().contains("after byte 0"), "{losses:?}");
    assert_eq!(found, [1, 3].map(|at| batches[at].ops[0].clone()));
}

fn untouched(ends: &[usize], at: usize) -> usize {
    ends.iter().filter(|end| **end <= at).count()
}

#[test]
fn block_padding_leaves_no_gap_between_records() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = Log::begin(dir.path(), 7).unwrap();
    for n in 0..150 {
        log.add(&batch(n));
        let mut unwritten = log.take_unwritten().unwrap();
        unwritten.fill_block();
        unwritten.write().unwrap();
        log.recycle(unwritten);
        log.synced(log.pushed());
        let length = log.file().metadata().unwrap().len();
        assert_eq!(length, log.bytes().next_multiple_of(BLOCK_BYTES));
    }
    let mut next = log.next(dir.path()).unwrap();
    next.add(&batch(150));
    next.push().unwrap();
    let all: Vec<Batch> = (0..=150).map(batch).collect();
    assert_eq!(read(dir.path(), &[log.name(), next.name()]).unwrap(), all);
}

#[test]
fn replay_stops_at_first_invalid_record() {
    let dir = tempfile::tempdir().unwrap();
    let (log, ends) = write(dir.path(), 7, 0..4);
    let all: Vec<Batch> = (0..4).map(batch).collect();
    assert_eq!(read(dir.path(), &[log]).unwrap(), all);
    corrupt_each_byte(dir.path(), log, |at, _| {
        let read = read(dir.path(), &[log]).unwrap();
        assert_eq!(read, all[..untouched(&ends, at)], "at {at}");
    });
}

#[test]
fn unreadable_synced_record_is_reported_as_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = Log::begin(dir.path(), 7).unwrap();
    let mut ends = Vec::new();
    for n in 0..6 {
        log.add(&batch(n));
        ends.push(log.bytes() as usize);
        if n == 2 {
            log.push().unwrap();
            log.synced(log.pushed());
        }
    }
    log.push().unwrap();
    let all: Vec<Batch> = (0..6).map(batch).collect();
    assert_eq!(read(dir.path(), &[log.name()]).unwrap(), all);
    corrupt_each_byte(dir.path(), log.name(), |at, is_cut| {
        match read(dir.path(), &[log.name()]) {
            // Truncation also removes the mark that would reveal the loss.
            Ok(read) => {
                assert!(is_cut || at >= ends[2], "flipped at {at}");
                assert_eq!(read, all[..untouched(&ends, at)], "at {at}");
            }
            Err(error) => {
                assert!(!is_cut && at < ends[2], "at {at}: {error}");
                assert!(matches!(error, Error::Corrupt(_)), "{error}");
            }
        }
    });
}

#[test]
fn any_damage_to_earlier_segment_is_reported_as_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = Log::begin(dir.path(), 7).unwrap();
    (0..3).for_each(|n| log.add(&batch(n)));
    log.push().unwrap();
    let mut next = log.next(dir.path()).unwrap();
    (3..6).for_each(|n| next.add(&batch(n)));
    next.push().unwrap();
    let all: Vec<Batch> = (0..6).map(batch).collect();
    assert_eq!(read(dir.path(), &[log.name(), next.name()]).unwrap(), all);
    assert_eq!(
        read(dir.path(), &[next.name()]).unwrap(),
        all[3..],
        "7 is retired"
    );
    corrupt_each_byte(dir.path(), log.name(), |at, _| {
        assert!(
            read(dir.path(), &[log.name(), next.name()]).is_err(),
            "at {at}"
        );
    });
}

#[test]
fn client_data_cannot_forge_a_record() {
    let dir = tempfile::tempdir().unwrap();
    let mut forged = Log::begin(dir.path(), 7).unwrap();
    forged.synced(Mark {
        log: 8,
        bytes: 1 << 40,
    });
    forged.add(&batch(1));
    forged.push().unwrap();
    let record = std::fs::read(forged.name().path(dir.path())).unwrap();
    let mut log = forged.next(dir.path()).unwrap();
    retire(dir.path(), forged.name()).unwrap();
    log.add(&batch(2));
    let mut value = Batch::default();
    // Forge one record with the previous segment's nonce and one with this segment's number.
    let mut by_number = record.clone();
    by_number[NONCE_AT..HEADER_BYTES].copy_from_slice(&8_u64.to_le_bytes());
    let sum = crc32c::crc32c(&by_number[4..]);
    by_number[..4].copy_from_slice(&sum.to_le_bytes());
    value.put(Bytes::from("a"), Bytes::from([record, by_number].concat()));
    log.add(&value);
    log.push().unwrap();
    let logs = [log.name()];
    assert_eq!(read(dir.path(), &logs).unwrap(), [batch(2), value]);
    let path = log.name().path(dir.path());
    let mut torn = std::fs::read(&path).unwrap();
    *torn.last_mut().unwrap() ^= 1;
    std::fs::write(&path, torn).unwrap();
    assert_eq!(read(dir.path(), &logs).unwrap(), [batch(2)]);
}

#[test]
fn legacy_segment_is_replayed() {
    let dir = tempfile::tempdir().unwrap();
    let (name, _) = write(dir.path(), 7, 0..1);
    let mut bytes = std::fs::read(name.path(dir.path())).unwrap();
    bytes[NONCE_AT..HEADER_BYTES].copy_from_slice(&7_u64.to_le_bytes());
    let sum = crc32c::crc32c(&bytes[4..]);
    bytes[..4].copy_from_slice(&sum.to_le_bytes());
    std::fs::remove_file(name.path(dir.path())).unwrap();
    std::fs::write(dir.path().join("7.log"), bytes).unwrap();
    let logs = unretired(dir.path()).unwrap();
    assert_eq!(read(dir.path(), &logs).unwrap(), [batch(0)]);
    retire(dir.path(), logs[0]).unwrap();
    assert_eq!(next_number(dir.path()).unwrap(), 8);
}

#[test]
fn stale_records_in_reused_file_are_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let (first, _) = write(dir.path(), 1, 0..9);
    retire(dir.path(), first).unwrap();
    let number = next_number(dir.path()).unwrap();
    assert_eq!(number, 2);
    // Write the same batches, so that an old record starts exactly where the new ones end.
    let (second, _) = write(dir.path(), number, 0..3);
    assert_eq!(unretired(dir.path()).unwrap(), [second]);
    assert_eq!(read(dir.path(), &[second]).unwrap().len(), 3);
    assert!(spares(dir.path()).unwrap().is_empty());
    retire(dir.path(), second).unwrap();
    assert_eq!(next_number(dir.path()).unwrap(), 3);
}
