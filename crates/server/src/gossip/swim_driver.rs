//! The driver for SWIM, the gossip protocol of large clusters.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Published;
use super::encryption::{Link, Protocol};
use super::listener::NodeState;
use super::swim::{Event, Key, MAX_ENTRIES, NodeBoot, Packet, State, Swim};
use crate::data_dir::identity;

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_server::gossip::by_swim";

/// A running SWIM instance. It stops when dropped.
pub(super) struct SwimDriver {
    swim: Swim,
    link: Arc<Link>,
    /// The decoded state of each node, with the version that it was decoded from.
    published: BTreeMap<Key, (u64, Arc<Published>)>,
    has_warned: bool,
}

impl SwimDriver {
    pub(super) fn start(
        now: u64,
        me: &NodeBoot,
        interval: Duration,
        published: &Published,
        link: &Arc<Link>,
    ) -> anyhow::Result<SwimDriver> {
        let seed = identity::random()? as u64;
        let (value, round_ms) = (published.encode()?, interval.as_millis() as u64);
        Ok(SwimDriver {
            swim: Swim::new(now, me.clone(), value.into(), round_ms, seed),
            link: link.clone(),
            published: BTreeMap::new(),
            has_warned: false,
        })
    }

    /// Sets whether this node prefers SWIM itself, or runs it only for its peers.
    pub(super) fn prefers_swim(&mut self, prefers_swim: bool) {
        self.swim.prefers_swim = prefers_swim;
    }

    /// Returns when a peer that prefers SWIM was last heard from.
    pub(super) fn swim_wanted_at(&self) -> Option<u64> {
        self.swim.swim_wanted_at
    }

    /// Returns a counter that changes whenever the state of a peer does.
    pub(super) fn revision(&self) -> u64 {
        self.swim.revision()
    }

    pub(super) async fn round(&mut self, now: u64) {
        if self.swim.is_full() && !std::mem::replace(&mut self.has_warned, true) {
            tracing::error!(
                target: LOG_TARGET,
                "the gossip table is full: more than {MAX_ENTRIES} nodes have started within 15 minutes; \
                 ignoring further nodes"
            );
        }
        self.step(now, Event::Round).await;
    }

    pub(super) async fn hear(&mut self, now: u64, from: SocketAddr, packet: Packet) {
        self.step(now, Event::Packet(from, packet)).await;
    }

    pub(super) async fn greet(&mut self, now: u64, address: SocketAddr) {
        self.step(now, Event::Greet(address)).await;
    }

    pub(super) async fn publish(&mut self, now: u64, published: &Published) -> anyhow::Result<()> {
        let value = published.encode()?.into();
        self.step(now, Event::Publish(value)).await;
        Ok(())
    }

    async fn step(&mut self, now: u64, event: Event) {
        let mut sends = Vec::new();
        self.swim.step(now, event, &mut sends);
        for mut send in sends {
            let mut plain = send.packet.encode();
            if self.link.is_too_long_for(send.to, &plain) {
                // The peer gets these updates by anti-entropy.
                send.packet.news.clear();
                plain = send.packet.encode();
            }
            self.link.send(send.to, Protocol::Swim, &plain).await;
        }
    }

    /// Returns the known state of all other nodes.
    pub(super) fn heard(&mut self) -> BTreeMap<NodeBoot, NodeState> {
        let mut heard = BTreeMap::new();
        let mut all = BTreeMap::new();
        for (key, start, state, version, value) in self.swim.others() {
            let cached = self.published.remove(&key);
            let cached = cached.filter(|(cached, _)| *cached == version);
            let cached = cached.map(|(_, published)| published);
            let decoded = cached.or_else(|| Published::decode(value).map(Arc::new));
            let Some(published) = decoded else {
                continue;
            };
            all.insert(key, (version, published.clone()));
            let is_alive = state != State::Down;
            heard.insert(
                start.clone(),
                NodeState {
                    published,
                    is_alive,
                },
            );
        }
        self.published = all;
        heard
    }
}
