//! `GET /v1/import/position` and `POST /v1/import/step`: apply the replication stream of a Redis
//! server to a Raft keyspace, exactly once. `groups/src/evaluate/import.rs` describes the protocol.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Request as HttpRequest, State};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{Bytes, BytesMut};
use rkv_api::live_import::{ImportPosition, StepResult};
use rkv_groups::{Failure, Replies, Request, StepRefusal};
use rkv_kv::KvError;
use rkv_resp::frame::{Limits, RequestParser};
use rkv_ring::WITH_FORMAT_2;
use rkv_ring::keyspace::Rule;
use rkv_server::clients::plain_values;
use rkv_server::raft::{Deadline, RaftCall};
use serde::Deserialize;

use crate::Http;
use crate::error::ApiError;
use crate::input::{Params, Raw};
use crate::records::error::RecordError;

/// The first ring version whose nodes all respect the importing state.
const WITH_LIVE_IMPORT: u16 = WITH_FORMAT_2;
/// The timeout of a request to a keyspace. Elections can take seconds on a busy host.
const TIMEOUT_MS: u64 = 10_000;
/// Maximum length of a position.
const MAX_POSITION_BYTES: usize = 1 << 10;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PositionParams {
    keyspace: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StepParams {
    keyspace: String,
    /// The position that the keyspace must have. Empty to begin an import.
    expected: String,
    /// The position to store. Empty to end the import.
    next: String,
    /// Whether to return the replies to the commands.
    #[serde(default)]
    replies: bool,
}

/// `GET /v1/import/position?keyspace=K`. Creates no keyspace.
pub(crate) async fn position(
    State(http): State<Arc<Http>>,
    Params(params): Params<PositionParams>,
) -> Result<Json<ImportPosition>, ApiError> {
    http.check_live_import()?;
    let view = http.node_core.view();
    let keyspace = view.ring().keyspaces.named(&params.keyspace);
    let mut position = String::new();
    if keyspace.is_some_and(|(_, it)| it.rule == Rule::Strong) {
        let replies = http
            .execute_strong(&params.keyspace, Request::import_position())
            .await;
        let replies = replies.map_err(RecordError::from)?;
        let reply = String::from_utf8_lossy(Replies::each(&replies).next().unwrap_or_default());
        let bulk = reply.strip_prefix('$').and_then(|it| it.split_once("\r\n"));
        let text = bulk.and_then(|(_, text)| text.strip_suffix("\r\n"));
        let unexpected = || ApiError::internal("position", format!("unexpected reply: {reply}"));
        position = text.ok_or_else(unexpected)?.to_owned();
    }
    Ok(Json(ImportPosition { position }))
}

/// `POST /v1/import/step?keyspace=K&expected=P&next=Q`, with commands in RESP as the body.
pub(crate) async fn step(
    State(http): State<Arc<Http>>,
    Params(params): Params<StepParams>,
    request: HttpRequest,
) -> Result<Json<StepResult>, ApiError> {
    let bounds = http.node_core.bounds();
    let Raw(body) = Raw::up_to(http.body_bytes() + bounds.request_bytes, request, &http).await?;
    http.check_live_import()?;
    let name = &params.keyspace;
    if !plain_values::is_strong(&http.node_core, name) {
        let text = format!(
            "keyspace {name} is not a Raft keyspace: set redis.mode = standalone, or list \
             Raft keyspaces in redis.databases"
        );
        return Err(ApiError::refused("not_strong", text));
    } else if params.next.len() > MAX_POSITION_BYTES {
        let text = format!("a position has at most {MAX_POSITION_BYTES} bytes");
        return Err(ApiError::usage("bad_parameter", text));
    }
    let commands = parse(body)?;
    if let Some(failed) = oversized(&commands, bounds.value_bytes) {
        return Ok(Json(failed));
    }
    let request = Request::import_step(params.expected, params.next, commands);
    let rejection = match http.execute_strong(name, request).await {
        Ok(replies) => {
            let requested = Replies::each(&replies).skip(1).filter(|_| params.replies);
            let replies_base64 = BASE64_STANDARD.encode(Vec::from_iter(requested).concat());
            return Ok(Json(StepResult::Applied { replies_base64 }));
        }
        Err(Failure::Refused(text)) => StepRefusal::parse(&text).ok_or(Failure::Refused(text)),
        Err(failure) => Err(failure),
    };
    Ok(Json(match rejection.map_err(RecordError::from)? {
        StepRefusal::Position(position) => StepResult::OtherPosition { position },
        StepRefusal::NotEmpty(keys) => StepResult::NotEmpty { keys },
        StepRefusal::Command(command, error) => StepResult::Failed { command, error },
        StepRefusal::Sharded => {
            let text = format!("keyspace {name} may have several shards: an import needs one");
            return Err(ApiError::refused("sharded", text));
        }
        StepRefusal::OldFormat => {
            let text = format!("keyspace {name} has yet to switch to data format 2");
            return Err(ApiError::busy("old_format", text));
        }
    }))
}

fn parse(mut body: BytesMut) -> Result<Vec<Vec<Bytes>>, ApiError> {
    let mut parser = RequestParser::new(Limits {
        max_args: body.len(),
        max_bulk: body.len(),
        max_request_bytes: body.len(),
        ..Limits::default()
    });
    let (mut commands, invalid) = (Vec::new(), |error| ApiError::usage("bad_body", error));
    while !body.is_empty() {
        let request = parser
            .next(&mut body)
            .map_err(|it| invalid(it.to_string()))?;
        let request = request.ok_or_else(|| invalid("the last command is cut off".to_owned()))?;
        if request.args[0].contains(&b'|') {
            return Err(invalid("internal commands are not allowed".to_owned()));
        }
        commands.push(request.args.into_vec());
    }
    Ok(commands)
}

/// Returns the failure of the first command with an argument that a client could not send either.
fn oversized(commands: &[Vec<Bytes>], max_bytes: usize) -> Option<StepResult> {
    commands.iter().enumerate().find_map(|(command, args)| {
        // The payload of RESTORE is a whole key, whose elements the command checks itself.
        let length = args
            .iter()
            .map(Bytes::len)
            .max()
            .filter(|it| *it > max_bytes)?;
        let error = KvError::Value {
            length,
            most: max_bytes,
        }
        .redis_text();
        (!args[0].eq_ignore_ascii_case(b"restore")).then_some(StepResult::Failed { command, error })
    })
}

impl Http {
    fn check_live_import(&self) -> Result<(), ApiError> {
        self.node_core.join_gate().check_joined()?;
        if self.node_core.view().ring().version() < WITH_LIVE_IMPORT {
            let text = "a live import requires all members to support it: upgrade them and run \
                        `rkv cluster upgrade`";
            return Err(ApiError::refused("too_old", text));
        }
        Ok(())
    }

    async fn execute_strong(&self, keyspace: &str, request: Request) -> Result<Bytes, Failure> {
        let groups = self.parts.strong.as_ref().ok_or(Failure::NoLeader)?;
        let call = RaftCall::new(keyspace, request, Deadline::AfterMs(TIMEOUT_MS));
        groups.gateway().execute(call).await
    }
}
