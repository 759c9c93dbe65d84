//! Commands that return the elements of one collection: all, a page, or many named ones.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_kv::KvError;
use rkv_kv::collections::{KeyRead, KeyType};
use rkv_quorum::object::Collection;
use rkv_resp::Reply;

use super::Command;
use super::pages::{PAGE_ELEMENTS, Pages, ReadResult, SMALL_PAGE_ELEMENTS, permit, reserve};
use super::state::type_of;
use crate::replies::inbox::OpResult;
use crate::replies::list::{ListReply, Shape};
use crate::replies::queue::weight;
use crate::server::scope::Scope;

/// The number of fields that HMGET reads at a time.
const FIELDS_PER_READ: usize = 256;

/// HGETALL, HKEYS, HVALS and SMEMBERS.
pub(crate) async fn all(scope: &Scope, command: &Command) -> ReadResult {
    let (shape, has_names, has_values) = match command.name {
        "hgetall" => (Shape::Map, true, true),
        "hkeys" => (Shape::Array, true, false),
        "hvals" => (Shape::Array, false, true),
        _ => (Shape::Set, true, false),
    };
    let mut pages = Pages::new(scope, &command.args[1], type_of(command.name), has_values);
    let mut reply = ListReply::new(shape, scope.buffer_share());
    while let Some(page) = pages.next().await? {
        for (name, value) in &page.elements {
            if has_names {
                reply.push(name);
            }
            if has_values {
                reply.push(value);
            }
        }
        let (length, most) = (reply.bytes(), scope.node_core.bounds().value_bytes);
        if has_values && length > most {
            return Err(KvError::Collection { length, most }.into());
        }
        reserve(&mut reply.share, length)?;
    }
    Ok(OpResult::List(Box::new(reply)))
}

/// HMGET. Unlike the replies of other reads by name, its reply can be far larger than the request.
pub(crate) async fn fields(scope: &Scope, command: &Command) -> ReadResult {
    let mut pages = Pages::new(scope, &command.args[1], Collection::Hash, true);
    let (mut values, mut bytes, mut share) = (Vec::new(), 0, scope.buffer_share());
    for names in command.args[2..].chunks(FIELDS_PER_READ) {
        let distinct = BTreeSet::from_iter(names).into_iter().cloned().collect();
        let found = BTreeMap::from_iter(pages.look_up(distinct).await?);
        for name in names {
            let value = found.get(name).cloned().map_or(Reply::Null, Reply::Bulk);
            bytes += weight(&value);
            values.push(value);
        }
        reserve(&mut share, bytes)?;
    }
    Ok(OpResult::Reply(Reply::Array(values)))
}

/// HSCAN, SSCAN and ZSCAN, for about `count` elements from the name hash `from` on.
pub(crate) async fn scan(scope: &Scope, command: &Command, from: u64, count: u32) -> ReadResult {
    let (key, collection_type) = (&command.args[1], type_of(command.name));
    let _permit = match count > SMALL_PAGE_ELEMENTS {
        true => Some(permit(scope).await?),
        false => None,
    };
    let mut pages = Pages::new(scope, key, collection_type, true);
    let page = pages.read(from, count.min(4 * PAGE_ELEMENTS)).await?;
    // Scan all of a collection that has only this page, keeping the other options.
    let mut args = command.args.clone();
    args[2] = Bytes::from_static(b"0");
    args.extend(["COUNT".into(), (page.elements.len() + 1).to_string().into()]);
    let read = KeyRead {
        what: KeyType::Collection(collection_type),
        parts: page.elements,
        ..KeyRead::default()
    };
    let name = command.name;
    let mut reply = Command { name, args }.evaluate(scope, &[(key.clone(), read)]);
    if let Reply::Array(items) = &mut reply
        && let [cursor, _] = &mut items[..]
    {
        *cursor = Reply::bulk(page.next.unwrap_or(0).to_string());
    }
    Ok(OpResult::Reply(reply))
}
