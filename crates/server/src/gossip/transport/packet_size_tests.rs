//! Tests gossip on a network that delivers no datagram larger than one packet.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use rkv_ring::Addresses;
use rkv_testkit::{Rng, by_tier};

use super::*;
use crate::gossip::encryption::{Cipher, Traffic};
use crate::gossip::sockets::Sockets;

/// As in production. All nodes share one thread, which cannot keep up with shorter rounds.
const INTERVAL: Duration = Duration::from_millis(100);
/// An MTU of 1,400, less the IPv6 and UDP headers.
const MAX_PAYLOAD_BYTES: usize = 1_400 - 40 - 8;

struct Node {
    gossip: GossipTransport,
    traffic: Arc<Traffic>,
    /// The boots of the peers whose state has arrived.
    known: RefCell<BTreeSet<(NodeName, u64)>>,
}

/// Returns a name of the greatest length that DNS allows, which compresses badly.
fn long_name(rng: &mut Rng) -> String {
    String::from_iter((0..253).map(|_| char::from(b'a' + rng.below(26) as u8)))
}

impl Node {
    /// Starts a boot of the node `number`, at a new address.
    async fn start(number: usize, boot: u64, max_chitchat_members: usize) -> Node {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let (sockets, traffic) = (Sockets::beside(socket).await, Arc::<Traffic>::default());
        let cipher = Cipher::new(None, "test");
        let link = Link::new(cipher, sockets, Arc::new(|_, _| false), traffic.clone());
        let rng = &mut Rng(number as u64);
        let mut published = Published::for_test(1);
        published.facts.boot = boot;
        published.peer = long_name(rng);
        published.addresses = Some(Addresses {
            peer: long_name(rng),
            redis: long_name(rng),
            http: long_name(rng),
        });
        let gossip = GossipTransport {
            me: NodeBoot {
                name: long_name(rng).into(),
                generation: boot,
                address,
            },
            cluster: "test".to_owned(),
            interval: INTERVAL,
            link: Arc::new(link),
            published,
            members: 2,
            protocols: ProtocolChoice::new(max_chitchat_members, INTERVAL.as_millis() as u64),
            state: TransportState::default(),
        };
        Node {
            gossip,
            traffic,
            known: RefCell::default(),
        }
    }

    /// Handles the datagrams that have arrived, and runs a round.
    async fn step(&mut self, members: &[SocketAddr]) {
        // A longer datagram is truncated, fails authentication, and counts as foreign.
        let mut buffer = [0; MAX_PAYLOAD_BYTES];
        let link = self.gossip.link.clone();
        let until = tokio::time::Instant::now() + INTERVAL / 10;
        while let Ok((from, arrived)) =
            tokio::time::timeout_at(until, link.receive(&mut buffer)).await
        {
            self.gossip.hear(from, arrived).await.unwrap();
        }
        let oversized = self.traffic.foreign.load(Ordering::Relaxed);
        assert_eq!(oversized, 0, "a datagram exceeds one packet");
        let hear = |event| {
            if let GossipEvent::Facts { node, published } = event {
                self.known.borrow_mut().insert((node, published.facts.boot));
            }
        };
        self.gossip.round(&|_, _| false, &hear).await.unwrap();
        let mut silent = members.to_vec();
        silent.retain(|it| *it != self.gossip.me.address && !self.gossip.is_live(it));
        self.gossip.greet(&silent).await;
    }

    fn has_heard(&self, peer: &NodeBoot) -> bool {
        let boot = (peer.name.clone(), peer.generation);
        self.known.borrow().contains(&boot)
    }
}

/// Runs all nodes until each has learned the current boot of every other, has considered it alive,
/// and has considered no other boot alive. These need not hold at once, because a busy host makes
/// the failure detectors suspect live peers.
async fn converge(nodes: &mut [Node]) {
    let boots = Vec::from_iter(nodes.iter().map(|node| node.gossip.me.clone()));
    let addresses = Vec::from_iter(boots.iter().map(|boot| boot.address));
    let pairs = (0..nodes.len()).flat_map(|node| (0..boots.len()).map(move |peer| (node, peer)));
    let mut pending = Vec::from_iter(pairs.filter(|(node, peer)| node != peer));
    let until = Instant::now() + Duration::from_secs(120);
    while !pending.is_empty() {
        assert!(Instant::now() < until, "no contact between {pending:?}");
        for node in nodes.iter_mut() {
            node.step(&addresses).await;
        }
        pending.retain(|&(node, peer)| {
            let (live, peer) = (&nodes[node].gossip.state.listener.live, &boots[peer]);
            let has_no_past_boot = live.iter().all(|address| addresses.contains(address));
            !(has_no_past_boot && live.contains(&peer.address) && nodes[node].has_heard(peer))
        });
    }
}

async fn start_cluster(count: usize, max_chitchat_members: usize) -> Vec<Node> {
    let mut nodes = Vec::new();
    for number in 0..count {
        nodes.push(Node::start(number, 1, max_chitchat_members).await);
    }
    converge(&mut nodes).await;
    nodes
}

#[tokio::test]
async fn every_datagram_of_either_protocol_fits_one_packet() {
    for max_chitchat_members in [2, 0] {
        let mut nodes = start_cluster(by_tier(6, 9), max_chitchat_members).await;
        // Keeps the port, which another test could otherwise take.
        let _former_link = nodes[0].gossip.link.clone();
        nodes[0] = Node::start(0, 2, max_chitchat_members).await;
        converge(&mut nodes).await;
    }
}

#[tokio::test]
async fn restarted_node_learns_no_past_boot() {
    let mut nodes = start_cluster(2, 2).await;
    let mut former_links = Vec::new();
    for boot in 2..5 {
        former_links.push(nodes[0].gossip.link.clone());
        nodes[0] = Node::start(0, boot, 2).await;
        converge(&mut nodes).await;
        let (heard, _) = nodes[0].gossip.heard().await;
        // The previous boot may still have counted as alive.
        let is_old = |it: &NodeBoot| it.name == nodes[0].gossip.me.name && it.generation + 1 < boot;
        assert!(!heard.keys().any(is_old), "boot {boot}");
    }
}
