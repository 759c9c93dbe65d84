//! The handshake, in which both ends identify themselves and prove that they know the secret.
//!
//! ```text
//! dialler                             acceptor
//! Hello (identity, nonce)      ->
//!                              <-     Challenge (identity, nonce)
//! Proof (MAC "dialler")        ->
//!                              <-     Accept (MAC "acceptor")
//! ```
//!
//! Either end may instead send `Refuse` with a reason, which ends the handshake. The dialler proves
//! itself first, so merely connecting yields nothing against which to test guesses of the secret.
//!
//! Each MAC is a keyed BLAKE3 hash of its direction and of the transcript, a digest of both opening
//! messages *as transmitted*. It thus covers names, roles, versions, both nonces, and fields that
//! only newer versions know. A reflected proof has the wrong direction, and a replayed one has the
//! wrong nonces.
//!
//! Nodes prove `cluster.secret` and clients prove `cluster.client_secret`; the derived keys differ
//! even if the secrets are equal. Without a secret, both ends use a well-known key and require a
//! loopback address. During a rotation the acceptor has two keys, and uses the one that the dialler
//! has proved.
//!
//! With a secret, both opening messages also carry a public key, and the rest of the connection is
//! encrypted ([`crate::encryption`]). A version without encryption omits its key, and the
//! connection stays in plaintext. A man in the middle cannot force this downgrade, because the MACs
//! cover the keys. The handshake itself is not encrypted and reveals names, addresses and versions.
//!
//! A client may log in as an ACL user instead of proving the secret: see [`crate::login`]. It
//! adds a `fingerprint` to either proof, if the challenge asks for one.
//!
//! This module performs no I/O. The caller supplies nonces, keys and whether the peer is on
//! loopback, and sends the returned bytes.

mod fingerprint;
mod secrets;
mod user;

use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::{Incarnation, NodeName};
use serde::{Deserialize, Serialize};

use crate::encryption::{End, Exchange, Keys};
use crate::login::STANDBY_USER;
use crate::secret_usage::SecretId;
use rkv_messages::codec::read_header;
use rkv_messages::message::Lane;

pub(crate) use fingerprint::Fingerprint;
use secrets::KeySet;
pub(crate) use secrets::ProvenKey;
pub use secrets::Secrets;

/// The oldest protocol version that this build supports.
pub const PROTOCOL_MIN: u16 = 1;
/// The newest protocol version that this build supports. Version 2 adds compact layouts for two
/// existing messages. Version 3 accepts connections for [`Purpose::Control`]. Version 4 accepts
/// Raft messages of up to [`MAX_NODE_BODY`](rkv_messages::codec::MAX_NODE_BODY). Version 5 packs
/// the puts and gets of a batch into one message.
pub const PROTOCOL_MAX: u16 = 5;
/// Maximum length in bytes of a node name, cluster name or address in the handshake.
pub const MAX_TEXT: usize = 255;

/// The role of one end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// A node.
    Peer,
    /// A client, which may only send requests and fetch the ring. The connection enforces this.
    Client,
}

impl Role {
    /// Returns the configuration key of the secret that this role proves.
    pub fn secret_key(self) -> &'static str {
        match self {
            Role::Peer => "cluster.secret",
            Role::Client => "cluster.client_secret",
        }
    }
}

/// The purpose of a connection, chosen by the dialler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Purpose {
    /// Messages of [`Lane::Requests`].
    Requests,
    /// Messages of [`Lane::Bulk`].
    Bulk,
    /// Only identifies the acceptor. The connection is closed after the handshake.
    Probe,
    /// Raft control messages that bypass a backlog on [`Lane::Requests`].
    Control,
}

impl From<Lane> for Purpose {
    fn from(lane: Lane) -> Purpose {
        match lane {
            Lane::Requests => Purpose::Requests,
            Lane::Bulk => Purpose::Bulk,
        }
    }
}

/// The identity that this end presents in the handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The node's name. A client may choose any name; the acceptor makes it unique.
    pub name: NodeName,
    /// The incarnation of the data directory.
    pub incarnation: Incarnation,
    /// The boot ID, which changes each time a process starts on that directory.
    pub boot: u64,
    /// Whether it is a node or a client.
    pub role: Role,
    /// The advertised address of its peer listener. Empty for a client.
    pub address: String,
    /// The cluster name. Informational here: a mismatch is rejected by the join protocol.
    pub cluster: String,
    /// The oldest and newest supported protocol version.
    pub protocol: (u16, u16),
}

