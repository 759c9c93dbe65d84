//! Encrypts and authenticates gossip datagrams.
//!
//! A datagram consists of a protocol byte, a nonce and the message, encrypted with
//! ChaCha20-Poly1305 under a key derived from the cluster secret. Datagrams that fail
//! authentication are dropped and counted. During a rotation, a node also decrypts with the key of
//! its secondary secret.
//!
//! Without a secret the key is publicly known. The format stays the same, and the configuration
//! restricts such listeners to loopback.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Instant;

use arc_swap::ArcSwap;
use chitchat::{ChitchatMessage, Deserializable};
use parking_lot::Mutex;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};

use super::segments::{self, MARKER, Senders};
use super::sockets::Sockets;
use super::swim::Packet;

/// Maximum size of a UDP payload.
pub(super) const MAX_DATAGRAM: usize = 65_507;
/// Maximum size of a datagram to a node that reassembles segments. With the IPv6 and UDP headers it
/// fits an MTU of 1,400, which leaves room for a tunnel on an Ethernet.
const MAX_SENT_DATAGRAM: usize = 1_350;
/// Maximum size of such a datagram's content before encryption.
const MAX_PLAIN_BYTES: usize = MAX_SENT_DATAGRAM - 1 - NONCE_LEN - MAX_TAG_LEN;

/// A filter for injected link faults. Returns `true` to drop datagrams to or from an address.
pub type Blocked = Arc<dyn Fn(&SocketAddr, Direction) -> bool + Send + Sync>;

/// The direction of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Outgoing, to the address.
    To,
    /// Incoming, from the address.
    From,
}

/// Traffic counters since startup.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    /// Datagrams that could not be decrypted or decoded.
    pub(super) foreign: AtomicU64,
    /// Bytes sent, excluding UDP and IP headers.
    pub(super) sent_bytes: AtomicU64,
}

/// The protocol of a datagram, encoded as its first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Chitchat = 1,
    Swim = 2,
    /// A part of a longer message. That message starts with the byte of its own protocol.
    Segment = 3,
}

impl Protocol {
    /// Splits `bytes` into the protocol that their first byte names, and the rest.
    fn split_off(bytes: &[u8]) -> Option<(Protocol, &[u8])> {
        let (first, rest) = bytes.split_first()?;
        let protocols = [Protocol::Chitchat, Protocol::Swim, Protocol::Segment];
        let protocol = protocols.into_iter().find(|it| *it as u8 == *first)?;
        Some((protocol, rest))
    }
}

/// A decoded datagram.
#[derive(Debug)]
pub(super) enum Datagram {
    Chitchat(ChitchatMessage),
    Swim(Packet),
}

/// A node's gossip sockets with their cipher.
pub(super) struct Link {
    seal: Cipher,
    blocked: Blocked,
    traffic: Arc<Traffic>,
    sockets: Sockets,
    senders: Mutex<Senders>,
    next_message_id: AtomicU32,
}

impl Link {
    pub(super) fn new(
        seal: Cipher,
        sockets: Sockets,
        blocked: Blocked,
        traffic: Arc<Traffic>,
    ) -> Link {
        Link {
            seal,
            blocked,
            traffic,
            sockets,
            senders: Mutex::default(),
            // Random, so that a peer does not combine the segments of two boots.
            next_message_id: AtomicU32::new(getrandom::u32().unwrap_or_default()),
        }
    }

    /// Returns whether `plain` exceeds one packet, and it is unknown whether the node at `to`
    /// reassembles segments. The caller should send a shorter message, whose reply will show that.
    pub(super) fn is_too_long_for(&self, to: SocketAddr, plain: &[u8]) -> bool {
        plain.len() >= MAX_PLAIN_BYTES && self.reassembles(to).is_none()
    }

    fn reassembles(&self, peer: SocketAddr) -> Option<bool> {
        self.senders.lock().reassembles(Instant::now(), peer)
    }

    /// Encrypts and sends a message, in segments if it is long and the peer supports them. Failures
    /// are ignored, because gossip tolerates loss.
    pub(super) async fn send(&self, to: SocketAddr, protocol: Protocol, plain: &[u8]) {
        if (self.blocked)(&to, Direction::To) {
            return;
        }
        let plain = [plain, &[MARKER]].concat();
        if plain.len() <= MAX_PLAIN_BYTES || self.reassembles(to) != Some(true) {
            return self.send_datagram(to, protocol, &plain).await;
        }
        let id = self.next_message_id.fetch_add(1, Ordering::Relaxed);
        let message = [&[protocol as u8][..], &plain].concat();
        for segment in segments::split(id, &message, MAX_PLAIN_BYTES) {
            self.send_datagram(to, Protocol::Segment, &segment).await;
        }
    }

