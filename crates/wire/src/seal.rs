//! Encrypts what follows the handshake, where both ends hold the secret.
//!
//! Each opening message of the handshake carries a fresh X25519 key ([`Exchange`]). Both are part of what the two proofs
//! are over, so only who has the secret can have sent them, and nobody in between can change or remove one. The keys of
//! the connection come from the exchange, the secret and the transcript: who learns the secret later cannot read what was
//! recorded before.
//!
//! What is sent travels in records: the length of the rest (u32, little-endian), the ciphertext, a tag of 16 bytes. The
//! nonce is the record's number, so a record that is changed, left out, repeated or moved does not open, and ends the
//! connection. ChaCha20-Poly1305 has no limit of volume at which a connection would need new keys.
//!
//! Pure but for [`Exchange::draw`]: bytes go in, bytes come out.

use std::fmt;
use std::io::IoSlice;

use bytes::{Buf, BufMut, BytesMut};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::rand::SystemRandom;

/// Most bytes that one record holds.
const MAX_PLAIN: usize = 64 * 1024;
/// Before the ciphertext: its length and the tag's.
const PREFIX: usize = 4;
/// Behind it.
const TAG: usize = 16;

/// One end's part in agreeing on keys; for one handshake.
pub struct Exchange {
    private: EphemeralPrivateKey,
    public: [u8; 32],
}

impl Exchange {
    /// A fresh one. `None`: the system gives no random numbers.
    pub fn draw() -> Option<Exchange> {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).ok()?;
        let public = private.compute_public_key().ok()?;
        let public = public.as_ref().try_into().ok()?;
        Some(Exchange { private, public })
    }

    /// What the other end is told.
    pub(crate) fn public(&self) -> [u8; 32] {
        self.public
    }

    /// The keys of a connection with whoever said `theirs`; `None`: that is no key.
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
    /// Of what this end sends.
    pub(crate) sealer: Sealer,
    /// Of what it receives.
    pub(crate) opener: Opener,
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
            // each has 32 bytes, so their borders are known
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
            sealer: Sealer(Numbered::new(send)),
            opener: Opener(Numbered::new(receive)),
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

/// A key, and how many records it was used for.
struct Numbered {
    key: LessSafeKey,
    next: u64,
}

impl Numbered {
    fn new(key: LessSafeKey) -> Numbered {
        Numbered { key, next: 0 }
    }

