//! Collects a keyspace's records into segments, uploads them, and then acknowledges them.
//!
//! An idle keyspace uploads nothing. The heartbeat extends its chain instead.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_changes::{Error, Reader};

use super::health::{Job, RETRY_DELAY_MS};
use super::{Interruption, OBJECT_BYTES, Uploader};
use crate::chain::MAX_CLOCK_STEP_MS;
use crate::host::Host;
use crate::names::{BaseId, ChainId, SegmentId};
use crate::{CONSUMER, object};

/// Maximum time for which records are collected.
const INTERVAL_MS: u64 = 5_000;
/// The time until an uploader's first segment. Its predecessor's last records are still to ship.
const FIRST_INTERVAL_MS: u64 = 500;
/// The pause between reads. Waiting for records instead would cost a read for every write.
const POLL_INTERVAL_MS: u64 = 500;
/// The pause after a small page that has left records behind, and while the keyspace is busy. Records
/// that are released promptly never leave the store's memtables.
const CATCH_UP_INTERVAL_MS: u64 = 50;
/// The size of a page after which the next one is read immediately.
const LARGE_PAGE_BYTES: usize = 100 << 10;

/// The progress of [`ship`], which the audit and the copy of a base follow.
pub(super) struct Shipping {
    head: Mutex<SegmentId>,
    log_ms: AtomicU64,
    uploads: AtomicU64,
    is_requested: AtomicBool,
}

impl Shipping {
    pub(super) fn after(head: SegmentId) -> Shipping {
        Shipping {
            head: head.into(),
            log_ms: head.through.ms.into(),
            uploads: 0.into(),
            is_requested: false.into(),
        }
    }

    /// Returns the last segment that the store has accepted.
    pub(super) fn head(&self) -> SegmentId {
        *self.head.lock()
    }

    /// Returns the time up to which the log has been read.
    pub(super) fn log_ms(&self) -> u64 {
        self.log_ms.load(Ordering::Relaxed)
    }

    /// Returns the number of uploaded segments that have records.
    pub(super) fn uploads(&self) -> u64 {
        self.uploads.load(Ordering::Relaxed)
    }

    /// Has the current segment uploaded promptly, even if it is idle.
    pub(super) fn request_segment(&self) {
        self.is_requested.store(true, Ordering::Relaxed);
    }

    /// Waits until the store has the records that make a base exact.
    pub(super) async fn pass(&self, host: &dyn Host, base: &BaseId) {
        while !base.is_exact_with(&self.head()) {
            self.request_segment();
            host.sleep(CATCH_UP_INTERVAL_MS).await;
        }
    }
}

/// Continues a chain after the head of `shipping`.
pub(super) async fn ship(
    uploader: &Uploader<'_>,
    chain: &ChainId,
    shipping: &Shipping,
) -> Interruption {
    let (host, first) = (&uploader.destination.host, shipping.head());
    let mut readers = Readers {
        polling: Reader::new(uploader.transport.clone()).with_max_age_ms(u64::MAX),
        closing: uploader.current_reader(),
        bytes_since_pause: 0,
    };
    let mut deadline_ms = host.now_ms() + FIRST_INTERVAL_MS;
    let (mut head, mut segment, mut spare_buffer) = (first, first, Vec::new());
    loop {
        let mut payload = std::mem::take(&mut spare_buffer);
        let gap = readers
            .collect(uploader, shipping, &mut segment, &mut payload, deadline_ms)
            .await;
        deadline_ms = host.now_ms() + INTERVAL_MS;
        shipping.log_ms.store(segment.through.ms, Ordering::Relaxed);
        segment.is_idle = payload.is_empty();
        let is_needed = shipping.is_requested.load(Ordering::Relaxed)
            || !segment.is_idle
            || head == first
            || gap.is_some()
            // The source can verify a position only for a limited number of elections.
            || head.through.timeline() != segment.through.timeline()
            || head.clock_step_ms(&segment) > MAX_CLOCK_STEP_MS / 2
            || !host.supports_heartbeat();
        if is_needed && segment.through > head.through {
            // An idle period keeps one object, however long it lasts.
            let replaces_head = segment.is_idle && head.is_idle;
            segment.after = if replaces_head {
                head.after
            } else {
                head.through
            };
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
                let _ = uploader
                    .destination
                    .store
                    .delete(&[chain.segment(&head)])
                    .await;
            }
            head = segment;
            *shipping.head.lock() = head;
            shipping
                .uploads
                .fetch_add(u64::from(!head.is_idle), Ordering::Relaxed);
        }
        shipping.is_requested.store(false, Ordering::Relaxed);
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
        uploader: &Uploader<'_>,
        shipping: &Shipping,
        segment: &mut SegmentId,
        payload: &mut Vec<u8>,
        deadline_ms: u64,
    ) -> Option<&'static str> {
        let host = &uploader.destination.host;
        loop {
            let is_due =
                host.now_ms() >= deadline_ms || shipping.is_requested.load(Ordering::Relaxed);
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
                host.sleep(RETRY_DELAY_MS).await;
                continue;
            };
            // A page of a backlog may be older than the current clock offset.
            let last = page.items.last().filter(|_| page.has_more);
            let header = last.and_then(|record| record.header().ok());
            let unix_ms = page
                .through
                .unix_ms(header.map_or(page.clock_offset_ms, |it| it.clock_offset_ms));
            let extended = SegmentId {
                through: page.through,
                unix_ms,
                ..*segment
            };
            if segment.clock_step_ms(&extended) > MAX_CLOCK_STEP_MS {
                return Some("the clocks were stepped");
            }
            let length = payload.len();
            object::encode_records(payload, &page.items);
            let page_bytes = payload.len() - length;
            self.bytes_since_pause += page_bytes;
            *segment = extended;
            if is_due || payload.len() >= OBJECT_BYTES {
                return None;
            }
            let pause_ms = match page.has_more {
                true if page_bytes >= LARGE_PAGE_BYTES => continue,
                false if self.bytes_since_pause < LARGE_PAGE_BYTES => POLL_INTERVAL_MS,
                _ => CATCH_UP_INTERVAL_MS,
            };
            self.bytes_since_pause = 0;
            host.sleep(pause_ms.min(deadline_ms.saturating_sub(host.now_ms())))
                .await;
        }
    }
}
