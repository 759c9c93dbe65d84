//! Runs the protocols that [`ProtocolChoice`] chooses, and merges their views of the cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chitchat::ChitchatMessage;
use rkv_ring::NodeName;
use rkv_storage::stall_factor;

use super::chitchat_driver::ChitchatDriver;
use super::encryption::{Datagram, Link};
use super::handover::Handover;
use super::listener::{Listener, NodeState};
use super::own_address::Choice;
use super::protocol_choice::{ActiveProtocols, Alive, ProtocolChoice, Seen};
use super::routes::Routes;
use super::swim::NodeBoot;
use super::swim_driver::SwimDriver;
use super::{GossipEvent, Published};

#[cfg(test)]
mod packet_size_tests;

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_server::gossip::talk";

/// Number of rounds for which a peer may send only chitchat before it is assumed not to support
/// SWIM.
const SWIM_PROBE_ROUNDS: u32 = 30;
/// How long a peer's protocol support is remembered.
const PROBE_RETENTION_MS: u64 = 10 * 60 * 1_000;
/// Number of peers contacted per round that the active protocol does not reach by itself.
const INTRODUCTIONS_PER_ROUND: usize = 3;
/// Number of rounds for which peers count as up after this node has changed its address.
const HANDOVER_ROUNDS: u32 = 50;
/// Maximum interval between polls while nothing changes. Polling must continue, because
/// `is_other_incarnation` may judge the same state differently later.
const POLL_INTERVAL_MS: u64 = 1_000;

/// This node's gossip identity, configuration and protocols.
pub(super) struct GossipTransport {
    pub(super) me: NodeBoot,
    pub(super) cluster: String,
    pub(super) interval: Duration,
    pub(super) link: Arc<Link>,
    pub(super) published: Published,
    /// The number of ring members.
    pub(super) members: usize,
    pub(super) protocols: ProtocolChoice,
    pub(super) state: TransportState,
}

/// The running protocols and their bookkeeping.
pub(super) struct TransportState {
    began: Instant,
    rounds: usize,
    chitchat: Option<ChitchatDriver>,
    swim: Option<SwimDriver>,
    listener: Listener,
    routes: Routes,
    handover: Handover,
    /// Peers that sent chitchat while it was inactive here: since when, and whether they support
    /// SWIM.
    chitchat_senders: BTreeMap<SocketAddr, (u64, bool)>,
    /// When a peer that supports only chitchat was last heard from.
    old: Option<u64>,
    /// The time of the last poll, and the SWIM revision at that time.
    looked: (u64, u64),
}

impl Default for TransportState {
    fn default() -> TransportState {
        TransportState {
            began: Instant::now(),
            rounds: 0,
            chitchat: None,
            swim: None,
            listener: Listener::default(),
            routes: Routes::default(),
            handover: Handover::default(),
            chitchat_senders: BTreeMap::new(),
            old: None,
            looked: (0, 0),
        }
    }
}

impl GossipTransport {
    fn now(&self) -> u64 {
        self.state.began.elapsed().as_millis() as u64
    }

    fn chitchat(&self) -> Option<&ChitchatDriver> {
        let chitchat = self.state.chitchat.as_ref();
        chitchat.filter(|chitchat| chitchat.is_active())
    }

    /// Resolves when chitchat's task exits.
    pub(super) async fn chitchat_ended(&self) -> anyhow::Error {
        match &self.state.chitchat {
            Some(chitchat) => chitchat.failure().await,
            None => std::future::pending().await,
        }
    }

    /// Aborts chitchat's task, as a panic would.
    #[cfg(test)]
    pub(super) fn break_chitchat(&self) {
        self.state.chitchat.iter().for_each(ChitchatDriver::end);
    }

