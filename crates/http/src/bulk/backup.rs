//! Starts, stops and shows continuous backup, and passes the steps of a restore to a keyspace.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Request, State};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use rkv_api::backup::{BackupStatus, KeyspaceSpan, RestorePrepared, RestoreStepReply};
use rkv_backup::service::BackupService;
use rkv_backup::{BackupError, CONSUMER, object};
use rkv_changes::quorum::Batch;
use rkv_changes::{Endpoint, Error, Transport};
use rkv_kv::KvError;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::Rule;
use rkv_ring::quorum_log::QuorumChange;
use rkv_ring::{AdminError, ChangeLogChange, SLOTS};
use rkv_server::Strong;
use rkv_server::changes::LocalTransport;
use rkv_server::membership::await_ring_adoption;
use serde::Deserialize;

use super::staging::staged_quorum;
use crate::Http;
use crate::awaited::change;
use crate::error::ApiError;
use crate::input::{Params, Raw};

/// Timeout of a handler's requests to the object store.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);
/// The size that a step may have in addition to twice the largest request.
const STEP_MARGIN_BYTES: usize = 16 << 20;

fn max_step_bytes(http: &Http) -> usize {
    2 * http.node_core.bounds().request_bytes + STEP_MARGIN_BYTES
}

pub(super) fn unsupported() -> ApiError {
    ApiError::refused("no_raft", "this node has no Raft keyspaces")
}

fn service(http: &Http) -> Result<&BackupService, ApiError> {
    http.node_core.join_gate().check_joined()?;
    http.parts.backup.as_deref().ok_or_else(unsupported)
}

async fn within_timeout<T>(
    request: impl Future<Output = Result<T, BackupError>>,
) -> Result<T, ApiError> {
    match tokio::time::timeout(STORE_TIMEOUT, request).await {
        Ok(result) => result.map_err(|error| ApiError::refused("backup_url", error.to_string())),
        Err(_) => Err(ApiError::timeout(
            "the store at backup.url did not reply",
            false,
        )),
    }
}

async fn change_ring(http: &Http, request: ChangeLogChange) -> Result<(), ApiError> {
    change(&http.node_core, AdminRequest::ChangeLog(request)).await?;
    await_ring_adoption(&http.node_core).await;
    Ok(())
}

fn status(http: &Http, service: &BackupService, enabled: bool) -> Json<BackupStatus> {
    Json(BackupStatus {
        enabled,
        url: service.settings().url.clone(),
        retention_s: service.settings().retention_s,
        now_ms: http.node_core.wall_ms(),
        keyspaces: Vec::new(),
        omitted: service.omitted(),
        problem: None,
    })
}

/// `GET /v1/backup`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<BackupStatus>, ApiError> {
    let service = service(&http)?;
    let mut status = status(&http, service, service.is_enabled());
    if status.enabled {
        let report = within_timeout(service.status()).await?;
        status.problem = report.problem;
        for (name, coverage) in report.keyspaces {
            let (from_ms, to_ms) = coverage.span.unzip();
            status.keyspaces.push(KeyspaceSpan {
                name,
                from_ms,
                to_ms,
                base_ms: coverage.base_ms,
                problem: coverage.problem,
                unread_objects: coverage.unread_objects,
            });
        }
    }
    Ok(status)
}

/// `POST /v1/backup/start`
pub(crate) async fn start(State(http): State<Arc<Http>>) -> Result<Json<BackupStatus>, ApiError> {
    let service = service(&http)?;
    within_timeout(service.claim_location()).await?;
    let for_all = QuorumChange::AddConsumer(CONSUMER.to_owned());
    match change_ring(&http, ChangeLogChange::Quorum(for_all.into())).await {
        // The response names the quorum keyspaces as omitted.
        Err(error) if error.is_too_old() => {
            within_timeout(service.claim_location_for_raft()).await?;
            change_ring(&http, ChangeLogChange::AddConsumer(CONSUMER.to_owned())).await?;
        }
        result => result?,
    }
    Ok(status(&http, service, true))
}

/// `POST /v1/backup/base`
pub(crate) async fn request_bases(
    State(http): State<Arc<Http>>,
) -> Result<Json<BackupStatus>, ApiError> {
    let service = service(&http)?;
    within_timeout(service.request_bases()).await?;
    Ok(status(&http, service, true))
}

