//! The driver for chitchat, the gossip protocol of small clusters.
//!
//! Every message lists every node, so total traffic grows with the square of the cluster size. A
//! node publishes one small value. Chitchat silently stalls on a value that does not fit in a
//! datagram, so oversized values are rejected here.
//!
//! Chitchat treats each boot as a node, and would list a dead one until it expires. Every node that
//! starts in the meantime would learn of it and list it anew. The digests that this node sends
//! therefore omit each dead boot that has a successor.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, ChitchatMessage, Deserializable,
    FailureDetectorConfig, Serializable, spawn_chitchat,
};
use rkv_storage::stall_factor;
use tokio::sync::mpsc;

use super::Published;
use super::encryption::{Link, Protocol};
use super::listener::NodeState;
use super::swim::NodeBoot;

/// The only key in a node's chitchat state.
const KEY: &str = "rkv";
/// Maximum size of the encoded value. A larger one could fill a datagram and silently block all
/// later updates.
const MAX_VALUE_BYTES: usize = 8 << 10;
/// The phi accrual threshold: the silence, in multiples of the mean heartbeat interval, after which
/// a node is suspected. Heartbeats arrive at least once per 100 ms round, and twice in a very small
/// cluster. Detection therefore takes 0.8 to 1.8 s, which tolerates short stalls on a busy host.
const PHI: f64 = 16.0;
/// Number of rounds for which chitchat remembers and contacts a dead boot. Members and seeds are
/// contacted for as long as they are down (`dns.rs`).
const DEAD_RETENTION_ROUNDS: u32 = 100;
/// A digest's entry that reports no heartbeat, and asks for no state.
const UP_TO_DATE: [u64; 3] = [0, 0, u64::MAX];
/// Maximum number of datagrams queued for chitchat. Further ones are dropped, as a network might.
/// This is a few rounds' worth. With a long queue, a node that is short of CPU answers outdated
/// digests, whose larger deltas slow it down further.
const MAX_QUEUED_DATAGRAMS: usize = 32;

/// The heartbeat, the last collected version and the latest version of each boot.
type Digest = BTreeMap<ChitchatId, [u64; 3]>;

/// A running chitchat instance. It stops when dropped.
pub(super) struct ChitchatDriver {
    handle: ChitchatHandle,
    inbox: mpsc::Sender<(SocketAddr, ChitchatMessage)>,
    /// Set while chitchat is inactive. It is muted rather than stopped, because peers would ignore
    /// a second instance with the same generation.
    is_silent: Arc<AtomicBool>,
    /// The dead boots of which a later generation is known, as of the last round.
    past_boots: Arc<parking_lot::Mutex<BTreeSet<ChitchatId>>>,
    /// The encoded and the decoded value of each node. Values are read every round and rarely
    /// change.
    decoded: parking_lot::Mutex<BTreeMap<ChitchatId, (String, Arc<Published>)>>,
}

impl ChitchatDriver {
    pub(super) async fn start(
        me: &NodeBoot,
        cluster: &str,
        interval: Duration,
        published: &Published,
        link: &Arc<Link>,
    ) -> anyhow::Result<ChitchatDriver> {
        let (inbox, arrived) = mpsc::channel(MAX_QUEUED_DATAGRAMS);
        let is_silent = Arc::new(AtomicBool::new(false));
        let id = ChitchatId::new(me.name.as_str(), me.generation, me.address);
        let past_boots = Arc::new(parking_lot::Mutex::default());
        let socket = ChitchatSocket {
            me: id.clone(),
            past_boots: past_boots.clone(),
            link: link.clone(),
            arrived,
            is_silent: is_silent.clone(),
        };
        let config = ChitchatConfig {
            chitchat_id: id,
            cluster_id: cluster.to_owned(),
            gossip_interval: interval,
            listen_addr: me.address,
            // The runner contacts the seeds, so that chitchat never waits for DNS.
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig {
                phi_threshold: PHI * f64::from(stall_factor::get()),
                sampling_window_size: 100,
                max_interval: interval * 20,
                initial_interval: interval,
                dead_node_grace_period: interval * DEAD_RETENTION_ROUNDS,
            },
            marked_for_deletion_grace_period: interval * DEAD_RETENTION_ROUNDS,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };
        let first = vec![(KEY.to_owned(), encode(published)?)];
        let transport = SingleUseTransport(parking_lot::Mutex::new(Some(socket)));
        Ok(ChitchatDriver {
            handle: spawn_chitchat(config, first, &transport).await?,
            inbox,
            is_silent,
            past_boots,
            decoded: parking_lot::Mutex::default(),
        })
    }

    /// Returns whether chitchat is active.
    pub(super) fn is_active(&self) -> bool {
        !self.is_silent.load(Ordering::Relaxed)
    }

    pub(super) fn set_active(&self, is_on: bool) {
        self.is_silent.store(!is_on, Ordering::Relaxed);
    }

    /// Resolves when chitchat's task exits. The task may panic on a malformed message, which would
    /// silently end failure detection.
    pub(super) async fn failure(&self) -> anyhow::Error {
        match self.handle.termination_watcher().await {
            Ok(()) => anyhow::anyhow!("chitchat stopped unexpectedly"),
            Err(error) => error,
        }
    }

    #[cfg(test)]
    pub(super) fn end(&self) {
        self.handle.abort();
    }

    pub(super) fn hear(&self, from: SocketAddr, message: ChitchatMessage) {
        let _ = self.inbox.try_send((from, message));
    }

    pub(super) fn greet(&self, address: SocketAddr) {
        let _ = self.handle.gossip(address);
    }

    pub(super) async fn publish(&self, published: &Published) -> anyhow::Result<()> {
        let value = encode(published)?;
        let set = self.handle.with_chitchat(|chat| {
            chat.self_node_state().set(KEY, &value);
        });
        set.await;
        Ok(())
    }

