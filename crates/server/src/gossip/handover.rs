//! Keeps the view of the cluster steady while this node changes its gossip address.
//!
//! Both protocols make the address part of a node's identity, so a change restarts them, and they
//! then know no peer. The peers that were up count as up until they are heard from again, or for a
//! few seconds.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::listener::NodeState;
use super::swim::NodeBoot;

/// The state that outlives a restart of the protocols.
#[derive(Default)]
pub(super) struct Handover {
    /// The identities that this process has given up. Peers report them as alive for a moment.
    former: Vec<NodeBoot>,
    /// The peers that were up at the change, and have not been heard from since.
    awaited: BTreeMap<NodeBoot, NodeState>,
    until: u64,
}

impl Handover {
    /// Records that the node gives up the identity `former`, with `nodes` as its last view.
    pub(super) fn begin(
        &mut self,
        former: NodeBoot,
        mut nodes: BTreeMap<NodeBoot, NodeState>,
        until: u64,
    ) {
        nodes.retain(|boot, node| node.is_alive && boot.name != former.name);
        (self.awaited, self.until) = (nodes, until);
        self.former.push(former);
    }

    /// Completes `nodes`, the view of the restarted protocols.
    pub(super) fn complete(&mut self, now: u64, nodes: &mut BTreeMap<NodeBoot, NodeState>) {
        for former in &self.former {
            nodes.remove(former);
        }
        let is_heard = |boot: &NodeBoot| nodes.get(boot).is_some_and(|node| node.is_alive);
        self.awaited
            .retain(|boot, _| now < self.until && !is_heard(boot));
        for (boot, node) in &self.awaited {
            nodes.entry(boot.clone()).or_insert(node.clone()).is_alive = true;
        }
    }

    /// Returns the addresses of the peers that the restarted protocols have yet to hear from.
    pub(super) fn awaited(&self) -> impl Iterator<Item = SocketAddr> {
        self.awaited.iter().flat_map(|(boot, node)| {
            let local = node.published.local_address;
            [boot.address].into_iter().chain(local)
        })
    }
}
