//! Turns changes in the known state of other nodes into events.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use rkv_ring::NodeName;

use super::swim::NodeBoot;
use super::{GossipEvent, Published};

/// The known state of one boot of a node.
#[derive(Debug, Clone)]
pub(super) struct NodeState {
    pub(super) published: Arc<Published>,
    pub(super) is_alive: bool,
}

/// The last reported generation, state and liveness of each node.
#[derive(Default)]
pub(super) struct Listener {
    previous: BTreeMap<NodeName, (u64, Arc<Published>, bool)>,
    /// The gossip addresses of live nodes.
    pub(super) live: BTreeSet<SocketAddr>,
}

impl Listener {
    /// Reports the changes since the last call.
    pub(super) fn look(
        &mut self,
        heard: &BTreeMap<NodeBoot, NodeState>,
        me: &NodeBoot,
        is_other_incarnation: &impl Fn(&NodeName, &Published) -> bool,
        hear: &impl Fn(GossipEvent),
    ) {
        let mut seen: BTreeMap<NodeName, (u64, Arc<Published>, bool)> = BTreeMap::new();
        self.live.clear();
        for (
            start,
            NodeState {
                published,
                is_alive,
            },
        ) in heard
        {
            let is_there = *is_alive && !published.stopping;
            if start.name == me.name {
                if start != me && is_there {
                    hear(GossipEvent::Namesake(Published::clone(published)));
                }
                continue;
            }
            if *is_alive {
                self.live.insert(start.address);
            }
            let up = is_there && !is_other_incarnation(&start.name, published);
            // If two processes share a name, prefer the live one, then the later generation.
            let newest = seen.get(&start.name).is_none_or(|(generation, _, is_up)| {
                (*is_up, *generation) <= (up, start.generation)
            });
            if newest {
                let latest = (start.generation, published.clone(), up);
                seen.insert(start.name.clone(), latest);
            }
        }
        for (name, (generation, published, up)) in &seen {
            let before = self.previous.get(name);
            if before.is_none_or(|(g, p, _)| (g, p) != (generation, published)) {
                // A process also takes a new generation when its address changes.
                let restarted = before.is_some_and(|(former, earlier, was_up)| {
                    former != generation && *was_up && !published.continues(earlier)
                });
                if restarted {
                    hear(GossipEvent::Down(name.clone()));
                }
                hear(GossipEvent::Facts {
                    node: name.clone(),
                    published: Published::clone(published),
                });
                if restarted && *up {
                    hear(GossipEvent::Up(name.clone()));
                }
            }
            if before.is_some_and(|(.., up)| *up) != *up {
                hear(if *up {
                    GossipEvent::Up(name.clone())
                } else {
                    GossipEvent::Down(name.clone())
                });
            }
        }
        for (name, (.., up)) in &self.previous {
            if *up && !seen.contains_key(name) {
                hear(GossipEvent::Down(name.clone()));
            }
        }
        self.previous = seen;
    }
}
