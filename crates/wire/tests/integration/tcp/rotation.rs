//! Tests secrets that change while connections are open, and repeated wrong secrets.

use rkv_wire::login::{Credentials, LoginScope, Verifier, password_digest};

use super::made::Authority;
use super::*;

fn with_secrets(name: &'static str, secrets: &Secrets) -> Setup {
    Setup {
        secrets: secrets.clone(),
        ..setup(name)
    }
}

fn of_node(primary: &str, secondary: Option<&str>) -> Secrets {
    Secrets::new(Some(primary), Some(primary)).with_secondary(secondary, secondary)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotation_loses_no_message_and_reports_no_failure() {
    let authority = Authority::new("ours");
    for tls in [None, Some(tls::node(&authority, true))] {
        let secrets = [of_node("old", None), of_node("old", None)];
        let start = |name, secrets| {
            let tls = tls.clone();
            Setup {
                tls,
                ..with_secrets(name, secrets)
            }
            .start()
        };
        let mut a = start("a", &secrets[0]).await;
        let mut b = start("b", &secrets[1]).await;
        let mut next_id = 0;
        for (primary, secondary) in [("old", Some("new")), ("new", Some("old")), ("new", None)] {
            for node_secrets in &secrets {
                let ids = next_id..next_id + 400;
                next_id = ids.end;
                for id in ids.clone() {
                    if id == ids.start + 200 {
                        node_secrets.replace(&of_node(primary, secondary));
                    }
                    a.send(&b.peer, request(id));
                    b.send(&a.peer, request(id));
                    tokio::task::yield_now().await;
                }
                for id in ids {
                    assert!(is_request(&a.message().await.1, id));
                    assert!(is_request(&b.message().await.1, id));
                }
                // These use the new connections, so the next step closes none that is in use.
                a.send(&b.peer, request(0));
                b.send(&a.peer, request(0));
                assert!(is_request(&a.message().await.1, 0));
                assert!(is_request(&b.message().await.1, 0));
            }
        }
    }
}

#[tokio::test]
async fn retired_secret_closes_its_connections_and_is_rejected() {
    let secrets = of_node("new", Some("old"));
    let mut node = with_secrets("node", &secrets).start().await;
    let old = of_node("old", None);
    let mut holders = [
        with_secrets("peer", &old).start().await,
        with_secrets("client", &old).client(),
    ];
    for holder in &holders {
        holder.send(&node.peer, ask(1));
        node.message().await;
    }
    secrets.replace(&of_node("new", None));
    for holder in &mut holders {
        assert_eq!(holder.undelivered().await, []);
        let error = holder.transport.connect(&node.peer.address).await;
        assert!(error.unwrap_err().is_wrong_secret());
    }
}

#[tokio::test]
async fn removed_password_closes_only_the_connections_that_used_it() {
    let accepting = |passwords: &[&str]| {
        let digests = passwords.iter().map(|it| password_digest(it.as_bytes()));
        of_node("secret", None).with_verifier(Verifier {
            digests: [("ann".to_owned(), digests.collect())].into(),
            scope: LoginScope::Anywhere,
        })
    };
    let secrets = accepting(&["old", "new"]);
    let mut node = with_secrets("node", &secrets).start().await;
    let [mut old, new] = ["old", "new"]
        .map(|password| with_secrets(password, &logging_in("ann", password)).client());
    old.send(&node.peer, ask(1));
    node.message().await;
    new.send(&node.peer, ask(2));
    let connection_before = node.message().await.0.name;
    secrets.replace(&accepting(&["new"]));
    assert_eq!(old.undelivered().await, []);
    new.send(&node.peer, ask(3));
    assert_eq!(node.message().await.0.name, connection_before);
}

fn logging_in(user: &str, password: &str) -> Secrets {
    let credentials = Credentials::new(user.into(), password.into()).unwrap();
    Secrets::none().with_credentials(credentials)
}

#[tokio::test]
async fn different_wrong_client_secrets_are_slowed_down() {
    let node = with_secrets("node", &of_node("right", None)).start().await;
    let guesser = with_secrets("guesser", &Secrets::none()).client();
    let start = std::time::Instant::now();
    for number in 0..25 {
        let guess = of_node(&format!("wrong {number}"), None);
        let error = guesser
            .transport
            .try_secrets(&node.peer.address, &guess)
            .await;
        assert!(error.unwrap_err().is_wrong_secret());
    }
    assert!(start.elapsed() >= Duration::from_millis(500));
    let client = with_secrets("client", &of_node("right", None)).client();
    client.transport.connect(&node.peer.address).await.unwrap();
}

#[tokio::test]
async fn node_remembers_the_peer_that_it_has_rejected_until_that_succeeds() {
    let node = with_secrets("node", &of_node("new", None)).start().await;
    let secrets = of_node("old", None);
    let peer = with_secrets("peer", &secrets).start().await;
    peer.transport
        .connect(&node.peer.address)
        .await
        .unwrap_err();
    let rejection = node.transport.rejection_of(&peer.peer.name).unwrap();
    assert!(rejection.contains("cluster.secret differs"), "{rejection}");
    assert_eq!(node.transport.logins().throttle.wrong_logins(), 1);
    secrets.replace(&of_node("new", None));
    peer.transport.connect(&node.peer.address).await.unwrap();
    assert_eq!(node.transport.rejection_of(&peer.peer.name), None);
}
