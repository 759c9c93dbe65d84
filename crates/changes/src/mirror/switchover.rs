//! Exchanges the roles of a keyspace and its mirror, or promotes the mirror alone.
//!
//! ```text
//! primary                 standby
//! fence ----------------> advance until Progress::has_reached
//! reverse <-------------- Fence::verify, prepare_takeover
//!         --------------> promote
//! ```

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::applier::emptying_step;
use super::error::MirrorError;
use super::protocol::{MirrorState, Role, ShardStatus};
use super::shards::{Plan, check_epoch, check_ready, status};
use super::source::{MAX_SKEW_MS, Source};
use crate::{Error, Position, Reader, Transport};

/// Interval at which a takeover checks whether the mirror's time has passed the fence.
const CLOCK_POLL_MS: u64 = 20;
/// Maximum time for which it does so.
const CLOCK_TIMEOUT_MS: u64 = 2 * MAX_SKEW_MS;

/// The end of a fenced keyspace's changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// No record follows this position.
    pub position: Position,
    source: Source,
    /// A position at the fence that identifies its history; `None` if the primary has no branches.
    /// `position` has the root timeline, for standbys of ring version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    proof: Option<Position>,
}

impl Fence {
    pub(super) fn is_reached_at(&self, position: Position) -> bool {
        (self.proof.is_some() || position.timeline() == self.position.timeline())
            && position.offset() >= self.position.offset()
    }

    /// Fails with [`MirrorError::Diverged`] unless the fence and the mirror are in the primary's
    /// history. A mirror of a lost history may be past the fence without having its changes.
    pub async fn verify(
        &self,
        primary: &Arc<dyn Transport>,
        standby: &Arc<dyn Transport>,
    ) -> Result<(), MirrorError> {
        let mut positions = status(standby).await?.source_positions();
        positions.push(self.proof.unwrap_or(self.position));
        match Reader::new(primary.clone()).verify(&positions).await {
            Err(Error::Compacted { .. }) => Err(MirrorError::Diverged),
            result => Ok(result?),
        }
    }

    /// Returns the data time that a shard of the mirror must pass.
    fn data_ms(&self, shard: &ShardStatus) -> u64 {
        self.source.clock(shard.slots).map_or(0, |it| it.data_ms)
    }
}

/// Stops all writes to a keyspace, including its leaders' own. Reads continue.
pub async fn fence(primary: &Arc<dyn Transport>, epoch: u64) -> Result<Fence, MirrorError> {
    let plan = |shard: &ShardStatus| {
        check_epoch(&shard.state, epoch, Role::Fenced)?;
        check_ready(shard)?;
        match shard.state.is_mirror() {
            true => Err(MirrorError::WrongRole(shard.state.role)),
            false => Ok(shard.step_to(MirrorState {
                role: Role::Fenced,
                epoch,
                ..shard.state
            })),
        }
    };
    let mut status = status(primary).await?;
    status.converge(primary, plan).await?;
    let mut reader = Reader::new(primary.clone()).with_max_age_ms(u64::MAX);
    let (last, latest) = (reader.status().await?.last, reader.latest().await?);
    let root = reader.root_timeline().await?;
    Ok(Fence {
        position: last.with_timeline(root),
        proof: (latest.timeline() != root).then_some(latest),
        source: Source::of(&status)?,
    })
}

/// Aborts a switchover before [`reverse`]. A fence of this epoch that is still in transit fails.
pub async fn unfence(primary: &Arc<dyn Transport>, epoch: u64) -> Result<(), MirrorError> {
    let plan = |shard: &ShardStatus| {
        check_epoch(&shard.state, epoch, Role::Writable)?;
        let role = match shard.state.role {
            Role::Following => return Err(MirrorError::WrongRole(Role::Following)),
            Role::Fenced => Role::Writable,
            role => role,
        };
        Ok(shard.step_to(MirrorState {
            role,
            epoch,
            ..shard.state
        }))
    };
    status(primary).await?.converge(primary, plan).await
}

fn plan_takeover(shard: &ShardStatus, epoch: u64, fence: &Fence) -> Plan {
    check_epoch(&shard.state, epoch, Role::Following)?;
    let (mut state, fence_ms) = (
        MirrorState {
            epoch,
            ..shard.state
        },
        fence.data_ms(shard),
    );
    if state.role != Role::Following {
        return Err(MirrorError::WrongRole(state.role));
    } else if state.is_loading() {
        return Err(MirrorError::Incomplete);
    } else if !fence.is_reached_at(state.position) {
        return Err(MirrorError::Gap {
            position: state.position,
            required: fence.position,
        });
    }
    if fence_ms.saturating_sub(shard.data_ms()) > MAX_SKEW_MS {
        state.shift_ms = fence_ms.wrapping_sub(shard.log_ms).cast_signed();
    } else if (state.stepped_ms..shard.data_ms()).contains(&fence_ms) {
        // Only a logged time binds the next leader.
        state.stepped_ms = shard.data_ms();
    }
    Ok(shard.step_to(state))
}

