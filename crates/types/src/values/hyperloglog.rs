//! HyperLogLog: estimates the number of distinct elements with an error of about 0.8%.
//!
//! The value is a string in Redis's format: `HYLL`, an encoding byte, 3 unused bytes, the cached
//! count, and 16,384 registers. These take 6 bits each (dense), or are run-length encoded while few
//! are set (sparse). PFCOUNT cannot write, so the commands that change a register cache the count.

mod dense;
mod sparse;

use std::borrow::Cow;

use bytes::Bytes;

use crate::error::{Result, Stop, reject};

const MAGIC: &[u8] = b"HYLL";
const HEAD_BYTES: usize = 16;
/// The bit that marks the cached count as invalid.
const STALE: u64 = 1 << 63;
/// The number of hash bits that select a register.
const REGISTER_BITS: u32 = 14;
const REGISTERS: usize = 1 << REGISTER_BITS;
/// The remaining hash bits, in which trailing zeros are counted.
const COUNTED_BITS: u32 = 64 - REGISTER_BITS;
/// The size up to which a body gets no cached count. Counting it is fast, and also validates it.
const MAX_UNCOUNTED_BYTES: usize = 128;
/// The number of elements above which decoding a sparse body is faster than a search for each.
const MAX_SEARCHES: usize = 16;

/// The number of registers with each value.
type Histogram = [u32; 64];

/// A HyperLogLog in its stored encoding.
pub(crate) struct HyperLogLog<'a> {
    is_sparse: bool,
    cached_count: Option<u64>,
    body: Cow<'a, [u8]>,
}

impl<'a> HyperLogLog<'a> {
    pub(crate) const EMPTY: HyperLogLog<'a> = HyperLogLog {
        is_sparse: true,
        cached_count: None,
        body: Cow::Borrowed(&[0x7f, 0xff]),
    };

    /// Fails if the string is not a HyperLogLog. Sparse registers are validated when they are read.
    pub(crate) fn parse(value: &'a [u8]) -> Result<HyperLogLog<'a>> {
        const INVALID: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
        let parts = value
            .split_first_chunk::<HEAD_BYTES>()
            .filter(|_| value.starts_with(MAGIC));
        let Some((&[_, _, _, _, encoding @ 0..=1, _, _, _, ref count @ ..], body)) = parts else {
            return reject(INVALID);
        };
        if encoding == 0 && body.len() != dense::BYTES {
            return reject(INVALID);
        }
        Ok(HyperLogLog {
            is_sparse: encoding == 1,
            cached_count: Some(u64::from_le_bytes(*count)).filter(|count| count & STALE == 0),
            body: Cow::Borrowed(body),
        })
    }

    /// Returns the string to store.
    pub(crate) fn encode(&self) -> Result<Bytes> {
        let count = self.count()?;
        let cached = if self.body.len() > MAX_UNCOUNTED_BYTES {
            count
        } else {
            STALE
        };
        let encoding = [self.is_sparse.into(), 0, 0, 0];
        Ok([MAGIC, &encoding, &cached.to_le_bytes(), &self.body]
            .concat()
            .into())
    }

    /// Returns the number of bytes that [`HyperLogLog::count`] decodes.
    pub(crate) fn bytes_to_count(&self) -> usize {
        self.cached_count.map_or(self.body.len(), |_| 0)
    }

    pub(crate) fn count(&self) -> Result<u64> {
        if let Some(count) = self.cached_count {
            return Ok(count);
        } else if !self.is_sparse {
            return Ok(estimate(&dense::histogram(&dense::decode(&self.body))));
        }
        let mut histogram = [0; 64];
        let add =
            |run: &sparse::Run| histogram[usize::from(run.value)] += run.registers.len() as u32;
        sparse::visit(&self.body, add).ok_or_else(corrupt)?;
        Ok(estimate(&histogram))
    }

    /// Adds elements. Returns whether a register changed; otherwise the body is not copied.
    pub(crate) fn add(&mut self, elements: &[Bytes]) -> Result<bool> {
        if self.is_sparse && elements.len() > MAX_SEARCHES {
            return self.add_decoded(elements);
        }
        let mut is_changed = false;
        for (index, value) in elements.iter().map(|element| register_of(element)) {
            if self.is_sparse {
                let run = sparse::find(&self.body, index).ok_or_else(corrupt)?;
                if run.value >= value {
                    continue;
                } else if !sparse::set(self.body.to_mut(), run, index, value) {
                    return self.add_decoded(elements);
                }
            } else if dense::get(&self.body, index) < value {
                dense::set(self.body.to_mut(), index, value);
            } else {
                continue;
            }
            (is_changed, self.cached_count) = (true, None);
        }
        Ok(is_changed)
    }

    /// Like [`HyperLogLog::add`], and chooses the encoding again.
    fn add_decoded(&mut self, elements: &[Bytes]) -> Result<bool> {
        let (mut registers, mut is_changed) = (Registers::default(), false);
        registers.merge(self)?;
        for (index, value) in elements.iter().map(|element| register_of(element)) {
            is_changed |= value > registers.0[index];
            registers.0[index] = value.max(registers.0[index]);
        }
        if is_changed {
            *self = registers.pack();
        }
        Ok(is_changed)
    }
}

