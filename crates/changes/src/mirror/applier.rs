//! Loads a base into a keyspace, and applies the source's records to it.

use std::sync::Arc;

use bytes::Bytes;

use super::batch::{Decoded, batch_events, is_within, next_batch};
use super::error::MirrorError;
use super::protocol::{MirrorState, Role, ShardStatus, Step};
use super::shards::{Plan, Status, check_epoch, check_ready, conflict, status};
use super::source::Source;
use crate::{Error, Position, Reader, Record, RecordContents, Transport, events};

/// The operation on whose behalf a keyspace is a mirror.
#[derive(Debug, Clone, Copy)]
pub(super) enum Owner {
    Restore {
        replaces_data: bool,
    },
    Follower {
        epoch: u64,
        replaces_data: bool,
        /// The number of the keyspace, if a complete copy in it must be kept.
        protected: Option<u32>,
    },
}

impl Owner {
    fn role(self) -> Role {
        match self {
            Owner::Restore { .. } => Role::Restoring,
            Owner::Follower { .. } => Role::Following,
        }
    }

    /// Returns the epoch of a shard after this owner's step. Fails if the owner has been deposed.
    fn epoch(self, state: &MirrorState) -> Result<u64, MirrorError> {
        match self {
            Owner::Restore { .. } => Ok(state.epoch),
            Owner::Follower { epoch, .. } => {
                check_epoch(state, epoch, Role::Following).map(|()| epoch)
            }
        }
    }

    /// Returns whether a shard's keys may be deleted for a new base. Fails if it cannot take one.
    fn may_delete(self, state: &MirrorState) -> Result<bool, MirrorError> {
        match (self, state.role) {
            (_, role) if role == self.role() => Ok(true),
            (Owner::Restore { replaces_data }, Role::Writable) => Ok(replaces_data),
            (Owner::Restore { .. }, role) => Err(MirrorError::WrongRole(role)),
            (Owner::Follower { epoch, .. }, Role::Fenced) if epoch == state.epoch => {
                Err(MirrorError::WrongRole(Role::Fenced))
            }
            (Owner::Follower { replaces_data, .. }, _) => Ok(replaces_data),
        }
    }
}

/// The applier of one base and the records after it. Only the applier that began a base loads its
/// pages. Afterwards any number of appliers can run, and each record takes effect once.
#[derive(Debug)]
pub struct Mirror {
    pub(super) status: Status,
    owner: Owner,
    base: u64,
    pages: u64,
}

impl Mirror {
    /// Begins a restore of the base that starts at `start`. The keyspace must be empty, or hold an
    /// unfinished restore, which is discarded.
    pub async fn begin(
        target: &Arc<dyn Transport>,
        source: &Source,
        start: Position,
    ) -> Result<Mirror, MirrorError> {
        let owner = Owner::Restore {
            replaces_data: false,
        };
        Mirror::begin_as(owner, status(target).await?, target, source, start).await
    }

    /// Like [`Mirror::begin`], but deletes the keys that the keyspace has.
    pub async fn replace(
        target: &Arc<dyn Transport>,
        source: &Source,
        start: Position,
    ) -> Result<Mirror, MirrorError> {
        let owner = Owner::Restore {
            replaces_data: true,
        };
        Mirror::begin_as(owner, status(target).await?, target, source, start).await
    }

    pub(super) async fn begin_as(
        owner: Owner,
        mut status: Status,
        target: &Arc<dyn Transport>,
        source: &Source,
        start: Position,
    ) -> Result<Mirror, MirrorError> {
        // A follower instead waits until the emptied shards have merged.
        if owner.role() == Role::Restoring && source.needs_single_shard && status.shards.len() > 1 {
            return Err(MirrorError::NeedsSingleShard);
        }
        let base = match owner {
            Owner::Follower {
                protected: Some(number),
                ..
            } => {
                invalidate_partial_copy(owner, &mut status, target).await?;
                // Bases rise with the keyspace's number, so that shards reject steps for its predecessor.
                (status.base().max(u64::from(number) << 32) + 1).next_multiple_of(2)
            }
            _ => status.base() + 1,
        };
        let plan = |shard: &ShardStatus| {
            let epoch = owner.epoch(&shard.state)?;
            if (shard.state.base, shard.state.role) == (base, owner.role()) {
                return Ok(None);
            } else if shard.state.base >= base {
                return Err(MirrorError::Replaced);
            }
            check_ready(shard)?;
            let requires_empty = !owner.may_delete(&shard.state)?;
            if requires_empty && shard.keys > 0 {
                return Err(MirrorError::NotEmpty);
            }
            let state = MirrorState {
                role: owner.role(),
                epoch,
                base,
                position: start,
                is_single_shard: source.needs_single_shard,
                shift_ms: source.shift_for(shard),
                ..MirrorState::default()
            };
            Ok(Some(Step {
                requires_empty,
                ..shard.flush(state, shard.slots)
            }))
        };
        // Another applier may have chosen the same number. The first shard admits only one.
        let mut steps = status.plan(plan)?;
        steps.truncate(1);
        if !status.send(target, steps).await? {
            return Err(conflict());
        }
        status.converge(target, plan).await?;
        Ok(Mirror {
            status,
            owner,
            base,
            pages: 0,
        })
    }

