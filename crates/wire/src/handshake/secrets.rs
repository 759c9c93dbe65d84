//! The keys that a handshake proves, derived from the configured secrets.
//!
//! A dialler proves its primary key. An acceptor also accepts secondary keys, and answers with the
//! key that the dialler has proved. A secret can thus be rotated one node at a time, and the
//! messages are the same as without a rotation.

use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;

use super::{HandshakeError, Remote, Role};
use crate::login::{Credentials, PasswordDigest, Verifier};

const PEER_CONTEXT: &str = "rkv 2026 handshake key of a peer";
const CLIENT_CONTEXT: &str = "rkv 2026 handshake key of a client";

/// The authentication keys of both roles. Clones share them, and follow [`Secrets::replace`].
#[derive(Clone)]
pub struct Secrets(watch::Sender<Arc<KeySet>>);

/// The contents of [`Secrets`] at one time. A handshake uses one set throughout.
#[derive(Clone)]
pub(super) struct KeySet {
    peer: RoleKeys,
    client: RoleKeys,
    /// On a client: used instead of the client secret.
    pub(super) credentials: Option<Credentials>,
    /// On a node: the users that may log in.
    pub(super) verifier: Arc<Verifier>,
}

/// The keys of one role.
#[derive(Clone)]
pub(super) struct RoleKeys {
    pub(super) primary: [u8; 32],
    secondary: Option<[u8; 32]>,
    /// Whether there is a secret. Without one, `primary` is publicly known.
    pub(super) configured: bool,
}

/// What authenticated a connection.
#[derive(Clone)]
pub(crate) enum ProvenKey {
    /// A key of this role.
    Secret(Role, [u8; 32]),
    /// A password of this user.
    Password(Arc<str>, PasswordDigest),
}

impl Secrets {
    /// Derives the keys from `cluster.secret` and `cluster.client_secret`. An empty secret counts
    /// as unset.
    pub fn new(peer: Option<&str>, client: Option<&str>) -> Secrets {
        Secrets::of(KeySet {
            peer: RoleKeys::new(PEER_CONTEXT, peer),
            client: RoleKeys::new(CLIENT_CONTEXT, client),
            credentials: None,
            verifier: Arc::default(),
        })
    }

    fn of(keys: KeySet) -> Secrets {
        Secrets(watch::Sender::new(Arc::new(keys)))
    }

    /// Makes a node also accept these secrets of nodes and of clients. It never proves them first.
    #[doc(hidden)]
    pub fn with_secondary(self, peer: Option<&str>, client: Option<&str>) -> Secrets {
        let mut keys = KeySet::clone(&self.current());
        keys.peer.set_secondary(PEER_CONTEXT, peer);
        keys.client.set_secondary(CLIENT_CONTEXT, client);
        Secrets::of(keys)
    }

    /// Makes a client log in as a user instead of proving the client secret.
    pub fn with_credentials(self, credentials: Credentials) -> Secrets {
        Secrets::of(KeySet {
            credentials: Some(credentials),
            ..KeySet::clone(&self.current())
        })
    }

    /// Makes a node accept logins of these users, besides proofs of the client secret.
    pub fn with_verifier(self, verifier: Verifier) -> Secrets {
        Secrets::of(KeySet {
            verifier: Arc::new(verifier),
            ..KeySet::clone(&self.current())
        })
    }

    /// Returns the keys for running without secrets, which allows loopback connections only.
    pub fn none() -> Secrets {
        Secrets::new(None, None)
    }

    /// Puts the keys of `new` into force in all clones.
    ///
    /// A transport then closes the incoming connections whose secret or password it no longer
    /// accepts. If a node's primary key has changed, it reconnects without losing a message.
    #[doc(hidden)]
    pub fn replace(&self, new: &Secrets) {
        self.0.send_replace(new.current());
    }

    /// Checks that a connection in `role` with `remote` is allowed. Fails if the role has no secret
    /// and the address is not loopback.
    pub fn allow(&self, role: Role, remote: Remote) -> Result<(), HandshakeError> {
        self.current().allow(role, remote)
    }

    pub(super) fn current(&self) -> Arc<KeySet> {
        self.0.borrow().clone()
    }

    /// Completes once `proven` is no longer accepted.
    pub(crate) async fn retired(&self, proven: &ProvenKey) {
        self.wait_for(|keys| !keys.accepts(proven)).await;
    }

    /// Completes once a dialler would prove another key than `proven`.
    pub(crate) async fn superseded(&self, proven: &ProvenKey) {
        self.wait_for(|keys| !keys.is_primary(proven)).await;
    }

    async fn wait_for(&self, condition: impl Fn(&KeySet) -> bool) {
        // This cannot fail, because `self` is a sender.
        let _ = self.0.subscribe().wait_for(|keys| condition(keys)).await;
    }
}

impl KeySet {
    pub(super) fn key(&self, role: Role) -> &RoleKeys {
        match role {
            Role::Peer => &self.peer,
            Role::Client => &self.client,
        }
    }

    /// See [`Secrets::allow`].
    pub(super) fn allow(&self, role: Role, remote: Remote) -> Result<(), HandshakeError> {
        match (self.key(role).configured, remote) {
            (true, _) | (false, Remote::Loopback) => Ok(()),
            (false, Remote::Elsewhere) => Err(HandshakeError::NotLoopback { role }),
        }
    }

    fn accepts(&self, proven: &ProvenKey) -> bool {
        match proven {
            ProvenKey::Secret(role, key) => self.key(*role).accepted().any(|it| it == *key),
            ProvenKey::Password(user, digest) => {
                let digests = self.verifier.digests.get(&**user);
                digests.is_some_and(|digests| digests.contains(digest))
            }
        }
    }

    fn is_primary(&self, proven: &ProvenKey) -> bool {
        matches!(proven, ProvenKey::Secret(role, key) if self.key(*role).primary == *key)
    }
}

impl RoleKeys {
    fn new(context: &str, secret: Option<&str>) -> RoleKeys {
        let secret = secret.filter(|secret| !secret.is_empty());
        RoleKeys {
            primary: blake3::derive_key(context, secret.unwrap_or_default().as_bytes()),
            secondary: None,
            configured: secret.is_some(),
        }
    }

    /// Ignores an empty secret, whose key is publicly known.
    fn set_secondary(&mut self, context: &str, secret: Option<&str>) {
        let secret = secret.filter(|secret| !secret.is_empty());
        self.secondary = secret.map(|secret| blake3::derive_key(context, secret.as_bytes()));
    }

    /// Returns the keys that a dialler may prove.
    pub(super) fn accepted(&self) -> impl Iterator<Item = [u8; 32]> {
        std::iter::once(self.primary).chain(self.secondary)
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.current().fmt(f)
    }
}

impl fmt::Debug for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets(***)")
    }
}

impl fmt::Debug for ProvenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProvenKey(***)")
    }
}