/// `POST /v1/backup/stop`
pub(crate) async fn stop(State(http): State<Arc<Http>>) -> Result<Json<BackupStatus>, ApiError> {
    let service = service(&http)?;
    // The change would otherwise raise the ring's version, and so prevent a downgrade.
    if http.node_core.view().ring().change_log.enabled {
        change_ring(&http, ChangeLogChange::RemoveConsumer(CONSUMER.to_owned())).await?;
    }
    Ok(status(&http, service, false))
}

/// Fails unless the continuous backup has the writes of a keyspace that is about to be deleted.
pub(crate) async fn await_upload(http: &Http, keyspace: &str) -> Result<(), ApiError> {
    let Some(service) = &http.parts.backup else {
        return Ok(());
    };
    service.await_upload(keyspace).await.map_err(|error| {
        let message = format!(
            "{error}, so the latest writes might never be restorable: see \
             `rkv backup --continuous status`, or pass --accept-data-loss"
        );
        ApiError::refused("backup_lag", message)
    })
}

/// `POST /v1/restore/prepare`
pub(crate) async fn prepare_restore(
    State(http): State<Arc<Http>>,
) -> Result<Json<RestorePrepared>, ApiError> {
    http.node_core.join_gate().check_joined()?;
    let ring = http.node_core.view().ring().clone();
    if ring.is_read_only() {
        return Err(AdminError::ReadOnly.into());
    } else if !ring.change_log.enabled {
        change_ring(&http, ChangeLogChange::Enable).await?;
    }
    Ok(Json(RestorePrepared {
        cluster: ring.cluster.to_string(),
        max_step_bytes: max_step_bytes(&http) as u64,
        expiring_before_ms: service(&http)?.expiring_before_ms(),
    }))
}

/// The shard that a step is for.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StepTarget {
    keyspace: String,
    slot: u16,
}

/// `POST /v1/restore/step`. An empty body only reads the shard's status.
pub(crate) async fn restore_step(
    State(http): State<Arc<Http>>,
    Params(StepTarget { keyspace, slot }): Params<StepTarget>,
    request: Request,
) -> Result<Json<RestoreStepReply>, ApiError> {
    let Raw(body) = Raw::up_to(max_step_bytes(&http), request, &http).await?;
    let ring = http.node_core.view().ring().clone();
    if ring.is_read_only() {
        return Err(AdminError::ReadOnly.into());
    } else if !ring.change_log.enabled {
        return Err(ApiError::busy(
            "not_prepared",
            "no restore has been started in this cluster",
        ));
    } else if slot >= SLOTS {
        return Err(ApiError::usage(
            "bad_query",
            format!("slot must be below {SLOTS}"),
        ));
    }
    super::library_guard::check_keyspace(&http, &keyspace).await?;
    let strong = http.parts.strong.clone().ok_or_else(unsupported)?;
    let rule = ring.keyspaces.named(&keyspace).map(|it| it.1.rule);
    let endpoint = match body.is_empty() {
        true => Endpoint::MirrorRead,
        false => Endpoint::MirrorWrite,
    };
    let result = match staged_quorum(&ring, &keyspace) {
        Some(staged) => merge_step(&strong, staged, body.freeze()).await,
        None if rule == Some(Rule::Strong) => {
            let transport = LocalTransport::new(strong, &keyspace);
            transport.call(endpoint, slot, body.freeze()).await
        }
        None => return Err(KvError::Keyspace(keyspace).into()),
    };
    match result {
        Ok(status) => Ok(Json(RestoreStepReply {
            status_base64: BASE64_STANDARD.encode(status),
        })),
        Err(error @ (Error::Unavailable(_) | Error::Disabled)) => {
            Err(ApiError::busy("unavailable", error.to_string()))
        }
        Err(error) => Err(ApiError::refused("rejected", error.to_string())),
    }
}

/// Applies a step of [`rkv_backup::replay::merge`]. Its reply is empty.
async fn merge_step(strong: &Strong, staged: u32, step: Bytes) -> Result<Bytes, Error> {
    let malformed = || Error::Failed("the step is malformed".to_owned());
    let batch = Batch::of_items(object::decode_entries(step).ok_or_else(malformed)?)?;
    rkv_feed::replay(&*strong.feed()?, staged, batch).await?;
    Ok(Bytes::new())
}
