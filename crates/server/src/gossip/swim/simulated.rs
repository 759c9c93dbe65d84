//! Simulates whole clusters of [`Swim`] nodes in virtual time.

use std::net::{Ipv4Addr, SocketAddr};

use rkv_testkit::EventQueue;

use super::*;

/// Encryption overhead per datagram: protocol byte, nonce and tag.
const SEAL: u64 = 29;
const ROUND_MS: u64 = 100;
const SECOND: u64 = 1_000;

enum Due {
    Round(usize),
    Arrives(usize, SocketAddr, Vec<u8>),
}

struct Cluster {
    now: u64,
    nodes: Vec<Option<Swim>>,
    /// The key of each node's latest boot.
    keys: Vec<Key>,
    due: EventQueue<Due>,
    random: u64,
    /// Packet loss, in datagrams per thousand.
    lost: u64,
    /// Partitions the nodes below this index from the rest.
    cut: usize,
    /// A paused node and the end of its pause.
    paused: (usize, u64),
    bytes: u64,
    largest: usize,
}

fn address(node: usize) -> SocketAddr {
    let [_, a, b, c] = (node as u32).to_be_bytes();
    (Ipv4Addr::new(10, a, b, c), 7379).into()
}

fn node_at(address: SocketAddr) -> usize {
    match address {
        SocketAddr::V4(address) => (u32::from(*address.ip()) & 0xff_ffff) as usize,
        SocketAddr::V6(_) => unreachable!("the simulation uses only IPv4"),
    }
}

/// Returns a value of realistic size, in which `epoch` affects the same bytes as a ring epoch does.
fn value(node: usize, epoch: u64) -> Bytes {
    let mut value = vec![node as u8; 320];
    value[120..128].copy_from_slice(&epoch.to_le_bytes());
    value[140..156].copy_from_slice(&[epoch as u8; 16]);
    value.into()
}

impl Cluster {
    /// Starts all nodes within one second, with the first three as seeds.
    fn start(nodes: usize) -> Cluster {
        let mut cluster = Cluster {
            now: 0,
            nodes: Vec::new(),
            keys: Vec::new(),
            due: EventQueue::default(),
            random: 7,
            lost: 0,
            cut: 0,
            paused: (0, 0),
            bytes: 0,
            largest: 0,
        };
        for node in 0..nodes {
            cluster.nodes.push(None);
            cluster.keys.push(Key(0));
            cluster.begin(node, 1);
        }
        cluster
    }

    fn begin(&mut self, node: usize, generation: u64) {
        let start = NodeBoot {
            name: format!("node{node:05}").into(),
            generation,
            address: address(node),
        };
        self.keys[node] = start.key();
        let seed = self.draw();
        let swim = Swim::new(self.now, start, value(node, 1), ROUND_MS, seed);
        self.nodes[node] = Some(swim);
        let first = self.draw() % SECOND;
        self.after(first, Due::Round(node));
    }

    fn draw(&mut self) -> u64 {
        self.random = scramble(self.random);
        self.random
    }

    fn after(&mut self, ms: u64, due: Due) {
        self.due.push(self.now + ms, due);
    }

    fn step(&mut self, node: usize, event: Event) {
        let mut sends = Vec::new();
        if let Some(swim) = &mut self.nodes[node] {
            swim.step(self.now, event, &mut sends);
        }
        for Outgoing { to, packet } in sends {
            let bytes = packet.encode();
            self.bytes += bytes.len() as u64 + SEAL;
            self.largest = self.largest.max(bytes.len());
            let (takes, to) = (1 + self.draw() % 10, node_at(to));
            let is_cut = (to < self.cut) != (node < self.cut);
            if !is_cut && self.draw() % 1_000 >= self.lost {
                self.after(takes, Due::Arrives(to, address(node), bytes));
            }
        }
    }

