//! HSCAN, SSCAN and ZSCAN.
//!
//! The cursor is the 48-bit hash of the next element, so no state is kept between calls. An element
//! that exists throughout the scan is returned exactly once. One that is added or removed during
//! the scan may or may not be returned.

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_resp::arguments::scan::{Options, Scanned, cursor};

use super::reply_writer::{ReplyWriter, Shape};
use crate::Evaluation;
use crate::encoding::head::Type;
use crate::error::{Result, reject};
use crate::values::members::Members;
use crate::values::sorted_set::score_of;

/// Replies with the next cursor and a page.
pub(super) fn scan(on: &mut Evaluation<'_>, args: &[Bytes], kind: Type) -> Result<Reply> {
    let Some(cursor) = cursor(&args[2]) else {
        return reject("ERR invalid cursor");
    };
    let members = Members::open(on, &args[1], kind)?;
    if members.len() == 0 {
        return Ok(page(0, Reply::Array(Vec::new())));
    }
    let scanned = match kind {
        Type::Set => Scanned::Set,
        Type::SortedSet => Scanned::SortedSet,
        _ => Scanned::Hash,
    };
    let options = Options::parse_for(scanned, &args[3..])?;
    let (parts, next) = on.briefly(|| members.scan(on, cursor, options.count))?;
    let is_wanted = |name: &[u8]| options.pattern.is_none_or(|p| on.matches(p, name));
    let mut reply = ReplyWriter::new(on, Shape::Array);
    for (name, value) in parts.iter().filter(|(name, _)| is_wanted(name)) {
        reply.bulk(name)?;
        match kind {
            Type::Hash if !options.only_names => reply.bulk(value)?,
            Type::SortedSet if !options.only_names => reply.double_as_bulk(score_of(value))?,
            _ => {}
        }
    }
    Ok(page(next, reply.finish()))
}

pub(super) fn page(next: u64, elements: Reply) -> Reply {
    Reply::Array(vec![Reply::bulk(next.to_string()), elements])
}
