//! A group of consumers, who share the entries of a stream: each entry is delivered to one of them, and pending until it is
//! acknowledged.
//!
//! The group, each consumer and each pending entry are entries under the stream's id: they go with it, and are copied with it.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::changes::after;
use crate::place::Tag;
use crate::refusal::Result;
use crate::stream::{Id, Stream};
use crate::{Evaluation, Table, Unreadable};

/// Entries that are read at once.
const PAGE: usize = 1_000;

/// What is known of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) name: Bytes,
    /// The last entry that was delivered.
    pub(crate) last: Id,
    /// How many entries of the stream were read up to there, as far as that is known.
    pub(crate) read: Option<u64>,
    /// How many entries are pending.
    pub(crate) pending: u64,
    /// None of them lies before this id, so that nobody looks for them among those that were acknowledged.
    first: Id,
    consumers: BTreeMap<Bytes, Consumer>,
}

/// A consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Consumer {
    /// When it asked for entries last.
    pub(crate) seen_ms: u64,
    /// How many entries it has not acknowledged.
    pub(crate) pending: u64,
}

/// An entry that was delivered and not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pending {
    /// To whom.
    pub(crate) consumer: Bytes,
    /// When, the last time.
    pub(crate) delivered_ms: u64,
    /// How often.
    pub(crate) count: u64,
}

fn damaged() -> Unreadable {
    Unreadable("a group of consumers is damaged".into())
}

/// What the store keys of a group's parts of one kind begin with.
fn under(on: &Evaluation<'_>, stream: &Stream, tag: Tag, group: &[u8]) -> BytesMut {
    let mut place = stream.parts(on, tag);
    place.put_u32(u32::try_from(group.len()).expect("a name is shorter than 4 GiB"));
    place.put_slice(group);
    place
}

/// The first store key behind all that begin with this.
fn behind(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    end.into()
}

impl Group {
    /// None: there is none of this name.
    pub(crate) fn open(
        on: &Evaluation<'_>,
        stream: &Stream,
        name: &Bytes,
    ) -> Result<Option<Group>> {
        let mut place = stream.parts(on, Tag::Group);
        place.put_slice(name);
        match on.changes.get(&place)? {
            Some(state) => Ok(Some(Group::decode(name, state).ok_or_else(damaged)?)),
            None => Ok(None),
        }
    }

    /// All groups of a stream, by their names.
    pub(crate) fn all(on: &Evaluation<'_>, stream: &Stream) -> Result<Vec<Group>> {
        let from = stream.parts(on, Tag::Group);
        let found = on.changes.range(&from, &behind(&from), usize::MAX)?;
        let group = |(place, state): (Bytes, Bytes)| {
            let name = place.slice(from.len()..);
            Ok(Group::decode(&name, state).ok_or_else(damaged)?)
        };
        found.into_iter().map(group).collect()
    }

    /// One that has read up to here.
    pub(crate) fn new(name: &Bytes, last: Id, read: Option<u64>) -> Group {
        Group {
            name: name.clone(),
            last,
            read,
            pending: 0,
            first: 0,
            consumers: BTreeMap::new(),
        }
    }

    fn decode(name: &Bytes, mut state: Bytes) -> Option<Group> {
        let last = state.try_get_u128().ok()?;
        let read = u64::try_from(state.try_get_i64().ok()?).ok();
        Some(Group {
            pending: state.try_get_u64().ok()?,
            first: state.try_get_u128().ok()?,
            ..Group::new(name, last, read)
        })
    }

    /// Writes it, with the consumers that were looked at.
    pub(crate) fn save(&self, on: &mut Evaluation<'_>, stream: &Stream) {
        let mut place = stream.parts(on, Tag::Group);
        place.put_slice(&self.name);
        let mut state = BytesMut::with_capacity(48);
        state.put_u128(self.last);
        let read = self.read.and_then(|read| i64::try_from(read).ok());
        state.put_i64(read.unwrap_or(-1));
        state.put_u64(self.pending);
        state.put_u128(self.first);
        on.changes.put(place.freeze(), state.freeze());
        for (name, consumer) in &self.consumers {
            let mut place = under(on, stream, Tag::Consumer, &self.name);
            place.put_slice(name);
            let mut state = BytesMut::with_capacity(16);
            state.put_u64(consumer.seen_ms);
            state.put_u64(consumer.pending);
            on.changes.put(place.freeze(), state.freeze());
        }
    }

