//! Invariant 59: no step of a node reads or deletes a number of quorum entries that grows with the
//! data.
//!
//! Timers, ring changes, write completions and messages without a page read no range of entries at
//! all. A slice reads a few pages, which must have been fetched if the disk is always slow. The first
//! elements of a collection count as one entry. Commands are bounded by their own limits, and a boot
//! may read anything. Nothing else is exempt.

use std::ops::Range;

use parking_lot::Mutex;
use rkv_storage::steps::{self, CurrentStep, StepKind};
use rkv_storage::{Space, StoreKey};

/// The entries in a page of background work, in the runs that shrink it.
pub(crate) const SMALL_PAGE_ENTRIES: usize = 4;
/// The most such pages that a slice reads: the chunks of one request, and one more entry of each.
const MAX_SLICE_PAGES: usize = 8;
/// The most elements that a slice reads to find whether a collection is empty. Small pages do not
/// lower this limit, because it also decides which collections can be reaped.
const MAX_INSPECTED_ELEMENTS: usize = 64;
/// The service whose entries are those of the Raft keyspaces.
const RAFT_SERVICE: u8 = 2;

/// Observes the range reads and range deletions of one disk.
#[derive(Default)]
pub(crate) struct BoundedSteps(Mutex<State>);

#[derive(Default)]
struct State {
    has_small_pages: bool,
    /// The last slice, and the number of entries that it has read.
    slice: Option<(CurrentStep, usize)>,
    violation: Option<String>,
}

impl BoundedSteps {
    /// Records that the node's pages have [`SMALL_PAGE_ENTRIES`].
    pub(crate) fn expect_small_pages(&self) {
        self.0.lock().has_small_pages = true;
    }

    /// Records that a page of `entries` was read from `range`.
    pub(crate) fn read(
        &self,
        range: Range<&[u8]>,
        entries: usize,
        is_fetched: impl FnOnce() -> bool,
    ) {
        let counted = match is_whole_collection(&range) && entries <= MAX_INSPECTED_ELEMENTS {
            true => entries.min(1),
            false => entries,
        };
        self.touched(range.start, counted, is_fetched);
    }

    /// Records that `entries` were read or deleted from `start` on.
    pub(crate) fn touched(&self, start: &[u8], entries: usize, is_fetched: impl FnOnce() -> bool) {
        let is_replica = matches!(
            StoreKey::space_of(start),
            Some(Space::Data | Space::Hint | Space::Foreign)
        );
        let is_quorum = is_replica && start.get(1) != Some(&RAFT_SERVICE);
        let Some(step) = steps::current().filter(|_| is_quorum) else {
            return;
        };
        let state = &mut *self.0.lock();
        let problem = match step.kind {
            StepKind::Command | StepKind::Batch => return,
            StepKind::Slice => {
                let earlier = state.slice.filter(|(slice, _)| *slice == step);
                let total = entries + earlier.map_or(0, |(_, entries)| entries);
                state.slice = Some((step, total));
                if state.has_small_pages && total > MAX_SLICE_PAGES * SMALL_PAGE_ENTRIES {
                    format!("{total} entries")
                } else if !is_fetched() {
                    "a range that was not fetched".to_owned()
                } else {
                    return;
                }
            }
            _ => "a range".to_owned(),
        };
        let name = step.job.unwrap_or(step.kind.name());
        let text = format!("59 bounded steps: a step of '{name}' read {problem}, at {start:?}");
        state.violation.get_or_insert(text);
    }

    /// Removes and returns the first violation.
    pub(crate) fn take_violation(&self) -> Option<String> {
        self.0.lock().violation.take()
    }
}

/// Returns whether `range` is a result of [`StoreKey::parts_of`].
fn is_whole_collection(range: &Range<&[u8]>) -> bool {
    let prefix = range.start.strip_suffix(&[0]);
    StoreKey::is_part(range.start)
        && prefix.is_some()
        && prefix == range.end.strip_suffix(&[u8::MAX])
}
