//! Tests gossip among many nodes over real sockets: idle traffic, propagation time, and switching
//! between chitchat and SWIM.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rkv_ring::cluster::GossipState;
use rkv_ring::{Addresses, ClusterId, Epoch, Incarnation, RingDigest};
use rkv_server::gossip::{Gossip, GossipConfig, GossipEvent, MAX_CHITCHAT_MEMBERS};

const TIMEOUT: Duration = Duration::from_secs(300);

/// Runs one cluster at a time. The threads of a large one starve the failure detector of another.
static EXCLUSIVE: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

/// Returns facts as large as those of a real node.
fn facts(epoch: u64) -> GossipState {
    GossipState {
        incarnation: Incarnation(u128::MAX / 7),
        boot: 1 << 40,
        cluster: ClusterId(u128::MAX / 3),
        lineage: 1 << 40,
        epoch: Epoch(epoch),
        digest: RingDigest([epoch as u8; 16]),
        reads: 1,
        is_asked: false,
    }
}

/// Event counts, summed over all nodes.
#[derive(Default)]
struct Heard {
    up: AtomicUsize,
    down: AtomicUsize,
    second_epoch: AtomicUsize,
}

struct Nodes {
    chats: Vec<Gossip>,
    seeds: Vec<String>,
    small: usize,
    heard: Arc<Heard>,
    interval: Duration,
}

impl Nodes {
    /// Starts `count` nodes that share one ring, with the first three as seeds.
    fn start(count: usize, small: usize, interval: Duration) -> Nodes {
        let sockets = (0..count).map(|_| UdpSocket::bind("127.0.0.1:0"));
        let sockets: Vec<UdpSocket> = sockets
            .map(|it| it.expect("failed to bind to loopback"))
            .collect();
        let at = sockets.iter().map(|it| it.local_addr());
        let at: Vec<SocketAddr> = at.map(|at| at.expect("the socket is not bound")).collect();
        drop(sockets);
        let mut nodes = Nodes {
            chats: Vec::new(),
            seeds: at.iter().take(3).map(SocketAddr::to_string).collect(),
            small,
            heard: Arc::default(),
            interval,
        };
        for listen in at {
            nodes.add(listen, count);
        }
        nodes
    }

    /// Adds a node whose ring has `members` members.
    fn add(&mut self, listen: SocketAddr, members: usize) {
        let address = listen.to_string();
        let config = GossipConfig {
            node: format!("node{}", self.chats.len()).into(),
            generation: 1 << 40,
            cluster_name: "test".to_owned(),
            secret: None,
            listen,
            addresses: Addresses {
                peer: address.clone(),
                redis: address.clone(),
                http: address,
            },
            interval: self.interval,
            seeds: self.seeds.clone(),
            members,
            small: self.small,
            facts: facts(1),
            services: Default::default(),
            blocked: Arc::new(|_, _| false),
        };
        let heard = self.heard.clone();
        let hear = move |event| match event {
            GossipEvent::Up(_) => drop(heard.up.fetch_add(1, Relaxed)),
            GossipEvent::Down(_) => drop(heard.down.fetch_add(1, Relaxed)),
            GossipEvent::Facts { published, .. } if published.facts.epoch == Epoch(2) => {
                heard.second_epoch.fetch_add(1, Relaxed);
            }
            _ => {}
        };
        let chat = Gossip::start(config, |_, _| false, hear);
        self.chats.push(chat.expect("failed to start gossip"));
    }

    /// Waits until `is` holds. Returns the elapsed time in rounds.
    fn until(&self, what: &str, is: impl Fn(&Heard) -> bool) -> f64 {
        let begun = Instant::now();
        while !is(&self.heard) {
            assert!(begun.elapsed() < TIMEOUT, "timed out waiting for: {what}");
            std::thread::sleep(Duration::from_millis(5));
        }
        begun.elapsed().as_secs_f64() / self.interval.as_secs_f64()
    }

    fn until_all_are_up(&self) -> f64 {
        let count = self.chats.len();
        self.until("convergence", |heard| {
            heard.up.load(Relaxed) == heard.down.load(Relaxed) + count * (count - 1)
        })
    }

    /// Returns the bytes sent per node and round, averaged over `rounds` rounds.
    fn bytes_a_round(&self, rounds: u32) -> f64 {
        let sent = || self.chats.iter().map(Gossip::sent_bytes).sum::<u64>();
        let (begun, before) = (Instant::now(), sent());
        std::thread::sleep(self.interval * rounds);
        let passed = begun.elapsed().as_secs_f64() / self.interval.as_secs_f64();
        (sent() - before) as f64 / passed / self.chats.len() as f64
    }

