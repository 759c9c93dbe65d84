//! Reads a page of a state machine's states for an export, in a task. Commands continue meanwhile.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use rkv_raft::RequestId;
use rkv_ring::slot::SLOTS;

use crate::machine::backup::{Cursor, Page};
use crate::machine::running::SingleState;
use crate::replica::TaskOutput;
use crate::replica::context::ReplicaContext;
use crate::replica::pending::PendingRequests;
use crate::state::State;
use crate::state::scan::StateScan;
use crate::store::prefix_map::PrefixMap;
use crate::task::TaskLength;

/// Maximum number of states in a page.
const MAX_PAGE_STATES: usize = 2_000;
/// The size at which a page ends.
const PAGE_BYTES: usize = 1 << 20;

/// The output of the task that reads a page.
pub(crate) struct ExportedPage {
    request_id: RequestId,
    /// Where the states were read from; `None` for a single state.
    location: Option<Arc<PrefixMap>>,
    page: Result<Bytes, String>,
}

/// Starts an export that has passed the read barrier.
pub(crate) fn start_export(
    request_id: RequestId,
    from: Bytes,
    state: &State,
    env: &mut ReplicaContext<'_>,
) {
    let single = state.single_state();
    let location = single.is_none().then(|| state.prefix_map.clone());
    let states = StateScan::of(state);
    env.spawn(TaskLength::Long, move |_| {
        let page = read_page(single, &states, &from);
        TaskOutput::Export(ExportedPage {
            request_id,
            location,
            page,
        })
    });
}

fn read_page(
    single: Option<SingleState>,
    states: &StateScan,
    from: &Bytes,
) -> Result<Bytes, String> {
    let (mut page, mut bytes) = (Page::default(), 0);
    if let Some(single) = single {
        page.states.push((Bytes::new(), single.serialize()?));
    } else {
        let next = states.visit(from, |key, state| {
            bytes += key.len() + state.len();
            page.states.push((key, state));
            match bytes < PAGE_BYTES && page.states.len() < MAX_PAGE_STATES {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        let end = states.slots().end;
        let next_shard = || (end < SLOTS).then(|| Cursor::at_slot(end));
        page.next = next.map(Cursor).or_else(next_shard);
    }
    page.encode_checked()
}

impl ExportedPage {
    /// Replies to the export.
    pub(crate) fn reply(
        self,
        state: &State,
        pending: &mut PendingRequests,
        env: &mut ReplicaContext<'_>,
    ) {
        let Some(request) = pending.remove(self.request_id) else {
            return;
        };
        // A split or a snapshot may have deleted keys during the read.
        if self
            .location
            .is_some_and(|it| !Arc::ptr_eq(&it, &state.prefix_map))
        {
            return request.retry_later(env);
        }
        let failed = |reason| format!("failed to export the machine: {reason}");
        request.finish(self.page.map_err(failed), env);
    }
}
