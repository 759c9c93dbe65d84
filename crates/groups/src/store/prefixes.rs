//! Allocates the key prefixes of replicas' states, and deletes the data under released ones.
//!
//! A replica switches to a new prefix to flush its state or install a snapshot. The old data is
//! deleted in the background. Each unreferenced range has a marker record, written before any data
//! under it, so that a partial state is found after a crash.
//!
//! One *pass* removes all ranges that are waiting when it starts, and then their markers. A store
//! that can do so removes the data on its own thread (see [`Store::discard`]). Otherwise the pass
//! deletes it one batch at a time, whose keys a task reads if the disk is slow.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rkv_storage::{Batch, Discard, Error, Op, PrefixSet, Space, Store, StoreKey};
use rkv_types::KeyPrefix;

use crate::event::{Effect, Writer};
use crate::store::prefix_map::PrefixRange;
use crate::task::{Task, TaskLength, TaskResult};

const NAME: &[u8] = b"groups/plot/";
/// Maximum number of seeks in one step.
const MAX_SEEKS_PER_STEP: usize = 512;
/// Interval between checks whether the store has finished a removal.
const POLL_MS: u64 = 20;
/// The pause after a pass is this many times its duration, so that frequent flushes share a pass.
const PAUSE_FACTOR: u64 = 10;
const MAX_PAUSE_MS: u64 = 5_000;
/// Delay after a failure.
const RETRY_MS: u64 = 1_000;

/// The prefix allocator of a node.
pub(crate) struct Prefixes {
    store: Arc<dyn Store>,
    last: u32,
    /// The ranges that wait for the next pass.
    waiting: BTreeSet<PrefixRange>,
    pass: Option<Pass>,
    /// Whether a task or a batch is in flight.
    is_busy: bool,
    again_at: u64,
}

/// The removal of some ranges.
struct Pass {
    ranges: BTreeSet<PrefixRange>,
    discard: Arc<Discard>,
    began: u64,
    stage: Stage,
}

enum Stage {
    /// The store is removing the data.
    Discarding,
    /// The keys from this one onwards are to be read.
    Reading(Bytes),
    /// These keys are to be deleted.
    Deleting(Deletes),
    /// The markers are being deleted.
    Unmarking,
}

/// The next deletes of a pass.
struct Deletes {
    batch: Batch,
    /// The key at which to continue; `None` if no data is left.
    next: Option<Bytes>,
}

impl Deletes {
    /// Reads the next keys of `discard`, from the key `from` onwards.
    fn read(store: &dyn Store, discard: &Discard, from: Bytes) -> Result<Deletes, Error> {
        let page = |from: &[u8], to: &[u8], entries, bytes| store.page(from, to, entries, bytes);
        let mut next = Some(from);
        let (batch, _) = (discard.set).next_deletes(&mut next, MAX_SEEKS_PER_STEP, page)?;
        Ok(Deletes { batch, next })
    }
}

fn name(
    PrefixRange {
        prefix,
        first,
        last,
    }: PrefixRange,
) -> Bytes {
    let slots = [first.to_be_bytes(), last.to_be_bytes()].concat();
    StoreKey::meta(&[NAME, &prefix.to_be_bytes(), &slots].concat())
}

/// Returns the key range of all markers.
pub(crate) fn markers() -> (Bytes, Bytes) {
    (StoreKey::meta(NAME), name(PrefixRange::full(u32::MAX)))
}

pub(crate) fn read_name(key: &[u8]) -> Option<PrefixRange> {
    let [a, b, c, d, e, f, g, h] = *key.last_chunk()?;
    Some(PrefixRange {
        prefix: u32::from_be_bytes([a, b, c, d]),
        first: u16::from_be_bytes([e, f]),
        last: u16::from_be_bytes([g, h]),
    })
}

impl Prefixes {
    /// Opens the allocator. `used` lists the prefixes that replicas refer to.
    pub(crate) fn open(
        store: Arc<dyn Store>,
        used: impl Iterator<Item = u32>,
    ) -> Result<Prefixes, Error> {
        let (from, to) = markers();
        let noted = store.page(&from, &to, usize::MAX, usize::MAX)?;
        let noted = noted.iter().filter_map(|(key, _)| read_name(key));
        let noted: Vec<PrefixRange> = noted.collect();
        let mut prefixes = Prefixes {
            store,
            last: used
                .chain(noted.iter().map(|piece| piece.prefix))
                .max()
                .unwrap_or(0),
            waiting: BTreeSet::new(),
            pass: None,
            is_busy: false,
            again_at: 0,
        };
        noted
            .into_iter()
            .for_each(|piece| prefixes.abandoned(piece));
        Ok(prefixes)
    }

