//! Tests of both ends of the handshake, connected in memory.

use super::*;
use crate::login::{Credentials, LoginScope, Verifier, password_digest};

fn identity(name: &str, role: Role) -> Identity {
    Identity {
        name: name.into(),
        incarnation: Incarnation(u128::MAX - 7),
        boot: 3,
        role,
        address: "127.0.0.1:8199".into(),
        cluster: "rkv".into(),
        protocol: (PROTOCOL_MIN, PROTOCOL_MAX),
    }
}

fn secrets(peer: &str, client: &str) -> Secrets {
    Secrets::new(Some(peer), Some(client))
}

struct Ends {
    dialler: Identity,
    dialler_secrets: Secrets,
    acceptor: Identity,
    acceptor_secrets: Secrets,
    remote: Remote,
    /// Whether the dialler and the acceptor support encryption.
    encrypts: (bool, bool),
}

impl Ends {
    fn new(dialler_secrets: Secrets, acceptor_secrets: Secrets) -> Ends {
        Ends {
            dialler: identity("dialler", Role::Peer),
            dialler_secrets,
            acceptor: identity("acceptor", Role::Peer),
            acceptor_secrets,
            remote: Remote::Elsewhere,
            encrypts: (true, true),
        }
    }

    fn client(mut self) -> Ends {
        self.dialler.role = Role::Client;
        self
    }

    fn loopback(mut self) -> Ends {
        self.remote = Remote::Loopback;
        self
    }

    fn dial(&self) -> Result<(Handshake, Vec<u8>), HandshakeError> {
        Handshake::dial(
            self.dialler.clone(),
            self.dialler_secrets.clone(),
            Purpose::Bulk,
            [1; 32],
            self.encrypts.0.then(|| Exchange::draw().unwrap()),
            self.remote,
        )
    }

    fn accept(&self, nonce: u8) -> Handshake {
        Handshake::accept(
            self.acceptor.clone(),
            self.acceptor_secrets.clone(),
            [nonce; 32],
            self.encrypts.1.then(|| Exchange::draw().unwrap()),
            self.remote,
        )
    }

    /// Returns whether the connection should end up encrypted.
    fn is_encrypted(&self) -> bool {
        let role = self.dialler.role;
        let secrets = [&self.dialler_secrets, &self.acceptor_secrets];
        let have_secret = secrets.iter().all(|it| it.current().key(role).configured)
            || self.dialler_secrets.current().credentials.is_some();
        self.encrypts == (true, true) && have_secret
    }

    /// Runs the handshake to completion. Returns the dialler's and the acceptor's outcome.
    fn run(&self) -> (Outcome, Outcome) {
        let mut acceptor = self.accept(2);
        let (mut dialler, mut message) = match self.dial() {
            Ok(begun) => begun,
            Err(error) => return (Err(error), Err(HandshakeError::Malformed("not dialled"))),
        };
        let (mut dialled, mut accepted) = (None, None);
        for turn in 0.. {
            let acceptors_turn = turn % 2 == 0;
            let step = match acceptors_turn {
                true => acceptor.step(&message),
                false => dialler.step(&message),
            };
            let (send, outcome) = match step {
                Step::Send(send) => (Some(send), None),
                Step::Done {
                    send,
                    peer,
                    purpose,
                    keys,
                } => {
                    assert_eq!(keys.is_some(), self.is_encrypted());
                    (send, Some(Ok((peer, purpose))))
                }
                Step::Failed { send, error } => (send, Some(Err(error))),
            };
            match acceptors_turn {
                true => accepted = accepted.or(outcome),
                false => dialled = dialled.or(outcome),
            }
            match send {
                Some(send) => message = send,
                None => break,
            }
            if acceptors_turn && dialled.is_some() || !acceptors_turn && accepted.is_some() {
                break;
            }
        }
        let silent = || Err(HandshakeError::Malformed("no reply"));
        (
            dialled.unwrap_or_else(silent),
            accepted.unwrap_or_else(silent),
        )
    }
}

type Outcome = Result<(PeerInfo, Purpose), HandshakeError>;

