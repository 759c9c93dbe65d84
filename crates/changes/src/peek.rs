//! Waits for a particular record in a keyspace with several shards, without ordering the shards.
//!
//! An ordered read makes every other shard commit an entry to close its time. A reader that expects
//! most records to be irrelevant can peek at each shard separately, and read in order only when one
//! is relevant. A peek is a hint: it moves no position, so it cannot make a reader miss a record.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::select_all;

use crate::fan_out::Shards;
use crate::protocol::{LogReply, LogRequest, Op, Output, Read};
use crate::{Position, Record};

/// The number of replies and records at which a peek ends. An ordered read is cheap per record by
/// then, and reading a busy log twice is not.
const MAX_STEPS: usize = 256;
const PAGE_BYTES: usize = 64 << 10;

/// Completes when a record after `after` is wanted, or when only an ordered read can tell: after
/// an error, a split or merge, or many records.
pub(crate) async fn until_wanted(
    shards: &Shards,
    after: Position,
    is_wanted: &(dyn Fn(&Record) -> bool + Sync),
) {
    let steps = AtomicUsize::new(0);
    let peeks = shards.slot_ranges().map(|slots| {
        Box::pin(peek_at_shard(
            shards,
            slots,
            after.offset(),
            is_wanted,
            &steps,
        ))
    });
    select_all(peeks).await;
}

async fn peek_at_shard(
    shards: &Shards,
    slots: (u16, u16),
    mut after: Position,
    is_wanted: &(dyn Fn(&Record) -> bool + Sync),
    steps: &AtomicUsize,
) {
    loop {
        let request = LogRequest {
            close_ms: 0,
            max_age_ms: u64::MAX,
            op: Op::Read(Read {
                after,
                until: Position::at_ms(u64::MAX),
                filter: None,
                max_bytes: PAGE_BYTES,
                wait_ms: u64::MAX,
            }),
            branches_from_ms: None,
        };
        let reply = shards.call(slots.0, &request).await;
        let Ok(LogReply(
            view,
            Output::Page {
                records, through, ..
            },
            _,
        )) = reply
        else {
            return;
        };
        let is_busy = steps.fetch_add(1 + records.len(), Ordering::Relaxed) >= MAX_STEPS
            || through < view.last;
        if is_busy || view.slots != slots || records.iter().any(is_wanted) {
            return;
        }
        after = after.max(through);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use futures::FutureExt;
    use futures::future::{BoxFuture, pending, ready};
    use rkv_ring::slot::SLOTS;

    use crate::protocol::{ShardView, decode, encode_log_reply};
    use crate::{Endpoint, Error, Transport};

    use super::*;

    /// A shard that returns its records one at a time, and then waits.
    struct Shard {
        end_slot: u16,
        records: Vec<&'static str>,
    }

    impl Transport for Shard {
        fn call(&self, _: Endpoint, _: u16, body: Bytes) -> BoxFuture<'_, Result<Bytes, Error>> {
            let request: LogRequest = decode(&body).unwrap();
            assert_eq!((request.close_ms, request.max_age_ms), (0, u64::MAX));
            let Op::Read(read) = request.op else {
                panic!("{request:?}");
            };
            let Some(body) = self.records.get(read.after.ms as usize) else {
                return pending().boxed();
            };
            let through = Position::at_ms(read.after.ms + 1);
            let view = ShardView {
                slots: (0, self.end_slot),
                changed_ms: 0,
                timeline_share: 0,
                floor: Position::default(),
                last: through,
                frontier: through,
                clock_offset_ms: 0,
                last_id: 0,
            };
            let page = Output::Page {
                records: vec![Record::from((through, Bytes::from(*body)))],
                changes: Vec::new(),
                through,
            };
            ready(Ok(encode_log_reply(&Ok(LogReply(view, page, None))))).boxed()
        }

        fn sleep(&self, _: u64) -> BoxFuture<'_, ()> {
            pending().boxed()
        }

        fn now_ms(&self) -> u64 {
            0
        }
    }

    fn ends(end_slot: u16, records: Vec<&'static str>) -> bool {
        let shards = Shards::new(Arc::new(Shard { end_slot, records }));
        let is_wanted = |record: &Record| record.body == "wanted";
        until_wanted(&shards, Position::at_ms(0), &is_wanted)
            .now_or_never()
            .is_some()
    }

    #[test]
    fn peek_closes_no_time_and_ends_at_a_wanted_record_a_split_or_a_busy_log() {
        assert!(!ends(SLOTS, vec!["other"; 10]));
        assert!(ends(SLOTS, vec!["other", "wanted"]));
        assert!(ends(SLOTS / 2, vec!["other"]));
        assert!(ends(SLOTS, vec!["other"; MAX_STEPS]));
    }
}