/// Verifies that a mirror has all changes up to the fence, and waits until its time has passed the
/// fence's, so that no expired key or lease returns. Returns the position for [`reverse`].
///
/// The mirror must keep a change log of its own by now, and have passed [`Fence::verify`].
pub async fn prepare_takeover(
    standby: &Arc<dyn Transport>,
    epoch: u64,
    fence: &Fence,
) -> Result<Position, MirrorError> {
    let mut status = status(standby).await?;
    let deadline = standby.now_ms() + CLOCK_TIMEOUT_MS;
    loop {
        status
            .converge(standby, |shard| plan_takeover(shard, epoch, fence))
            .await?;
        if status
            .shards
            .iter()
            .all(|it| it.state.stepped_ms > fence.data_ms(it))
        {
            break;
        } else if standby.now_ms() >= deadline {
            return Err(MirrorError::unavailable(
                "the standby's time has not reached the primary's; check the clocks",
            ));
        }
        standby.sleep(CLOCK_POLL_MS).await;
        status.refresh(standby).await?;
    }
    // A primary without branches may have members of ring version 11.
    let mut reader = Reader::new(standby.clone()).with_root_timeline(fence.proof.is_none());
    let position = reader.latest().await?;
    // After a concurrent promotion, the position could include writes that the primary lacks.
    status.refresh(standby).await?;
    status.plan(|shard| plan_takeover(shard, epoch, fence))?;
    Ok(position)
}

/// Turns a fenced keyspace into a mirror of its former mirror, whose data at `position` is equal.
pub async fn reverse(
    primary: &Arc<dyn Transport>,
    epoch: u64,
    position: Position,
) -> Result<(), MirrorError> {
    let mut status = status(primary).await?;
    let base = status.base();
    let plan = |shard: &ShardStatus| {
        check_epoch(&shard.state, epoch, Role::Following)?;
        match shard.state.role {
            Role::Fenced => Ok(shard.step_to(MirrorState {
                role: Role::Following,
                epoch,
                base,
                position,
                exact_from: Some(position),
                is_single_shard: shard.spans_slots,
                ..shard.state
            })),
            Role::Following => Ok(shard.step_to(MirrorState {
                epoch,
                ..shard.state
            })),
            role => Err(MirrorError::WrongRole(role)),
        }
    };
    status.converge(primary, plan).await
}

/// Makes a standby's keyspace writable. Returns the source's position that all its shards had
/// reached; `None` if it has never been a mirror. Fails if its base is incomplete.
pub async fn promote(
    standby: &Arc<dyn Transport>,
    epoch: u64,
) -> Result<Option<Position>, MirrorError> {
    let plan = |shard: &ShardStatus| {
        check_epoch(&shard.state, epoch, Role::Writable)?;
        let state = MirrorState {
            role: Role::Writable,
            epoch,
            ..shard.state
        };
        match shard.state.flushing {
            _ if shard.state.role == Role::Restoring => {
                Err(MirrorError::WrongRole(Role::Restoring))
            }
            _ if shard.state.is_incomplete() => Err(MirrorError::Incomplete),
            Some(slots) => Ok(Some(shard.flush(state, slots))),
            None => Ok(shard.step_to(state)),
        }
    };
    let mut status = status(standby).await?;
    status.converge(standby, plan).await?;
    Ok(status
        .states()
        .map(|it| it.exact_from.and(Some(it.position)))
        .min()
        .flatten())
}

/// Deletes the data that a standby's keyspace has copied, and makes it writable.
pub async fn discard(standby: &Arc<dyn Transport>, epoch: u64) -> Result<(), MirrorError> {
    let plan = |shard: &ShardStatus| {
        check_epoch(&shard.state, epoch, Role::Writable)?;
        Ok(match shard.state.is_mirror() {
            true => Some(emptying_step(shard, epoch)),
            false => shard.step_to(MirrorState {
                role: Role::Writable,
                epoch,
                ..shard.state
            }),
        })
    };
    status(standby).await?.converge(standby, plan).await
}
