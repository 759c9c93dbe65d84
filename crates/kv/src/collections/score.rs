//! The stored encoding of sorted set scores.

use bytes::Bytes;

/// Encodes a score so that byte order equals numeric order.
pub fn score_bytes(score: f64) -> Bytes {
    // -0 is stored as 0.
    let bits = (score + 0.0).to_bits();
    let sorted = match bits >> 63 {
        0 => bits | 1 << 63,
        _ => !bits,
    };
    Bytes::copy_from_slice(&sorted.to_be_bytes())
}

/// Decodes a score that [`score_bytes`] encoded. Returns 0 if `bytes` has another length.
pub fn score_of(bytes: &[u8]) -> f64 {
    let sorted = bytes.try_into().map_or(1 << 63, u64::from_be_bytes);
    f64::from_bits(match sorted >> 63 {
        1 => sorted & !(1 << 63),
        _ => !sorted,
    })
}
