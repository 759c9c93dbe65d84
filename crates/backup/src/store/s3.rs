//! Configures the S3 client.

use std::time::Duration;

use object_store::RetryConfig;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};

/// The time after which a failing request is no longer retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(40);
const MAX_RETRIES: usize = 8;

/// Returns a client for `bucket`, configured by the environment.
pub(super) fn open(bucket: &str) -> object_store::Result<AmazonS3> {
    // reqwest uses the process's provider. This fails if the program has already chosen one.
    #[allow(deprecated, reason = "the alternative takes minutes to build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut builder = AmazonS3Builder::from_env();
    let endpoint = builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint);
    if let Some(endpoint) = endpoint.or(builder.get_config_value(&AmazonS3ConfigKey::Endpoint)) {
        // The library panics on an invalid endpoint when it signs a request.
        let url = reqwest::Url::parse(&endpoint).ok();
        let url = url.filter(|_| endpoint.bytes().all(|byte| byte.is_ascii_graphic()));
        match url.as_ref().map(|url| url.scheme()) {
            Some("https") => {}
            // As with the AWS command line, the scheme alone selects plain HTTP.
            Some("http") => builder = builder.with_allow_http(true),
            _ => {
                return Err(invalid(
                    "AWS_ENDPOINT_URL must be http://HOST:PORT or https://HOST",
                ));
            }
        }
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
    builder.with_bucket_name(bucket).with_retry(retry).build()
}

fn invalid(problem: &str) -> object_store::Error {
    object_store::Error::Generic {
        store: "S3",
        source: problem.into(),
    }
}
