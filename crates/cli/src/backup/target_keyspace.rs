//! Checks and prepares the keyspace that a restore writes to.

use std::collections::BTreeMap;

use rkv_api::documents::{Keyspace, KeyspaceRequest, Keyspaces};
use rkv_api::live_import::ImportPosition;
use rkv_resp::acl::FUNCTIONS_KEYSPACE;
use rkv_ring::keyspace::{Eviction, STRONG_NAME};

use super::manifest::KeyspaceBackup;
use super::server_state::StateChange;
use crate::api::export_stream::ExportStream;
use crate::api::retry::retry;
use crate::api::snapshot::is_too_old;
use crate::api::{Node, RESPONSE_TIMEOUT, libraries};
use crate::failure::{Failure, Kind};

/// Creates the keyspace if it does not exist. Fails if it contains keys, unless `overwrite` is set.
pub(super) fn prepare(
    node: &Node,
    name: &str,
    stored: &KeyspaceBackup,
    overwrite: bool,
) -> Result<(), Failure> {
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
        return Ok(());
    }
    match overwrite {
        true => Ok(()),
        // Loaded scripts and parameters, which clients set when they connect, are no obstacle.
        false if name == FUNCTIONS_KEYSPACE && libraries::fetch(node)?.is_empty() => Ok(()),
        false => ensure_empty(node, name),
    }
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

pub(super) fn ensure_empty(node: &Node, name: &str) -> Result<(), Failure> {
    if ExportStream::from(node, name, 0).has_no_key()? {
        return Ok(());
    }
    let text = format!(
        "keyspace {name} is not empty: use --overwrite to replace the keys that are in \
         the backup and keep the others"
    );
    Err(Failure::new(Kind::Refused, "has_keys", text))
}

/// Applies `quorum=strict` and the memory limit to a keyspace that existed before the restore and
/// lacks them, as a built-in one does. Its applications would otherwise silently lose them.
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
