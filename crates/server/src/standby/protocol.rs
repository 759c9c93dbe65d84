//! The requests between two sites. They travel over the client protocol, in MessagePack.

use bytes::Bytes;
use rkv_changes::mirror::Fence;
use rkv_changes::{Endpoint, Error};
use rkv_ring::ClusterId;
use rkv_ring::keyspace::Settings;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::phase::{ByKeyspace, Partner, SiteState};

/// The service name of the requests.
pub(super) const SERVICE: &str = "rkv.standby";

pub(super) type State = SiteState<Fence>;

/// A request to any node of the other site. Its reply has a `Result<(), Error>` and a body.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum SiteRequest {
    /// Returns a [`Description`].
    Describe,
    /// Makes the sender, whose state has this stamp, the receiver's standby.
    Register { standby: Partner, stamp: u64 },
    /// Passes the body to a shard.
    Read {
        standby: ClusterId,
        keyspace: String,
        number: u32,
        endpoint: Endpoint,
        slot: u16,
    },
}

/// A site according to one of its rings.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) site: Partner,
    /// The ring's lineage and epoch.
    pub(super) ring: (u64, u64),
    pub(super) state: State,
    pub(super) keyspaces: ByKeyspace<Settings>,
    /// The keyspaces without a change log.
    pub(super) omitted: Vec<String>,
    /// The Redis address for clients.
    pub(super) redis_master: Option<String>,
}

/// Returns the name under which a primary retains changes for `standby`.
pub(super) fn consumer_name(standby: ClusterId) -> String {
    format!("standby:{:08x}", standby.0 >> 96)
}

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    rmp_serde::to_vec_named(value)
        .expect("the protocol's types are serializable")
        .into()
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    rkv_ring::msgpack::from_slice(bytes).map_err(|error| {
        Error::Failed(format!(
            "failed to decode standby state ({error}); upgrade this node"
        ))
    })
}
