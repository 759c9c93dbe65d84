//! The steps of a restore that differ for a quorum keyspace, which is always staged.

use rkv_api::backup::StageRequest;
use rkv_api::documents::{Keyspace, Keyspaces};
use rkv_backup::Store;
use rkv_backup::catalog::{Catalog, Definition, RULE};
use rkv_backup::history::{OnProgress, Plan};
use rkv_backup::replay;

use super::transport;
use crate::api::Node;
use crate::api::export_stream::ExportStream;
use crate::api::retry::retry;
use crate::backup::staging;
use crate::failure::{Failure, Kind};

/// The properties without which some entries cannot be read. They are never unset.
const FEATURES: [&str; 2] = ["collections", "counters"];
/// How far a catalog may trail the first write that needs a feature: normally, and after an election.
const CATALOG_LAGS_MS: [u64; 2] = [1_000, 30_000];

/// Returns whether a keyspace of the cluster is a quorum keyspace.
pub(super) fn is_quorum(keyspace: &Keyspace) -> bool {
    matches!(keyspace.rule.as_str(), "lww" | "siblings")
}

/// Returns the warning for a target to which another site may write.
pub(super) fn other_site_warning(target: &Keyspace) -> Option<String> {
    (target.properties.get("sites")?.as_str() == Some("both")).then(|| {
        format!(
            "{} has sites=both: the other site's writes are discarded, including those that it \
             acknowledges after this restore, until it has the new copy; stop its writers until \
             `rkv standby status` there shows that it has caught up",
            target.name
        )
    })
}

/// Fails unless a keyspace is empty.
pub(super) fn ensure_empty(node: &Node, name: &str) -> Result<(), Failure> {
    if ExportStream::from(node, name, 0).has_no_key()? {
        return Ok(());
    }
    let text = format!(
        "keyspace {name} is not empty: use --replace to delete its keys, or choose another \
         keyspace with --keyspace and --as"
    );
    Err(Failure::new(Kind::Refused, "has_keys", text))
}

/// Leaves in `definition` the properties that the restore sets. An existing `target` keeps its own,
/// and in the backup's cluster gains only features.
pub(super) async fn choose_properties(
    store: &Store,
    plan: &Plan,
    definition: &mut Definition,
    (target, is_same_cluster): (Option<&Keyspace>, bool),
) -> Result<(), Failure> {
    let (properties, source) = (&mut definition.properties, plan.keyspace());
    if definition.name != source.name {
        properties.remove("sites");
    }
    if let Some(target) = target {
        properties.retain(|it, _| {
            it == RULE
                || FEATURES.contains(&it.as_str())
                || !is_same_cluster && !target.properties.contains_key(it)
        });
    }
    for lag_ms in CATALOG_LAGS_MS {
        let later = match Catalog::at(store, plan.at_ms.saturating_add(lag_ms)).await {
            Err(error) if error.is_damage() => continue,
            result => result?.keyspaces.into_iter(),
        };
        let later = later
            .filter(|it| it.number == source.number)
            .flat_map(|it| it.properties);
        properties.extend(later.filter(|it| FEATURES.contains(&it.0.as_str())));
    }
    Ok(())
}

/// Restores a keyspace, and returns its number of keys. It keeps its old keys if `before_swap` fails,
/// which gets the name of the staged keyspace.
pub(super) async fn write(
    node: &Node,
    (store, plan): (&Store, &Plan),
    keyspace: &Definition,
    before_swap: impl FnOnce(&str) -> Result<(), Failure>,
    progress: OnProgress<'_>,
) -> Result<u64, Failure> {
    let (name, mut request) = (&keyspace.name, StageRequest::of(&keyspace.name));
    request.properties.clone_from(&keyspace.properties);
    request.properties.remove(RULE);
    let fill = async |staged: &str| {
        replay::merge(store, plan, &transport::to(node, staged), progress).await?;
        before_swap(staged)
    };
    staging::replace_with(node, &request, fill).await?;
    let all: Keyspaces = retry(|| node.get_json("/v1/keyspaces"))?;
    let restored = all.keyspaces.iter().find(|it| it.name == *name);
    Ok(restored.map_or(0, |it| it.keys))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_a_target_with_two_writable_sites_gets_a_warning() {
        let warning = |properties: Value| {
            let target = json!({"name": "a", "rule": "lww", "properties": properties, "keys": 0});
            other_site_warning(&serde_json::from_value::<Keyspace>(target).unwrap())
        };
        assert!(warning(json!({"sites": "both"})).is_some());
        assert_eq!(warning(json!({"w": 1})), None);
    }
}