#[test]
fn both_ends_learn_the_peer_identity() {
    let (dialled, accepted) = Ends::new(secrets("s", "c"), secrets("s", "c")).run();
    let (acceptor, _) = dialled.unwrap();
    assert_eq!(acceptor.name, "acceptor".into());
    assert_eq!(acceptor.incarnation, Incarnation(u128::MAX - 7));
    assert_eq!(acceptor.boot, 3);
    assert_eq!(acceptor.version, PROTOCOL_MAX);
    let (dialler, purpose) = accepted.unwrap();
    assert_eq!(dialler.name, "dialler".into());
    assert_eq!(dialler.role, Role::Peer);
    assert_eq!(purpose, Purpose::Bulk);
}

#[test]
fn wrong_secret_fails_on_both_ends() {
    let wrong = |role| Err(HandshakeError::WrongSecret { role });
    let table = [
        (secrets("s", "c"), secrets("t", "c")),
        (secrets("s", "c"), Secrets::none()),
        (Secrets::none(), secrets("s", "c")),
    ];
    for (dialler, acceptor) in table {
        let ends = Ends::new(dialler, acceptor).loopback();
        assert_eq!(ends.run(), (wrong(Role::Peer), wrong(Role::Peer)));
    }
    let clients = Ends::new(secrets("s", "c"), secrets("s", "d")).client();
    assert_eq!(clients.run(), (wrong(Role::Client), wrong(Role::Client)));
    let text = HandshakeError::WrongSecret { role: Role::Client }.to_string();
    assert!(text.contains("cluster.client_secret"), "{text}");
}

#[test]
fn client_and_peer_keys_are_independent() {
    let ends = Ends::new(secrets("s", "c"), secrets("t", "c")).client();
    let (dialled, accepted) = ends.run();
    assert!(dialled.is_ok());
    assert_eq!(accepted.unwrap().0.role, Role::Client);

    let keys = secrets("same", "same").current();
    assert_ne!(keys.key(Role::Peer).primary, keys.key(Role::Client).primary);
}

#[test]
fn secondary_secret_is_accepted_but_not_proved() {
    let rotating = || secrets("s", "c").with_secondary(Some("t"), Some("d"));
    for (dialler, acceptor, is_accepted) in [
        (secrets("s", "c"), rotating(), true),
        (secrets("t", "d"), rotating(), true),
        (secrets("d", "t"), rotating(), false),
        (rotating(), secrets("s", "c"), true),
        (rotating(), secrets("t", "d"), false),
        (
            Secrets::none(),
            secrets("s", "c").with_secondary(Some(""), Some("")),
            false,
        ),
    ] {
        let ends = || Ends::new(dialler.clone(), acceptor.clone()).loopback();
        for (dialled, accepted) in [ends().run(), ends().client().run()] {
            assert_eq!(
                (dialled.is_ok(), accepted.is_ok()),
                (is_accepted, is_accepted)
            );
        }
    }
}

#[test]
fn only_loopback_is_allowed_without_a_secret() {
    let not_loopback = HandshakeError::NotLoopback { role: Role::Peer };
    let ends = Ends::new(Secrets::none(), Secrets::none()).loopback();
    assert!(matches!(ends.run(), (Ok(_), Ok(_))));
    let ends = Ends::new(Secrets::none(), Secrets::none());
    assert_eq!(ends.dial().err(), Some(not_loopback.clone()));
    let ends = Ends::new(secrets("s", "c"), Secrets::none());
    assert_eq!(ends.run(), (Err(not_loopback.clone()), Err(not_loopback)));
    let only_peers = Ends::new(secrets("s", "c"), Secrets::new(Some("s"), None));
    assert!(matches!(only_peers.run(), (Ok(_), Ok(_))));
    let (_, accepted) = only_peers.client().run();
    assert_eq!(
        accepted,
        Err(HandshakeError::NotLoopback { role: Role::Client })
    );
    let here = |ip: &str| Remote::from(ip.parse::<std::net::IpAddr>().unwrap());
    assert_eq!(here("127.0.0.9"), Remote::Loopback);
    assert_eq!(here("::1"), Remote::Loopback);
    assert_eq!(here("::ffff:127.0.0.1"), Remote::Loopback);
    assert_eq!(here("10.0.0.1"), Remote::Elsewhere);
}

