//! The building blocks of unions, intersections and differences of sets and sorted sets.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::Evaluation;
use crate::encoding::entry_buffer::EntryBuffer;
use crate::error::Result;
use crate::values::members::Members;

/// A point read costs about as much as visiting this many members.
const LOOKUP_COST: u64 = 6;
/// The maximum number of names for which a union reserves capacity.
const MAX_RESERVED: u64 = 1 << 14;

/// Distinct names in the order of their first appearance.
pub(crate) struct Union {
    pub(crate) names: EntryBuffer,
    /// The hash and the index of each name. It is never iterated.
    index: HashTable<(u64, usize)>,
}

impl Union {
    pub(crate) fn expecting(count: u64) -> Union {
        Union {
            names: EntryBuffer::expecting(count),
            index: HashTable::with_capacity(count.min(MAX_RESERVED) as usize),
        }
    }

    /// Adds a name unless it is present. Returns its index.
    #[inline]
    pub(crate) fn add(&mut self, on: &Evaluation<'_>, name: &[u8]) -> Result<usize> {
        let (hash, new) = (xxh3_64_with_seed(name, on.context.seed), self.names.len());
        let is_name = |(_, at): &(u64, usize)| self.names.get(*at).0 == name;
        match self.index.entry(hash, is_name, |(hash, _)| *hash) {
            Entry::Occupied(existing) => Ok(existing.get().1),
            Entry::Vacant(free) => {
                on.collect(&mut self.names, name, &[])?;
                free.insert((hash, new));
                Ok(new)
            }
        }
    }
}

/// Passes the index of each candidate that is in `set` to `on_match`, with its value in `set`.
/// Reads the whole set only if that is cheaper than a lookup per candidate.
pub(crate) fn find_matches(
    on: &Evaluation<'_>,
    candidates: &EntryBuffer,
    set: &Members,
    mut on_match: impl FnMut(usize, &[u8]),
) -> Result<()> {
    if set.len() > LOOKUP_COST * candidates.len() as u64 {
        for (at, (name, _)) in candidates.iter().enumerate() {
            set.see(on, name, |value| on_match(at, value))?;
        }
        return Ok(());
    }
    on.spend(candidates.len() as u64 / 8, candidates.name_bytes())?;
    if set.merge_with(on, candidates, &mut on_match)? {
        return Ok(());
    }
    let hash = |name: &[u8]| xxh3_64_with_seed(name, on.context.seed);
    let mut index = HashTable::with_capacity(candidates.len());
    for (at, (name, _)) in candidates.iter().enumerate() {
        index.insert_unique(hash(name), at, |at| hash(candidates.get(*at).0));
    }
    set.visit_unordered(on, |name, value| {
        if let Some(at) = index.find(hash(name), |at| candidates.get(*at).0 == name) {
            on_match(*at, value);
        }
        Ok(true)
    })
}

/// Keeps the candidates that are in all of `sets`, or without `is_member` those that are in none.
pub(crate) fn filter(
    on: &Evaluation<'_>,
    candidates: &mut EntryBuffer,
    sets: &[Members],
    is_member: bool,
) -> Result<()> {
    for set in sets.iter().filter(|set| is_member || set.len() > 0) {
        let mut matches = vec![false; candidates.len()];
        find_matches(on, candidates, set, |at, _| matches[at] = true)?;
        candidates.retain_at(|at| matches[at] == is_member);
    }
    Ok(())
}

/// Returns the size of the intersection, but at most `limit`, at which it stops reading.
pub(crate) fn count_common(
    on: &Evaluation<'_>,
    mut sets: Vec<Members>,
    limit: usize,
) -> Result<usize> {
    sets.sort_by_key(Members::len);
    let Some((smallest, others)) = sets.split_first() else {
        return Ok(0);
    };
    if let [other] = others
        && smallest.len() <= limit as u64
        && other.len() <= LOOKUP_COST * smallest.len()
        && let Some(count) = on.briefly(|| smallest.count_shared(on, other))?
    {
        return Ok(count);
    }
    let (mut count, mut from, mut page_size) = (0, 0, limit);
    loop {
        let (mut page, next) = on.briefly(|| smallest.page(on, from, page_size))?;
        filter(on, &mut page, others, true)?;
        count += page.len();
        if count >= limit || next == 0 {
            return Ok(count.min(limit));
        }
        (from, page_size) = (next, page_size.saturating_mul(2));
    }
}
