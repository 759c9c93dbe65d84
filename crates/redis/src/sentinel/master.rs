//! Chooses the node that Sentinel clients are sent to. A pure state machine.
//!
//! Any node serves any command, so a wrong choice costs a hop and never data. Nodes should still
//! agree, because some clients follow whichever Sentinel spoke last. Every node therefore applies
//! the same rules to the announcements of the live nodes:
//!
//! 1. The master is the node that leads database 0 in the highest generation and term.
//! 2. During an election, the previous master stays if it is alive. Otherwise there is none.
//! 3. If database 0 has no Raft group, or no leader announces itself in time, the master is the
//!    first node by name.
//!
//! A standby names the master of its primary instead, or none while that accepts no writes.

use std::collections::BTreeMap;

use rkv_ring::NodeName;
use rkv_server::raft::redis_masters::RemoteMaster;

/// Interval between the announcements of a node.
const ANNOUNCE_INTERVAL_MS: u64 = 1_000;
/// A node counts as down if it has not announced itself for this long.
const EXPIRY_MS: u64 = 5_000;
/// How long a leader is awaited. It may never announce itself: its node may lack a Redis listener,
/// or run an older version.
const ELECTION_TIMEOUT_MS: u64 = 5_000;
/// The number of nodes that are listed as Sentinels. Some clients connect to each of them.
const MAX_SENTINELS: usize = 5;

/// The generation of a Raft group and a term of it, in order of precedence.
pub(super) type Leadership = (u32, u64);

/// The facts that a node announces about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Announcement {
    /// The advertised address of its Redis listener.
    pub(super) redis: String,
    /// The advertised address of its Sentinel listener; empty if it has none.
    pub(super) sentinel: String,
    pub(super) run_id: String,
    /// Set if it leads the first shard of database 0.
    pub(super) leadership: Option<Leadership>,
}

/// The state of the cluster as this node sees it.
pub(super) struct Observation {
    /// This node's announcement; `None` if it is not a member yet, is stopping, or cannot serve
    /// database 0.
    pub(super) local: Option<Announcement>,
    /// The other members, and whether each is reachable.
    pub(super) peers: BTreeMap<NodeName, bool>,
    /// Whether this node reaches enough nodes to serve requests.
    pub(super) has_majority: bool,
    /// Whether database 0 has a Raft group.
    pub(super) has_group: bool,
    /// Set if this cluster is a standby.
    pub(super) remote: Option<RemoteMaster>,
}

/// An input of [`MasterSelector`].
pub(super) enum Event {
    /// Another node has announced itself.
    Announced(NodeName, Announcement),
    /// A periodic observation.
    Observed(Observation),
}

/// An output of [`MasterSelector`]. Clients must be notified only after the new
/// [`MasterSelector::topology`] is visible to them.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Send this node's announcement to its peers.
    Announce(Announcement),
    /// Notify subscribers that the master's Redis address has changed.
    Switched { from: String, to: String },
    /// Notify subscribers of another Sentinel.
    SentinelAdded(Announcement),
}

/// The facts from which Sentinel commands are answered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Topology {
    /// The master, or the last one if it is down. `None` until there has been one.
    pub(super) master: Option<Announcement>,
    pub(super) is_master_up: bool,
    /// The other live Sentinels.
    pub(super) sentinels: Vec<Announcement>,
}

/// Chooses the master from the announcements of the nodes.
pub(super) struct MasterSelector {
    me: NodeName,
    /// The latest announcement of each node, including this one, with its arrival time.
    announcements: BTreeMap<NodeName, (u64, Announcement)>,
    /// The announcement that this node last sent, and when.
    sent: Option<(u64, Announcement)>,
    /// Since when database 0 has had a group but no announced leader.
    leaderless_since: Option<u64>,
    /// The node of `topology.master`.
    master: Option<NodeName>,
    topology: Topology,
}

impl MasterSelector {
    pub(super) fn new(me: NodeName) -> MasterSelector {
        MasterSelector {
            me,
            announcements: BTreeMap::new(),
            sent: None,
            leaderless_since: None,
            master: None,
            topology: Topology::default(),
        }
    }

    /// Returns the result of the last observation.
    pub(super) fn topology(&self) -> &Topology {
        &self.topology
    }

