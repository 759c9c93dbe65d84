//! Reads the shards of a keyspace, and sends them steps while they split and merge.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use rkv_ring::slot::SLOTS;
use serde::{Deserialize, Serialize};

use super::error::MirrorError;
use super::protocol::{MirrorState, Role, ShardStatus, Step, Verdict, overlap};
use crate::protocol::{decode, encode};
use crate::{Endpoint, Error, Position, Reader, Transport};

/// Maximum number of consecutive rounds of requests that make no progress.
const MAX_CONFLICTS: usize = 16;

/// The next step of a shard; `None` if it needs none.
pub(super) type Plan = Result<Option<Step>, MirrorError>;

/// The last known status of all shards of a keyspace. It may be outdated, because a step that was
/// planned from an outdated status changes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The shards in slot order.
    pub shards: Vec<ShardStatus>,
}

/// Reads the status of a keyspace.
pub async fn status(keyspace: &Arc<dyn Transport>) -> Result<Status, MirrorError> {
    Status::default().read_again(keyspace).await
}

async fn read(keyspace: &Arc<dyn Transport>, slot: u16) -> Result<ShardStatus, Error> {
    decode(
        &keyspace
            .call(Endpoint::MirrorRead, slot, Bytes::new())
            .await?,
    )
}

async fn write(keyspace: &Arc<dyn Transport>, step: Step) -> Result<ShardStatus, Error> {
    let (slot, body) = (step.slots.0, encode(&step));
    drop(step);
    decode(&keyspace.call(Endpoint::MirrorWrite, slot, body).await?)
}

pub(super) fn conflict() -> MirrorError {
    MirrorError::unavailable("the keyspace's shards are being changed concurrently")
}

/// Fails if an operation of `epoch` that leads to `role` precedes the shard's last one.
pub(super) fn check_epoch(state: &MirrorState, epoch: u64, role: Role) -> Result<(), MirrorError> {
    let rank = |role| match role {
        Role::Fenced => 0,
        Role::Following => 1,
        Role::Writable | Role::Restoring => 2,
    };
    match (epoch, rank(role)) < (state.epoch, rank(state.role)) {
        true => Err(MirrorError::Superseded { epoch: state.epoch }),
        false => Ok(()),
    }
}

/// Fails while a shard's entries are not those of data format 2.
pub(super) fn check_upgraded(shard: &ShardStatus) -> Result<(), MirrorError> {
    let reason = "the keyspace has not completed its upgrade to data format 2";
    shard
        .is_upgraded
        .then_some(())
        .ok_or_else(|| MirrorError::unavailable(reason))
}

/// Fails if a shard cannot give up its own writes now.
pub(super) fn check_ready(shard: &ShardStatus) -> Result<(), MirrorError> {
    match shard.is_importing {
        true => Err(MirrorError::Importing),
        false => check_upgraded(shard),
    }
}

impl Status {
    pub(super) fn states(&self) -> impl Iterator<Item = &MirrorState> {
        self.shards.iter().map(|shard| &shard.state)
    }

    /// Returns whether all shards accept the writes of clients.
    pub fn is_writable(&self) -> bool {
        self.states().all(MirrorState::is_writable)
    }

    /// Returns whether any shard is a mirror.
    pub fn is_mirror(&self) -> bool {
        self.states().any(MirrorState::is_mirror)
    }

    /// Returns whether any shard is fenced.
    pub fn is_fenced(&self) -> bool {
        self.states().any(|state| state.role == Role::Fenced)
    }

    /// Returns the distinct positions of the source on which the mirror's data depends. Its shards
    /// may be at different ones, and the pages of an unfinished base are ahead of them.
    pub(super) fn source_positions(&self) -> Vec<Position> {
        let mut positions = Vec::new();
        for state in self.states().filter(|it| it.is_mirror()) {
            positions.push(state.position);
            positions.extend(state.exact_from.filter(|_| state.is_incomplete()));
        }
        positions.sort_unstable();
        positions.dedup();
        positions
    }

    /// Returns whether the keyspace is a complete copy that is not in the history of `source`.
    pub async fn has_diverged(&self, source: &mut Reader) -> Result<bool, Error> {
        if self.position().is_none() || self.states().any(MirrorState::is_incomplete) {
            return Ok(false);
        }
        match source.verify(&self.source_positions()).await {
            Err(Error::Compacted { .. }) => Ok(true),
            result => result.map(|()| false),
        }
    }

    /// Returns whether the keyspace is a complete copy from another timeline than that of `source`.
    #[doc(hidden)]
    #[deprecated(note = "timelines also change with elections; use `has_diverged`")]
    pub fn has_diverged_from(&self, source: Position) -> bool {
        !self.states().any(MirrorState::is_incomplete)
            && self
                .position()
                .is_some_and(|it| it.timeline() != source.timeline())
    }

