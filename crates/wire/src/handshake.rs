//! The handshake: who is at the other end, and does it know the secret?
//!
//! ```text
//! dialler                                   acceptor
//! Hello (who I am, nonce)            ->
//!                                    <-     Challenge (who I am, nonce)
//! Proof (MAC "dialler")              ->
//!                                    <-     Accept (MAC "acceptor")
//! ```
//!
//! Either may say Refuse instead, with the reason, and that is the end. The dialler proves first: whoever merely
//! connects learns nothing that a guess at the secret could be tried on.
//!
//! A MAC is keyed BLAKE3 of its direction and of a digest over both opening messages *as they travelled*: names,
//! roles, versions, both nonces, and fields that only a later version knows. A proof sent back to its maker names the
//! wrong direction; one recorded before names other nonces. Peers prove `cluster.secret`, clients
//! `cluster.client_secret`; the two keys differ even where the secrets do not. Without a secret both ends prove the
//! same well-known key and insist on a loopback address.
//!
//! With a secret both openings also carry a key, and what follows the handshake is encrypted ([`crate::seal`]). A version
//! that knows no keys leaves its own out, and the connection stays plain as it was. Nobody in between can make it so:
//! without the secret no opening can be changed, so two ends that know keys always use them. The handshake itself can be
//! read by others: names, addresses, versions.
//!
//! A client may log in as an ACL user instead of proving the secret: see [`crate::login`].
//!
//! Pure: nonces, keys and the remote address's nature come in, bytes go out.

mod user;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::{Incarnation, NodeName};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use crate::login::{Credentials, Verifier};
use crate::seal::{End, Exchange, Keys};
use rkv_messages::codec::read_header;
use rkv_messages::message::Lane;

/// The oldest conversation that this build holds.
pub const PROTOCOL_MIN: u16 = 1;
/// The newest. Version 2 has the same messages as 1, two more of them in the compact layout.
/// Version 3 accepts connections for [`Purpose::Control`].
pub const PROTOCOL_MAX: u16 = 3;
/// Longest name, cluster name or address in a Hello.
pub const MAX_TEXT: usize = 255;

/// In what capacity one speaks to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// A node.
    Peer,
    /// A client: may send requests and pull the ring, nothing else. Its connection sees to that.
    Client,
}

impl Role {
    /// The configuration key of the secret that it proves.
    pub fn secret_key(self) -> &'static str {
        match self {
            Role::Peer => "cluster.secret",
            Role::Client => "cluster.client_secret",
        }
    }
}

/// What a connection is for; the dialler decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Purpose {
    /// Messages of [`Lane::Requests`].
    Requests,
    /// Messages of [`Lane::Bulk`].
    Bulk,
    /// To learn who is there; closed when that is known.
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

/// Who one is, as told to the other end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The node's name. A client's is free; the acceptor makes it unique.
    pub name: NodeName,
    /// The life of the data folder.
    pub incarnation: Incarnation,
    /// How often that folder was started.
    pub boot: u64,
    /// Node or client.
    pub role: Role,
    /// Where it accepts peers, as advertised; empty for a client.
    pub address: String,
    /// The cluster's name, for information: a wrong one is refused by those who talk about joining.
    pub cluster: String,
    /// Oldest and newest protocol version that it speaks.
    pub protocol: (u16, u16),
}

/// Who is at the other end: proved for its role, otherwise as it says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    /// Its name.
    pub name: NodeName,
    /// The life of its data folder.
    pub incarnation: Incarnation,
    /// Which start of it.
    pub boot: u64,
    /// Node or client.
    pub role: Role,
    /// Where it accepts peers; empty for a client, which is answered on the connection it came by.
    pub address: String,
    /// Its cluster's name.
    pub cluster: String,
    /// The protocol version that both speak.
    pub version: u16,
    /// The ACL user that a client has logged in as. `None` if it proved the secret of its role.
    pub user: Option<Arc<str>>,
}

