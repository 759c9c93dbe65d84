//! Computes the replies to a batch of increments, and the sum that replaces a node's element.

use bytes::Bytes;

use super::IncrementResult;
use crate::collections::plan::Intent;
use crate::collections::text::{beneath, counted, number_of, sum_of};
use crate::collections::{KeyRead, KeyType};

/// Applies the increments `by` in order to the counter in `key_read`, whose probed element is `name`.
/// Returns the reply to each, and the element's new value unless all were rejected.
pub(in crate::collections) fn add_up(
    key_read: &KeyRead,
    name: &[u8],
    by: &[i64],
) -> (Vec<IncrementResult>, Option<(Bytes, Intent)>) {
    let all = |reply| (vec![reply; by.len()], None);
    if matches!(key_read.what, KeyType::Collection(_)) {
        return all(IncrementResult::OtherType);
    }
    let Some(number) = beneath(key_read).map_or(Some(0), |text| number_of(text)) else {
        return all(IncrementResult::NoNumber);
    };
    let before = i128::from(number) + counted(key_read);
    let (mut now, mut is_counted) = (before, false);
    let add = |by: &i64| match i64::try_from(now + i128::from(*by)) {
        Ok(number) => {
            (now, is_counted) = (i128::from(number), true);
            IncrementResult::Number(number)
        }
        Err(_) => IncrementResult::Overflow,
    };
    let replies = by.iter().map(add).collect();

    let own = key_read.parts.iter().find(|(other, _)| other == name);
    let version = own
        .and(key_read.probed)
        .and_then(|it| it.linked_collection());
    let sum = own.map_or(0, |(_, sum)| sum_of(sum)) + now - before;
    let intent = version.map_or(Intent::Add, Intent::Continue);
    let write = is_counted.then(|| (Bytes::copy_from_slice(&sum.to_be_bytes()), intent));
    (replies, write)
}
