//! The dense encoding: 6 bits per register, least significant first.

use super::{Histogram, REGISTERS};

pub(super) const BYTES: usize = REGISTERS * 6 / 8;

/// Returns the four registers in three bytes.
#[inline]
fn unpack(&[a, b, c]: &[u8; 3]) -> [u8; 4] {
    let bits = u32::from_le_bytes([a, b, c, 0]);
    (bits & 0x3f | bits << 2 & 0x3f00 | bits << 4 & 0x3f_0000 | bits << 6 & 0x3f00_0000)
        .to_le_bytes()
}

#[inline]
fn pack(&[a, b, c, d]: &[u8; 4]) -> [u8; 3] {
    [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]
}

pub(super) fn get(body: &[u8], index: usize) -> u8 {
    unpack(&body.as_chunks().0[index / 4])[index % 4]
}

pub(super) fn set(body: &mut [u8], index: usize, value: u8) {
    let group = &mut body.as_chunks_mut().0[index / 4];
    let mut registers = unpack(group);
    registers[index % 4] = value;
    *group = pack(&registers);
}

pub(super) fn encode(registers: &[u8]) -> Vec<u8> {
    Vec::from_iter(registers.as_chunks().0.iter().map(pack)).into_flattened()
}

pub(super) fn decode(body: &[u8]) -> Vec<u8> {
    Vec::from_iter(body.as_chunks().0.iter().map(unpack)).into_flattened()
}

pub(super) fn histogram(body: &[u8]) -> Histogram {
    histogram_of(body.as_chunks().0.iter().map(unpack))
}

/// Counts groups of registers.
pub(super) fn histogram_of(groups: impl Iterator<Item = [u8; 4]>) -> Histogram {
    // Neighbours are often equal, and separate counters let their increments overlap.
    let mut lanes = [[0; 64]; 4];
    for group in groups {
        for (lane, value) in lanes.iter_mut().zip(group) {
            lane[usize::from(value & 0x3f)] += 1;
        }
    }
    std::array::from_fn(|value| lanes.iter().map(|lane| lane[value]).sum())
}
