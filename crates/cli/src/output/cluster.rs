//! Renders the cluster's members, its replica sets and whether it has settled.

use std::collections::{BTreeMap, BTreeSet};

use rkv_api::documents::{ClusterStatus, Member, RingTable};
use rkv_ring::handoff::PAUSED;

use super::table::{percent, rule, status_counts, title, wrapped};

/// Aligns `rows` in columns that are as wide as their longest cell.
fn columns<const N: usize>(headings: [&str; N], rows: &[[String; N]]) -> String {
    let headings = headings.map(str::to_owned);
    let widths: [usize; N] = std::array::from_fn(|column| {
        let cells = rows.iter().chain([&headings]).map(|row| &row[column]);
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    });
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths);
        let cells = Vec::from_iter(cells.map(|(cell, width)| format!("{cell:<width$}")));
        format!("{}\n", cells.join("  ").trim_end())
    };
    line(&headings) + &rule() + &String::from_iter(rows.iter().map(line))
}

/// Returns whether the member has sent its report. A member that has just crashed or hangs has
/// not, although the failure detector may not suspect it yet.
pub(crate) fn has_replied(member: &Member) -> bool {
    member.reachable && member.version.is_some()
}

/// Renders `rkv cluster members`. Scripts rely on the status coming first and the name last.
pub(crate) fn members(members: &[Member]) -> String {
    let share = |share: f64| format!("{:5.1}%", percent(share));
    let row = |member: &Member| {
        let (current, pending) = member.shares();
        let reachable = match member.reachable {
            _ if has_replied(member) => "yes",
            // A node that is joining still runs as a cluster of its own.
            _ if member.status == "joining" => "--",
            true => "no-reply",
            false => "no",
        };
        [
            member.status.clone(),
            share(current),
            pending.map_or("  --".to_owned(), share),
            reachable.to_owned(),
            member.zone.as_deref().unwrap_or("--").to_owned(),
            member.peer.as_deref().unwrap_or("--").to_owned(),
            member.name.clone(),
        ]
    };
    let headings = [
        "Status",
        " Share",
        "Pending",
        "Reachable",
        "Zone",
        "Peer address",
        "Node",
    ];
    let rows = Vec::from_iter(members.iter().map(row));
    title("Membership") + &columns(headings, &rows) + &rule() + &status_counts(members)
}

/// Renders each node's share of the replicas, and the partitions of each replica set.
pub(crate) fn ring(ring: &RingTable) -> String {
    let mut sets: BTreeMap<BTreeSet<&str>, Vec<usize>> = BTreeMap::new();
    for (partition, owners) in ring.owners.iter().enumerate() {
        // In a cluster of fewer than n nodes, one replica serves several positions.
        let nodes = owners.iter().map(String::as_str).collect();
        sets.entry(nodes).or_default().push(partition);
    }
    let mut text = shares(ring) + &title("Replica Sets");
    for (nodes, partitions) in sets {
        let nodes = Vec::from_iter(nodes).join(", ");
        let (count, all) = (partitions.len(), ring.partitions);
        let line = format!(
            "{nodes}: {count} of {all} partitions ({})",
            ranges(&partitions)
        );
        text += &wrapped("", "    ", &line);
    }
    text
}

/// Renders each node's share of the replicas, and the owners of every partition in order.
pub(crate) fn ring_by_partition(ring: &RingTable) -> String {
    let partitions = ring.owners.iter().enumerate();
    let rows = partitions.map(|(partition, owners)| [partition.to_string(), owners.join(", ")]);
    let table = columns(["Partition", "Owners"], &Vec::from_iter(rows));
    shares(ring) + &title("Replica Sets") + &table
}

fn shares(ring: &RingTable) -> String {
    let mut counts: BTreeMap<&String, usize> = BTreeMap::new();
    for node in ring.owners.iter().flat_map(BTreeSet::from_iter) {
        *counts.entry(node).or_default() += 1;
    }
    let total: usize = counts.values().sum();
    let row = |(node, count): (&String, usize)| {
        let share = percent(100.0 * count as f64 / total as f64);
        let is_first = |owners: &&Vec<String>| owners.first() == Some(node);
        let first = ring.owners.iter().filter(is_first).count();
        [
            node.clone(),
            count.to_string(),
            format!("{share:.1}%"),
            format!("{first} of {} partitions", ring.partitions),
        ]
    };
    let rows = Vec::from_iter(counts.into_iter().map(row));
    title("Nodes") + &columns(["Node", "Replicas", "Share", "First owner of"], &rows)
}

/// Lists ascending numbers, with consecutive ones as ranges: `0-2, 5`.
fn ranges(numbers: &[usize]) -> String {
    let runs = numbers.chunk_by(|number, next| number + 1 == *next);
    let runs = runs.map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    Vec::from_iter(runs).join(", ")
}

