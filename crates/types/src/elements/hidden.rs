//! Hidden ranges: elements that have been deleted, but whose entries are still stored.
//!
//! A large trim writes one entry for the range of store keys that it deletes, and a *trim marker*
//! that tells the sweeper about the collection. Reads skip hidden ranges. A write into a hidden
//! range splits it around the written key, so everything in a hidden range is garbage, and the
//! sweeper does not need the key's metadata record.
//!
//! ```text
//!  entries:             a b c d e f g h
//!  after hiding b..g:   a[b c d e f]g h
//!  after writing d:     a[b c]d[e f]g h
//! ```
//!
//! The ranges of a collection are disjoint. Each is stored under its exclusive end, with its start
//! as the value, so the range that may contain a key is the first entry after that key. The marker's
//! value is a lower bound on all ranges. Bounds are stored without the collection's prefix.

use std::ops::Range;

use bytes::Bytes;

use super::markers::trim_marker;
use crate::store::changes::after;
use crate::store::key_layout::{ID, Tag, hash, is_part};
use crate::{Changes, Entry, ReadError, Table, Write};

type Result<T> = std::result::Result<T, ReadError>;

/// Returns the store key of the entry for a range that ends at the store key `end`.
fn entry_key(end: &[u8]) -> Bytes {
    let (collection, suffix) = end.split_at(ID.end);
    [collection, &[Tag::Hidden as u8], suffix].concat().into()
}

fn entry(range: &Range<Bytes>) -> Entry {
    (entry_key(&range.end), range.start.slice(ID.end..))
}

fn decode((key, start): Entry) -> Range<Bytes> {
    let (collection, tagged_end) = key.split_at(ID.end);
    let full = |suffix: &[u8]| Bytes::from([collection, suffix].concat());
    full(&start)..full(&tagged_end[1..])
}

/// Returns the first hidden range that ends at or after `key`.
fn first_from(table: &dyn Table, key: &[u8]) -> Result<Option<Range<Bytes>>> {
    let end = [&key[..ID.end], &[Tag::Hidden as u8 + 1]].concat();
    Ok(table.range(&entry_key(key), &end, 1)?.pop().map(decode))
}

/// Returns the hidden range that contains `key`.
pub(crate) fn containing(table: &dyn Table, key: &[u8]) -> Result<Option<Range<Bytes>>> {
    Ok(first_from(table, &after(key))?.filter(|hidden| hidden.start[..] <= *key))
}

/// Like [`Table::range`] within one collection, without hidden entries.
pub(crate) fn range(
    table: &dyn Table,
    from: &[u8],
    to: &[u8],
    max_count: usize,
) -> Result<Vec<Entry>> {
    let (mut entries, mut from) = (Vec::new(), Bytes::copy_from_slice(from));
    while entries.len() < max_count && from[..] < *to {
        let hidden = first_from(table, &after(&from))?;
        let stop = hidden.as_ref().map_or(to, |it| to.min(&it.start));
        if from[..] < *stop {
            entries.extend(table.range(&from, stop, max_count - entries.len())?);
        }
        match hidden {
            Some(hidden) => from = hidden.end,
            None => break,
        }
    }
    Ok(entries)
}

/// Like [`Table::range_back`] within one collection, without hidden entries.
pub(crate) fn range_back(
    table: &dyn Table,
    from: &[u8],
    to: &[u8],
    max_count: usize,
) -> Result<Vec<Entry>> {
    let (mut entries, mut to) = (Vec::new(), Bytes::copy_from_slice(to));
    while entries.len() < max_count && *from < to[..] {
        let mut hidden = first_from(table, &to)?.filter(|hidden| hidden.start < to);
        if hidden.is_none() {
            let before = table.range_back(&entry_key(from), &entry_key(&to), 1)?;
            hidden = before.into_iter().next().map(decode);
        }
        let stop = hidden.as_ref().map_or(from, |it| from.max(&it.end));
        if *stop < to[..] {
            entries.extend(table.range_back(stop, &to, max_count - entries.len())?);
        }
        match hidden {
            Some(hidden) => to = hidden.start,
            None => break,
        }
    }
    Ok(entries)
}

/// Hides `from..to`, which must not be empty. Returns the collection's trim marker if it is new.
pub(crate) fn hide(changes: &mut Changes<'_>, from: &[u8], to: &[u8]) -> Result<Option<Bytes>> {
    let mut merged = Bytes::copy_from_slice(from)..Bytes::copy_from_slice(to);
    let mut next = merged.start.clone();
    while let Some(other) = first_from(changes, &next)?.filter(|it| it.start <= merged.end) {
        changes.delete(entry_key(&other.end));
        next = after(&other.end);
        merged = merged.start.min(other.start)..merged.end.max(other.end);
    }
    let (key, start) = entry(&merged);
    changes.put(key, start.clone());
    let marker = trim_marker(from);
    let lower_bound = changes.get(&marker)?;
    if lower_bound.as_ref().is_none_or(|bound| start < *bound) {
        changes.put(marker.clone(), start);
    }
    Ok(lower_bound.is_none().then_some(marker))
}