    pub(super) fn step(&mut self, now: u64, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Announced(node, announcement) => {
                self.announcements.insert(node, (now, announcement));
            }
            Event::Observed(observation) => {
                self.announcements.retain(|node, (at, _)| {
                    observation.peers.contains_key(node) && now < *at + EXPIRY_MS
                });
                if let Some(local) = observation.local.clone() {
                    self.announcements.insert(self.me.clone(), (now, local));
                }
                self.choose_master(now, &observation, effects);
                self.list_sentinels(&observation, effects);
                self.announce(now, observation, effects);
            }
        }
    }

    /// Returns the announcements of the live nodes, ordered by name.
    fn live<'a>(
        &'a self,
        observation: &'a Observation,
    ) -> impl Iterator<Item = (&'a NodeName, &'a Announcement)> {
        let all = self.announcements.iter().map(|(node, (_, it))| (node, it));
        all.filter(|(node, _)| **node == self.me || observation.peers.get(*node) == Some(&true))
    }

    fn choose_master(&mut self, now: u64, observation: &Observation, effects: &mut Vec<Effect>) {
        if let Some(remote) = &observation.remote {
            (self.master, self.leaderless_since) = (None, None);
            let master = remote.is_up.then(|| Announcement {
                redis: remote.address.clone(),
                sentinel: String::new(),
                run_id: String::new(),
                leadership: None,
            });
            return self.adopt(master, effects);
        }
        let has_leader = self
            .live(observation)
            .any(|(_, it)| it.leadership.is_some());
        let expects_leader = observation.has_group && observation.has_majority && !has_leader;
        self.leaderless_since = expects_leader.then(|| self.leaderless_since.unwrap_or(now));
        let is_electing = self
            .leaderless_since
            .is_some_and(|since| now < since + ELECTION_TIMEOUT_MS);

        let live = || self.live(observation);
        let chosen = if !observation.has_majority {
            None
        } else if has_leader {
            live().max_by_key(|(_, it)| it.leadership)
        } else if is_electing {
            live().find(|(node, _)| Some(*node) == self.master.as_ref())
        } else {
            live().next()
        };
        let (node, chosen) = chosen.map(|(node, it)| (node.clone(), it.clone())).unzip();
        self.master = node.or(self.master.take());
        self.adopt(chosen, effects);
    }

    fn adopt(&mut self, chosen: Option<Announcement>, effects: &mut Vec<Effect>) {
        self.topology.is_master_up = chosen.is_some();
        let Some(master) = chosen else {
            return;
        };
        let to = master.redis.clone();
        if let Some(previous) = self.topology.master.replace(master)
            && previous.redis != to
        {
            let from = previous.redis;
            effects.push(Effect::Switched { from, to });
        }
    }

    fn list_sentinels(&mut self, observation: &Observation, effects: &mut Vec<Effect>) {
        let candidates = self.live(observation).take(MAX_SENTINELS);
        let others = candidates.filter(|(node, it)| **node != self.me && !it.sentinel.is_empty());
        let sentinels: Vec<Announcement> = others.map(|(_, it)| it.clone()).collect();
        let previous = &self.topology.sentinels;
        let is_new = |it: &&Announcement| previous.iter().all(|old| old.sentinel != it.sentinel);
        let added = sentinels.iter().filter(is_new).cloned();
        effects.extend(added.map(Effect::SentinelAdded));
        self.topology.sentinels = sentinels;
    }

    /// Only the leader, the master and the listed Sentinels announce themselves, so that the
    /// traffic grows linearly with the size of the cluster.
    fn announce(&mut self, now: u64, observation: Observation, effects: &mut Vec<Effect>) {
        let predecessors = self.live(&observation);
        let predecessors = predecessors.filter(|(node, _)| **node < self.me).count();
        let Some(local) = observation.local else {
            return;
        };
        let is_needed = local.leadership.is_some()
            || predecessors < MAX_SENTINELS
            || self.master.as_ref() == Some(&self.me);
        let is_due = match &self.sent {
            Some((at, sent)) => *sent != local || is_needed && now >= at + ANNOUNCE_INTERVAL_MS,
            None => is_needed,
        };
        if is_due {
            self.sent = Some((now, local.clone()));
            effects.push(Effect::Announce(local));
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn announcement(node: &str, leadership: Option<Leadership>) -> Announcement {
        Announcement {
            redis: format!("{node}:6379"),
            sentinel: format!("{node}:26379"),
            run_id: format!("id-{node}"),
            leadership,
        }
    }

    /// One node's selector, with the inputs of its next observation.
    struct Node {
        selector: MasterSelector,
        local: Option<Announcement>,
        peers: BTreeMap<NodeName, bool>,
        has_majority: bool,
        has_group: bool,
    }

    impl Node {
        /// Returns `me`, which has heard from all `peers` at time 0.
        fn new(me: &str, peers: &[&str]) -> Node {
            let mut node = Node {
                selector: MasterSelector::new(me.into()),
                local: Some(announcement(me, None)),
                peers: peers.iter().map(|peer| ((*peer).into(), true)).collect(),
                has_majority: true,
                has_group: true,
            };
            peers.iter().for_each(|peer| node.hear(0, peer, None));
            node
        }

        fn hear(&mut self, now: u64, peer: &str, leadership: Option<Leadership>) {
            let event = Event::Announced(peer.into(), announcement(peer, leadership));
            self.selector.step(now, event, &mut Vec::new());
        }

        fn observe(&mut self, now: u64) -> Vec<Effect> {
            let observation = Observation {
                local: self.local.clone(),
                peers: self.peers.clone(),
                has_majority: self.has_majority,
                has_group: self.has_group,
                remote: None,
            };
            let mut effects = Vec::new();
            self.selector
                .step(now, Event::Observed(observation), &mut effects);
            effects
        }

        /// Returns the name of the live master after an observation, or an empty string.
        fn master(&mut self, now: u64) -> String {
            self.observe(now);
            let topology = self.selector.topology();
            let master = topology.master.as_ref().filter(|_| topology.is_master_up);
            master.map_or(String::new(), |it| it.redis.replace(":6379", ""))
        }

        fn announces(&mut self, now: u64) -> bool {
            let effects = self.observe(now);
            effects.iter().any(|it| matches!(it, Effect::Announce(_)))
        }
    }

    #[test]
    fn highest_generation_and_term_wins_whatever_the_order_of_arrival() {
        let mut b = Node::new("b", &["a", "c"]);
        b.hear(0, "c", Some((1, 7)));
        b.hear(0, "a", Some((1, 6)));
        assert_eq!(b.master(0), "c");
        b.local = Some(announcement("b", Some((2, 1))));
        assert_eq!(b.master(1), "b");
    }

    #[test]
    fn dead_master_is_replaced_with_one_switch() {
        let mut b = Node::new("b", &["a", "c"]);
        b.hear(0, "a", Some((1, 1)));
        assert_eq!(b.master(0), "a");
        b.peers.insert("a".into(), false);
        assert_eq!(b.master(100), "");
        b.hear(200, "c", Some((1, 2)));
        let (from, to) = ("a:6379".to_owned(), "c:6379".to_owned());
        assert_eq!(b.observe(200), [Effect::Switched { from, to }]);
        assert_eq!(b.observe(300), []);
    }

    #[test]
    fn live_master_stays_during_an_election() {
        let mut b = Node::new("b", &["a", "c"]);
        b.hear(0, "c", Some((1, 1)));
        assert_eq!(b.master(0), "c");
        b.hear(100, "c", None);
        assert_eq!(b.master(100), "c");
    }

    #[test]
    fn silent_master_expires() {
        let mut b = Node::new("b", &["a", "c"]);
        b.hear(0, "c", Some((1, 1)));
        assert_eq!(b.master(EXPIRY_MS - 1), "c");
        assert_eq!(b.master(EXPIRY_MS), "");
    }

    #[test]
    fn first_node_is_the_master_without_a_group_or_an_announced_leader() {
        let mut b = Node::new("b", &["a", "c"]);
        assert_eq!(b.master(0), "");
        b.hear(ELECTION_TIMEOUT_MS, "a", None);
        assert_eq!(b.master(ELECTION_TIMEOUT_MS), "a");

        let mut b = Node::new("b", &["a", "c"]);
        b.has_group = false;
        assert_eq!(b.master(0), "a");
        b.has_group = true;
        assert_eq!(b.master(100), "a", "while the group is bootstrapped");
    }

    #[test]
    fn deposed_leader_without_a_majority_names_no_master() {
        let mut b = Node::new("b", &["a", "c"]);
        b.local = Some(announcement("b", Some((1, 1))));
        assert_eq!(b.master(0), "b");
        b.has_majority = false;
        assert_eq!(b.master(100), "");
        (b.local, b.has_majority) = (Some(announcement("b", None)), true);
        b.hear(60_000, "a", None);
        assert_eq!(b.master(60_000), "b", "the election timeout starts anew");
    }

    #[test]
    fn stopping_node_is_neither_chosen_nor_announced() {
        let mut a = Node::new("a", &["b"]);
        a.has_group = false;
        assert_eq!(a.master(0), "a");
        a.local = None;
        assert!(!a.announces(ANNOUNCE_INTERVAL_MS));
        assert_eq!(a.master(ANNOUNCE_INTERVAL_MS), "b");
    }

    #[test]
    fn changes_are_announced_at_once_and_repeated_each_interval() {
        let mut b = Node::new("b", &["a", "c"]);
        assert!(b.announces(0) && !b.announces(100));
        b.local = Some(announcement("b", Some((1, 1))));
        assert!(b.announces(200) && !b.announces(199 + ANNOUNCE_INTERVAL_MS));
        assert!(b.announces(200 + ANNOUNCE_INTERVAL_MS));
    }

    #[test]
    fn large_cluster_lists_five_sentinels_and_the_others_stay_silent() {
        let mut g = Node::new("g", &["a", "b", "c", "d", "e", "f"]);
        let candidates = ["a", "b", "c", "d", "e"].map(|node| announcement(node, None));
        assert_eq!(g.observe(0), candidates.clone().map(Effect::SentinelAdded));
        assert_eq!(g.selector.topology().sentinels, candidates);
        g.peers.insert("a".into(), false);
        let replacement = Effect::SentinelAdded(announcement("f", None));
        assert_eq!(g.observe(1), [replacement]);
        g.local = Some(announcement("g", Some((1, 1))));
        assert!(g.announces(2));
    }
}
