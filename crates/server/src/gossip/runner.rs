//! The gossip thread and its handle.
//!
//! Gossip has its own single-threaded runtime, so that request load cannot make a node look dead.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use rkv_ring::cluster::GossipState;
use rkv_ring::{Addresses, NodeName, Ring};
use rkv_vnode::ServiceNames;
use tokio::sync::mpsc;

use super::dns::Seeds;
use super::encryption::{Blocked, Cipher, Link, MAX_DATAGRAM, Traffic};
use super::own_address::OwnAddress;
use super::protocol_choice::ProtocolChoice;
use super::sockets::Sockets;
use super::swim::NodeBoot;
use super::transport::{GossipTransport, TransportState};
use super::{GossipEvent, Published};

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_server::gossip::chat";

/// Number of rounds between attempts to contact unresponsive seeds.
const SEED_ROUNDS: u32 = 5;

/// Maximum number of members of a cluster that uses chitchat. When idle, each node sends 1.5 kB/s
/// per member.
pub const MAX_CHITCHAT_MEMBERS: usize = 32;

/// The gossip configuration.
pub struct GossipConfig {
    /// This node's name.
    pub node: NodeName,
    /// Must increase with every boot, whatever the data directory, so that peers replace their
    /// state of earlier boots.
    pub generation: u64,
    /// `cluster.name`. Nodes of other clusters are ignored.
    pub cluster_name: String,
    /// `cluster.secret`.
    pub secret: Option<String>,
    /// The address of the UDP socket: `listen.peer`.
    pub listen: SocketAddr,
    /// The addresses to publish: `advertise.*`.
    pub addresses: Addresses,
    /// `cluster.gossip_interval_ms`.
    pub interval: Duration,
    /// `cluster.seeds`.
    pub seeds: Vec<String>,
    /// The initial number of ring members; see [`Gossip::ring_has`].
    pub members: usize,
    /// Maximum number of members for chitchat. Always [`MAX_CHITCHAT_MEMBERS`], except in tests.
    pub small: usize,
    /// The initial state to publish.
    pub facts: GossipState,
    /// This node's user-defined services.
    pub services: ServiceNames,
    /// The filter for injected link faults.
    pub blocked: Blocked,
}

/// A failure to start gossip.
#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    /// The UDP port is in use or cannot be bound.
    #[error("listen.peer: cannot bind {address}/UDP for gossip: {error}")]
    Bind {
        /// The listen address.
        address: SocketAddr,
        /// The cause.
        error: std::io::Error,
    },
    /// Any other failure.
    #[error("failed to start gossip: {0}")]
    Start(String),
}

enum Control {
    Publish(GossipState),
    Ring(usize, Vec<String>),
    Serving(bool),
    Goodbye,
    /// Aborts chitchat's task, as a panic would.
    #[cfg(test)]
    Break,
}

/// A handle to the gossip thread, which stops when the handle is dropped.
pub struct Gossip {
    controls: mpsc::UnboundedSender<Control>,
    traffic: Arc<Traffic>,
    thread: Option<JoinHandle<()>>,
}

impl Gossip {
    /// Starts gossip. `hear` is called with each event, on the gossip thread.
    ///
    /// `is_other_incarnation` returns whether published state comes from a process other than the
    /// known node of that name. Such a process does not make the node count as up.
    pub fn start(
        config: GossipConfig,
        is_other_incarnation: impl Fn(&NodeName, &Published) -> bool + Send + 'static,
        hear: impl Fn(GossipEvent) + Send + 'static,
    ) -> Result<Gossip, GossipError> {
        Gossip::start_with_keys(config, None, is_other_incarnation, hear)
    }

