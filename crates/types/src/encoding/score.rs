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

/// Parses a decimal or hexadecimal number. `None` if it is NaN, or too large or too small for an `f64`.
pub fn number(text: &[u8]) -> Option<f64> {
    let number = saturating(text)?;
    let has_nonzero_digit = || {
        let is_hexadecimal = text.iter().any(|byte| byte.eq_ignore_ascii_case(&b'x'));
        let (radix, exponent) = if is_hexadecimal { (16, 'p') } else { (10, 'e') };
        let letters = text.iter().map(|it| char::from(it.to_ascii_lowercase()));
        let mut mantissa = letters.take_while(|letter| *letter != exponent);
        mantissa.any(|letter| letter.to_digit(radix) > Some(0))
    };
    let is_extreme = number.is_infinite() || number == 0.0;
    (!(is_extreme && has_nonzero_digit())).then_some(number)
}

/// Like [`number`], but rounds a number that is out of range to infinity or zero.
pub(crate) fn saturating(text: &[u8]) -> Option<f64> {
    let text = str::from_utf8(text).ok()?;
    let number = text.parse().ok().or_else(|| hexadecimal(text))?;
    (!number.is_nan()).then_some(number)
}

/// Parses a number such as `-0x1.8p3`, as C's `strtod` does.
fn hexadecimal(text: &str) -> Option<f64> {
    let sign = if text.starts_with('-') { -1.0 } else { 1.0 };
    let text = text.strip_prefix(['-', '+']).unwrap_or(text);
    let text = text.strip_prefix('0')?.strip_prefix(['x', 'X'])?;
    let (digits, exponent) = text.split_once(['p', 'P']).unwrap_or((text, "0"));
    let (integral, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let mut exponent = i64::from(exponent.parse::<i32>().ok()?) - 4 * fraction.len() as i64;
    let mut mantissa = 0_u64;
    for digit in integral.chars().chain(fraction.chars()) {
        let digit = u64::from(digit.to_digit(16)?);
        match mantissa >> 60 {
            0 => mantissa = mantissa << 4 | digit,
            // Further digits only decide the rounding.
            _ => (mantissa, exponent) = (mantissa | u64::from(digit > 0), exponent + 4),
        }
    }
    // Two factors, because the power of two alone may be out of range.
    let exponent = exponent.clamp(-2_000, 2_000) as i32;
    let [first, second] = [exponent / 2, exponent - exponent / 2].map(|it| 2_f64.powi(it));
    (integral.len() + fraction.len() > 0).then_some(sign * mantissa as f64 * first * second)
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
            ("0x1F", Some(31.0)),
            ("-0X1.8p3", Some(-12.0)),
            ("0x0p99999", Some(0.0)),
            ("0x20000000000001000001", Some(1.511_157_274_518_286_8e23)),
            ("0xep9999", None),
            ("0x", None),
            ("0x1p", None),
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
