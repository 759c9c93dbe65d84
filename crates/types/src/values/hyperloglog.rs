//! HyperLogLog: estimates the number of distinct elements with an error of about 0.8%.
//!
//! The value is a string in Redis's format: `HYLL`, an encoding byte, 11 bytes that mark the cached
//! count as invalid, and 16,384 registers. The registers take 6 bits each (dense), or are
//! run-length encoded while few are set (sparse).

use bytes::{BufMut, Bytes, BytesMut};

use crate::error::{Result, reject};

const MAGIC: &[u8] = b"HYLL";
const HEAD_BYTES: usize = 16;
/// The number of hash bits that select a register.
const REGISTER_BITS: u32 = 14;
const REGISTERS: usize = 1 << REGISTER_BITS;
/// The remaining hash bits, in which trailing zeros are counted.
const COUNTED_BITS: u32 = 64 - REGISTER_BITS;
const DENSE_BYTES: usize = REGISTERS * 6 / 8;
/// The limits of the sparse encoding: its size, and the largest register value.
const MAX_SPARSE_BYTES: usize = 3_000;
const MAX_SPARSE_VALUE: u8 = 32;

/// For each register, the longest run of trailing zeros among its elements' hashes, plus one.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Registers(Vec<u8>);

impl Default for Registers {
    fn default() -> Registers {
        Registers(vec![0; REGISTERS])
    }
}

impl Registers {
    /// Decodes a string. Fails if it is not a valid HyperLogLog.
    pub(crate) fn decode(value: &[u8]) -> Result<Registers> {
        let is_one = value.len() >= HEAD_BYTES && value.starts_with(MAGIC) && value[4] <= 1;
        if !is_one {
            return reject("WRONGTYPE Key is not a valid HyperLogLog string value.");
        }
        let body = &value[HEAD_BYTES..];
        let registers = match value[4] {
            0 => dense(body),
            _ => runs(body),
        };
        registers.map_or_else(
            || reject("INVALIDOBJ Corrupted HLL object detected"),
            |registers| Ok(Registers(registers)),
        )
    }

    pub(crate) fn encode(&self) -> Bytes {
        let runs = self.runs();
        let mut value = BytesMut::with_capacity(HEAD_BYTES + DENSE_BYTES);
        value.put_slice(MAGIC);
        value.put_u8(runs.is_some().into());
        value.put_bytes(0, 10);
        value.put_u8(0x80);
        match runs {
            Some(runs) => value.put_slice(&runs),
            None => {
                let mut body = vec![0_u8; DENSE_BYTES + 1];
                for (at, register) in self.0.iter().enumerate() {
                    let (byte, bit) = (at * 6 / 8, at * 6 % 8);
                    let both = u16::from(*register) << bit;
                    body[byte] |= both as u8;
                    body[byte + 1] |= (both >> 8) as u8;
                }
                value.put_slice(&body[..DENSE_BYTES]);
            }
        }
        value.freeze()
    }

    /// Returns the sparse encoding, or `None` if it would be too long or a value is too large.
    ///
    /// - `ZERO` (`00zzzzzz`): 1 to 64 zero registers.
    /// - `XZERO` (`01zzzzzz zzzzzzzz`): up to 16,384 zero registers.
    /// - `VAL` (`1vvvvvzz`): 1 to 4 registers with the same value.
    fn runs(&self) -> Option<Vec<u8>> {
        let mut runs = Vec::new();
        for run in self.0.chunk_by(|a, b| a == b) {
            let value = run[0];
            let mut length = run.len();
            match value {
                0 if length > 64 => {
                    let [high, low] = u16::try_from(length - 1).ok()?.to_be_bytes();
                    runs.extend([0x40 | high, low]);
                }
                0 => runs.push((length - 1) as u8),
                1..=MAX_SPARSE_VALUE => {
                    while length > 0 {
                        let some = length.min(4);
                        runs.push(0x80 | (value - 1) << 2 | (some - 1) as u8);
                        length -= some;
                    }
                }
                _ => return None,
            }
            if runs.len() > MAX_SPARSE_BYTES {
                return None;
            }
        }
        Some(runs)
    }