/// The identity of the other end. Only its role is authenticated; the rest is self-reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    /// Its name.
    pub name: NodeName,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// Its boot ID.
    pub boot: u64,
    /// Whether it is a node or a client.
    pub role: Role,
    /// The address of its peer listener. Empty for a client, which receives replies on its own
    /// connection.
    pub address: String,
    /// Its cluster's name.
    pub cluster: String,
    /// The negotiated protocol version.
    pub version: u16,
    /// The ACL user that a client has logged in as. `None` if it proved the secret of its role.
    pub user: Option<Arc<str>>,
}

/// The location of the other end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remote {
    /// A loopback address.
    Loopback,
    /// Any other address.
    Elsewhere,
}

impl From<std::net::IpAddr> for Remote {
    fn from(address: std::net::IpAddr) -> Remote {
        match address.to_canonical().is_loopback() {
            true => Remote::Loopback,
            false => Remote::Elsewhere,
        }
    }
}

/// The reason why a handshake failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The two ends hold different secrets, or only one of them has one.
    #[error("wrong secret: {} differs between the two ends", role.secret_key())]
    WrongSecret {
        /// The role whose secret differs.
        role: Role,
    },
    /// The two ends have no protocol version in common.
    #[error("no common protocol version: this end supports {} to {}, the other {} to {}", ours.0, ours.1, theirs.0, theirs.1)]
    Version {
        /// The oldest and newest version of this end.
        ours: (u16, u16),
        /// The oldest and newest version of the other end.
        theirs: (u16, u16),
    },
    /// No secret is configured, and the other end's address is not loopback.
    #[error("only loopback connections are allowed unless {} is set", role.secret_key())]
    NotLoopback {
        /// The role whose secret is missing.
        role: Role,
    },
    /// The user is unknown or disabled, or the password is wrong.
    #[error("invalid user name or password, or the user is disabled")]
    WrongPassword,
    /// The node does not accept logins from the client's address.
    #[error(
        "the node accepts no login from this address: users need listen.redis off loopback to \
         connect from another host, and cannot connect if tls.auth_clients applies to it"
    )]
    LoginNotAllowed,
    /// The node's version has no logins.
    #[error("the node's version does not support users: upgrade it, or use cluster.client_secret")]
    LoginUnsupported,
    /// A handshake message is invalid or unexpected.
    #[error("invalid handshake: {0}")]
    Malformed(&'static str),
}

impl HandshakeError {
    /// Returns whether the credentials of the two ends do not match, so that retrying is pointless.
    pub(crate) fn is_rejection(&self) -> bool {
        !matches!(
            self,
            HandshakeError::Version { .. } | HandshakeError::Malformed(_)
        )
    }
}

/// The action that [`Handshake::step`] asks the caller to take.
#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // Only a few short-lived values per connection.
pub enum Step {
    /// Send this and wait for the next message.
    Send(Vec<u8>),
    /// The other end is authenticated. Send the final message, if any, then use the connection.
    Done {
        /// The final message to send, if any.
        send: Option<Vec<u8>>,
        /// The identity of the other end.
        peer: PeerInfo,
        /// The purpose of the connection.
        purpose: Purpose,
        /// The keys that encrypt the rest of the connection. `None` if this layer does not encrypt
        /// it.
        keys: Option<Keys>,
    },
    /// The handshake failed. Send the final message, if any, then close the connection.
    Failed {
        /// The final message to send, if any.
        send: Option<Vec<u8>>,
        /// The reason.
        error: HandshakeError,
    },
}

/// The opening message of either end.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Hello {
    protocol: (u16, u16),
    role: Role,
    name: NodeName,
    incarnation: Incarnation,
    boot: u64,
    cluster: String,
    address: String,
    purpose: Purpose,
    nonce: [u8; 32],
    /// The public X25519 key. Omitted by versions without encryption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<[u8; 32]>,
    /// The user that a client logs in as. A node that supports logins repeats it in its challenge;
    /// older nodes ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    /// In the challenge to a client: whether the node understands proofs with a fingerprint.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    wants_fingerprint: bool,
}

