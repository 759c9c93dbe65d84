//! Spreads the state that nodes publish about themselves, and detects failures.
//!
//! Each node publishes a small record. The only outputs are those records and suspicions. Both may
//! be late or wrong, and correctness never depends on them. The ring itself is not gossiped: a node
//! that sees a higher epoch pulls it.
//!
//! Small clusters use chitchat and large ones use SWIM. `gossip/README.md` explains why, and what
//! each costs.
//!
//! ```text
//!          +-- chitchat_driver --+
//! UDP <--> |                     | <--> transport --> listener --> GossipEvent
//!          +-- swim_driver ------+          ^
//!                                           |
//!                                    protocol_choice
//! ```
//!
//! Modules in reading order:
//!
//! - `runner`: the gossip thread and its handle.
//! - `transport`: runs both protocols and merges their views.
//! - `protocol_choice`: decides which protocols are active.
//! - `swim`: the SWIM state machine.
//! - `swim_driver` and `chitchat_driver`: the I/O around each protocol.
//! - `listener`: turns changes into events.
//! - `encryption`, `segments` and `sockets`: datagrams.
//! - `dns`: the addresses of seeds; `routes`: those of live nodes, for TCP connections.
//! - `own_address`: this node's address; `handover`: what happens when it changes.

use std::net::SocketAddr;

use rkv_ring::cluster::GossipState;
use rkv_ring::{Addresses, NodeName};
use rkv_vnode::ServiceNames;
use serde::{Deserialize, Serialize};

mod chitchat_driver;
mod dns;
mod encryption;
mod handover;
mod listener;
mod own_address;
mod protocol_choice;
mod routes;
mod runner;
mod segments;
mod sockets;
mod swim;
mod swim_driver;
mod transport;

pub use encryption::{Blocked, Direction, GossipKeys};
pub(crate) use own_address::is_local;
pub use runner::{Gossip, GossipConfig, GossipError, MAX_CHITCHAT_MEMBERS};

#[doc(hidden)]
pub use crate::compat::gossip_names::*;

/// The state that a node publishes about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    /// Its incarnation, boot ID and current ring.
    pub facts: GossipState,
    /// Its peer address.
    #[serde(default)]
    pub peer: String,
    /// The addresses of all its listeners. `None` from older versions.
    #[serde(default)]
    pub addresses: Option<Addresses>,
    /// Set when it is about to stop. Peers then treat it as down immediately.
    #[serde(default)]
    pub stopping: bool,
    /// Its user-defined services.
    #[serde(default, skip_serializing_if = "ServiceNames::is_empty")]
    pub services: ServiceNames,
    /// A counter of its publications since boot. 0 marks an older version that supports only
    /// chitchat.
    #[serde(default)]
    pub number: u64,
    /// Whether it accepts data requests, rather than waiting to join a cluster. `None` from older
    /// versions.
    #[serde(default)]
    pub is_serving: Option<bool>,
    /// The address from which it sends, if its name resolves to an address of another host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_address: Option<SocketAddr>,
}

impl Published {
    fn encode(&self) -> anyhow::Result<Vec<u8>> {
        Ok(rmp_serde::to_vec_named(self)?)
    }

    fn decode(bytes: &[u8]) -> Option<Published> {
        rkv_ring::msgpack::from_slice(bytes).ok()
    }

    fn supports_swim(&self) -> bool {
        self.number > 0
    }

    /// Returns whether this state is a later publication of the process that published `earlier`.
    fn continues(&self, earlier: &Published) -> bool {
        let process = |state: &Published| (state.facts.incarnation, state.facts.boot);
        process(self) == process(earlier) && self.number > earlier.number
    }

    #[cfg(test)]
    fn for_test(number: u64) -> Published {
        Published {
            facts: GossipState {
                incarnation: rkv_ring::Incarnation(7),
                boot: 1,
                cluster: rkv_ring::ClusterId(1),
                lineage: 0,
                epoch: rkv_ring::Epoch(1),
                digest: rkv_ring::RingDigest([0; 16]),
                reads: 1,
                is_asked: false,
            },
            peer: String::new(),
            addresses: Some(Addresses::default()),
            stopping: false,
            services: ServiceNames::new(),
            number,
            is_serving: None,
            local_address: None,
        }
    }
}

/// An output of gossip. A node's `Facts` always precede its `Up`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GossipEvent {
    /// A node has published new state.
    Facts {
        /// The publishing node.
        node: NodeName,
        /// Its state.
        published: Published,
    },
    /// A node appears to be alive.
    Up(NodeName),
    /// A node appears to be down.
    Down(NodeName),
    /// Another live process uses this node's name. Repeated on every poll.
    Namesake(Published),
}
