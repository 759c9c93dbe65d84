//! The TTLs of an open hash. [`crate::encoding::field_ttls`] describes how they are stored.
//!
//! An expired field is invisible to all commands, whether or not it is still stored. A packed hash
//! drops such fields when it is opened. A large one keeps them until they are overwritten or
//! [`Members::delete_expired`] reaches them, and reads check a field's TTL only while there are any.

use bytes::{Buf, Bytes};

use super::{Members, Parts, name_of};
use crate::elements::{Elements, Order};
use crate::encoding::entry_buffer::EntryBuffer;
use crate::encoding::field_ttls::{
    FieldExpiry, PackedTimes, Position, corrupt, pack_with_times, unpack_with_times,
};
use crate::encoding::head::Body;
use crate::error::{Result, reject};
use crate::store::changes::after;
use crate::store::key_layout::{ID, Tag, hash};
use crate::{Entry, Evaluation, Format, ReadError, Table};

/// The number of entries that a search of the time index reads first.
const FIRST_PAGE: u64 = 16;
/// The bytes of field names after which [`Members::delete_expired`] stops.
const MAX_EXPIRED_BYTES: usize = 256 << 10;

/// The TTLs of a collection's elements. Only a hash has any.
#[derive(Debug, Default)]
pub(super) enum Ttls {
    #[default]
    None,
    Packed {
        times: PackedTimes,
        /// The number of expired fields that were dropped.
        dropped: usize,
    },
    Split(OpenIndex),
}

/// The time index of a large hash, which is never empty.
#[derive(Debug)]
pub(super) struct OpenIndex {
    elements: Elements,
    index: FieldExpiry,
    /// Whether the first and the last entry may have been deleted. The bounds are still valid, and
    /// are made exact when the hash is saved.
    is_loose: [bool; 2],
    /// The number of expired fields, after [`Members::count_expired`].
    expired: u64,
}

/// Returns the position and the field in a store key of the time index.
fn decode_time_key(key: &Bytes) -> Result<(Position, Bytes), ReadError> {
    let mut rest = key.slice(ID.end + 1..);
    Ok((Position::decode(&mut rest).ok_or_else(corrupt)?, rest))
}

impl OpenIndex {
    fn new(elements: Elements, index: FieldExpiry) -> OpenIndex {
        OpenIndex {
            elements,
            index,
            is_loose: [false; 2],
            expired: 0,
        }
    }

    fn has_expired(&self, on: &Evaluation<'_>) -> bool {
        self.index.first_ms() <= on.context.expiry_clock_ms()
    }

    fn ttl_key(&self, on: &Evaluation<'_>, name: &[u8]) -> Bytes {
        self.elements.key(on, Tag::FieldTtl, &[&hash(name), name])
    }

    fn time_key(&self, on: &Evaluation<'_>, position: Position, name: &[u8]) -> Bytes {
        self.elements.key(on, Tag::FieldTime, &[&position.0, name])
    }

    /// Returns the store keys before the first entry, between the expired and the live entries, and
    /// after the last entry.
    fn bounds(&self, on: &Evaluation<'_>) -> [Bytes; 3] {
        let [first, end] = [self.index.first, self.index.last.next()];
        let [first, end] = [first, end].map(|position| self.time_key(on, position, &[]));
        let later = (on.context.expiry_clock_ms() + 1).to_be_bytes();
        let live = self.elements.key(on, Tag::FieldTime, &[&later]);
        [first.clone(), live.max(first).min(end.clone()), end]
    }

    fn get(&self, on: &Evaluation<'_>, name: &[u8]) -> Result<Option<u64>> {
        let time = on.changes.get(&self.ttl_key(on, name))?;
        let time = time.map(|mut time| time.try_get_u64().map_err(|_| corrupt()));
        Ok(time.transpose()?)
    }

    /// Changes the expiry time of a field.
    fn set(&mut self, on: &mut Evaluation<'_>, name: &[u8], from: Option<u64>, to: Option<u64>) {
        if from == to {
            return;
        }
        if let Some(position) = from.map(|ms| Position::new(ms, name)) {
            on.changes.delete(self.time_key(on, position, name));
            self.index.count = self.index.count.saturating_sub(1);
            self.is_loose[0] |= position == self.index.first;
            self.is_loose[1] |= position == self.index.last;
        }
        let ttl_key = self.ttl_key(on, name);
        let Some(ms) = to else {
            return on.changes.delete(ttl_key);
        };
        let (position, time) = (Position::new(ms, name), ms.to_be_bytes());
        let (time_key, time) = (self.time_key(on, position, name), on.changes.join(&[&time]));
        on.changes.put(ttl_key, time);
        on.changes.put(time_key, Bytes::new());
        self.index.count += 1;
        if self.index.count == 1 || position <= self.index.first {
            (self.index.first, self.is_loose[0]) = (position, false);
        }
        if self.index.count == 1 || position >= self.index.last {
            (self.index.last, self.is_loose[1]) = (position, false);
        }
    }

