//! Encryption of a connection after the handshake, used if both ends have the secret.
//!
//! Each opening message of the handshake carries an ephemeral X25519 key ([`Exchange`]). The
//! handshake's MACs cover both keys, so a man in the middle can neither replace nor remove one. The
//! connection keys are derived from the X25519 result, the secret and the transcript. This gives
//! forward secrecy: learning the secret later does not reveal recorded traffic.
//!
//! Data is sent in ChaCha20-Poly1305 records:
//!
//! ```text
//! length of the rest (u32, little-endian) | ciphertext | tag (16 bytes)
//! ```
//!
//! The nonce is the record's sequence number, so a modified, dropped, replayed or reordered record
//! fails to decrypt and closes the connection. The cipher has no data limit that would require
//! rekeying.
//!
//! This module performs no I/O, except that [`Exchange::draw`] uses the system's random numbers.

use std::fmt;
use std::io::IoSlice;

use bytes::{Buf, BufMut, BytesMut};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::rand::SystemRandom;

/// Maximum plaintext size of a record.
const MAX_PLAINTEXT_BYTES: usize = 64 * 1024;
/// Size of the length prefix, whose value counts the ciphertext and the tag.
const PREFIX_BYTES: usize = 4;
/// Size of the authentication tag.
const TAG_BYTES: usize = 16;

/// An ephemeral X25519 key pair for one handshake.
pub struct Exchange {
    private: EphemeralPrivateKey,
    public: [u8; 32],
}

impl Exchange {
    /// Generates a key pair. Returns `None` if the system's random number generator fails.
    pub fn draw() -> Option<Exchange> {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).ok()?;
        let public = private.compute_public_key().ok()?;
        let public = public.as_ref().try_into().ok()?;
        Some(Exchange { private, public })
    }

    /// Returns the public key.
    pub(crate) fn public(&self) -> [u8; 32] {
        self.public
    }

    /// Derives the connection keys from the other end's public key. Returns `None` if `theirs` is
    /// invalid.
    pub(crate) fn agree(
        self,
        theirs: &[u8; 32],
        secret: &[u8; 32],
        transcript: &[u8; 32],
        end: End,
    ) -> Option<Keys> {
        Some(Keys::derive(secret, transcript, &self.shared(theirs)?, end))
    }

    /// Returns the X25519 result, or `None` if `theirs` is not a valid key.
    pub(crate) fn shared(self, theirs: &[u8; 32]) -> Option<[u8; 32]> {
        let theirs = UnparsedPublicKey::new(&X25519, theirs);
        agree_ephemeral(self.private, &theirs, |shared| shared.try_into().ok()).ok()?
    }
}

impl fmt::Debug for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Exchange(***)")
    }
}

/// Which end of a connection this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Dialler,
    Acceptor,
}

/// The keys of one end of one connection.
pub struct Keys {
    /// Encrypts outgoing data.
    pub(crate) encryptor: Encryptor,
    /// Decrypts incoming data.
    pub(crate) decryptor: Decryptor,
}

impl Keys {
    /// Derives the keys of one end from a secret, the transcript and the X25519 result.
    pub(crate) fn derive(
        secret: &[u8; 32],
        transcript: &[u8; 32],
        shared: &[u8; 32],
        end: End,
    ) -> Keys {
        let key = |context| {
            let mut hasher = blake3::Hasher::new_derive_key(context);
            // All inputs have 32 bytes, so their concatenation is unambiguous.
            hasher.update(secret).update(transcript).update(shared);
            key(hasher.finalize().as_bytes())
        };
        let from_dialler = key("rkv 2026 key of what the dialler of a connection sends");
        let from_acceptor = key("rkv 2026 key of what the acceptor of a connection sends");
        let (send, receive) = match end {
            End::Dialler => (from_dialler, from_acceptor),
            End::Acceptor => (from_acceptor, from_dialler),
        };
        Keys {
            encryptor: Encryptor(SequencedKey::new(send)),
            decryptor: Decryptor(SequencedKey::new(receive)),
        }
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys(***)")
    }
}

fn key(bytes: &[u8; 32]) -> LessSafeKey {
    let key = UnboundKey::new(&CHACHA20_POLY1305, bytes);
    LessSafeKey::new(key.expect("a key of this cipher has 32 bytes"))
}

/// A key and the sequence number of its next record.
struct SequencedKey {
    key: LessSafeKey,
    next: u64,
}

impl SequencedKey {
    fn new(key: LessSafeKey) -> SequencedKey {
        SequencedKey { key, next: 0 }
    }

