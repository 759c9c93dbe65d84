//! Exact decimal addition for INCRBYFLOAT and HINCRBYFLOAT.
//!
//! Numbers have 17 decimal places, and as many integer digits as Redis's `long double` allows. 0.1
//! + 0.2 is therefore 0.3, and results do not depend on the platform.

use std::cmp::Ordering;

use bytes::Bytes;

use crate::error::{NOT_A_FLOAT, NOT_FINITE, Result, reject};

/// The number of decimal places.
const FRACTION: usize = 17;

/// The maximum number of integer digits. Also limits how far below 1 a number may be.
const MAX_DIGITS: i64 = 4933;

/// Redis's limit on the length of a number's text.
const MAX_BYTES: usize = 5 * 1024;

/// A fixed-point decimal number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Decimal {
    is_negative: bool,
    /// The magnitude in units of the last decimal place, least significant digit first, without
    /// high-order zeros.
    digits: Vec<u8>,
}

impl Decimal {
    /// Parses a number. Returns `None` for infinity, and fails if `text` is not a number.
    pub(crate) fn parse(text: &[u8]) -> Result<Option<Decimal>> {
        match parse(text) {
            Some(parsed) => Ok(parsed),
            None => reject(NOT_A_FLOAT),
        }
    }

    /// Returns the formatted sum. Fails if an operand is infinite or the sum is out of range.
    pub(crate) fn sum(a: Option<Decimal>, b: Option<Decimal>) -> Result<Bytes> {
        let sum = a.zip(b).map(|(a, b)| a.plus(b));
        match sum {
            Some(sum) if sum.digits.len() <= MAX_DIGITS as usize + FRACTION => {
                Ok(sum.text().into())
            }
            _ => reject(NOT_FINITE),
        }
    }

    fn plus(self, other: Decimal) -> Decimal {
        if self.is_negative == other.is_negative {
            return Decimal {
                is_negative: self.is_negative,
                digits: combined(&self.digits, &other.digits, 1),
            };
        }
        let (larger, smaller) = match size(&self.digits, &other.digits) {
            Ordering::Less => (other, self),
            Ordering::Equal | Ordering::Greater => (self, other),
        };
        let digits = combined(&larger.digits, &smaller.digits, -1);
        Decimal {
            is_negative: larger.is_negative && !digits.is_empty(),
            digits,
        }
    }

    fn text(mut self) -> String {
        let places = self.digits.len().max(FRACTION + 1);
        self.digits.resize(places, 0);
        let mut text = String::with_capacity(places + 2);
        if self.is_negative {
            text.push('-');
        }
        for (at, digit) in self.digits.iter().enumerate().rev() {
            text.push(char::from(b'0' + digit));
            if at == FRACTION {
                text.push('.');
            }
        }
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }
}

fn size(a: &[u8], b: &[u8]) -> Ordering {
    let by_digits = || a.iter().rev().cmp(b.iter().rev());
    a.len().cmp(&b.len()).then_with(by_digits)
}

/// Returns `a + sign * b`. For a subtraction, `b` must not exceed `a`.
fn combined(a: &[u8], b: &[u8], sign: i8) -> Vec<u8> {
    let mut digits = Vec::with_capacity(a.len().max(b.len()) + 1);
    let mut carry = 0;
    for at in 0..a.len().max(b.len()) {
        let digit = |digits: &[u8]| digits.get(at).map_or(0, |digit| *digit as i8);
        let sum = digit(a) + sign * digit(b) + carry;
        carry = sum.div_euclid(10);
        digits.push(sum.rem_euclid(10) as u8);
    }
    digits.push(carry as u8);
    without_end_zeros(digits)
}

fn without_end_zeros(mut digits: Vec<u8>) -> Vec<u8> {
    let length = digits.iter().rposition(|digit| *digit != 0);
    digits.truncate(length.map_or(0, |last| last + 1));
    digits
}

