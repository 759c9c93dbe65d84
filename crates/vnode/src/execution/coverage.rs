//! Reads and merges the pages of coverage calls.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::MAX_BODY;
use rkv_messages::coverage::{EntryPage, PageRange};
use rkv_messages::machine::check_size;
use rkv_messages::message::Answer;
use rkv_messages::service::pack;
use serde::Serialize;

use super::Turn;
use crate::effect::{Effect, send_reply};
use crate::phase::Phase;
use crate::reply::{ReplyTo, rejected};
use crate::service::Merged;
use crate::service::partition_reader::{position, user_key};

/// Replies with a page.
pub(super) fn send_page(
    to: ReplyTo,
    page: Result<impl Serialize, Answer>,
    effects: &mut Vec<Effect>,
) {
    let checked = |body: Bytes| check_size("the page", body.len(), MAX_BODY).map(|()| body);
    match page.and_then(|page| checked(pack(&page)).map_err(rejected)) {
        Ok(body) => effects.push(Effect::Answer {
            to,
            answer: Answer::Custom(Bytes::new()),
            body,
        }),
        Err(rejection) => send_reply(to, rejection, effects),
    }
}

/// Reads a page. Fails with [`Answer::Busy`] if another replica should be asked.
pub(super) fn read_page(turn: &Turn<'_>, range: &PageRange) -> Result<EntryPage, Answer> {
    if matches!(turn.writer.phase, Phase::CatchingUp { .. }) {
        return Err(Answer::Busy);
    }
    turn.reader(false).page(range).map_err(|_| Answer::Busy)
}

/// Returns the live entries of the range that this replica's page and all `others` cover, by their
/// user keys.
pub(super) fn merged_page(
    turn: &Turn<'_>,
    range: &PageRange,
    others: Vec<EntryPage>,
) -> Result<EntryPage, Answer> {
    let vnode = &*turn.writer.vnode;
    let local = read_page(turn, range)?;
    let ends = others.iter().map(|page| &page.next);
    let next = ends.fold(&local.next, Ord::min).clone();
    let end = position(turn.id.service, &next);
    let mut merged: BTreeMap<Bytes, Bytes> = local.entries.into_iter().collect();
    for (key, entry) in others.into_iter().flat_map(|page| page.entries) {
        if let Merged::Changed(entry) = vnode.merge(merged.get(&key), &entry) {
            merged.insert(key, entry);
        }
    }
    let covered = merged.into_iter().take_while(|(key, _)| *key < end);
    let live = covered.filter(|(_, entry)| vnode.nature(entry).is_live(turn.cx.wall_ms));
    let entries = live.filter_map(|(key, entry)| Some((user_key(&key)?, entry)));
    let entries = entries.collect();
    Ok(EntryPage { entries, next })
}