    /// Like [`Gossip::start`]. `keys` replace the configured secret, and can be rotated.
    pub(crate) fn start_with_keys(
        config: GossipConfig,
        keys: Option<super::GossipKeys>,
        is_other_incarnation: impl Fn(&NodeName, &Published) -> bool + Send + 'static,
        hear: impl Fn(GossipEvent) + Send + 'static,
    ) -> Result<Gossip, GossipError> {
        let bind = |error| GossipError::Bind {
            address: config.listen,
            error,
        };
        let socket = rkv_wire::bind::udp(config.listen).map_err(bind)?;
        socket.set_nonblocking(true).map_err(bind)?;
        let (controls, inbox) = mpsc::unbounded_channel();
        let traffic = Arc::new(Traffic::default());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|e| GossipError::Start(e.to_string()))?;
        let counter = traffic.clone();
        let thread = std::thread::Builder::new()
            .name("gossip".to_owned())
            .spawn(move || {
                let result = runtime.block_on(run(
                    config,
                    keys,
                    socket,
                    counter,
                    inbox,
                    is_other_incarnation,
                    hear,
                ));
                if let Err(error) = result {
                    tracing::error!(target: LOG_TARGET, %error, "gossip failed");
                }
            })
            .map_err(|e| GossipError::Start(e.to_string()))?;
        Ok(Gossip {
            controls,
            traffic,
            thread: Some(thread),
        })
    }

    /// Returns whether the gossip thread has exited.
    pub fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Returns the number of datagrams that could not be decrypted or decoded: forged ones, or
    /// those of a cluster with another secret.
    pub fn foreign_datagrams(&self) -> u64 {
        self.traffic.foreign.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes sent since startup, excluding UDP and IP headers.
    pub fn sent_bytes(&self) -> u64 {
        self.traffic.sent_bytes.load(Ordering::Relaxed)
    }

    /// Publishes `ring_state`, replacing the previous state.
    pub fn publish(&self, ring_state: GossipState) {
        let _ = self.controls.send(Control::Publish(ring_state));
    }

    /// Makes the other members of `ring` seeds, in place of the previous ring's. They are contacted
    /// now and whenever they are not heard from.
    pub fn ring_is(&self, me: &NodeName, ring: &Ring) {
        let others = ring.members.iter().filter(|(name, _)| *name != me);
        let others = others.map(|(_, member)| member.addresses.peer.clone());
        self.ring_has(ring.members.len(), others.collect());
    }

    /// Sets the number of ring members, which selects the protocol, and the addresses of the other
    /// members.
    pub fn ring_has(&self, members: usize, others: Vec<String>) {
        let _ = self.controls.send(Control::Ring(members, others));
    }

    /// Publishes whether this node accepts data requests. Initially it does not.
    pub fn set_serving(&self, is_serving: bool) {
        let _ = self.controls.send(Control::Serving(is_serving));
    }

    /// Announces that this node is about to stop.
    pub fn say_goodbye(&self) {
        let _ = self.controls.send(Control::Goodbye);
    }
}

