use axum::Router;
use axum::routing::get;
use rkv_tls::{Source, client};
use tokio::net::TcpListener;

use super::*;
use crate::made::listener_certificates;
use rkv_cli::api::Node;
use rkv_cli::failure::Failure;
use rkv_http::{Timeouts, serve};

/// Fetches `url` with the HTTP client of the command line.
async fn fetch(url: String, authorities: Option<std::path::PathBuf>) -> Result<String, Failure> {
    let request = tokio::task::spawn_blocking(move || {
        let name = "--ca-file";
        let authorities = authorities.map(|path| Source { name, path });
        let files = client::Files {
            authorities,
            own: None,
        };
        Ok(Node::at(&url, None, &files)?.get("/", &[])?.0)
    });
    request.await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_verifies_the_node_certificate_and_explains_tls_failures() {
    let dir = tempfile::tempdir().unwrap();
    for speaks in [TlsMode::Required, TlsMode::Optional] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let router = Router::new().route("/", get(async || "hello"));
        let certificates = listener_certificates(dir.path());
        let authority = dir.path().join("ca.pem");
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let serving = tokio::spawn(serve(
            listener,
            gate(Some(&certificates), speaks),
            router,
            Timeouts::default(),
            std::sync::Arc::new(|| false),
            async { drop(stopped.await) },
        ));

        let secure = format!("https://127.0.0.1:{port}");
        assert_eq!(
            fetch(secure.clone(), Some(authority.clone()))
                .await
                .unwrap(),
            "hello"
        );
        let message_of = |error: Failure| error.message;
        let untrusted = fetch(secure, None).await.map_err(message_of).unwrap_err();
        assert!(untrusted.contains("--ca-file"), "{untrusted}");
        let other_name = format!("https://localhost:{port}");
        let other_name = fetch(other_name, Some(authority)).await.map_err(message_of);
        let other_name = other_name.unwrap_err();
        assert!(
            other_name.contains("is for 127.0.0.1, not localhost"),
            "{other_name}"
        );

        let plain = fetch(format!("http://127.0.0.1:{port}"), None).await;
        match speaks {
            TlsMode::Optional => assert_eq!(plain.unwrap(), "hello"),
            _ => {
                let message = plain.map_err(message_of).unwrap_err();
                assert!(message.contains("write https://"), "{message}");
            }
        }
        drop(stop);
        serving.await.unwrap();
    }
}
