//! The JSON error response.
//!
//! An error's `kind` determines the HTTP status and the exit code of the command line.

use std::borrow::Cow;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use rkv_kv::KvError;
use rkv_messages::request::{Remedy, RequestError};
use rkv_quorum::outcome::Replicas;
use rkv_ring::AdminError;
use serde::Serialize;

/// An error response.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ApiError {
    status: StatusCode,
    document: Box<Inner>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Document<'a> {
    error: &'a Inner,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct Inner {
    kind: &'static str,
    reason: Cow<'static, str>,
    message: String,
    maybe_applied: bool,
    replicas: Replicas,
    /// The line of the request body that caused the error, starting at 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    line: Option<usize>,
}

fn status(kind: &str) -> StatusCode {
    match kind {
        "usage" => StatusCode::BAD_REQUEST,
        "refused" | "no_replicas" => StatusCode::CONFLICT,
        "busy" | "quorum_not_met" => StatusCode::SERVICE_UNAVAILABLE,
        "timeout" => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl ApiError {
    /// Returns whether the request may succeed if it is repeated.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.document.kind, "busy" | "timeout")
    }

    pub(crate) fn reason(&self) -> &str {
        &self.document.reason
    }

    pub(crate) fn message(&self) -> &str {
        &self.document.message
    }

    /// Returns the error as the text of a Redis error reply.
    pub(crate) fn redis_text(&self) -> String {
        let code = if self.is_transient() {
            "TRYAGAIN"
        } else {
            "ERR"
        };
        format!("{code} {}", self.document.message)
    }

    fn new(
        kind: &'static str,
        reason: impl Into<Cow<'static, str>>,
        message: impl Into<String>,
    ) -> ApiError {
        ApiError {
            status: status(kind),
            document: Box::new(Inner {
                kind,
                reason: reason.into(),
                message: message.into(),
                maybe_applied: false,
                replicas: Replicas::new(),
                line: None,
            }),
        }
    }

    fn with_status(self, status: StatusCode) -> ApiError {
        ApiError { status, ..self }
    }

    /// Attributes the error to a line of the request body.
    pub(crate) fn at_line(mut self, line: usize) -> ApiError {
        self.document.line = Some(line);
        self
    }

    /// Encodes the error as one JSON line, for a streaming response that has already started.
    pub(crate) fn into_line(self) -> Bytes {
        let error = &self.document;
        let mut line = serde_json::to_vec(&Document { error }).unwrap_or_default();
        line.push(b'\n');
        line.into()
    }

    /// The request is invalid in any state of the cluster.
    pub(crate) fn usage(reason: &'static str, message: impl Into<String>) -> ApiError {
        ApiError::new("usage", reason, message)
    }

    /// The request is not allowed in the current state.
    pub(crate) fn refused(reason: &'static str, message: impl Into<String>) -> ApiError {
        ApiError::new("refused", reason, message)
    }

    /// Returns whether a member's release is too old for the request.
    pub(crate) fn is_too_old(&self) -> bool {
        self.document.reason == "too_old"
    }

    /// Returns whether the request awaits the operator's consent to a loss.
    pub(crate) fn is_data_loss(&self) -> bool {
        self.document.reason == "data_loss"
    }

    /// Replaces the message with the one that `advise` returns for the `reason`, if any.
    pub(crate) fn advised(mut self, advise: impl FnOnce(&str) -> Option<String>) -> ApiError {
        if let Some(message) = advise(&self.document.reason) {
            self.document.message = message;
        }
        self
    }

    /// Puts the failed operation before the message.
    pub(crate) fn during(mut self, operation: &str) -> ApiError {
        self.document.message = format!("{operation}: {}", self.document.message);
        self
    }

    /// Puts `warnings` before the message.
    pub(crate) fn after(mut self, warnings: &[String]) -> ApiError {
        for warning in warnings.iter().rev() {
            self.document.message.insert_str(0, &format!("{warning}; "));
        }
        self
    }

    /// Nothing was applied, and the request can be retried unchanged.
    pub(crate) fn busy(reason: &'static str, message: impl Into<String>) -> ApiError {
        ApiError::new("busy", reason, message)
    }

    /// No replica that could serve the request is up.
    pub(crate) fn no_replicas(reason: &'static str, message: impl Into<String>) -> ApiError {
        ApiError::new("no_replicas", reason, message)
    }

    /// The request timed out.
    pub(crate) fn timeout(message: impl Into<String>, maybe_applied: bool) -> ApiError {
        let mut error = ApiError::new("timeout", "timeout", message);
        error.document.maybe_applied = maybe_applied;
        error
    }

    /// An internal error of the node.
    pub(crate) fn internal(reason: &'static str, message: impl Into<String>) -> ApiError {
        ApiError::new("internal", reason, message)
    }

    /// The token is wrong (if `is_given`) or missing.
    pub(crate) fn unauthorized(is_given: bool) -> ApiError {
        let message = match is_given {
            true => {
                "the token does not match this node's `http.token`: check the file in \
                 `--token-file`, or RKV_TOKEN"
            }
            false => {
                "this node requires a token: pass its `http.token` with `--token-file` or \
                 RKV_TOKEN"
            }
        };
        ApiError::refused("token", message).with_status(StatusCode::UNAUTHORIZED)
    }

    /// The client's address has sent too many wrong tokens. This one may be correct or not.
    pub(crate) fn too_many_logins() -> ApiError {
        let message =
            "too many requests with a wrong token came from this address; try again later";
        ApiError::busy("too_many_logins", message).with_status(StatusCode::TOO_MANY_REQUESTS)
    }

    /// A browser sent a cross-origin request.
    pub(crate) fn foreign_origin() -> ApiError {
        let message = "cross-origin requests are not allowed";
        ApiError::refused("foreign_origin", message).with_status(StatusCode::FORBIDDEN)
    }

    /// The `Host` header has a name that is not configured.
    pub(crate) fn unknown_host(host: &str) -> ApiError {
        let message = format!(
            "this node does not accept requests for the host name {host:?}: use localhost or an IP \
             address, or add the name to `http.allowed_hosts`"
        );
        ApiError::refused("unknown_host", message).with_status(StatusCode::FORBIDDEN)
    }

    /// No route matches the path.
    pub(crate) fn unknown_path() -> ApiError {
        let message = "there is no such path: /health/live, /health/ready, /health/cluster and \
            /v1 are served";
        ApiError::usage("unknown_path", message).with_status(StatusCode::NOT_FOUND)
    }

    /// The path exists, but not for this method.
    pub(crate) fn wrong_method() -> ApiError {
        let message = "method not allowed for this path: use GET for queries and POST for actions";
        ApiError::usage("wrong_method", message).with_status(StatusCode::METHOD_NOT_ALLOWED)
    }
}

impl From<KvError> for ApiError {
    fn from(error: KvError) -> ApiError {
        let message = match &error {
            // Omit the Redis error code that starts the display text; `kind` replaces it.
            KvError::Quorum(error) => error.message.clone(),
            other => other.to_string(),
        };
        let mut converted = ApiError::new(error.kind(), error.reason(), message);
        converted.document.maybe_applied = error.was_maybe_applied();
        converted.document.replicas = error.replicas();
        converted
    }
}

/// Converts a rejection by a Raft keyspace.
impl From<RequestError> for ApiError {
    fn from(refused: RequestError) -> ApiError {
        let kind = match (refused.remedy, &*refused.kind) {
            (Remedy::Unknown, _) => "timeout",
            (_, "usage") => "usage",
            _ => "refused",
        };
        let mut error = ApiError::new(kind, refused.reason, refused.text);
        error.document.maybe_applied = refused.remedy == Remedy::Unknown;
        error
    }
}

impl From<AdminError> for ApiError {
    fn from(rejection: AdminError) -> ApiError {
        let kind = match rejection {
            AdminError::BadName { .. }
            | AdminError::BadProperty { .. }
            | AdminError::NoSuchKeyspace { .. } => "usage",
            _ => "refused",
        };
        let mut error = ApiError::new(kind, rejection.word(), rejection.message());
        // The only rejection after which the change may still take effect.
        error.document.maybe_applied = rejection == AdminError::NoMajority;
        error
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let document = Json(Document {
            error: &self.document,
        });
        let mut response = (self.status, document).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            let bearer = HeaderValue::from_static("Bearer");
            response
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, bearer);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use rkv_quorum::outcome::{ErrorKind, QuorumError};

    use super::*;

    fn quorum(kind: ErrorKind, maybe_applied: bool) -> ApiError {
        ApiError::from(KvError::from(QuorumError {
            kind,
            needed: 2,
            got: 1,
            maybe_applied,
            replicas: Replicas::new(),
            message: "1 of 2 answered".to_owned(),
        }))
    }

    #[test]
    fn errors_map_to_status_kind_reason_and_maybe_applied() {
        let node = rkv_ring::NodeName::from("node2");
        for (error, code, kind, reason, maybe) in [
            (
                KvError::Key { length: 0, most: 9 }.into(),
                400,
                "usage",
                "bad_key",
                false,
            ),
            (
                KvError::NotServing.into(),
                409,
                "refused",
                "not_member",
                false,
            ),
            (
                quorum(ErrorKind::NoQuorum, false),
                409,
                "no_replicas",
                "no_quorum",
                false,
            ),
            (quorum(ErrorKind::Busy, false), 503, "busy", "busy", false),
            (
                quorum(ErrorKind::QuorumNotMet, true),
                503,
                "quorum_not_met",
                "too_many_failures",
                true,
            ),
            (
                quorum(ErrorKind::Timeout, true),
                504,
                "timeout",
                "timeout",
                true,
            ),
            (
                AdminError::NotMember { node }.into(),
                409,
                "refused",
                "not_member",
                false,
            ),
            (
                AdminError::NoMajority.into(),
                409,
                "refused",
                "no_majority",
                true,
            ),
            (ApiError::unauthorized(true), 401, "refused", "token", false),
            (
                ApiError::internal("stopping", "x"),
                500,
                "internal",
                "stopping",
                false,
            ),
        ] {
            let ApiError { status, document } = &error;
            let converted = (
                status.as_u16(),
                document.kind,
                &*document.reason,
                document.maybe_applied,
            );
            assert_eq!(converted, (code, kind, reason, maybe));
        }
        let error = quorum(ErrorKind::Timeout, true);
        let text = serde_json::to_string(&Document {
            error: &error.document,
        })
        .unwrap();
        assert_eq!(
            text,
            r#"{"error":{"kind":"timeout","reason":"timeout","message":"1 of 2 answered","maybe_applied":true,"replicas":[]}}"#
        );
    }
}
