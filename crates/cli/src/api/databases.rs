//! Maps the databases of a Redis server to the keyspaces of a node: database N belongs to the
//! keyspace that `SELECT N` selects there.

use rkv_api::databases::{Databases, DatabasesRequest};
use rkv_api::documents::Keyspaces;
use rkv_ring::DatabaseMapping;

use super::export_stream::ExportStream;
use super::retry::retry;
use super::{Node, RESPONSE_TIMEOUT};
use crate::failure::{Failure, Kind};

/// Returns the node's databases and limits, or `None` if its version does not list them.
pub(crate) fn fetch_if_listed(node: &Node) -> Result<Option<Databases>, Failure> {
    match retry(|| node.get_json("/v1/databases")) {
        Err(failure) if failure.has_reason("unknown_path") => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the node's databases and limits.
pub(crate) fn fetch(node: &Node) -> Result<Databases, Failure> {
    fetch_if_listed(node)?.ok_or_else(not_listed)
}

/// Returns the failure for a node whose version does not list its databases.
pub(crate) fn not_listed() -> Failure {
    let text = "the node's version does not list its Redis databases: upgrade it";
    Failure::new(Kind::Refused, "too_old", text)
}

/// Returns the keyspace of database `number`, or the reason that it has none.
pub(crate) fn keyspace_of(node: &Databases, number: u64) -> Result<&str, String> {
    let index = usize::try_from(number).ok();
    let keyspace = index.and_then(|index| node.keyspaces.get(index));
    keyspace.map(String::as_str).ok_or_else(|| {
        let remedy = match node.standalone {
            true => "extend redis.databases",
            false => "set redis.mode = standalone, or extend redis.databases",
        };
        format!("the node has no database {number}: {remedy}")
    })
}

/// Changes the databases of the node's cluster.
pub(crate) fn set_mapping(node: &Node, mapping: DatabaseMapping) -> Result<(), Failure> {
    let first = mapping.first().to_owned();
    node.post(
        "/v1/databases",
        &DatabasesRequest { first },
        RESPONSE_TIMEOUT,
    )?;
    Ok(())
}

/// Returns whether the keyspace of a database has keys, without creating it.
pub(crate) fn has_keys(node: &Node, keyspace: &str) -> Result<bool, Failure> {
    let all: Keyspaces = retry(|| node.get_json("/v1/keyspaces"))?;
    let exists = all.keyspaces.iter().any(|listed| listed.name == keyspace);
    Ok(exists && !ExportStream::from(node, keyspace, 0).has_no_key()?)
}

/// Returns database numbers as a list for a message.
pub(crate) fn list(numbers: impl IntoIterator<Item = u64>) -> String {
    Vec::from_iter(numbers.into_iter().map(|it| it.to_string())).join(", ")
}
