//! Active expiry in format 1, which has no index: the leader scans some keys each second and
//! deletes the expired ones.

use bytes::Bytes;

use crate::store::overlay::Layered;

/// Number of keys scanned per page.
const PAGE: usize = 1_000;
/// Maximum number of consecutive pages, while many of their keys have expired.
pub(super) const MAX_SCAN_PAGES: usize = 10;

/// The progress of the scan.
#[derive(Default)]
pub(super) struct KeyScan {
    position: u64,
    /// The last log index when the scan started.
    index: u64,
    /// The earliest expiry time seen.
    earliest_ms: u64,
    /// The number of keys with a TTL in the current scan.
    ttls_so_far: u64,
    /// The same in the last complete scan.
    ttls: u64,
    /// A log index and a time: while that index is the last, no key expires before that time.
    idle_until: (u64, u64),
}

impl KeyScan {
    /// Returns whether no key can have expired at this last index and time.
    pub(super) fn is_idle(&self, last_index: u64, now_ms: u64) -> bool {
        self.idle_until.0 == last_index && now_ms < self.idle_until.1
    }

    /// Returns the number of keys with a TTL, as of the last complete scan.
    pub(super) fn keys_with_ttl(&self) -> u64 {
        self.ttls
    }

    /// Scans one page. Returns its expired keys, and whether the next page should follow at once.
    pub(super) fn next_page(
        &mut self,
        table: &Layered<'_>,
        last_index: u64,
        now_ms: u64,
    ) -> (Vec<Bytes>, bool) {
        if self.is_idle(last_index, now_ms) {
            return (Vec::new(), false);
        }
        let page = match rkv_types::ended(table, now_ms, self.position, PAGE) {
            Ok(page) => page,
            Err(error) => {
                tracing::warn!(
                    target: "rkv_groups::replica::expiry",
                    %error, "failed to scan for expired keys; will retry"
                );
                return (Vec::new(), false);
            }
        };
        if self.position == 0 {
            (self.index, self.earliest_ms, self.ttls_so_far) = (last_index, u64::MAX, 0);
        }
        self.ttls_so_far += page.ending;
        (self.position, self.earliest_ms) = (page.next, self.earliest_ms.min(page.then_ms));
        if page.next == 0 {
            self.idle_until = (self.index, self.earliest_ms);
            self.ttls = self.ttls_so_far;
        }
        // Continue only while more than a tenth of the keys have expired.
        let continues = page.next != 0 && page.keys.len() > PAGE / 10;
        (page.keys, continues)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::TestNode;

    #[test]
    fn complete_scan_rests_until_the_next_entry() {
        let (state, mut scan) = (TestNode::new().empty_state(), KeyScan::default());
        assert!(!scan.is_idle(5, 100));
        let page = state.read_under(&state.fresh, |table| scan.next_page(table, 5, 100));
        assert_eq!(page, (vec![], false));
        assert!(scan.is_idle(5, 1_000) && !scan.is_idle(6, 100));
    }
}