    /// Returns the applier of an existing mirror; `None` unless all pages of its base are loaded.
    pub(super) fn resume(owner: Owner, status: &Status) -> Option<Mirror> {
        let base = status.base();
        let is_loaded = |it: &MirrorState| {
            (it.role, it.base) == (owner.role(), base) && it.exact_from.is_some()
        };
        status.states().all(is_loaded).then(|| Mirror {
            status: status.clone(),
            owner,
            base,
            pages: 0,
        })
    }

    /// Returns the source's position that all shards have reached.
    pub fn position(&self) -> Position {
        self.status
            .states()
            .map(|it| it.position)
            .min_by_key(|it| it.offset())
            .unwrap_or_default()
    }

    /// Returns the number of bases that were begun in this keyspace before the current one. It is
    /// valid for a follower that keeps complete copies, whose bases count in steps of two.
    pub(super) fn earlier_bases(&self) -> u32 {
        (self.base as u32 / 2).saturating_sub(1)
    }

    /// Returns the number of keys in the mirror.
    pub fn keys(&self) -> u64 {
        self.status.keys()
    }

    /// Like [`Status::converge`], while the shards belong to this applier. `plan` also receives the
    /// state from which to derive the next one.
    pub(super) async fn converge(
        &mut self,
        target: &Arc<dyn Transport>,
        plan: impl Fn(&ShardStatus, MirrorState) -> Plan,
    ) -> Result<(), MirrorError> {
        let (owner, base) = (self.owner, self.base);
        let checked = |shard: &ShardStatus| {
            let epoch = owner.epoch(&shard.state)?;
            match (shard.state.role, shard.state.base) == (owner.role(), base) {
                true => plan(
                    shard,
                    MirrorState {
                        epoch,
                        ..shard.state
                    },
                ),
                false => Err(MirrorError::Replaced),
            }
        };
        self.status.converge(target, checked).await
    }

    /// Loads a page of the base, with one log entry per shard. The page must reflect all records
    /// that have been applied.
    pub async fn load(
        &mut self,
        target: &Arc<dyn Transport>,
        entries: &[(Bytes, Bytes)],
    ) -> Result<(), MirrorError> {
        self.pages += 1;
        let page = self.pages;
        self.converge(target, |shard, state| {
            if state.exact_from.is_some() {
                return Err(Error::Failed("a page follows the end of its base".to_owned()).into());
            } else if state.page >= page {
                return Ok(None);
            }
            let entries = entries
                .iter()
                .filter(|(key, _)| is_within(shard.slots, key));
            let contents = RecordContents {
                writes: entries
                    .map(|(key, value)| (key.clone(), Some(value.clone())))
                    .collect(),
                ..RecordContents::default()
            };
            Ok((!contents.writes.is_empty())
                .then(|| shard.step(MirrorState { page, ..state }, &contents)))
        })
        .await
    }

    /// Records that all pages are loaded. A shard serves reads once its records have reached `end`,
    /// the highest position of the pages.
    pub async fn end_base(
        &mut self,
        target: &Arc<dyn Transport>,
        end: Position,
    ) -> Result<(), MirrorError> {
        self.converge(target, |shard, state| {
            Ok(shard.step_to(MirrorState {
                exact_from: Some(end),
                ..state
            }))
        })
        .await
    }

    /// Fails unless the whole mirror is in the history of a page that ends at `through`. Reading
    /// that page has proved only [`Mirror::position`].
    pub(super) async fn verify(
        &self,
        source: &mut Reader,
        through: Position,
    ) -> Result<(), MirrorError> {
        let stored_positions = self.status.source_positions();
        if stored_positions == [self.position()] {
            return Ok(());
        }
        match source
            .verify(&[&stored_positions[..], &[through]].concat())
            .await
        {
            Err(Error::Compacted { .. }) => {
                // The source may have lost only the page.
                source.verify(&stored_positions).await?;
                Err(conflict())
            }
            result => Ok(result?),
        }
    }

