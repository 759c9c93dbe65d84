//! Lets a node recognise a client that repeats a wrong secret or password.
//!
//! Proofs differ on each connection, so the node cannot tell a repetition from a new guess. A
//! client therefore adds a fingerprint of its credentials, which is constant for one boot of the node.
//!
//! **Invariant:** the node checks a proof only against the secret that has its fingerprint. A
//! repeated fingerprint thus tests no new guess, whatever proof it accompanies.
//!
//! The fingerprint of a password is masked, so that an eavesdropper cannot test guesses against it.
//! That of the client secret reveals no more than its proof.

use rkv_ring::Incarnation;
use serde::{Deserialize, Serialize};

use crate::login::Binding;
use crate::secret_usage::SecretId;

/// A salted hash of a client's credentials.
#[derive(Debug, Clone, Copy, Hash, Serialize, Deserialize)]
pub(crate) struct Fingerprint([u8; 32]);

/// The incarnation and boot ID of the node.
pub(super) type Salt = (Incarnation, u64);

impl Fingerprint {
    pub(super) fn new(secret: SecretId, (incarnation, boot): Salt) -> Fingerprint {
        let salt = [&incarnation.0.to_le_bytes()[..], &boot.to_le_bytes()].concat();
        Fingerprint(secret.salted(&salt).into())
    }

    pub(super) fn is_of(&self, secret: SecretId, salt: Salt) -> bool {
        // `blake3::Hash` compares in constant time.
        blake3::Hash::from_bytes(self.0) == Fingerprint::new(secret, salt).0
    }

    /// Masks or unmasks the fingerprint.
    pub(super) fn masked(self, binding: &Binding) -> Fingerprint {
        let material = [binding.transcript, binding.shared];
        let mask = blake3::derive_key("rkv 2026 fingerprint mask", material.as_flattened());
        Fingerprint(std::array::from_fn(|at| self.0[at] ^ mask[at]))
    }
}
