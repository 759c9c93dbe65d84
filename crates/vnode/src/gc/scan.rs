//! The scanner of expiry and reaping, which reads only the keys and sections that are due.
//!
//! Work is measured in *reads*: one per entry and per KiB, and a few per seek. The scans of a node
//! share a budget of reads, so that those which free little do not keep an idle node busy. Each freed entry pays for a multiple of its own cost, so the budget
//! does not slow a scan of data of which over a sixteenth is garbage.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use rkv_storage::fetch::{Read, ReadAhead};

use crate::background::Activity;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::replica_store::due::Due;
use crate::replica_store::{DueKey, ReplicaStore, Write};

/// Approximate limit on the reads of one slice.
const SLICE_READS: usize = 384;
/// The cost of starting a page.
const SEEK_READS: usize = 4;
/// The number of bytes that count as one read.
const READ_BYTES: usize = 1 << 10;
/// The multiple of a freed entry's cost that is not charged to the budget.
const FREED_CREDIT: usize = 16;
/// The delay after a failed read.
const RETRY_DELAY_MS: u64 = 2_000;

/// A pass over the due sections of one replica in key order, and over its recorded keys.
#[derive(Debug, Default)]
pub(super) struct DueScan {
    /// The unread keys of the current section, which may be none. `None` between passes.
    unread: Option<Range<Bytes>>,
    /// The last recorded key that this pass has visited.
    last_key: Option<DueKey>,
    /// The cutoff when the pass began. Later keys would keep it from reaching the sections.
    key_cutoff_ms: u64,
    not_before_ms: u64,
    read_ahead: ReadAhead,
    /// Whether the next page has been fetched, and the reads of its visits are being.
    awaits_visit_reads: bool,
}

/// What a pass visits.
#[derive(Clone, Copy)]
pub(super) struct Pass<'a> {
    pub(super) activity: Activity,
    /// The recorded keys are those of the first kind.
    pub(super) kinds: &'a [Due],
    /// The Unix time by which they are due.
    pub(super) cutoff_ms: u64,
    /// Returns the further reads that the visit of an entry performs.
    pub(super) visit_reads: &'a dyn Fn(&Bytes, &Bytes) -> Vec<Read>,
}

impl<'a> Pass<'a> {
    /// Returns a pass whose visits read nothing.
    pub(super) fn new(activity: Activity, kinds: &'a [Due], cutoff_ms: u64) -> Pass<'a> {
        Pass {
            activity,
            kinds,
            cutoff_ms,
            visit_reads: &|_, _| Vec::new(),
        }
    }
}

impl DueScan {
    pub(super) fn is_in_progress(&self) -> bool {
        self.unread.is_some()
    }

