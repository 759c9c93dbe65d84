//! Tests with valid, expired, untrusted and corrupt certificates.

mod made;

use std::path::Path;
use std::sync::Arc;

use made::{Authority, Made, file};
use rkv_tls::rustls::pki_types::ServerName;
use rkv_tls::rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};
use rkv_tls::server::{Certificates, Reload, Usage};
use rkv_tls::{Source, client, server, why};

fn source(name: &'static str, path: &Path) -> Source {
    Source {
        name,
        path: path.to_owned(),
    }
}

/// Returns the TLS files of a node in `dir`.
fn files(dir: &Path, asks_clients: bool) -> server::Files {
    server::Files {
        certificate: source("tls.cert_file", &dir.join("node.pem")),
        key: source("tls.key_file", &dir.join("node.key")),
        authorities: Some(source("tls.ca_file", &dir.join("ca.pem"))),
        asks_clients,
    }
}

fn install(dir: &Path, made: &Made) {
    file(dir, "node.pem", &made.certificate);
    file(dir, "node.key", &made.key);
}

/// Returns a client configuration that trusts the CA in `dir`.
fn trusting(dir: &Path, own: Option<&Made>) -> Arc<ClientConfig> {
    let own = own.map(|made| {
        let certificate = file(dir, "client.pem", &made.certificate);
        let key = file(dir, "client.key", &made.key);
        (
            source("--cert-file", &certificate),
            source("--key-file", &key),
        )
    });
    let files = client::Files {
        authorities: Some(source("--ca-file", &dir.join("ca.pem"))),
        own,
    };
    files.config().unwrap()
}

/// Performs a handshake in memory. Returns the description of either side's error.
fn handshake(
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    name: &str,
) -> Result<(), String> {
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let mut client = ClientConnection::new(client, name).unwrap();
    let mut server = ServerConnection::new(server).unwrap();
    while client.is_handshaking() || server.is_handshaking() || client.wants_write() {
        let mut bytes = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut bytes).unwrap();
        }
        while !bytes.is_empty() {
            let read = server.read_tls(&mut &bytes[..]).unwrap();
            bytes.drain(..read);
            server.process_new_packets().map_err(|error| why(&error))?;
        }
        while server.wants_write() {
            server.write_tls(&mut bytes).unwrap();
        }
        while !bytes.is_empty() {
            let read = client.read_tls(&mut &bytes[..]).unwrap();
            bytes.drain(..read);
            client.process_new_packets().map_err(|error| why(&error))?;
        }
    }
    Ok(())
}

#[test]
fn client_verifies_issuer_name_and_expiry() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (ours, other) = (Authority::new("ours"), Authority::new("other"));
    file(dir, "ca.pem", &ours.pem);
    for (made, name, rejected) in [
        (ours.make("db1", 2100), "db1", None),
        (ours.make("127.0.0.1", 2100), "127.0.0.1", None),
        (ours.make("db1", 2100), "db2", Some("is for db1, not db2")),
        (
            ours.make("127.0.0.1", 2100),
            "127.0.0.2",
            Some("127.0.0.1, not 127.0.0.2"),
        ),
        (ours.make("db1", 2021), "db1", Some("expired on 2021-12-31")),
        (
            other.make("db1", 2100),
            "db1",
            Some("signed by no authority in the trust store"),
        ),
    ] {
        install(dir, &made);
        let node = Certificates::open(files(dir, false)).unwrap();
        let result = handshake(trusting(dir, None), node.config(), name);
        match rejected {
            None => assert_eq!(result, Ok(())),
            Some(words) => assert!(result.as_ref().unwrap_err().contains(words), "{result:?}"),
        }
    }
}

#[test]
fn self_signed_certificate_is_accepted_only_if_listed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    for (is_listed, year, name, rejected) in [
        (true, 2100, "db1", None),
        (true, 2100, "db2", Some("is for db1, not db2")),
        (true, 2021, "db1", Some("expired on 2021-12-31")),
        (false, 2100, "db1", Some("a CA certificate")),
    ] {
        let made = Authority::alone("db1", year);
        let listed = if is_listed {
            &made
        } else {
            &Authority::alone("db1", 2100)
        };
        file(dir, "ca.pem", &listed.certificate);
        install(dir, &made);
        let node = Certificates::open(files(dir, false)).unwrap();
        let result = handshake(trusting(dir, None), node.config(), name);
        match rejected {
            None => assert_eq!(result, Ok(())),
            Some(words) => assert!(result.as_ref().unwrap_err().contains(words), "{result:?}"),
        }
    }
}

