//! Lists the live keys of a replica, or the elements of a collection, page by page.
//!
//! Used by `SCAN`, `RANDOMKEY`, `CLUSTER COUNTKEYSINSLOT` and commands that read a whole
//! collection. Entries that are added or removed between two pages may be missed.

use bytes::Bytes;
use rkv_messages::items::ItemsWriter;
use rkv_messages::message::{Answer, Command, Role, ServiceId};
use rkv_messages::packed::MAX_PAGE_ELEMENTS;
use rkv_messages::rebuilding;
use rkv_storage::fetch::Read;
use rkv_storage::key_encoding::{HEADER_BYTES, after};
use rkv_storage::{Caching, Error, Space, Store, StoreKey};

use super::{Actor, Request};
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::phase::Phase;
use crate::repair::range_diff::FILL_BYTES;
use crate::replica_store::hint::Hint;
use crate::replica_store::{Contents, read_cost};
use crate::reply::{ReplyTo, bad_key, failed};

/// Maximum number of entries scanned for one reply.
const MAX_SCANNED_ENTRIES: usize = 4096;
/// The [cost](read_cost) after which the search for a live element of one collection gives up.
const MAX_COLLECTION_COST: usize = 64;
/// Limits on one read of a listing, which may run into the elements of a slot.
const PAGE_ENTRIES: usize = 256;
const PAGE_BYTES: usize = 256 << 10;
/// The initial capacity of a reply with elements.
const SMALL_REPLY_BYTES: usize = 384;
/// Keys that share a prefix of this length may have the same SCAN cursor.
const CURSOR_BYTES: usize = HEADER_BYTES - 2;

/// The arguments of [`Command::Keys`].
pub(super) struct KeyQuery {
    pub(super) from: Bytes,
    pub(super) to: Bytes,
    pub(super) limit: usize,
    /// See [`rkv_messages::listing`]. An older coordinator trusts every listed key, so its query
    /// may have to read all tombstones of a collection.
    pub(super) with_evidence: bool,
    /// See [`Actor::replies_as_rebuilding`].
    pub(super) is_rebuilding: bool,
}

impl Actor {
    /// Replies with the number of live keys in a key range, and the first `limit` of them.
    pub(super) fn list_keys(
        &self,
        cx: &Cx<'_>,
        to: ReplyTo,
        query: KeyQuery,
        effects: &mut Vec<Effect>,
    ) {
        let is_rebuilding = query.is_rebuilding;
        if let Some(rejection) = self.may_not_list(cx, is_rebuilding) {
            return send_reply(to, rejection, effects);
        }
        // With a low n, the handoff target may be the only replica that has the newest keys.
        if self.phase.relays_reads() && cx.view.ring().keeps_order() {
            return send_reply(to, Answer::Busy, effects);
        }
        match live_keys(cx, self.contents(), self.id.service, query) {
            Ok(page) => send_page(to, page, is_rebuilding, effects),
            Err(error) => send_reply(to, failed(&error), effects),
        }
    }

    fn may_not_list(&self, cx: &Cx<'_>, is_rebuilding: bool) -> Option<Answer> {
        if !self.is_owner(cx) {
            return Some(Answer::NotOwner(cx.view.id()));
        }
        let is_incomplete = matches!(
            self.phase,
            Phase::CatchingUp { .. } | Phase::Forwarding { lost: true, .. }
        );
        (is_incomplete && !is_rebuilding).then_some(Answer::Busy)
    }

