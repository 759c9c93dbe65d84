//! The steps of a handshake in which the client logs in as a user. [`crate::login`] describes the
//! protocol.

use std::sync::Arc;

use super::{
    Fingerprint, Handshake, HandshakeError, HandshakeMessage, Hello, MAX_TEXT, Openings, ProvenKey,
    Role, State, Step,
};
use crate::encryption::{End, Keys};
use crate::login::{Binding, Credentials, STANDBY_USER};
use crate::secret_usage::SecretId;

/// The result of a login on either end.
pub(super) struct Session {
    /// The MAC by which the node proves that it knows the password's digest.
    accept: blake3::Hash,
    /// `None` over TLS.
    keys: Option<Keys>,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Session(***)")
    }
}

impl Session {
    fn new(key: &[u8; 32], binding: &Binding, is_encrypted: bool, end: End) -> Session {
        let derive = || Keys::derive(key, &binding.transcript, &binding.shared, end);
        Session {
            accept: blake3::keyed_hash(key, b"acceptor"),
            keys: is_encrypted.then(derive),
        }
    }
}

impl Handshake {
    /// Node: fails unless the sender of `hello` may try to log in as `user`.
    pub(super) fn allow_login(&self, hello: &Hello, user: &str) -> Result<(), HandshakeError> {
        if hello.role != Role::Client || user.len() > MAX_TEXT {
            return Err(HandshakeError::Malformed("invalid login"));
        }
        if user == STANDBY_USER {
            return self.secrets.allow(Role::Peer, self.remote);
        }
        match self.secrets.verifier.scope.includes(self.remote) {
            true => Ok(()),
            false => Err(HandshakeError::LoginNotAllowed),
        }
    }

    /// Client: replies to the challenge with the masked password.
    pub(super) fn log_in(
        &mut self,
        openings: Openings,
        credentials: &Credentials,
        fingerprint: Option<Fingerprint>,
    ) -> Result<Step, HandshakeError> {
        let (binding, is_encrypted) = self.binding(&openings)?;
        let (key, proof) = credentials.prove(&binding);
        let session = Box::new(Session::new(&key, &binding, is_encrypted, End::Dialler));
        self.state = State::AwaitLoginVerdict { openings, session };
        let message = match fingerprint.map(|fingerprint| fingerprint.masked(&binding)) {
            Some(masked) => HandshakeMessage::FingerprintedLogin(proof.into(), masked),
            None => HandshakeMessage::Login(proof.into()),
        };
        Ok(Step::Send(message.bytes()))
    }

    /// Node: verifies the password.
    pub(super) fn verify_login(
        &mut self,
        mut openings: Openings,
        user: String,
        proof: &[u8],
        masked: Option<Fingerprint>,
    ) -> Result<Step, HandshakeError> {
        let (binding, is_encrypted) = self.binding(&openings)?;
        self.claims.fingerprint = masked.map(|fingerprint| fingerprint.masked(&binding));
        let candidates = self.secrets.verifier.digests_of(&user).iter();
        let digest = candidates
            .filter(|digest| self.matches_fingerprint(SecretId::of_password(&user, digest)))
            .find(|digest| binding.verify(digest, proof));
        let digest = *digest.ok_or(HandshakeError::WrongPassword)?;
        let session = Session::new(&binding.key(&digest), &binding, is_encrypted, End::Acceptor);
        let user = Arc::<str>::from(user);
        self.proven = Some(ProvenKey::Password(user.clone(), digest));
        openings.peer.user = Some(user);
        Ok(Step::Done {
            send: Some(HandshakeMessage::Accept(session.accept.into()).bytes()),
            keys: session.keys,
            peer: openings.peer,
            purpose: openings.purpose,
        })
    }

    /// Client: verifies the node.
    pub(super) fn conclude_login(
        openings: Openings,
        session: Session,
        mac: [u8; 32],
    ) -> Result<Step, HandshakeError> {
        // `blake3::Hash` compares in constant time.
        if session.accept != mac {
            return Err(HandshakeError::WrongPassword);
        }
        Ok(Step::Done {
            send: None,
            keys: session.keys,
            peer: openings.peer,
            purpose: openings.purpose,
        })
    }

    /// Completes the key exchange, and returns whether there was one. Only TLS replaces it: a
    /// login never continues in plaintext.
    fn binding(&mut self, openings: &Openings) -> Result<(Binding, bool), HandshakeError> {
        let exchange = self.exchange.take();
        let is_encrypted = exchange.is_some();
        let shared = match exchange {
            Some(exchange) => openings.key.and_then(|theirs| exchange.shared(&theirs)),
            None => Some([0; 32]),
        };
        let shared = shared.ok_or(HandshakeError::Malformed("a login without a key exchange"))?;
        let transcript = openings.transcript;
        Ok((Binding { transcript, shared }, is_encrypted))
    }
}