    /// Runs one round, reports changes and chooses the protocols again.
    pub(super) async fn round(
        &mut self,
        is_other_incarnation: &impl Fn(&NodeName, &Published) -> bool,
        hear: &impl Fn(GossipEvent),
    ) -> anyhow::Result<()> {
        let now = self.now();
        self.state.rounds += 1;
        if let Some(swim) = &mut self.state.swim {
            swim.round(now).await;
        }
        self.contact_unreached_peers().await;
        let revision = self.state.swim.as_ref().map_or(0, SwimDriver::revision);
        let has_looked =
            self.state.looked.1 == revision && now < self.state.looked.0 + POLL_INTERVAL_MS;
        if has_looked && self.chitchat().is_none() && self.state.rounds > 1 {
            return Ok(());
        }
        self.state.looked = (now, revision);
        let (heard, alive) = self.heard().await;
        // The events may cause connections, which need the routes.
        self.state.routes.update(now, &heard);
        let listener = &mut self.state.listener;
        listener.look(&heard, &self.me, is_other_incarnation, hear);

        self.state
            .chitchat_senders
            .retain(|_, (since, _)| now < *since + PROBE_RETENTION_MS);
        let seen = Seen {
            members: self.members,
            alive,
            willing: self
                .state
                .swim
                .as_ref()
                .and_then(SwimDriver::swim_wanted_at),
            old: self.state.old,
        };
        let before = self.protocols.active;
        let active = self.protocols.step(now, &seen);
        if before != active {
            tracing::debug!(
                target: LOG_TARGET,
                ?active,
                members = self.members,
                "switching gossip protocols"
            );
            self.set_active(now, active).await?;
        }
        self.introduce(now, &seen).await;
        Ok(())
    }

    /// Returns the merged view of both protocols. A node is alive if either one says so.
    async fn heard(&mut self) -> (BTreeMap<NodeBoot, NodeState>, BTreeMap<NodeBoot, Alive>) {
        let mut heard = match self.chitchat() {
            Some(chitchat) => chitchat.heard().await,
            None => BTreeMap::new(),
        };
        let mut alive = BTreeMap::new();
        for (start, it) in heard.iter().filter(|(_, it)| it.is_alive) {
            if *start != self.me {
                let alive: &mut Alive = alive.entry(start.clone()).or_default();
                alive.by_chitchat = true;
                alive.supports_swim = it.published.supports_swim();
            }
        }
        let by_swim = self.state.swim.as_mut().map(SwimDriver::heard);
        for (start, mut it) in by_swim.into_iter().flatten() {
            if it.is_alive {
                let alive = alive.entry(start.clone()).or_default();
                (alive.by_swim, alive.supports_swim) = (true, true);
            }
            if let Some(other) = heard.get(&start) {
                it.is_alive |= other.is_alive;
                if other.published.number > it.published.number {
                    it.published = other.published.clone();
                }
            }
            heard.insert(start, it);
        }
        let now = self.now();
        self.state.handover.complete(now, &mut heard);
        (heard, alive)
    }

    /// Publishes the addresses in `choice`. A new gossip address restarts the protocols.
    pub(super) async fn set_address(&mut self, choice: Choice) -> anyhow::Result<()> {
        let has_moved = choice.address != self.me.address;
        if !has_moved && choice.local == self.published.local_address {
            return Ok(());
        }
        self.published.local_address = choice.local;
        if !has_moved {
            return self.publish().await;
        }
        tracing::info!(
            target: LOG_TARGET,
            name = self.published.peer, from = %self.me.address, to = %choice.address,
            "this node's gossip address has changed"
        );
        let (now, (nodes, _)) = (self.now(), self.heard().await);
        let grace = self.interval * HANDOVER_ROUNDS * stall_factor::get();
        let until = now + grace.as_millis() as u64;
        self.state.handover.begin(self.me.clone(), nodes, until);
        self.me.address = choice.address;
        self.me.generation += 1;
        self.published.number += 1;
        (self.state.chitchat, self.state.swim) = (None, None);
        self.set_active(now, self.protocols.active).await
    }

    /// Contacts a few of the live peers that the protocols do not know, or know at a stale address.
    async fn contact_unreached_peers(&mut self) {
        let mut addresses = self.state.routes.detours.clone();
        addresses.extend(self.state.handover.awaited());
        let from = (self.state.rounds * INTRODUCTIONS_PER_ROUND).checked_rem(addresses.len());
        addresses.rotate_left(from.unwrap_or(0));
        addresses.truncate(INTRODUCTIONS_PER_ROUND);
        self.greet(&addresses).await;
    }

    async fn set_active(&mut self, now: u64, active: ActiveProtocols) -> anyhow::Result<()> {
        let (me, interval, link) = (&self.me, self.interval, &self.link);
        let (published, state) = (&self.published, &mut self.state);
        match &state.chitchat {
            Some(chitchat) => chitchat.set_active(active.chitchat),
            None if active.chitchat => {
                let begun = ChitchatDriver::start(me, &self.cluster, interval, published, link);
                state.chitchat = Some(begun.await?);
            }
            None => {}
        }
        if !active.swim {
            state.swim = None;
        } else if state.swim.is_none() {
            state.swim = Some(SwimDriver::start(now, me, interval, published, link)?);
        }
        if let Some(swim) = &mut state.swim {
            swim.prefers_swim(active.prefers_swim);
        }
        Ok(())
    }

