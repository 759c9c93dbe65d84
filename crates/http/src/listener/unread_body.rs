//! Middleware for requests whose body no handler reads.
//!
//! hyper closes the connection if such a body arrives after the request's head, and the response
//! does not always announce that. The client would then lose its next request.

use std::future::ready;
use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::extract::{Request, State};
use axum::http::{HeaderValue, header};
use axum::middleware::Next;
use axum::response::Response;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;

use crate::Http;
use crate::input::discard_body;

/// Receives an unread body before responding, so that the connection stays usable.
///
/// Only for authorized requests, because the wait occupies a connection.
pub(crate) async fn discard(
    State(http): State<Arc<Http>>,
    request: Request,
    next: Next,
) -> Response {
    let (response, unread) = run(request, next).await;
    if let Some(body) = unread {
        discard_body(body, &http).await;
    }
    response
}

/// Tells the client not to reuse the connection if the body is unread.
pub(crate) async fn announce_close(request: Request, next: Next) -> Response {
    let (mut response, unread) = run(request, next).await;
    if unread.is_some() {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    response
}

/// Runs the handler. Returns its response, and the body if it has not started to read it.
async fn run(request: Request, next: Next) -> (Response, Option<Body>) {
    if request.body().is_end_stream() {
        return (next.run(request).await, None);
    }
    let (parts, body) = request.into_parts();
    let unread = Arc::new(Mutex::new(Some(body)));
    let source = unread.clone();
    let taken_on_first_read = stream::once(async move { source.lock().take() })
        .filter_map(ready)
        .flat_map(Body::into_data_stream);
    let request = Request::from_parts(parts, Body::from_stream(taken_on_first_read));
    let response = next.run(request).await;
    (response, unread.lock().take())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpStream;

    use crate::tests::{send_raw, start_node};

    /// How long the server gets to respond too early.
    const BODY_DELAY: Duration = Duration::from_millis(200);

    fn head(path: &str) -> String {
        format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n")
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn connection_survives_a_late_body_that_the_handler_ignores() {
        let node = start_node(None, false).await;
        let send_body_and_next_request = async |stream: &mut TcpStream| {
            let _ = tokio::time::timeout(BODY_DELAY, stream.readable()).await;
            let next = "GET /health/live HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
            let _ = stream.write_all(format!("{{}}{next}").as_bytes()).await;
        };
        for path in ["/v1/restore/prepare", "/v1/import?bad=1", "/v1/missing"] {
            let text = send_raw(&node, head(path).as_bytes(), send_body_and_next_request).await;
            assert_eq!(text.matches("HTTP/1.1 ").count(), 2, "{path}: {text}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn unauthorized_request_is_rejected_and_closed_without_waiting_for_its_body() {
        let node = start_node(Some("token"), false).await;
        let text = send_raw(&node, head("/v1/kv/get").as_bytes(), async |_| {}).await;
        assert!(text.starts_with("HTTP/1.1 401"), "{text}");
        assert!(text.contains("connection: close"), "{text}");
    }
}
