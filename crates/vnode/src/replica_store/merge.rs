//! Merges the entries that other replicas send.

use bytes::Bytes;
use rkv_messages::items::read_items;

use super::{Contents, StoredRange, Write};
use crate::cx::Cx;
use crate::fault::Fault;
use crate::service::{Merged, SizedMeta, WriteMeta};

/// What happens if the service cannot merge an entry. Either way, an alarm is raised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnFailure {
    /// Fail, because the sender is about to delete its version.
    Reject,
    /// Keep the stored version, and merge the other entries.
    KeepOwn,
}

impl Contents<'_> {
    /// Returns the part of an incoming entry that is above the watermark. `None` if it is entirely
    /// flushed and need not be merged.
    pub(crate) fn above(&self, cx: &Cx<'_>, key: &[u8], entry: Bytes) -> Option<Bytes> {
        match cx.settings.fault.active() {
            Fault::MergeIgnoresFloor => Some(entry),
            Fault::DriftCheckOnMerges
                if self.vnode.nature(&entry).newest
                    > cx.wall_ms.saturating_add(cx.settings.max_drift_ms) << 16 =>
            {
                None
            }
            _ => self.holding.above(key, entry),
        }
    }

    /// Returns the writes that merge the encoded entries into this replica. Fails if they are
    /// malformed or belong to another partition, or if the store cannot be read. They must be
    /// submitted before any other write of an entry.
    pub(crate) fn merge_items(
        &self,
        cx: &Cx<'_>,
        body: Bytes,
        on_failure: OnFailure,
    ) -> Result<Vec<Write>, String> {
        let items = read_items(body).map_err(|e| e.to_string())?;
        self.merge_entries(cx, items, on_failure)
    }

    /// Merges two versions of an entry, and raises an alarm if the service cannot.
    pub(crate) fn try_merge(
        &self,
        cx: &Cx<'_>,
        stored: Option<&Bytes>,
        incoming: &Bytes,
    ) -> Result<Merged, String> {
        self.vnode.try_merge(stored, incoming).map_err(|error| {
            let text = format!("failed to merge an entry: {error}");
            cx.report_failure(self.holding.id, &text);
            text
        })
    }

    /// Like [`Contents::merge_items`], for decoded entries.
    pub(crate) fn merge_entries(
        &self,
        cx: &Cx<'_>,
        mut items: Vec<(Bytes, Bytes)>,
        on_failure: OnFailure,
    ) -> Result<Vec<Write>, String> {
        let stored_range = StoredRange::around(&items, self.holding, cx.store);
        // Stable, so the versions of one key keep their order. Pages are sorted already.
        items.sort_by(|(one, _), (other, _)| one.cmp(other));
        let mut writes: Vec<Write> = Vec::with_capacity(items.len());
        for (key, entry) in items {
            if !self.holding.owns_key(&key) {
                return Err("received an entry of another partition".to_owned());
            }
            let Some(entry) = self.above(cx, &key, entry) else {
                continue;
            };
            let earlier = writes.last().filter(|write| write.key == key);
            let known = earlier.map(|write| write.value.clone());
            let stored = match known.or_else(|| stored_range.get(&key)) {
                Some(stored) => stored,
                None => self
                    .holding
                    .get(cx.store, &key)
                    .map_err(|e| e.to_string())?,
            };
            let merged = match cx.settings.fault.active() {
                Fault::OverwriteInsteadOfMerge if stored.as_ref() != Some(&entry) => {
                    Merged::Changed(entry)
                }
                _ if cx.has_executor()
                    && stored.as_ref().is_some_and(|stored| *stored != entry) =>
                {
                    match self.try_merge(cx, stored.as_ref(), &entry) {
                        Err(text) if on_failure == OnFailure::Reject => return Err(text),
                        merged => merged.unwrap_or(Merged::Unchanged),
                    }
                }
                _ => self.vnode.merge(stored.as_ref(), &entry),
            };
            if let Merged::Changed(merged) = merged {
                let held = match earlier.and_then(|write| write.meta) {
                    Some(meta) => meta.held,
                    None => stored.map(|entry| SizedMeta {
                        bytes: entry.len(),
                        nature: self.vnode.nature(&entry),
                    }),
                };
                let nature = self.vnode.nature(&merged);
                if earlier.is_some() {
                    writes.pop();
                }
                writes.push(Write::put(key, merged).knowing(Some(WriteMeta { held, nature })));
            }
        }
        Ok(writes)
    }
}
