use axum::Router;
use axum::routing::get;
use rkv_tls::{Source, client};
use tokio::net::TcpListener;

use super::*;
use crate::made::listener_certificates;
use rkv_cli::api::Node;
use rkv_cli::failure::Failure;
use rkv_http::{Patience, serve};

/// What the command line gets from `url`.
async fn ask(url: String, authorities: Option<std::path::PathBuf>) -> Result<String, Failure> {
    let asking = tokio::task::spawn_blocking(move || {
        let name = "--ca-file";
        let authorities = authorities.map(|path| Source { name, path });
        let files = client::Files {
            authorities,
            own: None,
        };
        Ok(Node::at(&url, None, &files)?.get("/", &[])?.0)
    });
    asking.await.unwrap()
}

/// Lost without it: tokens and values that others read, or an operator who cannot tell why there is no connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_line_talks_to_a_node_that_it_trusts() {
    let folder = tempfile::tempdir().unwrap();
    for speaks in [Speaks::Required, Speaks::Optional] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let router = Router::new().route("/", get(async || "hello"));
        let certificates = listener_certificates(folder.path());
        let authority = folder.path().join("ca.pem");
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let serving = tokio::spawn(serve(
            listener,
            gate(Some(&certificates), speaks),
            router,
            Patience::default(),
            async { drop(stopped.await) },
        ));

        let secure = format!("https://127.0.0.1:{port}");
        assert_eq!(
            ask(secure.clone(), Some(authority.clone())).await.unwrap(),
            "hello"
        );
        let said = |error: Failure| error.message;
        let stranger = ask(secure, None).await.map_err(said).unwrap_err();
        assert!(stranger.contains("--ca-file"), "{stranger}");
        let other_name = format!("https://localhost:{port}");
        let other_name = ask(other_name, Some(authority)).await.map_err(said);
        let other_name = other_name.unwrap_err();
        assert!(
            other_name.contains("is for 127.0.0.1, not localhost"),
            "{other_name}"
        );

        let plain = ask(format!("http://127.0.0.1:{port}"), None).await;
        match speaks {
            Speaks::Optional => assert_eq!(plain.unwrap(), "hello"),
            _ => {
                let told = plain.map_err(said).unwrap_err();
                assert!(told.contains("write https://"), "{told}");
            }
        }
        drop(stop);
        serving.await.unwrap();
    }
}
