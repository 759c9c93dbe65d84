//! Assembles strings that are stored as elements.
//!
//! A counter's value is the base value written by SET, if any, plus the sums in its elements (see
//! `counter`). For a key with siblings, the newest sibling is the string.

use bytes::Bytes;
use rkv_quorum::object::{Kind, Object};
use rkv_quorum::outcome::GetOutcome;
use rkv_quorum::policy::GetOptions;

use super::siblings::latest;
use super::{ElementSelection, KeyRead, KeyType};
use crate::error::KvError;
use crate::keyspace::{Keyspace, StringMode};
use crate::node_core::{Done, NodeCore};

impl NodeCore {
    /// Reads a string that may be stored as elements, and presents it as a single value.
    pub(crate) fn get_text(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        options: &GetOptions,
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        let strings = keyspace.strings;
        let callback = move |read: Result<(GetOutcome, Option<KeyRead>), KvError>| {
            done(read.map(|(got, held)| match held {
                Some(held) => GetOutcome {
                    object: whole(&held, strings),
                    ..got
                },
                None => got,
            }));
        };
        self.get_with_parts(keyspace, key, options, Box::new(callback));
    }

    /// Reads a key's own record and, if it is a string stored as elements, all of its elements.
    pub(super) fn get_with_parts(
        &self,
        keyspace: &Keyspace,
        key: &[u8],
        options: &GetOptions,
        done: Done<Result<(GetOutcome, Option<KeyRead>), KvError>>,
    ) {
        let (engine, space) = (self.myself().clone(), keyspace.clone());
        let (name, read) = (Bytes::copy_from_slice(key), *options);
        let looked = Box::new(move |got: Result<GetOutcome, KvError>| {
            let is_text = |object: &Object| object.version().is_text();
            let got = match got {
                Ok(got) if got.object.as_ref().is_some_and(is_text) => got,
                got => return done(got.map(|got| (got, None))),
            };
            let Some(engine) = engine.upgrade() else {
                return done(Ok((got, None)));
            };
            let callback = Box::new(move |held: Result<KeyRead, KvError>| {
                done(held.map(|held| (got, Some(held))));
            });
            engine.read_parts(&space, &name, ElementSelection::All, &read, callback);
        });
        self.get_record(keyspace, key, options, looked);
    }
}

/// Returns the assembled string as a plain value object. Any other record is returned unchanged.
pub(super) fn whole(held: &KeyRead, strings: StringMode) -> Option<Object> {
    let head = held.head.as_ref()?;
    if !head.version().is_text() {
        return Some(head.clone());
    }
    let stamp = head.version().written().unwrap_or_default();
    let text = match strings {
        StringMode::Siblings => latest(held).cloned(),
        StringMode::Whole | StringMode::Counted => text_of(held),
    };
    Some(match (text, held.ends_ms()) {
        (None, _) => Object::tombstone(stamp),
        (Some(text), None) => Object::value(stamp, text),
        (Some(text), Some(at_ms)) => Object::value_until(stamp, text, at_ms),
    })
}

/// Returns a counter's value as a decimal string.
fn text_of(held: &KeyRead) -> Option<Bytes> {
    let beneath = beneath(held);
    let number = match beneath.map(|text| number_of(text)) {
        // The increments were concurrent with the SET of a non-integer, which wins.
        Some(None) => return beneath.cloned(),
        Some(Some(number)) => i128::from(number),
        None => 0,
    };
    match (held.what, held.parts.is_empty()) {
        (KeyType::String, false) => Some((number + counted(held)).to_string().into()),
        (KeyType::String, true) => beneath.cloned(),
        _ => None,
    }
}

/// Returns the base value written by SET, if the key is a string and has one.
pub(super) fn beneath(held: &KeyRead) -> Option<&Bytes> {
    let is_value = |object: &&Object| object.version().kind() == Some(Kind::Value);
    let head = held.head.as_ref().filter(is_value);
    head.filter(|_| held.what == KeyType::String)
        .map(Object::body)
}

/// Returns the total of all increments.
pub(super) fn counted(held: &KeyRead) -> i128 {
    held.parts.iter().map(|(_, sum)| sum_of(sum)).sum()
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