    /// Deletes it with all that belongs to it.
    pub(crate) fn destroy(&self, on: &mut Evaluation<'_>, stream: &Stream) -> Result<()> {
        for tag in [Tag::Pending, Tag::Consumer] {
            let prefix = under(on, stream, tag, &self.name);
            let (mut from, end) = (prefix.clone().freeze(), behind(&prefix));
            loop {
                let page = on.changes.range(&from, &end, PAGE)?;
                let Some((last, _)) = page.last() else {
                    break;
                };
                from = after(last);
                page.into_iter().for_each(|(key, _)| on.changes.delete(key));
            }
        }
        let mut place = stream.parts(on, Tag::Group);
        place.put_slice(&self.name);
        on.changes.delete(place.freeze());
        Ok(())
    }

    // ---- consumers ---------------------------------------------------------------------------------------------------

    /// All consumers, by their names.
    pub(crate) fn consumers(
        &self,
        on: &Evaluation<'_>,
        stream: &Stream,
    ) -> Result<Vec<(Bytes, Consumer)>> {
        let from = under(on, stream, Tag::Consumer, &self.name);
        let found = on.changes.range(&from, &behind(&from), usize::MAX)?;
        let consumer = |(place, state)| {
            let consumer = Consumer::decode(state).ok_or_else(damaged)?;
            Ok((Bytes::slice(&place, from.len()..), consumer))
        };
        found.into_iter().map(consumer).collect()
    }

    /// A consumer, which [`Group::save`] writes with the group; none: there is none of this name.
    pub(crate) fn consumer(
        &mut self,
        on: &Evaluation<'_>,
        stream: &Stream,
        name: &Bytes,
    ) -> Result<Option<&mut Consumer>> {
        if !self.consumers.contains_key(name) {
            let mut place = under(on, stream, Tag::Consumer, &self.name);
            place.put_slice(name);
            if let Some(state) = on.changes.get(&place)? {
                let consumer = Consumer::decode(state).ok_or_else(damaged)?;
                self.consumers.insert(name.clone(), consumer);
            }
        }
        Ok(self.consumers.get_mut(name))
    }

    /// The same, which is begun if there is none. It asks for something now.
    pub(crate) fn seen(
        &mut self,
        on: &Evaluation<'_>,
        stream: &Stream,
        name: &Bytes,
    ) -> Result<()> {
        let seen_ms = on.context.now_ms;
        match self.consumer(on, stream, name)? {
            Some(consumer) => consumer.seen_ms = seen_ms,
            None => {
                let pending = 0;
                let consumer = Consumer { seen_ms, pending };
                self.consumers.insert(name.clone(), consumer);
            }
        }
        Ok(())
    }

    /// Deletes a consumer, and forgets what it has not acknowledged. Returns how much that was; none: there is no such consumer.
    pub(crate) fn dismiss(
        &mut self,
        on: &mut Evaluation<'_>,
        stream: &Stream,
        name: &Bytes,
    ) -> Result<Option<u64>> {
        let Some(consumer) = self.consumer(on, stream, name)?.copied() else {
            return Ok(None);
        };
        let own = self.pending_of(on, stream, (0, Id::MAX), usize::MAX, Some(name))?;
        for (id, _) in own {
            self.settle(on, stream, id)?;
        }
        self.consumers.remove(name);
        let mut place = under(on, stream, Tag::Consumer, &self.name);
        place.put_slice(name);
        on.changes.delete(place.freeze());
        Ok(Some(consumer.pending))
    }

    // ---- what is pending ---------------------------------------------------------------------------------------------

    fn place(&self, on: &Evaluation<'_>, stream: &Stream, id: Id) -> Bytes {
        let mut place = under(on, stream, Tag::Pending, &self.name);
        place.put_u128(id);
        place.freeze()
    }

    /// What is known of an entry that is pending.
    pub(crate) fn get(
        &self,
        on: &Evaluation<'_>,
        stream: &Stream,
        id: Id,
    ) -> Result<Option<Pending>> {
        if self.pending == 0 || id < self.first {
            return Ok(None);
        }
        match on.changes.get(&self.place(on, stream, id))? {
            Some(state) => Ok(Some(Pending::decode(state).ok_or_else(damaged)?)),
            None => Ok(None),
        }
    }

    /// An entry was delivered; `before` is what [`Group::get`] said of it. The consumer was [`Group::seen`].
    pub(crate) fn deliver(
        &mut self,
        on: &mut Evaluation<'_>,
        stream: &Stream,
        id: Id,
        before: Option<&Pending>,
        now: &Pending,
    ) -> Result<()> {
        if before.map(|it| &it.consumer) != Some(&now.consumer) {
            if let Some(before) = before
                && let Some(consumer) = self.consumer(on, stream, &before.consumer)?
            {
                consumer.pending = consumer.pending.saturating_sub(1);
            }
            if let Some(consumer) = self.consumer(on, stream, &now.consumer)? {
                consumer.pending += 1;
            }
        }
        if before.is_none() {
            self.first = match self.pending {
                0 => id,
                _ => self.first.min(id),
            };
            self.pending += 1;
        }
        on.changes.put(self.place(on, stream, id), now.encode());
        Ok(())
    }