#[test]
fn client_authentication_requires_a_valid_certificate_from_the_ca() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (ours, other) = (Authority::new("ours"), Authority::new("other"));
    file(dir, "ca.pem", &ours.pem);
    install(dir, &ours.make("db1", 2100));
    let node = Certificates::open(files(dir, true)).unwrap();
    for (own, is_accepted) in [
        (Some(ours.make("app", 2100)), true),
        (Some(ours.make("app", 2021)), false),
        (Some(other.make("app", 2100)), false),
        (None, false),
    ] {
        let client = trusting(dir, own.as_ref());
        let result = handshake(client, node.config(), "db1");
        assert_eq!(result.is_ok(), is_accepted, "{result:?}");
    }
}

#[test]
fn errors_name_the_key_the_file_and_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let ours = Authority::new("ours");
    let (node, other) = (ours.make("db1", 2100), ours.make("db1", 2100));
    let damaged = node.certificate.replacen("MII", "AII", 1);
    for (name, text, words) in [
        ("node.pem", "", "contains no certificate"),
        (
            "node.pem",
            &node.key,
            "contains a private key and no certificate",
        ),
        ("node.pem", "0\u{1}\u{2}", "openssl x509 -inform DER"),
        ("node.pem", &damaged, "corrupt"),
        ("node.key", "", "contains no private key"),
        (
            "node.key",
            &node.certificate,
            "contains a certificate and no private key",
        ),
        (
            "node.key",
            "-----BEGIN ENCRYPTED PRIVATE KEY-----\n",
            "passphrase",
        ),
        (
            "node.key",
            &other.key,
            "is not the key of the certificate in tls.cert_file",
        ),
        ("ca.pem", "", "contains no certificate"),
    ] {
        file(dir, "ca.pem", &ours.pem);
        install(dir, &node);
        let path = file(dir, name, text);
        let error = Certificates::open(files(dir, true)).err().expect(words);
        let message = error.to_string();
        assert!(message.contains(words), "{message}");
        assert!(
            message.starts_with("tls.") && message.contains(&path.display().to_string()),
            "{message}"
        );
        std::fs::remove_file(&path).unwrap();
        let missing = Certificates::open(files(dir, true)).err().unwrap();
        let message = missing.to_string();
        assert!(
            message.contains(name) && message.contains("No such file"),
            "{message}"
        );
    }
}

#[test]
fn byte_order_mark_and_crlf_are_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let ours = Authority::new("ours");
    let saved = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    file(dir, "ca.pem", saved(&ours.pem));
    let Made { certificate, key } = ours.make("db1", 2100);
    // Append the CA certificate, as many deployments do.
    let certificate = saved(&(certificate + &ours.pem));
    let key = saved(&key);
    install(dir, &Made { certificate, key });
    let node = Certificates::open(files(dir, false)).unwrap();
    assert_eq!(handshake(trusting(dir, None), node.config(), "db1"), Ok(()));
}

#[test]
fn changed_files_are_reloaded_only_if_valid() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let ours = Authority::new("ours");
    file(dir, "ca.pem", &ours.pem);
    install(dir, &ours.make("db1", 2100));
    let node = Certificates::open(files(dir, false)).unwrap();
    let handshake = |name| handshake(trusting(dir, None), node.config(), name);
    assert_eq!((node.look(), node.look()), (Reload::Same, Reload::Same));

    // Only one of the two files has been replaced so far.
    let new = ours.make("db2", 2100);
    file(dir, "node.pem", &new.certificate);
    assert_eq!(node.look(), Reload::Same);
    file(dir, "node.key", &new.key);
    assert_eq!(node.look(), Reload::Same);
    assert_eq!(node.look(), Reload::Renewed);
    assert_eq!((handshake("db2"), node.look()), (Ok(()), Reload::Same));

    let rejected = |words: &str| {
        assert_eq!(node.look(), Reload::Same);
        for _ in 0..2 {
            let Reload::Refused(error) = node.look() else {
                panic!("{words}");
            };
            assert!(error.to_string().contains(words), "{error}");
        }
        assert_eq!(handshake("db2"), Ok(()));
    };
    file(dir, "node.key", "nonsense");
    rejected("tls.key_file");
    install(dir, &ours.make("db3", 2021));
    rejected("expired on 2021-12-31");
    std::fs::remove_file(dir.join("node.pem")).unwrap();
    rejected("cannot be read");
    install(dir, &new);
    assert_eq!(node.look(), Reload::Same);
    assert_eq!(node.ends_soon(), None);
}

#[test]
fn expired_certificate_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let ours = Authority::new("ours");
    file(dir, "ca.pem", &ours.pem);
    install(dir, &ours.make("db1", 2021));
    let node = Certificates::open(files(dir, false)).unwrap();
    let message = node.ends_soon().unwrap().to_string();
    assert!(message.contains("expired on 2021-12-31"), "{message}");
}

/// Opens the files in `dir` for a node that its peers dial as `db1`.
fn open_peer(dir: &Path) -> Certificates {
    let usage = Usage {
        peer_host: Some("db1".to_owned()),
        ..Usage::default()
    };
    Certificates::open(files(dir, true))
        .unwrap()
        .with_usage(usage)
}