#[derive(Debug, Serialize, Deserialize)]
enum HandshakeMessage {
    Hello(Hello),
    Challenge(Hello),
    Proof([u8; 32]),
    Accept([u8; 32]),
    Refuse(Rejection),
    /// Replaces `Proof` after a challenge that repeats the user.
    Login(Bytes),
    /// These replace `Proof` and `Login` after a challenge that asks for a fingerprint.
    FingerprintedProof([u8; 32], Fingerprint),
    FingerprintedLogin(Bytes, Fingerprint),
}

#[derive(Debug, Serialize, Deserialize)]
enum Rejection {
    WrongSecret,
    /// The oldest and newest protocol version of the rejecting end.
    Version((u16, u16)),
    NotLoopback,
    Malformed,
    /// Like `LoginNotAllowed`, sent only in reply to a login.
    WrongPassword,
    LoginNotAllowed,
}

/// The state machine of one end of a handshake.
#[derive(Debug)]
pub struct Handshake {
    identity: Identity,
    secrets: Arc<KeySet>,
    /// The key that either end has proved. Valid only after success.
    proven: Option<ProvenKey>,
    /// On the acceptor: the claims of the dialler.
    claims: Claims,
    nonce: [u8; 32],
    /// This end's ephemeral key pair, if the connection is to be encrypted. Consumed by the key
    /// agreement.
    exchange: Option<Exchange>,
    remote: Remote,
    state: State,
}

/// The unverified statements of a dialler, by which a failed handshake is reported.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// Its name, if it claims to be a node.
    pub(crate) node: Option<NodeName>,
    /// The fingerprint of its credentials, if it has sent one.
    pub(crate) fingerprint: Option<Fingerprint>,
}

/// The dialler goes `AwaitChallenge` → `AwaitVerdict` → `Finished`, and the acceptor `AwaitHello` →
/// `AwaitProof` → `Finished`. A login uses the `AwaitLogin*` states instead. A failure leads from
/// any state to `Finished`.
#[derive(Debug)]
enum State {
    /// Acceptor: has received nothing yet.
    AwaitHello,
    /// Dialler: sent `hello`, which is kept for the transcript.
    AwaitChallenge { hello: Vec<u8>, purpose: Purpose },
    /// Acceptor: sent the challenge.
    AwaitProof { openings: Openings },
    /// Dialler: sent its proof.
    AwaitVerdict { openings: Openings },
    /// Acceptor: sent a challenge to a client that logs in as `user`.
    AwaitLogin { openings: Openings, user: String },
    /// Dialler: sent its password.
    AwaitLoginVerdict {
        openings: Openings,
        session: Box<user::Session>,
    },
    /// Done or failed.
    Finished,
}

/// The result of exchanging the opening messages.
#[derive(Debug)]
struct Openings {
    peer: PeerInfo,
    purpose: Purpose,
    /// The dialler's role, which determines the secret to prove.
    role: Role,
    transcript: [u8; 32],
    /// The other end's public key.
    key: Option<[u8; 32]>,
}

#[derive(Clone, Copy)]
enum Direction {
    FromDialler,
    FromAcceptor,
}

impl Handshake {
    /// Starts a handshake as the dialler, and returns it with the first message to send.
    ///
    /// Fails if `remote` is not loopback and there is neither a secret nor a login. No encryption
    /// keys are derived without an `exchange`, or without a secret or login.
    pub fn dial(
        identity: Identity,
        secrets: Secrets,
        purpose: Purpose,
        nonce: [u8; 32],
        exchange: Option<Exchange>,
        remote: Remote,
    ) -> Result<(Handshake, Vec<u8>), HandshakeError> {
        let secrets = secrets.current();
        let user = secrets.credentials.as_ref().map(|it| it.user().to_owned());
        match user.as_deref() {
            None => secrets.allow(identity.role, remote)?,
            Some(STANDBY_USER) => secrets.allow(Role::Peer, remote)?,
            Some(_) => {}
        }
        let exchange = exchange.filter(|_| user.is_some() || secrets.key(identity.role).configured);
        let hello = hello(&identity, purpose, nonce, exchange.as_ref());
        let hello = HandshakeMessage::Hello(Hello { user, ..hello }).bytes();
        let state = State::AwaitChallenge {
            hello: hello.clone(),
            purpose,
        };
        let handshake = Handshake {
            identity,
            secrets,
            proven: None,
            claims: Claims::default(),
            nonce,
            exchange,
            remote,
            state,
        };
        Ok((handshake, hello))
    }