/// The keys of both roles.
#[derive(Clone)]
pub struct Secrets {
    peer: Key,
    client: Key,
    /// On a client: used instead of the client secret.
    credentials: Option<Credentials>,
    /// On a node: the users that may log in.
    verifier: Arc<Verifier>,
}

#[derive(Clone)]
struct Key {
    bytes: [u8; 32],
    configured: bool,
}

impl Secrets {
    /// From `cluster.secret` and `cluster.client_secret`; an empty one counts as none.
    pub fn new(peer: Option<&str>, client: Option<&str>) -> Secrets {
        Secrets {
            peer: Key::new("rkv 2026 handshake key of a peer", peer),
            client: Key::new("rkv 2026 handshake key of a client", client),
            credentials: None,
            verifier: Arc::default(),
        }
    }

    /// Makes a client log in as a user instead of proving the client secret.
    pub fn with_credentials(self, credentials: Credentials) -> Secrets {
        Secrets {
            credentials: Some(credentials),
            ..self
        }
    }

    /// Makes a node accept logins of these users, besides proofs of the client secret.
    pub fn with_verifier(self, verifier: Verifier) -> Secrets {
        Secrets {
            verifier: Arc::new(verifier),
            ..self
        }
    }

    /// Loopback only.
    pub fn none() -> Secrets {
        Secrets::new(None, None)
    }

    fn key(&self, role: Role) -> &Key {
        match role {
            Role::Peer => &self.peer,
            Role::Client => &self.client,
        }
    }

    /// Whether this end talks in this role with an address of that nature.
    pub fn allow(&self, role: Role, remote: Remote) -> Result<(), HandshakeError> {
        match (self.key(role).configured, remote) {
            (true, _) | (false, Remote::Loopback) => Ok(()),
            (false, Remote::Elsewhere) => Err(HandshakeError::NotLoopback { role }),
        }
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets(***)")
    }
}

impl Key {
    fn new(context: &str, secret: Option<&str>) -> Key {
        let secret = secret.filter(|secret| !secret.is_empty());
        Key {
            bytes: blake3::derive_key(context, secret.unwrap_or_default().as_bytes()),
            configured: secret.is_some(),
        }
    }
}

/// Where the other end is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remote {
    /// On this machine.
    Loopback,
    /// Anywhere else.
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

