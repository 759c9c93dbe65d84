//! Configures the S3 client.

mod connection;
mod listing;
#[cfg(test)]
mod tests;
mod upload;

use std::time::Duration;

use object_store::RetryConfig;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{HttpRequest, HttpRequestBody};

use super::STALL_TIMEOUT;
use connection::Connector;

/// The time after which a failing request is no longer retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(40);
const MAX_RETRIES: usize = 8;

/// Returns a client for `bucket`, configured by the environment.
pub(super) fn open(bucket: &str) -> object_store::Result<AmazonS3> {
    build(
        AmazonS3Builder::from_env().with_bucket_name(bucket),
        STALL_TIMEOUT,
    )
}

fn build(mut builder: AmazonS3Builder, stall_timeout: Duration) -> object_store::Result<AmazonS3> {
    // reqwest uses the process's provider. This fails if the program has already chosen one.
    #[allow(deprecated, reason = "the alternative takes minutes to build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let endpoint = builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint);
    if let Some(endpoint) = endpoint.or(builder.get_config_value(&AmazonS3ConfigKey::Endpoint)) {
        // As with the AWS command line, the scheme alone selects plain HTTP.
        if parse_endpoint(&endpoint)?.scheme() == "http" {
            builder = builder.with_allow_http(true);
        }
    } else if let Some(region) = builder.get_config_value(&AmazonS3ConfigKey::Region)
        && !region
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    {
        return Err(invalid(
            "AWS_REGION must be the name of a region, such as us-east-1",
        ));
    }
    for (key, variable) in [
        (AmazonS3ConfigKey::AccessKeyId, "AWS_ACCESS_KEY_ID"),
        (AmazonS3ConfigKey::Token, "AWS_SESSION_TOKEN"),
        (AmazonS3ConfigKey::Region, "AWS_REGION"),
    ] {
        let value = builder.get_config_value(&key).unwrap_or_default();
        if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(invalid(&format!(
                "{variable} contains whitespace or a non-ASCII character"
            )));
        }
    }
    let retry = RetryConfig {
        max_retries: MAX_RETRIES,
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    };
    builder
        .with_http_connector(Connector(stall_timeout))
        .with_retry(retry)
        .build()
}

/// Validates an endpoint, without quoting it. The library panics unless two parsers accept it, and
/// prints it in errors.
fn parse_endpoint(text: &str) -> object_store::Result<reqwest::Url> {
    if text.contains(['@', '?', '#']) {
        return Err(invalid(
            "AWS_ENDPOINT_URL must have no credentials or options: set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY instead",
        ));
    }
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    *request.uri_mut() = text.parse().unwrap_or_default();
    let is_http = text.is_ascii() && matches!(request.uri().scheme_str(), Some("http" | "https"));
    let url = reqwest::Url::parse(text).ok().filter(|_| is_http);
    url.ok_or_else(|| {
        invalid("AWS_ENDPOINT_URL must be http://HOST:PORT or https://HOST, without a placeholder")
    })
}

fn invalid(problem: &str) -> object_store::Error {
    object_store::Error::Generic {
        store: "S3",
        source: problem.into(),
    }
}