/// Returns `None` for invalid text and `Some(None)` for infinity.
fn parse(text: &[u8]) -> Option<Option<Decimal>> {
    if text.len() >= MAX_BYTES {
        return None;
    }
    let (is_negative, rest) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    if rest.eq_ignore_ascii_case(b"inf") || rest.eq_ignore_ascii_case(b"infinity") {
        return Some(None);
    }
    let (mantissa, exponent) = match rest.iter().position(|byte| matches!(byte, b'e' | b'E')) {
        None => (rest, 0),
        Some(at) => (
            &rest[..at],
            str::from_utf8(&rest[at + 1..]).ok()?.parse().ok()?,
        ),
    };
    let digits = scaled(mantissa, exponent)?;
    Some(Some(Decimal {
        is_negative: is_negative && !digits.is_empty(),
        digits,
    }))
}

/// Returns the digits of `mantissa` × 10^`exponent`, in units of the last decimal place.
fn scaled(mantissa: &[u8], exponent: i32) -> Option<Vec<u8>> {
    let point = mantissa.iter().position(|byte| *byte == b'.');
    let fraction_digits = point.map_or(0, |point| mantissa.len() - point - 1);
    let mut digits = Vec::with_capacity(mantissa.len());
    for (at, byte) in mantissa.iter().enumerate().rev() {
        match byte {
            b'0'..=b'9' => digits.push(byte - b'0'),
            _ if Some(at) == point => {}
            _ => return None,
        }
    }
    if digits.is_empty() {
        return None;
    }
    let digits = without_end_zeros(digits);
    let lowest = i64::from(exponent) - fraction_digits as i64;
    let highest = lowest + digits.len() as i64;
    if digits.is_empty() {
        return Some(digits);
    } else if !(-MAX_DIGITS..=MAX_DIGITS).contains(&highest) {
        return None;
    }
    let shift = lowest + FRACTION as i64;
    let places = usize::try_from(shift.unsigned_abs()).ok()?;
    if shift >= 0 {
        return Some([vec![0; places], digits].concat());
    }
    let rounds_up = digits.get(places - 1).is_some_and(|digit| *digit >= 5);
    let kept = digits.get(places..).unwrap_or(&[]);
    Some(combined(kept, &[u8::from(rounds_up)], 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_exact() {
        let add = |a: &str, b: &str| {
            let (a, b) = (Decimal::parse(a.as_bytes())?, Decimal::parse(b.as_bytes())?);
            Decimal::sum(a, b)
        };
        let sum = |a: &str, b: &str| match add(a, b) {
            Ok(sum) => String::from_utf8(sum.to_vec()).unwrap(),
            Err(crate::error::Stop::Rejected(text)) => text.into_owned(),
            Err(other) => panic!("{other:?}"),
        };
        let table = [
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("3", "-5", "-2"),
            ("-3", "5", "2"),
            ("1", "-1", "0"),
            ("-0", "0", "0"),
            (".5", "1.", "1.5"),
            ("+1", "1E+2", "101"),
            ("99.99", "0.01", "100"),
            (
                "1000000000000000000000",
                "1e-17",
                "1000000000000000000000.00000000000000001",
            ),
            ("0", "0.123456789012345678", "0.12345678901234568"),
            ("0", "1e-30", "0"),
            ("0", "9.99999999999999999999", "10"),
            ("inf", "1", NOT_FINITE),
            ("1", "-INFINITY", NOT_FINITE),
            ("inf", "x", NOT_A_FLOAT),
            ("nan", "1", NOT_A_FLOAT),
            ("1", "", NOT_A_FLOAT),
            ("1", ".", NOT_A_FLOAT),
            ("1", "-", NOT_A_FLOAT),
            ("1", " 1", NOT_A_FLOAT),
            ("1", "1 ", NOT_A_FLOAT),
            ("1", "1.1.1", NOT_A_FLOAT),
            ("1", "1e", NOT_A_FLOAT),
            ("1", "1e5000", NOT_A_FLOAT),
            ("1", "1e99999999999", NOT_A_FLOAT),
        ];
        for (a, b, expected) in table {
            assert_eq!(sum(a, b), expected, "{a} {b}");
        }
        let largest = format!("9{}", "0".repeat(4932));
        assert_eq!(sum(&largest, &largest), NOT_FINITE);
    }
}