    /// Advances the mirror to `through`. `records` must be in order, and include all after `after`
    /// and up to `through`. Later ones, and those that a shard already has, are skipped.
    pub async fn apply(
        &mut self,
        target: &Arc<dyn Transport>,
        after: Position,
        records: &[Record],
        through: Position,
    ) -> Result<(), MirrorError> {
        let unrelated = || {
            let reason =
                "the change records are out of order, or from another history than the base";
            MirrorError::from(Error::Failed(reason.to_owned()))
        };
        if !records.is_sorted_by_key(|it| it.position.offset()) {
            return Err(unrelated());
        }
        let encoded = records;
        let decode = |it: &Record| Ok((it.position, it.contents()?));
        let mut records = records
            .iter()
            .map(decode)
            .collect::<Result<Vec<Decoded>, Error>>()?;
        records.retain(|(position, _)| position.offset() <= through.offset());
        let (owner, verified) = (self.owner, self.status.source_positions());
        self.converge(target, |shard, state| {
            let applied_through = state.position.offset();
            if applied_through >= through.offset() {
                return Ok(None);
            } else if applied_through < after.offset() {
                return Err(MirrorError::Gap {
                    position: state.position,
                    required: after,
                });
            }
            // A shard takes records only from the history of its own position.
            let mut page = [after]
                .into_iter()
                .chain(records.iter().map(|it| it.0))
                .chain([through]);
            if owner.role() == Role::Restoring {
                if state.position.is_foreign_to(page) {
                    return Err(unrelated());
                }
            } else if !verified.contains(&state.position) {
                // Another follower may have advanced it since it was verified.
                let next = page.find(|it| it.offset() >= applied_through);
                if next.map(Position::timeline) != Some(state.position.timeline()) {
                    return Err(conflict());
                }
            }
            let applied =
                records.partition_point(|(position, _)| position.offset() <= applied_through);
            let (batch, last) = next_batch(&records[applied..], shard.slots);
            let position = last.unwrap_or(through);
            let mut step = shard.step(MirrorState { position, ..state }, &batch);
            if owner.role() == Role::Following && !state.is_incomplete() {
                let item = batch_events(&encoded[applied..], position, shard.slots);
                events::insert(&mut step.contents, &item);
            }
            Ok(Some(step))
        })
        .await
    }

    /// Ends a restore, and makes the keyspace writable. Fails if its base is incomplete.
    pub async fn finish(&mut self, target: &Arc<dyn Transport>) -> Result<(), MirrorError> {
        let base = self.base;
        self.status
            .converge(target, |shard| plan_finish(shard, base))
            .await
    }
}

/// Fails with [`MirrorError::NotEmpty`] if the keyspace has a complete copy.
///
/// **Invariant:** otherwise no other applier can complete the copy without a step of the first
/// shard, which makes the first step of a new base fail.
async fn invalidate_partial_copy(
    owner: Owner,
    status: &mut Status,
    target: &Arc<dyn Transport>,
) -> Result<(), MirrorError> {
    if status.has_complete_copy() {
        return Err(MirrorError::NotEmpty);
    }
    let partial = status.shards.iter().find(|it| it.state.is_incomplete());
    let Some(shard) = partial.filter(|it| it.slots.0 > 0) else {
        return Ok(());
    };
    let step = shard.step_to(MirrorState {
        epoch: owner.epoch(&shard.state)?,
        // The followers that call this begin only even bases.
        base: (status.base() + 1) | 1,
        exact_from: None,
        ..shard.state
    });
    match status.send(target, Vec::from_iter(step)).await? {
        true => Ok(()),
        false => Err(conflict()),
    }
}

fn plan_finish(shard: &ShardStatus, base: u64) -> Plan {
    let state = shard.state;
    match state.role {
        _ if state.base != base => Err(MirrorError::Replaced),
        Role::Restoring if state.is_loading() => Err(MirrorError::Incomplete),
        Role::Restoring => Ok(shard.step_to(MirrorState {
            role: Role::Writable,
            ..state
        })),
        Role::Writable if state.exact_from.is_some() => Ok(None),
        _ => Err(MirrorError::Replaced),
    }
}

/// Returns the step that leaves a shard empty and writable.
pub(super) fn emptying_step(shard: &ShardStatus, epoch: u64) -> Step {
    let state = MirrorState {
        epoch,
        base: shard.state.base,
        ..MirrorState::default()
    };
    shard.flush(state, shard.slots)
}

/// Ends an unfinished restore, if there is one, and deletes its data. One that was interrupted
/// during [`Mirror::finish`] is completed instead, because clients may have written to it.
pub async fn abandon(target: &Arc<dyn Transport>) -> Result<(), MirrorError> {
    let mut status = status(target).await?;
    let base = status.base();
    let is_finished =
        |it: &MirrorState| it.base == base && it.is_writable() && it.exact_from.is_some();
    let completes = status.states().any(is_finished);
    let plan = |shard: &ShardStatus| match shard.state.role {
        _ if shard.state.base > base => Err(MirrorError::Replaced),
        Role::Restoring if completes => plan_finish(shard, base),
        Role::Restoring => Ok(Some(emptying_step(shard, shard.state.epoch))),
        _ if is_finished(&shard.state) && !completes => Err(conflict()),
        _ => Ok(None),
    };
    status.converge(target, plan).await
}