    /// Each is used once: 2^64 records are never sent.
    fn nonce(&mut self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.next.to_le_bytes());
        self.next += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Makes records.
pub(crate) struct Sealer(Numbered);

impl Sealer {
    /// Appends one record with the beginning of `parts` to `out`; returns how many bytes of them it holds.
    pub(crate) fn seal(&mut self, parts: &[IoSlice<'_>], out: &mut BytesMut) -> usize {
        let start = out.len();
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        out.reserve(PREFIX + bytes.min(MAX_PLAIN) + TAG);
        out.put_u32_le(0);
        let mut taken = 0;
        for part in parts {
            let some = part.len().min(MAX_PLAIN - taken);
            out.extend_from_slice(&part[..some]);
            taken += some;
        }
        let nonce = self.0.nonce();
        let plain = &mut out[start + PREFIX..];
        let sealed = self
            .0
            .key
            .seal_in_place_separate_tag(nonce, Aad::empty(), plain);
        let tag = sealed.expect("a record is far shorter than what a nonce is good for");
        out.extend_from_slice(tag.as_ref());
        let length = (taken + TAG) as u32;
        out[start..start + PREFIX].copy_from_slice(&length.to_le_bytes());
        taken
    }
}

/// What came is no record of the other end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("what came does not open with the keys of this connection: somebody in between changes it")]
pub(crate) struct Unsealed;

/// Opens records.
pub(crate) struct Opener(Numbered);

impl Opener {
    /// Takes the next record out of `raw` and returns what it holds; `None`: it has not wholly come.
    pub(crate) fn open(&mut self, raw: &mut BytesMut) -> Result<Option<BytesMut>, Unsealed> {
        let Some(prefix) = raw.first_chunk::<PREFIX>() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(*prefix) as usize;
        if !(TAG..=MAX_PLAIN + TAG).contains(&length) {
            return Err(Unsealed);
        }
        if raw.len() < PREFIX + length {
            return Ok(None);
        }
        let mut record = raw.split_to(PREFIX + length);
        record.advance(PREFIX);
        let nonce = self.0.nonce();
        let opened = self.0.key.open_in_place(nonce, Aad::empty(), &mut record);
        let plain = opened.map_err(|_| Unsealed)?.len();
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

    fn sealed(sealer: &mut Sealer, text: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        assert_eq!(sealer.seal(&[IoSlice::new(text)], &mut out), text.len());
        out
    }

    /// Lost without it: values that arrive damaged, or readable on their way.
    #[test]
    fn what_is_sealed_opens_at_the_other_end_and_shows_nothing() {
        let [mut dialler, mut acceptor] = ends([[1; 32]; 2], [[2; 32]; 2]);
        let text = b"a value that nobody else reads";
        for (from, to) in [
            (&mut dialler.sealer, &mut acceptor.opener),
            (&mut acceptor.sealer, &mut dialler.opener),
        ] {
            let mut raw = sealed(from, text);
            let more = sealed(from, b"more");
            assert!(!raw.windows(5).any(|some| some == b"value"));
            let rest = raw.split_off(9);
            assert_eq!(to.open(&mut raw), Ok(None));
            raw.unsplit(rest);
            raw.extend_from_slice(&more);
            assert_eq!(to.open(&mut raw).unwrap().unwrap(), text[..]);
            assert_eq!(to.open(&mut raw).unwrap().unwrap(), b"more"[..]);
            assert_eq!(to.open(&mut raw), Ok(None));
        }
        let large = vec![b'x'; MAX_PLAIN];
        let mut raw = BytesMut::new();
        let parts = [IoSlice::new(&text[..]), IoSlice::new(&large)];
        assert_eq!(dialler.sealer.seal(&parts, &mut raw), MAX_PLAIN);
        let opened = acceptor.opener.open(&mut raw).unwrap().unwrap();
        assert!(opened.starts_with(text) && opened.len() == MAX_PLAIN);
    }

    /// Lost without it: who stands between two nodes changes, repeats or drops what one writes to the other.
    #[test]
    fn nothing_opens_that_was_changed_moved_or_sealed_by_another() {
        let fresh = || ends([[1; 32]; 2], [[2; 32]; 2]);
        let [mut dialler, acceptor] = fresh();
        let mut opener = acceptor.opener;
        let first = sealed(&mut dialler.sealer, b"first");
        let second = sealed(&mut dialler.sealer, b"second");
        assert!(opener.open(&mut first.clone()).is_ok());
        assert_eq!(opener.open(&mut first.clone()), Err(Unsealed), "repeated");
        assert!(opener.open(&mut second.clone()).is_err(), "after a failure");

        for at in 0..first.len() {
            let [mut dialler, mut acceptor] = fresh();
            let mut changed = sealed(&mut dialler.sealer, b"first");
            changed[at] ^= 1;
            let opened = acceptor.opener.open(&mut changed);
            assert!(matches!(opened, Err(Unsealed) | Ok(None)), "{at}");
        }
        for (secrets, transcripts) in [
            ([[1; 32], [9; 32]], [[2; 32]; 2]),
            ([[1; 32]; 2], [[2; 32], [9; 32]]),
        ] {
            let [mut dialler, mut acceptor] = ends(secrets, transcripts);
            let mut raw = sealed(&mut dialler.sealer, b"first");
            assert_eq!(acceptor.opener.open(&mut raw), Err(Unsealed));
        }
        let [mut dialler, _] = fresh();
        let mut raw = sealed(&mut dialler.sealer, b"first");
        assert_eq!(dialler.opener.open(&mut raw), Err(Unsealed), "sent back");
    }

    /// Lost without it: a key that makes the exchange worthless is taken.
    #[test]
    fn a_key_without_a_secret_part_is_refused() {
        let exchange = Exchange::draw().unwrap();
        let agreed = exchange.agree(&[0; 32], &[1; 32], &[2; 32], End::Dialler);
        assert!(agreed.is_none());
    }
}
