//! The S3 client against a scripted server on loopback. The endpoint and the credentials are
//! explicit, so the client contacts no other address.

use std::sync::Arc;
use std::time::Duration;

use object_store::ClientOptions;
use object_store::aws::AmazonS3Builder;
use rkv_config::backup::Location;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::time::sleep;

use super::{STALL_TIMEOUT, build, parse_endpoint};
use crate::{BackupError, Store};

/// The status with which the server never replies.
const HANG: u16 = 0;
/// The library's limit for a whole request, which must not apply.
const TOTAL_TIMEOUT: Duration = Duration::from_millis(20);

/// Returns a store whose requests get these responses. The server pauses after each MiB that it
/// reads, and each byte that it writes.
async fn store(responses: &[(u16, &str)], pause: Duration, stall_timeout: Duration) -> Store {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let responses = Vec::from_iter(responses.iter().map(|it| (it.0, it.1.to_owned())));
    tokio::spawn(async move {
        for (status, body) in responses {
            let mut socket = BufReader::new(listener.accept().await.unwrap().0);
            let (mut line, mut length) = (String::new(), 0);
            while socket.read_line(&mut line).await.unwrap() > 2 {
                length = line
                    .trim()
                    .strip_prefix("content-length: ")
                    .map_or(length, |it| it.parse().unwrap());
                line.clear();
            }
            for chunk in vec![0; length].chunks_mut(1 << 20) {
                socket.read_exact(chunk).await.unwrap();
                sleep(pause).await;
            }
            if status == HANG {
                let _ = socket.read_u8().await;
                continue;
            }
            let head = format!(
                "HTTP/1.1 {status} X\r\ncontent-length: {}\r\netag: \"1\"\r\nconnection: close\r\n\r\n",
                body.len()
            );
            socket.write_all(head.as_bytes()).await.unwrap();
            for chunk in body
                .as_bytes()
                .chunks(if pause.is_zero() { usize::MAX } else { 1 })
            {
                sleep(pause).await;
                socket.write_all(chunk).await.unwrap();
            }
        }
    });
    // An explicit proxy, here the server itself, overrides any in the environment.
    let options = ClientOptions::new()
        .with_timeout(TOTAL_TIMEOUT)
        .with_proxy_url(&endpoint);
    let builder = AmazonS3Builder::new()
        .with_client_options(options.with_no_system_certificates(true))
        .with_endpoint(endpoint)
        .with_access_key_id("test")
        .with_secret_access_key("test")
        .with_unsigned_payload(true)
        .with_bucket_name("b");
    Store::new(
        Arc::new(build(builder, stall_timeout).unwrap()),
        Location::parse("s3://b").unwrap(),
    )
}

#[tokio::test]
async fn transfers_have_no_total_timeout() {
    let store = store(&[(200, ""), (200, "slow")], TOTAL_TIMEOUT, STALL_TIMEOUT).await;
    store.put("a", &[vec![0; 3 << 20].into()]).await.unwrap();
    assert_eq!(store.get("a", 9).await.unwrap().0, "slow");
}

#[tokio::test]
#[ignore = "takes ten seconds"]
async fn transfers_time_out_only_without_progress() {
    let body = "x".repeat(20);
    let responses = [(200, ""), (HANG, ""), (200, &body)];
    let store = store(
        &responses,
        Duration::from_millis(50),
        Duration::from_millis(500),
    )
    .await;
    store.put("a", &[vec![0; 150 << 20].into()]).await.unwrap();
    assert_eq!(store.get("a", 99).await.unwrap().0, body);
}

#[tokio::test]
async fn conditional_write_that_was_stored_despite_an_error_is_no_conflict() {
    let responses = [
        (500, ""),
        (412, ""),
        (200, "mine"),
        (412, ""),
        (200, "else"),
    ];
    let store = store(&responses, Duration::ZERO, STALL_TIMEOUT).await;
    store.put_if("a", "mine".into(), None).await.unwrap();
    assert!(matches!(
        store.put_if("a", "mine".into(), None).await,
        Err(BackupError::Conflict(_))
    ));
}

#[tokio::test]
async fn stray_key_does_not_fail_a_listing() {
    let xml = "<ListBucketResult><Prefix>p/</Prefix>\
               <CommonPrefixes><Prefix>p//</Prefix></CommonPrefixes>\
               <CommonPrefixes><Prefix>p/chains/</Prefix></CommonPrefixes></ListBucketResult>";
    let store = store(&[(200, xml)], Duration::ZERO, STALL_TIMEOUT).await;
    assert_eq!(store.list("p").await.unwrap().prefixes, ["chains"]);
}

#[test]
fn invalid_endpoint_is_rejected_without_being_quoted() {
    for endpoint in [
        "http://127.0.0.1:1/<bucket>",
        "http://{bucket}.localhost",
        "http://ann:hunter2@127.0.0.1:1",
        "http://127.0.0.1:1/?key=hunter2",
        "http://127.0.0.1:99999",
        "http:127.0.0.1",
        "http://127.0.0.1:1 ",
        "",
    ] {
        let error = parse_endpoint(endpoint).unwrap_err().to_string();
        assert!(
            error.contains("AWS_ENDPOINT_URL") && !error.contains("hunter2"),
            "{error}"
        );
    }
    assert!(parse_endpoint("https://[::1]:9000/s3/").is_ok());
}
