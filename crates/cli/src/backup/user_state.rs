//! Machines and services in a backup, where each is stored like a keyspace.

use std::collections::BTreeMap;

use rkv_api::documents::{KeyspaceRequest, Keyspaces};
use rkv_records::service;

use super::layers::{KeyOrder, Layers};
use super::manifest::{KeyspaceBackup, SERVICE_RULE};
use super::omitted::MACHINE_RULE;
use super::storage::Storage;
use crate::api::{Node, RESPONSE_TIMEOUT};
use crate::failure::{Failure, Kind};
use crate::import::sender::Sender;

pub(super) fn is_user_state(stored: &KeyspaceBackup) -> bool {
    [MACHINE_RULE, SERVICE_RULE].contains(&stored.rule.as_str())
}

/// Returns the name, the rule and the properties of everything that the node can export: the
/// keyspaces, then the machines that have been used, then the services.
pub(super) fn sources(catalog: &Keyspaces) -> Vec<(String, KeyspaceBackup)> {
    let source = |name: &String, rule: &str, machine, properties| {
        let backup = KeyspaceBackup {
            rule: rule.to_owned(),
            machine,
            properties,
            ..KeyspaceBackup::default()
        };
        (name.clone(), backup)
    };
    let text = |value: &serde_json::Value| match value.as_str() {
        Some(text) => text.to_owned(),
        None => value.to_string(),
    };
    let keyspaces = catalog.keyspaces.iter();
    let keyspaces = keyspaces.filter(|it| it.rule != MACHINE_RULE || catalog.exports(&it.name));
    let keyspaces = keyspaces.map(|it| {
        let properties = it.properties.iter();
        let properties = properties.map(|(name, value)| (name.clone(), text(value)));
        source(&it.name, &it.rule, it.machine.clone(), properties.collect())
    });
    let services = catalog.custom.iter().flat_map(|it| &it.exportable);
    let services = services.filter(|name| name.starts_with(service::NAME_PREFIX));
    let services = services.map(|name| source(name, SERVICE_RULE, None, BTreeMap::new()));
    let mut all: Vec<_> = keyspaces.chain(services).collect();
    all.sort_by_key(|(_, backup)| is_user_state(backup));
    all
}

/// Fails unless the node's program has the machine or service `name` and decodes all its states in
/// the backup. Writes nothing.
pub(super) fn check(
    node: &Node,
    catalog: &Keyspaces,
    storage: &Storage,
    (name, stored): (&str, &KeyspaceBackup),
) -> Result<(), Failure> {
    let mut layers = Layers::open(storage, &stored.layers, 0, KeyOrder::of(&stored.rule))?;
    let is_service = stored.rule == SERVICE_RULE;
    let mut others = catalog
        .keyspaces
        .iter()
        .filter(|it| it.rule != MACHINE_RULE);
    let program_name = stored.machine.as_deref().unwrap_or(name);
    let has_target = catalog.exports(program_name)
        && is_service == name.starts_with(service::NAME_PREFIX)
        && !others.any(|it| it.name == name);
    let mut sender = Sender::checking(node, name);
    sender.machine = stored.machine.as_deref();
    let mut has_states = false;
    while layers.next_sort_key().is_some() {
        has_states |= layers.take(&mut |line| match has_target {
            true => sender.push(None, line),
            false => Ok(()),
        })?;
    }
    if has_states && !has_target {
        let subject = match name.strip_prefix(service::NAME_PREFIX) {
            Some(name) => format!("service or merging machine {name}"),
            None => format!("Raft-backed {} {program_name}", stored.rule),
        };
        let text = format!(
            "nothing was restored: this node cannot import the {subject}. Use a node whose program \
             has it, in a cluster with data format 2, or select other data with --keyspace"
        );
        return Err(Failure::new(Kind::Refused, "no_such_machine", text));
    }
    sender.finish().map(drop)
}

/// Creates the keyspace `name` if it is named differently from its machine, which the node has.
pub(super) fn register(
    node: &Node,
    catalog: &Keyspaces,
    (name, stored): (&str, &KeyspaceBackup),
) -> Result<(), Failure> {
    let is_needed = |machine: &&str| !catalog.exports(name) && catalog.exports(machine);
    let Some(machine) = stored.machine.as_deref().filter(is_needed) else {
        return Ok(());
    };
    let query = [("keyspace", name), ("machine", machine)];
    node.write("/v1/import", &query, b"", RESPONSE_TIMEOUT)?;
    restore_policy(node, name, stored)
}

/// Gives the keyspace that restoring a machine has created the properties that it had.
pub(super) fn restore_policy(
    node: &Node,
    name: &str,
    stored: &KeyspaceBackup,
) -> Result<(), Failure> {
    if stored.rule != MACHINE_RULE || stored.properties.is_empty() {
        return Ok(());
    }
    let request = KeyspaceRequest {
        name: name.to_owned(),
        properties: stored.properties.clone(),
    };
    let set = node.post("/v1/keyspaces/set", &request, RESPONSE_TIMEOUT);
    set.map(drop)
}
