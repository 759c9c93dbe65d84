//! Reads all elements of a collection, or a page of them.

use std::cmp::Ordering;
use std::ops::Range;

use super::{Members, PAGE, Parts, UNIFORM, is_hidden, name_of, tag};
use crate::Evaluation;
use crate::elements::{Elements, Order, hidden};
use crate::encoding::entry_buffer::EntryBuffer;
use crate::encoding::head::{Split, Type};
use crate::error::Result;
use crate::store::key_layout::{HASH_BYTES, ID, Tag, hash, joined};
use crate::values::member_order::{self, is_intset, is_listpack, is_sequenced, without_number};

/// The hash of a name, and its place in a buffer.
type HashedName = (u64, Range<usize>);

impl Members {
    /// Returns all names with their values. A small hash or set is in the order of Redis.
    pub(crate) fn all(&self, on: &Evaluation<'_>) -> Result<EntryBuffer> {
        let mut all = self.unsorted(on)?;
        if is_intset(self.kind, &all) {
            member_order::sort_leading_integers(&mut all);
        }
        Ok(all)
    }

    /// Like [`Members::all`], but does not sort a set of integers.
    pub(super) fn unsorted(&self, on: &Evaluation<'_>) -> Result<EntryBuffer> {
        match &self.parts {
            Parts::Split(split) if !is_sequenced(split) => {
                let mut all = EntryBuffer::expecting(split.count);
                self.visit_unordered(on, |name, value| {
                    on.collect(&mut all, name, value).map(|()| true)
                })?;
                Ok(all)
            }
            _ => Ok(self.page(on, 0, usize::MAX)?.0),
        }
    }

    /// Passes each name and value to `visit`, in the order of [`Members::all`]. It must not read
    /// the table.
    pub(crate) fn visit(
        &self,
        on: &Evaluation<'_>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
    ) -> Result<()> {
        let needs_sorting = match &self.parts {
            Parts::Packed(parts) => is_intset(self.kind, parts),
            Parts::Split(split) => {
                is_sequenced(split)
                    || self.kind == Type::Set && split.count <= member_order::MAX_INTEGERS
            }
        };
        if !needs_sorting {
            return self.visit_unordered(on, |name, value| visit(name, value).map(|()| true));
        }
        let all = on.briefly(|| self.all(on))?;
        all.iter().try_for_each(|(name, value)| visit(name, value))
    }