    /// Allocates an unused prefix.
    pub(crate) fn allocate(&mut self) -> u32 {
        self.last += 1;
        self.last
    }

    /// Returns the write that marks a range as unreferenced.
    pub(crate) fn unused(piece: PrefixRange) -> Op {
        Op::Put(name(piece), Bytes::new())
    }

    /// Returns the write that removes that marker.
    pub(crate) fn used(piece: PrefixRange) -> Op {
        Op::Delete(name(piece))
    }

    /// Schedules the deletion of a range whose marker is stored and that gets no more writes.
    pub(crate) fn abandoned(&mut self, piece: PrefixRange) {
        self.waiting.insert(piece);
    }

    pub(crate) fn due(&self) -> Option<u64> {
        let has_work = self.pass.is_some() || !self.waiting.is_empty();
        (has_work && !self.is_busy).then_some(self.again_at)
    }

    /// Returns the next task or batch of deletions.
    pub(crate) fn step(&mut self, now: u64) -> Option<Effect> {
        if self.due().is_none_or(|due| due > now) {
            return None;
        }
        let effect = self.next_effect(now).unwrap_or_else(|error| {
            self.fail(now, &error);
            None
        });
        self.is_busy = effect.is_some();
        effect
    }

    fn next_effect(&mut self, now: u64) -> Result<Option<Effect>, Error> {
        let store = &self.store;
        let begin = || Pass::begin(std::mem::take(&mut self.waiting), &**store, now);
        let pass = self.pass.get_or_insert_with(begin);
        if let Stage::Reading(from) = &pass.stage
            && store.fetcher().is_none()
        {
            pass.stage = Stage::Deleting(Deletes::read(&**store, &pass.discard, from.clone())?);
        }
        let (mut batch, is_gone) = match &mut pass.stage {
            Stage::Discarding => {
                let is_gone = pass.discard.result().transpose()?.is_some();
                self.again_at = now + POLL_MS;
                (Batch::default(), is_gone)
            }
            Stage::Reading(from) => {
                let from = from.clone();
                return Ok(Some(Effect::Task(pass.read_task(store, from))));
            }
            Stage::Deleting(deletes) => {
                let (batch, next) = (std::mem::take(&mut deletes.batch), deletes.next.take());
                pass.stage = next.map_or(Stage::Unmarking, Stage::Reading);
                (batch, matches!(pass.stage, Stage::Unmarking))
            }
            Stage::Unmarking => (Batch::default(), true),
        };
        if is_gone {
            pass.stage = Stage::Unmarking;
            batch
                .ops
                .extend(pass.ranges.iter().copied().map(Prefixes::used));
        }
        Ok((!batch.is_empty()).then(|| Effect::Write {
            by: Writer::Plots,
            batch: Arc::new(batch),
            sync: false,
        }))
    }

    /// Handles the result of the last task.
    pub(crate) fn page_read(&mut self, now: u64, result: TaskResult) {
        self.is_busy = false;
        match (
            result.into_output::<Result<Deletes, Error>>(),
            &mut self.pass,
        ) {
            (Ok(deletes), Some(pass)) => pass.stage = Stage::Deleting(deletes),
            (Ok(_), None) => {}
            (Err(error), _) => self.fail(now, &error),
        }
    }

    fn fail(&mut self, now: u64, error: &Error) {
        tracing::debug!(
            target: "rkv_groups::prefixes",
            %error, "failed to delete unused data; will retry"
        );
        self.retry(now);
    }

    /// Ends the pass, and schedules its ranges for another.
    fn retry(&mut self, now: u64) {
        self.waiting
            .extend(self.pass.take().into_iter().flat_map(|pass| pass.ranges));
        self.again_at = now + RETRY_MS;
    }

    /// Handles the result of the last batch.
    pub(crate) fn batch_written(&mut self, now: u64, result: &Result<(), Error>) {
        self.is_busy = false;
        if result.is_err() {
            self.retry(now);
        } else if let Some(pass) = self.pass.take_if(|it| matches!(it.stage, Stage::Unmarking)) {
            let took = now.saturating_sub(pass.began);
            self.again_at = now + (took * PAUSE_FACTOR).min(MAX_PAUSE_MS);
        }
    }
}

impl Pass {
    /// Returns the task that finds the next [`Deletes`], off the driver.
    fn read_task(&self, store: &Arc<dyn Store>, from: Bytes) -> Task {
        let (store, discard) = (store.clone(), self.discard.clone());
        Task {
            by: Writer::Plots,
            length: TaskLength::Long,
            is_handler: false,
            work: Box::new(move |_| Box::new(Deletes::read(&*store, &discard, from))),
            awaits: None,
        }
    }