    /// Starts a handshake as the acceptor, which waits for the first message.
    pub fn accept(
        identity: Identity,
        secrets: Secrets,
        nonce: [u8; 32],
        exchange: Option<Exchange>,
        remote: Remote,
    ) -> Handshake {
        Handshake {
            identity,
            secrets: secrets.current(),
            proven: None,
            claims: Claims::default(),
            nonce,
            exchange,
            remote,
            state: State::AwaitHello,
        }
    }

    /// Returns the secret or password that has authenticated the other end.
    pub(crate) fn proven_key(&self) -> Option<ProvenKey> {
        self.proven.clone()
    }

    /// Returns the claims that the dialler has made so far.
    pub(crate) fn claims(&self) -> &Claims {
        &self.claims
    }

    /// Acceptor: returns whether the dialler's proof may be checked against `secret`.
    fn matches_fingerprint(&self, secret: SecretId) -> bool {
        let salt = (self.identity.incarnation, self.identity.boot);
        let fingerprint = self.claims.fingerprint;
        fingerprint.is_none_or(|fingerprint| fingerprint.is_of(secret, salt))
    }

    /// Processes a message from the other end and returns the next action.
    pub fn step(&mut self, message: &[u8]) -> Step {
        let state = std::mem::replace(&mut self.state, State::Finished);
        let Ok(decoded) = read_header::<HandshakeMessage>(message) else {
            return reject(HandshakeError::Malformed("undecodable message"));
        };
        if let HandshakeMessage::Refuse(rejection) = decoded {
            let error = self.rejection_error(&state, rejection);
            return Step::Failed { send: None, error };
        }
        let step = match (state, decoded) {
            (State::AwaitHello, HandshakeMessage::Hello(theirs)) => self.challenge(message, theirs),
            (State::AwaitChallenge { hello, purpose }, HandshakeMessage::Challenge(theirs)) => {
                self.prove(&hello, message, theirs, purpose)
            }
            (State::AwaitProof { openings }, HandshakeMessage::Proof(mac)) => {
                self.verify_dialler(openings, mac)
            }
            (
                State::AwaitProof { openings },
                HandshakeMessage::FingerprintedProof(mac, fingerprint),
            ) => {
                self.claims.fingerprint = Some(fingerprint);
                self.verify_dialler(openings, mac)
            }
            (State::AwaitVerdict { openings }, HandshakeMessage::Accept(mac)) => {
                self.verify_acceptor(openings, mac)
            }
            (State::AwaitLogin { openings, user }, HandshakeMessage::Login(proof)) => {
                self.verify_login(openings, user, &proof, None)
            }
            (
                State::AwaitLogin { openings, user },
                HandshakeMessage::FingerprintedLogin(proof, fingerprint),
            ) => self.verify_login(openings, user, &proof, Some(fingerprint)),
            (State::AwaitLoginVerdict { openings, session }, HandshakeMessage::Accept(mac)) => {
                Handshake::conclude_login(openings, *session, mac)
            }
            _ => Err(HandshakeError::Malformed("unexpected message")),
        };
        step.unwrap_or_else(reject)
    }

    fn challenge(&mut self, message: &[u8], theirs: Hello) -> Result<Step, HandshakeError> {
        let role = theirs.role;
        let is_node = role == Role::Peer && theirs.name.as_str().len() <= MAX_TEXT;
        self.claims.node = is_node.then(|| theirs.name.clone());
        match &theirs.user {
            Some(user) => self.allow_login(&theirs, user)?,
            None => self.secrets.allow(role, self.remote)?,
        }
        let purpose = theirs.purpose;
        let peer = self.validate_hello(&theirs)?;
        let is_encrypted = theirs.key.is_some() && self.secrets.key(role).configured;
        let user = theirs.user.clone();
        self.exchange = self
            .exchange
            .take()
            .filter(|_| is_encrypted || user.is_some());
        let exchange = self.exchange.as_ref();
        let ours = hello(&self.identity, purpose, self.nonce, exchange);
        let ours = Hello {
            user,
            wants_fingerprint: role == Role::Client,
            ..ours
        };
        let challenge = HandshakeMessage::Challenge(ours).bytes();
        let openings = Openings {
            peer,
            purpose,
            role,
            transcript: transcript(message, &challenge),
            key: theirs.key,
        };
        self.state = match theirs.user {
            Some(user) => State::AwaitLogin { openings, user },
            None => State::AwaitProof { openings },
        };
        Ok(Step::Send(challenge))
    }

