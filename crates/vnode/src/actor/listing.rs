//! Lists the live keys of a replica, or the elements of a collection, page by page.
//!
//! Used by `SCAN`, `RANDOMKEY`, `CLUSTER COUNTKEYSINSLOT` and commands that read a whole
//! collection. Entries that are added or removed between two pages may be missed.

use std::ops::ControlFlow;

use bytes::Bytes;
use rkv_messages::items::ItemsWriter;
use rkv_messages::message::{Answer, Command, Role, ServiceId};
use rkv_storage::key_encoding::after;
use rkv_storage::{Error, Space, StoreKey};

use super::reply::{bad_key, failed, send_reply};
use super::{Actor, Request};
use crate::cx::Cx;
use crate::effect::{Effect, ReplyTo};
use crate::phase::Phase;
use crate::repair::range_diff::FILL_BYTES;
use crate::replica_store::Contents;
use crate::replica_store::hint::Hint;

/// Maximum number of entries scanned for one reply.
const MAX_SCANNED_ENTRIES: usize = 4096;

impl Actor {
    /// Replies with the number of live keys in a key range, and the first `limit` of them.
    pub(super) fn list_keys(
        &self,
        cx: &Cx<'_>,
        to: ReplyTo,
        range: (Bytes, Bytes),
        limit: u32,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(rejection) = self.may_not_list(cx) {
            return send_reply(to, rejection, effects);
        }
        // With a low n, the handoff target may be the only replica that has the newest keys.
        if self.phase.relays_reads() && cx.view.ring().keeps_order() {
            return send_reply(to, Answer::Busy, effects);
        }
        match live_keys(cx, self.contents(), self.id.service, range, limit) {
            Ok((answer, body)) => effects.push(Effect::Answer { to, answer, body }),
            Err(error) => send_reply(to, failed(&error), effects),
        }
    }

    fn may_not_list(&self, cx: &Cx<'_>) -> Option<Answer> {
        if !self.is_owner(cx) {
            return Some(Answer::NotOwner(cx.view.id()));
        }
        let is_incomplete = matches!(
            self.phase,
            Phase::CatchingUp { .. } | Phase::Forwarding { lost: true, .. }
        );
        is_incomplete.then_some(Answer::Busy)
    }

    /// Replies with a collection's metadata record and a page of its elements. Deleted elements are
    /// included, because liveness is known only after the replies of several replicas are merged.
    ///
    /// A fallback replies from its hints. An owner that is addressed as a fallback replies with its
    /// entries even if they may be incomplete.
    pub(super) fn list_parts(&self, cx: &Cx<'_>, request: Request, effects: &mut Vec<Effect>) {
        let Request {
            to, command, role, ..
        } = request;
        let space = match (role, self.may_not_list(cx)) {
            (Role::Fallback, Some(Answer::NotOwner(_))) => Space::Hint,
            (Role::Fallback, _) => Space::Data,
            (_, Some(rejection)) => return send_reply(to, rejection, effects),
            // The handoff target may have newer data, and the other owners can serve the request.
            _ if self.phase.relays_reads() => return send_reply(to, Answer::Busy, effects),
            _ => Space::Data,
        };
        match element_page(cx, self.contents(), command, space) {
            Ok(Some((answer, body))) => effects.push(Effect::Answer { to, answer, body }),
            Ok(None) => send_reply(to, bad_key(), effects),
            Err(error) => send_reply(to, failed(&error), effects),
        }
    }
}

