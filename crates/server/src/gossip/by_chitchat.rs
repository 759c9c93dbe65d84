//! Carries chitchat, the form in which the nodes of a small cluster gossip.
//!
//! Each message lists every node, so bytes grow with the square of the cluster. A node publishes one small value: chitchat silently
//! stops at one that is too large for a datagram, so such a value is refused here.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, ChitchatMessage, FailureDetectorConfig,
    Serializable, spawn_chitchat,
};
use tokio::sync::mpsc;

use super::Published;
use super::listener::Heard;
use super::sealed::{Form, Link};
use super::swim::Start;

/// The one key of a node's state.
const KEY: &str = "rkv";
/// The largest value: a larger one could fill a datagram and silently stop all that comes after it.
const MAX_VALUE: usize = 8 << 10;
/// How many times the usual pause between two signs of life a node may be silent. These come at least once a round of 100 ms, and
/// with few nodes twice: it is suspected after 0.8 to 1.8 s, and not when others on its machine hold it up for a moment.
const PHI: f64 = 16.0;
/// How long the dead are remembered.
const GRACE: Duration = Duration::from_secs(15 * 60);
/// Datagrams that wait for chitchat; more are lost, as on a network.
const WAITING: usize = 1_024;

/// Chitchat, until it is dropped.
pub(super) struct ByChitchat {
    handle: ChitchatHandle,
    inbox: mpsc::Sender<(SocketAddr, ChitchatMessage)>,
    /// While it is not spoken. It is not ended, since a second one of the same start would not be believed.
    is_silent: Arc<AtomicBool>,
    /// The encoded and the decoded value of each node. Values are read every round and rarely change.
    decoded: parking_lot::Mutex<BTreeMap<ChitchatId, (String, Arc<Published>)>>,
}

impl ByChitchat {
    pub(super) async fn start(
        me: &Start,
        cluster: &str,
        interval: Duration,
        published: &Published,
        link: &Arc<Link>,
    ) -> anyhow::Result<ByChitchat> {
        let (inbox, arrived) = mpsc::channel(WAITING);
        let is_silent = Arc::new(AtomicBool::new(false));
        let socket = Voice {
            link: link.clone(),
            arrived,
            is_silent: is_silent.clone(),
        };
        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new(me.name.as_str(), me.generation, me.address),
            cluster_id: cluster.to_owned(),
            gossip_interval: interval,
            listen_addr: me.address,
            // Seeds are greeted from outside, which waits for no name server.
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig {
                phi_threshold: PHI,
                sampling_window_size: 100,
                max_interval: interval * 20,
                initial_interval: interval,
                dead_node_grace_period: GRACE,
            },
            marked_for_deletion_grace_period: GRACE,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };
        let first = vec![(KEY.to_owned(), encode(published)?)];
        let transport = Once(parking_lot::Mutex::new(Some(socket)));
        Ok(ByChitchat {
            handle: spawn_chitchat(config, first, &transport).await?,
            inbox,
            is_silent,
            decoded: parking_lot::Mutex::default(),
        })
    }

    /// Whether it is spoken.
    pub(super) fn is_spoken(&self) -> bool {
        !self.is_silent.load(Ordering::Relaxed)
    }

    pub(super) fn speak(&self, speaks: bool) {
        self.is_silent.store(!speaks, Ordering::Relaxed);
    }

    /// Until it has ended by itself. It runs in a task of its own, which may panic on what others send: then nobody would say any more
    /// who is up.
    pub(super) async fn ended(&self) -> anyhow::Error {
        match self.handle.termination_watcher().await {
            Ok(()) => anyhow::anyhow!("chitchat has stopped by itself"),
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

    /// All that is known of this node and the others.
    pub(super) async fn heard(&self) -> BTreeMap<Start, Heard> {
        let look = self.handle.with_chitchat(|chat| {
            let alive: BTreeSet<ChitchatId> = chat.live_nodes().cloned().collect();
            let nodes = chat.node_states();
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
                let start = Start {
                    name: (&*id.node_id).into(),
                    generation: id.generation_id,
                    address: id.gossip_advertise_addr,
                };
                let heard = Heard {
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

/// Lends chitchat its place at this node's socket, once.
struct Once(parking_lot::Mutex<Option<Voice>>);

#[async_trait]
impl Transport for Once {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let voice = self.0.lock().take();
        let voice = voice.ok_or_else(|| anyhow::anyhow!("gossip's socket is taken"))?;
        Ok(Box::new(voice))
    }
}

struct Voice {
    link: Arc<Link>,
    arrived: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
    is_silent: Arc<AtomicBool>,
}

#[async_trait]
impl Socket for Voice {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        if !self.is_silent.load(Ordering::Relaxed) {
            let plain = message.serialize_to_vec();
            self.link.send(to, Form::Chitchat, &plain).await;
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        match self.arrived.recv().await {
            Some(arrived) => Ok(arrived),
            // Gossip ends, and chitchat with it.
            None => std::future::pending().await,
        }
    }
}

fn encode(published: &Published) -> anyhow::Result<String> {
    let bytes = published.encode()?;
    let value: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
    anyhow::ensure!(
        value.len() <= MAX_VALUE,
        "facts of {} bytes would stop gossip; at most {MAX_VALUE} may be told",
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
