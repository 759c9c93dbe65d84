//! Tests nodes and Rust clients over TLS.

use std::path::Path;

use rkv_tls::server::Certificates;
use rkv_tls::{Source, client, server};

use super::made::{Authority, file};
use super::*;

fn source(dir: &Path, name: &'static str) -> Source {
    let path = dir.join(name);
    Source { name, path }
}

/// Returns the settings of a node that has a certificate from `authority` and trusts that CA.
pub(super) fn node(authority: &Authority, is_required: bool) -> Tls {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let made = authority.make("127.0.0.1", 2100);
    file(dir, "cert", made.certificate);
    file(dir, "key", made.key);
    file(dir, "ca", &authority.pem);
    let files = server::Files {
        certificate: source(dir, "cert"),
        key: source(dir, "key"),
        authorities: Some(source(dir, "ca")),
        asks_clients: true,
    };
    Tls::Node {
        certificates: Arc::new(Certificates::open(files).unwrap()),
        is_required,
    }
}

/// Returns the settings of a client with a client certificate.
fn client(authority: &Authority) -> Tls {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let made = authority.make("app", 2100);
    file(dir, "cert", made.certificate);
    file(dir, "key", made.key);
    file(dir, "ca", &authority.pem);
    let files = client::Files {
        authorities: Some(source(dir, "ca")),
        own: Some((source(dir, "cert"), source(dir, "key"))),
    };
    Tls::Client(files.config().unwrap())
}

fn with(name: &'static str, tls: Option<Tls>) -> Setup {
    let mut setup = setup(name);
    setup.secrets = Secrets::new(Some("of the peers"), Some("of the clients"));
    setup.tls = tls;
    setup
}

/// Verifies that a cluster can switch to TLS node by node, and that required TLS never falls back.
#[tokio::test]
async fn only_required_tls_rejects_peers_without_tls() {
    let ours = Authority::new("ours");
    let all = || [None, Some(node(&ours, false)), Some(node(&ours, true))];
    for (i, dialler) in all().into_iter().enumerate() {
        for (j, acceptor) in all().into_iter().enumerate() {
            let a = with("a", dialler.clone()).start().await;
            let mut b = with("b", acceptor).start().await;
            let result = a.transport.connect(&b.peer.address).await;
            let should_fail = matches!((i, j), (0, 2) | (2, 0));
            assert_eq!(result.is_err(), should_fail, "{i} {j}: {result:?}");
            if result.is_ok() {
                let body = Bytes::from(vec![7; 3_000_000]);
                a.send(&b.peer, answer(1, body.clone()));
                assert!(b.message().await.1 == answer(1, body));
            }
        }
    }
}

#[tokio::test]
async fn certificate_of_another_authority_is_rejected() {
    let (ours, other) = (Authority::new("ours"), Authority::new("other"));
    let mut b = with("b", Some(node(&ours, false))).start().await;
    for tls in [node(&other, false), client(&other)] {
        let untrusted = with("a", Some(tls)).start().await;
        match untrusted.transport.connect(&b.peer.address).await {
            Err(ConnectError::Tls(why)) => assert!(why.contains("no authority"), "{why}"),
            result => panic!("{result:?}"),
        }
    }
    let mut app = with("app", Some(client(&ours))).client();
    app.send(&b.peer, ask(1));
    let (from, _) = b.message().await;
    b.send(&from.peer(), answer(2, Bytes::from("answer")));
    assert_eq!(app.message().await.1.clock, 2);
}
