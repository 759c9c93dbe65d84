//! Applies the other site's log to a keyspace.
//!
//! **Invariant:** a checkpoint is stored only after a majority has synced its entries, and is
//! acknowledged only after it is stored.
//!
//! **Invariant:** a checkpoint's `current_ms` is a time up to which the source's log was complete
//! before its position. The end of that log is not enough, because writes are logged later.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::select;
use rkv_changes::mirror::MirrorError;
use rkv_changes::protocol::encode;
use rkv_changes::quorum::Action;
use rkv_changes::{Error, Reader};

use super::assignment::{Task, Views, append};
use super::comparison::{Comparison, Side};
use super::copy::{self, StagedCopy};
use super::horizon_retreat;
use super::transfer::{Base, Target, progress};
use crate::Fault;

/// The pause after an error.
const RETRY_INTERVAL_MS: u64 = 200;
/// The pause between comparisons of the sites, each of which is followed by an acknowledgement.
const COMPARE_INTERVAL_MS: u64 = 1_000;
/// Minimum interval between the checkpoints of an idle log.
const IDLE_CHECKPOINT_MS: u64 = 700;

/// The progress that outlasts an error.
struct Follower<'a> {
    task: &'a Task,
    staged_copy: Option<StagedCopy>,
    base: Option<Base>,
    /// The revision of a checkpoint after which the source's log could not be read.
    gap_at: Option<u64>,
}

/// Runs until the future is dropped.
pub(super) async fn run(task: &Task) {
    let mut follower = Follower {
        task,
        staged_copy: None,
        base: None,
        gap_at: None,
    };
    loop {
        if let Err(error) = follower.resume().await {
            task.partner.report(&task.assignment.name, Err(error));
            task.cluster.env().sleep(RETRY_INTERVAL_MS).await;
        }
    }
}

async fn compare(task: &Task, views: &Views) -> Result<Option<Comparison>, Error> {
    let local = (&views.local, task.cluster.log(task.assignment.keyspace)?);
    let other = (&views.other, views.source.clone());
    let Some(mut sites) = Comparison::read(&task.assignment.name, local, other).await? else {
        return Ok(None);
    };
    let fault = task.cluster.fault().active();
    sites.can_merge |= matches!(fault, Fault::ForkMerged | Fault::NoEchoHorizon);
    if fault == Fault::ForkMerged {
        (sites.local.is_forked, sites.other.is_forked) = (false, false);
    }
    Ok(Some(sites))
}

pub(super) async fn store(task: &Task, local: &mut Side) -> Result<(), Error> {
    let action = Action::Checkpoint {
        revision: local.state.revision,
        checkpoint: encode(&local.checkpoint),
        horizon_ms: local.state.horizon_ms,
        current_ms: local.state.current_ms,
    };
    local.state = append(&*task.cluster, task.assignment.keyspace, action).await?;
    Ok(())
}

/// Compares the sites and acknowledges the checkpoints, until the follower must start again. Updates
/// `complete_ms`, the time up to which the source's log is complete.
async fn supervise(task: &Task, start: Side, complete_ms: &AtomicU64) -> Result<(), Error> {
    loop {
        task.cluster.env().sleep(COMPARE_INTERVAL_MS).await;
        let views = task.views().await?;
        let is_unchanged =
            |it: &Comparison| it.local.initial == start.initial && !it.has_diverged();
        let Some(sites) = compare(task, &views).await?.filter(is_unchanged) else {
            return Ok(());
        };
        complete_ms.store(sites.other.state.complete_ms, Ordering::Relaxed);
        task.adopt_features(&views).await?;
        let (mut reader, position) = (Reader::new(views.source), sites.local.checkpoint.position);
        reader.acknowledge(&views.consumer, position).await?;
    }
}

