//! Divides pages, and briefly keeps the large ones.
//!
//! A leader decodes and returns whole transactions. A client that reads a large one in parts would
//! otherwise pay for all of it with each part.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rkv_changes::{Change, KeyFilter, Page, Position};

use crate::task;

/// The size at which a part ends.
const PART_BYTES: usize = 2 << 20;
/// The approximate memory of a change without its key and value.
const CHANGE_BYTES: usize = 192;
/// A page is kept if a client leaves this much of it.
const MIN_REST_BYTES: usize = 256 << 10;
/// Maximum size of the kept pages, unless there is only one.
const MAX_BYTES: usize = 64 << 20;
const LIFETIME: Duration = Duration::from_secs(10);

fn bytes_of(change: &Change) -> usize {
    CHANGE_BYTES + change.key.len() + change.value.as_ref().map_or(0, bytes::Bytes::len)
}

/// Returns the part of a page after a position, with at most `count` visible changes. It is divided
/// only before a visible change, so that the client sees the end of each transaction.
pub(super) fn part(
    page: &Page<Change>,
    after: Position,
    count: usize,
    is_visible: impl Fn(&Change) -> bool,
) -> Page<Change> {
    let rest = &page.items[page
        .items
        .partition_point(|it| it.position.offset() <= after.offset())..];
    let (mut visible, mut bytes) = (
        rest.iter()
            .enumerate()
            .filter(|it| is_visible(it.1))
            .enumerate(),
        0,
    );
    let end = visible.find_map(|(taken, (index, change))| {
        let is_full = taken >= count.max(1) || bytes >= PART_BYTES;
        bytes += bytes_of(change);
        is_full.then_some(index)
    });
    Page {
        items: rest[..end.unwrap_or(rest.len())].to_vec(),
        through: end.map_or(page.through, |end| rest[end - 1].position),
        has_more: page.has_more || end.is_some(),
        clock_offset_ms: page.clock_offset_ms,
    }
}

struct Kept {
    log: u32,
    filter: KeyFilter,
    after: Position,
    bytes: usize,
    page: Arc<Page<Change>>,
}

/// The kept pages of Raft keyspaces, oldest first.
#[derive(Default)]
pub(super) struct LargePages(Arc<Mutex<VecDeque<Kept>>>);

impl LargePages {
    /// Returns a page with the changes that follow a position. The caller must verify its history.
    pub(super) fn get(
        &self,
        log: u32,
        filter: &KeyFilter,
        after: Position,
    ) -> Option<Arc<Page<Change>>> {
        let follows = |it: &Change| after.offset() < it.position.offset();
        let all = self.0.lock();
        let mut all = all
            .iter()
            .rev()
            .filter(|it| it.log == log && it.filter == *filter);
        let kept = all.find(|it| {
            it.after.offset() <= after.offset() && it.page.items.last().is_some_and(follows)
        });
        kept.map(|it| it.page.clone())
    }

    /// Keeps the page that follows `after`, if much remains after the first `taken` changes.
    pub(super) fn offer(
        &self,
        log: u32,
        filter: &KeyFilter,
        after: Position,
        mut page: Page<Change>,
        taken: usize,
    ) {
        if page.items[taken..].iter().map(bytes_of).sum::<usize>() < MIN_REST_BYTES {
            return;
        }
        // Later changes may have been committed by the time the page is read again.
        page.has_more = true;
        let (bytes, page) = (page.items.iter().map(bytes_of).sum(), Arc::new(page));
        let (inserted, shared) = (Arc::downgrade(&page), self.0.clone());
        let mut all = self.0.lock();
        all.push_back(Kept {
            log,
            filter: filter.clone(),
            after,
            bytes,
            page,
        });
        while all.len() > 1 && all.iter().map(|it| it.bytes).sum::<usize>() > MAX_BYTES {
            all.pop_front();
        }
        task::spawn(async move {
            tokio::time::sleep(LIFETIME).await;
            shared
                .lock()
                .retain(|it| Arc::as_ptr(&it.page) != inserted.as_ptr());
        });
    }
}

#[cfg(test)]
mod tests {
    use rkv_changes::ChangeKind;

    use super::*;

    #[tokio::test]
    async fn large_page_is_kept_and_divided_before_visible_changes() {
        let at = Position::at_ms;
        let change = |ms| Change {
            position: at(ms),
            kind: ChangeKind::Put,
            key: "k".into(),
            value: None,
            is_last: false,
        };
        let page = Page {
            items: (10..=20_000).map(change).collect(),
            through: at(30_000),
            has_more: false,
            clock_offset_ms: 0,
        };
        assert!(part(&page, at(5), usize::MAX, |_| true).has_more);
        let is_visible = |it: &Change| [11, 15].contains(&it.position.ms);
        assert_eq!(part(&page, at(5), 1, is_visible).through, at(14));
        assert_eq!(part(&page, at(11), 1, is_visible).through, page.through);

        let (pages, filter) = (LargePages::default(), KeyFilter::Key("k".into()));
        pages.offer(1, &filter, at(5), page, 10);
        let is_kept = [4, 5, 19_999, 20_000].map(|ms| pages.get(1, &filter, at(ms)).is_some());
        assert_eq!(is_kept, [false, true, true, false]);
        let kept = pages.get(1, &filter, at(15)).unwrap();
        assert!(part(&kept, at(15), 1, is_visible).has_more);
        assert!(pages.get(2, &filter, at(5)).is_none());
        assert!(
            pages
                .get(1, &KeyFilter::Prefix("k".into()), at(5))
                .is_none()
        );
    }
}
