//! Serves the dashboard at `/`: static files that call `/v1` like any other client.
//!
//! The files contain no cluster data, so they need no token. Their requests do. `dashboard/main.js`
//! lists the scripts in reading order.

use axum::extract::Path;
use axum::http::header;
use axum::response::IntoResponse;

use super::error::ApiError;

const PAGE: &str = include_str!("dashboard/index.html");

/// The files under `/dashboard/`, by name.
const ASSETS: [(&str, &str); 15] = [
    ("style.css", include_str!("dashboard/style.css")),
    ("activity.js", include_str!("dashboard/activity.js")),
    ("api.js", include_str!("dashboard/api.js")),
    ("charts.js", include_str!("dashboard/charts.js")),
    ("dom.js", include_str!("dashboard/dom.js")),
    ("format.js", include_str!("dashboard/format.js")),
    ("history.js", include_str!("dashboard/history.js")),
    ("keyspaces.js", include_str!("dashboard/keyspaces.js")),
    ("main.js", include_str!("dashboard/main.js")),
    ("nodes.js", include_str!("dashboard/nodes.js")),
    ("overview.js", include_str!("dashboard/overview.js")),
    ("ring-canvas.js", include_str!("dashboard/ring-canvas.js")),
    ("ring.js", include_str!("dashboard/ring.js")),
    ("services.js", include_str!("dashboard/services.js")),
    ("transfers.js", include_str!("dashboard/transfers.js")),
];

/// Forbids external resources, inline scripts and styles, and framing.
const POLICY: &str = "default-src 'none'; connect-src 'self'; img-src data:; style-src 'self'; \
                      script-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// `GET /`.
pub(crate) async fn show() -> impl IntoResponse {
    response("text/html; charset=utf-8", PAGE)
}

/// `GET /dashboard/FILE`.
pub(crate) async fn asset(Path(file): Path<String>) -> Result<impl IntoResponse, ApiError> {
    let asset = ASSETS.iter().find(|(name, _)| *name == file);
    let (name, text) = asset.ok_or_else(ApiError::unknown_path)?;
    let content_type = match name.ends_with(".css") {
        true => "text/css; charset=utf-8",
        false => "text/javascript; charset=utf-8",
    };
    Ok(response(content_type, text))
}

fn response(content_type: &'static str, text: &'static str) -> impl IntoResponse {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, text)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::tests::start_node;
    use super::*;

    fn texts() -> impl Iterator<Item = &'static str> {
        ASSETS.into_iter().map(|(_, text)| text).chain([PAGE])
    }

    /// Returns the rest of each string literal that starts with `prefix`, without its query.
    fn literals(prefix: &str) -> BTreeSet<&'static str> {
        let rests = texts().flat_map(|text| text.split(prefix).skip(1));
        rests
            .filter_map(|rest| rest.split(['\'', '"', '`', '?']).next())
            .collect()
    }

    #[test]
    fn page_uses_all_assets_and_no_others() {
        let used = &literals("from './") | &literals("=\"/dashboard/");
        assert_eq!(used, ASSETS.map(|(name, _)| name).into());
    }

    #[test]
    fn page_has_no_external_resources_and_never_parses_markup() {
        for forbidden in [
            "https://",
            "url(",
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
        ] {
            assert!(!texts().any(|text| text.contains(forbidden)), "{forbidden}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn page_is_public_and_its_requests_need_the_token() {
        let node = start_node(Some("secret"), false).await;
        assert_eq!(node.get("/").await, (200, PAGE.into()));
        for (name, text) in ASSETS {
            let served = node.get(&format!("/dashboard/{name}")).await;
            assert_eq!(served, (200, text.into()), "{name}");
        }
        assert_eq!(node.get("/dashboard/other.js").await.0, 404);
        let routes = literals("/v1/");
        assert!(
            routes.contains("history") && routes.contains("slowlog"),
            "{routes:?}"
        );
        for route in routes {
            let path = format!("/v1/{route}");
            assert_eq!(node.get(&path).await.0, 401, "{path}");
            let (status, document) = node.request("GET", &path, None, Some("secret")).await;
            assert_eq!(status, 200, "{path}: {document}");
        }
    }
}