    /// Sends SWIM pings to a few of the peers that only chitchat knows.
    async fn introduce(&mut self, now: u64, seen: &Seen) {
        if !self.protocols.active.prefers_swim {
            return;
        }
        let missing = seen.alive.iter().filter(|(_, it)| !it.by_swim);
        let missing: Vec<SocketAddr> = missing.map(|(start, _)| start.address).collect();
        let from = self.state.rounds.checked_rem(missing.len()).unwrap_or(0);
        let some = missing.iter().cycle().skip(from);
        if let Some(swim) = &mut self.state.swim {
            for address in some.take(INTRODUCTIONS_PER_ROUND.min(missing.len())) {
                swim.greet(now, *address).await;
            }
        }
    }

    /// Handles a datagram from `from`.
    pub(super) async fn hear(&mut self, from: SocketAddr, arrived: Datagram) -> anyhow::Result<()> {
        let now = self.now();
        self.state.routes.record_source(now, from);
        match arrived {
            Datagram::Chitchat(message) => self.hear_chitchat(now, from, message).await,
            Datagram::Swim(packet) => {
                if let Some((_, supports_swim)) = self.state.chitchat_senders.get_mut(&from) {
                    *supports_swim = true;
                }
                if self.state.swim.is_none() && packet.is_invitation() {
                    let (link, published) = (&self.link, &self.published);
                    let begun = SwimDriver::start(now, &self.me, self.interval, published, link)?;
                    self.state.swim = Some(begun);
                }
                if let Some(swim) = &mut self.state.swim {
                    swim.hear(now, from, packet).await;
                }
            }
        }
        Ok(())
    }

    async fn hear_chitchat(&mut self, now: u64, from: SocketAddr, message: ChitchatMessage) {
        if let Some(chitchat) = self.chitchat() {
            return chitchat.hear(from, message);
        }
        let (since, supports_swim) = *self
            .state
            .chitchat_senders
            .entry(from)
            .or_insert((now, false));
        if supports_swim {
            return;
        }
        if let Some(swim) = &mut self.state.swim {
            swim.greet(now, from).await;
        }
        if now >= since + (SWIM_PROBE_ROUNDS * self.interval).as_millis() as u64 {
            self.state.old = Some(now);
        }
    }

    /// Contacts the nodes that may be at `addresses`.
    pub(super) async fn greet(&mut self, addresses: &[SocketAddr]) {
        let now = self.now();
        for address in addresses {
            if let Some(chitchat) = self.chitchat() {
                chitchat.greet(*address);
            }
            if let Some(swim) = self.state.swim.as_mut()
                && self.protocols.active.prefers_swim
            {
                swim.greet(now, *address).await;
            }
        }
    }

    /// Returns whether a live peer is at `address`.
    pub(super) fn is_live(&self, address: &SocketAddr) -> bool {
        self.state.listener.live.contains(address) || self.state.routes.detours.contains(address)
    }

