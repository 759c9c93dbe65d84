//! Get, put and delete over HTTP.
//!
//! Binary keys and values are base64-encoded. In a keyspace with siblings, the context selects the
//! values that a write replaces. Other keyspaces validate the context but ignore it: under the rule
//! `lww`, the last write always wins.

use std::num::NonZeroUsize;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, STANDARD};
use bytes::Bytes;
use rkv_kv::collections::{CausalContext, Sibling, SiblingSelection, Siblings};
use rkv_kv::{Keyspace, NodeCore, StringMode, Write};
use rkv_messages::request::{Reply, Request};
use rkv_quorum::outcome::{FINISHED, GetOutcome, PutOutcome, Replicas};
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_server::clients::plain_values;
use serde::{Deserialize, Serialize};

use super::Http;
use super::awaited::await_callback;
use super::error::ApiError;
use super::input::Body;

/// The encoding of binary keys and values.
pub(crate) const BASE64: GeneralPurpose = STANDARD;

/// The body of a get, put or delete. Each ignores the fields that do not apply to it.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Operation {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    keyspace: Option<String>,
    n: Option<u32>,
    r: Option<u32>,
    w: Option<u32>,
    pr: Option<u32>,
    pw: Option<u32>,
    timeout_ms: Option<u64>,
    context: Option<String>,
    /// The context of the siblings that an earlier get has returned.
    except: Option<String>,
}

/// The response to a put or delete.
#[derive(Debug, Serialize)]
pub(crate) struct WriteResponse {
    ok: bool,
    reason: &'static str,
    context: String,
    replicas: Replicas,
}

/// The response to a get.
#[derive(Debug, Serialize)]
pub(crate) struct GetResponse {
    found: bool,
    /// Null when not UTF-8.
    value: Option<String>,
    value_base64: Option<String>,
    /// The version that was read, which may be a tombstone's. Null if the key has no version.
    context: Option<String>,
    reason: &'static str,
    replicas: Replicas,
    /// All concurrent values, newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    siblings: Vec<SiblingValue>,
    /// The number of further siblings, which did not fit.
    #[serde(skip_serializing_if = "Option::is_none")]
    omitted_siblings: Option<NonZeroUsize>,
}

/// One sibling.
#[derive(Debug, Serialize)]
struct SiblingValue {
    /// Null when not UTF-8.
    value: Option<String>,
    value_base64: String,
}

/// `POST /v1/kv/get`
pub(crate) async fn get(
    State(http): State<Arc<Http>>,
    Body(operation): Body<Operation>,
) -> Result<Json<GetResponse>, ApiError> {
    http.node_core.join_gate().check_joined()?;
    let node_core = &http.node_core;
    if let Some(keyspace) = operation.strong(node_core) {
        let request = Request::Get {
            keyspace,
            key: operation.key()?,
            n: operation.n,
            r: operation.r,
            pr: operation.pr,
        };
        let (reply, value) = operation
            .execute_strong(&http, request, Bytes::new())
            .await?;
        let exists = matches!(reply, Reply::Got { found: true, .. });
        return Ok(Json(show_value(exists.then_some(&value))));
    }
    let (keyspace, key) = operation.target(node_core)?;
    node_core.check_mirrored(keyspace.id, &keyspace.name)?;
    let options = operation.get_options();
    if keyspace.strings == StringMode::Siblings {
        let selection = SiblingSelection {
            except: context_of(operation.except.as_deref())?.unwrap_or_default(),
            max_bytes: node_core.bounds().sibling_reply_bytes(),
        };
        let read = await_callback(|done| {
            node_core
                .siblings()
                .get_selected(&keyspace, &key, (&options, selection), done)
        });
        return Ok(Json(show_siblings(read.await??)));
    }
    let got =
        await_callback(|done| node_core.keys().get(&keyspace, &key, &options, done)).await??;
    Ok(Json(show_got(got, node_core.wall_ms())))
}

/// `POST /v1/kv/put`
pub(crate) async fn put(
    State(http): State<Arc<Http>>,
    Body(operation): Body<Operation>,
) -> Result<Json<WriteResponse>, ApiError> {
    http.node_core.join_gate().check_joined()?;
    let (text, base64) = (operation.value.clone(), operation.value_base64.clone());
    let body: Bytes = bytes_of("value", text, base64)?.into();
    if let Some(keyspace) = operation.strong(&http.node_core) {
        let request = Request::Put {
            keyspace,
            key: operation.key()?,
            ttl_ms: None,
            n: operation.n,
            w: operation.w,
            pw: operation.pw,
        };
        operation.execute_strong(&http, request, body).await?;
        return Ok(Json(written_by_majority()));
    }
    write(
        &http.node_core,
        operation,
        Write::Value { body, at_ms: None },
    )
    .await
}