    /// An entry is pending no longer; false: it was not.
    pub(crate) fn settle(
        &mut self,
        on: &mut Evaluation<'_>,
        stream: &Stream,
        id: Id,
    ) -> Result<bool> {
        let Some(pending) = self.get(on, stream, id)? else {
            return Ok(false);
        };
        if let Some(consumer) = self.consumer(on, stream, &pending.consumer)? {
            consumer.pending = consumer.pending.saturating_sub(1);
        }
        on.changes.delete(self.place(on, stream, id));
        self.pending -= 1;
        if id == self.first && self.pending > 0 {
            let next = self.pending_of(on, stream, (id, Id::MAX), 1, None)?;
            self.first = next.first().map_or(id, |(id, _)| *id);
        }
        Ok(true)
    }

    /// The first pending entries from one id to another, both included; those of one consumer, or all.
    pub(crate) fn pending_of(
        &self,
        on: &Evaluation<'_>,
        stream: &Stream,
        (from, to): (Id, Id),
        most: usize,
        consumer: Option<&Bytes>,
    ) -> Result<Vec<(Id, Pending)>> {
        let mut found = Vec::new();
        self.each_pending(on, stream, (from, to), |id, pending| {
            if consumer.is_none_or(|name| *name == pending.consumer) {
                found.push((id, pending));
            }
            found.len() < most
        })?;
        found.truncate(most);
        Ok(found)
    }

    /// The last that is pending. Engines read forwards alone: ever longer pieces before the end are read.
    pub(crate) fn last_pending(&self, on: &Evaluation<'_>, stream: &Stream) -> Result<Option<Id>> {
        // XSETID can move the last ID of the stream below a pending entry that was deleted.
        let (mut to, mut span) = (Id::MAX, 1_000_u128 << 64);
        while self.pending > 0 && self.first <= to {
            let from = to.min(stream.last).saturating_sub(span).max(self.first);
            let mut last = None;
            self.each_pending(on, stream, (from, to), |id, _| {
                last = Some(id);
                true
            })?;
            if last.is_some() || from == self.first {
                return Ok(last);
            }
            (to, span) = (from - 1, span.saturating_mul(8));
        }
        Ok(None)
    }

    /// Shows the pending entries between two ids, both included, until `goes_on` says no.
    pub(crate) fn each_pending(
        &self,
        on: &Evaluation<'_>,
        stream: &Stream,
        (from, to): (Id, Id),
        mut goes_on: impl FnMut(Id, Pending) -> bool,
    ) -> Result<()> {
        let from = from.max(self.first);
        if self.pending == 0 || from > to {
            return Ok(());
        }
        let mut from = self.place(on, stream, from);
        let end = after(&self.place(on, stream, to));
        // Most ask for a few.
        let mut most = 16;
        loop {
            let page = on.changes.range(&from, &end, most)?;
            let is_last = page.len() < most;
            for (place, state) in page {
                let id = place[place.len() - 16..].try_into();
                let id = id.map(Id::from_be_bytes).map_err(|_| damaged())?;
                if !goes_on(id, Pending::decode(state).ok_or_else(damaged)?) {
                    return Ok(());
                }
                from = after(&place);
            }
            if is_last {
                return Ok(());
            }
            most = PAGE;
        }
    }
}

impl Consumer {
    fn decode(mut state: Bytes) -> Option<Consumer> {
        Some(Consumer {
            seen_ms: state.try_get_u64().ok()?,
            pending: state.try_get_u64().ok()?,
        })
    }
}

impl Pending {
    /// How long ago it was delivered.
    pub(crate) fn idle_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.delivered_ms)
    }

    fn encode(&self) -> Bytes {
        let mut state = BytesMut::with_capacity(16 + self.consumer.len());
        state.put_u64(self.delivered_ms);
        state.put_u64(self.count);
        state.put_slice(&self.consumer);
        state.freeze()
    }

    fn decode(mut state: Bytes) -> Option<Pending> {
        Some(Pending {
            delivered_ms: state.try_get_u64().ok()?,
            count: state.try_get_u64().ok()?,
            consumer: state,
        })
    }
}
