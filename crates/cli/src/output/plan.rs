//! Renders the plan of a cluster change.

use std::collections::BTreeMap;
use std::fmt::Write;

use rkv_api::documents::{
    Change, Plan, PlanKeyspaces, PlannedDisk, PlannedTransfer, TransferKeyspace,
};

use super::table::{WIDTH, bytes, membership, rule, title};

/// Renders the staged changes and the effect of committing them.
pub(crate) fn render(plan: &Plan, keyspaces: &PlanKeyspaces) -> String {
    let Some(id) = &plan.plan else {
        return "There are no staged changes\n".to_owned();
    };
    let mut text = title("Staged Changes") + "Action         Details\n" + &rule();
    for change in &plan.changes {
        let _ = writeln!(text, "{:<15}{}", change.action, details(change));
    }
    text += &rule();
    text += "\nNOTE: Applying these changes will result in 1 cluster transition\n\n";
    let hashes = "#".repeat(WIDTH);
    let _ = writeln!(
        text,
        "{hashes}\n{:25}After cluster transition 1/1\n{hashes}\n",
        ""
    );
    text += &membership(&plan.members);
    text += &disks(&plan.disks);
    for warning in &plan.warnings {
        let _ = write!(text, "\nWARNING: {warning}\n");
    }
    let _ = write!(
        text,
        "\nTransfers resulting from cluster changes: {}\n",
        plan.refills.len() + plan.transfers.len()
    );
    text += &planned(&plan.refills, &[]);
    text += &planned(&plan.transfers, &keyspaces.transfers);
    text + &format!("\nPlan {id}\n")
}

/// Renders each member's disk usage before and after a plan's transfers.
fn disks(disks: &[PlannedDisk]) -> String {
    if disks.is_empty() {
        return String::new();
    }
    let mut text = format!("\n{}", title("Disks (estimated)"));
    let _ = writeln!(
        text,
        "{:>10}{:>12}{:>12}    Node",
        "Used", "Afterwards", "Size"
    );
    text += &rule();
    for disk in disks {
        let (used, size) = (bytes(disk.used_bytes), bytes(disk.total_bytes));
        let (after, node) = (bytes(disk.used_after_bytes), &disk.node);
        let remark = if disk.fits { "" } else { " (does not fit)" };
        let _ = writeln!(text, "{used:>10}{after:>12}{size:>12}    {node}{remark}");
    }
    text + &rule()
}

/// Returns the node that a change applies to, and the change's arguments.
fn details(change: &Change) -> String {
    if let Some(placement) = &change.placement {
        return format!("to {placement}");
    }
    if let Some(partitions) = change.partitions {
        return format!("to {partitions} partitions");
    }
    let node = &change.node;
    match (&change.with, change.weight, change.action.as_str()) {
        (Some(with), ..) => format!("{node} with {with}"),
        (_, Some(weight), _) => format!("{node} to {weight}"),
        (.., "zone") => format!(
            "{node} to {}",
            change
                .zone
                .as_ref()
                .and_then(Option::as_deref)
                .unwrap_or("none")
        ),
        _ => node.clone(),
    }
}