    fn begin(ranges: BTreeSet<PrefixRange>, store: &dyn Store, now: u64) -> Pass {
        let mut set = PrefixSet::new(Space::Data, KeyPrefix::default().service);
        for range in &ranges {
            set.insert(range.prefix, range.first..=range.last);
        }
        let discard = Discard::new(set);
        let stage = match store.discard(&discard) {
            true => Stage::Discarding,
            false => Stage::Reading(Bytes::new()),
        };
        Pass {
            ranges,
            discard,
            began: now,
            stage,
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_storage::Faults;
    use rkv_storage::engines::memory::Memory;
    use rkv_storage::store::direct::Direct;

    use super::*;
    use crate::event::Event;
    use crate::store::layout;

    /// Takes a step on a fast disk, and returns its batch.
    fn next_batch(prefixes: &mut Prefixes, now: u64) -> Option<Arc<Batch>> {
        match prefixes.step(now)? {
            Effect::Write { batch, .. } => Some(batch),
            _ => unreachable!("a fast disk needs no task"),
        }
    }

    #[test]
    fn step_on_a_slow_disk_reads_nothing_on_the_driver() {
        let store = rkv_storage::fetch::ColdStore::new();
        let mut prefixes = Prefixes::open(store.clone(), std::iter::empty()).unwrap();
        prefixes.abandoned(PrefixRange::full(1));
        store.evict_all();
        let step = prefixes.step(0);
        assert_eq!(store.take_cold_reads(), 0);
        let Some(Effect::Task(task)) = step else {
            panic!("no task was started");
        };
        assert_eq!(task.length(), TaskLength::Long);
        let Event::TaskDone(result) = task.run(&|| false) else {
            panic!("the task did not finish");
        };
        prefixes.page_read(0, result);
        assert!(matches!(prefixes.step(0), Some(Effect::Write { .. })));
    }

    #[test]
    fn many_flushes_of_a_small_keyspace_take_one_step() {
        let store: Arc<dyn Store> =
            Arc::new(Direct::new(Arc::new(Memory::new()), Faults::default()));
        let mut prefixes = Prefixes::open(store.clone(), std::iter::empty()).unwrap();
        for _ in 0..100 {
            let plot = prefixes.allocate();
            let mut batch = Batch::default();
            let prefix = KeyPrefix {
                plot,
                ..KeyPrefix::default()
            };
            batch.put(prefix.head(b"key"), Bytes::new());
            batch.ops.push(Prefixes::unused(PrefixRange::full(plot)));
            store.apply(&batch).unwrap();
            prefixes.abandoned(PrefixRange::full(plot));
        }
        // A failed batch is repeated.
        next_batch(&mut prefixes, 0).unwrap();
        prefixes.batch_written(0, &Err(Error::Busy));
        store
            .apply(&next_batch(&mut prefixes, RETRY_MS).unwrap())
            .unwrap();
        prefixes.batch_written(RETRY_MS, &Ok(()));
        assert_eq!(prefixes.due(), None);
        assert!(store.is_empty(&[], &[0xff]).unwrap());
    }

    #[test]
    fn released_prefix_is_deleted_and_others_are_kept() {
        let store: Arc<dyn Store> =
            Arc::new(Direct::new(Arc::new(Memory::new()), Faults::default()));
        let mut prefixes = Prefixes::open(store.clone(), [3].into_iter()).unwrap();
        let (mine, other) = (prefixes.allocate(), prefixes.allocate());
        assert_eq!((mine, other), (4, 5));
        let mut batch = Batch::default();
        batch.ops.push(Prefixes::unused(PrefixRange::full(mine)));
        for number in 0..2_000_u32 {
            let prefix = [3, mine, other][number as usize % 3];
            let key = KeyPrefix {
                plot: prefix,
                ..KeyPrefix::default()
            }
            .head(&number.to_be_bytes());
            batch.put(key, Bytes::new());
        }
        batch.put(layout::meta(mine, layout::Note::Applied, &[]), Bytes::new());
        store.apply(&batch).unwrap();
        let mut prefixes = Prefixes::open(store.clone(), [3, other].into_iter()).unwrap();
        while prefixes.due().is_some() {
            if let Some(batch) = next_batch(&mut prefixes, 0) {
                store.apply(&batch).unwrap();
                prefixes.batch_written(0, &Ok(()));
            }
        }
        let (from, to) = layout::states();
        let left = store.page(&from, &to, usize::MAX, usize::MAX).unwrap();
        let left: Vec<Bytes> = left.into_iter().map(|(key, _)| key).collect();
        assert_eq!(left.len(), 1_333);
        assert!(left.iter().all(|key| layout::prefix_of(key) != Some(mine)));
        assert_eq!(prefixes.due(), None);
        assert_eq!(store.get(&name(PrefixRange::full(mine))).unwrap(), None);
    }
}
