//! Adapts the node core's callbacks to async handlers.
//!
//! The node core calls back exactly once, either inline or from another thread. Data requests and
//! reports have their own timeouts. Admin requests time out here, because a ring driver whose disk
//! has failed never replies.

use std::time::Duration;

use rkv_kv::{Done, NodeCore};
use rkv_messages::alarm::AlarmKind;
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::{AdminError, Epoch, Plan};
use rkv_server::caller;
use rkv_server::membership::retry_while_unreachable;
use tokio::sync::oneshot;

use super::error::ApiError;

/// Timeout of admin requests. Well above the time after which the ring state machine reports
/// `no_majority`.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Calls `start` with a callback and waits for the result. Fails if the callback is dropped.
pub(crate) async fn await_callback<T: Send + 'static>(
    start: impl FnOnce(Done<T>),
) -> Result<T, ApiError> {
    let (sender, receiver) = oneshot::channel();
    // The handler may have been cancelled, which is harmless.
    start(Box::new(move |reply| drop(sender.send(reply))));
    receiver
        .await
        .map_err(|_| ApiError::internal("stopping", "the node stopped before it replied"))
}

/// Returns the plan that a commit would apply, or `None` if nothing is staged.
pub(crate) async fn staged(node_core: &NodeCore) -> Result<Option<Plan>, ApiError> {
    match admin(node_core, AdminRequest::Plan).await? {
        AdminReply::Plan(plan) => Ok(plan.map(|plan| *plan)),
        AdminReply::Done { .. } => Err(unexpected_reply()),
    }
}

/// Executes an admin request and returns the ring epoch that contains the change.
pub(crate) async fn change(node_core: &NodeCore, request: AdminRequest) -> Result<Epoch, ApiError> {
    match admin(node_core, request).await? {
        AdminReply::Done { ring } => Ok(ring.epoch),
        AdminReply::Plan(_) => Err(unexpected_reply()),
    }
}

fn unexpected_reply() -> ApiError {
    ApiError::internal(
        "bad_answer",
        "the ring driver's reply does not match the request",
    )
}

/// Sends a request to the ring state machine, and again while a node that it needs is unreachable.
async fn admin(node_core: &NodeCore, request: AdminRequest) -> Result<AdminReply, ApiError> {
    let attempt = || async {
        let reply =
            await_callback(|done| node_core.admin_for(caller::current(), request.clone(), done));
        tokio::time::timeout(ADMIN_TIMEOUT, reply)
            .await
            .map_err(|_| {
                ApiError::timeout(
                    "the ring driver did not reply; see this node's log for the cause",
                    request != AdminRequest::Plan,
                )
            })?
    };
    let mut reply = retry_while_unreachable(attempt).await?;
    if let Err(AdminError::DataLoss { losses }) = &mut reply
        && let Some(damage) = local_damage(node_core)
    {
        losses.insert(0, damage);
    }
    Ok(reply?)
}

/// Describes the known damage of this node, whose replicas the ring takes to be complete.
fn local_damage(node_core: &NodeCore) -> Option<String> {
    let mut alarms = node_core.host().alarms().active().into_iter();
    let alarm = alarms.find(|it| it.cause == AlarmKind::DataCorrupt)?;
    Some(format!(
        "{} is itself damaged and may lack ANY OR ALL of its keys, which would then read as \
         missing, so prefer another survivor or a backup ({})",
        node_core.me(),
        alarm.what
    ))
}