    /// Replies with a collection's metadata record and a page of its elements. Deleted elements are
    /// included, because liveness is known only after the replies of several replicas are merged.
    ///
    /// A fallback replies from its hints. An owner that is addressed as a fallback replies with its
    /// entries even if they may be incomplete.
    pub(super) fn list_parts(&self, cx: &Cx<'_>, request: Request, effects: &mut Vec<Effect>) {
        let is_rebuilding = self.replies_as_rebuilding(cx, &request.body);
        let Request {
            to, command, role, ..
        } = request;
        let space = match (role, self.may_not_list(cx, is_rebuilding)) {
            (Role::Fallback, Some(Answer::NotOwner(_))) => Space::Hint,
            (Role::Fallback, _) => Space::Data,
            (_, Some(rejection)) => return send_reply(to, rejection, effects),
            // The handoff target may have newer data, and the other owners can serve the request.
            _ if self.phase.relays_reads() => return send_reply(to, Answer::Busy, effects),
            _ => Space::Data,
        };
        match element_page(cx.store, self.contents(), command, space) {
            Ok(Some(page)) => send_page(to, page, is_rebuilding, effects),
            Ok(None) => send_reply(to, bad_key(), effects),
            Err(error) => send_reply(to, failed(&error), effects),
        }
    }
}

fn send_page(to: ReplyTo, page: (Answer, Bytes), is_rebuilding: bool, effects: &mut Vec<Effect>) {
    let (mut answer, body) = page;
    if is_rebuilding {
        answer = rebuilding::wrap(&answer);
    }
    effects.push(Effect::Answer { to, answer, body });
}

/// Returns the range that a listing of keys or elements reads in `space`. `None` for other
/// commands, and for the lookup of a single element.
pub(crate) fn page_read(command: &Command, space: Space) -> Option<Read> {
    match command {
        Command::Keys { from, to, most } => {
            let entries = (*most as usize + 1).next_multiple_of(PAGE_ENTRIES);
            let entries = if *most == 0 { usize::MAX } else { entries };
            Some(Read::page(
                from,
                to,
                entries.min(MAX_SCANNED_ENTRIES),
                MAX_SCANNED_ENTRIES << 10,
            ))
        }
        Command::Parts { from, to, .. } if is_single_key(from, to) => None,
        Command::Parts { from, to, most, .. } => {
            let [from, to] = [from, to].map(|key| StoreKey::respace(key, space));
            let entries = (*most as usize).clamp(1, MAX_SCANNED_ENTRIES);
            Some(Read::page(&from, &to, entries, FILL_BYTES))
        }
        _ => None,
    }
}

fn live_keys(
    cx: &Cx<'_>,
    contents: Contents<'_>,
    service: ServiceId,
    query: KeyQuery,
) -> Result<(Answer, Bytes), Error> {
    let replica = contents.holding;
    let (start, end) = replica.range(Space::Data);
    let (mut from, to) = (query.from.max(start), query.to.min(end));
    let mut items = ItemsWriter::new();
    let (mut live, mut cost, mut previous) = (0, 0, Bytes::new());
    let next = 'pages: loop {
        let (page, skipped) =
            replica.bounded_page(cx.store, &from..&to, PAGE_ENTRIES, PAGE_BYTES)?;
        let costs = page.entries.iter().map(|it| read_cost(&it.0, &it.1));
        cost += 1 + skipped + costs.sum::<usize>();
        let (mut next, mut ends_with_key) = (page.next, false);
        for (key, stored) in page.entries {
            ends_with_key = !StoreKey::is_part(&key);
            if !ends_with_key {
                next = next.map(|next| next.max(end_of_slot(service, &key)));
                continue;
            }
            let is_full = cost >= MAX_SCANNED_ENTRIES
                || items.bytes() >= FILL_BYTES
                || (query.with_evidence && items.count() >= query.limit.max(1));
            // A reply that ends within one cursor would not let the coordinator advance.
            let has_advanced = previous.get(..CURSOR_BYTES) != key.get(..CURSOR_BYTES);
            if is_full && has_advanced && !previous.is_empty() {
                break 'pages Some(key);
            }
            previous = key.clone();
            let Some(entry) = replica.visible(&key, stored) else {
                continue;
            };
            let (meta, mut evidence) = (contents.vnode.nature(&entry), None);
            if query.with_evidence && meta.needs_parts && meta.is_live(cx.wall_ms) {
                let (found, spent) =
                    contents.examine(cx.store, (&key, &entry), cx.wall_ms, MAX_COLLECTION_COST)?;
                (evidence, cost) = (Some(found.encode()), cost + spent);
            } else if !contents.is_live(cx.store, (&key, &entry), cx.wall_ms)? {
                continue;
            }
            live += 1;
            if items.count() < query.limit {
                items.push(&key, evidence.as_ref().map_or(&[], |it| &it[..]));
            }
        }
        match next.filter(|next| *next < to) {
            Some(next) if ends_with_key || cost < MAX_SCANNED_ENTRIES => from = next,
            next => break next,
        }
    };
    Ok((Answer::Keys { live, next }, items.finish()))
}

