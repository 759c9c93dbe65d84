//! Deprecated names of released items.

use bytes::Bytes;
use rkv_groups::{EncodedRequest, Failure, RequestId};

use crate::raft::{Deadline, RaftCall};

#[doc(hidden)]
pub use crate::StopReason as Ending;
#[doc(hidden)]
pub use crate::access::users;
#[doc(hidden)]
pub use crate::clients::{plain_values, redis_tunnel};
#[doc(hidden)]
pub use crate::data_dir::{files, identity, permissions, ring_file};
#[doc(hidden)]
pub use crate::membership::convergence;
#[doc(hidden)]
pub use crate::raft::{control as raft_control, request_metrics};
#[doc(hidden)]
pub use crate::settings::memory_budget;

rkv_ring::renamed!(type Switches => FaultSwitches in crate);
rkv_ring::renamed!(type Twin => CloneDetected in crate);

/// Re-exported by `gossip`.
pub(crate) mod gossip_names {
    rkv_ring::renamed!(type Chat => Gossip in crate::gossip);
    rkv_ring::renamed!(type ChatConfig => GossipConfig in crate::gossip);
    rkv_ring::renamed!(const SMALL: usize => MAX_CHITCHAT_MEMBERS in crate::gossip);

    #[doc(hidden)]
    pub use crate::gossip::Direction as Way;
}

/// Re-exported by `node`.
pub(crate) mod node_names {
    #[doc(hidden)]
    pub use crate::node::StopReason as Ending;
}

/// Re-exported by `settings`.
pub(crate) mod settings_names {
    rkv_ring::renamed!(type Switches => FaultSwitches in crate::settings);
}

impl crate::Node {
    #[doc(hidden)]
    #[deprecated(note = "use `node_core`")]
    pub fn engine(&self) -> &std::sync::Arc<rkv_kv::NodeCore> {
        self.node_core()
    }
}

impl crate::Strong {
    #[doc(hidden)]
    #[deprecated(note = "use `RaftGateway::submit`")]
    pub fn ask(
        &self,
        keyspace: &str,
        request: impl Into<EncodedRequest>,
        until_ms: u64,
        done: impl FnOnce(Result<Bytes, Failure>) + Send + 'static,
    ) -> RequestId {
        let call = RaftCall::new(keyspace, request, Deadline::AtMs(until_ms));
        self.gateway().submit(call, done)
    }
}
