//! The requests between two sites. They travel over the client protocol, in MessagePack.

use bytes::Bytes;
use rkv_changes::events::STANDBY_PREFIX;
use rkv_changes::mirror::Fence;
use rkv_changes::{Endpoint, Error};
use rkv_feed::sites::SiteView;
use rkv_ring::keyspace::Settings;
use rkv_ring::{ClusterId, Ring};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::comparisons::Fingerprint;
use super::phase::{ByKeyspace, Partner, SiteState};
use crate::settings::drift::Values;

/// The service name of the requests.
pub(super) const SERVICE: &str = "rkv.standby";

pub(super) type State = SiteState<Fence>;

/// A request to any node of the other site. Its reply has a `Result<(), Error>` and a body.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum SiteRequest {
    /// Returns a [`Description`].
    Describe,
    /// Makes the sender, whose state has this stamp, the receiver's standby. Returns the ID of
    /// their pairing, or nothing unless both can replicate quorum keyspaces.
    Register {
        standby: Partner,
        stamp: u64,
        #[serde(default)]
        can_pair: bool,
        /// Whether all its members support [`Ring::timestamp_order`].
        #[serde(default)]
        reads_timestamp_order: bool,
    },
    /// Returns a text for each part of the data that is not mirrored.
    Unmirrored,
    /// Returns the Unix time since which some member has been running.
    RunningSince,
    /// Returns whether a member may be about to request a base. Release 0.8 rejects it.
    MayRequestBase,
    /// Passes the body to a shard. A primary sends its own ID, and reads only a mirror's state
    /// and the logs of quorum keyspaces.
    Read {
        standby: ClusterId,
        keyspace: String,
        number: u32,
        endpoint: Endpoint,
        slot: u16,
    },
    /// Passes the body to [`rkv_feed::anti_entropy::serve`].
    Compare {
        standby: ClusterId,
        keyspace: String,
        number: u32,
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
    /// The keyspaces that are not mirrored.
    pub(super) omitted: Vec<String>,
    /// The Redis address for clients.
    pub(super) redis_master: Option<String>,
    /// The settings that both sites must share.
    #[serde(default)]
    pub(super) settings: Values,
    /// The highest keyspace number ever assigned.
    #[serde(default)]
    pub(super) highest_keyspace: Option<u32>,
    /// The numbers of all keyspaces, including omitted and staged ones.
    #[serde(default)]
    pub(super) used_numbers: Vec<u32>,
    /// The quorum keyspaces, unless the node's release cannot replicate them.
    #[serde(default)]
    pub(super) quorum: Option<SiteView>,
    /// Whether all members are known to replicate quorum keyspaces.
    #[serde(default)]
    pub(super) can_pair: bool,
    /// Why the site cannot fence its quorum keyspaces now.
    #[serde(default)]
    pub(super) fence_obstacle: Option<String>,
    /// `None` unless all members support [`SiteRequest::Compare`] and [`SiteRequest::RunningSince`].
    #[serde(default)]
    pub(super) fingerprint: Option<Fingerprint>,
}

impl Description {
    /// Returns the quorum keyspaces, if the site has a pairing.
    pub(super) fn paired(&self) -> Option<&SiteView> {
        self.quorum.as_ref().filter(|it| it.pairing.is_some())
    }

    /// Returns the ID of the site's pairing.
    pub(super) fn pairing_id(&self) -> Option<u64> {
        Some(self.quorum.as_ref()?.pairing.as_ref()?.id)
    }

    /// Returns the number of a Raft or quorum keyspace.
    pub(super) fn number(&self, name: &str) -> Option<u32> {
        let raft = self.keyspaces.get(name).map(|it| it.0);
        raft.or_else(|| self.quorum.as_ref()?.number(name))
    }

    /// Returns whether the node's release lacks [`SiteRequest::Unmirrored`] and a primary's reads.
    pub(super) fn is_of_older_release(&self) -> bool {
        self.highest_keyspace.is_none()
    }

    /// Returns whether this primary has dropped, replaced or lost a keyspace that `standby` mirrors.
    pub(super) fn lacks_source_of(&self, standby: &State) -> bool {
        let mut sources = standby.sources.iter();
        sources.any(|(name, number)| self.number(name) != Some(*number))
    }

    /// Returns whether this primary may have lost, rather than dropped or replaced, a keyspace that
    /// `standby` mirrors. Within one history, numbers only increase and are never reused.
    pub(super) fn has_lost_source_of(&self, standby: &State) -> bool {
        standby.sources.iter().any(|(name, &number)| {
            let current = self.number(name);
            current != Some(number)
                && (self.ring.0 != standby.partner_ring.0
                    || self.ring < standby.partner_ring
                    || current
                        .or(self.highest_keyspace)
                        .is_some_and(|it| it < number)
                    || self.used_numbers.contains(&number)
                    || self.keyspaces.values().any(|it| it.0 == number))
        })
    }
}

/// Returns the state that `ring` stores.
pub(super) fn state_of(ring: &Ring) -> Result<State, Error> {
    match &ring.change_log.standby.state[..] {
        [] => Ok(State::initial()),
        bytes => decode(bytes),
    }
}

/// Returns whether the cluster's data is a copy of another cluster's, or may be.
pub(crate) fn is_standby(ring: &Ring) -> bool {
    ring.is_read_only() && !state_of(ring).is_ok_and(|it| !it.phase.is_standby())
}

/// Returns the name under which a primary retains changes for `standby`.
pub(super) fn consumer_name(standby: ClusterId) -> String {
    format!("{STANDBY_PREFIX}{:08x}", standby.0 >> 96)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_keyspace_is_distinguished_from_a_dropped_or_replaced_one() {
        let standby = State {
            sources: [("a".to_owned(), 5)].into(),
            ..State::initial()
        };
        for (lineage, name, number, highest, is_lost) in [
            (1, "a", 5, 5, false),
            (0, "a", 6, 6, false),
            (0, "b", 1, 5, false),
            (1, "b", 1, 5, true),
            (0, "b", 1, 4, true),
            (0, "b", 5, 5, true),
            (0, "a", 4, 9, true),
        ] {
            let mut primary = Description {
                site: Partner {
                    cluster: ClusterId(0),
                    seed: None,
                    members: Vec::new(),
                },
                ring: (lineage, 9),
                state: State::initial(),
                keyspaces: [(name.to_owned(), (number, Settings::default()))].into(),
                omitted: Vec::new(),
                redis_master: None,
                settings: Values::new(),
                highest_keyspace: Some(highest),
                used_numbers: vec![number],
                quorum: None,
                can_pair: false,
                fence_obstacle: None,
                fingerprint: None,
            };
            assert_eq!(primary.has_lost_source_of(&standby), is_lost, "{primary:?}");
            // A quorum keyspace or a staged one has taken the number.
            primary.keyspaces.retain(|_, it| it.0 != 5);
            primary.used_numbers.push(5);
            assert!(primary.has_lost_source_of(&standby), "{primary:?}");
        }
    }
}
