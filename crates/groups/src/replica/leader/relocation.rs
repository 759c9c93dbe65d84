//! Moves the elements of renamed collections to their key's slot before a shard splits, one page
//! per log entry. See [`rkv_types::relocate`].

use bytes::Bytes;
use rkv_types::KeyPrefix;

use crate::evaluate::outcome::Outcome;
use crate::store::overlay::Layered;

/// Maximum number of entries copied by one log entry.
const PAGE: usize = 512;

/// The leader's progress. The progress within a collection is in the replicated state.
#[derive(Default)]
pub(super) struct Relocation {
    /// Whether displaced collections are in the way of a split.
    is_needed: bool,
    /// The log index of the last page.
    last_index: u64,
}

impl Relocation {
    /// Returns whether all elements are in their key's slot. If not, starts to move them.
    pub(super) fn check(&mut self, table: &Layered<'_>) -> bool {
        self.is_needed = rkv_types::has_displaced(table, KeyPrefix::default()).unwrap_or(true);
        !self.is_needed
    }

    /// Returns whether a page is needed and the previous one has been applied.
    pub(super) fn is_due(&self, applied_index: u64) -> bool {
        self.is_needed && self.last_index <= applied_index
    }

    /// Returns the writes of the next page, and the markers of the elements that it leaves behind.
    pub(super) fn next_page(
        &mut self,
        table: &Layered<'_>,
        now_ms: u64,
        last_id: u64,
    ) -> Option<(Outcome, Vec<Bytes>)> {
        let context = rkv_types::Context {
            now_ms,
            last_id,
            ..rkv_types::Context::default()
        };
        let page = rkv_types::relocate(table, context, PAGE).unwrap_or_else(|error| {
            tracing::warn!(
                target: "rkv_groups::replica::relocation",
                %error, "failed to move a renamed collection for a split; will retry"
            );
            None
        });
        self.is_needed = page.is_some();
        let page = page?;
        let outcome = Outcome {
            last_id: page.last_id,
            writes: page.writes,
            ..Outcome::default()
        };
        Some((outcome, page.dropped))
    }

    /// Records that the page has been appended at `index`.
    pub(super) fn record_page(&mut self, index: u64) {
        self.last_index = index;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::TestNode;

    #[test]
    fn pages_are_logged_one_at_a_time_until_none_is_left() {
        let state = TestNode::new().empty_state();
        let mut relocation = Relocation {
            is_needed: true,
            last_index: 0,
        };
        relocation.record_page(5);
        assert!(!relocation.is_due(4) && relocation.is_due(5));
        assert!(
            state
                .read_under(&state.fresh, |table| relocation.next_page(table, 0, 0))
                .is_none()
        );
        assert!(!relocation.is_due(5));
    }
}
