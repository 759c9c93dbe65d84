//! Observes the cluster for the choice of the master, and executes the resulting effects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::redis::RedisMessage;
use rkv_ring::NodeName;
use rkv_server::{GroupId, ShardPlacement};
use rkv_vnode::View;

use super::master::{Announcement, Effect, Event, Leadership, Observation};
use super::{Sentinel, replies};
use crate::cluster::has_majority;
use crate::replication::progress::Progress;
use crate::server::Server;
use crate::server::minority::CutoffTimer;

/// Interval between observations.
const INTERVAL: Duration = Duration::from_millis(50);
/// Interval between checks for broken links, each of which makes a system call.
const LINK_CHECK_INTERVAL_MS: u64 = 1_000;
/// Interval at which database 0 is exempted from leader balancing again.
const PIN_INTERVAL_MS: u64 = 60_000;

struct Monitor<'a> {
    server: &'a Server,
    sentinel: &'a Sentinel,
    cutoff: CutoffTimer,
    /// The members that gossip reaches but round trips do not, and when that is checked next.
    broken_links: (BTreeSet<NodeName>, u64),
    /// The group whose local replica is pinned, and when that is renewed.
    pinned: Option<(GroupId, u64)>,
    /// Whether clients may have connected in order to write.
    has_writers: bool,
}