    /// Runs until `is` holds and returns the elapsed milliseconds. `None` after `at_most`
    /// milliseconds.
    fn until(&mut self, at_most: u64, is: impl Fn(&Cluster) -> bool) -> Option<u64> {
        let begun = self.now;
        let mut looked = 0;
        while self.now < begun + at_most {
            if self.now >= looked + 20 {
                looked = self.now;
                if is(self) {
                    return Some(self.now - begun);
                }
            }
            let (now, due) = self.due.pop().expect("the event queue is empty");
            self.now = now;
            let (Due::Round(of) | Due::Arrives(of, ..)) = due;
            if of == self.paused.0 && now < self.paused.1 {
                self.after(self.paused.1 - now, due);
                continue;
            }
            match due {
                Due::Round(node) => {
                    let Some(swim) = &self.nodes[node] else {
                        continue;
                    };
                    // Like the real driver, contact members that are not known to be alive.
                    let count = match swim.peers.reachable.is_empty() {
                        true => 3,
                        false => self.nodes.len(),
                    };
                    let missed = self.random as usize % count;
                    if missed != node && !takes_for_alive(swim, self.keys[missed]) {
                        self.step(node, Event::Greet(address(missed)));
                    }
                    self.step(node, Event::Round);
                    self.after(ROUND_MS, Due::Round(node));
                }
                Due::Arrives(node, from, bytes) => {
                    let packet =
                        Packet::decode(&mut &bytes[..]).expect("failed to decode a packet");
                    self.step(node, Event::Packet(from, packet));
                }
            }
        }
        None
    }

    fn pass(&mut self, ms: u64) {
        self.until(ms, |_| false);
    }

    fn there(&self) -> impl Iterator<Item = (usize, &Swim)> {
        let all = self.nodes.iter().enumerate();
        all.filter_map(|(node, swim)| Some((node, swim.as_ref()?)))
    }

    /// Returns whether every node knows exactly the other running nodes.
    fn has_converged(&self) -> bool {
        let (there, sum) = (self.there().count(), self.sum());
        self.there()
            .all(|(_, swim)| swim.table.sum() == sum && alive(swim) + 1 == there)
    }

    fn sum(&self) -> u64 {
        let first = self.there().next();
        first.map_or(0, |(_, swim)| swim.table.sum())
    }

    /// Returns the bytes sent per node and second since `begun`, when the total was `before`.
    fn rate(&self, begun: u64, before: u64) -> u64 {
        (self.bytes - before) * SECOND / (self.now - begun) / self.there().count() as u64
    }
}

fn alive(swim: &Swim) -> usize {
    let states = swim.others().map(|(_, _, state, ..)| state);
    states.filter(|state| *state == State::Alive).count()
}

fn takes_for_alive(swim: &Swim, node: Key) -> bool {
    let known = swim.table.get(node);
    known.is_some_and(|known| known.state != State::Down)
}

/// Returns whether all nodes consider `node` dead.
fn is_detected_down(cluster: &Cluster, node: usize) -> bool {
    let key = cluster.keys[node];
    let mut there = cluster.there();
    there.all(|(_, swim)| !takes_for_alive(swim, key))
}

/// Returns whether all nodes have the value that `node` published for `epoch`.
fn has_spread(cluster: &Cluster, node: usize, epoch: u64) -> bool {
    let (key, value) = (cluster.keys[node], value(node, epoch));
    let knows = |swim: &Swim| {
        let known = swim.table.get(key);
        known.is_some_and(|known| known.value == value)
    };
    cluster.there().all(|(_, swim)| knows(swim))
}

#[test]
#[ignore = "system tier: slow"]
fn traffic_per_node_and_datagram_size_do_not_grow_with_the_cluster() {
    let mut rates = Vec::new();
    for nodes in [10, 120] {
        let mut cluster = Cluster::start(nodes);
        let joined = cluster.until(30 * SECOND, Cluster::has_converged);
        joined.expect("the cluster did not converge");
        cluster.pass(3 * SECOND);
        let (begun, before) = (cluster.now, cluster.bytes);
        cluster.pass(3 * SECOND);
        rates.push(cluster.rate(begun, before));
        assert!(cluster.largest < 1_400, "{} bytes", cluster.largest);

        cluster.step(5, Event::Publish(value(5, 2)));
        let spread = cluster.until(2 * SECOND, |cluster| has_spread(cluster, 5, 2));
        spread.expect("the update did not reach all nodes");
        cluster.nodes[7] = None;
        let missed = cluster.until(6 * SECOND, |cluster| is_detected_down(cluster, 7));
        missed.expect("the failure was not detected by all nodes");
        cluster.begin(7, 2);
        let back = cluster.until(5 * SECOND, Cluster::has_converged);
        back.expect("the restarted node did not rejoin");
    }
    let [small, large] = rates[..] else {
        unreachable!("there are two clusters");
    };
    assert!(large < 2_000 && large < small * 11 / 10, "{rates:?} B/s");
}

