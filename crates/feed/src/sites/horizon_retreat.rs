//! Lowers the horizon after the other site has returned to older data.
//!
//! The horizon is minutes old, but tombstones stay for the delete grace period. A merge is therefore
//! safe after most rollbacks, and only the members' reap watermarks can show that.
//!
//! **Invariant:** no member has reaped beyond [`Side::max_reaped_ms`](super::Side::max_reaped_ms),
//! or can. That time falls only to watermarks that were read under the lowered horizon.

use rkv_changes::Error;

use super::assignment::Task;
use super::comparison::Comparison;
use super::follower::store;

/// Takes the next step, if one is possible. Fails unless all members reply.
pub(super) async fn advance(task: &Task, sites: Comparison) -> Result<(), Error> {
    let (mut local, keyspace) = (sites.local, task.assignment.keyspace);
    let proven_ms = (local.checkpoint).horizon_of(sites.other.state.marker, keyspace);
    if local.max_reaped_ms() <= proven_ms {
        return Ok(());
    }
    // Members that would ignore `Checkpoint::reaped_ms` do not answer this.
    let reaped_ms = task.cluster.reaped_ms(keyspace).await?;
    if reaped_ms > proven_ms {
        return Ok(());
    }
    if local.state.horizon_ms > proven_ms {
        local.checkpoint.reaped_ms = local.max_reaped_ms();
        local.state.horizon_ms = proven_ms;
    } else {
        local.checkpoint.reaped_ms = reaped_ms;
    }
    store(task, &mut local).await
}