/// The decoded registers of a union.
pub(crate) struct Registers(Vec<u8>);

impl Default for Registers {
    fn default() -> Registers {
        Registers(vec![0; REGISTERS])
    }
}

impl Registers {
    /// Merges `other` in, so that this counts the union.
    pub(crate) fn merge(&mut self, other: &HyperLogLog<'_>) -> Result<()> {
        if !other.is_sparse {
            for (register, value) in self.0.iter_mut().zip(&dense::decode(&other.body)) {
                *register = (*value).max(*register);
            }
            return Ok(());
        }
        let raise = |run: &sparse::Run| {
            if run.value > 0 {
                let registers = self.0[run.registers.clone()].iter_mut();
                registers.for_each(|register| *register = run.value.max(*register));
            }
        };
        sparse::visit(&other.body, raise).ok_or_else(corrupt)
    }

    /// Returns the registers in the sparse encoding if they fit, or else in the dense one.
    pub(crate) fn pack(&self) -> HyperLogLog<'static> {
        let sparse = sparse::encode(&self.0);
        HyperLogLog {
            is_sparse: sparse.is_some(),
            cached_count: None,
            body: Cow::Owned(sparse.unwrap_or_else(|| dense::encode(&self.0))),
        }
    }

    pub(crate) fn count(&self) -> u64 {
        estimate(&dense::histogram(&self.0))
    }
}

fn corrupt() -> Stop {
    Stop::Rejected("INVALIDOBJ Corrupted HLL object detected".into())
}

/// Returns an element's register, and the number of trailing zeros in the rest of its hash plus one.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur(element);
    let rest = hash >> REGISTER_BITS | 1 << COUNTED_BITS;
    (hash as usize % REGISTERS, rest.trailing_zeros() as u8 + 1)
}

/// Estimates the cardinality with Ertl's method, as Redis does.
fn estimate(histogram: &Histogram) -> u64 {
    let all = REGISTERS as f64;
    let highest = histogram[COUNTED_BITS as usize + 1];
    let mut sum = all * tau((all - f64::from(highest)) / all);
    for current in (1..=COUNTED_BITS as usize).rev() {
        sum = (sum + f64::from(histogram[current])) * 0.5;
    }
    sum += all * sigma(f64::from(histogram[0]) / all);
    (std::f64::consts::LN_2.recip() * 0.5 * all * all / sum).round() as u64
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
    fn updates_in_place_match_plain_registers_and_estimates_are_accurate() {
        let (mut model, mut added) = (Registers::default(), 0_u64);
        let mut value = HyperLogLog::EMPTY.encode().unwrap();
        assert_eq!(value, model.pack().encode().unwrap());
        for count in (0..400).map(|round| round % 19).chain([50_000, 1, 50_000]) {
            let elements =
                Vec::from_iter((added..added + count).map(|it| Bytes::from(it.to_string())));
            added += count;
            let before = model.0.clone();
            for (index, value) in elements.iter().map(|element| register_of(element)) {
                model.0[index] = value.max(model.0[index]);
            }
            let mut stored = HyperLogLog::parse(&value).unwrap();
            assert_eq!(stored.add(&elements).unwrap(), before != model.0);
            assert!(!stored.add(&elements).unwrap());
            value = stored.encode().unwrap();
            let (stored, mut decoded) = (HyperLogLog::parse(&value).unwrap(), Registers::default());
            decoded.merge(&stored).unwrap();
            assert!(decoded.0 == model.0, "{added}");
            assert!(stored.bytes_to_count() <= MAX_UNCOUNTED_BYTES);
            assert_eq!(stored.count().unwrap(), model.count());
            assert!(model.count().abs_diff(added) * 40 <= added, "{added}");
            decoded.merge(&HyperLogLog::EMPTY).unwrap();
            assert!(decoded.0 == model.0, "{added}");
        }
        assert!(HyperLogLog::parse(&value[..1_000]).is_err());
        assert!(HyperLogLog::parse(b"text").is_err());
    }

    #[test]
    fn corrupt_sparse_registers_are_errors() {
        let empty = HyperLogLog::EMPTY.encode().unwrap();
        for body in [
            &b""[..],
            b"\x7f",
            b"\x7f\xfe",
            b"\x7f\xff\x80",
            b"\x7f\xff\x40",
        ] {
            let value = [&empty[..HEAD_BYTES], body].concat();
            let mut stored = HyperLogLog::parse(&value).unwrap();
            assert!(stored.count().is_err());
            assert!(Registers::default().merge(&stored).is_err());
            assert!(
                stored
                    .add(&["a".into()])
                    .and_then(|_| stored.encode())
                    .is_err()
            );
        }
    }
}