    fn prove(
        &mut self,
        hello: &[u8],
        message: &[u8],
        theirs: Hello,
        purpose: Purpose,
    ) -> Result<Step, HandshakeError> {
        if theirs.role != Role::Peer {
            return Err(HandshakeError::Malformed("the acceptor is not a node"));
        }
        let openings = Openings {
            peer: self.validate_hello(&theirs)?,
            purpose,
            role: self.identity.role,
            transcript: transcript(hello, message),
            key: theirs.key,
        };
        let proven = self.secrets.primary(openings.role);
        let salt = (theirs.incarnation, theirs.boot);
        let fingerprint = (theirs.wants_fingerprint).then(|| Fingerprint::new(proven.id(), salt));
        self.proven = Some(proven);
        if let Some(credentials) = self.secrets.credentials.clone() {
            // No fallback to the secret: the user's rules would not apply.
            theirs.user.ok_or(HandshakeError::LoginUnsupported)?;
            return self.log_in(openings, &credentials, fingerprint);
        }
        let key = &self.secrets.key(openings.role).primary;
        let proof = openings.mac(key, Direction::FromDialler);
        self.state = State::AwaitVerdict { openings };
        let message = match fingerprint {
            Some(fingerprint) => HandshakeMessage::FingerprintedProof(proof.into(), fingerprint),
            None => HandshakeMessage::Proof(proof.into()),
        };
        Ok(Step::Send(message.bytes()))
    }

    fn verify_dialler(
        &mut self,
        openings: Openings,
        mac: [u8; 32],
    ) -> Result<Step, HandshakeError> {
        let accepted = self.secrets.key(openings.role).accepted();
        let accepted = accepted.filter(|key| self.matches_fingerprint(SecretId::of_key(key)));
        let key = openings.find_key(accepted, Direction::FromDialler, mac)?;
        self.proven = Some(ProvenKey::Secret(openings.role, key));
        let accept = openings.mac(&key, Direction::FromAcceptor);
        let accept = HandshakeMessage::Accept(accept.into()).bytes();
        Ok(Step::Done {
            send: Some(accept),
            keys: self.keys(&key, &openings, End::Acceptor)?,
            peer: openings.peer,
            purpose: openings.purpose,
        })
    }

    fn verify_acceptor(
        &mut self,
        openings: Openings,
        mac: [u8; 32],
    ) -> Result<Step, HandshakeError> {
        let primary = [self.secrets.key(openings.role).primary];
        let key = openings.find_key(primary, Direction::FromAcceptor, mac)?;
        Ok(Step::Done {
            send: None,
            keys: self.keys(&key, &openings, End::Dialler)?,
            peer: openings.peer,
            purpose: openings.purpose,
        })
    }

    /// Derives the encryption keys if both ends sent a public key. Call this only after the other
    /// end is authenticated.
    fn keys(
        &mut self,
        secret: &[u8; 32],
        openings: &Openings,
        end: End,
    ) -> Result<Option<Keys>, HandshakeError> {
        let (Some(exchange), Some(theirs)) = (self.exchange.take(), &openings.key) else {
            return Ok(None);
        };
        let keys = exchange.agree(theirs, secret, &openings.transcript, end);
        let keys = keys.ok_or(HandshakeError::Malformed("invalid public key"))?;
        Ok(Some(keys))
    }

    /// Validates the other end's opening message and returns its identity.
    fn validate_hello(&self, theirs: &Hello) -> Result<PeerInfo, HandshakeError> {
        let texts = [
            theirs.name.as_str(),
            theirs.cluster.as_str(),
            theirs.address.as_str(),
        ];
        if texts.iter().any(|text| text.len() > MAX_TEXT) || theirs.name.as_str().is_empty() {
            return Err(HandshakeError::Malformed(
                "empty node name, or overlong name or address",
            ));
        }
        if theirs.role == Role::Peer && theirs.address.is_empty() {
            return Err(HandshakeError::Malformed("missing node address"));
        }
        let version = self.version(theirs.protocol)?;
        Ok(PeerInfo {
            name: theirs.name.clone(),
            incarnation: theirs.incarnation,
            boot: theirs.boot,
            role: theirs.role,
            address: theirs.address.clone(),
            cluster: theirs.cluster.clone(),
            version,
            user: None,
        })
    }

