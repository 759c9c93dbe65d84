//! `POST /v1/import`: writes keys from JSON lines in the export format.
//!
//! All lines are parsed before the first is written. A write error names its line. Earlier lines
//! and some later ones may have been written, and the same request can be sent again.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use rkv_ring::keyspace::DEFAULT_NAME;
use serde::{Deserialize, Serialize};

use crate::Http;
use crate::error::ApiError;
use crate::input::{Params, Raw};
use crate::keyspaces::apply_change;
use crate::records::Dataset;
use crate::records::error::RecordError;
use crate::records::keyspace::Keyspace;
use crate::records::user_state::UserState;
use rkv_records::{MAX_CHUNK_BYTES, MAX_STATE_BYTES, Record, RequiredLimits};

/// Query parameters of an import.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ImportParams {
    keyspace: Option<String>,
    /// The Raft-backed machine of the keyspace, which is created if it does not exist.
    machine: Option<String>,
    /// Whether to validate the lines without writing them.
    #[serde(default)]
    check: bool,
}

/// The response to a successful import.
#[derive(Debug, Serialize)]
pub(crate) struct Imported {
    ok: bool,
    /// The number of lines written.
    written: usize,
    /// The number of lines skipped because their key had expired.
    ended: usize,
    /// See [`rkv_api::documents::Imported::missing_at_ms`].
    #[serde(skip_serializing_if = "Option::is_none")]
    missing_at_ms: Option<u64>,
}

/// `POST /v1/import?keyspace=K`
pub(crate) async fn import(
    State(http): State<Arc<Http>>,
    Params(params): Params<ImportParams>,
    request: Request,
) -> Result<Json<Imported>, ApiError> {
    let _permit = http.imports.admit().await?;
    let name = params.keyspace.as_deref().unwrap_or(DEFAULT_NAME);
    let target = Dataset::named(&http, name, params.machine.as_deref());
    let is_user_state = matches!(target, Ok(Dataset::UserState(_)));
    let is_raft = matches!(target, Ok(Dataset::Keyspace(Keyspace::Strong(_))));
    // A state or an element is one line, however large it is. Escapes can double its size, and a
    // field with a TTL is named twice.
    let extra_bytes = match (is_user_state, is_raft) {
        (true, _) => 2 * MAX_STATE_BYTES,
        (_, true) => 4 * http.node_core.bounds().request_bytes,
        _ => 2 * MAX_CHUNK_BYTES,
    };
    let Raw(body) = Raw::up_to(http.body_bytes() + extra_bytes, request, &http).await?;
    let (body, target) = (body.freeze(), target?);
    super::library_guard::check_keyspace(&http, name).await?;
    let (mut records, mut lines) = (Vec::new(), Vec::new());
    let (mut expired, now_ms) = (0, http.node_core.wall_ms());
    let mut start = 0;
    let ends = memchr::memchr_iter(b'\n', &body).chain([body.len()]);
    for (at, end) in ends.enumerate() {
        let line = body[std::mem::replace(&mut start, end + 1)..end].trim_ascii();
        // Skip the progress markers of an export.
        if line.is_empty() || line.starts_with(br#"{"next":"#) {
            continue;
        }
        let record = Record::read_line_in(&body, line);
        let record = record.map_err(|error| ApiError::usage("bad_line", error));
        let record = record
            .and_then(|it| {
                if is_user_state {
                    Ok(it)
                } else {
                    http.check(it, is_raft)
                }
            })
            .map_err(|error| error.at_line(at + 1))?;
        match record.ends_ms {
            Some(ends_ms) if ends_ms <= now_ms => expired += 1,
            _ => {
                records.push(record);
                lines.push(at + 1);
            }
        }
    }
    let written = if params.check { 0 } else { records.len() };
    let done = match target {
        Dataset::Keyspace(_) if params.check => Ok(None),
        Dataset::Keyspace(keyspace) => keyspace.write(records).await,
        Dataset::UserState(target) => {
            let checked = tokio::task::spawn_blocking(|| (target.check(records), target)).await;
            match checked.map_err(|_| RecordError::Stopping)? {
                (Ok(states), target) if !params.check => {
                    if let UserState::Machine(machine) = &target
                        && let Some(change) = machine.registration()?
                    {
                        apply_change(&http.node_core, change).await?;
                    }
                    target.write(states).await.map(|()| None)
                }
                (checked, _) => checked.map(|_| None),
            }
        }
    };
    let missing_at_ms = done.map_err(|(at, error)| ApiError::from(error).at_line(lines[at]))?;
    Ok(Json(Imported {
        ok: true,
        written,
        ended: expired,
        missing_at_ms,
    }))
}

impl Http {
    /// Fails if the record's key or value exceeds this node's limits.
    fn check(&self, record: Record, is_raft: bool) -> Result<Record, ApiError> {
        let (bounds, mut required) = (self.node_core.bounds(), RequiredLimits::default());
        required.add(&record, is_raft);
        bounds.check_key(required.key_bytes)?;
        bounds.check_value(required.value_bytes)?;
        Ok(record)
    }
}
