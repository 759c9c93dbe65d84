//! Sends large uploads, whose progress the library's HTTP client does not reveal.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{TryStreamExt, stream};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{Body, Certificate, Client, NoProxy, Proxy};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::connection::stalled;

/// The unit in which progress is observed.
pub(super) const CHUNK_BYTES: usize = 256 << 10;
/// The data that sockets and proxies may hold, whose progress the sender cannot see.
const MAX_IN_FLIGHT_BYTES: usize = 8 << 20;
/// Each such amount in flight extends the timeout by its own length.
const BYTES_PER_TIMEOUT: usize = 1 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a client with the same proxy and trust as the library's.
pub(super) fn client(options: &ClientOptions) -> reqwest::Result<Client> {
    let value = |key| options.get_config_value(&key);
    let is_set = |key| {
        value(key).is_some_and(|it| ["1", "true", "on", "yes", "y"].contains(&&*it.to_lowercase()))
    };
    let mut builder = Client::builder()
        .user_agent("rkv")
        .connect_timeout(CONNECT_TIMEOUT)
        .https_only(!is_set(ClientConfigKey::AllowHttp))
        .danger_accept_invalid_certs(is_set(ClientConfigKey::AllowInvalidCertificates));
    if let Some(url) = value(ClientConfigKey::ProxyUrl) {
        let excluded =
            value(ClientConfigKey::ProxyExcludes).and_then(|it| NoProxy::from_string(&it));
        builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
        if let Some(pem) = value(ClientConfigKey::ProxyCaCertificate) {
            builder = builder.tls_certs_merge([Certificate::from_pem(pem.as_bytes())?]);
        }
    }
    if is_set(ClientConfigKey::NoSystemCertificates) {
        builder = builder.tls_certs_only([]);
    }
    builder.build()
}

/// Sends a signed request, which declares its length. Fails if the socket accepts no data, or no
/// response arrives, for `stall_timeout` plus an allowance for the data in flight.
pub(super) async fn send(
    client: &Client,
    request: HttpRequest,
    stall_timeout: Duration,
) -> Result<HttpResponse, HttpError> {
    let (head, body) = request.into_parts();
    let in_flight = body.content_length().min(MAX_IN_FLIGHT_BYTES);
    let limit = stall_timeout * (1 + in_flight / BYTES_PER_TIMEOUT) as u32;
    let (mut parts, mut chunks) = (HttpResponseBody::new(body).bytes_stream(), Vec::new());
    while let Some(part) = parts.try_next().await? {
        chunks.extend(
            part.chunks(CHUNK_BYTES)
                .map(|it| Ok::<_, Infallible>(part.slice_ref(it))),
        );
    }
    let progress = Arc::new(Notify::new());
    let notifier = progress.clone();
    let body = Body::wrap_stream(stream::iter(chunks).inspect_ok(move |_| notifier.notify_one()));
    let request = client.request(head.method, head.uri.to_string());
    let mut response = pin!(exchange(request.headers(head.headers).body(body)));
    loop {
        tokio::select! {
            biased;
            response = &mut response => return response.map_err(failure),
            () = progress.notified() => {}
            () = sleep(limit) => return Err(stalled()),
        }
    }
}

async fn exchange(request: reqwest::RequestBuilder) -> reqwest::Result<HttpResponse> {
    let (mut reply, mut body) = (request.send().await?, Vec::new());
    // The body is empty, or describes an error.
    while body.len() < CHUNK_BYTES
        && let Some(chunk) = reply.chunk().await?
    {
        body.extend_from_slice(&chunk);
    }
    let mut response = HttpResponse::new(body.into());
    *response.status_mut() = reply.status();
    *response.headers_mut() = reply.headers().clone();
    Ok(response)
}

/// Returns an error that the library retries. Every upload can be repeated.
fn failure(error: reqwest::Error) -> HttpError {
    HttpError::new(HttpErrorKind::Request, error.without_url())
}
