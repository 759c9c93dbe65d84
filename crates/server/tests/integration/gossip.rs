//! Tests discovery and failure detection over real sockets.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use rkv_ring::cluster::GossipState;
use rkv_ring::{Addresses, ClusterId, Epoch, Incarnation, RingDigest};
use rkv_server::gossip::{
    Blocked, Gossip, GossipConfig, GossipError, GossipEvent, MAX_CHITCHAT_MEMBERS,
};

const TIMEOUT: Duration = Duration::from_secs(20);

struct Node {
    chat: Option<Gossip>,
    heard: Receiver<GossipEvent>,
}

impl Node {
    /// Returns the next event that satisfies `is`, skipping all earlier ones.
    fn hears(&self, what: &str, is: impl Fn(&GossipEvent) -> bool) -> GossipEvent {
        let until = Instant::now() + TIMEOUT;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let event = self.heard.recv_timeout(left);
            let event = event.unwrap_or_else(|_| panic!("timed out waiting for: {what}"));
            if is(&event) {
                return event;
            }
        }
    }

    fn hears_epoch(&self, of: &str, epoch: u64) {
        self.hears(&format!("epoch {epoch} of {of}"), |event| {
            matches!(event, GossipEvent::Facts { node, published }
                if node.as_str() == of && published.facts.epoch == Epoch(epoch))
        });
    }

    fn hears_up(&self, of: &str) {
        let up = GossipEvent::Up(of.into());
        self.hears(&format!("{of} is up"), |event| *event == up);
    }

    fn hears_down(&self, of: &str) {
        let down = GossipEvent::Down(of.into());
        self.hears(&format!("{of} is down"), |event| *event == down);
    }

    fn foreign_datagrams(&self) -> u64 {
        self.chat
            .as_ref()
            .expect("gossip is not running")
            .foreign_datagrams()
    }
}

/// Returns an unused address.
fn free() -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("failed to bind to loopback");
    socket.local_addr().expect("the socket is not bound")
}

fn facts(epoch: u64) -> GossipState {
    GossipState {
        incarnation: Incarnation(7),
        boot: 1,
        cluster: ClusterId(1),
        lineage: 0,
        epoch: Epoch(epoch),
        digest: RingDigest([0; 16]),
        reads: 1,
        is_asked: false,
    }
}

fn config(name: &str, listen: SocketAddr, seeds: &[SocketAddr], secret: &str) -> GossipConfig {
    GossipConfig {
        node: name.into(),
        generation: 1,
        cluster_name: "test".to_owned(),
        secret: Some(secret.to_owned()),
        listen,
        addresses: Addresses {
            peer: listen.to_string(),
            ..Addresses::default()
        },
        interval: Duration::from_millis(50),
        seeds: seeds.iter().map(SocketAddr::to_string).collect(),
        members: 1,
        small: MAX_CHITCHAT_MEMBERS,
        facts: facts(1),
        services: Default::default(),
        blocked: Arc::new(|_, _| false),
    }
}

fn start(config: GossipConfig) -> Node {
    let (tell, heard) = mpsc::channel();
    let chat = Gossip::start(config, |_, _| false, move |event| drop(tell.send(event)));
    Node {
        chat: Some(chat.expect("failed to start gossip")),
        heard,
    }
}

#[test]
#[ignore = "system tier: bounds the wall time"]
fn updates_crashes_and_shutdowns_are_reported() {
    let (at_a, at_b) = (free(), free());
    let a = start(config("a", at_a, &[], "s"));
    let mut b = start(config("b", at_b, &[at_a], "s"));
    a.hears_epoch("b", 1);
    a.hears_up("b");
    b.hears_up("a");

    a.chat
        .as_ref()
        .expect("gossip is not running")
        .publish(facts(2));
    b.hears_epoch("a", 2);

    // Simulate a crash: stop without an announcement.
    b.chat = None;
    a.hears_down("b");

    let again = config("b", at_b, &[at_a], "s");
    let b = start(GossipConfig {
        generation: 2,
        ..again
    });
    a.hears_up("b");

    let goodbye = Instant::now();
    b.chat
        .as_ref()
        .expect("gossip is not running")
        .say_goodbye();
    a.hears_down("b");
    let took = goodbye.elapsed();
    assert!(
        took < Duration::from_secs(5),
        "the shutdown was reported late"
    );
}

#[test]
fn foreign_and_malformed_datagrams_are_ignored() {
    let (at_a, at_b) = (free(), free());
    let a = start(config("a", at_a, &[], "s"));
    let stranger = start(config("x", free(), &[at_a], "another"));
    let socket = UdpSocket::bind("127.0.0.1:0").expect("failed to bind to loopback");
    for length in [0, 1, 12, 13, 14, 500, 60_000] {
        let sent = socket.send_to(&vec![1u8; length], at_a);
        sent.expect("failed to send");
    }
    let until = Instant::now() + TIMEOUT;
    while a.foreign_datagrams() < 8 {
        let counted = a.foreign_datagrams();
        assert!(Instant::now() < until, "{counted} foreign datagrams");
        std::thread::yield_now();
    }
    let b = start(config("b", at_b, &[at_a], "s"));
    let first = a.hears("any event", |_| true);
    assert!(matches!(first, GossipEvent::Facts { node, .. } if node.as_str() == "b"));
    b.hears_up("a");
    assert!(
        stranger.heard.try_recv().is_err(),
        "the foreign node saw a peer"
    );
}

#[test]
fn injected_link_fault_blocks_gossip() {
    let (at_a, at_b) = (free(), free());
    let blocked: Blocked = Arc::new(move |address, _| *address == at_a);
    let a = start(config("a", at_a, &[], "s"));
    let b = config("b", at_b, &[at_a], "s");
    let b = start(GossipConfig { blocked, ..b });
    let c = start(config("c", free(), &[at_a], "s"));
    c.hears_up("a");
    a.hears_up("c");
    assert!(b.heard.try_recv().is_err());
}

#[test]
fn ipv4_and_ipv6_nodes_discover_each_other() {
    let Ok(six) = UdpSocket::bind("[::1]:0").and_then(|socket| socket.local_addr()) else {
        eprintln!("skipped: this host has no IPv6");
        return;
    };
    let four = free();
    for (first, second) in [(four, six), (six, four)] {
        let a = start(config("a", first, &[], "s"));
        let b = start(config("b", second, &[first], "s"));
        a.hears_up("b");
        b.hears_up("a");
    }
}

#[test]
fn dual_stack_name_resolves_to_the_listeners_family() {
    let (at_a, at_b) = (free(), free());
    let named = |node: &str, at: SocketAddr, seeds: &[String]| GossipConfig {
        addresses: Addresses {
            peer: format!("localhost:{}", at.port()),
            ..Addresses::default()
        },
        seeds: seeds.to_vec(),
        ..config(node, at, &[], "s")
    };
    let a = start(named("a", at_a, &[]));
    let b = start(named("b", at_b, &[format!("localhost:{}", at_a.port())]));
    a.hears_up("b");
    b.hears_up("a");
}

#[test]
fn port_in_use_error_names_the_config_key() {
    let taken = UdpSocket::bind("127.0.0.1:0").expect("failed to bind to loopback");
    let listen = taken.local_addr().expect("the socket is not bound");
    let started = Gossip::start(config("a", listen, &[], "s"), |_, _| false, |_| ());
    let Err(error @ GossipError::Bind { .. }) = started else {
        panic!("expected a bind error");
    };
    assert!(error.to_string().starts_with("listen.peer"), "{error}");
}