/// Renders `rkv cluster status`.
pub(crate) fn settlement(status: &ClusterStatus) -> String {
    let unreachable = status.unreachable.join(", ");
    let verdict = match (status.settled, status.unreachable.is_empty()) {
        (true, true) => "yes".to_owned(),
        (true, false) => format!("only without {unreachable} (unreachable): see rkv status"),
        (false, _) => "no".to_owned(),
    };
    let ring_ready = if status.ring_ready { "yes" } else { "no" };
    let digest: String = status.ring_digest.chars().take(16).collect();
    let (pending, active) = (status.transfers_pending, status.transfers_active);
    let mut text = title("Cluster Status");
    let mut row = |name: &str, value: &str| {
        text += &wrapped(&format!("{name:<14}"), &" ".repeat(14), value);
    };
    row("Settled:", &verdict);
    row("Ring ready:", ring_ready);
    row("Epoch:", &format!("{} ({digest})", status.epoch));
    row("Transfers:", &format!("{pending} pending, {active} active"));
    row("Hints:", &status.hints.to_string());
    match unreachable.is_empty() {
        true => row("Unreachable:", "none"),
        false => row("Unreachable:", &unreachable),
    }
    if status.staged > 0 {
        let count = status.staged;
        row(
            "Staged:",
            &format!("{count}, not committed: rkv cluster plan"),
        );
    }
    if status.handoff_paused {
        row("Handoff:", PAUSED);
    }
    for reason in &status.waits_for {
        row("Waits for:", reason);
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn members_show_address_zone_share_and_reachability() {
        let list: Vec<Member> = serde_json::from_value(json!([
            {"name": "node1", "status": "valid", "ring_percent": 50.0, "pending_percent": 25.0,
             "peer": "10.0.0.1:7379", "zone": "rack-a", "version": "0.6.0"},
            {"name": "node2", "status": "valid", "ring_percent": 25.0, "pending_percent": null,
             "peer": "10.0.0.2:7379", "reachable": false},
            {"name": "node3", "status": "leaving", "ring_percent": 25.0, "pending_percent": 0.0,
             "peer": "10.0.0.3:7379", "reachable": true},
            {"name": "node4", "status": "joining", "ring_percent": 0.0, "pending_percent": null,
             "peer": "10.0.0.4:7379", "reachable": false},
        ]))
        .unwrap();
        assert_eq!(
            members(&list),
            "\
================================= Membership ==================================
Status    Share  Pending  Reachable  Zone    Peer address   Node
-------------------------------------------------------------------------------
valid     50.0%   25.0%   yes        rack-a  10.0.0.1:7379  node1
valid     25.0%    --     no         --      10.0.0.2:7379  node2
leaving   25.0%    0.0%   no-reply   --      10.0.0.3:7379  node3
joining    0.0%    --     --         --      10.0.0.4:7379  node4
-------------------------------------------------------------------------------
Valid:2 / Leaving:1 / Exiting:0 / Joining:1 / Down:0
"
        );
    }

    #[test]
    fn ring_lists_the_partitions_of_each_replica_set() {
        let owners = |nodes: &str| nodes.chars().map(|it| format!("node{it}")).collect();
        let table = RingTable {
            epoch: 7,
            partitions: 5,
            replicas: 3,
            owners: ["123", "231", "312", "441", "213"].map(owners).into(),
        };
        assert_eq!(
            ring(&table),
            "\
==================================== Nodes ====================================
Node   Replicas  Share  First owner of
-------------------------------------------------------------------------------
node1  5         35.7%  1 of 5 partitions
node2  4         28.6%  2 of 5 partitions
node3  4         28.6%  1 of 5 partitions
node4  1         7.1%   1 of 5 partitions
================================ Replica Sets =================================
node1, node2, node3: 4 of 5 partitions (0-2, 4)
node1, node4: 1 of 5 partitions (3)
"
        );
        assert!(ring_by_partition(&table).contains("\n1          node2, node3, node1\n"));
    }

    #[test]
    fn cluster_with_a_dead_member_is_not_simply_settled() {
        let verdict = |unreachable: &[&str]| {
            let status = json!({
                "settled": true, "ring_ready": true, "epoch": 1, "ring_digest": "ab",
                "transfers_pending": 0, "transfers_active": 0, "hints": 0,
                "unreachable": unreachable,
            });
            let text = settlement(&serde_json::from_value(status).unwrap());
            text.lines().nth(1).unwrap().to_owned()
        };
        assert_eq!(verdict(&[]), "Settled:      yes");
        assert_eq!(
            verdict(&["node3"]),
            "Settled:      only without node3 (unreachable): see rkv status"
        );
    }
}