/// Observes the cluster until the future is dropped.
pub(super) async fn run(server: &Server, sentinel: &Sentinel) {
    let mut monitor = Monitor {
        server,
        sentinel,
        cutoff: CutoffTimer::default(),
        broken_links: (BTreeSet::new(), 0),
        pinned: None,
        has_writers: false,
    };
    loop {
        monitor.tick();
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Sentinel {
    /// Handles [`RedisMessage::Sentinel`].
    pub(crate) fn receive(
        &self,
        now: u64,
        from: &NodeName,
        leadership: Option<Leadership>,
        texts: &[Bytes],
    ) {
        let [redis, sentinel, run_id, ..] = texts else {
            return;
        };
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let announcement = Announcement {
            redis: text(redis),
            sentinel: text(sentinel),
            run_id: text(run_id),
            leadership,
        };
        let event = Event::Announced(from.clone(), announcement);
        self.selector.lock().step(now, event, &mut Vec::new());
    }
}

impl Monitor<'_> {
    fn tick(&mut self) {
        let (server, sentinel) = (self.server, self.sentinel);
        let now = server.node_core.now_ms();
        let observation = self.observe(now);
        self.set_cut_off(now, observation.has_majority);
        let remote = observation.remote.clone();

        let mut effects = Vec::new();
        let mut selector = sentinel.selector.lock();
        selector.step(now, Event::Observed(observation), &mut effects);
        if *sentinel.topology.borrow() != *selector.topology() {
            sentinel.topology.send_replace(selector.topology().clone());
            if let Some(strong) = &server.config.strong {
                let topology = selector.topology();
                let master = topology
                    .master
                    .as_ref()
                    .filter(|_| topology.is_master_up && remote.is_none());
                strong
                    .redis_masters()
                    .set_local(master.map(|it| it.redis.clone()));
            }
        }
        drop(selector);
        effects.into_iter().for_each(|effect| self.execute(effect));
        match remote {
            None => self.has_writers = true,
            // Many clients look for the new master only when their connection breaks.
            Some(remote) if remote.is_up && self.has_writers => {
                self.has_writers = false;
                server.clients.kill_sockets();
            }
            Some(_) => {}
        }
    }

    fn observe(&mut self, now: u64) -> Observation {
        let (server, view) = (self.server, self.server.node_core.view());
        let peers = self.peers(now, &view);
        let keyspace = server.cluster.strong(server.cluster.first_database());
        let shard = keyspace.as_ref();
        let shard = shard.and_then(|name| ShardPlacement::first(&view, name));
        let is_up = |node: &NodeName| node == view.me() || peers.get(node) == Some(&true);
        let replicas = shard.iter().flat_map(|shard| &shard.nodes);
        // A quorum keyspace stays available on both sides of a network partition.
        let has_majority = keyspace.is_none()
            || has_majority(view.ring().electorate().map(is_up))
            || has_majority(replicas.map(is_up));
        let groups = server.config.strong.as_ref().zip(keyspace.as_ref());
        let serves = view.serves()
            && !groups.is_some_and(|(groups, name)| groups.is_unserved(name))
            && !server.node_core.join_gate().awaits_join()
            && !server.database_agreement.is_outvoted()
            && !self.sentinel.is_stopping.load(Ordering::Relaxed);
        let leadership = shard.as_ref().and_then(|it| self.leadership(now, it.group));
        let local = serves.then(|| Announcement {
            redis: server.config.announced.clone(),
            sentinel: self.sentinel.config.advertised.clone(),
            run_id: server.run_id.clone(),
            leadership,
        });
        Observation {
            local,
            peers,
            has_majority,
            has_group: shard.is_some(),
            remote: server.cluster.remote_master(),
        }
    }

    /// Returns the other members, and whether each is reachable. One that has not been tried yet
    /// counts as reachable.
    fn peers(&mut self, now: u64, view: &View) -> BTreeMap<NodeName, bool> {
        let (broken, check_at) = &mut self.broken_links;
        if now >= *check_at {
            *check_at = now + LINK_CHECK_INTERVAL_MS;
            let health = self
                .server
                .node_core
                .host()
                .status()
                .health()
                .unwrap_or_default();
            let missing = health.missing_ms.into_keys();
            *broken = missing.filter(|node| view.is_up(node)).collect();
        }
        let is_up = |node| !view.is_down(node) && !broken.contains(node);
        let peers = view.peers().map(|node| (node.clone(), is_up(node)));
        peers.collect()
    }

    /// Returns this node's leadership of the group, if any. Also exempts the local replica from
    /// leader balancing, because every switch makes clients drop their connections.
    fn leadership(&mut self, now: u64, group: GroupId) -> Option<Leadership> {
        let strong = self.server.config.strong.as_ref()?;
        let (term, is_leader) = strong.term(group)?;
        let is_pinned = |(pinned, until): (GroupId, u64)| pinned == group && now < until;
        if term > 0 && !self.pinned.is_some_and(is_pinned) {
            strong.pin_leader(self.server.node_core.me(), group);
            self.pinned = Some((group, now + PIN_INTERVAL_MS));
        }
        is_leader.then_some((group.generation, term))
    }

    fn set_cut_off(&mut self, now: u64, has_majority: bool) {
        let is_cut_off = self.cutoff.step(now, has_majority);
        if is_cut_off != *self.sentinel.is_cut_off.borrow() {
            self.sentinel.is_cut_off.send_replace(is_cut_off);
            self.server.set_cut_off(is_cut_off);
        }
    }

    fn execute(&self, effect: Effect) {
        let names = &self.sentinel.config.names;
        let messages = match effect {
            Effect::Announce(local) => {
                let leadership = local.leadership;
                let progress = Progress::reported(&self.server.cluster).encode();
                let texts = [
                    local.redis.into(),
                    local.sentinel.into(),
                    local.run_id.into(),
                    progress,
                ];
                if let Some(peers) = &self.server.cluster.peers {
                    peers.broadcast(&RedisMessage::Sentinel { leadership }, &texts);
                }
                return;
            }
            Effect::Switched { from, to } => {
                tracing::info!(%from, %to, "the master for Sentinel clients has changed");
                replies::switch_events(names, &from, &to)
            }
            Effect::SentinelAdded(added) => {
                replies::sentinel_events(names, &added, &self.sentinel.topology.borrow())
            }
        };
        for message in messages {
            // Sending fails only if there is no connection.
            let _ = self.sentinel.events.send(message);
        }
    }
}