#[test]
fn newest_common_version_is_negotiated() {
    let table = [
        ((1, 1), (1, 1), Some(1)),
        ((1, 3), (2, 5), Some(3)),
        ((2, 5), (1, 3), Some(3)),
        ((1, 2), (3, 4), None),
        ((3, 4), (1, 2), None),
    ];
    for (ours, theirs, newest) in table {
        let mut ends = Ends::new(secrets("s", "c"), secrets("s", "c"));
        ends.dialler.protocol = ours;
        ends.acceptor.protocol = theirs;
        match (ends.run(), newest) {
            ((Ok((acceptor, _)), Ok((dialler, _))), Some(newest)) => {
                assert_eq!((acceptor.version, dialler.version), (newest, newest));
            }
            ((Err(dialled), Err(accepted)), None) => {
                assert_eq!(dialled, HandshakeError::Version { ours, theirs });
                let (ours, theirs) = (theirs, ours);
                assert_eq!(accepted, HandshakeError::Version { ours, theirs });
            }
            (outcome, _) => panic!("{ours:?} {theirs:?}: {outcome:?}"),
        }
    }
}

#[test]
fn reflection_replay_and_tampering_are_rejected() {
    let ends = Ends::new(secrets("s", "c"), secrets("s", "c"));
    let wrong = HandshakeError::WrongSecret { role: Role::Peer };
    let fails = |step: Step, error: &HandshakeError| match step {
        Step::Failed { error: why, .. } => assert_eq!(why, *error),
        other => panic!("{other:?}"),
    };
    let send = |step: Step| match step {
        Step::Send(message) => message,
        other => panic!("{other:?}"),
    };

    // The dialler's proof is reflected as the acceptor's.
    let (mut dialler, hello) = ends.dial().unwrap();
    let challenge = send(ends.accept(2).step(&hello));
    let proof = send(dialler.step(&challenge));
    let Ok(HandshakeMessage::Proof(mac)) = read_header(&proof) else {
        panic!("no proof");
    };
    fails(dialler.step(&HandshakeMessage::Accept(mac).bytes()), &wrong);

    // The dialler's `Hello` is reflected.
    let (mut dialler, hello) = ends.dial().unwrap();
    let error = HandshakeError::Malformed("unexpected message");
    fails(dialler.step(&hello), &error);

    // The recorded proof is replayed to an acceptor with another nonce.
    let mut acceptor = ends.accept(9);
    acceptor.step(&hello);
    fails(acceptor.step(&proof), &wrong);

    // A man in the middle changes the dialler's identity.
    let mut forged = ends.dialler.clone();
    forged.name = "other".into();
    let forged =
        HandshakeMessage::Hello(super::hello(&forged, Purpose::Bulk, [1; 32], None)).bytes();
    let (mut dialler, _) = ends.dial().unwrap();
    let mut acceptor = ends.accept(2);
    let proof = send(dialler.step(&send(acceptor.step(&forged))));
    fails(acceptor.step(&proof), &wrong);
}

/// Rolling upgrades depend on this. `Ends::run` checks that encryption is used whenever
/// possible.
#[test]
fn versions_with_and_without_encryption_interoperate() {
    for role in [Role::Peer, Role::Client] {
        for encrypts in [(true, true), (true, false), (false, true), (false, false)] {
            for secrets in [secrets("s", "c"), Secrets::none()] {
                let mut ends = Ends::new(secrets.clone(), secrets).loopback();
                (ends.dialler.role, ends.encrypts) = (role, encrypts);
                assert!(
                    matches!(ends.run(), (Ok(_), Ok(_))),
                    "{role:?} {encrypts:?}"
                );
            }
        }
    }
}

