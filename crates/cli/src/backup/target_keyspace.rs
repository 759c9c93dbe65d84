//! Checks and prepares the keyspace that a restore writes to.

use std::collections::BTreeMap;

use rkv_api::documents::{Keyspace, KeyspaceRequest, Keyspaces};
use rkv_api::live_import::ImportPosition;
use rkv_resp::acl::FUNCTIONS_KEYSPACE;
use rkv_ring::keyspace::{Eviction, STRONG_NAME};

use super::manifest::KeyspaceBackup;
use super::server_state::StateChange;
use super::user_state::is_user_state;
use crate::api::export_stream::ExportStream;
use crate::api::retry::retry;
use crate::api::snapshot::is_too_old;
use crate::api::{Node, RESPONSE_TIMEOUT, libraries};
use crate::failure::{Failure, Kind};

/// Creates the keyspace if it does not exist.
pub(super) fn create(node: &Node, name: &str, stored: &KeyspaceBackup) -> Result<(), Failure> {
    let all: Keyspaces = node.get_json("/v1/keyspaces")?;
    let exists = all.keyspaces.iter().any(|it| it.name == name);
    // The keyspace `strong` is created implicitly by its first request.
    if !exists && name != STRONG_NAME {
        let mut properties = stored.properties.clone();
        properties.insert("rule".to_owned(), stored.rule.clone());
        let request = KeyspaceRequest {
            name: name.to_owned(),
            properties,
        };
        node.post("/v1/keyspaces/create", &request, RESPONSE_TIMEOUT)?;
    }
    Ok(())
}

/// Fails if a live migration is writing the keyspace, which would reject the restore midway.
pub(super) fn ensure_not_importing(
    node: &Node,
    catalog: &Keyspaces,
    name: &str,
) -> Result<(), Failure> {
    let is_target = |it: &Keyspace| it.name == name && it.rule == "strong";
    if !catalog.keyspaces.iter().any(is_target) {
        return Ok(());
    }
    let position = match retry(|| node.get("/v1/import/position", &[("keyspace", name)])) {
        Err(failure) if is_too_old(&failure) => return Ok(()),
        response => response?.read::<ImportPosition>()?.position,
    };
    if position.is_empty() {
        return Ok(());
    }
    let text = format!(
        "keyspace {name} is being imported from another server: run `rkv import --cut-over` or \
         `rkv import --abandon` first"
    );
    Err(Failure::new(Kind::Refused, "importing", text).nothing_written())
}

/// Fails if one of the `keyspaces` of a backup has keys in the cluster. `target` returns the name
/// under which a keyspace is restored.
pub(super) fn ensure_empty(
    node: &Node,
    catalog: &Keyspaces,
    keyspaces: &[(String, KeyspaceBackup)],
    target: impl Fn(&String) -> String,
) -> Result<(), Failure> {
    let (mut occupied, mut empty) = (Vec::new(), Vec::new());
    for (name, stored) in keyspaces {
        let name = target(name);
        if has_keys(node, catalog, &name, stored)? {
            occupied.push(name);
        } else if stored.keys() != Some(0) {
            empty.push(name);
        }
    }
    if occupied.is_empty() {
        return Ok(());
    }
    let text = describe_occupied(&occupied, &empty);
    Err(Failure::new(Kind::Refused, "has_keys", text))
}

fn has_keys(
    node: &Node,
    catalog: &Keyspaces,
    name: &str,
    stored: &KeyspaceBackup,
) -> Result<bool, Failure> {
    let exists = match is_user_state(stored) {
        true => catalog.exports(name),
        false => name == STRONG_NAME || catalog.keyspaces.iter().any(|it| it.name == name),
    };
    // Loaded scripts and parameters, which clients set when they connect, are no obstacle.
    if !exists || name == FUNCTIONS_KEYSPACE && libraries::fetch(node)?.is_empty() {
        return Ok(false);
    }
    Ok(!ExportStream::from(node, name, 0).has_no_key()?)
}

/// Offers the `empty` keyspaces first, because `--overwrite` also reverts the intact ones.
fn describe_occupied(occupied: &[String], empty: &[String]) -> String {
    let problem = match occupied {
        [name] => format!("keyspace {name} is not empty"),
        _ => format!("the keyspaces {} are not empty", occupied.join(", ")),
    };
    let offer = match empty {
        [] if occupied.len() == 1 => String::new(),
        [] => "To restore only one of them, add `--keyspace NAME --overwrite`. ".to_owned(),
        [name] => format!("To restore only {name}, which is empty, add `--keyspace {name}`. "),
        _ => format!(
            "To restore only the empty keyspaces ({}), add `--skip {}`. ",
            empty.join(", "),
            occupied.join(" --skip ")
        ),
    };
    format!(
        "{problem}. {offer}With --overwrite, each key that is in the backup loses its later writes, \
         and the other keys are kept"
    )
}

/// Applies the property `quorum` and the memory limit to a keyspace that existed before the
/// restore and lacks them, as a built-in one does. Its applications would otherwise silently lose
/// them.
pub(super) fn restore_properties(
    node: &Node,
    name: &str,
    stored: &BTreeMap<String, String>,
) -> Result<Vec<StateChange>, Failure> {
    let all: Keyspaces = node.get_json("/v1/keyspaces")?;
    let Some(existing) = all.keyspaces.iter().find(|it| it.name == name) else {
        return Ok(Vec::new());
    };
    let names: &[&str] = match existing.rule == "strong" {
        true => &Eviction::PROPERTIES,
        false => &["quorum"],
    };
    let mut properties = stored.clone();
    properties
        .retain(|it, _| names.contains(&it.as_str()) && !existing.properties.contains_key(it));
    let changes = Vec::from_iter(
        properties
            .keys()
            .map(|it| StateChange::of_property(name, it)),
    );
    if !properties.is_empty() {
        let name = name.to_owned();
        let request = KeyspaceRequest { name, properties };
        node.post("/v1/keyspaces/set", &request, RESPONSE_TIMEOUT)?;
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_keyspace_is_offered_although_clients_have_written_to_all() {
        let occupied = ["default", "strong"].map(String::from);
        assert!(describe_occupied(&occupied, &[]).contains("--keyspace NAME --overwrite"));
        assert!(!describe_occupied(&occupied[..1], &[]).contains("--keyspace"));
    }
}