#[test]
fn renewal_that_other_nodes_would_reject_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (ours, other) = (Authority::new("ours"), Authority::new("other"));
    let namesake = Authority::new("ours");
    let both = format!("{}{}", ours.pem, other.pem);
    let first = ours.make("db1", 2100);
    file(dir, "ca.pem", &ours.pem);
    install(dir, &first);
    let node = open_peer(dir);
    let peer = node.peers();
    for (made, authorities, words) in [
        (&ours.make("db2", 2100), &ours.pem, "is for db2, not db1"),
        (&other.make("db1", 2100), &ours.pem, "no authority"),
        (&namesake.make("db1", 2100), &ours.pem, "no authority"),
        (&first, &other.pem, "no authority"),
        (&other.make("db1", 2100), &other.pem, "first add the new"),
        (&other.make("db1", 2100), &both, "first add the new"),
    ] {
        install(dir, made);
        file(dir, "ca.pem", authorities);
        assert_eq!(node.look(), Reload::Same);
        let Reload::Refused(error) = node.look() else {
            panic!("{words}");
        };
        assert!(error.to_string().contains(words), "{error}");
        assert_eq!(node.reload(), Err(error));
        assert_eq!(handshake(peer.clone(), node.config(), "db1"), Ok(()));
    }
}

#[test]
fn ca_is_replaced_one_node_at_a_time() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (old, new) = (Authority::new("rkv"), Authority::new("rkv"));
    let nodes = dirs.each_ref().map(|dir| {
        file(dir.path(), "ca.pem", &old.pem);
        install(dir.path(), &old.make("db1", 2100));
        open_peer(dir.path())
    });
    let steps: [&dyn Fn(&Path); 3] = [
        &|dir| drop(file(dir, "ca.pem", format!("{}{}", old.pem, new.pem))),
        &|dir| install(dir, &new.make("db1", 2100)),
        &|dir| drop(file(dir, "ca.pem", &new.pem)),
    ];
    for step in steps {
        for (dir, node) in dirs.iter().zip(&nodes) {
            step(dir.path());
            assert_eq!((node.reload(), node.reload()), (Ok(true), Ok(false)));
            assert_eq!(node.warning(), None);
            let [a, b] = &nodes;
            assert_eq!(handshake(a.peers(), b.config(), "db1"), Ok(()));
            assert_eq!(handshake(b.peers(), a.config(), "db1"), Ok(()));
        }
    }
}

#[test]
fn node_that_starts_with_a_wrong_certificate_warns_and_accepts_a_correct_one() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (ours, other) = (Authority::new("ours"), Authority::new("other"));
    file(dir, "ca.pem", &other.pem);
    install(dir, &other.make("db2", 2100));
    let node = open_peer(dir);
    let warning = node.warning().unwrap().to_string();
    assert!(warning.contains("is for db2, not db1"), "{warning}");
    file(dir, "ca.pem", &ours.pem);
    install(dir, &ours.make("db1", 2100));
    assert_eq!((node.reload(), node.warning()), (Ok(true), None));
}

#[test]
fn renewal_must_keep_an_advertised_name_that_clients_could_use() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let ours = Authority::new("ours");
    file(dir, "ca.pem", &ours.pem);
    install(dir, &ours.make("db1", 2100));
    let usage = Usage {
        peer_host: None,
        client_hosts: vec!["10.0.0.1".to_owned(), "db1".to_owned()],
    };
    let node = Certificates::open(files(dir, false))
        .unwrap()
        .with_usage(usage);
    install(dir, &ours.make("db2", 2100));
    let error = node.reload().unwrap_err().to_string();
    assert!(error.contains("clients would reject"), "{error}");
    install(dir, &ours.make("db1", 2100));
    assert_eq!(node.reload(), Ok(true));
}

#[test]
fn expiry_of_the_ca_or_an_intermediate_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let unused = Authority::until("unused", 2020, None);
    for (root_year, intermediate_year, expected) in [
        (2100, 2100, None),
        (
            2021,
            2100,
            Some((
                "tls.ca_file",
                "CA of this node's certificate expired on 2021",
            )),
        ),
        (
            2100,
            2022,
            Some(("tls.cert_file", "intermediate certificate expired on 2022")),
        ),
    ] {
        let root = Authority::until("root", root_year, None);
        let intermediate = Authority::until("intermediate", intermediate_year, Some(&root));
        let mut made = intermediate.make("db1", 2100);
        made.certificate += &intermediate.pem;
        install(dir, &made);
        file(dir, "ca.pem", format!("{}{}", unused.pem, root.pem));
        let warning = Certificates::open(files(dir, false)).unwrap().ends_soon();
        assert_eq!(warning.is_some(), expected.is_some(), "{warning:?}");
        if let Some((warning, (key, words))) = warning.zip(expected) {
            assert!(
                warning.file.name == key && warning.why.contains(words),
                "{warning}"
            );
        }
    }
}