/// Returns the first key after the slot of `key`. Elements sort after all keys of their slot.
fn end_of_slot(service: ServiceId, key: &[u8]) -> Bytes {
    let slot = StoreKey::slot_of(key).unwrap_or_default();
    StoreKey::range(Space::Data, service.0, slot..=slot).1
}

/// Returns whether the range `from..to` contains only the key `from`.
pub(crate) fn is_single_key(from: &[u8], to: &[u8]) -> bool {
    to.split_last() == Some((&0, from))
}

/// Reads a page from `space`. The command and the reply always contain data keys.
pub(super) fn element_page(
    store: &dyn Store,
    contents: Contents<'_>,
    command: Command,
    space: Space,
) -> Result<Option<(Answer, Bytes)>, Error> {
    let Command::Parts {
        whole: collection_key,
        from,
        to,
        most: limit,
        bare,
    } = command
    else {
        return Ok(None);
    };
    let (replica, from, to) = (contents.holding, *from, *to);
    if ![&collection_key, &from]
        .into_iter()
        .all(|key| replica.owns_key(key))
    {
        return Ok(None);
    }
    let mut items = ItemsWriter::with_capacity(SMALL_REPLY_BYTES);
    let respace = |key: &Bytes, into: Space| match space {
        Space::Data => key.clone(),
        _ => StoreKey::respace(key, into),
    };
    let entry_of = |stored: Bytes| match space {
        Space::Data => Some(stored),
        _ => Hint::decode(stored)?.entry,
    };
    let head = replica.get(store, &respace(&collection_key, space))?;
    if let Some(entry) = head.and_then(entry_of) {
        items.push(&collection_key, &entry);
    }
    let mut push_element = |key: &Bytes, entry: Bytes| {
        match bare.then(|| contents.vnode.bared(&entry)).flatten() {
            Some(bare) => items.push(key, &bare),
            None => items.push(key, &entry),
        }
        items.bytes()
    };
    if is_single_key(&from, &to) {
        let entry = replica
            .get(store, &respace(&from, space))?
            .and_then(entry_of);
        let live = u32::from(entry.map(|entry| push_element(&from, entry)).is_some());
        return Ok(Some((Answer::Keys { live, next: None }, items.finish())));
    }
    // Small pages are those of counters and of existence checks, which recur.
    let caching = match limit <= MAX_PAGE_ELEMENTS {
        true => Caching::Fill,
        false => Caching::Bypass,
    };
    let to = match replica.owns_key(&to) {
        true => to,
        false => to.min(replica.range(Space::Data).1),
    };
    let limit = (limit as usize).clamp(1, MAX_SCANNED_ENTRIES);
    let (start, end) = (respace(&from, space), respace(&to, space));
    let (page, _) = replica.cached_page(store, &start..&end, limit, FILL_BYTES, caching)?;
    let (mut live, mut next) = (0, page.next.map(|next| respace(&next, Space::Data)));
    for (key, stored) in page.entries {
        let Some(entry) = replica.visible(&key, stored).and_then(entry_of) else {
            continue;
        };
        let key = respace(&key, Space::Data);
        live += 1;
        if push_element(&key, entry) >= FILL_BYTES {
            next = Some(after(&key)).filter(|next| *next < to);
            break;
        }
    }
    Ok(Some((Answer::Keys { live, next }, items.finish())))
}