    /// Publishes an update on the first node. Returns the rounds until all others have it.
    fn tell(&self) -> f64 {
        let others = self.chats.len() - 1;
        self.chats[0].publish(facts(2));
        self.until("an update", |heard| {
            heard.second_epoch.load(Relaxed) >= others
        })
    }

    /// Kills the last node. Returns the rounds until all others report it as down.
    fn kill(&mut self) -> f64 {
        let before = self.heard.down.load(Relaxed);
        drop(self.chats.pop());
        let others = self.chats.len();
        self.until("failure detection", |heard| {
            heard.down.load(Relaxed) >= before + others
        })
    }
}

#[test]
#[ignore = "system tier: waits for real timers"]
fn idle_traffic_per_node_is_low_in_a_large_cluster() {
    let _guard = EXCLUSIVE.lock();
    let mut nodes = Nodes::start(80, MAX_CHITCHAT_MEMBERS, Duration::from_millis(200));
    nodes.until_all_are_up();
    // Updates from startup are still forwarded for a while.
    let at_most = Instant::now() + TIMEOUT;
    while nodes.bytes_a_round(5) > 1_000.0 {
        assert!(
            Instant::now() < at_most,
            "traffic exceeds 10 kB/s at ten rounds per second"
        );
    }
    nodes.tell();
    nodes.kill();

    // A node that is about to join knows only its own ring.
    let socket = UdpSocket::bind("127.0.0.1:0").expect("failed to bind to loopback");
    let listen = socket.local_addr().expect("the socket is not bound");
    drop(socket);
    let (others, before) = (nodes.chats.len(), nodes.heard.up.load(Relaxed));
    nodes.add(listen, 1);
    nodes.until("mutual discovery of the new node", |heard| {
        heard.up.load(Relaxed) == before + 2 * others
    });
}

#[test]
#[ignore = "system tier: waits for real timers"]
fn protocol_switch_keeps_failure_detection_accurate() {
    let _guard = EXCLUSIVE.lock();
    let mut nodes = Nodes::start(8, 8, Duration::from_millis(100));
    nodes.until_all_are_up();
    let in_chitchat = nodes.bytes_a_round(5);
    let (early, late) = nodes.chats.split_at(4);
    early.iter().for_each(|chat| chat.ring_has(9, Vec::new()));
    std::thread::sleep(Duration::from_secs(1));
    late.iter().for_each(|chat| chat.ring_has(9, Vec::new()));
    let at_most = Instant::now() + TIMEOUT;
    while nodes.bytes_a_round(5) > in_chitchat / 4.0 {
        assert!(Instant::now() < at_most, "chitchat did not stop");
    }
    assert_eq!(
        nodes.heard.down.load(Relaxed),
        0,
        "a live node was reported as down"
    );
    nodes.tell();
    nodes.kill();
    let lost = nodes.heard.down.load(Relaxed);

    nodes.chats[..4]
        .iter()
        .for_each(|chat| chat.ring_has(8, Vec::new()));
    std::thread::sleep(Duration::from_secs(1));
    nodes.chats[4..]
        .iter()
        .for_each(|chat| chat.ring_has(8, Vec::new()));
    while nodes.bytes_a_round(5) < in_chitchat / 2.0 {
        assert!(Instant::now() < at_most, "chitchat did not restart");
    }
    assert_eq!(
        nodes.heard.down.load(Relaxed),
        lost,
        "a live node was reported as down"
    );
}

/// Prints the idle traffic, propagation time and failure detection time of both protocols.
///
/// `cargo test -p rkv-server --test integration gossip_of_many:: -- --ignored --nocapture`
#[test]
#[ignore = "a table of measurements, not a check"]
fn measure_both_protocols() {
    println!("| nodes | form | bytes/s at rest | all know all | a fact | a death |");
    // Many nodes on one host need rounds longer than 100 ms. The results are scaled to 100 ms
    // rounds.
    let swim = [(10, 100), (30, 100), (100, 200), (300, 500), (1_000, 1_000)];
    let chitchat = [(10, 100), (30, 200), (100, 1_500), (300, 10_000)];
    let swim = swim.map(|(count, ms)| ("SWIM", 0, count, ms));
    let chitchat = chitchat.map(|(count, ms)| ("chitchat", usize::MAX, count, ms));
    for (form, small, count, ms) in swim.into_iter().chain(chitchat) {
        let mut nodes = Nodes::start(count, small, Duration::from_millis(ms));
        let joined = nodes.until_all_are_up() / 10.0;
        std::thread::sleep(nodes.interval * 5);
        let rest = nodes.bytes_a_round(5) * 10.0;
        let fact = nodes.tell() / 10.0;
        let death = nodes.kill() / 10.0;
        println!("| {count} | {form} | {rest:.0} | {joined:.1} s | {fact:.1} s | {death:.1} s |");
    }
}