fn live_keys(
    cx: &Cx<'_>,
    contents: Contents<'_>,
    service: ServiceId,
    (from, to): (Bytes, Bytes),
    limit: u32,
) -> Result<(Answer, Bytes), Error> {
    let replica = contents.holding;
    let (start, end) = replica.range(Space::Data);
    let (from, to) = (from.max(start), to.min(end));
    let mut items = ItemsWriter::new();
    let (mut live, mut next, mut scanned) = (0, Some(from), 0);
    while let Some(from) = next.take()
        && scanned < MAX_SCANNED_ENTRIES
    {
        let remaining = MAX_SCANNED_ENTRIES - scanned;
        let page = replica.page(cx.store, &from, &to, remaining, usize::MAX)?;
        scanned += page.entries.len().max(1);
        next = page.next.filter(|next| *next < to);
        for (key, entry) in &page.entries {
            if let ControlFlow::Break(behind) = skip_elements(service, key) {
                // The rest of the page has been read already, so use it while keys are wanted.
                let is_within_page = page.entries.last().is_some_and(|it| it.0 >= behind);
                if is_within_page && items.count() < limit as usize {
                    continue;
                }
                next = Some(behind).filter(|next| *next < to);
                break;
            }
            if !contents.is_live(cx.store, (key, entry), cx.wall_ms)? {
                continue;
            }
            live += 1;
            if items.count() < limit as usize {
                items.push(key, b"");
            }
            if items.bytes() >= FILL_BYTES {
                next = Some(after(key));
                return Ok((Answer::Keys { live, next }, items.finish()));
            }
        }
        if scanned >= MAX_SCANNED_ENTRIES {
            break;
        }
    }
    Ok((Answer::Keys { live, next }, items.finish()))
}

/// If `key` is a collection element, breaks with the start of the next slot. Elements sort
/// after all keys of their slot.
fn skip_elements(service: ServiceId, key: &[u8]) -> ControlFlow<Bytes> {
    match StoreKey::slot_of(key) {
        Some(slot) if StoreKey::is_part(key) => {
            let (_, end) = StoreKey::range(Space::Data, service.0, slot..=slot);
            ControlFlow::Break(end)
        }
        _ => ControlFlow::Continue(()),
    }
}

/// Reads a page from `space`. The command and the reply always contain data keys.
fn element_page(
    cx: &Cx<'_>,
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
        .all(|key| replica.is_place_of(key))
    {
        return Ok(None);
    }
    let mut items = ItemsWriter::new();
    let respace = |key: &Bytes, into: Space| match space {
        Space::Data => key.clone(),
        _ => StoreKey::respace(key, into),
    };
    let entry_of = |stored: Bytes| match space {
        Space::Data => Some(stored),
        _ => Hint::decode(stored)?.entry,
    };
    let head = replica.get(cx.store, &respace(&collection_key, space))?;
    if let Some(entry) = head.and_then(entry_of) {
        items.push(&collection_key, &entry);
    }
    let to = to.min(replica.range(Space::Data).1);
    let limit = (limit as usize).clamp(1, MAX_SCANNED_ENTRIES);
    let (start, end) = (respace(&from, space), respace(&to, space));
    let page = replica.page(cx.store, &start, &end, limit, FILL_BYTES)?;
    // Without masked entries or in-flight writes, a short page is the last one. This saves the
    // caller a request for an empty page.
    let is_plain = replica.in_flight() == 0 && !replica.is_masked();
    let bytes = page
        .entries
        .iter()
        .map(|(key, entry)| key.len() + entry.len());
    let is_last = is_plain && page.entries.len() < limit && bytes.sum::<usize>() < FILL_BYTES / 2;
    let next = page.next.filter(|next| *next < end && !is_last);
    let (mut live, mut next) = (0, next.map(|next| respace(&next, Space::Data)));
    for (key, stored) in page.entries {
        let (key, Some(entry)) = (respace(&key, Space::Data), entry_of(stored)) else {
            continue;
        };
        live += 1;
        match bare.then(|| contents.vnode.bared(&entry)).flatten() {
            Some(bare) => items.push(&key, &bare),
            None => items.push(&key, &entry),
        }
        if items.bytes() >= FILL_BYTES {
            next = Some(after(&key)).filter(|next| *next < to);
            break;
        }
    }
    Ok(Some((Answer::Keys { live, next }, items.finish())))
}