/// Why two ends did not come together.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The two ends hold different secrets, or only one of them has one.
    #[error("wrong secret: {} differs between the two ends", role.secret_key())]
    WrongSecret {
        /// Whose secret.
        role: Role,
    },
    /// No version that both speak.
    #[error("no common protocol version: this end speaks {} to {}, the other {} to {}", ours.0, ours.1, theirs.0, theirs.1)]
    Version {
        /// Oldest and newest of this end.
        ours: (u16, u16),
        /// Oldest and newest of the other.
        theirs: (u16, u16),
    },
    /// No secret is configured and the other end is on another machine.
    #[error("without {} only loopback addresses are talked to", role.secret_key())]
    NotLoopback {
        /// Whose secret is missing.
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
    /// What the other end said was no step of a handshake.
    #[error("handshake not understood: {0}")]
    Malformed(&'static str),
}

/// What [`Handshake::step`] wishes for.
#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // there are a few in the life of a connection, each gone at once
pub enum Step {
    /// Send this and wait for the next message.
    Send(Vec<u8>),
    /// The other end has proved itself: send this if there is anything, then talk.
    Done {
        /// The last word.
        send: Option<Vec<u8>>,
        /// Who it is.
        peer: PeerInfo,
        /// What for.
        purpose: Purpose,
        /// What follows is encrypted by these; `None`: it is plain.
        keys: Option<Keys>,
    },
    /// Send this if there is anything, then close.
    Failed {
        /// The last word.
        send: Option<Vec<u8>>,
        /// Why.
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
    /// For the encryption of what follows; versions that do not know it leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<[u8; 32]>,
    /// The user that a client logs in as. A node that supports logins repeats it in its challenge;
    /// older nodes ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    user: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Say {
    Hello(Hello),
    Challenge(Hello),
    Proof([u8; 32]),
    Accept([u8; 32]),
    Refuse(Refusal),
    /// Replaces `Proof` after a challenge that repeats the user.
    Login(Bytes),
}

#[derive(Debug, Serialize, Deserialize)]
enum Refusal {
    WrongSecret,
    /// Oldest and newest version of who refuses.
    Version((u16, u16)),
    NotLoopback,
    Malformed,
    /// Sent only in reply to a login, as is the next.
    WrongPassword,
    LoginNotAllowed,
}

/// One end of one handshake.
#[derive(Debug)]
pub struct Handshake {
    identity: Identity,
    secrets: Secrets,
    nonce: [u8; 32],
    /// Until keys are agreed on, where they are to be.
    exchange: Option<Exchange>,
    remote: Remote,
    state: State,
}

/// Legal moves: Challenge → Verdict → Over for the dialler, Hello → Proof → Over for the acceptor, any → Over.
#[derive(Debug)]
enum State {
    /// Acceptor: the other has not spoken.
    AwaitHello,
    /// Dialler: said Hello, in these bytes.
    AwaitChallenge { hello: Vec<u8>, purpose: Purpose },
    /// Acceptor: said Challenge.
    AwaitProof { met: Met },
    /// Dialler: said Proof.
    AwaitVerdict { met: Met },
    /// Acceptor: sent a challenge to a client that logs in as `user`.
    AwaitLogin { met: Met, user: String },
    /// Dialler: sent its password.
    AwaitLoginVerdict {
        met: Met,
        session: Box<user::Session>,
    },
    /// Done or failed.
    Over,
}

/// What both know once both have opened.
#[derive(Debug)]
struct Met {
    peer: PeerInfo,
    purpose: Purpose,
    /// The role that the dialler plays: which secret is proved.
    role: Role,
    transcript: [u8; 32],
    /// What the other end gave for the encryption.
    key: Option<[u8; 32]>,
}

#[derive(Clone, Copy)]
enum Direction {
    FromDialler,
    FromAcceptor,
}

impl Handshake {
    /// The dialler's end, and its first message. Fails where this end itself may not talk to such an address. Without an
    /// `exchange`, or without a secret, what follows is plain.
    pub fn dial(
        identity: Identity,
        secrets: Secrets,
        purpose: Purpose,
        nonce: [u8; 32],
        exchange: Option<Exchange>,
        remote: Remote,
    ) -> Result<(Handshake, Vec<u8>), HandshakeError> {
        let user = secrets.credentials.as_ref().map(|it| it.user().to_owned());
        if user.is_none() {
            secrets.allow(identity.role, remote)?;
        }
        let exchange = exchange.filter(|_| user.is_some() || secrets.key(identity.role).configured);
        let hello = hello(&identity, purpose, nonce, exchange.as_ref());
        let hello = Say::Hello(Hello { user, ..hello }).bytes();
        let state = State::AwaitChallenge {
            hello: hello.clone(),
            purpose,
        };
        let handshake = Handshake {
            identity,
            secrets,
            nonce,
            exchange,
            remote,
            state,
        };
        Ok((handshake, hello))
    }

    /// The acceptor's end, which waits.
    pub fn accept(
        identity: Identity,
        secrets: Secrets,
        nonce: [u8; 32],
        exchange: Option<Exchange>,
        remote: Remote,
    ) -> Handshake {
        Handshake {
            identity,
            secrets,
            nonce,
            exchange,
            remote,
            state: State::AwaitHello,
        }
    }

    /// The other end said `message`.
    pub fn step(&mut self, message: &[u8]) -> Step {
        let state = std::mem::replace(&mut self.state, State::Over);
        let Ok(say) = read_header::<Say>(message) else {
            return refuse(HandshakeError::Malformed("not a step of this handshake"));
        };
        if let Say::Refuse(refusal) = say {
            let error = self.refused(&state, refusal);
            return Step::Failed { send: None, error };
        }
        let step = match (state, say) {
            (State::AwaitHello, Say::Hello(theirs)) => self.challenge(message, theirs),
            (State::AwaitChallenge { hello, purpose }, Say::Challenge(theirs)) => {
                self.prove(&hello, message, theirs, purpose)
            }
            (State::AwaitProof { met }, Say::Proof(mac)) => self.judge(met, mac),
            (State::AwaitVerdict { met }, Say::Accept(mac)) => self.conclude(met, mac),
            (State::AwaitLogin { met, user }, Say::Login(proof)) => {
                self.verify_login(met, user, &proof)
            }
            (State::AwaitLoginVerdict { met, session }, Say::Accept(mac)) => {
                Handshake::conclude_login(met, *session, mac)
            }
            _ => Err(HandshakeError::Malformed("a step out of turn")),
        };
        step.unwrap_or_else(refuse)
    }

    fn challenge(&mut self, message: &[u8], theirs: Hello) -> Result<Step, HandshakeError> {
        let role = theirs.role;
        match &theirs.user {
            Some(user) => self.allow_login(&theirs, user)?,
            None => self.secrets.allow(role, self.remote)?,
        }
        let purpose = theirs.purpose;
        let peer = self.meet(&theirs)?;
        let is_sealed = theirs.key.is_some() && self.secrets.key(role).configured;
        let user = theirs.user.clone();
        self.exchange = self.exchange.take().filter(|_| is_sealed || user.is_some());
        let exchange = self.exchange.as_ref();
        let ours = hello(&self.identity, purpose, self.nonce, exchange);
        let challenge = Say::Challenge(Hello { user, ..ours }).bytes();
        let met = Met {
            peer,
            purpose,
            role,
            transcript: transcript(message, &challenge),
            key: theirs.key,
        };
        self.state = match theirs.user {
            Some(user) => State::AwaitLogin { met, user },
            None => State::AwaitProof { met },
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
            return Err(HandshakeError::Malformed("a client cannot be dialled"));
        }
        let met = Met {
            peer: self.meet(&theirs)?,
            purpose,
            role: self.identity.role,
            transcript: transcript(hello, message),
            key: theirs.key,
        };
        if let Some(credentials) = self.secrets.credentials.clone() {
            // No fallback to the secret: the user's rules would not apply.
            theirs.user.ok_or(HandshakeError::LoginUnsupported)?;
            return self.log_in(met, &credentials);
        }
        let proof = self.mac(Direction::FromDialler, &met);
        self.state = State::AwaitVerdict { met };
        Ok(Step::Send(Say::Proof(proof.into()).bytes()))
    }

    fn judge(&mut self, met: Met, mac: [u8; 32]) -> Result<Step, HandshakeError> {
        self.check(Direction::FromDialler, &met, mac)?;
        let accept = Say::Accept(self.mac(Direction::FromAcceptor, &met).into()).bytes();
        Ok(Step::Done {
            send: Some(accept),
            keys: self.keys(&met, End::Acceptor)?,
            peer: met.peer,
            purpose: met.purpose,
        })
    }

    fn conclude(&mut self, met: Met, mac: [u8; 32]) -> Result<Step, HandshakeError> {
        self.check(Direction::FromAcceptor, &met, mac)?;
        Ok(Step::Done {
            send: None,
            keys: self.keys(&met, End::Dialler)?,
            peer: met.peer,
            purpose: met.purpose,
        })
    }

    /// What the connection is encrypted by, if both ends gave a key. To be asked when the other end has proved itself.
    fn keys(&mut self, met: &Met, end: End) -> Result<Option<Keys>, HandshakeError> {
        let (Some(exchange), Some(theirs)) = (self.exchange.take(), &met.key) else {
            return Ok(None);
        };
        let secret = &self.secrets.key(met.role).bytes;
        let keys = exchange.agree(theirs, secret, &met.transcript, end);
        let keys = keys.ok_or(HandshakeError::Malformed("a key that is none"))?;
        Ok(Some(keys))
    }

    /// What the other end's opening tells, if it is fit to talk to.
    fn meet(&self, theirs: &Hello) -> Result<PeerInfo, HandshakeError> {
        let texts = [
            theirs.name.as_str(),
            theirs.cluster.as_str(),
            theirs.address.as_str(),
        ];
        if texts.iter().any(|text| text.len() > MAX_TEXT) || theirs.name.as_str().is_empty() {
            return Err(HandshakeError::Malformed("a name of no fit length"));
        }
        if theirs.role == Role::Peer && theirs.address.is_empty() {
            return Err(HandshakeError::Malformed("a node without an address"));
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

    /// The newest version that both speak.
    fn version(&self, theirs: (u16, u16)) -> Result<u16, HandshakeError> {
        let ours = self.identity.protocol;
        let newest = ours.1.min(theirs.1);
        match newest >= ours.0.max(theirs.0) {
            true => Ok(newest),
            false => Err(HandshakeError::Version { ours, theirs }),
        }
    }

    fn mac(&self, direction: Direction, met: &Met) -> blake3::Hash {
        let label: &[u8] = match direction {
            Direction::FromDialler => b"dialler ",
            Direction::FromAcceptor => b"acceptor",
        };
        blake3::Hasher::new_keyed(&self.secrets.key(met.role).bytes)
            .update(label)
            .update(&met.transcript)
            .finalize()
    }

    fn check(&self, direction: Direction, met: &Met, mac: [u8; 32]) -> Result<(), HandshakeError> {
        let expected = self.mac(direction, met);
        match bool::from(expected.as_bytes().ct_eq(&mac)) {
            true => Ok(()),
            false => Err(HandshakeError::WrongSecret { role: met.role }),
        }
    }

    /// The other end's refusal as this end's error.
    fn refused(&self, state: &State, refusal: Refusal) -> HandshakeError {
        let role = match state {
            State::AwaitProof { met } | State::AwaitVerdict { met } => met.role,
            _ => self.identity.role,
        };
        match refusal {
            Refusal::WrongSecret => HandshakeError::WrongSecret { role },
            Refusal::WrongPassword => HandshakeError::WrongPassword,
            Refusal::LoginNotAllowed => HandshakeError::LoginNotAllowed,
            // Only a node that has ignored the user applies the rule for the secret.
            Refusal::NotLoopback if self.secrets.credentials.is_some() => {
                HandshakeError::LoginUnsupported
            }
            Refusal::NotLoopback => HandshakeError::NotLoopback { role },
            Refusal::Version(theirs) => HandshakeError::Version {
                ours: self.identity.protocol,
                theirs,
            },
            Refusal::Malformed => HandshakeError::Malformed("refused as not understood"),
        }
    }
}

impl Say {
    fn bytes(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("plain structures of bounded size can be written")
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
    }
}

fn refuse(error: HandshakeError) -> Step {
    let refusal = match &error {
        HandshakeError::WrongSecret { .. } => Refusal::WrongSecret,
        HandshakeError::Version { ours, .. } => Refusal::Version(*ours),
        HandshakeError::NotLoopback { .. } => Refusal::NotLoopback,
        HandshakeError::WrongPassword => Refusal::WrongPassword,
        HandshakeError::LoginNotAllowed => Refusal::LoginNotAllowed,
        HandshakeError::Malformed(_) | HandshakeError::LoginUnsupported => Refusal::Malformed,
    };
    Step::Failed {
        send: Some(Say::Refuse(refusal).bytes()),
        error,
    }
}

/// Digest of both opening messages as they travelled, each behind its length.
fn transcript(hello: &[u8], challenge: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("rkv 2026 handshake transcript");
    for message in [hello, challenge] {
        hasher.update(&(message.len() as u64).to_le_bytes());
        hasher.update(message);
    }
    hasher.finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::login::{LoginScope, password_digest};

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
        /// Whether dialler and acceptor are versions that encrypt.
        seals: (bool, bool),
    }

    impl Ends {
        fn new(dialler_secrets: Secrets, acceptor_secrets: Secrets) -> Ends {
            Ends {
                dialler: identity("dialler", Role::Peer),
                dialler_secrets,
                acceptor: identity("acceptor", Role::Peer),
                acceptor_secrets,
                remote: Remote::Elsewhere,
                seals: (true, true),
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
                self.seals.0.then(|| Exchange::draw().unwrap()),
                self.remote,
            )
        }

        fn accept(&self, nonce: u8) -> Handshake {
            Handshake::accept(
                self.acceptor.clone(),
                self.acceptor_secrets.clone(),
                [nonce; 32],
                self.seals.1.then(|| Exchange::draw().unwrap()),
                self.remote,
            )
        }

        /// Whether what follows is to be encrypted.
        fn is_sealed(&self) -> bool {
            let role = self.dialler.role;
            let secrets = [&self.dialler_secrets, &self.acceptor_secrets];
            let have_secret = secrets.iter().all(|it| it.key(role).configured)
                || self.dialler_secrets.credentials.is_some();
            self.seals == (true, true) && have_secret
        }

        /// Both ends to their end: what the dialler and what the acceptor made of it.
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
                        assert_eq!(keys.is_some(), self.is_sealed());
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
            let silent = || Err(HandshakeError::Malformed("never heard"));
            (
                dialled.unwrap_or_else(silent),
                accepted.unwrap_or_else(silent),
            )
        }
    }

    type Outcome = Result<(PeerInfo, Purpose), HandshakeError>;

    /// Lost without it: nodes that do not come together, or take each other for somebody else.
    #[test]
    fn both_learn_who_the_other_is() {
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

    /// Lost without it: a stranger let in, or a node kept out without a word why.
    #[test]
    fn both_ends_of_a_wrong_secret_say_so() {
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

    /// Lost without it: a client that passes for a node with the client's secret, even where both are spelt alike.
    #[test]
    fn a_client_proves_its_own_secret_and_no_other() {
        let ends = Ends::new(secrets("s", "c"), secrets("t", "c")).client();
        let (dialled, accepted) = ends.run();
        assert!(dialled.is_ok());
        assert_eq!(accepted.unwrap().0.role, Role::Client);

        let keys = secrets("same", "same");
        assert_ne!(keys.key(Role::Peer).bytes, keys.key(Role::Client).bytes);
    }

    /// Lost without it: a node open to the network because nobody set a secret.
    #[test]
    fn without_a_secret_only_loopback() {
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

    /// Lost without it: versions that talk past each other.
    #[test]
    fn the_newest_common_version_or_none() {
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

    /// Lost without it: an attacker without the secret who lets the node make the proof itself.
    #[test]
    fn proofs_cannot_be_reflected_replayed_or_moved() {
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

        // the dialler's proof comes back to it as if it were the acceptor's
        let (mut dialler, hello) = ends.dial().unwrap();
        let challenge = send(ends.accept(2).step(&hello));
        let proof = send(dialler.step(&challenge));
        let Ok(Say::Proof(mac)) = read_header(&proof) else {
            panic!("no proof");
        };
        fails(dialler.step(&Say::Accept(mac).bytes()), &wrong);

        // its own Hello comes back to it
        let (mut dialler, hello) = ends.dial().unwrap();
        let error = HandshakeError::Malformed("a step out of turn");
        fails(dialler.step(&hello), &error);

        // the recorded proof is played to an acceptor that drew another nonce
        let mut acceptor = ends.accept(9);
        acceptor.step(&hello);
        fails(acceptor.step(&proof), &wrong);

        // somebody in between changes what the dialler says of itself
        let mut forged = ends.dialler.clone();
        forged.name = "other".into();
        let forged = Say::Hello(super::hello(&forged, Purpose::Bulk, [1; 32], None)).bytes();
        let (mut dialler, _) = ends.dial().unwrap();
        let mut acceptor = ends.accept(2);
        let proof = send(dialler.step(&send(acceptor.step(&forged))));
        fails(acceptor.step(&proof), &wrong);
    }

    /// Lost without it: an upgrade node by node ends in two clusters, or leaves those plain that know better.
    #[test]
    fn versions_that_encrypt_talk_to_those_that_do_not() {
        for role in [Role::Peer, Role::Client] {
            for seals in [(true, true), (true, false), (false, true), (false, false)] {
                for secrets in [secrets("s", "c"), Secrets::none()] {
                    let mut ends = Ends::new(secrets.clone(), secrets).loopback();
                    (ends.dialler.role, ends.seals) = (role, seals);
                    assert!(matches!(ends.run(), (Ok(_), Ok(_))), "{role:?} {seals:?}");
                }
            }
        }
    }

    /// Lost without it: who stands between two nodes takes their keys out, and reads all that follows.
    #[test]
    fn nobody_in_between_can_take_a_key_out() {
        let ends = Ends::new(secrets("s", "c"), secrets("s", "c"));
        let without_key = |message: &[u8]| match read_header::<Say>(message).unwrap() {
            Say::Hello(hello) => Say::Hello(Hello { key: None, ..hello }).bytes(),
            Say::Challenge(hello) => Say::Challenge(Hello { key: None, ..hello }).bytes(),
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
            let refused = acceptor.step(&proof);
            assert!(matches!(refused, Step::Failed { .. }), "{refused:?}");
        }
    }

    /// Lost without it: a node that a stranger's first bytes bring down, or that speaks before it is spoken to.
    #[test]
    fn nonsense_is_refused() {
        let ends = Ends::new(secrets("s", "c"), secrets("s", "c"));
        let failed = |step: Step| matches!(step, Step::Failed { .. });
        assert!(failed(ends.accept(2).step(b"")));
        assert!(failed(ends.accept(2).step(&[0xff; 100])));
        assert!(failed(ends.accept(2).step(&Say::Proof([0; 32]).bytes())));
        let mut long = ends.dialler.clone();
        long.name = "x".repeat(MAX_TEXT + 1).into();
        let long = Say::Hello(hello(&long, Purpose::Probe, [1; 32], None)).bytes();
        assert!(failed(ends.accept(2).step(&long)));

        // after its end a handshake stays over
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
        for seals in [(true, true), (false, false)] {
            let mut ends = login("ann", "hers", LoginScope::Anywhere);
            ends.seals = seals;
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
        for seals in [(true, false), (false, true)] {
            let mut ends = login("ann", "hers", LoginScope::Anywhere);
            ends.seals = seals;
            assert!(matches!(ends.run(), (Err(_), Err(_))), "{seals:?}");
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
        let step = client.step(&Say::Accept([0; 32]).bytes());
        assert!(matches!(step, Step::Failed { .. }), "{step:?}");
    }

    #[test]
    fn client_sends_no_password_to_a_node_without_logins() {
        let ends = login("ann", "hers", LoginScope::Anywhere);
        let challenge = Say::Challenge(hello(&ends.acceptor, Purpose::Bulk, [2; 32], None));
        for reply in [challenge, Say::Refuse(Refusal::NotLoopback)] {
            let step = ends.dial().unwrap().0.step(&reply.bytes());
            let Step::Failed { error, .. } = step else {
                panic!("{step:?}");
            };
            assert_eq!(error, HandshakeError::LoginUnsupported);
        }
    }

    /// Lost without it: secrets in a log.
    #[test]
    fn secrets_are_not_printed() {
        let (handshake, _) = Ends::new(secrets("hunter2", "c"), Secrets::none())
            .dial()
            .unwrap();
        let text = format!("{handshake:?}");
        assert!(text.contains("Secrets(***)") && !text.contains("hunter2"));
    }
}