    /// Moves loose bounds to the first and the last entry.
    fn tighten(&mut self, on: &Evaluation<'_>) -> Result<(), ReadError> {
        let position = |page: Vec<Entry>| -> Result<Position, ReadError> {
            Ok(decode_time_key(&page.first().ok_or_else(corrupt)?.0)?.0)
        };
        if self.is_loose != [false; 2] {
            let [first, _, end] = self.bounds(on);
            if self.is_loose[0] {
                self.index.first = position(on.changes.range(&first, &end, 1)?)?;
            }
            if self.is_loose[1] {
                self.index.last = position(on.changes.range_back(&first, &end, 1)?)?;
            }
        }
        Ok(())
    }

    /// Passes the expired fields to `visit`, earliest first, until it returns `false`.
    fn each_expired(
        &self,
        on: &Evaluation<'_>,
        mut visit: impl FnMut(Position, Bytes) -> bool,
    ) -> Result<()> {
        let [first, live, _] = self.bounds(on);
        let order = Order::Ascending;
        (self.elements).walk(on, (&first, &live), order, FIRST_PAGE, |(key, _)| {
            let (position, name) = decode_time_key(&key)?;
            Ok(on.has_passed(position.expires_at_ms()) && visit(position, name))
        })
    }

    /// Removes the expired fields from a page of consecutive fields. The TTLs are stored in the same
    /// order, so one range read finds those of the whole page.
    fn retain_live(&self, on: &Evaluation<'_>, page: &mut EntryBuffer) -> Result<()> {
        let (Some((first, _)), Some((last, _))) = (page.iter().next(), page.iter().next_back())
        else {
            return Ok(());
        };
        let (from, to) = (self.ttl_key(on, first), after(&self.ttl_key(on, last)));
        let mut ttls = on.changes.range(&from, &to, page.len())?.into_iter();
        let mut next = ttls.next();
        page.retain(|(name, _)| {
            let Some((_, mut time)) = next.take_if(|(key, _)| name_of(key) == name) else {
                return true;
            };
            next = ttls.next();
            !time.try_get_u64().is_ok_and(|ms| on.has_passed(ms))
        });
        Ok(())
    }
}

impl Members {
    /// Reads the body of a hash with field TTLs.
    pub(super) fn with_ttls(
        mut self,
        on: &Evaluation<'_>,
        body: Body,
        index: FieldExpiry,
    ) -> Result<Members> {
        match body {
            Body::Inline(body) => {
                let (mut fields, mut times) = unpack_with_times(body)?;
                let stored = fields.len();
                fields.retain(|(name, _)| !times.get(name).is_some_and(|ms| on.has_passed(*ms)));
                times.retain(|_, ms| *ms > on.context.expiry_clock_ms());
                let dropped = stored - fields.len();
                (self.parts, self.ttls) = (Parts::Packed(fields), Ttls::Packed { times, dropped });
            }
            Body::Split(split) => {
                self.ttls = Ttls::Split(OpenIndex::new(Elements::of(&self.key, &split), index));
                self.parts = Parts::Split(split);
            }
        }
        Ok(self)
    }

    /// Returns the body of the metadata record and the times of its fields; `None` if no field has a
    /// TTL.
    pub(super) fn body_with_ttls(
        &mut self,
        on: &mut Evaluation<'_>,
    ) -> Option<(Body, FieldExpiry)> {
        match (&self.parts, &mut self.ttls) {
            (Parts::Packed(fields), Ttls::Packed { times, .. }) => {
                let position = |(name, ms): (&Bytes, &u64)| Position::new(*ms, name);
                let expiry = FieldExpiry {
                    count: times.len() as u64,
                    first: position(times.iter().min_by_key(|it| it.1)?),
                    last: position(times.iter().max_by_key(|it| it.1)?),
                    all_expire: times.len() == fields.len(),
                };
                Some((Body::Inline(pack_with_times(fields, times)), expiry))
            }
            (Parts::Split(split), Ttls::Split(open)) => {
                if let Err(error) = open.tighten(on) {
                    on.fail_later(error);
                }
                open.index.all_expire = open.index.count == split.count;
                Some((Body::Split(split.clone()), open.index))
            }
            _ => None,
        }
    }

