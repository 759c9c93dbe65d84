//! Reads a page of a state machine's states for an export, in a task. Commands continue meanwhile.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_records::MAX_STATE_BYTES;
use rkv_ring::slot::SLOTS;

use crate::machine::backup::{Cursor, Page};
use crate::replica::leader::LeaderRequest;
use crate::replica::{Replica, ReplicaContext};
use crate::state::scan::StateScan;
use crate::task::{ShouldYield, TaskLength};

/// Maximum number of states in a page.
const MAX_PAGE_STATES: usize = 2_000;
/// The size at which a page ends.
const PAGE_BYTES: usize = 1 << 20;

impl Replica {
    /// Serves an export that has passed the read barrier.
    pub(crate) fn export_states(
        &mut self,
        request: LeaderRequest,
        from: Bytes,
        env: &mut ReplicaContext<'_>,
    ) {
        let running = self.state.running.as_ref();
        let single = running.and_then(|it| Some(it.one.as_ref()?.state.clone()));
        let location = single.is_none().then(|| self.state.prefix_map.clone());
        let (states, end) = (StateScan::of(&self.state), self.state.shard.end);
        let read = move |_: ShouldYield<'_>| {
            let (mut page, mut bytes) = (Page::default(), 0);
            if let Some(single) = single {
                page.states.push((Bytes::new(), single.serialize()?));
            } else {
                let next = states.visit(&from, |key, state| {
                    bytes += key.len() + state.len();
                    page.states.push((key, state));
                    match bytes < PAGE_BYTES && page.states.len() < MAX_PAGE_STATES {
                        true => ControlFlow::Continue(()),
                        false => ControlFlow::Break(()),
                    }
                })?;
                let next_shard = || (end < SLOTS).then(|| Cursor::at_slot(end));
                page.next = next.map(Cursor).or_else(next_shard);
            }
            match page.states.iter().find(|it| it.1.len() > MAX_STATE_BYTES) {
                Some((_, state)) => Err(format!(
                    "a state has {} bytes; the maximum is {MAX_STATE_BYTES}",
                    state.len()
                )),
                None => Ok(page.encode()),
            }
        };
        let request = self.note(request);
        self.spawn(TaskLength::Long, env, read, move |replica, page, env| {
            let Some(request) = replica.asked.remove(&request) else {
                return;
            };
            // A split or a snapshot may have deleted keys during the read.
            let has_moved = location.is_some_and(|it| !Arc::ptr_eq(&it, &replica.state.prefix_map));
            match page {
                _ if has_moved => request.answer(GroupReply::Busy, Bytes::new(), env),
                Ok(page) => request.answer(GroupReply::Done, page, env),
                Err(why) => request.refuse(&format!("failed to export the machine: {why}"), env),
            }
        });
    }
}
