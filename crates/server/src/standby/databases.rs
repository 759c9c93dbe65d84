//! Gives a standby the Redis databases of its primary, so that applications find their keys under
//! the same numbers after a switchover.

use rkv_changes::Error;
use rkv_kv::NodeCore;
use rkv_ring::DatabaseMapping;
use rkv_ring::cluster::AdminRequest;

use super::site::LocalSite;
use crate::settings::drift::Values;

/// The key of the databases among the settings that both sites must share.
pub(super) const KEY: &str = "redis.databases";

/// Returns a mapping as the value of [`KEY`].
pub(super) fn value_of(mapping: DatabaseMapping) -> String {
    mapping.keyspaces().join(",")
}

/// Returns the mapping that this standby needs to agree with the settings of its primary. `None` if
/// it has that one, if this node configures its own databases, or if no mapping agrees.
pub(super) fn missing_mapping(node_core: &NodeCore, primary: &Values) -> Option<DatabaseMapping> {
    let value = primary.get(KEY)?;
    let mapping = DatabaseMapping::with_first(value.split(',').next()?)?;
    let view = node_core.view();
    let is_missing = value_of(mapping) == *value
        && view.ring().databases != mapping
        && view.ring().format_2
        && !node_core
            .host()
            .status()
            .settings_report()
            .contains_key(KEY);
    is_missing.then_some(mapping)
}

/// Stores the [missing mapping](missing_mapping), if there is one.
pub(super) async fn adopt(site: &LocalSite, primary: &Values) -> Result<(), Error> {
    match missing_mapping(&site.node_core, primary) {
        Some(mapping) => site.request(AdminRequest::Databases(mapping)).await,
        None => Ok(()),
    }
}
