//! The `/v1/standby` routes. A command returns once its phase is stored; the status shows the rest.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_changes::Error;
use rkv_kv::listing::key_count::KeyCounts;
use rkv_messages::change_report::ConsumerReport;
use rkv_server::caller;
use rkv_server::membership::await_ring_adoption;
use rkv_server::standby::{ComparisonStatus, MirrorStatus, Role, Standby, StandbyStatus};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Http;
use super::error::ApiError;
use super::input::Body;
use super::report::{ClusterReport, change_logs};

/// The time without a completed round from which a mirror lags even if it has all changes.
const STALLED_MS: u64 = 5_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FollowRequest {
    address: String,
    #[serde(default)]
    discard_data: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PromoteRequest {
    #[serde(default)]
    accept_data_loss: bool,
    #[serde(default)]
    reset_users: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EmptyRequest {}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DropRequest {
    #[serde(default)]
    accept_data_loss: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SwitchoverRequest {
    #[serde(default)]
    leave_unmirrored: bool,
}

#[derive(Serialize)]
pub(crate) struct StatusResponse {
    #[serde(flatten)]
    status: StandbyStatus,
    in_sync: bool,
    comparison: ComparisonStatus,
    /// The user-defined services of this node that store entries.
    omitted_services: Vec<String>,
}

type Accepted = Result<Json<Value>, ApiError>;

/// `GET /v1/standby`
pub(crate) async fn status(
    State(http): State<Arc<Http>>,
) -> Result<Json<StatusResponse>, ApiError> {
    let status = standby(&http)?.status_with_comparison().await;
    let (mut status, comparison) = status.map_err(convert)?;
    if status.role.awaits_adoption() {
        await_ring_adoption(&http.node_core).await;
    }
    if status.role == Role::Standby {
        let report = ClusterReport::take(&http).await?;
        add_activity(&mut status, &report);
        add_quorum_keys(&mut status, &report);
        status.error = status.error.or(check_stores(&report).err());
    }
    let in_sync = status.is_in_sync();
    let services = http.node_core.host().service_metrics();
    let omitted_services = services
        .into_iter()
        .map(|service| service.name.to_owned())
        .collect();
    Ok(Json(StatusResponse {
        status,
        in_sync,
        comparison,
        omitted_services,
    }))
}

fn add_quorum_keys(status: &mut StandbyStatus, report: &ClusterReport) {
    let counts = KeyCounts::of(&report.view, &report.reports, 0);
    for keyspace in status.keyspaces.iter_mut().filter(|_| counts.is_complete()) {
        if let Some((number, local)) = report.view.ring().keyspaces.named(&keyspace.name)
            && local.rule.is_eventual()
        {
            keyspace.keys = Some(counts.total(number).0);
        }
    }
}

/// Adds the progress and the errors that only the node of each mirror knows.
fn add_activity(status: &mut StandbyStatus, report: &ClusterReport) {
    for log in change_logs::all(report) {
        let keyspace = status
            .keyspaces
            .iter_mut()
            .find(|it| it.name == log.keyspace);
        let mirror = log.consumers.into_iter().rfind(|it| !it.is_backup());
        if let Some((keyspace, mut mirror)) = keyspace.zip(mirror) {
            mirror.error.take_if(|_| status.error.is_some());
            add_report(keyspace, mirror);
        }
    }
}

/// The report may be seconds old, but only it reveals a stopped mirror of an idle keyspace.
fn add_report(keyspace: &mut MirrorStatus, mirror: ConsumerReport) {
    keyspace.error = keyspace.error.take().or(mirror.error);
    if keyspace.is_in_doubt() {
        return;
    }
    if keyspace.lag_ms != Some(0) {
        keyspace.activity = mirror.activity.or(keyspace.activity.take());
    } else if mirror.activity.is_none() && mirror.lag_ms >= STALLED_MS {
        keyspace.lag_ms = Some(mirror.lag_ms);
    }
}

/// `POST /v1/standby/follow`
pub(crate) async fn follow(
    State(http): State<Arc<Http>>,
    Body(request): Body<FollowRequest>,
) -> Accepted {
    let address = request.address.trim();
    let is_valid = |(host, port): (&str, &str)| {
        !host.is_empty() && !host.contains(['/', ',']) && port.parse::<u16>().is_ok()
    };
    if !address.rsplit_once(':').is_some_and(is_valid) {
        let text =
            format!("expected a node's peer address, such as 10.0.0.1:7379, not {address:?}");
        return Err(ApiError::usage("bad_address", text));
    }
    let command = {
        let (http, address) = (http.clone(), address.to_owned());
        async move {
            let merging = standby(&http)?.follow_or_merge(&address, request.discard_data);
            merging.await.map_err(convert)
        }
    };
    let merging = run_to_completion(command).await?;
    let mut response = accepted(&http, Ok(())).await?;
    response.0["merging"] = json!(merging);
    Ok(response)
}

/// `POST /v1/standby/verify`
pub(crate) async fn verify(State(http): State<Arc<Http>>, _: Body<EmptyRequest>) -> Accepted {
    let requested_ms = standby(&http)?.verify().await.map_err(convert)?;
    Ok(Json(json!({ "requested_ms": requested_ms })))
}

/// `POST /v1/standby/switchover`
pub(crate) async fn switchover(
    State(http): State<Arc<Http>>,
    Body(request): Body<SwitchoverRequest>,
) -> Accepted {
    let standby = standby(&http)?;
    if http.node_core.view().ring().is_read_only() {
        check_stores(&ClusterReport::take(&http).await?)
            .map_err(|text| ApiError::refused("standby", text))?;
    }
    accepted(
        &http,
        standby.switch_over_with(request.leave_unmirrored).await,
    )
    .await
}

/// Fails if at least half of the reporting members reject writes, which idle mirrors do not reveal.
fn check_stores(report: &ClusterReport) -> Result<(), String> {
    let problems = Vec::from_iter(report.reports.keys().filter_map(|node| {
        let alarm = report
            .alarms_of(node)
            .find(|it| it.cause.refuses_writes())?;
        Some(format!("{node}: {}", alarm.what))
    }));
    if problems.is_empty() || 2 * problems.len() < report.reports.len() {
        return Ok(());
    }
    let text = format!(
        "this cluster could not accept writes as the primary: {}",
        problems.join("; ")
    );
    Err(text)
}

/// `POST /v1/standby/promote`
pub(crate) async fn promote(
    State(http): State<Arc<Http>>,
    Body(request): Body<PromoteRequest>,
) -> Accepted {
    if !request.accept_data_loss {
        let text = "a promotion loses the writes that have not been applied, and empties Raft \
                    keyspaces without a complete copy. If the primary still works, use \
                    `rkv standby switchover`, which loses no write. Otherwise make sure that it is \
                    stopped, and retry with --accept-data-loss";
        return Err(ApiError::refused("data_loss", text));
    }
    let standby = standby(&http)?;
    if !request.reset_users && standby.promotion_resets_users().await.map_err(convert)? {
        let text = "the primary's stored users have not been copied, so the users and passwords of \
                    this cluster's configuration would apply again, including revoked ones. Check \
                    those, and retry with --reset-users";
        return Err(ApiError::refused("data_loss", text));
    }
    accepted(&http, standby.promote().await).await
}

/// `POST /v1/standby/drop`
pub(crate) async fn drop(
    State(http): State<Arc<Http>>,
    Body(request): Body<DropRequest>,
) -> Accepted {
    run_to_completion(async move {
        let result = standby(&http)?
            .drop_standby_with(request.accept_data_loss)
            .await;
        accepted(&http, result).await
    })
    .await
}

/// Makes a standby reject writes to a keyspace that is about to be dropped.
pub(crate) async fn prepare_keyspace_drop(http: &Http, name: &str) -> Result<(), ApiError> {
    let Some(standby) = http.parts.standby.clone() else {
        return Ok(());
    };
    let name = name.to_owned();
    run_to_completion(async move { standby.prepare_keyspace_drop(&name).await.map_err(convert) })
        .await
}

/// Runs a command that a client's disconnection must not stop between two of its ring changes.
async fn run_to_completion<T: Send + 'static>(
    command: impl Future<Output = Result<T, ApiError>> + Send + 'static,
) -> Result<T, ApiError> {
    let stopped = |_| ApiError::timeout("the node is stopping".to_owned(), true);
    let command = caller::scope(caller::current(), command);
    tokio::spawn(command).await.map_err(stopped)?
}

fn standby(http: &Http) -> Result<&Standby, ApiError> {
    http.node_core.join_gate().check_joined()?;
    let missing = || ApiError::refused("not_strong", "this node runs no Raft groups");
    http.parts.standby.as_deref().ok_or_else(missing)
}

async fn accepted(http: &Http, result: Result<(), Error>) -> Accepted {
    result.map_err(convert)?;
    await_ring_adoption(&http.node_core).await;
    Ok(Json(
        json!({ "epoch": http.node_core.view().ring().epoch.0 }),
    ))
}

fn convert(error: Error) -> ApiError {
    match error {
        Error::Unavailable(text) => ApiError::timeout(text, true),
        error => ApiError::refused("standby", error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::alarm::AlarmKind;

    use super::*;
    use crate::report::fixture::{cluster, healthy_report, with_alarm};

    #[test]
    fn switchover_is_refused_if_most_disks_are_full() {
        let one = with_alarm(
            healthy_report(cluster(3), &[]),
            "node2",
            AlarmKind::DiskFull,
        );
        assert!(check_stores(&one).is_ok());
        assert!(check_stores(&with_alarm(one, "node3", AlarmKind::DiskFull)).is_err());
    }

    #[test]
    fn stopped_mirror_of_an_idle_keyspace_shows_its_error_and_lag() {
        for (error, lag_ms, shown_ms) in [
            (None, 300, 0),
            (Some("paused"), 300, 0),
            (None, 9_000, 9_000),
        ] {
            let mut keyspace = MirrorStatus {
                lag_ms: Some(0),
                ..MirrorStatus::default()
            };
            let mirror = ConsumerReport {
                lag_ms,
                error: error.map(str::to_owned),
                ..ConsumerReport::default()
            };
            add_report(&mut keyspace, mirror);
            assert_eq!(
                (keyspace.error.as_deref(), keyspace.lag_ms),
                (error, Some(shown_ms))
            );
        }
    }
}
