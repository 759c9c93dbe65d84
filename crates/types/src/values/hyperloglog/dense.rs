//! The dense encoding: 6 bits per register, least significant first.

use super::{Histogram, REGISTERS};

pub(super) const BYTES: usize = REGISTERS * 6 / 8;

/// Returns the eight registers in six bytes.
#[inline]
fn unpack(&[a, b, c, d, e, f]: &[u8; 6]) -> [u8; 8] {
    let bits = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
    let bits = bits & 0xff_ffff | bits >> 24 << 32;
    let bits = bits & 0x0fff_0000_0fff | bits << 4 & 0x0fff_0000_0fff_0000;
    (bits & 0x003f_003f_003f_003f | bits << 2 & 0x3f00_3f00_3f00_3f00).to_le_bytes()
}

#[inline]
fn pack(registers: &[u8; 8]) -> [u8; 6] {
    let bits = u64::from_le_bytes(*registers);
    let bits = bits & 0x003f_003f_003f_003f | (bits & 0x3f00_3f00_3f00_3f00) >> 2;
    let bits = bits & 0x0fff_0000_0fff | (bits & 0x0fff_0000_0fff_0000) >> 4;
    let [packed @ .., _, _] = (bits & 0xff_ffff | bits >> 32 << 24).to_le_bytes();
    packed
}

pub(super) fn get(body: &[u8], index: usize) -> u8 {
    unpack(&body.as_chunks().0[index / 8])[index % 8]
}

pub(super) fn set(body: &mut [u8], index: usize, value: u8) {
    let group = &mut body.as_chunks_mut().0[index / 8];
    let mut registers = unpack(group);
    registers[index % 8] = value;
    *group = pack(&registers);
}

pub(super) fn encode(registers: &[u8]) -> Vec<u8> {
    Vec::from_iter(registers.as_chunks().0.iter().map(pack)).into_flattened()
}

pub(super) fn decode(body: &[u8]) -> Vec<u8> {
    Vec::from_iter(body.as_chunks().0.iter().map(unpack)).into_flattened()
}

/// Counts decoded registers by value.
pub(super) fn histogram(registers: &[u8]) -> Histogram {
    // Neighbours are often equal, and separate counters let their increments overlap.
    let mut lanes = [[0; 256]; 4];
    for &[a, b, c, d] in registers.as_chunks().0 {
        lanes[0][usize::from(a)] += 1;
        lanes[1][usize::from(b)] += 1;
        lanes[2][usize::from(c)] += 1;
        lanes[3][usize::from(d)] += 1;
    }
    std::array::from_fn(|value| lanes.iter().map(|lane| lane[value]).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registers_have_the_bit_positions_of_redis() {
        for bit in 0..96 {
            let (mut body, mut registers) = ([0; 12], [0; 16]);
            (body[bit / 8], registers[bit / 6]) = (1 << (bit % 8), 1 << (bit % 6));
            assert_eq!(decode(&body), registers);
            assert_eq!(encode(&registers), body);
        }
    }
}