    /// Adds an element. Returns whether a register changed.
    pub(crate) fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur(element);
        let register = &mut self.0[hash as usize % REGISTERS];
        let rest = hash >> REGISTER_BITS | 1 << COUNTED_BITS;
        let zeros = rest.trailing_zeros() as u8 + 1;
        let is_new = zeros > *register;
        *register = zeros.max(*register);
        is_new
    }

    /// Merges `other` in, so that this counts the union.
    pub(crate) fn merge(&mut self, other: &Registers) {
        let pairs = self.0.iter_mut().zip(&other.0);
        pairs.for_each(|(mine, theirs)| *mine = (*theirs).max(*mine));
    }

    /// Estimates the cardinality with Ertl's method, as Redis does.
    pub(crate) fn count(&self) -> u64 {
        let mut histogram = [0_u32; 64];
        self.0
            .iter()
            .for_each(|it| histogram[usize::from(*it)] += 1);
        let all = REGISTERS as f64;
        let highest = histogram[COUNTED_BITS as usize + 1];
        let mut sum = all * tau((all - f64::from(highest)) / all);
        for current in (1..=COUNTED_BITS as usize).rev() {
            sum = (sum + f64::from(histogram[current])) * 0.5;
        }
        sum += all * sigma(f64::from(histogram[0]) / all);
        (std::f64::consts::LN_2.recip() * 0.5 * all * all / sum).round() as u64
    }
}

fn dense(body: &[u8]) -> Option<Vec<u8>> {
    let register = |at: usize| {
        let (byte, bit) = (at * 6 / 8, at * 6 % 8);
        let next = body.get(byte + 1).copied().unwrap_or(0);
        let both = u16::from_le_bytes([body[byte], next]);
        (both >> bit) as u8 & 0x3f
    };
    (body.len() == DENSE_BYTES).then(|| (0..REGISTERS).map(register).collect())
}

fn runs(body: &[u8]) -> Option<Vec<u8>> {
    let (mut registers, mut rest) = (Vec::with_capacity(REGISTERS), body);
    while let [first, tail @ ..] = rest {
        let (value, length);
        (value, length, rest) = match (first >> 6, tail) {
            (0, tail) => (0, usize::from(first & 0x3f) + 1, tail),
            (1, [low, tail @ ..]) => {
                let length = usize::from(first & 0x3f) << 8 | usize::from(*low);
                (0, length + 1, tail)
            }
            (1, []) => return None,
            (_, tail) => ((first >> 2 & 0x1f) + 1, usize::from(first & 3) + 1, tail),
        };
        registers.resize(registers.len() + length, value);
        if registers.len() > REGISTERS {
            return None;
        }
    }
    (registers.len() == REGISTERS).then_some(registers)
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut z) = (1.0, x);
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if z == before {
            return z;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut y, mut z) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = z;
        y *= 0.5;
        z -= (1.0 - x).powi(2) * y;
        if z == before {
            return z / 3.0;
        }
    }
}

/// MurmurHash64A with Redis's seed, so that values written by Redis stay compatible.
fn murmur(bytes: &[u8]) -> u64 {
    const M: u64 = 0xc6a4_a793_5bd1_e995;
    let mut hash = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(M);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(M);
        word ^= word >> 47;
        hash = (hash ^ word.wrapping_mul(M)).wrapping_mul(M);
    }
    if !rest.is_empty() {
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(last)).wrapping_mul(M);
    }
    hash ^= hash >> 47;
    hash = hash.wrapping_mul(M);
    hash ^ hash >> 47
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_are_accurate_in_sparse_and_dense_encodings() {
        let mut all = Registers::default();
        let mut half = Registers::default();
        for number in 0..100_000_u32 {
            all.add(&number.to_le_bytes());
            if number % 2 == 0 {
                half.add(&number.to_le_bytes());
            }
            if [1, 100, 3_000, 99_999].contains(&number) {
                let wrong = all.count().abs_diff(u64::from(number) + 1);
                assert!(wrong * 40 <= u64::from(number) + 1, "{number}: {wrong}");
                let read = Registers::decode(&all.encode()).ok();
                assert!(read == Some(all.clone()), "{number}");
            }
        }
        half.merge(&all);
        assert!(half == all);
        assert_eq!(Registers::default().encode().len(), HEAD_BYTES + 2);
        assert!(Registers::decode(&all.encode()[..1_000]).is_err());
        assert!(Registers::decode(b"text").is_err());
    }
}