/// `POST /v1/kv/delete`
pub(crate) async fn delete(
    State(http): State<Arc<Http>>,
    Body(operation): Body<Operation>,
) -> Result<Json<WriteResponse>, ApiError> {
    http.node_core.join_gate().check_joined()?;
    if let Some(keyspace) = operation.strong(&http.node_core) {
        let request = Request::Delete {
            keyspace,
            key: operation.key()?,
            n: operation.n,
            w: operation.w,
            pw: operation.pw,
        };
        operation
            .execute_strong(&http, request, Bytes::new())
            .await?;
        return Ok(Json(written_by_majority()));
    }
    write(&http.node_core, operation, Write::Delete).await
}

async fn write(
    node_core: &Arc<NodeCore>,
    operation: Operation,
    write: Write,
) -> Result<Json<WriteResponse>, ApiError> {
    let (keyspace, key) = operation.target(node_core)?;
    let options = operation.put_options();
    if keyspace.strings == StringMode::Siblings {
        let sibling = Sibling::of(write, context_of(operation.context.as_deref())?);
        let put = await_callback(|done| {
            node_core
                .siblings()
                .put(&keyspace, &key, sibling, &options, done)
        });
        return Ok(Json(show_written(put.await??)));
    }
    let put = await_callback(|done| node_core.keys().put(&keyspace, &key, write, &options, done))
        .await??;
    Ok(Json(show_written(put)))
}

/// Returns the response for a Raft keyspace, which reports neither replicas nor a version.
fn written_by_majority() -> WriteResponse {
    WriteResponse {
        ok: true,
        reason: FINISHED,
        context: String::new(),
        replicas: Replicas::new(),
    }
}

impl Operation {
    /// Returns the request's keyspace if it uses Raft.
    fn strong(&self, node_core: &NodeCore) -> Option<Option<String>> {
        let name = self.keyspace.as_deref();
        let name = name.filter(|name| plain_values::is_strong(node_core, name));
        name.map(|name| Some(name.to_owned()))
    }

    fn key(&self) -> Result<Bytes, ApiError> {
        context_of(self.context.as_deref())?;
        key_of(self.key.clone(), self.key_base64.clone()).map(Bytes::from)
    }

    async fn execute_strong(
        &self,
        http: &Http,
        request: Request,
        body: Bytes,
    ) -> Result<(Reply, Bytes), ApiError> {
        let node_core = &http.node_core;
        let default_ms = node_core.catalog().keyspace(None)?.defaults.timeout_ms;
        let within_ms = self.timeout_ms.unwrap_or(default_ms).max(1);
        let within_ms = u32::try_from(within_ms).unwrap_or(u32::MAX);
        let strong = http.parts.strong.clone();
        let reply = await_callback(|done| {
            let done = move |reply, value| done((reply, value));
            plain_values::begin(node_core, strong, (request, body), within_ms, done);
        });
        match reply.await? {
            (Reply::Refused(refused), _) => Err((*refused).into()),
            answered => Ok(answered),
        }
    }

    /// Validates the request and returns its keyspace and key.
    fn target(&self, node_core: &NodeCore) -> Result<(Arc<Keyspace>, Vec<u8>), ApiError> {
        let keyspace = node_core.catalog().keyspace(self.keyspace.as_deref())?;
        context_of(self.context.as_deref())?;
        let key = key_of(self.key.clone(), self.key_base64.clone())?;
        Ok((keyspace, key))
    }

    fn get_options(&self) -> GetOptions {
        GetOptions {
            n: self.n,
            r: self.r,
            pr: self.pr,
            notfound_ok: None,
            timeout_ms: self.timeout_ms,
        }
    }

    fn put_options(&self) -> PutOptions {
        PutOptions {
            n: self.n,
            w: self.w,
            pw: self.pw,
            timeout_ms: self.timeout_ms,
        }
    }
}

/// Decodes a key that is given either as text or in base64.
pub(crate) fn key_of(text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, ApiError> {
    bytes_of("key", text, base64)
}

/// Decodes the field `name`, which is given either as text or in base64.
pub(crate) fn bytes_of(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Vec<u8>, ApiError> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(base64)) => BASE64.decode(base64).map_err(|error| {
            ApiError::usage(
                "bad_base64",
                format!("{name}_base64 is not valid base64: {error}"),
            )
        }),
        (None, None) => {
            let message = format!("give `{name}` or `{name}_base64`");
            Err(ApiError::usage("missing_field", message))
        }
        (Some(_), Some(_)) => {
            let message = format!("give `{name}` or `{name}_base64`, not both");
            Err(ApiError::usage("bad_body", message))
        }
    }
}

fn context_of(text: Option<&str>) -> Result<Option<CausalContext>, ApiError> {
    let text = text.filter(|text| !text.is_empty());
    text.map(|text| {
        text.parse().map_err(|_| {
            let message =
                format!("{text:?} is not a valid context: pass one that a get or put returned");
            ApiError::usage("bad_context", message)
        })
    })
    .transpose()
}

fn show_written(put: PutOutcome) -> WriteResponse {
    WriteResponse {
        ok: true,
        reason: put.reason,
        context: put.stamp.to_string(),
        replicas: put.replicas,
    }
}

