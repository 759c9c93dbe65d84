//! Takes a standby's next copy of a keyspace beside the one that it has.
//!
//! **Invariant:** a copy that a promotion would keep is deleted only by [`Round::Swap`], for a
//! complete one. That continues its history, unless the caller has declared it outdated.

use std::sync::Arc;

use super::error::MirrorError;
use super::follower::{Follower, Progress};
use super::shards::status;
use crate::{Error, Reader, Transport};

/// A keyspace of the standby, with its number in the ring.
pub type Target = (u32, Arc<dyn Transport>);

/// The result of a round. A request for a ring change is repeated until the change is visible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Round {
    /// The keyspace itself has advanced.
    Followed(Progress),
    /// The staged keyspace has advanced, and is still incomplete.
    Staged(Progress),
    /// Requests a staged keyspace.
    Stage,
    /// Requests that the staged keyspace be swapped in.
    Swap,
    /// Requests that it be dropped, because it is unnecessary or cannot advance.
    Unstage,
    /// Requests that it be dropped, because the stores have no room for it.
    NoRoom,
}

/// Follows one keyspace until it is replaced by a [staged](rkv_ring::keyspace::staging) one.
pub struct StagingFollower {
    new_follower: Box<dyn Fn() -> Follower + Send + Sync>,
    target: Arc<dyn Transport>,
    /// `None` once the target needs a new copy.
    current: Option<Follower>,
    /// The number of the staged keyspace, and its follower.
    staged: Option<(u32, Follower)>,
    is_outdated: bool,
}

impl StagingFollower {
    /// Returns a follower for `target`. If that `is_outdated`, it is replaced whatever its history.
    pub fn new(
        (number, target): Target,
        is_outdated: bool,
        new_follower: impl Fn() -> Follower + Send + Sync + 'static,
    ) -> StagingFollower {
        let current = new_follower()
            .keeping_diverged_copy()
            .keeping_complete_copy(number);
        StagingFollower {
            current: (!is_outdated).then_some(current),
            new_follower: Box::new(new_follower),
            target,
            staged: None,
            is_outdated,
        }
    }

    /// Takes a new copy although the target could advance, because its contents are wrong.
    pub fn request_copy(&mut self) {
        self.current = None;
    }

    /// Returns how often the running copy has had to start again, on any node; 0 if none is running.
    /// Call it after a round that has succeeded.
    #[doc(hidden)]
    pub fn failed_copies(&self) -> u32 {
        let staged = self.staged.as_ref().map(|(_, follower)| follower);
        (self.current.as_ref().or(staged)).map_or(0, Follower::failed_copies)
    }

    /// Like [`Follower::advance`]. `staged` is the keyspace that the ring lists for the target.
    pub async fn advance(
        &mut self,
        source: &Arc<dyn Transport>,
        staged: Option<&Target>,
        wait_ms: u64,
    ) -> Result<Round, MirrorError> {
        if let Some(follower) = &mut self.current {
            match follower.advance(source, &self.target, wait_ms).await {
                Err(MirrorError::NotEmpty) => self.current = None,
                Ok(_) if staged.is_some() => return Ok(Round::Unstage),
                result => return result.map(Round::Followed),
            }
        }
        let Some((number, staged)) = staged else {
            return self.check_history(source).await.map(|()| Round::Stage);
        };
        self.staged.take_if(|it| it.0 != *number);
        let new = || {
            (
                *number,
                (self.new_follower)().keeping_complete_copy(*number),
            )
        };
        let (_, follower) = self.staged.get_or_insert_with(new);
        match follower.advance(source, staged, wait_ms).await {
            Ok(progress) if progress.is_loading => Ok(Round::Staged(progress)),
            Ok(_) => self.check_history(source).await.map(|()| Round::Swap),
            Err(MirrorError::NotEmpty) => Ok(Round::Unstage),
            Err(MirrorError::Request(Error::Failed(text))) if text.starts_with("OOM ") => {
                Ok(Round::NoRoom)
            }
            Err(error) => Err(error),
        }
    }

    /// Fails if the target may have writes that the source has lost, as it can during a copy.
    async fn check_history(&mut self, source: &Arc<dyn Transport>) -> Result<(), MirrorError> {
        let mut reader = Reader::new(source.clone());
        match !self.is_outdated
            && status(&self.target)
                .await?
                .has_diverged(&mut reader)
                .await?
        {
            true => Err(MirrorError::Diverged),
            false => Ok(()),
        }
    }
}