/// Renders the planned transfers, summed by source and target: first those of the ring's partitions,
/// then those of each Raft keyspace. The source of a rebuild is the node whose replica is lost.
fn planned(transfers: &[PlannedTransfer], keyspaces: &[TransferKeyspace]) -> String {
    let mut routes: BTreeMap<_, Vec<&PlannedTransfer>> = BTreeMap::new();
    for (index, transfer) in transfers.iter().enumerate() {
        let keyspace = keyspaces.get(index).and_then(|of| of.keyspace.as_deref());
        let route = (keyspace, &*transfer.from, &*transfer.to);
        routes.entry(route).or_default().push(transfer);
    }
    let mut text = String::new();
    for ((keyspace, from, to), all) in routes {
        let count = all.len();
        let keys: u64 = all.iter().map(|it| it.keys).sum();
        let size = bytes(all.iter().map(|it| it.bytes).sum());
        let amount = match (all.iter().all(|it| it.keys_known), keys) {
            (false, 0) => "size unknown".to_owned(),
            (false, _) => format!("at least {keys} keys, {size}"),
            _ if all.iter().all(|it| it.bytes_known) => format!("{keys} keys, {size}"),
            _ => format!("{keys} keys, at least {size}"),
        };
        let many = if count == 1 { "" } else { "s" };
        let route = match (all[0].kind.as_str(), keyspace) {
            ("repair", _) => format!("rebuild{many} on {to} of what {from} held"),
            (_, Some(name)) => format!("Raft transfer{many} of {name} from {from} to {to}"),
            _ => format!("transfer{many} from {from} to {to}"),
        };
        let _ = writeln!(text, "  {count} {route}: {amount}");
    }
    text
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;

    fn rendered(response: &Value) -> String {
        let plan = Plan::deserialize(response).unwrap();
        render(&plan, &PlanKeyspaces::deserialize(response).unwrap())
    }

    #[test]
    fn plan_shows_transfers_and_its_id() {
        let transfer = |partition, to: &str| json!({"kind": "ownership", "partition": partition, "from": "node1", "to": to, "keys": 60, "bytes": 4500});
        let response = json!({
            "plan": "1a2b", "epoch": 3, "changes": [{"action": "join", "node": "node2"}],
            "members": [
                {"name": "node1", "status": "valid", "ring_percent": 100.0, "pending_percent": 50.0},
                {"name": "node2", "status": "valid", "ring_percent": 0.0, "pending_percent": 50.0},
            ],
            "transfers": [transfer(0, "node2"), transfer(1, "node2")],
            "warnings": ["Not all replicas will be on distinct nodes"],
        });
        assert_eq!(
            rendered(&response),
            "\
=============================== Staged Changes ================================
Action         Details
-------------------------------------------------------------------------------
join           node2
-------------------------------------------------------------------------------

NOTE: Applying these changes will result in 1 cluster transition

###############################################################################
                         After cluster transition 1/1
###############################################################################

================================= Membership ==================================
Status     Share   Pending    Node
-------------------------------------------------------------------------------
valid     100.0%     50.0%    node1
valid       0.0%     50.0%    node2
-------------------------------------------------------------------------------
Valid:2 / Leaving:0 / Exiting:0 / Joining:0 / Down:0

WARNING: Not all replicas will be on distinct nodes

Transfers resulting from cluster changes: 2
  2 transfers from node1 to node2: 120 keys, 9.0 kB

Plan 1a2b
"
        );
        let empty = json!({"plan": null});
        assert_eq!(rendered(&empty), "There are no staged changes\n");
    }

    #[test]
    fn plan_counts_rebuilds_as_transfers() {
        let refill = json!({"kind": "repair", "partition": 0, "from": "node4", "to": "node1", "keys": 6, "bytes": 70});
        let removal = json!({"plan": "1a2b", "refills": [refill]});
        let text = rendered(&removal);
        let expected =
            "cluster changes: 1\n  1 rebuild on node1 of what node4 held: 6 keys, 70 B\n";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn plan_shows_each_disk_afterwards() {
        let disk = json!({
            "node": "node2", "total_bytes": 64_000_000, "usable_bytes": 60_000_000,
            "used_bytes": 1_000_000, "used_after_bytes": 101_000_000, "fits": false,
        });
        let document = json!({"plan": "1a2b", "disks": [disk]});
        let text = rendered(&document);
        let line = "    1.0 MB    101.0 MB     64.0 MB    node2 (does not fit)\n";
        assert!(text.contains(line), "{text}");
    }

    #[test]
    fn raft_transfers_are_summed_apart_for_each_keyspace() {
        let transfer = |keyspace: Option<&str>, keys: u64| {
            json!({"kind": "ownership", "keyspace": keyspace, "partition": 0, "from": "a", "to": "b",
                   "keys": keys, "bytes": keys * 10})
        };
        let transfers = [
            transfer(Some("orders"), 2),
            transfer(None, 30),
            transfer(Some("locks"), 4),
            transfer(Some("orders"), 5),
        ];
        let text = rendered(&json!({"plan": "1a2b", "transfers": transfers}));
        let expected = "\
Transfers resulting from cluster changes: 4
  1 transfer from a to b: 30 keys, 300 B
  1 Raft transfer of locks from a to b: 4 keys, 40 B
  2 Raft transfers of orders from a to b: 7 keys, 70 B
";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn unknown_size_is_not_shown_as_zero() {
        let transfer = json!({"kind": "ownership", "partition": 0, "from": "a", "to": "b", "keys_known": false});
        let text = rendered(&json!({"plan": "1a2b", "transfers": [transfer]}));
        let line = "  1 transfer from a to b: size unknown\n";
        assert!(text.contains(line), "{text}");
    }
}