#[test]
fn stripping_a_public_key_fails_the_handshake() {
    let ends = Ends::new(secrets("s", "c"), secrets("s", "c"));
    let without_key = |message: &[u8]| match read_header::<HandshakeMessage>(message).unwrap() {
        HandshakeMessage::Hello(hello) => {
            HandshakeMessage::Hello(Hello { key: None, ..hello }).bytes()
        }
        HandshakeMessage::Challenge(hello) => {
            HandshakeMessage::Challenge(Hello { key: None, ..hello }).bytes()
        }
        other => panic!("{other:?}"),
    };
    for from_hello in [true, false] {
        let (mut dialler, mut hello) = ends.dial().unwrap();
        if from_hello {
            hello = without_key(&hello);
        }
        let mut acceptor = ends.accept(2);
        let Step::Send(mut challenge) = acceptor.step(&hello) else {
            panic!("no challenge");
        };
        if !from_hello {
            challenge = without_key(&challenge);
        }
        let Step::Send(proof) = dialler.step(&challenge) else {
            panic!("no proof");
        };
        let step = acceptor.step(&proof);
        assert!(matches!(step, Step::Failed { .. }), "{step:?}");
    }
}

#[test]
fn malformed_messages_are_rejected() {
    let ends = Ends::new(secrets("s", "c"), secrets("s", "c"));
    let failed = |step: Step| matches!(step, Step::Failed { .. });
    assert!(failed(ends.accept(2).step(b"")));
    assert!(failed(ends.accept(2).step(&[0xff; 100])));
    assert!(failed(
        ends.accept(2)
            .step(&HandshakeMessage::Proof([0; 32]).bytes())
    ));
    let mut long = ends.dialler.clone();
    long.name = "x".repeat(MAX_TEXT + 1).into();
    let long = HandshakeMessage::Hello(hello(&long, Purpose::Probe, [1; 32], None)).bytes();
    assert!(failed(ends.accept(2).step(&long)));

    // A failed handshake stays failed.
    let (_, hello) = ends.dial().unwrap();
    let mut acceptor = ends.accept(2);
    assert!(failed(acceptor.step(b"")));
    assert!(failed(acceptor.step(&hello)));
}

/// Returns a client that logs in as `user`, and a node that knows `ann` with password `hers`.
fn login(user: &str, password: &str, scope: LoginScope) -> Ends {
    let credentials = Credentials::new(user.into(), password.into()).unwrap();
    let digests = [("ann".to_owned(), vec![password_digest(b"hers")])].into();
    let node = secrets("s", "c").with_verifier(Verifier { digests, scope });
    Ends::new(Secrets::none().with_credentials(credentials), node).client()
}

#[test]
fn user_logs_in_without_the_client_secret() {
    // Over TLS neither end has a key exchange.
    for encrypts in [(true, true), (false, false)] {
        let mut ends = login("ann", "hers", LoginScope::Anywhere);
        ends.encrypts = encrypts;
        let (client, node) = ends.run();
        assert_eq!(client.unwrap().0.user, None);
        assert_eq!(node.unwrap().0.user.as_deref(), Some("ann"));
    }
    let ends = login("ann", "hers", LoginScope::Loopback).loopback();
    assert!(matches!(ends.run(), (Ok(_), Ok(_))));
}

#[test]
fn login_fails_on_both_ends_for_the_same_reason() {
    use HandshakeError::{LoginNotAllowed, WrongPassword};
    for (ends, error) in [
        (login("ann", "his", LoginScope::Anywhere), WrongPassword),
        (login("bob", "hers", LoginScope::Anywhere), WrongPassword),
        (login("ann", "hers", LoginScope::Loopback), LoginNotAllowed),
        (
            login("ann", "hers", LoginScope::Nowhere).loopback(),
            LoginNotAllowed,
        ),
    ] {
        assert_eq!(ends.run(), (Err(error.clone()), Err(error)));
    }
}

#[test]
fn login_grants_neither_the_peer_role_nor_a_plaintext_connection() {
    let mut as_peer = login("ann", "hers", LoginScope::Anywhere);
    as_peer.dialler.role = Role::Peer;
    assert!(matches!(as_peer.run(), (Err(_), Err(_))));
    for encrypts in [(true, false), (false, true)] {
        let mut ends = login("ann", "hers", LoginScope::Anywhere);
        ends.encrypts = encrypts;
        assert!(matches!(ends.run(), (Err(_), Err(_))), "{encrypts:?}");
    }
}

