//! Visits the slots of a shard in bounded steps, and skips runs of unused slots.

use std::ops::Range;

use rkv_types::ReadError;

/// After a search that skipped nothing, this many slots are visited without another. A full store
/// thus pays little for the searches.
const DENSE_RUN: u16 = 16;

/// Calls `visit` for up to `max_visits` of `slots`, in order, and returns the first slot that is
/// not covered. `next_used` returns the first slot from its argument onwards that may have entries.
pub(crate) fn visit_used(
    slots: Range<u16>,
    max_visits: usize,
    next_used: impl Fn(u16) -> Result<u16, ReadError>,
    mut visit: impl FnMut(u16) -> Result<(), ReadError>,
) -> Result<u16, ReadError> {
    let (mut slot, mut search_at) = (slots.start, slots.start);
    for _ in 0..max_visits {
        if (search_at..slots.end).contains(&slot) {
            let used = next_used(slot)?;
            search_at = slot + if used > slot { 0 } else { DENSE_RUN };
            slot = used.clamp(slot, slots.end);
        }
        if slot >= slots.end {
            break;
        }
        visit(slot)?;
        slot += 1;
    }
    Ok(slot)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_used_slot_is_visited_once(
            used in prop::collection::btree_set(0u16..300, 0..100),
            max_visits in 1usize..40,
        ) {
            let next_used = |slot| Ok(used.range(slot..).next().copied().unwrap_or(u16::MAX));
            let (mut next, mut visited) = (10, Vec::new());
            while next < 250 {
                let before = visited.len();
                let visit = |slot| {
                    visited.push(slot);
                    Ok(())
                };
                next = visit_used(next..250, max_visits, next_used, visit).unwrap();
                prop_assert!(visited.len() - before <= max_visits);
            }
            prop_assert_eq!(next, 250);
            prop_assert!(visited.len() <= used.len() * usize::from(DENSE_RUN));
            visited.retain(|slot| used.contains(slot));
            prop_assert_eq!(visited, Vec::from_iter(used.range(10..250).copied()));
        }
    }
}
