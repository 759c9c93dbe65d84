//! The error document of HTTP requests.
//!
//! Its kind decides the HTTP status here and the exit code on the command line.

use std::borrow::Cow;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use rkv_kv::KvError;
use rkv_messages::request::{Refused, Remedy};
use rkv_quorum::outcome::Replicas;
use rkv_ring::Refusal;
use serde::Serialize;

/// An error on its way out.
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
    /// Of the body, from 1 on.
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

    /// The same of a line of the body.
    pub(crate) fn at_line(mut self, line: usize) -> ApiError {
        self.document.line = Some(line);
        self
    }

    /// The document as a line, for an answer that has begun.
    pub(crate) fn into_line(self) -> Bytes {
        let error = &self.document;
        let mut line = serde_json::to_vec(&Document { error }).unwrap_or_default();
        line.push(b'\n');
        line.into()
    }

    /// The request makes no sense, whatever the cluster's state.
    pub(crate) fn usage(reason: &'static str, message: impl Into<String>) -> ApiError {
        ApiError::new("usage", reason, message)
    }

    /// Not in this state.
    pub(crate) fn refused(reason: &'static str, message: impl Into<String>) -> ApiError {
        ApiError::new("refused", reason, message)
    }

    /// Nothing was done; to be tried again as it is.
    pub(crate) fn again(reason: &'static str, message: impl Into<String>) -> ApiError {
        ApiError::new("busy", reason, message)
    }

    /// Nobody who could answer is up.
    pub(crate) fn no_replicas(reason: &'static str, message: impl Into<String>) -> ApiError {
        ApiError::new("no_replicas", reason, message)
    }

    /// No answer in time.
    pub(crate) fn timeout(message: impl Into<String>, maybe_applied: bool) -> ApiError {
        let mut error = ApiError::new("timeout", "timeout", message);
        error.document.maybe_applied = maybe_applied;
        error
    }

    /// Nobody's fault but this program's.
    pub(crate) fn internal(reason: &'static str, message: impl Into<String>) -> ApiError {
        ApiError::new("internal", reason, message)
    }

    /// No token, or another one (`is_given`).
    pub(crate) fn unauthorized(is_given: bool) -> ApiError {
        let message = match is_given {
            true => {
                "the token that was given is not this node's `http.token`: see the file in `--token-file`, or RKV_TOKEN"
            }
            false => {
                "this node asks for a token: give its `http.token` as `--token-file` or RKV_TOKEN"
            }
        };
        ApiError {
            status: StatusCode::UNAUTHORIZED,
            ..ApiError::refused("token", message)
        }
    }

    /// A browser came from somebody else's page.
    pub(crate) fn foreign_origin() -> ApiError {
        let message = "pages of other origins may not call this node";
        ApiError {
            status: StatusCode::FORBIDDEN,
            ..ApiError::refused("foreign_origin", message)
        }
    }

    /// The `Host` header has a name that is not configured.
    pub(crate) fn unknown_host(host: &str) -> ApiError {
        let message = format!(
            "this node does not accept requests for the host name {host:?}: use localhost or an IP \
             address, or add the name to `http.allowed_hosts`"
        );
        ApiError {
            status: StatusCode::FORBIDDEN,
            ..ApiError::refused("unknown_host", message)
        }
    }

    /// There is nothing there.
    pub(crate) fn unknown_path() -> ApiError {
        let message = "there is no such path: /health/live, /health/ready, /health/cluster and /v1 are served";
        ApiError {
            status: StatusCode::NOT_FOUND,
            ..ApiError::usage("unknown_path", message)
        }
    }

    /// There is something, to be asked otherwise.
    pub(crate) fn wrong_method() -> ApiError {
        let message = "this path wants another method: GET to look, POST to act";
        ApiError {
            status: StatusCode::METHOD_NOT_ALLOWED,
            ..ApiError::usage("wrong_method", message)
        }
    }
}

impl From<KvError> for ApiError {
    fn from(error: KvError) -> ApiError {
        let message = match &error {
            // Its text begins with a word for Redis clients; the kind says the same here.
            KvError::Quorum(error) => error.message.clone(),
            other => other.to_string(),
        };
        let mut shown = ApiError::new(error.kind(), error.reason(), message);
        shown.document.maybe_applied = error.was_maybe_applied();
        shown.document.replicas = error.replicas();
        shown
    }
}

/// What a strong keyspace has refused.
impl From<Refused> for ApiError {
    fn from(refused: Refused) -> ApiError {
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

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> ApiError {
        let kind = match refusal {
            Refusal::BadName { .. }
            | Refusal::BadProperty { .. }
            | Refusal::NoSuchKeyspace { .. } => "usage",
            _ => "refused",
        };
        let mut error = ApiError::new(kind, refusal.word(), refusal.message());
        // The one refusal after which something may yet come of it.
        error.document.maybe_applied = refusal == Refusal::NoMajority;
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

    /// Lost without it: a script would take "may have been applied" for a failure, or a refusal for a breakdown.
    #[test]
    fn kinds_decide_the_status() {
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
                Refusal::NotMember { node }.into(),
                409,
                "refused",
                "not_member",
                false,
            ),
            (
                Refusal::NoMajority.into(),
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
            let shown = (
                status.as_u16(),
                document.kind,
                &*document.reason,
                document.maybe_applied,
            );
            assert_eq!(shown, (code, kind, reason, maybe));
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
