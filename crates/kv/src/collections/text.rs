//! Assembles strings that are stored as elements.
//!
//! A counter's value is the base value written by SET, if any, plus the sums in its elements (see
//! `counter`). For a key with siblings, the newest sibling is the string.

use bytes::Bytes;
use rkv_quorum::object::{Kind, Object};

use super::{KeyRead, KeyType};

use crate::keyspace::StringMode;

/// Returns the assembled string as a plain value object. Any other record is returned unchanged.
pub(super) fn assemble(key_read: &KeyRead, strings: StringMode) -> Option<Object> {
    let head = key_read.head.as_ref()?;
    if !head.version().is_text() {
        return Some(head.clone());
    }
    let stamp = head.version().written().unwrap_or_default();
    let text = match strings {
        StringMode::Siblings => latest(key_read).cloned(),
        StringMode::Whole | StringMode::Counted => text_of(key_read),
    };
    Some(match (text, key_read.ends_ms()) {
        (None, _) => Object::tombstone(stamp),
        (Some(text), None) => Object::value(stamp, text),
        (Some(text), Some(at_ms)) => Object::value_until(stamp, text, at_ms),
    })
}

/// Returns a counter's value as a decimal string.
fn text_of(key_read: &KeyRead) -> Option<Bytes> {
    let beneath = beneath(key_read);
    let number = match beneath.map(|text| number_of(text)) {
        // The increments were concurrent with the SET of a non-integer, which wins.
        Some(None) => return beneath.cloned(),
        Some(Some(number)) => i128::from(number),
        None => 0,
    };
    match (key_read.what, key_read.parts.is_empty()) {
        (KeyType::String, false) => Some((number + counted(key_read)).to_string().into()),
        (KeyType::String, true) => beneath.cloned(),
        _ => None,
    }
}

/// Returns the base value written by SET, if the key is a string and has one.
pub(super) fn beneath(key_read: &KeyRead) -> Option<&Bytes> {
    let is_value = |object: &&Object| match object.version().is_text() {
        true => object.version().has_value_beneath(),
        false => object.version().kind() == Some(Kind::Value),
    };
    let head = key_read.head.as_ref().filter(is_value);
    head.filter(|_| key_read.what == KeyType::String)
        .map(Object::body)
}

/// Returns the total of all increments.
pub(super) fn counted(key_read: &KeyRead) -> i128 {
    key_read.parts.iter().map(|(_, sum)| sum_of(sum)).sum()
}

/// Decodes the sum stored in an element.
pub(super) fn sum_of(body: &[u8]) -> i128 {
    body.try_into().map_or(0, i128::from_be_bytes)
}

/// Parses an integer in the canonical form that Redis writes. `None` for any other text.
pub(super) fn number_of(text: &[u8]) -> Option<i64> {
    let number: i64 = str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

/// Returns the newest sibling.
fn latest(key_read: &KeyRead) -> Option<&Bytes> {
    let last = key_read.parts.iter().max_by_key(|(name, _)| name);
    last.map(|(_, value)| value)
}
