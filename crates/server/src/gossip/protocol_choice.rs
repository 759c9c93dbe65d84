//! Decides which gossip protocol this node runs: chitchat, SWIM, or both during a transition.
//!
//! A small cluster uses chitchat, in which every message lists every node. A large one uses SWIM,
//! provided that all live nodes support it. Members do not switch at the same moment, so a protocol
//! that is no longer wanted keeps running until the other one has known all of its live nodes for a
//! while. In the meantime, a node is alive if either protocol says so.
//!
//! A node also runs SWIM for as long as peers prefer it, regardless of its own ring, because it may
//! not have joined their cluster yet.

use std::collections::BTreeMap;

use super::swim::NodeBoot;

/// Number of rounds for which a protocol must be redundant before it stops.
const REDUNDANT_ROUNDS: u64 = 50;
/// Number of rounds for which a protocol stays wanted after a peer last needed it.
const LINGER_ROUNDS: u64 = 300;

/// The active protocols.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ActiveProtocols {
    pub(super) chitchat: bool,
    pub(super) swim: bool,
    /// Whether this node prefers SWIM itself, rather than running it only for its peers.
    pub(super) prefers_swim: bool,
}

/// The inputs to the decision.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// The number of ring members.
    pub(super) members: usize,
    /// The live peers.
    pub(super) alive: BTreeMap<NodeBoot, Alive>,
    /// When a peer that prefers SWIM was last heard from.
    pub(super) willing: Option<u64>,
    /// When a peer that supports only chitchat was last heard from.
    pub(super) old: Option<u64>,
}

/// The protocols according to which a node is alive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Alive {
    pub(super) by_chitchat: bool,
    pub(super) by_swim: bool,
    /// Whether the node's version supports SWIM.
    pub(super) supports_swim: bool,
}

/// The state machine that chooses the protocols.
#[derive(Debug)]
pub(super) struct ProtocolChoice {
    /// Maximum number of members for chitchat.
    small: usize,
    /// The round interval in milliseconds.
    round: u64,
    pub(super) active: ActiveProtocols,
    /// When a peer that supports only chitchat was last alive.
    old: Option<u64>,
    /// Since when each protocol has been redundant, because the other one knows all of its live
    /// nodes.
    chitchat_idle: Option<u64>,
    swim_idle: Option<u64>,
}

impl ProtocolChoice {
    pub(super) fn new(small: usize, round: u64) -> ProtocolChoice {
        ProtocolChoice {
            small,
            round,
            active: ActiveProtocols {
                chitchat: false,
                swim: false,
                prefers_swim: false,
            },
            old: None,
            chitchat_idle: None,
            swim_idle: None,
        }
    }

    /// Returns the protocols to run from now on.
    pub(super) fn step(&mut self, now: u64, seen: &Seen) -> ActiveProtocols {
        let is_recent = |at: u64| now < at + LINGER_ROUNDS * self.round;
        let is_small = seen.members <= self.small;
        let mut alive = seen.alive.values();
        let has_old = alive.any(|it| it.by_chitchat && !it.supports_swim);
        // Remember the time, so that a briefly stalled old node is not cut off.
        self.old = if has_old {
            Some(now)
        } else {
            self.old.max(seen.old)
        };
        let prefers_swim = !is_small && !has_old;
        let wants_swim = prefers_swim || seen.willing.is_some_and(is_recent);
        let wants_chitchat = is_small || self.old.is_some_and(is_recent);

        let mut alive = seen.alive.values();
        let is_idle = alive.all(|it| it.by_swim || !it.by_chitchat);
        let settled = REDUNDANT_ROUNDS * self.round;
        let chitchat_idle = &mut self.chitchat_idle;
        let chitchat = keeps_running(now, wants_chitchat, is_idle, settled, chitchat_idle);
        let mut alive = seen.alive.values();
        let is_idle = alive.all(|it| it.by_chitchat || !it.by_swim);
        let swim = keeps_running(now, wants_swim, is_idle, settled, &mut self.swim_idle);
        self.active = ActiveProtocols {
            chitchat: wants_chitchat || self.active.chitchat && chitchat,
            swim: wants_swim || self.active.swim && swim,
            prefers_swim,
        };
        self.active
    }
}

