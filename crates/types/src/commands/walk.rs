//! SCAN, KEYS and RANDOMKEY. [`crate::key_scan`] describes the cursor.

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_resp::arguments::scan::{Options, cursor};

use super::scan::page;
use crate::Evaluation;
use crate::encoding::head::Head;
use crate::error::{Result, reject};
use crate::key_scan::{HASH_BITS, read_all};
use crate::store::budget::ELEMENT_BYTES;

/// The cap on SCAN's COUNT: the number of keys that one call examines.
const MAX_SCAN_KEYS: usize = 5_000;
/// The number of adjacent keys from which RANDOMKEY picks one.
const NEIGHBOURS: usize = 64;

/// Like [`read_all`], but omits expired keys.
fn read(on: &mut Evaluation<'_>, position: u64, limit: usize) -> Result<(Vec<(Bytes, Head)>, u64)> {
    let (mut records, next) = read_all(on, position, limit)?;
    records.retain(|(_, head)| !on.has_expired(head));
    Ok((records, next))
}

pub(super) fn scan(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some(position) = cursor(&args[1]) else {
        return reject("ERR invalid cursor");
    };
    let options = Options::parse(&args[2..], true)?;
    let (records, next) = read(on, position, options.count.min(MAX_SCAN_KEYS))?;
    let is_wanted = |(key, head): &(Bytes, Head)| {
        let is_of_kind = |kind: &Bytes| kind.eq_ignore_ascii_case(head.kind.name().as_bytes());
        options.kind.is_none_or(is_of_kind) && options.pattern.is_none_or(|p| on.matches(p, key))
    };
    let matching = records.into_iter().filter(is_wanted);
    Ok(page(next, matching.map(|(key, _)| key).collect()))
}

pub(super) fn keys(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (mut all, mut position) = (Vec::new(), 0);
    loop {
        let (records, next) = read(on, position, MAX_SCAN_KEYS)?;
        let names = records.into_iter().map(|(key, _)| key);
        for key in names.filter(|key| on.matches(&args[1], key)) {
            on.hold(key.len() + ELEMENT_BYTES)?;
            // The key may share its buffer with keys that do not match.
            all.push(Bytes::copy_from_slice(&key));
        }
        if next == 0 {
            return Ok(Reply::bulks(all));
        }
        position = next;
    }
}

pub(super) fn random(on: &mut Evaluation<'_>, _: &[Bytes]) -> Result<Reply> {
    let begin = on.random() >> (64 - 14 - HASH_BITS);
    let (mut records, mut next) = read(on, begin, NEIGHBOURS)?;
    if next == 0 {
        // Wrap around to the first keys.
        let (first, following) = read(on, 0, NEIGHBOURS)?;
        let is_new = |(key, _): &(Bytes, Head)| !records.iter().any(|(other, _)| key == other);
        let first: Vec<_> = first.into_iter().filter(is_new).collect();
        records.extend(first);
        next = following;
    }
    while records.is_empty() && next != 0 {
        (records, next) = read(on, next, NEIGHBOURS)?;
    }
    match records.len() {
        0 => Ok(Reply::Null),
        count => {
            let chosen = on.random_below(count);
            Ok(Reply::Bulk(records.swap_remove(chosen).0))
        }
    }
}
