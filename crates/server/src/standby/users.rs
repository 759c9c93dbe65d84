//! Makes a new standby enforce the primary's stored users before it has any of its data.
//!
//! **Invariant:** while the copy of the users is incomplete, no other keyspace is copied, and no node
//! admits a user. A node admits them again only after it has [loaded](crate::access::user_gate) that
//! copy. The operator's commands use HTTP, to which users do not apply.

use rkv_changes::{Error, mirror};
use rkv_ring::Ring;
use rkv_ring::keyspace::USERS_NAME;
use serde::{Deserialize, Serialize};

use super::protocol::{Description, State, state_of};
use super::site::{LocalSite, Snapshot, wall_ms};

/// A standby's first copy of the primary's stored users.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsersCopy {
    /// Distinguishes it from earlier copies, for a node that misses the rings in between.
    pub(crate) id: u64,
    pub(crate) is_complete: bool,
}

/// Returns the copy that has replaced the cluster's own users, or will, if it is a standby.
pub(crate) fn users_copy(ring: &Ring) -> Option<UsersCopy> {
    let state = state_of(ring).ok()?;
    state.users_copy.filter(|_| state.phase.is_standby())
}

/// Makes a standby in `state` await the stored users, if the primary has any.
pub(super) fn await_copy(state: &mut State, primary: &Description) {
    if primary.keyspaces.contains_key(USERS_NAME) && !state.awaits_users() {
        state.users_copy = Some(UsersCopy {
            id: state.next_stamp(wall_ms()),
            is_complete: false,
        });
    }
}

/// Returns the next state if the standby awaits the users, and has them now. `primary` is a
/// description whose definitions it has adopted.
pub(super) async fn after_copy(
    site: &LocalSite,
    Snapshot { ring, state }: &Snapshot,
    primary: &Description,
) -> Result<Option<State>, Error> {
    let Some(copy) = state.users_copy.filter(|_| state.awaits_users()) else {
        return Ok(None);
    };
    let is_complete = match ring.keyspaces.named(USERS_NAME) {
        // The primary may have dropped the keyspace meanwhile.
        _ if !primary.keyspaces.contains_key(USERS_NAME) => true,
        Some((number, _)) if !state.outdated.contains(&number) => {
            let users = status(site).await?;
            users.has_complete_copy() && !users.is_loading()
        }
        _ => false,
    };
    Ok(is_complete.then(|| State {
        users_copy: Some(UsersCopy {
            is_complete,
            ..copy
        }),
        ..state.clone()
    }))
}

/// Returns whether a promotion would leave the cluster without stored users, although the primary
/// has some.
pub(super) async fn are_reset_by_promotion(site: &LocalSite) -> Result<bool, Error> {
    let Snapshot { ring, state } = site.snapshot()?;
    if !state.phase.follows() || !(state.awaits_users() || state.sources.contains_key(USERS_NAME)) {
        return Ok(false);
    }
    if !ring.keyspaces.has_users() {
        return Ok(true);
    }
    let users = status(site).await?;
    Ok(!users.has_complete_copy() && (users.is_mirror() || users.keys() == 0))
}

async fn status(site: &LocalSite) -> Result<mirror::Status, Error> {
    let status = mirror::status(&site.keyspace(USERS_NAME)).await;
    status.map_err(|error| Error::Unavailable(format!("{USERS_NAME}: {error}")))
}
