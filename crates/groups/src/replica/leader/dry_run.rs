//! Runs a leader's background step twice while the disk's reads are slow.
//!
//! The first run is in a task, on a copy of the step's state, and serves only to fill the caches.
//! The second is the real one, which then need not make the driver wait.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::replica::TaskOutput;
use crate::replica::request_context::RequestContext;
use crate::store::overlay::{Layered, StoredTable};
use crate::task::TaskLength;

/// The dry runs of a leader's jobs.
#[derive(Default)]
pub(super) struct DryRuns {
    pub(super) expiry: DryRun,
    pub(super) eviction: DryRun,
    pub(super) purge: DryRun,
    pub(super) marker_scan: DryRun,
}

/// The first run of one job's next step.
#[derive(Default)]
pub(super) struct DryRun {
    /// Whether the run has ended, and its log time; `None` if there is none.
    running: Option<(Arc<AtomicBool>, u64)>,
}

impl DryRun {
    pub(super) fn has_started(&self) -> bool {
        self.running.is_some()
    }

    /// Returns the log time as of which the job may take its step now. Otherwise the step that
    /// `copy` returns is running, and the job must ask again later.
    pub(super) fn poll<Step>(
        &mut self,
        cx: &mut RequestContext<'_, '_>,
        copy: impl FnOnce() -> Step,
    ) -> Option<u64>
    where
        Step: FnOnce(&Layered<'_>) + Send + 'static,
    {
        if self.running.is_some() {
            let finished = self
                .running
                .take_if(|(is_done, _)| is_done.load(Ordering::Acquire));
            return finished.map(|(_, log_ms)| log_ms.min(cx.log_time_ms()));
        }
        if cx.state.store.fetcher().is_none() {
            return Some(cx.log_time_ms());
        }
        let (is_done, _) = self
            .running
            .insert((Arc::default(), cx.log_time_ms()))
            .clone();
        let (step, state) = (copy(), cx.state);
        let (store, prefix_map) = (cx.env.guard.unguarded(), state.prefix_map.clone());
        let fresh = state.fresh.clone();
        cx.env.spawn(TaskLength::Long, move |_| {
            let (layers, stored) = (&[&fresh], StoredTable::new(&*store, &prefix_map));
            // The state changes meanwhile, so the step may find it inconsistent.
            let _ = catch_unwind(AssertUnwindSafe(|| step(&Layered { layers, stored })));
            is_done.store(true, Ordering::Release);
            TaskOutput::Nothing
        });
        None
    }
}
