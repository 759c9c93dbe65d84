//! Password authentication of a client as an ACL user, as part of the
//! [handshake](crate::handshake).
//!
//! ```text
//! client                                       node
//! Hello (user name, nonce, X25519 key)   ->
//!                                        <-    Challenge (user name, nonce, X25519 key)
//! Login (masked password)                ->
//!                                        <-    Accept (MAC)
//! ```
//!
//! A node may know only the SHA-256 digest of a password, as in a Redis ACL file. Both ends derive
//! a connection key from that digest, the transcript and the X25519 result. The client masks its
//! password with this key; the node unmasks it and compares its digest. As with the client proof
//! of SCRAM (RFC 5802), the digest alone is not enough to log in.
//!
//! An eavesdropper lacks the X25519 result and cannot test guesses. An attacker who impersonates
//! a node can test guesses offline, unless the client verifies the node's TLS certificate. Over
//! TLS there is no X25519 exchange, and its result counts as zero.

use std::collections::BTreeMap;
use std::fmt;

use ring::digest::{SHA256, digest};

use crate::handshake::Remote;
use crate::secret_usage::SecretId;

/// Maximum length of a password. Every proof is padded to it, which hides the actual length.
pub const MAX_PASSWORD_BYTES: usize = 512;
/// Length of a proof: the password's length as a little-endian `u16`, then the padded password.
const PROOF_BYTES: usize = 2 + MAX_PASSWORD_BYTES;

/// The user as which a node logs in to the other site of a primary and standby pair. The name of an
/// ACL user cannot contain a space.
pub const STANDBY_USER: &str = "rkv standby";

/// The SHA-256 digest of a password.
pub type PasswordDigest = [u8; 32];

/// Returns the digest that a node needs to verify `password`.
pub fn password_digest(password: &[u8]) -> PasswordDigest {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(digest(&SHA256, password).as_ref());
    bytes
}

/// The addresses from which a node accepts logins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LoginScope {
    /// None.
    #[default]
    Nowhere,
    /// Loopback addresses.
    Loopback,
    /// All.
    Anywhere,
}

impl LoginScope {
    pub(crate) fn includes(self, remote: Remote) -> bool {
        match self {
            LoginScope::Nowhere => false,
            LoginScope::Loopback => remote == Remote::Loopback,
            LoginScope::Anywhere => true,
        }
    }
}

/// A client's user name and password.
#[derive(Clone)]
pub struct Credentials {
    user: String,
    password: String,
}

impl Credentials {
    /// Returns `None` if the name is empty or longer than [`MAX_TEXT`](crate::handshake::MAX_TEXT),
    /// or if the password is longer than [`MAX_PASSWORD_BYTES`].
    pub fn new(user: String, password: String) -> Option<Credentials> {
        let is_valid = (1..=crate::handshake::MAX_TEXT).contains(&user.len())
            && password.len() <= MAX_PASSWORD_BYTES;
        is_valid.then_some(Credentials { user, password })
    }

    /// Returns the credentials of [`STANDBY_USER`]. The password is derived from `secret`, which the
    /// other end therefore does not learn.
    pub fn of_standby(secret: Option<&str>) -> Credentials {
        let secret = secret.unwrap_or_default().as_bytes();
        let key = blake3::derive_key("rkv 2026 password of a standby", secret);
        Credentials {
            user: STANDBY_USER.to_owned(),
            password: blake3::Hash::from_bytes(key).to_string(),
        }
    }

    pub(crate) fn user(&self) -> &str {
        &self.user
    }

    pub(crate) fn digest(&self) -> PasswordDigest {
        password_digest(self.password.as_bytes())
    }

    /// Returns the ID under which a node records logins with these credentials.
    #[doc(hidden)]
    pub fn id(&self) -> SecretId {
        SecretId::of_password(&self.user, &self.digest())
    }

    /// Returns the connection key and the proof to send.
    pub(crate) fn prove(&self, binding: &Binding) -> ([u8; 32], Vec<u8>) {
        let password = self.password.as_bytes();
        let key = binding.key(&self.digest());
        let mut proof = (password.len() as u16).to_le_bytes().to_vec();
        proof.extend_from_slice(password);
        proof.resize(PROOF_BYTES, 0);
        apply_mask(&key, &mut proof);
        (key, proof)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({}, ***)", self.user)
    }
}

/// The users that a node lets log in.
#[derive(Clone, Default)]
pub struct Verifier {
    /// The digests of each user's passwords, by user name.
    pub digests: BTreeMap<String, Vec<PasswordDigest>>,
    /// The addresses from which they may log in.
    pub scope: LoginScope,
}

