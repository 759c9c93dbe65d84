//! Sorted set scores: parsing, and an order-preserving encoding.

use crate::error::{NOT_A_FLOAT, Result, reject};

/// Encodes a score so that integer order matches numeric order, by flipping the sign bit of a
/// positive score and all bits of a negative one. Adding 1 gives the next higher score. Negative
/// zero is encoded as zero.
pub(crate) fn encode(score: f64) -> u64 {
    debug_assert!(!score.is_nan(), "NaN scores are rejected earlier");
    let bits = (score + 0.0).to_bits();
    match bits >> 63 {
        0 => bits | 1 << 63,
        _ => !bits,
    }
}

pub(crate) fn decode(bits: u64) -> f64 {
    f64::from_bits(match bits >> 63 {
        0 => !bits,
        _ => bits & !(1 << 63),
    })
}

/// Parses a score argument.
pub(crate) fn parse(text: &[u8]) -> Result<f64> {
    match number(text) {
        Some(score) => Ok(score),
        None => reject(NOT_A_FLOAT),
    }
}

/// Parses a decimal number. `None` if it is NaN, or too large or too small for an `f64`.
pub(crate) fn number(text: &[u8]) -> Option<f64> {
    let number = saturating(text)?;
    let mut mantissa = text
        .iter()
        .take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    let is_extreme = number.is_infinite() || number == 0.0;
    let is_out_of_range = is_extreme && mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
    (!is_out_of_range).then_some(number)
}

/// Like [`number`], but rounds a number that is out of range to infinity or zero.
pub(crate) fn saturating(text: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    (!number.is_nan()).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_preserves_order() {
        let scores = [
            f64::NEG_INFINITY,
            -1e300,
            -2.0,
            -1.5,
            -1e-300,
            0.0,
            1e-300,
            1.0,
            3.5,
            1e300,
            f64::INFINITY,
        ];
        for pair in scores.windows(2) {
            assert!(encode(pair[0]) < encode(pair[1]), "{pair:?}");
        }
        for score in scores {
            assert_eq!(decode(encode(score)), score);
        }
        assert_eq!(encode(-0.0), encode(0.0));
    }

    #[test]
    fn parsing_matches_redis() {
        for (text, expected) in [
            ("1.5", Some(1.5)),
            ("-1e3", Some(-1000.0)),
            ("+inf", Some(f64::INFINITY)),
            ("-Infinity", Some(f64::NEG_INFINITY)),
            (".5", Some(0.5)),
            ("nan", None),
            ("1e999", None),
            ("", None),
            (" 1", None),
            ("1x", None),
        ] {
            assert_eq!(number(text.as_bytes()), expected, "{text}");
        }
    }
}
