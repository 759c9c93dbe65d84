//! Shows the ring, or the preference list of one key.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use rkv_quorum::tally::Role;
use rkv_ring::{Epoch, NodeName, Partition, Preflist, ReplicaSet, Ring, Slot};
use serde::{Deserialize, Serialize};

use crate::Http;
use crate::error::ApiError;
use crate::input::Params;
use crate::kv::{BASE64, key_of};

/// The response of `rkv cluster ring`.
#[derive(Debug, Serialize)]
pub(crate) struct Owners {
    epoch: Epoch,
    partitions: u16,
    replicas: u8,
    owners: Vec<ReplicaSet>,
}

fn owners(ring: &Ring) -> Owners {
    Owners {
        epoch: ring.epoch,
        partitions: ring.partitions.get(),
        replicas: ring.replicas,
        owners: ring.rows.clone(),
    }
}

/// The response of `rkv cluster ring --key KEY`.
#[derive(Debug, Serialize)]
pub(crate) struct KeyLocation {
    /// The key as text, with invalid UTF-8 replaced.
    key: String,
    key_base64: String,
    slot: Slot,
    partition: Partition,
    preflist: Vec<PreflistEntry>,
}

/// One entry of a preference list.
#[derive(Debug, Serialize)]
pub(crate) struct PreflistEntry {
    node: NodeName,
    /// The replica position. For a fallback, the position of the owner that it replaces.
    replica: u8,
    role: Role,
    up: bool,
}

fn key_location(key: &[u8], slot: Slot, preflist: &Preflist) -> KeyLocation {
    KeyLocation {
        key: String::from_utf8_lossy(key).into_owned(),
        key_base64: BASE64.encode(key),
        slot,
        partition: preflist.partition,
        preflist: preflist_entries(preflist),
    }
}

/// Returns the preference list with each down owner replaced by the next fallback, while fallbacks
/// last. A node with several positions is replaced only in the first.
fn preflist_entries(preflist: &Preflist) -> Vec<PreflistEntry> {
    let mut fallbacks = preflist.fallbacks.iter();
    let mut replaced: Vec<&NodeName> = Vec::new();
    let mut preflist_entries = Vec::new();
    for owner in &preflist.places {
        let mut next = || {
            if owner.up || replaced.contains(&&owner.node) {
                return None;
            }
            replaced.push(&owner.node);
            fallbacks.next()
        };
        preflist_entries.push(match next() {
            Some(fallback) => PreflistEntry {
                node: fallback.clone(),
                replica: owner.replica,
                role: Role::Fallback,
                up: true,
            },
            None => PreflistEntry {
                node: owner.node.clone(),
                replica: owner.replica,
                role: Role::Owner,
                up: owner.up,
            },
        });
    }
    preflist_entries
}

/// Query parameters: an optional key.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RingParams {
    key: Option<String>,
    key_base64: Option<String>,
}

/// `GET /v1/cluster/ring`, with an optional `?key=` or `?key_base64=`.
pub(crate) async fn show(
    State(http): State<Arc<Http>>,
    Params(params): Params<RingParams>,
) -> Result<Response, ApiError> {
    if params.key.is_none() && params.key_base64.is_none() {
        return Ok(Json(owners(http.node_core.view().ring())).into_response());
    }
    let key = key_of(params.key, params.key_base64)?;
    let (slot, preflist) = http.node_core.preflist(&key);
    Ok(Json(key_location(&key, slot, &preflist)).into_response())
}

#[cfg(test)]
mod tests {
    use rkv_ring::{ReplicaPosition, Walk};
    use serde_json::json;

    use super::*;
    use crate::report::fixture::*;

    #[test]
    fn ring_matches_the_documented_json() {
        let shown = json(&owners(&cluster(3)));
        assert_eq!(shown["partitions"], 16);
        assert_eq!(shown["replicas"], 3);
        let rows = shown["owners"].as_array().unwrap();
        assert!(rows.len() == 16 && rows.iter().all(|row| row.as_array().unwrap().len() == 3));
    }

    #[test]
    fn fallbacks_replace_each_down_owner_once() {
        let preflist = |places: &[(&str, bool)], fallbacks: &[&str]| Preflist {
            partition: Partition(3),
            ring: bootstrapped().id(),
            places: (0..)
                .zip(places)
                .map(|(replica, (node, up))| ReplicaPosition {
                    replica,
                    node: (*node).into(),
                    up: *up,
                })
                .collect(),
            fallbacks: fallbacks.iter().map(|node| (*node).into()).collect(),
        };
        let shown = |places: &[(&str, bool)], fallbacks: &[&str]| {
            let list = preflist_entries(&preflist(places, fallbacks));
            let words = list.iter().map(|a| {
                let up = if a.up { "" } else { "!" };
                format!("{}/{}/{}{up}", a.node, a.replica, a.role)
            });
            words.collect::<Vec<_>>().join(" ")
        };
        for (places, fallbacks, expected) in [
            (
                [("a", true), ("b", true), ("c", true)],
                &["d"][..],
                "a/0/primary b/1/primary c/2/primary",
            ),
            (
                [("a", true), ("b", false), ("c", false)],
                &["d"],
                "a/0/primary d/1/fallback c/2/primary!",
            ),
            (
                [("b", false), ("b", false), ("a", true)],
                &["d", "e"],
                "d/0/fallback b/1/primary! a/2/primary",
            ),
        ] {
            assert_eq!(shown(&places, fallbacks), expected);
        }
    }

    #[test]
    fn key_location_matches_the_documented_json() {
        let ring = bootstrapped();
        let slot = Slot::of(b"foo");
        let partition = ring.partition_of(slot);
        let list = rkv_ring::preflist(&ring, &Walk::of(&ring), partition, |_| true);
        let shown = json(&key_location(b"foo", slot, &list));
        let entry =
            |replica| json!({"node": "node1", "replica": replica, "role": "primary", "up": true});
        let expected = json!({
            "key": "foo", "key_base64": "Zm9v", "slot": 12182, "partition": 11,
            "preflist": [entry(0), entry(1), entry(2)],
        });
        assert_eq!(shown, expected);
    }
}
