//! Encrypts gossip's datagrams and drops those of strangers.
//!
//! Sealed with ChaCha20-Poly1305 under a key derived from the cluster's secret: a byte that tells the form, a nonce, the sealed
//! message. What does not open is dropped and counted. Without a secret the key is one that everybody knows: the format
//! stays one, and the configuration keeps such listeners on loopback.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chitchat::{ChitchatMessage, Deserializable};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use super::sockets::Sockets;
use super::swim::Packet;

/// The largest that UDP carries.
pub(super) const MAX_DATAGRAM: usize = 65_507;

/// Whether datagrams to and from an address are dropped: links cut on purpose.
pub type Blocked = Arc<dyn Fn(&SocketAddr, Way) -> bool + Send + Sync>;

/// Which way a datagram goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// To that address.
    To,
    /// From it.
    From,
}

/// What has come and gone since the start.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    /// Datagrams that did not open.
    pub(super) foreign: AtomicU64,
    /// Bytes sent, without the headers of UDP and IP.
    pub(super) sent_bytes: AtomicU64,
}

/// In which form a datagram speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Chitchat = 1,
    Swim = 2,
}

/// What arrived.
#[derive(Debug)]
pub(super) enum Arrived {
    Chitchat(ChitchatMessage),
    Swim(Packet),
}

/// A node's sockets, and the key to what goes through them.
pub(super) struct Link {
    seal: Seal,
    blocked: Blocked,
    traffic: Arc<Traffic>,
    sockets: Sockets,
}

impl Link {
    pub(super) fn new(
        seal: Seal,
        sockets: Sockets,
        blocked: Blocked,
        traffic: Arc<Traffic>,
    ) -> Link {
        Link {
            seal,
            blocked,
            traffic,
            sockets,
        }
    }

    /// A datagram that does not leave is a datagram lost: gossip lives with that.
    pub(super) async fn send(&self, to: SocketAddr, form: Form, plain: &[u8]) {
        if (self.blocked)(&to, Way::To) {
            return;
        }
        if let Some(datagram) = self.seal.close(form, plain) {
            let length = datagram.len() as u64;
            self.traffic.sent_bytes.fetch_add(length, Ordering::Relaxed);
            let _ = self.sockets.send_to(&datagram, to).await;
        }
    }

    /// The next message, and where it came from. `buffer` has room for a datagram.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> (SocketAddr, Arrived) {
        loop {
            // An error here is the echo of a datagram sent to a port that is closed: nothing is wrong with ours.
            let Ok((length, from)) = self.sockets.recv_from(buffer).await else {
                tokio::task::yield_now().await;
                continue;
            };
            if (self.blocked)(&from, Way::From) {
                continue;
            }
            match self.seal.open(&buffer[..length]).and_then(read) {
                Some(arrived) => return (from, arrived),
                None => {
                    self.traffic.foreign.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    }
}

fn read((form, plain): (Form, Vec<u8>)) -> Option<Arrived> {
    match form {
        Form::Chitchat => {
            let message = ChitchatMessage::deserialize(&mut &plain[..]);
            message.ok().map(Arrived::Chitchat)
        }
        Form::Swim => Packet::decode(&plain).map(Arrived::Swim),
    }
}

/// The cluster's key.
pub(super) struct Seal {
    cipher: LessSafeKey,
    /// `cluster.name`: chitchat's messages have it inside, SWIM's do not open under another.
    cluster: String,
}

impl Seal {
    pub(super) fn new(secret: Option<&str>, cluster: &str) -> Seal {
        let secret = secret.unwrap_or_default();
        let key = blake3::derive_key("rkv 2026 gossip datagrams", secret.as_bytes());
        let key = UnboundKey::new(&CHACHA20_POLY1305, &key).expect("a key of 32 bytes");
        Seal {
            cipher: LessSafeKey::new(key),
            cluster: cluster.to_owned(),
        }
    }

    /// What is not sent, and yet must be the same at both ends.
    fn associated(&self, form: Form) -> Aad<&[u8]> {
        Aad::from(match form {
            Form::Chitchat => &[],
            Form::Swim => self.cluster.as_bytes(),
        })
    }

    fn close(&self, form: Form, plain: &[u8]) -> Option<Vec<u8>> {
        let mut nonce = [0u8; NONCE_LEN];
        getrandom::fill(&mut nonce).ok()?;
        let mut datagram = [&[form as u8][..], &nonce, plain].concat();
        let nonce = Nonce::assume_unique_for_key(nonce);
        let (associated, body) = (self.associated(form), &mut datagram[1 + NONCE_LEN..]);
        let tag = self
            .cipher
            .seal_in_place_separate_tag(nonce, associated, body);
        datagram.extend_from_slice(tag.ok()?.as_ref());
        (datagram.len() <= MAX_DATAGRAM).then_some(datagram)
    }

    fn open(&self, datagram: &[u8]) -> Option<(Form, Vec<u8>)> {
        let (form, rest) = datagram.split_first()?;
        let forms = [Form::Chitchat, Form::Swim];
        let form = forms.into_iter().find(|it| *it as u8 == *form)?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_LEN>()?;
        let (nonce, mut body) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
        let plain = self
            .cipher
            .open_in_place(nonce, self.associated(form), &mut body);
        let length = plain.ok()?.len();
        body.truncate(length);
        Some((form, body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: anybody on the network can tell a cluster who is dead.
    #[test]
    fn only_the_same_secret_opens() {
        for form in [Form::Chitchat, Form::Swim] {
            let datagram = Seal::new(Some("a"), "c").close(form, b"hello").unwrap();
            let open = |datagram: &[u8]| Seal::new(Some("a"), "c").open(datagram);
            assert_eq!(open(&datagram), Some((form, b"hello".to_vec())));
            assert_eq!(Seal::new(Some("b"), "c").open(&datagram), None);
            for at in 0..datagram.len() {
                let mut bent = datagram.clone();
                bent[at] ^= 1;
                assert_eq!(open(&bent), None, "byte {at}");
                assert_eq!(open(&datagram[..at]), None);
            }
        }
    }

    /// Lost without it: nodes of two versions would not hear each other. The bytes are OpenSSL's.
    #[test]
    fn the_format_is_that_of_released_nodes() {
        let chitchat = b"\x01twelve bytes\x76\xd1\x04\xe6\xba\
            \x47\xfe\x7a\x7e\xb8\xf3\x90\x75\xe0\xfd\x97\xc9\x9d\xec\x34\xf7";
        let swim = b"\x02twelve bytes\x76\xd1\x04\xe6\xba\
            \x21\xe8\x41\xee\x3f\x36\xbd\xa7\x65\xb1\xcf\x5c\xb0\x92\x6e\xf7";
        for (form, datagram) in [(Form::Chitchat, chitchat), (Form::Swim, swim)] {
            let opened = Seal::new(Some("a"), "c").open(datagram);
            assert_eq!(opened, Some((form, b"hello".to_vec())));
        }
    }

    /// Lost without it: two clusters without a secret on one machine take each other's nodes for their own.
    #[test]
    fn another_cluster_is_not_heard() {
        let datagram = Seal::new(None, "a").close(Form::Swim, b"hello").unwrap();
        assert_eq!(Seal::new(None, "b").open(&datagram), None);
    }
}