impl Follower<'_> {
    /// Continues from the stored state of both sites, until that must be read again.
    async fn resume(&mut self) -> Result<(), MirrorError> {
        let task = self.task;
        let views = task.views().await?;
        let Some(mut sites) = compare(task, &views).await? else {
            return copy::link(task, &views, &mut self.staged_copy).await;
        };
        // Only a request that comes after this checkpoint may end a divergence.
        if sites.local.is_new {
            store(task, &mut sites.local).await?;
        }
        if sites.has_diverged() {
            if !sites.can_merge
                && let Err(error) = horizon_retreat::advance(task, sites).await
            {
                tracing::debug!(%error, "failed to lower the horizon; retrying");
            }
            return Err(MirrorError::Diverged);
        }
        task.adopt_features(&views).await?;
        let complete_ms = AtomicU64::new(sites.other.state.complete_ms);
        let (mut local, mut reader) = (sites.local, Reader::new(views.source));
        self.begin_base_if_needed(&mut local, &mut reader).await?;
        let supervision = pin!(supervise(task, local.clone(), &complete_ms));
        let rounds = pin!(self.apply(local, reader, &complete_ms));
        Ok(select(supervision, rounds).await.factor_first().0?)
    }

    async fn begin_base_if_needed(
        &mut self,
        local: &mut Side,
        reader: &mut Reader,
    ) -> Result<(), Error> {
        self.base
            .take_if(|it| Some(it.start) != local.checkpoint.base_start);
        let cause = if local.is_merge_due() {
            "an operator has requested it"
        } else if self.gap_at == Some(local.state.revision) {
            "its log no longer has the next records"
        } else if local.checkpoint.base_start.is_some() && self.base.is_none() {
            "no base is complete"
        } else {
            return Ok(());
        };
        let start = self.base.insert(Base::begin(reader).await?).start;
        let (checkpoint, keyspace) = (&mut local.checkpoint, &self.task.assignment.name);
        tracing::info!(keyspace, cause, "merging a base of the other cluster");
        (checkpoint.position, checkpoint.base_start) = (start, Some(start));
        checkpoint.merge_request = checkpoint.merge_request.max(local.initial.merge_request);
        checkpoint.recoveries = local.initial.recoveries;
        store(self.task, local).await
    }

    /// Applies pages and stores checkpoints, until an error.
    async fn apply(
        &mut self,
        mut local: Side,
        mut reader: Reader,
        complete_ms: &AtomicU64,
    ) -> Result<(), Error> {
        let (task, mut checkpoint_due_ms) = (self.task, 0);
        let (cluster, keyspace, node) = (
            &*task.cluster,
            task.assignment.keyspace,
            task.cluster.node(),
        );
        loop {
            let (checkpoint, state) = (&mut local.checkpoint, &mut local.state);
            let (revision, had_base) = (Some(state.revision), self.base.is_some());
            let target = Target {
                cluster,
                keyspace,
                revision,
            };
            // Read first, because the records of this round must include the writes before it.
            let source_complete_ms = complete_ms.load(Ordering::Relaxed);
            let result = target
                .round(&mut reader, self.base.as_mut(), checkpoint.position)
                .await;
            if let Err(Error::Compacted { .. }) = result {
                self.gap_at = revision;
            }
            let applied = result?;
            for mut marker in applied.records.iter().filter_map(|it| it.marker) {
                if cluster.fault().active() == Fault::NoEchoHorizon {
                    marker.echo_ms = marker.time_ms;
                }
                let horizon_ms = checkpoint.apply(marker, keyspace).min(node.wall_ms());
                state.horizon_ms = state.horizon_ms.max(horizon_ms);
            }
            checkpoint.position = applied.through;
            if self
                .base
                .as_ref()
                .is_none_or(|it| it.is_complete_at(applied.through))
            {
                checkpoint.base_start = None;
                let current_ms = applied.complete_ms(source_complete_ms);
                state.current_ms = current_ms.unwrap_or(state.current_ms).min(node.wall_ms());
            }
            if had_base || !applied.records.is_empty() || node.now_ms() >= checkpoint_due_ms {
                checkpoint_due_ms = node.now_ms() + IDLE_CHECKPOINT_MS;
                store(task, &mut local).await?;
            }
            self.base.take_if(|_| local.checkpoint.base_start.is_none());
            let lag_ms = node.wall_ms().saturating_sub(local.state.current_ms);
            let progress = progress(self.base.as_ref(), applied.through, lag_ms);
            task.partner.report(&task.assignment.name, Ok(progress));
        }
    }
}