    /// Returns the next nonce. None repeats, because no connection carries 2^64 records.
    fn nonce(&mut self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.next.to_le_bytes());
        self.next += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Encrypts records.
pub(crate) struct Encryptor(SequencedKey);

impl Encryptor {
    /// Encrypts as much of `parts` as fits into one record and appends it to `out`. Returns the
    /// number of plaintext bytes consumed.
    pub(crate) fn encrypt(&mut self, parts: &[IoSlice<'_>], out: &mut BytesMut) -> usize {
        let start = out.len();
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        out.reserve(PREFIX_BYTES + bytes.min(MAX_PLAINTEXT_BYTES) + TAG_BYTES);
        out.put_u32_le(0);
        let mut taken = 0;
        for part in parts {
            let chunk = part.len().min(MAX_PLAINTEXT_BYTES - taken);
            out.extend_from_slice(&part[..chunk]);
            taken += chunk;
        }
        let nonce = self.0.nonce();
        let plain = &mut out[start + PREFIX_BYTES..];
        let encrypted = self
            .0
            .key
            .seal_in_place_separate_tag(nonce, Aad::empty(), plain);
        let tag = encrypted.expect("records are far below the cipher's size limit");
        out.extend_from_slice(tag.as_ref());
        let length = (taken + TAG_BYTES) as u32;
        out[start..start + PREFIX_BYTES].copy_from_slice(&length.to_le_bytes());
        taken
    }
}

/// A record failed authentication or has an invalid length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("failed to decrypt a record: the data was modified in transit")]
pub(crate) struct DecryptError;

/// Decrypts records.
pub(crate) struct Decryptor(SequencedKey);

impl Decryptor {
    /// Removes the next record from `raw` and returns its plaintext, or `None` if it is incomplete.
    pub(crate) fn decrypt(&mut self, raw: &mut BytesMut) -> Result<Option<BytesMut>, DecryptError> {
        let Some(prefix) = raw.first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(*prefix) as usize;
        if !(TAG_BYTES..=MAX_PLAINTEXT_BYTES + TAG_BYTES).contains(&length) {
            return Err(DecryptError);
        }
        if raw.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        let mut record = raw.split_to(PREFIX_BYTES + length);
        record.advance(PREFIX_BYTES);
        let nonce = self.0.nonce();
        let decrypted = self.0.key.open_in_place(nonce, Aad::empty(), &mut record);
        let plain = decrypted.map_err(|_| DecryptError)?.len();
        record.truncate(plain);
        Ok(Some(record))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ends(secrets: [[u8; 32]; 2], transcripts: [[u8; 32]; 2]) -> [Keys; 2] {
        let [dialler, acceptor] = [(); 2].map(|()| Exchange::draw().unwrap());
        let publics = [dialler.public(), acceptor.public()];
        let [secret, other] = &secrets;
        let dialler = dialler.agree(&publics[1], secret, &transcripts[0], End::Dialler);
        let acceptor = acceptor.agree(&publics[0], other, &transcripts[1], End::Acceptor);
        [dialler.unwrap(), acceptor.unwrap()]
    }

    fn encrypted(encryptor: &mut Encryptor, text: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        assert_eq!(
            encryptor.encrypt(&[IoSlice::new(text)], &mut out),
            text.len()
        );
        out
    }

    #[test]
    fn records_round_trip_and_hide_the_plaintext() {
        let [mut dialler, mut acceptor] = ends([[1; 32]; 2], [[2; 32]; 2]);
        let text = b"a value that nobody else reads";
        for (from, to) in [
            (&mut dialler.encryptor, &mut acceptor.decryptor),
            (&mut acceptor.encryptor, &mut dialler.decryptor),
        ] {
            let mut raw = encrypted(from, text);
            let more = encrypted(from, b"more");
            assert!(!raw.windows(5).any(|chunk| chunk == b"value"));
            let rest = raw.split_off(9);
            assert_eq!(to.decrypt(&mut raw), Ok(None));
            raw.unsplit(rest);
            raw.extend_from_slice(&more);
            assert_eq!(to.decrypt(&mut raw).unwrap().unwrap(), text[..]);
            assert_eq!(to.decrypt(&mut raw).unwrap().unwrap(), b"more"[..]);
            assert_eq!(to.decrypt(&mut raw), Ok(None));
        }
        let large = vec![b'x'; MAX_PLAINTEXT_BYTES];
        let mut raw = BytesMut::new();
        let parts = [IoSlice::new(&text[..]), IoSlice::new(&large)];
        assert_eq!(
            dialler.encryptor.encrypt(&parts, &mut raw),
            MAX_PLAINTEXT_BYTES
        );
        let decrypted = acceptor.decryptor.decrypt(&mut raw).unwrap().unwrap();
        assert!(decrypted.starts_with(text) && decrypted.len() == MAX_PLAINTEXT_BYTES);
    }

    #[test]
    fn modified_replayed_and_foreign_records_are_rejected() {
        let fresh = || ends([[1; 32]; 2], [[2; 32]; 2]);
        let [mut dialler, acceptor] = fresh();
        let mut decryptor = acceptor.decryptor;
        let first = encrypted(&mut dialler.encryptor, b"first");
        let second = encrypted(&mut dialler.encryptor, b"second");
        assert!(decryptor.decrypt(&mut first.clone()).is_ok());
        assert_eq!(
            decryptor.decrypt(&mut first.clone()),
            Err(DecryptError),
            "replayed"
        );
        assert!(
            decryptor.decrypt(&mut second.clone()).is_err(),
            "after a failure"
        );

        for at in 0..first.len() {
            let [mut dialler, mut acceptor] = fresh();
            let mut changed = encrypted(&mut dialler.encryptor, b"first");
            changed[at] ^= 1;
            let decrypted = acceptor.decryptor.decrypt(&mut changed);
            assert!(matches!(decrypted, Err(DecryptError) | Ok(None)), "{at}");
        }
        for (secrets, transcripts) in [
            ([[1; 32], [9; 32]], [[2; 32]; 2]),
            ([[1; 32]; 2], [[2; 32], [9; 32]]),
        ] {
            let [mut dialler, mut acceptor] = ends(secrets, transcripts);
            let mut raw = encrypted(&mut dialler.encryptor, b"first");
            assert_eq!(acceptor.decryptor.decrypt(&mut raw), Err(DecryptError));
        }
        let [mut dialler, _] = fresh();
        let mut raw = encrypted(&mut dialler.encryptor, b"first");
        assert_eq!(
            dialler.decryptor.decrypt(&mut raw),
            Err(DecryptError),
            "reflected"
        );
    }

    #[test]
    fn low_order_public_key_is_rejected() {
        let exchange = Exchange::draw().unwrap();
        let agreed = exchange.agree(&[0; 32], &[1; 32], &[2; 32], End::Dialler);
        assert!(agreed.is_none());
    }
}