    async fn send_datagram(&self, to: SocketAddr, protocol: Protocol, plain: &[u8]) {
        if let Some(datagram) = self.seal.close(protocol, plain) {
            let length = datagram.len() as u64;
            self.traffic.sent_bytes.fetch_add(length, Ordering::Relaxed);
            let _ = self.sockets.send_to(&datagram, to).await;
        }
    }

    /// Returns the next valid message and its source address. `buffer` must be large enough for any
    /// datagram.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> (SocketAddr, Datagram) {
        loop {
            // An error here reports an earlier datagram sent to a closed port. This socket is fine.
            let Ok((length, from)) = self.sockets.recv_from(buffer).await else {
                tokio::task::yield_now().await;
                continue;
            };
            if (self.blocked)(&from, Direction::From) {
                continue;
            }
            let arrived = match self.seal.open(&buffer[..length]) {
                Some((Protocol::Segment, segment)) => {
                    let now = Instant::now();
                    let Some(message) = self.senders.lock().reassemble(now, from, &segment) else {
                        continue;
                    };
                    let message = Protocol::split_off(&message);
                    message.and_then(|(protocol, plain)| self.read(from, protocol, plain))
                }
                Some((protocol, plain)) => self.read(from, protocol, &plain),
                None => None,
            };
            match arrived {
                Some(arrived) => return (from, arrived),
                None => {
                    self.traffic.foreign.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    }

    /// Decodes a whole message, and records whether its sender reassembles segments.
    fn read(&self, from: SocketAddr, protocol: Protocol, mut plain: &[u8]) -> Option<Datagram> {
        let rest = &mut plain;
        let message = match protocol {
            Protocol::Chitchat => Datagram::Chitchat(ChitchatMessage::deserialize(rest).ok()?),
            Protocol::Swim => Datagram::Swim(Packet::decode(rest)?),
            Protocol::Segment => return None,
        };
        self.senders
            .lock()
            .record_message(Instant::now(), from, rest);
        Some(message)
    }
}

/// The keys of gossip. Clones share them, and follow a rotation.
#[doc(hidden)]
#[derive(Clone)]
pub struct GossipKeys(Arc<ArcSwap<KeyPair>>);

struct KeyPair {
    primary: LessSafeKey,
    /// Only decrypts.
    secondary: Option<LessSafeKey>,
}

impl GossipKeys {
    pub(crate) fn new(primary: Option<&str>, secondary: Option<&str>) -> GossipKeys {
        let derive = |secret: &str| {
            let key = blake3::derive_key("rkv 2026 gossip datagrams", secret.as_bytes());
            LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("a key of 32 bytes"))
        };
        GossipKeys(Arc::new(ArcSwap::from_pointee(KeyPair {
            primary: derive(primary.unwrap_or_default()),
            secondary: secondary.filter(|secret| !secret.is_empty()).map(derive),
        })))
    }

    /// Puts the keys of `new` into force in all clones.
    pub(crate) fn replace(&self, new: &GossipKeys) {
        self.0.store(new.0.load_full());
    }
}

/// The cipher with the cluster's keys.
pub(super) struct Cipher {
    keys: GossipKeys,
    /// `cluster.name`. Chitchat messages contain it; SWIM packets and segments authenticate it as
    /// associated data.
    cluster: String,
}

impl Cipher {
    pub(super) fn new(secret: Option<&str>, cluster: &str) -> Cipher {
        Cipher {
            keys: GossipKeys::new(secret, None),
            cluster: cluster.to_owned(),
        }
    }

    /// Uses `keys`, if given, instead of the fixed secret.
    pub(super) fn with_keys(self, keys: Option<GossipKeys>) -> Cipher {
        let keys = keys.unwrap_or(self.keys);
        Cipher { keys, ..self }
    }

    /// Returns the associated data, which is not sent but must match on both ends.
    fn associated(&self, protocol: Protocol) -> Aad<Vec<u8>> {
        let cluster = self.cluster.as_bytes();
        Aad::from(match protocol {
            Protocol::Chitchat => Vec::new(),
            Protocol::Swim => cluster.to_vec(),
            // Each protocol needs different data, or its byte could be changed unnoticed.
            Protocol::Segment => [&[protocol as u8], cluster].concat(),
        })
    }

    fn close(&self, protocol: Protocol, plain: &[u8]) -> Option<Vec<u8>> {
        let mut nonce = [0u8; NONCE_LEN];
        getrandom::fill(&mut nonce).ok()?;
        let mut datagram = [&[protocol as u8][..], &nonce, plain].concat();
        let nonce = Nonce::assume_unique_for_key(nonce);
        let (associated, body) = (self.associated(protocol), &mut datagram[1 + NONCE_LEN..]);
        let keys = self.keys.0.load();
        let tag = keys
            .primary
            .seal_in_place_separate_tag(nonce, associated, body);
        datagram.extend_from_slice(tag.ok()?.as_ref());
        (datagram.len() <= MAX_DATAGRAM).then_some(datagram)
    }