fn show_got(got: GetOutcome, wall_ms: u64) -> GetResponse {
    let object = got.object.as_ref();
    let stamp = object.and_then(|object| object.version().stamp());
    GetResponse {
        context: stamp.map(|stamp| stamp.to_string()),
        reason: got.reason,
        replicas: got.replicas,
        ..show_value(object.and_then(|object| object.read(wall_ms)))
    }
}

fn show_siblings((read, omitted): (Siblings, usize)) -> GetResponse {
    let one = |value: &Bytes| SiblingValue {
        value: str::from_utf8(value).ok().map(str::to_owned),
        value_base64: BASE64.encode(value),
    };
    let context = read.seen.to_string();
    GetResponse {
        context: Some(context).filter(|context| !context.is_empty()),
        replicas: read.replicas,
        siblings: read.values.iter().map(one).collect(),
        omitted_siblings: NonZeroUsize::new(omitted),
        ..show_value(read.values.first())
    }
}

fn show_value(value: Option<&Bytes>) -> GetResponse {
    let text = value.and_then(|value| std::str::from_utf8(value).ok());
    GetResponse {
        found: value.is_some(),
        value: text.map(str::to_owned),
        value_base64: value.map(|value| BASE64.encode(value)),
        context: None,
        reason: FINISHED,
        replicas: Replicas::new(),
        siblings: Vec::new(),
        omitted_siblings: None,
    }
}

#[cfg(test)]
mod tests {
    use rkv_quorum::Object;
    use rkv_quorum::clock::Timestamp;
    use rkv_quorum::outcome::{ReplicaResult, ReplicaStatus};
    use rkv_quorum::tally::Role;
    use rkv_ring::Partition;
    use serde_json::json;

    use super::super::report::fixture::json;
    use super::*;

    const STAMP: &str = "0000000000000001-0000000000000002-00000003";

    fn stamp() -> Timestamp {
        STAMP.parse().unwrap()
    }

    fn replicas(role: Role, result: ReplicaStatus) -> Replicas {
        let node = "node1".into();
        Replicas::from_iter([ReplicaResult {
            node,
            partition: Partition(3),
            replica: 0,
            role,
            result,
        }])
    }

    fn got(object: Option<Object>) -> serde_json::Value {
        let replicas = Replicas::new();
        let outcome = GetOutcome {
            reason: FINISHED,
            object,
            replicas,
        };
        json(&show_got(outcome, 1_000))
    }

    #[test]
    fn responses_match_the_documented_json() {
        let written = show_written(PutOutcome {
            reason: FINISHED,
            stamp: stamp(),
            replicas: replicas(Role::Fallback, ReplicaStatus::Ok),
        });
        assert_eq!(
            json(&written),
            json!({
                "ok": true, "reason": "finished", "context": STAMP, "replicas": [
                    {"node": "node1", "partition": 3, "replica": 0, "role": "fallback", "result": "ok"},
                ],
            })
        );
        let text = Object::value(stamp(), Bytes::from_static(b"hello"));
        assert_eq!(
            got(Some(text)),
            json!({
                "found": true, "value": "hello", "value_base64": "aGVsbG8=", "context": STAMP,
                "reason": "finished", "replicas": [],
            })
        );
        let bytes = got(Some(Object::value(stamp(), Bytes::from_static(&[0xff]))));
        assert_eq!(bytes["value"], json!(null));
        assert_eq!(
            (&bytes["found"], &bytes["value_base64"]),
            (&json!(true), &json!("/w=="))
        );
    }

    #[test]
    fn missing_deleted_and_expired_keys_are_not_found() {
        let expired = Object::value_until(stamp(), Bytes::from_static(b"x"), 999);
        for (object, context) in [
            (None, json!(null)),
            (Some(Object::tombstone(stamp())), json!(STAMP)),
            (Some(expired), json!(STAMP)),
        ] {
            let shown = got(object);
            assert_eq!(shown["found"], false);
            assert_eq!(shown["value"], json!(null));
            assert_eq!(shown["value_base64"], json!(null));
            assert_eq!(shown["context"], context);
        }
    }

    #[test]
    fn key_must_be_given_exactly_once_and_context_must_parse() {
        let key = |text: Option<&str>, base64: Option<&str>| {
            key_of(text.map(str::to_owned), base64.map(str::to_owned)).ok()
        };
        assert_eq!(key(Some("a"), None), Some(b"a".to_vec()));
        assert_eq!(key(None, Some("/w==")), Some(vec![0xff]));
        assert_eq!(key(None, None), None);
        assert_eq!(key(Some("a"), Some("YQ==")), None);
        assert_eq!(key(None, Some("?")), None);
        assert_eq!(context_of(Some("")), Ok(None));
        assert_eq!(
            context_of(Some(STAMP)),
            Ok(Some(CausalContext(vec![stamp()])))
        );
        assert!(context_of(Some("yesterday")).is_err());
    }
}
