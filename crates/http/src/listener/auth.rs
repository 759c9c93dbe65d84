//! Authenticates HTTP requests.
//!
//! Requests must carry `http.token`, if one is set. Cross-origin browser requests are rejected with
//! or without a token, because any page that the user opens can reach a loopback listener.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, header};
use axum::middleware::Next;
use axum::response::Response;
use subtle::ConstantTimeEq;

use crate::Http;
use crate::error::ApiError;

/// Middleware that rejects cross-origin and unauthenticated requests.
pub(crate) async fn check(
    State(http): State<Arc<Http>>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    authorize(http.token.as_deref(), request.headers())?;
    Ok(next.run(request).await)
}

fn authorize(token: Option<&str>, headers: &HeaderMap) -> Result<(), ApiError> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    if headers.contains_key(header::ORIGIN) {
        let origin = text(header::ORIGIN).and_then(|origin| origin.split_once("://"));
        if origin.map(|(_, host)| host) != text(header::HOST) {
            return Err(ApiError::foreign_origin());
        }
    }
    let Some(token) = token else {
        return Ok(());
    };
    let given = text(header::AUTHORIZATION).and_then(|value| {
        let (scheme, given) = value.split_once(' ')?;
        scheme
            .eq_ignore_ascii_case("bearer")
            .then_some(given.trim())
    });
    match given {
        Some(given) if bool::from(given.as_bytes().ct_eq(token.as_bytes())) => Ok(()),
        given => Err(ApiError::unauthorized(given.is_some())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(token: Option<&str>, headers: &[(&str, &str)]) -> bool {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            let name: header::HeaderName = name.parse().unwrap();
            map.insert(name, value.parse().unwrap());
        }
        authorize(token, &map).is_ok()
    }

    #[test]
    fn only_the_exact_bearer_token_is_accepted() {
        let secret = Some("secret");
        assert!(passes(None, &[]));
        assert!(passes(secret, &[("authorization", "Bearer secret")]));
        assert!(passes(secret, &[("authorization", "bearer secret")]));
        for other in [
            "Bearer secre",
            "Bearer secrets",
            "Bearer ",
            "secret",
            "Basic secret",
            "",
        ] {
            assert!(!passes(secret, &[("authorization", other)]), "{other}");
        }
        assert!(!passes(secret, &[]));
        let refused = |headers: &HeaderMap| format!("{:?}", authorize(secret, headers));
        let mut wrong = HeaderMap::new();
        wrong.insert(header::AUTHORIZATION, "Bearer other".parse().unwrap());
        assert_ne!(
            refused(&wrong),
            refused(&HeaderMap::new()),
            "a wrong token and a missing token must get different errors"
        );
    }

    #[test]
    fn cross_origin_requests_are_rejected() {
        let host = ("host", "127.0.0.1:8098");
        assert!(passes(None, &[host]));
        assert!(passes(None, &[host, ("origin", "http://127.0.0.1:8098")]));
        for origin in ["http://evil.example", "null", "http://127.0.0.1:80"] {
            assert!(!passes(None, &[host, ("origin", origin)]), "{origin}");
        }
    }
}