    /// Publishes the current value of `published`.
    pub(super) async fn publish(&mut self) -> anyhow::Result<()> {
        self.published.number += 1;
        let now = self.now();
        if let Some(chitchat) = &self.state.chitchat {
            chitchat.publish(&self.published).await?;
            if self.published.stopping && chitchat.is_active() {
                let live = &self.state.listener.live;
                live.iter().for_each(|address| chitchat.greet(*address));
            }
        }
        if let Some(swim) = &mut self.state.swim {
            swim.publish(now, &self.published).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::gossip::encryption::{Cipher, MAX_DATAGRAM, Traffic};
    use crate::gossip::sockets::Sockets;

    const INTERVAL: Duration = Duration::from_millis(50);

    async fn bound() -> (Arc<Link>, SocketAddr) {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let at = socket.local_addr().unwrap();
        let sockets = Sockets::beside(socket).await;
        let traffic = Arc::new(Traffic::default());
        let seal = Cipher::new(None, "test");
        let link = Link::new(seal, sockets, Arc::new(|_, _| false), traffic);
        (Arc::new(link), at)
    }

    /// Runs rounds of all nodes until `is_done` holds for the events of each.
    async fn run_until(
        nodes: &mut [(GossipTransport, RefCell<Vec<GossipEvent>>)],
        mut is_done: impl FnMut(&[GossipEvent]) -> bool,
    ) {
        let mut buffer = vec![0; MAX_DATAGRAM];
        let until = Instant::now() + Duration::from_secs(60);
        while !nodes.iter().all(|(_, events)| is_done(&events.borrow())) {
            assert!(Instant::now() < until, "timed out");
            for (gossip, events) in nodes.iter_mut() {
                let link = gossip.link.clone();
                while let Ok((from, arrived)) =
                    tokio::time::timeout(INTERVAL / 10, link.receive(&mut buffer)).await
                {
                    gossip.hear(from, arrived).await.unwrap();
                }
                let hear = |event| events.borrow_mut().push(event);
                gossip.round(&|_, _| false, &hear).await.unwrap();
            }
        }
    }

    #[tokio::test]
    async fn change_of_address_is_neither_a_restart_nor_a_clone() {
        for max_chitchat_members in [2, 0] {
            let (mut nodes, mut addresses) = (Vec::new(), Vec::new());
            for name in ["a", "b"] {
                let (link, address) = bound().await;
                let gossip = GossipTransport {
                    me: NodeBoot {
                        name: name.into(),
                        generation: 1,
                        address: SocketAddr::from(([0, 0, 0, 0], address.port())),
                    },
                    cluster: "test".to_owned(),
                    // The failure detector must tolerate a busy host.
                    interval: INTERVAL * 4,
                    link,
                    published: Published::for_test(1),
                    members: 2,
                    protocols: ProtocolChoice::new(max_chitchat_members, 200),
                    state: TransportState::default(),
                };
                nodes.push((gossip, RefCell::default()));
                addresses.push(address);
            }
            for (gossip, _) in &mut nodes {
                gossip.round(&|_, _| false, &drop).await.unwrap();
            }
            nodes[0].0.greet(&addresses[1..]).await;
            let is_up = |event: &GossipEvent| matches!(event, GossipEvent::Up(_));
            run_until(&mut nodes, |events| events.iter().any(is_up)).await;

            for ((gossip, events), address) in nodes.iter_mut().zip(&addresses) {
                events.take();
                gossip.set_address(Choice::of(*address)).await.unwrap();
            }
            run_until(&mut nodes, |events| !events.is_empty()).await;
            for ((gossip, events), peer) in nodes.iter().zip(addresses.iter().rev()) {
                let events = events.take();
                assert!(
                    matches!(events[..], [GossipEvent::Facts { .. }]),
                    "{events:?}"
                );
                assert!(gossip.is_live(peer));
            }
        }
    }

    #[tokio::test]
    async fn swim_node_falls_back_to_chitchat_for_an_older_peer() {
        let (link, at) = bound().await;
        let mut gossip = GossipTransport {
            me: NodeBoot {
                name: "new".into(),
                generation: 1,
                address: at,
            },
            cluster: "test".to_owned(),
            interval: INTERVAL,
            link: link.clone(),
            published: Published::for_test(1),
            members: 2,
            protocols: ProtocolChoice::new(1, INTERVAL.as_millis() as u64),
            state: TransportState::default(),
        };
        let heard = RefCell::new(Vec::new());
        let hear = |event| heard.borrow_mut().push(event);
        gossip.round(&|_, _| false, &hear).await.unwrap();
        assert!(!gossip.protocols.active.chitchat);

        let (old_link, old_at) = bound().await;
        let old = NodeBoot {
            name: "old".into(),
            generation: 1,
            address: old_at,
        };
        let published = Published::for_test(0);
        let old = ChitchatDriver::start(&old, "test", INTERVAL, &published, &old_link);
        let old = old.await.unwrap();
        let mut buffers = [vec![0; MAX_DATAGRAM], vec![0; MAX_DATAGRAM]];
        let [mine, theirs] = &mut buffers;
        let mut round = tokio::time::interval(INTERVAL);
        let until = Instant::now() + Duration::from_secs(20);
        while !heard.borrow().contains(&GossipEvent::Up("old".into())) {
            assert!(Instant::now() < until, "{:?}", heard.borrow());
            tokio::select! {
                (from, arrived) = link.receive(mine) => gossip.hear(from, arrived).await.unwrap(),
                (from, arrived) = old_link.receive(theirs) => {
                    // An older version cannot decode SWIM packets.
                    if let Datagram::Chitchat(message) = arrived {
                        old.hear(from, message);
                    }
                }
                _ = round.tick() => {
                    old.greet(at);
                    gossip.round(&|_, _| false, &hear).await.unwrap();
                }
            }
        }
        assert!(gossip.protocols.active.chitchat && !gossip.protocols.active.prefers_swim);
    }
}
