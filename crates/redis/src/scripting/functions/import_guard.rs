//! Keeps clients from changing the libraries during a live migration, whose importer replaces all
//! of them with each snapshot.

use futures::future::try_join_all;
use rkv_groups::Request;
use rkv_resp::Reply;
use rkv_ring::keyspace::Rule;
use rkv_server::access::internal_keyspaces::is_internal;

use crate::cluster::ClusterAccess;
use crate::cluster::internal_store::InternalStore;

const IMPORTING: &str = "READONLY the function libraries are being imported from another server; \
    they can be changed after `rkv import --cut-over` or `rkv import --abandon`";

/// Fails with the text of the error reply if a keyspace is being imported, or does not respond.
pub(super) async fn check(cluster: &ClusterAccess) -> Result<(), String> {
    let keyspaces = possible_targets(cluster);
    let checks = keyspaces.iter().map(|name| check_keyspace(cluster, name));
    try_join_all(checks).await.map(drop)
}

/// Returns the keyspaces that an import can be writing. Only their logs tell whether it is.
fn possible_targets(cluster: &ClusterAccess) -> Vec<String> {
    let view = cluster.node_core.view();
    let targets = view.ring().keyspaces.all().filter(|(number, keyspace)| {
        keyspace.rule == Rule::Strong
            && keyspace.shards(*number).len() == 1
            && !is_internal(&keyspace.name)
    });
    targets.map(|(_, keyspace)| keyspace.name.clone()).collect()
}

async fn check_keyspace(cluster: &ClusterAccess, name: &str) -> Result<(), String> {
    let store = InternalStore::new(cluster, name)?;
    match store
        .run(Request::import_position().commands)
        .await
        .as_deref()
    {
        Ok([Reply::Bulk(position)]) if position.is_empty() => Ok(()),
        Ok(_) => Err(IMPORTING.to_owned()),
        Err(error) => Err(format!(
            "TRYAGAIN failed to check keyspace '{name}' for a live migration ({error}); nothing \
             was applied"
        )),
    }
}
