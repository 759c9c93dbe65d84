//! The page for people at `/`: one file with its style and script, which asks `/v1` and `/metrics` like any other caller.
//!
//! It holds nothing of the cluster, so it needs no token; what it asks for does.

use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{Html, IntoResponse};

use super::error::ApiError;

const PAGE: &str = include_str!("dashboard.html");
/// Where the page's script begins. Only this one runs: it carries a word that is new for each answer.
const SCRIPT: &str = "<script>";

/// `GET /`.
pub(crate) async fn show() -> Result<impl IntoResponse, ApiError> {
    let word = getrandom::u64().map_err(|why| ApiError::internal("random", why.to_string()))?;
    let page = PAGE.replacen(SCRIPT, &format!("<script nonce=\"{word:016x}\">"), 1);
    Ok((headers(word), Html(page)))
}

/// Nothing from elsewhere, and no page elsewhere around this one.
fn headers(word: u64) -> [(HeaderName, HeaderValue); 4] {
    let policy = format!(
        "default-src 'none'; connect-src 'self'; img-src data:; style-src 'unsafe-inline'; script-src 'nonce-{word:016x}'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    );
    let policy = HeaderValue::try_from(policy).expect("it has plain letters only");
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

    use super::super::served::served;
    use super::*;

    /// The paths that the page asks for.
    fn asked() -> BTreeSet<&'static str> {
        let calls = PAGE.split("ask(").skip(1);
        let paths = calls.filter_map(|call| call.strip_prefix(['\'', '`']));
        paths
            .filter_map(|path| path.split(['\'', '`', '?']).next())
            .collect()
    }

    /// Lost without it: the page does not run, or shows nothing where there is no internet.
    #[test]
    fn the_page_is_whole_by_itself() {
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

    /// Lost without it: who opens the node's address in a browser sees an error, or a page that asks what nobody answers.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_page_asks_what_is_served() {
        let node = served(Some("secret"), false).await;
        let (status, page) = node.get("/").await;
        let runs = page.as_str().unwrap().contains("<script nonce=\"");
        assert_eq!((status, runs), (200, true), "{page}");
        assert!(asked().len() >= 4, "{:?}", asked());
        for path in asked() {
            assert_eq!(node.get(path).await.0, 401, "{path}");
            let (status, document) = node.ask("GET", path, None, Some("secret")).await;
            assert_eq!(status, 200, "{path}: {document}");
        }
    }
}
