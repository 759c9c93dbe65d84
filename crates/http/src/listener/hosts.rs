//! Checks the `Host` header, as a defence against DNS rebinding.
//!
//! A web page can point its own DNS name at a loopback address. The browser then treats the node
//! as that page's origin, and only the name in `Host` reveals the page. A page cannot choose what
//! `localhost` or an IP literal resolves to, so these are always accepted.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header;
use axum::middleware::Next;
use axum::response::Response;

use crate::error::ApiError;

/// The DNS names by which the HTTP listener may be addressed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AllowedHosts {
    /// Every name. Safe only with a token, which a rebinding page does not have.
    Any,
    /// `localhost`, IP literals and these names. Case, a port and a trailing dot are ignored.
    Only(Vec<String>),
}

impl AllowedHosts {
    fn allows(&self, authority: &str) -> bool {
        let AllowedHosts::Only(names) = self else {
            return true;
        };
        let host = host_of(authority);
        let mut names = names.iter().map(|name| host_of(name)).chain(["localhost"]);
        is_ip_literal(host) || names.any(|name| name.eq_ignore_ascii_case(host))
    }
}

/// Returns `authority` without its port and trailing dot.
fn host_of(authority: &str) -> &str {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    };
    host.strip_suffix('.').unwrap_or(host)
}

fn is_ip_literal(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(host) => host.parse::<Ipv6Addr>().is_ok(),
        None => host.parse::<Ipv4Addr>().is_ok(),
    }
}

/// Rejects a request for a host that is not allowed. A request without `Host` passes, because
/// browsers always send it.
pub(crate) async fn check(
    State(allowed): State<Arc<AllowedHosts>>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    for value in request.headers().get_all(header::HOST) {
        let authority = String::from_utf8_lossy(value.as_bytes());
        if !allowed.allows(&authority) {
            return Err(ApiError::unknown_host(host_of(&authority)));
        }
    }
    Ok(next.run(request).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_localhost_ip_literals_and_configured_names_are_allowed() {
        let allowed = AllowedHosts::Only(vec!["DB1.test:8098".into(), "proxy.test.".into()]);
        for host in [
            "localhost",
            "LOCALHOST.:8098",
            "127.0.0.1",
            "192.0.2.1:80",
            "[::1]",
            "[::1]:8098",
            "db1.test",
            "db1.test.:443",
            "Proxy.Test:1",
        ] {
            assert!(allowed.allows(host), "{host}");
        }
        for host in [
            "",
            "other.test:8098",
            "localhost.other.test",
            "127.0.0.1.other.test",
            "sub.db1.test",
            "localhost:1@other.test",
            "[other.test]",
        ] {
            assert!(!allowed.allows(host), "{host}");
            assert!(AllowedHosts::Any.allows(host), "{host}");
        }
    }
}
