//! Sends the S3 client's HTTP requests. They time out if they stall, however long they take.

use std::time::Duration;

use async_trait::async_trait;
use futures::TryStreamExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use tokio::time::timeout;

use super::{listing, upload};

/// Maximum size of a response that is read here. A `Download` reads a larger object.
const MAX_BUFFERED_BYTES: usize = 16 << 20;

/// Creates clients whose requests fail after this time without progress.
#[derive(Debug)]
pub(super) struct Connector(pub(super) Duration);

#[derive(Debug)]
struct Connection {
    client: HttpClient,
    upload_client: reqwest::Client,
    stall_timeout: Duration,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client =
            ReqwestConnector::default().connect(&options.clone().with_timeout_disabled())?;
        Ok(HttpClient::new(Connection {
            client,
            upload_client: upload::client(options)
                .map_err(|it| super::invalid(&it.without_url().to_string()))?,
            stall_timeout: self.0,
        }))
    }
}

pub(super) fn stalled() -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Timeout, "timed out without progress".into())
}

#[async_trait]
impl HttpService for Connection {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request
            .uri()
            .query()
            .is_some_and(|it| it.contains("list-type="));
        let response =
            if request.method() == "PUT" && request.body().content_length() > upload::CHUNK_BYTES {
                upload::send(&self.upload_client, request, self.stall_timeout).await?
            } else {
                timeout(self.stall_timeout, self.client.execute(request))
                    .await
                    .map_err(|_| stalled())??
            };
        let length = response.headers().get("content-length");
        let length = length.and_then(|it| it.to_str().ok()?.parse::<usize>().ok());
        if length > Some(MAX_BUFFERED_BYTES) && response.status() == 200 && !is_listing {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let (mut chunks, mut body) = (body.bytes_stream(), Vec::new());
        while let Some(chunk) = timeout(self.stall_timeout, chunks.try_next())
            .await
            .map_err(|_| stalled())??
        {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_BUFFERED_BYTES {
                return Err(HttpError::new_boxed(
                    HttpErrorKind::Decode,
                    "the response is too large".into(),
                ));
            }
        }
        if is_listing {
            body = listing::without_strays(&String::from_utf8_lossy(&body)).into();
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}