/// Returns whether an active protocol keeps running. `since` records when it became redundant.
fn keeps_running(
    now: u64,
    is_wanted: bool,
    is_idle: bool,
    settled: u64,
    since: &mut Option<u64>,
) -> bool {
    if is_wanted || !is_idle {
        *since = None;
        return true;
    }
    now < *since.get_or_insert(now) + settled
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHITCHAT: ActiveProtocols = ActiveProtocols {
        chitchat: true,
        swim: false,
        prefers_swim: false,
    };
    const SWIM: ActiveProtocols = ActiveProtocols {
        chitchat: false,
        swim: true,
        prefers_swim: true,
    };

    fn node(name: &str) -> NodeBoot {
        NodeBoot {
            name: name.into(),
            generation: 1,
            address: "10.0.0.1:1".parse().unwrap(),
        }
    }

    fn seen(members: usize, by_chitchat: &[&str], by_swim: &[&str]) -> Seen {
        let mut seen = Seen {
            members,
            ..Seen::default()
        };
        for name in by_chitchat {
            let alive = seen.alive.entry(node(name)).or_default();
            (alive.by_chitchat, alive.supports_swim) = (true, !name.starts_with("old"));
        }
        for name in by_swim {
            let alive = seen.alive.entry(node(name)).or_default();
            (alive.by_swim, alive.supports_swim) = (true, true);
        }
        seen
    }

    #[test]
    fn protocol_stops_once_the_other_knows_all_live_nodes() {
        let mut protocols = ProtocolChoice::new(2, 100);
        assert_eq!(protocols.step(0, &seen(2, &["a"], &[])), CHITCHAT);
        let both = ActiveProtocols {
            chitchat: true,
            ..SWIM
        };
        assert_eq!(protocols.step(1, &seen(3, &["a", "b"], &[])), both);
        assert_eq!(protocols.step(20_000, &seen(3, &["a", "b"], &["b"])), both);
        assert_eq!(
            protocols.step(30_000, &seen(3, &["a", "b"], &["a", "b"])),
            both
        );
        assert_eq!(protocols.step(34_999, &seen(3, &["b"], &["a", "b"])), both);
        assert_eq!(protocols.step(35_000, &seen(3, &["b"], &["a", "b"])), SWIM);

        let back = ActiveProtocols {
            chitchat: true,
            prefers_swim: false,
            ..SWIM
        };
        assert_eq!(protocols.step(50_000, &seen(2, &[], &["a"])), back);
        assert_eq!(protocols.step(70_000, &seen(2, &["a"], &["a"])), back);
        assert_eq!(protocols.step(75_000, &seen(2, &["a"], &["a"])), CHITCHAT);
    }

    #[test]
    fn chitchat_runs_while_any_peer_lacks_swim() {
        let mut protocols = ProtocolChoice::new(2, 100);
        assert_eq!(protocols.step(0, &seen(9, &["old", "b"], &[])), CHITCHAT);
        assert!(protocols.step(29_999, &seen(9, &["b"], &["b"])).chitchat);
        protocols.step(30_000, &seen(9, &["b"], &["b"]));
        assert_eq!(protocols.step(35_000, &seen(9, &["b"], &["b"])), SWIM);
        let comes = Seen {
            old: Some(40_000),
            ..seen(9, &[], &["b"])
        };
        assert!(protocols.step(40_000, &comes).chitchat);
        let active = protocols.step(40_001, &seen(9, &["old"], &["b"]));
        assert!(active.chitchat && !active.prefers_swim);
        assert!(active.swim, "b is not known to chitchat yet");
    }

    /// A node that is about to join a large cluster depends on this.
    #[test]
    fn small_ring_runs_swim_while_peers_prefer_it() {
        let mut protocols = ProtocolChoice::new(2, 100);
        let asked = Seen {
            willing: Some(0),
            ..seen(1, &[], &["a"])
        };
        let both = ActiveProtocols {
            chitchat: true,
            swim: true,
            prefers_swim: false,
        };
        assert_eq!(protocols.step(0, &asked), both);
        assert_eq!(protocols.step(29_999, &asked), both);
        assert_eq!(
            protocols.step(30_000, &asked),
            both,
            "peers are still alive only in SWIM"
        );
        let alone = seen(1, &[], &[]);
        assert_eq!(protocols.step(30_001, &alone), both);
        assert_eq!(protocols.step(35_001, &alone), CHITCHAT);
    }
}
