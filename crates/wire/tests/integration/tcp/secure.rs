//! Nodes and Rust clients that talk over TLS.

use std::path::Path;

use rkv_tls::server::Certificates;
use rkv_tls::{Source, client, server};

use super::made::{Authority, file};
use super::*;

fn source(folder: &Path, name: &'static str) -> Source {
    let path = folder.join(name);
    Source { name, path }
}

/// A node that shows a certificate of `authority` and trusts whoever it signed.
fn node(authority: &Authority, is_required: bool) -> Tls {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let made = authority.make("127.0.0.1", 2100);
    file(folder, "cert", made.certificate);
    file(folder, "key", made.key);
    file(folder, "ca", &authority.pem);
    let files = server::Files {
        certificate: source(folder, "cert"),
        key: source(folder, "key"),
        authorities: Some(source(folder, "ca")),
        asks_clients: true,
    };
    Tls::Node {
        certificates: Arc::new(Certificates::open(files).unwrap()),
        is_required,
    }
}

/// A client with a certificate of its own.
fn client(authority: &Authority) -> Tls {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let made = authority.make("app", 2100);
    file(folder, "cert", made.certificate);
    file(folder, "key", made.key);
    file(folder, "ca", &authority.pem);
    let files = client::Files {
        authorities: Some(source(folder, "ca")),
        own: Some((source(folder, "cert"), source(folder, "key"))),
    };
    Tls::Client(files.config().unwrap())
}

fn with(name: &'static str, tls: Option<Tls>) -> Setup {
    let mut setup = setup(name);
    setup.secrets = Secrets::new(Some("of the peers"), Some("of the clients"));
    setup.tls = tls;
    setup
}

/// Lost without it: a cluster cannot change over to TLS node by node, or goes on in plain where TLS is demanded.
#[tokio::test]
async fn who_demands_tls_talks_to_those_that_know_it() {
    let ours = Authority::new("ours");
    let all = || [None, Some(node(&ours, false)), Some(node(&ours, true))];
    for (i, dialler) in all().into_iter().enumerate() {
        for (j, acceptor) in all().into_iter().enumerate() {
            let a = with("a", dialler.clone()).start().await;
            let mut b = with("b", acceptor).start().await;
            let met = a.transport.connect(&b.peer.address).await;
            let is_kept_apart = matches!((i, j), (0, 2) | (2, 0));
            assert_eq!(met.is_err(), is_kept_apart, "{i} {j}: {met:?}");
            if met.is_ok() {
                let body = Bytes::from(vec![7; 3_000_000]);
                a.send(&b.peer, answer(1, body.clone()));
                assert!(b.message().await.1 == answer(1, body));
            }
        }
    }
}

/// Lost without it: a node or client talks to a stranger who has taken an address, or cannot tell why it does not.
#[tokio::test]
async fn a_certificate_of_another_authority_is_refused() {
    let (ours, other) = (Authority::new("ours"), Authority::new("other"));
    let mut b = with("b", Some(node(&ours, false))).start().await;
    for tls in [node(&other, false), client(&other)] {
        let stranger = with("a", Some(tls)).start().await;
        match stranger.transport.connect(&b.peer.address).await {
            Err(ConnectError::Tls(why)) => assert!(why.contains("no authority"), "{why}"),
            met => panic!("{met:?}"),
        }
    }
    let mut app = with("app", Some(client(&ours))).client();
    app.send(&b.peer, ask(1));
    let (from, _) = b.message().await;
    b.send(&from.peer(), answer(2, Bytes::from("answer")));
    assert_eq!(app.message().await.1.clock, 2);
}
