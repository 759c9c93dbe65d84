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
