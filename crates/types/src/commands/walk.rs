//! SCAN, KEYS and RANDOMKEY. [`crate::key_scan`] describes the cursor.

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_resp::arguments::scan::{Options, cursor};
use rkv_ring::slot::SLOTS;

use super::reply_writer::{ReplyWriter, Shape};
use super::scan::page;
use crate::Evaluation;
use crate::encoding::head::Head;
use crate::error::{Result, reject};
use crate::key_scan::{HASH_BITS, visit_keys};

/// The cap on SCAN's COUNT: the number of keys that one call examines.
const MAX_SCAN_KEYS: usize = 5_000;
/// The number of adjacent keys from which RANDOMKEY picks one.
const NEIGHBOURS: usize = 64;

/// Examines about `limit` keys from `position`, and returns each live one that `is_wanted`. Also
/// returns the next position.
fn read(
    on: &Evaluation<'_>,
    position: u64,
    limit: usize,
    is_wanted: impl Fn(&[u8], &Head) -> bool,
) -> Result<(Reply, u64)> {
    let mut reply = ReplyWriter::new(on, Shape::Array);
    let next = visit_keys(on, (position, SLOTS), limit, |key, head| {
        match !on.has_expired(&head) && is_wanted(key, &head) {
            true => reply.bulk(key),
            false => Ok(()),
        }
    })?;
    Ok((reply.finish(), next))
}

pub(super) fn scan(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some(position) = cursor(&args[1]) else {
        return reject("ERR invalid cursor");
    };
    let options = Options::parse(&args[2..], true)?;
    let is_wanted = |key: &[u8], head: &Head| {
        let is_of_kind = |kind: &Bytes| kind.eq_ignore_ascii_case(head.kind.name().as_bytes());
        options.kind.is_none_or(is_of_kind) && options.pattern.is_none_or(|p| on.matches(p, key))
    };
    let (keys, next) = read(on, position, options.count.min(MAX_SCAN_KEYS), is_wanted)?;
    Ok(page(next, keys))
}

pub(super) fn keys(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (keys, _) = read(on, 0, usize::MAX, |key, _| on.matches(&args[1], key))?;
    Ok(keys)
}

pub(super) fn random(on: &mut Evaluation<'_>, _: &[Bytes]) -> Result<Reply> {
    let begin = on.random() >> (64 - 14 - HASH_BITS);
    let neighbours = |position| -> Result<(Vec<Bytes>, u64)> {
        let mut keys = Vec::with_capacity(NEIGHBOURS);
        let next = visit_keys(on, (position, SLOTS), NEIGHBOURS, |key, head| {
            keys.extend((!on.has_expired(&head)).then(|| Bytes::copy_from_slice(key)));
            Ok(())
        })?;
        Ok((keys, next))
    };
    let (mut keys, mut next) = neighbours(begin)?;
    if next == 0 {
        // Wrap around to the first keys.
        let (mut first, following) = neighbours(0)?;
        first.retain(|key| !keys.contains(key));
        keys.extend(first);
        next = following;
    }
    while keys.is_empty() && next != 0 {
        (keys, next) = neighbours(next)?;
    }
    Ok(match keys.len() {
        0 => Reply::Null,
        count => Reply::Bulk(keys.swap_remove(on.random_below(count))),
    })
}
