//! Decides when a node may discard a whole store: once every other member has consented.
//!
//! A member consents only if it is intact, and after it has withdrawn any request of its own.
//!
//! **Invariant:** two nodes never hold the consent at once. Each would have asked the other, and
//! the one that replied later would have refused or withdrawn.

use std::collections::BTreeSet;

use rkv_ring::NodeName;
use xxhash_rust::xxh3::xxh3_64;

/// Maximum age of a request, and thus of the replies on which a node acts.
const REQUEST_TIMEOUT_MS: u64 = 5_000;
/// Maximum pause after a refusal. It is random, so that two nodes do not keep refusing each other.
const MAX_PAUSE_MS: u64 = 2_000;

/// One node's side of the protocol.
pub(super) struct Consent {
    /// The ID of the latest request.
    id: u64,
    phase: Phase,
}

enum Phase {
    Idle {
        until: u64,
    },
    Asking {
        until: u64,
        missing: BTreeSet<NodeName>,
    },
    Granted,
}

impl Consent {
    pub(super) fn new(seed: u64) -> Consent {
        Consent {
            id: seed,
            phase: Phase::Idle { until: 0 },
        }
    }

    pub(super) fn is_granted(&self) -> bool {
        matches!(self.phase, Phase::Granted)
    }

    /// Returns the ID of the request that awaits replies.
    pub(super) fn request(&self) -> Option<u64> {
        matches!(self.phase, Phase::Asking { .. }).then_some(self.id)
    }

    /// Starts a request to `peers` if one is due.
    pub(super) fn start(&mut self, now: u64, peers: impl Iterator<Item = NodeName>) {
        if matches!(self.phase, Phase::Idle { until } | Phase::Asking { until, .. } if now >= until)
        {
            self.id = xxh3_64(&self.id.to_le_bytes());
            self.phase = Phase::Asking {
                until: now + REQUEST_TIMEOUT_MS,
                missing: peers.collect(),
            };
        }
    }

    /// Gives up the request or the consent.
    pub(super) fn withdraw(&mut self, now: u64) {
        if !matches!(self.phase, Phase::Idle { .. }) {
            self.phase = Phase::Idle {
                until: now + self.id % MAX_PAUSE_MS,
            };
        }
    }

    /// Returns whether this node, which must be intact, consents to a peer's request.
    pub(super) fn grant(&mut self, now: u64, has_peer_priority: bool) -> bool {
        if has_peer_priority && !self.is_granted() {
            self.withdraw(now);
        }
        matches!(self.phase, Phase::Idle { .. })
    }

    /// Handles a peer's reply to the request `id`.
    pub(super) fn record_reply(&mut self, now: u64, from: &NodeName, (id, consents): (u64, bool)) {
        let Phase::Asking { until, missing } = &mut self.phase else {
            return;
        };
        if id != self.id || now >= *until {
            return;
        }
        if !consents {
            self.withdraw(now);
        } else if missing.remove(from) && missing.is_empty() {
            self.phase = Phase::Granted;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_of_three_nodes_is_granted_despite_reordered_and_repeated_messages() {
        let name = |node: usize| NodeName::from(["a", "b", "c"][node]);
        for seed in 0..50 {
            let (mut rng, mut nodes) = (rkv_testkit::Rng(seed), [1, 2, 3].map(Consent::new));
            let mut messages = Vec::new();
            for now in (0..20_000).step_by(20) {
                let from = rng.below(3) as usize;
                let peers = [(from + 1) % 3, (from + 2) % 3];
                nodes[from].start(now, peers.into_iter().map(name));
                if let Some(id) = nodes[from].request().filter(|_| rng.chance(200)) {
                    messages.extend(peers.map(|to| (from, to, id, None)));
                }
                if messages.is_empty() {
                    continue;
                }
                match messages.swap_remove(rng.below(messages.len() as u64) as usize) {
                    (from, to, id, None) => {
                        messages.push((to, from, id, Some(nodes[to].grant(now, from < to))))
                    }
                    (from, to, id, Some(consents)) => {
                        nodes[to].record_reply(now, &name(from), (id, consents))
                    }
                }
            }
            assert_eq!(
                nodes.iter().filter(|it| it.is_granted()).count(),
                1,
                "seed {seed}"
            );
        }
    }
}