    /// Continues or starts a pass, and returns the writes that free entries. `visit` returns such a
    /// write, or else notes when the entry is due.
    pub(super) fn run(
        &mut self,
        cx: &Cx<'_>,
        replica: &mut ReplicaStore,
        pass: Pass<'_>,
        effects: &mut Vec<Effect>,
        mut visit: impl FnMut(&mut ReplicaStore, Bytes, &Bytes) -> Option<Write>,
    ) -> Vec<Write> {
        let Pass {
            activity,
            kinds,
            cutoff_ms,
            ..
        } = pass;
        if self.unread.is_none() {
            (self.unread, self.last_key) = (Some(Range::default()), None);
            self.key_cutoff_ms = cutoff_ms;
        }
        // The keys come first. No step has both, because it could then write one key twice.
        let is_at_start = self.unread.as_ref().is_some_and(|it| it.end.is_empty());
        let may_read = is_at_start || cx.now_ms >= self.not_before_ms;
        if !may_read || !cx.slices.take(activity) {
            return Vec::new();
        }
        if is_at_start && let Some(writes) = self.visit_keys(cx, replica, pass, &mut visit) {
            cx.slices.request(activity);
            return writes;
        }
        let (mut reads, mut credit, mut writes) = (0, 0, Vec::new());
        let max_reads = replica.page_entries(SLICE_READS);
        while reads < max_reads
            && cx.now_ms >= self.not_before_ms
            && let Some(unread) = &mut self.unread
        {
            if unread.start >= unread.end {
                self.unread = replica.due.begin_section(kinds, &unread.end, cutoff_ms);
                continue;
            }
            // Anti-entropy can make many empty sections due, and each would need a fetch.
            if cx.store.fetcher().is_some() && replica.is_slot_empty(&unread.start) {
                reads += SEEK_READS;
                unread.start = unread.end.clone();
                replica.due.finish_section(kinds);
                continue;
            }
            let page = || {
                vec![Read::page(
                    &unread.start,
                    &unread.end,
                    SLICE_READS,
                    SLICE_READS * READ_BYTES,
                )]
            };
            if !cx.is_fetched(activity, &mut self.read_ahead, page) {
                break;
            }
            let left = max_reads - reads;
            reads += SEEK_READS;
            let range = &unread.start..&unread.end;
            match replica.bounded_page(cx.store, range, left, left * READ_BYTES) {
                Ok((page, skipped)) => {
                    let entries = page.entries.iter();
                    let further = entries.flat_map(|(key, entry)| (pass.visit_reads)(key, entry));
                    if !std::mem::take(&mut self.awaits_visit_reads)
                        && !cx.is_fetched(activity, &mut self.read_ahead, || further.collect())
                    {
                        self.awaits_visit_reads = true;
                        break;
                    }
                    // The engine passes its own tombstones for a fraction of the cost.
                    reads += skipped / FREED_CREDIT;
                    for (key, entry) in page.entries {
                        let cost = 1 + (key.len() + entry.len()) / READ_BYTES;
                        reads += cost;
                        // Flushed entries cost a read too, but are left to the sweep.
                        let visible = replica.visible(&key, entry);
                        if let Some(write) = visible.and_then(|it| visit(replica, key, &it)) {
                            credit += FREED_CREDIT * cost;
                            writes.push(write);
                        }
                    }
                    unread.start = page.next.unwrap_or_else(|| unread.end.clone());
                    if unread.start >= unread.end {
                        replica.due.finish_section(kinds);
                    }
                }
                // The section stays due for the next pass, and does not block those after it.
                Err(error) => {
                    unread.start = unread.end.clone();
                    self.not_before_ms = cx.now_ms + RETRY_DELAY_MS;
                    effects.push(Effect::Warn(error.to_string()));
                }
            }
        }
        if reads > credit {
            let paid_ms = cx.budget.scans.charge(cx.now_ms, reads - credit);
            self.not_before_ms = self.not_before_ms.max(paid_ms);
        }
        if !self.is_in_progress() {
            replica.due.finish_pass(kinds);
        } else if cx.now_ms >= self.not_before_ms {
            cx.slices.request(activity);
        }
        writes
    }

    /// Visits the next recorded keys that are due. Returns `None` if there are none.
    fn visit_keys(
        &mut self,
        cx: &Cx<'_>,
        replica: &mut ReplicaStore,
        pass: Pass<'_>,
        mut visit: impl FnMut(&mut ReplicaStore, Bytes, &Bytes) -> Option<Write>,
    ) -> Option<Vec<Write>> {
        let (due, cutoff_ms) = (pass.kinds[0], self.key_cutoff_ms.min(pass.cutoff_ms));
        let keys = replica.due.due_keys(due, self.last_key.as_ref(), cutoff_ms);
        let keys = Vec::from_iter(
            keys.take(replica.page_entries(SLICE_READS / SEEK_READS))
                .cloned(),
        );
        if keys.is_empty() {
            return None;
        }
        let (mut reads, mut visited, mut writes) = (0, BTreeSet::new(), Vec::new());
        let lookups = || keys.iter().map(|(_, key)| Read::Key(key.clone())).collect();
        if !cx.is_fetched(pass.activity, &mut self.read_ahead, lookups) {
            return Some(writes);
        }
        let further = keys.iter().flat_map(|(_, key)| {
            let entry = replica.get(cx.store, key).ok().flatten();
            entry.map_or(Vec::new(), |entry| (pass.visit_reads)(key, &entry))
        });
        if !std::mem::take(&mut self.awaits_visit_reads)
            && !cx.is_fetched(pass.activity, &mut self.read_ahead, || further.collect())
        {
            self.awaits_visit_reads = true;
            return Some(writes);
        }
        for (at_ms, key) in keys {
            // A second visit must see the write of the first.
            if reads >= SLICE_READS || !visited.insert(key.clone()) {
                break;
            }
            replica.due.forget_key(due, &key, at_ms);
            match replica.get(cx.store, &key) {
                Ok(Some(entry)) => {
                    reads += SEEK_READS + entry.len() / READ_BYTES;
                    writes.extend(visit(replica, key.clone(), &entry));
                }
                Ok(None) => {}
                // The scan of its section retries the read, and reports the error.
                Err(_) => replica.due.note(due, &key, Some(at_ms)),
            }
            self.last_key = Some((at_ms, key));
        }
        Some(writes)
    }
}