impl Drop for Gossip {
    fn drop(&mut self) {
        let (closed, _) = mpsc::unbounded_channel();
        drop(std::mem::replace(&mut self.controls, closed));
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

async fn run(
    config: GossipConfig,
    keys: Option<super::GossipKeys>,
    socket: std::net::UdpSocket,
    traffic: Arc<Traffic>,
    mut controls: mpsc::UnboundedReceiver<Control>,
    is_other_incarnation: impl Fn(&NodeName, &Published) -> bool,
    hear: impl Fn(GossipEvent),
) -> anyhow::Result<()> {
    let socket = tokio::net::UdpSocket::from_std(socket)?;
    let mut own_address = OwnAddress::new(config.addresses.peer.clone(), config.listen).await;
    let seal = Cipher::new(config.secret.as_deref(), &config.cluster_name).with_keys(keys);
    let sockets = Sockets::beside(socket).await;
    let link = Arc::new(Link::new(seal, sockets, config.blocked, traffic));
    let mut gossip = GossipTransport {
        me: NodeBoot {
            name: config.node,
            generation: config.generation,
            address: own_address.choice().address,
        },
        cluster: config.cluster_name,
        interval: config.interval,
        link: link.clone(),
        published: Published {
            facts: config.facts,
            peer: config.addresses.peer.clone(),
            addresses: Some(config.addresses),
            stopping: false,
            services: config.services,
            number: 1,
            is_serving: Some(false),
            local_address: own_address.choice().local,
        },
        members: config.members,
        protocols: ProtocolChoice::new(config.small, config.interval.as_millis() as u64),
        state: TransportState::default(),
    };
    gossip.round(&is_other_incarnation, &hear).await?;
    let mut seeds = Seeds::new(config.seeds);
    look_up(&mut seeds, &gossip);
    let mut buffer = vec![0; MAX_DATAGRAM].into_boxed_slice();
    let mut rounds = 0u32;
    let mut round = tokio::time::interval(config.interval);
    round.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            error = gossip.chitchat_ended() => return Err(error),
            (from, arrived) = link.receive(&mut buffer) => {
                learn_local_address(&mut own_address, &mut gossip, &[from]).await?;
                gossip.hear(from, arrived).await?;
            }
            _ = round.tick() => {
                gossip.round(&is_other_incarnation, &hear).await?;
                rounds = rounds.wrapping_add(1);
                if rounds.is_multiple_of(SEED_ROUNDS) {
                    own_address.tick();
                    gossip.set_address(own_address.choice()).await?;
                    look_up(&mut seeds, &gossip);
                }
            }
            (name, addresses) = seeds.next_resolved() => {
                learn_local_address(&mut own_address, &mut gossip, &addresses).await?;
                let contacts = seeds.record(&name, addresses, |address| gossip.is_live(address));
                gossip.greet(&contacts).await;
            }
            control = controls.recv() => match control {
                None => return Ok(()),
                Some(Control::Publish(ring_state)) => {
                    if gossip.published.facts != ring_state {
                        gossip.published.facts = ring_state;
                        gossip.publish().await?;
                    }
                }
                Some(Control::Serving(is_serving)) => {
                    gossip.published.is_serving = Some(is_serving);
                    gossip.publish().await?;
                }
                Some(Control::Goodbye) => {
                    gossip.published.stopping = true;
                    gossip.publish().await?;
                }
                Some(Control::Ring(members, others)) => {
                    gossip.members = members;
                    if seeds.set_members(others) {
                        look_up(&mut seeds, &gossip);
                    }
                }
                #[cfg(test)]
                Some(Control::Break) => gossip.break_chitchat(),
            },
        }
    }
}

fn look_up(seeds: &mut Seeds, gossip: &GossipTransport) {
    let is_serving = gossip.published.is_serving == Some(true);
    seeds.look_up(is_serving, |address| gossip.is_live(address));
}

/// Call this before any exchange with `peers`, so that none of them learns a wildcard address.
async fn learn_local_address(
    own_address: &mut OwnAddress,
    gossip: &mut GossipTransport,
    peers: &[SocketAddr],
) -> anyhow::Result<()> {
    if peers.iter().any(|peer| own_address.record_peer(*peer)) {
        own_address.review();
        gossip.set_address(own_address.choice()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use rkv_ring::cluster::{Cluster, Config, Identity, Stored};
    use rkv_ring::{Addresses, ClusterId, Incarnation, PartitionCount};

    use super::*;

    fn facts() -> GossipState {
        let me = Identity {
            name: "a".into(),
            incarnation: Incarnation(1),
            boot: 1,
            addresses: Addresses::default(),
            zone: None,
            weight: 1.0,
        };
        let partitions = PartitionCount::new(8).unwrap();
        let stored = Stored::found(&me, ClusterId(1), "test", partitions, 3);
        Cluster::new(me, stored, Config::default(), 0).gossip_state()
    }

    /// Otherwise the node would keep running with a frozen list of live peers.
    #[test]
    fn gossip_thread_exits_when_chitchat_task_dies() {
        let config = GossipConfig {
            node: "a".into(),
            generation: 1,
            cluster_name: "test".to_owned(),
            secret: None,
            listen: "127.0.0.1:0".parse().unwrap(),
            addresses: Addresses::default(),
            interval: Duration::from_millis(10),
            seeds: Vec::new(),
            members: 1,
            small: MAX_CHITCHAT_MEMBERS,
            facts: facts(),
            services: ServiceNames::new(),
            blocked: Arc::new(|_, _| false),
        };
        let chat = Gossip::start(config, |_, _| false, |_| ()).unwrap();
        std::thread::park_timeout(Duration::from_millis(100));
        assert!(!chat.has_ended(), "gossip exited prematurely");
        chat.controls.send(Control::Break).unwrap();
        let until = Instant::now() + Duration::from_secs(10);
        while !chat.has_ended() {
            assert!(Instant::now() < until, "gossip outlived the chitchat task");
            std::thread::park_timeout(Duration::from_millis(5));
        }
    }
}
