//! The sparse encoding: runs of equal registers.
//!
//! - `ZERO` (`00zzzzzz`): 1 to 64 zero registers.
//! - `XZERO` (`01zzzzzz zzzzzzzz`): up to 16,384 zero registers.
//! - `VAL` (`1vvvvvzz`): 1 to 4 registers with the same value.

use std::ops::Range;

use super::REGISTERS;

/// The limits of the encoding: its size, and the largest register value.
const MAX_BYTES: usize = 3_000;
const MAX_VALUE: u8 = 32;

/// One opcode.
pub(super) struct Run {
    pub(super) value: u8,
    pub(super) registers: Range<usize>,
    bytes: Range<usize>,
}

/// Returns the runs, up to one that is truncated or exceeds the registers.
fn runs(body: &[u8]) -> impl Iterator<Item = Run> {
    let (mut offset, mut index) = (0, 0);
    std::iter::from_fn(move || {
        let first = *body.get(offset)?;
        let (value, more, size) = match first >> 6 {
            0 => (0, usize::from(first), 1),
            1 => (
                0,
                usize::from(first & 0x3f) << 8 | usize::from(*body.get(offset + 1)?),
                2,
            ),
            _ => ((first >> 2 & 0x1f) + 1, usize::from(first & 3), 1),
        };
        let (registers, bytes) = (index..index + more + 1, offset..offset + size);
        (index, offset) = (registers.end, bytes.end);
        (index <= REGISTERS).then_some(Run {
            value,
            registers,
            bytes,
        })
    })
}

/// Passes each run to `visit`. Returns `None` if the body is corrupt.
pub(super) fn visit(body: &[u8], mut visit: impl FnMut(&Run)) -> Option<()> {
    let mut ends = (0, 0);
    for run in runs(body) {
        visit(&run);
        ends = (run.registers.end, run.bytes.end);
    }
    (ends == (REGISTERS, body.len())).then_some(())
}

/// Returns the run of a register; `None` if the body is corrupt.
pub(super) fn find(body: &[u8], index: usize) -> Option<Run> {
    runs(body).find(|run| index < run.registers.end)
}

/// Sets a register of `run`. Returns `false`, without a change, if that would exceed a limit.
pub(super) fn set(body: &mut Vec<u8>, run: Run, index: usize, value: u8) -> bool {
    let mut divided = Vec::new();
    put(&mut divided, run.value, index - run.registers.start);
    put(&mut divided, value, 1);
    put(&mut divided, run.value, run.registers.end - index - 1);
    let fits = value <= MAX_VALUE && body.len() + divided.len() - run.bytes.len() <= MAX_BYTES;
    if fits {
        body.splice(run.bytes, divided);
    }
    fits
}

/// Encodes the registers. `None` if they exceed a limit.
pub(super) fn encode(registers: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    for run in registers.chunk_by(|a, b| a == b) {
        put(&mut body, run[0], run.len());
        if run[0] > MAX_VALUE || body.len() > MAX_BYTES {
            return None;
        }
    }
    Some(body)
}

/// Appends the opcodes for `count` equal registers.
fn put(body: &mut Vec<u8>, value: u8, count: usize) {
    match (value, count) {
        (0, 65..) => body.extend((0x4000 | (count - 1) as u16).to_be_bytes()),
        (0, 1..) => body.push((count - 1) as u8),
        _ => {
            let lengths = (0..count).step_by(4).map(|done| (count - done).min(4));
            body.extend(lengths.map(|length| 0x80 | (value - 1) << 2 | (length - 1) as u8));
        }
    }
}
