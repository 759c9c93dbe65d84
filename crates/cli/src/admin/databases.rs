//! The command `rkv cluster databases`.

use rkv_ring::DatabaseMapping;
use serde_json::json;

use crate::api::{Node, databases};
use crate::failure::{Failure, Kind};
use crate::{Global, Outcome};

/// Lists the Redis databases, after making `first` database 0 if it is given.
pub(crate) fn run(
    global: &Global,
    first: Option<&str>,
    allows_empty: bool,
) -> Result<Outcome, Failure> {
    let node = global.node()?;
    if let Some(mapping) = first.and_then(DatabaseMapping::with_first) {
        change(&node, mapping, allows_empty)?;
    }
    let keyspaces = databases::fetch(&node)?.keyspaces;
    let document = json!({"ok": true, "keyspaces": keyspaces});
    global.output().result(&document.to_string(), || {
        let numbered = keyspaces.iter().enumerate();
        numbered
            .map(|(number, name)| format!("database {number}: {name}\n"))
            .collect()
    })?;
    Ok(Outcome::Done)
}

fn change(node: &Node, mapping: DatabaseMapping, allows_empty: bool) -> Result<(), Failure> {
    let (target, next) = (databases::fetch(node)?, mapping.first());
    if !target.follows_cluster {
        let text = "this node does not use the cluster's databases: upgrade it, or restart it \
                    without redis.databases and redis.mode = standalone";
        return Err(Failure::new(Kind::Refused, "configured", text));
    }
    let current = databases::keyspace_of(&target, 0).map_err(Failure::internal)?;
    if !allows_empty && databases::has_keys(node, current)? && !databases::has_keys(node, next)? {
        let text = format!(
            "database 0 would be empty, because its keys are in {current}: copy them with `rkv \
             export --keyspace {current} FILE` and `rkv import --keyspace {next} FILE`, or add \
             --allow-empty"
        );
        return Err(Failure::new(Kind::Refused, "has_keys", text));
    }
    databases::set_mapping(node, mapping)
}