impl Verifier {
    /// Also accepts [`Credentials::of_standby`], from wherever nodes may connect. Each call adds
    /// a secret.
    pub fn with_standby(mut self, secret: Option<&str>) -> Verifier {
        let Credentials { user, password } = Credentials::of_standby(secret);
        let digests = self.digests.entry(user).or_default();
        digests.push(password_digest(password.as_bytes()));
        self
    }

    /// Returns the digests of the passwords of `user`.
    pub(crate) fn digests_of(&self, user: &str) -> &[PasswordDigest] {
        self.digests.get(user).map_or(&[], Vec::as_slice)
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Verifier({:?}, {:?})", self.digests.keys(), self.scope)
    }
}

/// The values that tie a proof to one connection.
pub(crate) struct Binding {
    /// The digest of both opening messages.
    pub(crate) transcript: [u8; 32],
    /// The X25519 result.
    pub(crate) shared: [u8; 32],
}

impl Binding {
    /// Returns the connection key for a password.
    pub(crate) fn key(&self, digest: &PasswordDigest) -> [u8; 32] {
        let material = [*digest, self.transcript, self.shared];
        blake3::derive_key(
            "rkv 2026 login key of a connection",
            material.as_flattened(),
        )
    }

    /// Returns whether `proof` contains the password that has the digest `expected`.
    pub(crate) fn verify(&self, expected: &PasswordDigest, proof: &[u8]) -> bool {
        let Ok(mut plain) = <[u8; PROOF_BYTES]>::try_from(proof) else {
            return false;
        };
        apply_mask(&self.key(expected), &mut plain);
        let length = usize::from(u16::from_le_bytes([plain[0], plain[1]]));
        let Some((password, padding)) = plain[2..].split_at_checked(length) else {
            return false;
        };
        // Unchecked padding would reveal the length to an attacker who flips bits in transit.
        let is_padded = padding.iter().all(|byte| *byte == 0);
        // `blake3::Hash` compares in constant time.
        let matches = blake3::Hash::from_bytes(password_digest(password)) == *expected;
        is_padded && matches
    }
}

/// Masks or unmasks a proof.
fn apply_mask(key: &[u8; 32], proof: &mut [u8]) {
    let mut mask = [0; PROOF_BYTES];
    let mut hasher = blake3::Hasher::new_derive_key("rkv 2026 login password mask");
    hasher.update(key).finalize_xof().fill(&mut mask);
    for (byte, mask) in proof.iter_mut().zip(mask) {
        *byte ^= mask;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BINDING: Binding = Binding {
        transcript: [1; 32],
        shared: [2; 32],
    };

    fn verify(user: &str, binding: &Binding, proof: &[u8]) -> Option<PasswordDigest> {
        let digests = vec![password_digest(b"old"), password_digest(b"new")];
        let verifier = Verifier {
            digests: [("ann".to_owned(), digests)].into(),
            scope: LoginScope::Anywhere,
        };
        let mut digests = verifier.digests_of(user).iter().copied();
        digests.find(|digest| binding.verify(digest, proof))
    }

    fn prove(password: &str) -> ([u8; 32], Vec<u8>) {
        let credentials = Credentials::new("ann".into(), password.into());
        credentials.unwrap().prove(&BINDING)
    }

    #[test]
    fn any_password_of_the_user_is_accepted_and_no_other() {
        for password in ["old", "new"] {
            let (key, proof) = prove(password);
            let digest = verify("ann", &BINDING, &proof).unwrap();
            assert_eq!(BINDING.key(&digest), key);
            assert_eq!(verify("bob", &BINDING, &proof), None);
        }
        for password in ["", "ne", "new\0"] {
            assert_eq!(verify("ann", &BINDING, &prove(password).1), None);
        }
    }

    #[test]
    fn modified_or_replayed_proof_is_rejected() {
        let (_, proof) = prove("new");
        for at in 0..proof.len() {
            let mut modified = proof.clone();
            modified[at] ^= 1;
            assert_eq!(verify("ann", &BINDING, &modified), None);
            assert_eq!(verify("ann", &BINDING, &proof[..at]), None);
        }
        for (transcript, shared) in [([9; 32], BINDING.shared), (BINDING.transcript, [9; 32])] {
            let other = Binding { transcript, shared };
            assert_eq!(verify("ann", &other, &proof), None);
        }
    }

    #[test]
    fn digest_alone_does_not_log_in() {
        let digest = password_digest(b"new");
        let mut proof = [&32_u16.to_le_bytes()[..], &digest].concat();
        proof.resize(PROOF_BYTES, 0);
        apply_mask(&BINDING.key(&digest), &mut proof);
        assert_eq!(verify("ann", &BINDING, &proof), None);
    }
}
