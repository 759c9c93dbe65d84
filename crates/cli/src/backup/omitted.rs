//! The data of a cluster that a backup does not include.

use serde::{Deserialize, Serialize};

use rkv_api::documents::Keyspaces;
use rkv_records::service::NAME_PREFIX;

/// The rule of the keyspace that holds a Raft-backed machine.
pub(super) const MACHINE_RULE: &str = "machine";

/// One thing that a backup does not include.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Omission {
    /// `machine` (Raft-backed), `service` (also a merging machine), or `unknown`.
    kind: String,
    /// The name of the machine or service; `None` for `unknown`.
    name: Option<String>,
}

impl Omission {
    pub(super) fn of_service(name: &str) -> Omission {
        Omission {
            kind: "service".to_owned(),
            name: Some(name.to_owned()),
        }
    }
}

/// Returns everything that a backup of all keyspaces in `catalog` omits, sorted.
pub(super) fn find(catalog: &Keyspaces) -> Vec<Omission> {
    let omission = |kind: &str, name: Option<&String>| Omission {
        kind: kind.to_owned(),
        name: name.cloned(),
    };
    let keyspaces = catalog.keyspaces.iter();
    let machines = keyspaces.filter(|it| it.rule == MACHINE_RULE);
    let mut omissions: Vec<_> = machines
        .map(|it| omission("machine", Some(&it.name)))
        .collect();
    match &catalog.custom {
        Some(custom) => {
            omissions.extend(
                custom
                    .machines
                    .iter()
                    .map(|it| omission("machine", Some(it))),
            );
            omissions.extend(
                custom
                    .services
                    .iter()
                    .map(|it| omission("service", Some(it))),
            );
        }
        None => omissions.push(omission("unknown", None)),
    }
    omissions.retain(|it| match (it.kind.as_str(), &it.name) {
        ("machine", Some(name)) => !catalog.exports(name),
        (_, Some(name)) => !catalog.exports(&format!("{NAME_PREFIX}{name}")),
        (_, None) => true,
    });
    omissions.sort();
    omissions.dedup();
    omissions
}

/// Returns one line of text for each omission.
pub(super) fn describe(omitted: &[Omission]) -> String {
    let line = |omission: &Omission| match (omission.kind.as_str(), &omission.name) {
        ("machine", Some(name)) => format!("not in the backup: the state of machine {name}\n"),
        (_, Some(name)) => {
            format!("not in the backup: the data of service or merging machine {name}\n")
        }
        (_, None) => "not in the backup: any services and merging machines; the node's version \
                      is too old to list them\n"
            .to_owned(),
    };
    omitted.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn node_that_does_not_list_its_services_is_reported() {
        let machine =
            json!({"name": "store", "number": 2, "rule": "machine", "properties": {}, "keys": 1});
        let catalog = serde_json::from_value(json!({"keyspaces": [machine]})).unwrap();
        let omitted = find(&catalog);
        assert_eq!(
            json!(omitted),
            json!([{"kind": "machine", "name": "store"}, {"kind": "unknown", "name": null}])
        );
        let text = describe(&omitted);
        assert!(text.contains("machine store") && text.contains("too old"));
    }
}