    /// Moves the TTLs of a hash that has just been split to separate entries.
    pub(super) fn split_ttls(&mut self, on: &mut Evaluation<'_>) {
        if let Ttls::Packed { times, .. } = std::mem::take(&mut self.ttls) {
            for (name, ms) in times {
                self.change_ttl(on, &name, None, Some(ms));
            }
        }
    }

    /// Returns the time index if some expired fields may still be stored.
    fn with_expired(&self, on: &Evaluation<'_>) -> Option<&OpenIndex> {
        match &self.ttls {
            Ttls::Split(open) if open.has_expired(on) => Some(open),
            _ => None,
        }
    }

    pub(super) fn has_expired_fields(&self, on: &Evaluation<'_>) -> bool {
        self.with_expired(on).is_some()
    }

    pub(super) fn is_expired(&self, on: &Evaluation<'_>, name: &[u8]) -> Result<bool> {
        match self.with_expired(on) {
            Some(open) => Ok(open.get(on, name)?.is_some_and(|ms| on.has_passed(ms))),
            None => Ok(false),
        }
    }

    /// Removes the expired fields from a page of consecutive fields.
    pub(super) fn retain_live(&self, on: &Evaluation<'_>, page: &mut EntryBuffer) -> Result<()> {
        let open = self.with_expired(on);
        open.map_or(Ok(()), |open| open.retain_live(on, page))
    }

    /// Returns the number of fields with a TTL.
    pub(crate) fn ttl_count(&self) -> u64 {
        match &self.ttls {
            Ttls::None => 0,
            Ttls::Packed { times, .. } => times.len() as u64,
            Ttls::Split(open) => open.index.count,
        }
    }

    /// Returns the expiry time of a field that exists; `None` if it has no TTL.
    pub(crate) fn expiry(&self, on: &Evaluation<'_>, name: &[u8]) -> Result<Option<u64>> {
        match &self.ttls {
            Ttls::None => Ok(None),
            Ttls::Packed { times, .. } => Ok(times.get(name).copied()),
            Ttls::Split(open) => open.get(on, name),
        }
    }

    /// Sets or removes the TTL of a field that exists. The time must be in the future, and the
    /// command must have passed [`Evaluation::check_field_ttls`] before its first write.
    pub(crate) fn set_expiry(
        &mut self,
        on: &mut Evaluation<'_>,
        name: &Bytes,
        expires_at_ms: Option<u64>,
    ) -> Result<()> {
        let before = self.expiry(on, name)?;
        self.change_ttl(on, name, before, expires_at_ms);
        Ok(())
    }

    /// Like [`Members::set_expiry`], for a caller that knows the current expiry time.
    pub(crate) fn change_ttl(
        &mut self,
        on: &mut Evaluation<'_>,
        name: &[u8],
        from: Option<u64>,
        to: Option<u64>,
    ) {
        if from.is_none() && to.is_none() {
            return;
        }
        self.is_changed = true;
        let ttls = match (std::mem::take(&mut self.ttls), &self.parts) {
            (Ttls::None, Parts::Packed(_)) => Ttls::Packed {
                times: PackedTimes::new(),
                dropped: 0,
            },
            (Ttls::None, Parts::Split(split)) => {
                let elements = Elements::of(&self.key, split);
                Ttls::Split(OpenIndex::new(elements, FieldExpiry::default()))
            }
            (ttls, _) => ttls,
        };
        self.ttls = ttls;
        match (&mut self.ttls, to) {
            (Ttls::Packed { times, .. }, Some(ms)) => {
                times.insert(Bytes::copy_from_slice(name), ms);
            }
            (Ttls::Packed { times, .. }, None) => drop(times.remove(name)),
            (Ttls::Split(open), _) => {
                open.set(on, name, from, to);
                if open.index.count == 0 {
                    self.ttls = Ttls::None;
                }
            }
            (Ttls::None, _) => {}
        }
    }

    /// Sets the value of `name`, removes its TTL and returns the previous value.
    #[inline]
    pub(crate) fn put(
        &mut self,
        on: &mut Evaluation<'_>,
        name: &Bytes,
        value: Bytes,
    ) -> Result<Option<Bytes>> {
        self.put_expiring(on, name, value, None)
    }

    /// Like [`Members::put`], and sets the expiry time. See [`Members::set_expiry`].
    #[inline]
    pub(crate) fn put_expiring(
        &mut self,
        on: &mut Evaluation<'_>,
        name: &Bytes,
        value: Bytes,
        expires_at_ms: Option<u64>,
    ) -> Result<Option<Bytes>> {
        if matches!(self.ttls, Ttls::None) && expires_at_ms.is_none() {
            return self.put_stored(on, name, value);
        }
        let before = self.put_stored(on, name, value)?;
        let time = match before {
            Some(_) => self.expiry(on, name)?,
            None => None,
        };
        self.change_ttl(on, name, time, expires_at_ms);
        let has_expired = time.is_some_and(|ms| on.has_passed(ms));
        on.counts.expired_fields += u64::from(has_expired);
        Ok(before.filter(|_| !has_expired))
    }

