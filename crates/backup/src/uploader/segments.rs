//! Collects a keyspace's records into segments, uploads them, and then acknowledges them.

use std::time::Duration;

use bytes::Bytes;
use rkv_changes::{Error, Reader};
use tokio::time::{Instant, sleep, sleep_until};

use super::health::{Job, RETRY_DELAY};
use super::{Interruption, OBJECT_BYTES, Uploader};
use crate::names::{ChainId, SegmentId};
use crate::{CONSUMER, object};

/// Maximum time between two segments.
const INTERVAL: Duration = Duration::from_secs(5);
/// The time until an uploader's first segment. Its predecessor's last records are still to ship.
const FIRST_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between reads. Waiting for records instead would cost a read for every write.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a small page that has left records behind, and while the keyspace is busy. Records
/// that are released promptly never leave the store's memtables.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(50);
/// The size of a page after which the next one is read immediately.
const LARGE_PAGE_BYTES: usize = 100 << 10;
/// A larger step of the clocks ends a chain, which would otherwise claim times that it lacks.
const MAX_CLOCK_STEP_MS: u64 = 2_000;

/// Continues a chain after `head`.
pub(super) async fn ship(
    uploader: &Uploader,
    chain: &ChainId,
    mut head: SegmentId,
) -> Interruption {
    let mut readers = Readers {
        polling: Reader::new(uploader.transport.clone()).with_max_age_ms(u64::MAX),
        closing: uploader.current_reader(),
        bytes_since_pause: 0,
    };
    let mut deadline = Instant::now() + FIRST_INTERVAL;
    let mut spare_buffer = Vec::new();
    loop {
        let mut segment = SegmentId {
            after: head.through,
            ..head
        };
        let mut payload = std::mem::take(&mut spare_buffer);
        let gap = readers
            .collect(uploader, &mut segment, &mut payload, deadline)
            .await;
        deadline = Instant::now() + INTERVAL;
        if segment.through > head.through {
            segment.is_idle = payload.is_empty();
            // An idle period keeps one object, however long it lasts.
            let replaces_head = segment.is_idle && head.is_idle;
            if replaces_head {
                segment.after = head.after;
            }
            let payload = Bytes::from(payload);
            uploader
                .put(Job::Segments, &chain.segment(&segment), payload.clone())
                .await;
            // A busy keyspace would otherwise fault in a new buffer for each segment.
            if (OBJECT_BYTES..2 * OBJECT_BYTES).contains(&payload.len()) {
                spare_buffer = payload.into();
                spare_buffer.clear();
            }
            if replaces_head {
                // A leftover is harmless, and retention reports it if deletes keep failing.
                let _ = uploader.store.delete(&[chain.segment(&head)]).await;
            }
            head = segment;
        }
        if let Some(cause) = gap {
            return Interruption::Gap(head, cause);
        }
        let result = readers.closing.acknowledge(CONSUMER, head.through).await;
        uploader.health.record(Job::Acknowledgements, result);
    }
}

struct Readers {
    /// Makes no idle shard log an entry.
    polling: Reader,
    /// Reads the last page of a segment, which ends at the present.
    closing: Reader,
    bytes_since_pause: usize,
}

impl Readers {
    /// Extends a segment until it is full or due. Returns the cause if the chain ends with it.
    async fn collect(
        &mut self,
        uploader: &Uploader,
        segment: &mut SegmentId,
        payload: &mut Vec<u8>,
        deadline: Instant,
    ) -> Option<&'static str> {
        loop {
            let is_due = Instant::now() >= deadline;
            let reader = if is_due {
                &mut self.closing
            } else {
                &mut self.polling
            };
            let page = match reader.read_records(segment.through, 0).await {
                Err(Error::Compacted { .. }) => {
                    return Some("the log lacks the changes, or is of another history");
                }
                result => uploader.health.record(Job::Segments, result),
            };
            let Some(page) = page else {
                if !payload.is_empty() {
                    return None;
                }
                sleep(RETRY_DELAY).await;
                continue;
            };
            // A page of a backlog may be older than the current clock offset.
            let last = page.items.last().filter(|_| page.has_more);
            let header = last.and_then(|record| record.header().ok());
            let unix_ms = page
                .through
                .unix_ms(header.map_or(page.clock_offset_ms, |it| it.clock_offset_ms));
            let elapsed_ms = page.through.ms.saturating_sub(segment.through.ms);
            if unix_ms.abs_diff(segment.unix_ms.saturating_add(elapsed_ms)) > MAX_CLOCK_STEP_MS {
                return Some("the clocks were stepped");
            }
            let length = payload.len();
            object::encode_records(payload, &page.items);
            let page_bytes = payload.len() - length;
            self.bytes_since_pause += page_bytes;
            (segment.through, segment.unix_ms) = (page.through, unix_ms);
            if is_due || payload.len() >= OBJECT_BYTES {
                return None;
            }
            let pause = match page.has_more {
                true if page_bytes >= LARGE_PAGE_BYTES => continue,
                false if self.bytes_since_pause < LARGE_PAGE_BYTES => POLL_INTERVAL,
                _ => CATCH_UP_INTERVAL,
            };
            self.bytes_since_pause = 0;
            sleep_until(deadline.min(Instant::now() + pause)).await;
        }
    }
}