/// Removes `key` from the hidden range that contains it, if any.
pub(crate) fn reveal(changes: &mut Changes<'_>, key: &Bytes) -> Result<()> {
    let Some(hidden) = containing(changes, key)? else {
        return Ok(());
    };
    changes.delete(entry_key(&hidden.end));
    for rest in [hidden.start..key.clone(), after(key)..hidden.end] {
        if !rest.is_empty() {
            let (key, start) = entry(&rest);
            changes.put(key, start);
        }
    }
    Ok(())
}

/// Returns the store key of the score entry that belongs to a rank entry, and the encoded score.
pub(crate) fn score_entry(rank_key: &Bytes) -> Option<Entry> {
    let score = ID.end + 1..ID.end + 9;
    let member = rank_key.get(score.end..)?;
    let collection = &rank_key[..ID.end];
    is_part(rank_key, Tag::Rank).then(|| {
        let key = [collection, &[Tag::Score as u8], &hash(member), member].concat();
        (key.into(), rank_key.slice(score))
    })
}

/// Returns the writes that delete up to `max_count` hidden elements of `collection`, and the next
/// value of its trim marker, which is `None` if no hidden range is left.
pub(crate) fn sweep_page(
    table: &dyn Table,
    collection: &[u8],
    lower_bound: &[u8],
    max_count: usize,
) -> Result<(Vec<Write>, Option<Bytes>)> {
    let mut reached = Bytes::from([collection, lower_bound].concat());
    let (mut writes, mut budget) = (Vec::new(), max_count.max(1));
    while budget > 0 {
        let Some(hidden) = first_from(table, &after(&reached))? else {
            return Ok((writes, None));
        };
        let page = table.range(&hidden.start, &hidden.end, budget)?;
        reached = match page.get(budget - 1) {
            Some((last, _)) => after(last),
            None => hidden.end.clone(),
        };
        budget -= page.len().max(1);
        for (key, _) in page {
            // A member that was added again since has another score, and keeps its score entry.
            if let Some((score_key, score)) = score_entry(&key)
                && table.get(&score_key)? == Some(score)
            {
                writes.push((score_key, None));
            }
            writes.push((key, None));
        }
        let start = (reached < hidden.end).then(|| reached.slice(ID.end..));
        writes.push((entry_key(&hidden.end), start));
    }
    Ok((writes, Some(reached.slice(ID.end..))))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::reclaim::sweep;
    use crate::{KeyPrefix, apply};

    fn key(number: u8) -> Bytes {
        KeyPrefix::default().part(1, 2, Tag::Element, &[&[number]])
    }

    proptest! {
        #[test]
        fn hidden_entries_read_as_deleted_during_writes_and_sweeps(
            steps in prop::collection::vec((0u8..4, 0u8..24, 0u8..24, 1usize..9), 1..60),
        ) {
            let mut table: BTreeMap<_, _> = (0..24).map(|it| (key(it), Bytes::new())).collect();
            let mut expected = table.clone();
            let marker = trim_marker(&key(0));
            for (kind, one, other, max_count) in steps {
                let (from, to) = (key(one.min(other)), key(one.max(other) + 1));
                let mut changes = Changes::new(&table);
                let writes = match kind {
                    0 => {
                        hide(&mut changes, &from, &to).unwrap();
                        expected.retain(|key, _| !(&from..&to).contains(&key));
                        changes.into_writes()
                    }
                    1 => sweep::sweep(&table, &marker, max_count).unwrap(),
                    _ => {
                        reveal(&mut changes, &key(one)).unwrap();
                        changes.put(key(one), key(other));
                        expected.insert(key(one), key(other));
                        changes.into_writes()
                    }
                };
                apply(&mut table, writes);
                prop_assert_eq!(
                    range(&table, &from, &to, max_count),
                    Table::range(&expected, &from, &to, max_count)
                );
                prop_assert_eq!(
                    range_back(&table, &from, &to, max_count),
                    expected.range_back(&from, &to, max_count)
                );
            }
            while table.contains_key(&marker) {
                let writes = sweep::sweep(&table, &marker, 3).unwrap();
                apply(&mut table, writes);
            }
            prop_assert_eq!(table, expected);
        }
    }
}