    /// Returns whether the keyspace is a standby's copy that a promotion would keep.
    #[doc(hidden)]
    pub fn has_complete_copy(&self) -> bool {
        self.states().any(|it| it.role == Role::Following)
            && !self.states().any(MirrorState::is_partial)
    }

    /// Returns whether any shard rejects reads.
    pub fn is_loading(&self) -> bool {
        self.states().any(MirrorState::is_loading)
    }

    /// Returns the source's position that all shards have reached; `None` unless all are mirrors.
    pub fn position(&self) -> Option<Position> {
        self.states()
            .map(|state| state.is_mirror().then_some(state.position))
            .min_by_key(|position| position.map(Position::offset))?
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> u64 {
        self.shards.iter().map(|shard| shard.keys).sum()
    }

    /// Returns the highest epoch.
    pub fn epoch(&self) -> u64 {
        self.states().map(|state| state.epoch).max().unwrap_or(0)
    }

    /// Returns the highest number of a base.
    pub(super) fn base(&self) -> u64 {
        self.states().map(|state| state.base).max().unwrap_or(0)
    }

    /// Returns the current status, in one round trip unless the shards have changed.
    pub(super) async fn read_again(
        &self,
        keyspace: &Arc<dyn Transport>,
    ) -> Result<Status, MirrorError> {
        'attempts: for _ in 0..MAX_CONFLICTS {
            let reads = self
                .shards
                .iter()
                .map(|shard| read(keyspace, shard.slots.0));
            let mut replies = try_join_all(reads).await?;
            let (mut shards, mut slot) = (Vec::new(), 0);
            while slot < SLOTS {
                let shard = match replies.iter().position(|shard| shard.slots.0 == slot) {
                    Some(index) => replies.swap_remove(index),
                    None => read(keyspace, slot).await?,
                };
                if shard.slots.0 != slot || shard.slots.1 <= slot {
                    continue 'attempts;
                }
                slot = shard.slots.1;
                shards.push(shard);
            }
            return Ok(Status { shards });
        }
        Err(conflict())
    }

    /// Updates the status. Fails if a forced recovery has undone steps.
    pub(super) async fn refresh(
        &mut self,
        keyspace: &Arc<dyn Transport>,
    ) -> Result<(), MirrorError> {
        let current = self.read_again(keyspace).await?;
        for shard in &current.shards {
            let mut earlier = self
                .shards
                .iter()
                .filter(|it| overlap(it.slots, shard.slots).is_some());
            if earlier.any(|it| it.state.revision > shard.state.revision) {
                return Err(MirrorError::Replaced);
            }
        }
        *self = current;
        Ok(())
    }

    /// Returns the next step of each shard that needs one.
    pub(super) fn plan(
        &self,
        plan: impl Fn(&ShardStatus) -> Plan,
    ) -> Result<Vec<Step>, MirrorError> {
        self.shards
            .iter()
            .filter_map(|shard| plan(shard).transpose())
            .collect()
    }

    /// Sends steps concurrently, and returns whether any was applied.
    pub(super) async fn send(
        &mut self,
        keyspace: &Arc<dyn Transport>,
        steps: Vec<Step>,
    ) -> Result<bool, MirrorError> {
        let replies = try_join_all(steps.into_iter().map(|step| write(keyspace, step))).await?;
        let (mut has_applied, mut is_outdated) = (false, false);
        for reply in replies {
            let shard = self.shards.iter_mut().find(|it| it.slots == reply.slots);
            match (reply.verdict, shard) {
                (Verdict::Applied, Some(shard)) => (*shard, has_applied) = (reply, true),
                (Verdict::NeedsSingleShard, _) => return Err(MirrorError::NeedsSingleShard),
                _ => is_outdated = true,
            }
        }
        if is_outdated {
            self.refresh(keyspace).await?;
        }
        Ok(has_applied)
    }

    /// Sends the steps that `plan` returns until no shard needs one.
    ///
    /// The first shard changes its role before the others. Of two competing operations, only the
    /// one that succeeds there reaches them.
    pub(super) async fn converge(
        &mut self,
        keyspace: &Arc<dyn Transport>,
        plan: impl Fn(&ShardStatus) -> Plan,
    ) -> Result<(), MirrorError> {
        let mut conflicts = 0;
        while conflicts < MAX_CONFLICTS {
            let mut steps = self.plan(&plan)?;
            let Some((step, first)) = steps.first().zip(self.shards.first()) else {
                return Ok(());
            };
            if step.slots == first.slots && step.state.role != first.state.role {
                steps.truncate(1);
            }
            conflicts = if self.send(keyspace, steps).await? {
                0
            } else {
                conflicts + 1
            };
        }
        Err(conflict())
    }
}