    /// Returns the newest protocol version that both ends support.
    fn version(&self, theirs: (u16, u16)) -> Result<u16, HandshakeError> {
        let ours = self.identity.protocol;
        let newest = ours.1.min(theirs.1);
        match newest >= ours.0.max(theirs.0) {
            true => Ok(newest),
            false => Err(HandshakeError::Version { ours, theirs }),
        }
    }

    /// Converts the other end's rejection into a local error.
    fn rejection_error(&self, state: &State, rejection: Rejection) -> HandshakeError {
        let role = match state {
            State::AwaitProof { openings } | State::AwaitVerdict { openings } => openings.role,
            _ => self.identity.role,
        };
        match rejection {
            Rejection::WrongSecret => HandshakeError::WrongSecret { role },
            Rejection::WrongPassword => HandshakeError::WrongPassword,
            Rejection::LoginNotAllowed => HandshakeError::LoginNotAllowed,
            // Only a node that has ignored the user applies the rule for the secret.
            Rejection::NotLoopback if self.secrets.credentials.is_some() => {
                HandshakeError::LoginUnsupported
            }
            Rejection::NotLoopback => HandshakeError::NotLoopback { role },
            Rejection::Version(theirs) => HandshakeError::Version {
                ours: self.identity.protocol,
                theirs,
            },
            Rejection::Malformed => {
                HandshakeError::Malformed("rejected as malformed by the other end")
            }
        }
    }
}

impl Openings {
    fn mac(&self, key: &[u8; 32], direction: Direction) -> blake3::Hash {
        let label: &[u8] = match direction {
            Direction::FromDialler => b"dialler ",
            Direction::FromAcceptor => b"acceptor",
        };
        blake3::Hasher::new_keyed(key)
            .update(label)
            .update(&self.transcript)
            .finalize()
    }

    /// Returns the one of `keys` that has produced `mac`.
    fn find_key(
        &self,
        keys: impl IntoIterator<Item = [u8; 32]>,
        direction: Direction,
        mac: [u8; 32],
    ) -> Result<[u8; 32], HandshakeError> {
        // `blake3::Hash` compares in constant time.
        let key = keys.into_iter().find(|key| self.mac(key, direction) == mac);
        key.ok_or(HandshakeError::WrongSecret { role: self.role })
    }
}

impl HandshakeMessage {
    fn bytes(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("handshake messages are serializable")
    }
}

fn hello(
    identity: &Identity,
    purpose: Purpose,
    nonce: [u8; 32],
    exchange: Option<&Exchange>,
) -> Hello {
    Hello {
        protocol: identity.protocol,
        role: identity.role,
        name: identity.name.clone(),
        incarnation: identity.incarnation,
        boot: identity.boot,
        cluster: identity.cluster.clone(),
        address: identity.address.clone(),
        purpose,
        nonce,
        key: exchange.map(Exchange::public),
        user: None,
        wants_fingerprint: false,
    }
}

fn reject(error: HandshakeError) -> Step {
    let rejection = match &error {
        HandshakeError::WrongSecret { .. } => Rejection::WrongSecret,
        HandshakeError::Version { ours, .. } => Rejection::Version(*ours),
        HandshakeError::NotLoopback { .. } => Rejection::NotLoopback,
        HandshakeError::WrongPassword => Rejection::WrongPassword,
        HandshakeError::LoginNotAllowed => Rejection::LoginNotAllowed,
        HandshakeError::Malformed(_) | HandshakeError::LoginUnsupported => Rejection::Malformed,
    };
    Step::Failed {
        send: Some(HandshakeMessage::Refuse(rejection).bytes()),
        error,
    }
}

/// Returns the digest of both opening messages as transmitted, each prefixed with its length.
fn transcript(hello: &[u8], challenge: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("rkv 2026 handshake transcript");
    for message in [hello, challenge] {
        hasher.update(&(message.len() as u64).to_le_bytes());
        hasher.update(message);
    }
    hasher.finalize().into()
}

#[cfg(test)]
mod tests;
