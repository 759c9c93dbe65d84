//! The keys that a handshake proves, derived from the configured secrets.
//!
//! A dialler proves its primary key. An acceptor also accepts secondary keys, and answers with the
//! key that the dialler has proved. A secret can thus be rotated one node at a time, and the
//! messages are the same as without a rotation.

use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;

use super::{HandshakeError, Remote, Role};
use crate::login::{Credentials, PasswordDigest, STANDBY_USER, Verifier};
use crate::secret_usage::{SecretId, SecretNames};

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
    /// On a node: the configuration keys of its secrets.
    names: Arc<SecretNames>,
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

impl ProvenKey {
    pub(crate) fn id(&self) -> SecretId {
        match self {
            ProvenKey::Secret(_, key) => SecretId::of_key(key),
            ProvenKey::Password(user, digest) => SecretId::of_password(user, digest),
        }
    }
}

impl Role {
    /// Returns the ID under which a node records logins with this secret of the role.
    #[doc(hidden)]
    pub fn secret_id(self, secret: &str) -> SecretId {
        let context = match self {
            Role::Peer => PEER_CONTEXT,
            Role::Client => CLIENT_CONTEXT,
        };
        SecretId::of_key(&RoleKeys::new(context, Some(secret)).primary)
    }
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
            names: Arc::default(),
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

    /// Sets the names under which a node reports the use of its secrets.
    #[doc(hidden)]
    pub fn with_names(self, names: SecretNames) -> Secrets {
        Secrets::of(KeySet {
            names: Arc::new(names),
            ..KeySet::clone(&self.current())
        })
    }

    /// Returns the names of the secrets that a node accepts, except for the passwords of users.
    #[doc(hidden)]
    pub fn names(&self) -> Arc<SecretNames> {
        self.current().names.clone()
    }

    /// Returns the ID of the secret or password that a dialler in `role` proves.
    #[doc(hidden)]
    pub fn primary_id(&self, role: Role) -> SecretId {
        self.current().primary(role).id()
    }

    /// Returns whether `proven` is a secret, and not the public key of a role without one.
    pub(crate) fn is_secret(&self, proven: &ProvenKey) -> bool {
        match proven {
            ProvenKey::Password(user, _) if &**user != STANDBY_USER => true,
            _ => self.current().names.contains_key(&proven.id()),
        }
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

    /// Completes once a dialler in `role` would prove another key than `proven`.
    pub(crate) async fn superseded(&self, role: Role, proven: &ProvenKey) {
        self.wait_for(|keys| keys.primary(role).id() != proven.id())
            .await;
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
            ProvenKey::Password(user, digest) => self.verifier.digests_of(user).contains(digest),
        }
    }

    /// Returns the key that a dialler in `role` proves.
    pub(super) fn primary(&self, role: Role) -> ProvenKey {
        match &self.credentials {
            Some(credentials) => {
                ProvenKey::Password(credentials.user().into(), credentials.digest())
            }
            None => ProvenKey::Secret(role, self.key(role).primary),
        }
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
