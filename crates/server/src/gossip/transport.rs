//! Runs the protocols that [`ProtocolChoice`] chooses, and merges their views of the cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chitchat::ChitchatMessage;
use rkv_ring::NodeName;

use super::chitchat_driver::ChitchatDriver;
use super::encryption::{Datagram, Link};
use super::listener::{Listener, NodeState};
use super::protocol_choice::{ActiveProtocols, Alive, ProtocolChoice, Seen};
use super::swim::NodeBoot;
use super::swim_driver::SwimDriver;
use super::{GossipEvent, Published};

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_server::gossip::talk";

/// Number of rounds for which a peer may send only chitchat before it is assumed not to support
/// SWIM.
const SWIM_PROBE_ROUNDS: u32 = 30;
/// How long a peer's protocol support is remembered.
const PROBE_RETENTION_MS: u64 = 10 * 60 * 1_000;
/// Number of peers contacted per round while the cluster switches to SWIM.
const INTRODUCTIONS_PER_ROUND: usize = 3;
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
        let revision = self.state.swim.as_ref().map_or(0, SwimDriver::revision);
        let has_looked =
            self.state.looked.1 == revision && now < self.state.looked.0 + POLL_INTERVAL_MS;
        if has_looked && self.chitchat().is_none() && self.state.rounds > 1 {
            return Ok(());
        }
        self.state.looked = (now, revision);
        let (heard, alive) = self.heard().await;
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
        (heard, alive)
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

    /// Contacts a seed at all of its addresses, unless a live node is at one of them.
    pub(super) async fn greet(&mut self, addresses: &[SocketAddr]) {
        let live = &self.state.listener.live;
        if addresses.iter().any(|address| live.contains(address)) {
            return;
        }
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

    /// Returns whether a live node is at `address`.
    pub(super) fn is_live(&self, address: &SocketAddr) -> bool {
        self.state.listener.live.contains(address)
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

    use rkv_ring::cluster::GossipState;
    use rkv_ring::{Addresses, ClusterId, Epoch, Incarnation, RingDigest};

    use super::*;
    use crate::gossip::encryption::{Cipher, MAX_DATAGRAM, Traffic};
    use crate::gossip::sockets::Sockets;

    const INTERVAL: Duration = Duration::from_millis(50);

    fn published(number: u64) -> Published {
        Published {
            is_serving: None,
            facts: GossipState {
                incarnation: Incarnation(7),
                boot: 1,
                cluster: ClusterId(1),
                lineage: 0,
                epoch: Epoch(1),
                digest: RingDigest([0; 16]),
                reads: 1,
                is_asked: false,
            },
            peer: String::new(),
            addresses: Some(Addresses::default()),
            stopping: false,
            services: Default::default(),
            number,
        }
    }

    async fn bound() -> (Arc<Link>, SocketAddr) {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let at = socket.local_addr().unwrap();
        let sockets = Sockets::beside(socket).await;
        let traffic = Arc::new(Traffic::default());
        let seal = Cipher::new(None, "test");
        let link = Link::new(seal, sockets, Arc::new(|_, _| false), traffic);
        (Arc::new(link), at)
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
            published: published(1),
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
        let published = published(0);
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