#[test]
fn client_rejects_a_node_that_does_not_know_the_password() {
    let ends = login("ann", "hers", LoginScope::Anywhere);
    let (mut client, hello) = ends.dial().unwrap();
    let Step::Send(challenge) = ends.accept(2).step(&hello) else {
        panic!("no challenge");
    };
    assert!(matches!(client.step(&challenge), Step::Send(_)));
    let step = client.step(&HandshakeMessage::Accept([0; 32]).bytes());
    assert!(matches!(step, Step::Failed { .. }), "{step:?}");
}

#[test]
fn client_sends_no_password_to_a_node_without_logins() {
    let ends = login("ann", "hers", LoginScope::Anywhere);
    let challenge =
        HandshakeMessage::Challenge(hello(&ends.acceptor, Purpose::Bulk, [2; 32], None));
    for reply in [challenge, HandshakeMessage::Refuse(Rejection::NotLoopback)] {
        let step = ends.dial().unwrap().0.step(&reply.bytes());
        let Step::Failed { error, .. } = step else {
            panic!("{step:?}");
        };
        assert_eq!(error, HandshakeError::LoginUnsupported);
    }
}

#[test]
fn secrets_are_not_printed() {
    let (handshake, _) = Ends::new(secrets("hunter2", "c"), Secrets::none())
        .dial()
        .unwrap();
    let text = format!("{handshake:?}");
    assert!(text.contains("Secrets(***)") && !text.contains("hunter2"));
}

/// Returns a client with `password`, as its secret or as that of a user, and a node with `right`.
fn client_with(password: &str, user: Option<&str>) -> Ends {
    let digests = ["ann", "bob"].map(|user| (user.to_owned(), vec![password_digest(b"right")]));
    let node = secrets("peer", "right").with_verifier(Verifier {
        digests: digests.into(),
        scope: LoginScope::Anywhere,
    });
    let client = match user {
        Some(user) => {
            let credentials = Credentials::new(user.into(), password.into()).unwrap();
            Secrets::none().with_credentials(credentials)
        }
        None => secrets("", password),
    };
    Ends::new(client, node).client()
}

/// Runs a handshake up to the client's proof. Returns the node and that proof.
fn until_proof(ends: &Ends) -> (Handshake, HandshakeMessage) {
    let (mut client, hello) = ends.dial().unwrap();
    let mut node = ends.accept(2);
    let Step::Send(challenge) = node.step(&hello) else {
        panic!("no challenge");
    };
    let Step::Send(proof) = client.step(&challenge) else {
        panic!("no proof");
    };
    (node, read_header(&proof).unwrap())
}

#[test]
fn fingerprint_is_the_same_only_for_the_same_credentials() {
    let throttle = crate::login_throttle::LoginThrottle::new("test");
    let guess = |password, user| {
        let (mut node, proof) = until_proof(&client_with(password, user));
        assert!(matches!(node.step(&proof.bytes()), Step::Failed { .. }));
        throttle.guess(node.claims().fingerprint.unwrap())
    };
    for user in [None, Some("ann"), Some("unknown")] {
        assert_eq!(guess("old", user), guess("old", user));
        assert_ne!(guess("old", user), guess("older", user));
        assert_ne!(guess("old", user), guess("old", Some("bob")));
    }
}

#[test]
fn correct_proof_is_accepted_without_a_fingerprint_but_not_with_another() {
    use HandshakeMessage::{FingerprintedLogin, FingerprintedProof, Login, Proof};
    let other = Fingerprint::new(SecretId::of_key(b"other"), (Incarnation(0), 0));
    for user in [None, Some("ann")] {
        for fingerprint in [None, Some(other)] {
            let (mut node, proof) = until_proof(&client_with("right", user));
            let proof = match (proof, fingerprint) {
                (FingerprintedProof(mac, _), None) => Proof(mac),
                (FingerprintedProof(mac, _), Some(other)) => FingerprintedProof(mac, other),
                (FingerprintedLogin(proof, _), None) => Login(proof),
                (FingerprintedLogin(proof, _), Some(other)) => FingerprintedLogin(proof, other),
                (proof, _) => panic!("{proof:?}"),
            };
            let is_accepted = matches!(node.step(&proof.bytes()), Step::Done { .. });
            assert_eq!(is_accepted, fingerprint.is_none());
        }
    }
}
