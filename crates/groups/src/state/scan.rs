//! Reads the applied state of a shard in key order, in a task.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use rkv_storage::Store;
use rkv_storage::key_encoding::after;
use rkv_types::store::key_layout::{key_of, slot_of};
use rkv_types::{KeyPrefix, Table as _};

use crate::state::State;
use crate::store::overlay::{Layer, Layered, StoredTable};
use crate::store::prefix_map::PrefixMap;

/// Number of states that are read at a time.
const READ_STATES: usize = 16;

/// The applied states of one shard.
pub(crate) struct StateScan {
    fresh: Layer,
    store: Arc<dyn Store>,
    prefix_map: Arc<PrefixMap>,
    slots: Range<u16>,
}

impl StateScan {
    pub(crate) fn of(state: &State) -> StateScan {
        StateScan {
            fresh: state.fresh.clone(),
            store: state.store.clone(),
            prefix_map: state.prefix_map.clone(),
            slots: state.shard.slots(),
        }
    }

    pub(crate) fn slots(&self) -> Range<u16> {
        self.slots.clone()
    }

    /// Calls `read` with all entries of the shard, under prefix 0.
    pub(crate) fn read<T>(&self, read: impl FnOnce(Layered<'_>) -> T) -> T {
        let stored = StoredTable::new(&*self.store, &self.prefix_map);
        let layers = &[&self.fresh];
        read(Layered { layers, stored })
    }

    /// Calls `visit` with each key from the cursor `from` on and its serialized state, until it
    /// breaks. Returns the cursor after that key; `None` if it never breaks.
    pub(crate) fn visit(
        &self,
        from: &Bytes,
        mut visit: impl FnMut(Bytes, Bytes) -> ControlFlow<()>,
    ) -> Result<Option<Bytes>, String> {
        let stored = StoredTable::new(&*self.store, &self.prefix_map);
        let layers = &[&self.fresh];
        let (table, prefix) = (Layered { layers, stored }, KeyPrefix::default());
        let mut slot = slot_of(from).0.max(self.slots.start);
        while slot < self.slots.end {
            let used = table.next_slot(prefix, slot).map_err(|it| it.to_string())?;
            let Some(used) = used.filter(|used| self.slots.contains(used)) else {
                break;
            };
            let (start, end) = prefix.heads(used, 0);
            let mut next = Some(start.max(from.clone()));
            while let Some(start) = next {
                let page = table.range(&start, &end, READ_STATES);
                let page = page.map_err(|it| it.to_string())?;
                next = page.get(READ_STATES - 1).map(|(head, _)| after(head));
                for (head, state) in page {
                    if visit(key_of(&head).0, state).is_break() {
                        return Ok(Some(after(&head)));
                    }
                }
            }
            slot = used + 1;
        }
        Ok(None)
    }
}