    /// Like [`Members::visit`], in the cheapest order, until `visit` returns `false`.
    pub(crate) fn visit_unordered(
        &self,
        on: &Evaluation<'_>,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        let mut visit_page = |page: &EntryBuffer| {
            let mut results = page.iter().map(|(name, value)| visit(name, value));
            results
                .find(|result| !matches!(result, Ok(true)))
                .unwrap_or(Ok(true))
        };
        match &self.parts {
            Parts::Packed(parts) => {
                on.spend(parts.len() as u64, 0)?;
                visit_page(parts).map(drop)
            }
            Parts::Split(_) if self.has_expired_fields(on) => {
                let mut from = 0;
                loop {
                    let (page, next) = on.briefly(|| self.page(on, from, PAGE))?;
                    if !visit_page(&page)? || next == 0 {
                        return Ok(());
                    }
                    from = next;
                }
            }
            Parts::Split(split) => {
                self.visit_stored(on, split, 0, split.count + 1, |key, stored| {
                    visit(name_of(key), without_number(split, stored))
                })
            }
        }
    }

    /// Does the work of [`find_matches`](crate::values::algebra::find_matches) by a merge, which
    /// reads only the range between the first and the last candidate. Returns `false` without
    /// reading unless both sides are in the order of the store.
    pub(crate) fn merge_with(
        &self,
        on: &Evaluation<'_>,
        candidates: &EntryBuffer,
        mut on_match: impl FnMut(usize, &[u8]),
    ) -> Result<bool> {
        let Parts::Split(split) = &self.parts else {
            return Ok(false);
        };
        let mut sorted: Vec<(u64, &[u8])> = Vec::with_capacity(candidates.len());
        for at in 0..candidates.len() {
            let (name, _) = candidates.get(at);
            let position = (hash_number(hash(name)), name);
            if sorted.last().is_some_and(|last| *last >= position) {
                return Ok(false);
            }
            sorted.push(position);
        }
        let (from, mut at) = (sorted.first().map_or(0, |(hash, _)| *hash), 0);
        self.visit_stored(on, split, from, split.count + 1, |key, stored| {
            let position = (hash_in(key), name_of(key));
            while let Some(candidate) = sorted.get(at) {
                match candidate.cmp(&position) {
                    Ordering::Less => at += 1,
                    Ordering::Equal => {
                        on_match(at, without_number(split, stored));
                        at += 1;
                        break;
                    }
                    Ordering::Greater => break,
                }
            }
            Ok(at < sorted.len())
        })?;
        Ok(true)
    }

    /// Counts the common members of two sets or sorted sets by a merge on their stored hashes.
    /// Returns `None` without reading if either is packed.
    pub(crate) fn count_shared(
        &self,
        on: &Evaluation<'_>,
        other: &Members,
    ) -> Result<Option<usize>> {
        let (Parts::Split(split), Parts::Split(other_split)) = (&self.parts, &other.parts) else {
            return Ok(None);
        };
        let reserved = split.count.min(1_024) as usize;
        let mut members: Vec<HashedName> = Vec::with_capacity(reserved);
        let mut names: Vec<u8> = Vec::with_capacity(16 * reserved);
        self.visit_stored(on, split, 0, split.count + 1, |key, _| {
            let (start, name) = (names.len(), name_of(key));
            on.hold_element(name.len())?;
            names.extend_from_slice(name);
            members.push((hash_in(key), start..names.len()));
            Ok(true)
        })?;
        let from = members.first().map_or(0, |(hash, _)| *hash);
        let (mut at, mut count) = (0_usize, 0_usize);
        other.visit_stored(on, other_split, from, other_split.count + 1, |key, _| {
            let hash = hash_in(key);
            while members.get(at).is_some_and(|it| it.0 < hash) {
                at += 1;
            }
            while let Some((_, name)) = members.get(at).filter(|it| it.0 == hash) {
                match names[name.start..name.end].cmp(name_of(key)) {
                    Ordering::Less => {}
                    Ordering::Equal => count += 1,
                    Ordering::Greater => break,
                }
                at += 1;
            }
            Ok(at < members.len())
        })?;
        Ok(Some(count))
    }

    /// Returns a page of about the requested size, starting at hash `from`, and the hash at which
    /// to resume, which is 0 at the end. A small collection is one page, in the order of Redis.
    pub(crate) fn scan(
        &self,
        on: &Evaluation<'_>,
        from: u64,
        max_count: usize,
    ) -> Result<(EntryBuffer, u64)> {
        let (mut page, mut next) = self.page(on, from, max_count)?;
        let is_compact = |elements: &EntryBuffer| match self.kind {
            Type::SortedSet => {
                self.len() <= member_order::max_count(self.kind) && is_listpack(self.kind, elements)
            }
            kind => self.len() <= member_order::MAX_INTEGERS && is_intset(kind, elements),
        };
        // Whether these are small depends on all their elements, which may be long.
        let mut is_small = from == 0 && is_compact(&page);
        while is_small && next != 0 {
            let (more, following) = self.page(on, next, max_count)?;
            is_small = is_compact(&more);
            more.iter().for_each(|(name, value)| page.push(name, value));
            next = following;
        }
        match self.kind {
            Type::SortedSet if is_small => {
                page.sort_first(page.len(), |(name, score)| (score, name))
            }
            _ if is_small => member_order::sort_leading_integers(&mut page),
            _ => {}
        }
        Ok((page, next))
    }

    /// Like [`Members::scan`], but returns only packed and sequenced collections whole.
    pub(crate) fn page(
        &self,
        on: &Evaluation<'_>,
        from: u64,
        max_count: usize,
    ) -> Result<(EntryBuffer, u64)> {
        let (split, from, max_count) = match &self.parts {
            Parts::Packed(parts) => return Ok((parts.clone(), 0)),
            Parts::Split(split) if is_sequenced(split) => (split, 0, usize::MAX),
            Parts::Split(split) => (split, from, max_count.max(1)),
        };
        let expected = split.count.min(max_count as u64);
        let (mut page, mut last, mut next) = (EntryBuffer::expecting(expected), 0, 0);
        self.visit_stored(on, split, from, expected + 1, |key, stored| {
            // Keep names with the same hash in the same page.
            let hash = hash_in(key);
            if page.len() >= max_count && hash != last {
                next = hash;
                return Ok(false);
            }
            last = hash;
            on.collect(&mut page, name_of(key), stored).map(|()| true)
        })?;
        self.retain_live(on, &mut page)?;
        if is_sequenced(split) {
            member_order::restore_sequence(&mut page);
        }
        Ok((page, next))
    }

    /// Like [`Elements::visit`] for the entries from the hash `from` on. Skips hidden members, but
    /// not expired fields.
    pub(super) fn visit_stored(
        &self,
        on: &Evaluation<'_>,
        split: &Split,
        from: u64,
        expected: u64,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        let [0, 0, hash @ ..] = from.to_be_bytes() else {
            return Ok(());
        };
        let elements = Elements::of(&self.key, split);
        let mut end = elements.stem(on, tag(self.kind));
        let from = joined(&[&end, &hash]);
        end[ID.end] += 1;
        if !split.has_hidden {
            return elements.visit(on, (&from, &end), Order::Ascending, expected, visit);
        } else if split.count > UNIFORM {
            return elements.walk(
                on,
                (&from, &end),
                Order::Ascending,
                expected,
                |(key, score)| {
                    Ok(is_hidden(on, elements, name_of(&key), &score)? || visit(&key, &score)?)
                },
            );
        }
        // Nearly all entries may be those of hidden members, which the score index skips.
        let (first, end) = (elements.stem(on, Tag::Rank), elements.stem(on, Tag::Block));
        let ranks = elements.range(on, (&first, &end), Order::Ascending, usize::MAX)?;
        let mut scores =
            Vec::from_iter(ranks.iter().filter_map(|(key, _)| hidden::score_entry(key)));
        scores.retain(|(key, _)| key[..] >= *from);
        scores.sort();
        for (key, score) in scores {
            if !visit(&key, &score)? {
                break;
            }
        }
        Ok(())
    }
}

/// Returns the hash of the name in an element's store key.
#[inline]
pub(super) fn hash_in(key: &[u8]) -> u64 {
    let hash = key.get(ID.end + 1..).and_then(<[u8]>::first_chunk);
    hash.copied().map_or(0, hash_number)
}

#[inline]
fn hash_number([a, b, c, d, e, f]: [u8; HASH_BYTES]) -> u64 {
    u64::from_be_bytes([0, 0, a, b, c, d, e, f])
}
