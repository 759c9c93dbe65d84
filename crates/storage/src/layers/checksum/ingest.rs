//! Adds checksums to a sorted stream of writes.

use super::{envelope, shorten};
use crate::backend::ingest::{Write, Writes};
use crate::key_encoding::HEAD_BYTES;

/// Returns the writes as the engine stores them, in the order of their engine keys.
pub(super) fn encode_all<'a: 'b, 'b>(writes: Writes<'a>) -> Writes<'b> {
    let mut writes = writes.map(encode).peekable();
    // Long keys with the same head are ordered by a hash. The smallest is last.
    let mut reordered: Vec<Write<'b>> = Vec::new();
    Box::new(std::iter::from_fn(move || {
        if reordered.is_empty() {
            let first = writes.next()?;
            let Some(head) = first.0.get(..HEAD_BYTES) else {
                return Some(first);
            };
            while let Some(write) = writes.next_if(|(key, _)| key.starts_with(head)) {
                reordered.push(write);
            }
            reordered.push(first);
            reordered.sort_unstable_by(|one, other| other.0.cmp(&one.0));
        }
        reordered.pop()
    }))
}

fn encode((key, value): Write<'_>) -> Write<'_> {
    match value {
        Some(value) => {
            let (engine_key, value) = envelope(key, value);
            (engine_key, Some(value))
        }
        None => (shorten(&key).map(|(it, _)| it).unwrap_or(key), None),
    }
}
