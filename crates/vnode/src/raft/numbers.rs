//! Numbers the messages that a Raft partition sends and accepts, in the order of its log.
//!
//! A receiver ignores numbers that it has seen, so none may be reused. They therefore follow the
//! Unix time too, which covers a sender that was restored from a backup or created again.

use rkv_ring::Partition;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::step::Step;
use crate::service::scheduled::{Kind, MessageIds};

/// The name under which the partition's own last number is stored. No stream has it.
const OWN_STREAM: &str = "";
/// The number of low bits of a number that count within a millisecond.
const COUNTER_BITS: u32 = 20;

/// The last number of one partition.
#[derive(Default)]
pub(super) struct MessageNumbers {
    /// `None` until it has been read.
    last: Option<u64>,
    is_unsaved: bool,
}

impl MessageNumbers {
    /// Returns the source of the next IDs.
    pub(super) fn ids(&mut self, step: &Step<'_>) -> Result<MessageIds, String> {
        let last = match self.last {
            Some(last) => last,
            None => *self.last.insert(step.store.last_number(OWN_STREAM)?),
        };
        let Partition(partition) = step.partition.id.partition;
        Ok(MessageIds {
            partition: xxh3_64_with_seed(step.partition.name.as_bytes(), partition.into()),
            last: last.max(step.turn.unix_ms << COUNTER_BITS),
        })
    }

    /// Records a store key that is being written, which may have used an ID.
    pub(super) fn record(&mut self, store_key: &[u8]) {
        let number = Some(MessageIds::number_of(store_key));
        if matches!(Kind::of(store_key), Some(Kind::Message | Kind::Inbound)) && number > self.last
        {
            (self.last, self.is_unsaved) = (number, true);
        }
    }

    /// Stores the last number if the step has raised it.
    pub(super) fn save(&mut self, step: &Step<'_>) -> Result<(), String> {
        match self.last.filter(|_| std::mem::take(&mut self.is_unsaved)) {
            Some(last) => step.store.set_last_number(OWN_STREAM, last),
            None => Ok(()),
        }
    }
}
