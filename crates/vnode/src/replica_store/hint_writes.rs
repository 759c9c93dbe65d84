//! Builds the writes that create and update a replica's hints.

use bytes::Bytes;
use rkv_ring::NodeName;
use rkv_storage::{Error, Space, Store, StoreKey};

use super::hint::{Head, Hint};
use super::{Contents, StoredEntries, Write};
use crate::cx::Cx;
use crate::service::Merged;

impl Contents<'_> {
    /// Returns the write of a key-only hint, which delivers this node's entry at the time of
    /// delivery. If the hint has an entry from before this node was an owner, that entry is kept
    /// and merged with the stored and written ones.
    pub(crate) fn hint_of_key(
        &self,
        cx: &Cx<'_>,
        key: &Bytes,
        missing: &[NodeName],
        written: Option<&Bytes>,
    ) -> Result<Write, Error> {
        let hint_key = StoreKey::respace(key, Space::Hint);
        let existing = self.hint_at(cx, &hint_key)?;
        let mut hint = existing.unwrap_or_else(|| Hint::under(cx.view.id()));
        hint.absorb(Some(cx.view.id()), missing, false);
        if hint.entry.is_some() {
            let stored = self.holding.get(cx.store, key)?;
            for entry in [stored.as_ref(), written].into_iter().flatten() {
                if let Merged::Changed(merged) = self.vnode.merge(hint.entry.as_ref(), entry) {
                    hint.entry = Some(merged);
                }
            }
        }
        Ok(Write::put(hint_key, hint.encode()))
    }

    /// Returns the write of a hint that contains `entry`, for a node that is not an owner.
    /// `is_vote` is set if it counts towards a write quorum.
    pub(crate) fn hint_of_entry(
        &self,
        cx: &Cx<'_>,
        key: &Bytes,
        (missing, is_vote): (&[NodeName], bool),
        entry: &Bytes,
    ) -> Result<Write, Error> {
        let hint_key = StoreKey::respace(key, Space::Hint);
        let existing = self.hint_at(cx, &hint_key)?;
        let mut hint = existing.unwrap_or_else(|| Hint::under(cx.view.id()));
        hint.absorb(Some(cx.view.id()), missing, is_vote);
        if let Merged::Changed(merged) = self.vnode.merge(hint.entry.as_ref(), entry) {
            hint.entry = Some(merged);
        }
        Ok(Write::put(hint_key, hint.encode()))
    }

    pub(crate) fn hint_at(&self, cx: &Cx<'_>, hint_key: &Bytes) -> Result<Option<Hint>, Error> {
        let stored = self.holding.get(cx.store, hint_key)?;
        Ok(stored.and_then(Hint::decode))
    }

    /// Returns the writes that copy entries into the key-only hints of a page, which would otherwise
    /// refer to deleted data.
    pub(crate) fn hints_with_entries(
        &self,
        store: &dyn Store,
        page: StoredEntries,
    ) -> Result<Vec<Write>, Error> {
        let mut writes = Vec::new();
        for (key, raw) in page {
            let Some(mut hint) = Hint::decode(raw).filter(|hint| hint.entry.is_none()) else {
                continue;
            };
            let data_key = StoreKey::respace(&key, Space::Data);
            hint.entry = self.holding.get(store, &data_key)?;
            let kept = hint.entry.is_some().then(|| hint.encode());
            writes.push(Write::new(key, kept));
        }
        Ok(writes)
    }

    /// Returns the hint for an imported entry, merged with any existing hint for its key.
    pub(crate) fn hint_of_foreign(
        &self,
        store: &dyn Store,
        hint_key: &Bytes,
        entry: Bytes,
    ) -> Result<Hint, Error> {
        let mut hint = Hint {
            head: Head::default(),
            entry: Some(entry),
        };
        if let Some(existing) = store.get(hint_key)?.and_then(Hint::decode) {
            hint.head = Head {
                ring: None,
                ..existing.head
            };
            let merged = existing
                .entry
                .map(|other| self.vnode.merge(hint.entry.as_ref(), &other));
            if let Some(Merged::Changed(both)) = merged {
                hint.entry = Some(both);
            }
        }
        Ok(hint)
    }
}
