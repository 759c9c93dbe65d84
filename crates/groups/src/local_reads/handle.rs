//! A leader's applied state at one index, which any thread can read.

use std::sync::{Arc, Mutex};

use rkv_types::reclaim::access::AccessTable;

use crate::evaluate::EvalContext;
use crate::stats::hot_keys::HotKeys;
use crate::stats::leader::LeaderStats;
use crate::store::overlay::Layer;
use crate::store::prefix_map::PrefixMap;
use crate::store::read_guard::ReadGuard;
use crate::store::read_view::WrittenSlots;

/// The state is `fresh` over `store`, in all slots but the `written` ones.
pub(crate) struct ReadHandle {
    pub(crate) fresh: Layer,
    pub(crate) store: Arc<ReadGuard>,
    pub(crate) prefix_map: Arc<PrefixMap>,
    /// The slots of later entries, which may have reached the store.
    pub(crate) written: WrittenSlots,
    /// The context as of the last applied entry.
    pub(crate) context: EvalContext,
    /// The version of the node's settings in `context`.
    pub(crate) version: u64,
    pub(crate) accesses: Option<Arc<AccessTable>>,
    pub(crate) hot_keys: Arc<Mutex<HotKeys>>,
    pub(crate) node_stats: Arc<LeaderStats>,
}