    fn open(&self, datagram: &[u8]) -> Option<(Protocol, Vec<u8>)> {
        let (protocol, rest) = Protocol::split_off(datagram)?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_LEN>()?;
        let keys = self.keys.0.load();
        let mut accepted = std::iter::once(&keys.primary).chain(&keys.secondary);
        accepted.find_map(|key| {
            // A failed attempt overwrites its buffer.
            let (nonce, mut body) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
            let plain = key.open_in_place(nonce, self.associated(protocol), &mut body);
            let length = plain.ok()?.len();
            body.truncate(length);
            Some((protocol, body))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decryption_needs_the_same_secret_and_an_intact_datagram() {
        for protocol in [Protocol::Chitchat, Protocol::Swim, Protocol::Segment] {
            let datagram = Cipher::new(Some("a"), "c")
                .close(protocol, b"hello")
                .unwrap();
            let open = |datagram: &[u8]| Cipher::new(Some("a"), "c").open(datagram);
            assert_eq!(open(&datagram), Some((protocol, b"hello".to_vec())));
            assert_eq!(Cipher::new(Some("b"), "c").open(&datagram), None);
            for at in 0..datagram.len() {
                let mut bent = datagram.clone();
                bent[at] ^= 1;
                assert_eq!(open(&bent), None, "byte {at}");
                assert_eq!(open(&datagram[..at]), None);
            }
        }
    }

    #[test]
    fn secondary_secret_only_decrypts_until_it_is_retired() {
        let keys = GossipKeys::new(Some("new"), Some("old"));
        let rotating = Cipher::new(None, "c").with_keys(Some(keys.clone()));
        let [old, new] = ["old", "new"].map(|secret| Cipher::new(Some(secret), "c"));
        let reaches = |from: &Cipher, to: &Cipher| {
            let datagram = from.close(Protocol::Swim, b"hello").unwrap();
            to.open(&datagram) == Some((Protocol::Swim, b"hello".to_vec()))
        };
        assert!(reaches(&old, &rotating) && reaches(&new, &rotating));
        assert!(reaches(&rotating, &new) && !reaches(&rotating, &old));
        keys.replace(&GossipKeys::new(Some("new"), None));
        assert!(reaches(&new, &rotating) && !reaches(&old, &rotating));
    }

    /// The test vectors were generated with OpenSSL.
    #[test]
    fn datagram_format_matches_released_versions() {
        let chitchat = b"\x01twelve bytes\x76\xd1\x04\xe6\xba\
            \x47\xfe\x7a\x7e\xb8\xf3\x90\x75\xe0\xfd\x97\xc9\x9d\xec\x34\xf7";
        let swim = b"\x02twelve bytes\x76\xd1\x04\xe6\xba\
            \x21\xe8\x41\xee\x3f\x36\xbd\xa7\x65\xb1\xcf\x5c\xb0\x92\x6e\xf7";
        for (protocol, datagram) in [(Protocol::Chitchat, chitchat), (Protocol::Swim, swim)] {
            let opened = Cipher::new(Some("a"), "c").open(datagram);
            assert_eq!(opened, Some((protocol, b"hello".to_vec())));
        }
    }

    #[tokio::test]
    async fn older_version_gets_a_long_message_in_one_datagram() {
        let bind = || tokio::net::UdpSocket::bind("127.0.0.1:0");
        let (mine, older) = (bind().await.unwrap(), bind().await.unwrap());
        let (my_address, to) = (mine.local_addr().unwrap(), older.local_addr().unwrap());
        let cipher = || Cipher::new(None, "c");
        let sockets = Sockets::beside(mine).await;
        let link = Link::new(cipher(), sockets, Arc::new(|_, _| false), Arc::default());
        let (long, mut buffer) = ([7; 3_000], vec![0; MAX_DATAGRAM]);
        assert!(link.is_too_long_for(to, &long));

        let unmarked = chitchat::Serializable::serialize_to_vec(&ChitchatMessage::BadCluster);
        let datagram = cipher().close(Protocol::Chitchat, &unmarked).unwrap();
        older.send_to(&datagram, my_address).await.unwrap();
        link.receive(&mut buffer).await;
        assert!(!link.is_too_long_for(to, &long));
        link.send(to, Protocol::Chitchat, &long).await;
        let length = older.recv(&mut buffer).await.unwrap();
        let (protocol, plain) = cipher().open(&buffer[..length]).unwrap();
        assert!(protocol == Protocol::Chitchat && plain.starts_with(&long));
    }

    #[test]
    fn swim_packet_of_another_cluster_is_rejected_without_a_secret() {
        let datagram = Cipher::new(None, "a")
            .close(Protocol::Swim, b"hello")
            .unwrap();
        assert_eq!(Cipher::new(None, "b").open(&datagram), None);
    }
}