    /// Sets the value of `name`, and keeps its TTL unless it has expired.
    pub(crate) fn put_keeping_ttl(
        &mut self,
        on: &mut Evaluation<'_>,
        name: &Bytes,
        value: Bytes,
    ) -> Result<()> {
        match self.is_expired(on, name)? {
            true => self.put(on, name, value).map(drop),
            false => self.put_stored(on, name, value).map(drop),
        }
    }

    /// Deletes `name` and returns its value. An expired field is left to active expiry.
    #[inline]
    pub(crate) fn delete(&mut self, on: &mut Evaluation<'_>, name: &[u8]) -> Result<Option<Bytes>> {
        let time = self.expiry(on, name)?;
        if time.is_some_and(|ms| on.has_passed(ms)) {
            return Ok(None);
        }
        self.change_ttl(on, name, time, None);
        self.delete_stored(on, name)
    }

    /// Deletes up to `max_count` expired fields of a large hash, or all those of a packed one. Returns
    /// their number.
    pub(crate) fn delete_expired(
        &mut self,
        on: &mut Evaluation<'_>,
        max_count: usize,
    ) -> Result<usize> {
        let open = match &mut self.ttls {
            Ttls::None => return Ok(0),
            Ttls::Packed { dropped, .. } => {
                self.is_changed |= *dropped > 0;
                return Ok(*dropped);
            }
            Ttls::Split(open) => open,
        };
        let (mut expired, mut bytes) = (Vec::new(), 0);
        open.each_expired(on, |position, name| {
            bytes += name.len();
            expired.push((position, name));
            expired.len() < max_count && bytes < MAX_EXPIRED_BYTES
        })?;
        if let Some((position, _)) = expired.last() {
            (open.index.first, open.is_loose[0]) = (*position, true);
        }
        let elements = open.elements;
        for (position, name) in &expired {
            self.change_ttl(on, name, Some(position.expires_at_ms()), None);
            on.changes
                .delete(super::entry(on, elements, self.kind, name));
        }
        if let Parts::Split(split) = &mut self.parts {
            split.count = (split.count.checked_sub(expired.len() as u64)).ok_or_else(corrupt)?;
        }
        on.counts.expired_fields += expired.len() as u64;
        Ok(expired.len())
    }

    /// Returns the number of expired fields that saving a packed hash deletes.
    pub(super) fn dropped(&self) -> u64 {
        match self.ttls {
            Ttls::Packed { dropped, .. } => dropped as u64,
            _ => 0,
        }
    }

    /// Excludes the expired fields that are still stored from [`Members::len`], which takes one read
    /// for each. The hash must not be written afterwards.
    pub(crate) fn count_expired(mut self, on: &Evaluation<'_>) -> Result<Members> {
        if let Ttls::Split(open) = &mut self.ttls
            && open.has_expired(on)
        {
            let mut expired = 0;
            open.each_expired(on, |_, _| {
                expired += 1;
                true
            })?;
            open.expired = expired;
        }
        Ok(self)
    }

    /// Returns the result of [`Members::count_expired`].
    pub(super) fn counted_expired(&self) -> u64 {
        match &self.ttls {
            Ttls::Split(open) => open.expired,
            _ => 0,
        }
    }

    /// Returns whether separate picks would mostly find expired fields.
    pub(super) fn is_mostly_expired(&self) -> bool {
        self.counted_expired() > self.len()
    }

    /// Returns the time at which the next live field expires.
    pub(crate) fn next_expiry_ms(&self, on: &Evaluation<'_>) -> Result<Option<u64>> {
        Ok(match &self.ttls {
            Ttls::None => None,
            Ttls::Packed { times, .. } => times.values().min().copied(),
            Ttls::Split(open) => {
                let [_, live, end] = open.bounds(on);
                let next = on.changes.range(&live, &end, 1)?.pop();
                let next = next.map(|(key, _)| decode_time_key(&key)).transpose()?;
                next.map(|(position, _)| position.expires_at_ms())
            }
        })
    }
}

impl Evaluation<'_> {
    /// Fails unless the data format allows field TTLs.
    pub(crate) fn check_field_ttls(&self) -> Result<()> {
        match self.context.format >= Format::V2 {
            true => Ok(()),
            false => reject(
                "ERR hash field TTLs require data format 2: upgrade all nodes, then run 'rkv cluster upgrade'",
            ),
        }
    }
}
