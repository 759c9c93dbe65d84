//! Authenticates HTTP requests.
//!
//! Requests must carry `http.token`, if one is set, and repeated wrong tokens are slowed down.
//! Cross-origin browser requests are rejected with or without a token, because any page that the
//! user opens can reach a loopback listener.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, header};
use axum::middleware::Next;
use axum::response::Response;
use parking_lot::RwLock;
use rkv_kv::Caller;
use rkv_server::caller;
use rkv_wire::listener_logins::ListenerLogins;
use rkv_wire::login_throttle::{Attempt, Verdict};
use rkv_wire::secret_usage::{Holder, SecretId, SecretNames};
use subtle::ConstantTimeEq;

use crate::Http;
use crate::error::ApiError;

/// The tokens that the listener accepts, and its logins.
pub(crate) struct Authenticator {
    /// `http.token` and `http.secondary_token`. Empty if requests need none.
    tokens: RwLock<Vec<String>>,
    pub(crate) logins: ListenerLogins,
}

impl Authenticator {
    pub(crate) fn new(tokens: Vec<String>) -> Authenticator {
        Authenticator {
            tokens: RwLock::new(tokens),
            logins: ListenerLogins::new("listen.http"),
        }
    }

    pub(crate) fn set_tokens(&self, tokens: Vec<String>) {
        *self.tokens.write() = tokens;
    }

    /// Returns an accepted token, or `None` if requests need none.
    pub(crate) fn token(&self) -> Option<String> {
        self.tokens.read().first().cloned()
    }

    /// Returns the configuration key of each token.
    pub(crate) fn token_names(&self) -> SecretNames {
        let tokens = self.tokens.read();
        let mut names = SecretNames::new();
        for (token, key) in tokens.iter().zip(["http.token", "http.secondary_token"]) {
            let id = SecretId::of_key(token.as_bytes());
            names.entry(id).or_insert_with(|| key.to_owned());
        }
        names
    }

    /// Checks a request from the address `from`, which is `None` for the embedding program.
    async fn authorize(&self, from: Option<IpAddr>, headers: &HeaderMap) -> Result<(), ApiError> {
        check_origin(headers)?;
        if self.tokens.read().is_empty() {
            return Ok(());
        }
        let given = bearer_token(headers).ok_or_else(|| ApiError::unauthorized(false))?;
        let matches = |token: &String| bool::from(given.as_bytes().ct_eq(token.as_bytes()));
        let is_correct = self.tokens.read().iter().any(matches);
        let (throttle, usage) = (&self.logins.throttle, &self.logins.usage);
        let attempt = match is_correct {
            true => Attempt::Correct,
            false => Attempt::Wrong(Some(throttle.guess(given))),
        };
        let verdict = from.map_or(Verdict::Reply, |from| throttle.record(from, attempt));
        throttle.delay(verdict).await;
        match (verdict, is_correct) {
            (Verdict::Refuse, _) => Err(ApiError::too_many_logins()),
            (_, false) => Err(ApiError::unauthorized(true)),
            (_, true) => {
                if let Some(from) = from {
                    usage.record(SecretId::of_key(given.as_bytes()), Holder::client(from));
                }
                Ok(())
            }
        }
    }
}

/// Middleware that rejects cross-origin and unauthenticated requests.
pub(crate) async fn check(
    State(http): State<Arc<Http>>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let from = match caller::current() {
        Caller::Http(address) => Some(address.ip()),
        _ => None,
    };
    let (parts, body) = request.into_parts();
    http.authenticator.authorize(from, &parts.headers).await?;
    Ok(next.run(Request::from_parts(parts, body)).await)
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

fn check_origin(headers: &HeaderMap) -> Result<(), ApiError> {
    let origin = text(headers, header::ORIGIN).and_then(|origin| origin.split_once("://"));
    let is_own = origin.map(|(_, host)| host) == text(headers, header::HOST);
    match is_own || !headers.contains_key(header::ORIGIN) {
        true => Ok(()),
        false => Err(ApiError::foreign_origin()),
    }
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, given) = text(headers, header::AUTHORIZATION)?.split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then_some(given.trim())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn header_map(headers: &[(&str, &str)]) -> HeaderMap {
        let parse = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        headers.iter().map(parse).collect()
    }

    fn accepting(tokens: &[&str]) -> Authenticator {
        Authenticator::new(tokens.iter().map(|token| token.to_string()).collect())
    }

    fn authorize(tokens: &[&str], headers: &[(&str, &str)]) -> Result<(), ApiError> {
        let (authenticator, headers) = (accepting(tokens), header_map(headers));
        authenticator
            .authorize(None, &headers)
            .now_or_never()
            .unwrap()
    }

    #[test]
    fn only_an_exact_bearer_token_is_accepted() {
        let with = |value| authorize(&["secret", "other"], &[("authorization", value)]);
        assert_eq!(authorize(&[], &[]), Ok(()));
        for value in ["Bearer secret", "bearer secret", "Bearer other"] {
            assert_eq!(with(value), Ok(()));
        }
        for value in ["Bearer secre", "Bearer secrets", "Bearer "] {
            assert_eq!(with(value), Err(ApiError::unauthorized(true)), "{value}");
        }
        for value in ["secret", "Basic secret", ""] {
            assert_eq!(with(value), Err(ApiError::unauthorized(false)), "{value}");
        }
        assert_eq!(
            authorize(&["secret"], &[]),
            Err(ApiError::unauthorized(false))
        );
    }

    #[test]
    fn cross_origin_requests_are_rejected() {
        let host = ("host", "127.0.0.1:8098");
        let from = |origin| authorize(&[], &[host, ("origin", origin)]);
        assert_eq!(authorize(&[], &[host]), Ok(()));
        assert_eq!(from("http://127.0.0.1:8098"), Ok(()));
        for origin in ["http://evil.example", "null", "http://127.0.0.1:80"] {
            assert_eq!(from(origin), Err(ApiError::foreign_origin()), "{origin}");
        }
    }
}
