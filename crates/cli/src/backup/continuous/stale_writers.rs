//! Refuses to replace a quorum keyspace while other nodes could keep writing to its old contents.
//!
//! Such writes would be acknowledged, even after the restore, and then lost.

use rkv_api::documents::{Keyspace, Members};
use serde::Deserialize;

use crate::api::Node;
use crate::api::retry::retry;
use crate::failure::{Failure, Kind};

/// The field of `GET /v1/standby` that shows whether there is another site.
#[derive(Deserialize)]
struct Pairing {
    partner: Vec<String>,
}

/// Fails if another site, or a write quorum of unreachable members, may write to the keyspace.
pub(super) fn check(node: &Node, name: &str) -> Result<(), Failure> {
    let target: Keyspace = retry(|| node.get_json(&format!("/v1/keyspaces/{name}")))?;
    let is_shared = target
        .properties
        .get("sites")
        .is_some_and(|sites| sites == "both");
    if is_shared
        && !retry(|| node.get_json::<Pairing>("/v1/standby"))?
            .partner
            .is_empty()
    {
        let text = format!(
            "{name} has sites=both, so the standby would acknowledge writes that its new copy then \
             discards: run `rkv keyspace set {name} sites=primary` and wait until the standby \
             rejects writes, or pass --accept-data-loss"
        );
        return Err(Failure::new(Kind::Refused, "other_site", text));
    }
    let members = retry(|| node.get_json::<Members>("/v1/cluster/members"))?.members;
    let unreachable = members.into_iter().filter(|member| !member.reachable);
    let unreachable = Vec::from_iter(unreachable.map(|member| member.name));
    let w = target.effective.map_or(1, |quorums| quorums.w);
    if unreachable.len() >= usize::from(w) {
        let text = format!(
            "{name} has w={w}, so the unreachable members ({}) could acknowledge writes to its old \
             contents: start or remove them, or pass --accept-data-loss",
            unreachable.join(", ")
        );
        return Err(Failure::new(Kind::Refused, "unreachable_members", text));
    }
    Ok(())
}