    /// Returns the known state of all nodes, including this one, and updates the list of past
    /// boots.
    pub(super) async fn heard(&self) -> BTreeMap<NodeBoot, NodeState> {
        let look = self.handle.with_chitchat(|chat| {
            let alive: BTreeSet<ChitchatId> = chat.live_nodes().cloned().collect();
            let nodes = chat.node_states();
            // The IDs are ordered by name, and then by generation.
            let with_next = nodes.keys().zip(nodes.keys().skip(1));
            let past =
                with_next.filter(|(id, next)| id.node_id == next.node_id && !alive.contains(*id));
            *self.past_boots.lock() = past.map(|(id, _)| id.clone()).collect();
            let mut decoded = self.decoded.lock();
            decoded.retain(|id, (value, _)| {
                nodes.get(id).and_then(|state| state.get(KEY)) == Some(value.as_str())
            });
            let heard = nodes.iter().filter_map(|(id, state)| {
                let published = match decoded.get(id) {
                    Some((_, published)) => published.clone(),
                    None => {
                        let value = state.get(KEY)?;
                        let published = Arc::new(decode(value)?);
                        decoded.insert(id.clone(), (value.to_owned(), published.clone()));
                        published
                    }
                };
                let start = NodeBoot {
                    name: (&*id.node_id).into(),
                    generation: id.generation_id,
                    address: id.gossip_advertise_addr,
                };
                let heard = NodeState {
                    published,
                    is_alive: alive.contains(id),
                };
                Some((start, heard))
            });
            heard.collect()
        });
        look.await
    }
}

/// A chitchat transport that hands out its share of this node's socket exactly once.
struct SingleUseTransport(parking_lot::Mutex<Option<ChitchatSocket>>);

#[async_trait]
impl Transport for SingleUseTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let voice = self.0.lock().take();
        let voice = voice.ok_or_else(|| anyhow::anyhow!("the gossip socket is already in use"))?;
        Ok(Box::new(voice))
    }
}

struct ChitchatSocket {
    me: ChitchatId,
    past_boots: Arc<parking_lot::Mutex<BTreeSet<ChitchatId>>>,
    link: Arc<Link>,
    arrived: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
    is_silent: Arc<AtomicBool>,
}

#[async_trait]
impl Socket for ChitchatSocket {
    async fn send(&mut self, to: SocketAddr, mut message: ChitchatMessage) -> anyhow::Result<()> {
        if self.is_silent.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.edit_past_boots(&mut message, |digest, id| {
            digest.remove(id);
        })?;
        let mut plain = message.serialize_to_vec();
        if self.link.is_too_long_for(to, &plain) {
            edit_digest(&mut message, |digest| digest.retain(|id, _| *id == self.me))?;
            plain = message.serialize_to_vec();
        }
        self.link.send(to, Protocol::Chitchat, &plain).await;
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let Some((from, mut message)) = self.arrived.recv().await else {
            // Gossip is shutting down, and chitchat will be dropped with it.
            return std::future::pending().await;
        };
        // Chitchat would send the state of every boot that the peer's digest omits.
        self.edit_past_boots(&mut message, |digest, id| {
            digest.entry(id.clone()).or_insert(UP_TO_DATE);
        })?;
        Ok((from, message))
    }
}

impl ChitchatSocket {
    /// Calls `edit` with the digest of `message`, once for each past boot.
    fn edit_past_boots(
        &self,
        message: &mut ChitchatMessage,
        edit: impl Fn(&mut Digest, &ChitchatId),
    ) -> anyhow::Result<()> {
        let past_boots = self.past_boots.lock();
        if past_boots.is_empty() {
            return Ok(());
        }
        edit_digest(message, |digest| {
            for id in past_boots.iter() {
                edit(digest, id);
            }
        })
    }
}

/// Edits the digest of `message`, if it has one.
///
/// Chitchat's own type is opaque, so this goes through its encoding: a count, and then the entries.
fn edit_digest(
    message: &mut ChitchatMessage,
    edit: impl FnOnce(&mut Digest),
) -> anyhow::Result<()> {
    let (ChitchatMessage::Syn { digest, .. } | ChitchatMessage::SynAck { digest, .. }) = message
    else {
        return Ok(());
    };
    let encoded = digest.serialize_to_vec();
    let rest = &mut &encoded[..];
    let mut entries = Digest::new();
    for _ in 0..u16::deserialize(rest)? {
        let id = ChitchatId::deserialize(rest)?;
        let mut next = || u64::deserialize(rest);
        entries.insert(id, [next()?, next()?, next()?]);
    }
    edit(&mut entries);
    let mut encoded = u16::try_from(entries.len())?.serialize_to_vec();
    for (id, counters) in &entries {
        id.serialize(&mut encoded);
        for counter in counters {
            counter.serialize(&mut encoded);
        }
    }
    *digest = Deserializable::deserialize(&mut &encoded[..])?;
    Ok(())
}

fn encode(published: &Published) -> anyhow::Result<String> {
    let bytes = published.encode()?;
    let value: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
    anyhow::ensure!(
        value.len() <= MAX_VALUE_BYTES,
        "the published state has {} bytes, which exceeds the gossip limit of {MAX_VALUE_BYTES}",
        value.len()
    );
    Ok(value)
}

fn decode(value: &str) -> Option<Published> {
    let digits = value.as_bytes();
    let pairs = digits.chunks(2).map(|pair| {
        let pair = std::str::from_utf8(pair).ok()?;
        u8::from_str_radix(pair, 16).ok()
    });
    let bytes: Option<Vec<u8>> = pairs.collect();
    Published::decode(&bytes?)
}
