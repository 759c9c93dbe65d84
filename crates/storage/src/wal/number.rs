//! Records in the engine which WAL segments it contains.
//!
//! A segment is retired once the engine has synced its contents. To verify on the next start that
//! the engine still has them, the first batch of each segment stores the segment's number under
//! [`KEY`], and the flush writes that entry last. An engine whose number is lower than that of a
//! retired segment has lost synced writes.
//!
//! Older versions flush this entry like any other but do not add it to new segments, so their
//! segments prove nothing.

use bytes::Bytes;

use crate::backend::{Backend, Batch, Op};
use crate::error::Error;

/// Sorts after all spaces, so that no range of entries includes it.
pub(super) const KEY: &[u8] = b"\xffrkv-log";

/// The value stored under [`KEY`] by a segment's first batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SegmentInfo {
    /// The segment's number.
    number: u64,
    /// Number of the last earlier segment that has this entry; 0 if none. If this segment is the
    /// oldest, the engine must contain that one.
    before: u64,
}

impl SegmentInfo {
    fn read(value: &[u8]) -> Option<SegmentInfo> {
        let (number, before) = value.split_first_chunk::<8>()?;
        Some(SegmentInfo {
            number: u64::from_le_bytes(*number),
            before: u64::from_le_bytes(*before.first_chunk()?),
        })
    }

    fn of(batch: &Batch) -> Option<SegmentInfo> {
        match batch.ops.first()? {
            Op::Put(key, value) if key == KEY => SegmentInfo::read(value),
            _ => None,
        }
    }
}

fn op(number: u64, before: u64) -> Op {
    let value = [number.to_le_bytes(), before.to_le_bytes()].concat();
    Op::Put(Bytes::from_static(KEY), value.into())
}

/// Returns `batch` with the segment's number prepended.
pub(super) fn begin(batch: &Batch, number: u64, before: u64) -> Batch {
    let mut ops = batch.ops.clone();
    ops.insert(0, op(number, before));
    Batch {
        ops,
        ..Batch::default()
    }
}

/// Removes and returns the segment number, if `batch` has one.
pub(super) fn take(batch: &mut Batch) -> Option<u64> {
    let info = SegmentInfo::of(batch)?;
    batch.ops.remove(0);
    Some(info.number)
}

/// Records in `engine` that it contains all segments up to `number`.
pub(super) fn set_last_flushed(engine: &impl Backend, number: u64) -> Result<(), Error> {
    let ops = [op(number, 0)].into_iter().collect();
    engine.apply(&Batch {
        ops,
        ..Batch::default()
    })
}

/// Returns the number of the last segment that `engine` contains; 0 if none is recorded.
pub(crate) fn last_flushed(engine: &impl Backend) -> Result<u64, Error> {
    Ok(decode(engine.get(KEY)?.as_deref()))
}

/// Returns the segment number in the value of [`KEY`]; 0 if there is none.
pub(super) fn decode(value: Option<&[u8]>) -> u64 {
    let info = value.and_then(SegmentInfo::read);
    info.map_or(0, |info| info.number)
}

/// Returns the segment that precedes the one whose first batch is `batch`, if it says so.
pub(super) fn before(batch: &Batch) -> Option<u64> {
    SegmentInfo::of(batch).map(|info| info.before)
}
