//! Serves the dashboard at `/`: a single HTML file that calls `/v1` and `/metrics` like any other
//! client.
//!
//! The page contains no cluster data, so it needs no token. Its requests do.

use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{Html, IntoResponse};

use super::error::ApiError;

const PAGE: &str = include_str!("dashboard.html");
/// The opening tag of the page's script. Each response adds a fresh CSP nonce to it, so that no
/// other script can run.
const SCRIPT: &str = "<script>";

/// `GET /`.
pub(crate) async fn show() -> Result<impl IntoResponse, ApiError> {
    let nonce = getrandom::u64().map_err(|why| ApiError::internal("random", why.to_string()))?;
    let page = PAGE.replacen(SCRIPT, &format!("<script nonce=\"{nonce:016x}\">"), 1);
    Ok((headers(nonce), Html(page)))
}

/// Returns security headers that forbid external resources and framing.
fn headers(nonce: u64) -> [(HeaderName, HeaderValue); 4] {
    let policy = format!(
        "default-src 'none'; connect-src 'self'; img-src data:; style-src 'unsafe-inline'; script-src 'nonce-{nonce:016x}'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    );
    let policy = HeaderValue::try_from(policy).expect("the policy is printable ASCII");
    [
        (header::CONTENT_SECURITY_POLICY, policy),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
        (
            header::REFERRER_POLICY,
            HeaderValue::from_static("no-referrer"),
        ),
        (
            header::X_CONTENT_TYPE_OPTIONS,
            HeaderValue::from_static("nosniff"),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::tests::start_node;
    use super::*;

    /// Returns the paths that the page requests.
    fn requested_paths() -> BTreeSet<&'static str> {
        let calls = PAGE.split("request(").skip(1);
        let paths = calls.filter_map(|call| call.strip_prefix(['\'', '`']));
        paths
            .filter_map(|path| path.split(['\'', '`', '?']).next())
            .collect()
    }

    #[test]
    fn page_has_one_script_and_no_external_resources() {
        assert_eq!(PAGE.matches(SCRIPT).count(), 1);
        for from_elsewhere in [
            "src=",
            "@import",
            "url(",
            "https://",
            "<link rel=\"stylesheet",
        ] {
            assert!(!PAGE.contains(from_elsewhere), "{from_elsewhere}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn page_is_public_and_its_requests_need_the_token() {
        let node = start_node(Some("secret"), false).await;
        let (status, page) = node.get("/").await;
        let runs = page.as_str().unwrap().contains("<script nonce=\"");
        assert_eq!((status, runs), (200, true), "{page}");
        assert!(requested_paths().len() >= 4, "{:?}", requested_paths());
        for path in requested_paths() {
            assert_eq!(node.get(path).await.0, 401, "{path}");
            let (status, document) = node.request("GET", path, None, Some("secret")).await;
            assert_eq!(status, 200, "{path}: {document}");
        }
    }
}