#[test]
#[ignore = "system tier: slow"]
fn packet_loss_and_short_pause_cause_no_false_deaths() {
    let mut cluster = Cluster::start(40);
    let joined = cluster.until(30 * SECOND, Cluster::has_converged);
    joined.expect("the cluster did not converge");
    cluster.lost = 50;
    cluster.paused = (3, cluster.now + 2 * SECOND);
    let lost = cluster.until(60 * SECOND, |cluster| {
        let misses = |swim: &Swim| cluster.keys.iter().any(|key| misses(swim, *key));
        cluster.there().any(|(_, swim)| misses(swim))
    });
    assert_eq!(lost, None);
}

fn misses(swim: &Swim, node: Key) -> bool {
    node != swim.table.me && !takes_for_alive(swim, node)
}

#[test]
fn cluster_converges_after_a_partition_heals() {
    let mut cluster = Cluster::start(40);
    let joined = cluster.until(30 * SECOND, Cluster::has_converged);
    joined.expect("the cluster did not converge");
    cluster.cut = 20;
    let apart = |cluster: &Cluster| cluster.there().all(|(_, swim)| alive(swim) == 19);
    let apart = cluster.until(30 * SECOND, apart);
    apart.expect("the partition was not detected");
    for node in [1, 30] {
        cluster.step(node, Event::Publish(value(node, 2)));
        cluster.step(node, Event::Publish(value(node, 3)));
    }
    cluster.pass(5 * SECOND);
    cluster.cut = 0;
    let joined = cluster.until(20 * SECOND, Cluster::has_converged);
    joined.expect("the halves did not converge");
    for node in [1, 30] {
        assert!(has_spread(&cluster, node, 3), "node {node}");
    }
}

/// Prints the traffic and convergence times of simulated clusters.
///
/// `cargo test -p rkv-server --lib gossip::swim -- --ignored --nocapture`
#[test]
#[ignore = "a table of measurements, not a check"]
fn the_table_of_simulated_clusters() {
    println!(
        "| nodes | bytes/s at rest | all know all | a fact | all change | bytes/s meanwhile | a death | largest datagram |"
    );
    for nodes in [10, 30, 100, 300, 1_000] {
        let mut cluster = Cluster::start(nodes);
        let joined = cluster.until(300 * SECOND, Cluster::has_converged).unwrap();
        cluster.pass(5 * SECOND);
        let (begun, before) = (cluster.now, cluster.bytes);
        cluster.pass(5 * SECOND);
        let rest = cluster.rate(begun, before);
        // For `scripts/compare`.
        eprintln!("figure: rest_bytes_per_s {rest}");

        cluster.step(5, Event::Publish(value(5, 2)));
        let fact = cluster.until(60 * SECOND, |cluster| has_spread(cluster, 5, 2));
        let fact = fact.unwrap();
        cluster.pass(2 * SECOND);

        let (begun, before) = (cluster.now, cluster.bytes);
        for node in 0..nodes {
            cluster.step(node, Event::Publish(value(node, 3)));
        }
        let change = cluster.until(300 * SECOND, Cluster::has_converged).unwrap();
        let changing = cluster.rate(begun, before);
        cluster.pass(2 * SECOND);

        cluster.nodes[7] = None;
        let death = cluster.until(300 * SECOND, |cluster| is_detected_down(cluster, 7));
        let death = death.unwrap();
        println!(
            "| {nodes} | {rest} | {joined} ms | {fact} ms | {change} ms | {changing} | {death} ms | {} |",
            cluster.largest
        );
    }
}
