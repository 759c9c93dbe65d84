//! Queues one replica's writes to the disk: one batch at a time, and what arrives meanwhile forms the next.
//!
//! A batch that failed is written again, with nothing in between: so the disk always holds a beginning of what was written,
//! whatever is refused for a while. All records may be written twice.

use std::sync::Arc;

use rkv_raft::GroupId;
use rkv_storage::{Batch, Error, Op};

use crate::ground::{Ground, Piece};

/// How long a failed batch waits.
const AGAIN_MS: u64 = 200;

/// What follows when a batch has landed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum After {
    /// The group's write of this number.
    Write(u64),
    /// The store shows the state up to this entry.
    Applied {
        /// The entry's index.
        index: u64,
        /// Where the state lies.
        ground: Arc<Ground>,
    },
    /// This page of a state is stored.
    Page {
        /// Where the state lies.
        plot: u32,
        /// Which page.
        number: u64,
    },
    /// A part of a machine's state is in this plot.
    Saved(u32),
    /// Nobody refers to this piece of a plot any more.
    Abandoned(Piece),
    /// A group that came from a split can be opened.
    Born(GroupId),
}

/// A batch with what follows.
#[derive(Debug, Clone, Default)]
struct Load {
    ops: Vec<Op>,
    after: Vec<After>,
    sync: bool,
    has_values: bool,
}

impl Load {
    fn is_empty(&self) -> bool {
        self.ops.is_empty() && self.after.is_empty() && !self.sync
    }
}

/// What is on its way.
#[derive(Debug)]
struct Flying {
    /// It may be needed again.
    batch: Arc<Batch>,
    after: Vec<After>,
    sync: bool,
}

impl From<Load> for Flying {
    fn from(load: Load) -> Flying {
        let batch = Batch {
            ops: load.ops.into(),
            without_values: !load.has_values,
        };
        Flying {
            batch: Arc::new(batch),
            after: load.after,
            sync: load.sync,
        }
    }
}

/// What has landed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Landed {
    pub(crate) after: Vec<After>,
    /// Whether it survives a power cut.
    pub(crate) is_synced: bool,
}

/// Writes of one replica.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    next: Load,
    flying: Option<Flying>,
    /// What flies has failed, and is written again then.
    again_at: Option<u64>,
}

impl Journal {
    /// Writes these behind all before them. `has_values`: where there is no room for values they wait.
    pub(crate) fn write(&mut self, ops: impl IntoIterator<Item = Op>, has_values: bool) {
        self.next.ops.extend(ops);
        self.next.has_values |= has_values;
    }

    /// The same of many, which are moved at once.
    pub(crate) fn write_all(&mut self, mut ops: Vec<Op>, has_values: bool) {
        self.next.ops.append(&mut ops);
        self.next.has_values |= has_values;
    }

    /// This follows when all that was written so far has landed.
    pub(crate) fn then(&mut self, after: After) {
        self.next.after.push(after);
    }

    /// All that was written so far is to survive a power cut before anything follows.
    pub(crate) fn sync(&mut self) {
        self.next.sync = true;
    }

    /// This row is another's from now on. A batch that was submitted lands before all later ones, or fails: then it is written again
    /// without the row.
    pub(crate) fn give_up(&mut self, row: &[u8]) {
        if let Some(flying) = &mut self.flying {
            let batch = Arc::make_mut(&mut flying.batch);
            batch.ops.retain(|op| op.key() != row);
        }
        self.next.ops.retain(|op| op.key() != row);
    }

    /// Whether nothing is on its way: the store shows all that was ever submitted, and no more.
    pub(crate) fn is_still(&self) -> bool {
        self.flying.is_none()
    }

    /// Whether all that was written has landed.
    pub(crate) fn is_empty(&self) -> bool {
        self.flying.is_none() && self.next.is_empty()
    }

    /// Returns the next batch to submit, and whether it must be synced. With `may_use_reserve`, a
    /// full store accepts the batch.
    pub(crate) fn submit(&mut self, now: u64, may_use_reserve: bool) -> Option<(Arc<Batch>, bool)> {
        if self.flying.is_some() {
            self.again_at.take_if(|at| *at <= now)?;
        } else if !self.next.is_empty() {
            self.flying = Some(std::mem::take(&mut self.next).into());
        }
        let flying = self.flying.as_mut()?;
        if may_use_reserve {
            Arc::make_mut(&mut flying.batch).without_values = true;
        }
        Some((flying.batch.clone(), flying.sync))
    }

    /// When a failed batch is to be written again.
    pub(crate) fn due(&self) -> Option<u64> {
        self.again_at
    }

    /// The batch under way has ended.
    pub(crate) fn ended(&mut self, now: u64, result: &Result<(), Error>) -> Option<Landed> {
        if result.is_err() {
            self.again_at = Some(now + AGAIN_MS);
            return None;
        }
        let Flying { after, sync, .. } = self.flying.take()?;
        let is_synced = sync;
        Some(Landed { after, is_synced })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// Lost without it: a disk that refuses for a moment gives a new shard the empty state of the replica that voted before it was there.
    #[test]
    fn what_is_given_up_is_not_written_again() {
        let mut journal = Journal::default();
        journal.write([put(1), put(2)], true);
        journal.submit(0, false).unwrap();
        journal.write([put(1)], true);
        journal.give_up(&[1]);
        assert_eq!(journal.ended(0, &Err(Error::Full)), None);
        assert_eq!(journal.submit(AGAIN_MS, false).unwrap().0.ops[..], [put(2)]);
    }

    fn put(number: u8) -> Op {
        let bytes = Bytes::copy_from_slice(&[number]);
        Op::Put(bytes.clone(), bytes)
    }

    /// Lost without it: a disk that refuses one batch and takes the next has a hole in its log or in its state.
    #[test]
    fn nothing_overtakes_a_batch_that_failed() {
        let mut journal = Journal::default();
        journal.write([put(1)], true);
        journal.then(After::Write(1));
        journal.sync();
        let first = journal.submit(0, false).unwrap();
        journal.write([put(2)], true);
        assert_eq!(journal.submit(0, false), None);
        assert_eq!(journal.ended(0, &Err(Error::Full)), None);
        assert_eq!(journal.submit(AGAIN_MS - 1, false), None);
        assert_eq!(journal.submit(AGAIN_MS, false), Some(first));
        assert_eq!(journal.submit(2 * AGAIN_MS, false), None);
        let landed = journal.ended(AGAIN_MS, &Ok(())).unwrap();
        assert_eq!(
            (landed.after, landed.is_synced),
            (vec![After::Write(1)], true)
        );
        assert_eq!(journal.submit(AGAIN_MS, false).unwrap().0.ops[..], [put(2)]);
    }
}
