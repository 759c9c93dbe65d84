//! Renders API responses as text tables.
//!
//! The layout follows Riak's console and is 79 columns wide.

use std::fmt::Write;

use rkv_api::documents::{HandoffSetting, KeyLocation, Keyspace, Member, Replica, Shard, Transfer};
use rkv_ring::handoff::PAUSED;

/// The width of every table, in columns.
pub(crate) const WIDTH: usize = 79;

/// Renders the title line of a table.
pub(crate) fn title(text: &str) -> String {
    format!("{:=^WIDTH$}\n", format!(" {text} "))
}

pub(crate) fn rule() -> String {
    format!("{}\n", "-".repeat(WIDTH))
}

/// Wraps `words` at [`WIDTH`]. The first line is prefixed with `first`, the others with `next`.
pub(crate) fn wrapped(first: &str, next: &str, words: &str) -> String {
    let mut text = String::new();
    let mut line = first.to_owned();
    let mut is_empty = true;
    for word in words.split_whitespace() {
        let length = line.chars().count() + usize::from(!is_empty) + word.chars().count();
        if !is_empty && length > WIDTH {
            let _ = writeln!(text, "{line}");
            (line, is_empty) = (next.to_owned(), true);
        }
        if !is_empty {
            line.push(' ');
        }
        line += word;
        is_empty = false;
    }
    text + &line + "\n"
}

/// Rounds to one decimal, with halves rounded up as in Riak's console: 31.25 becomes 31.3.
pub(super) fn percent(share: f64) -> f64 {
    (share * 10.0).round() / 10.0
}

/// Renders the `Membership` table of a plan.
pub(crate) fn membership(members: &[Member]) -> String {
    let mut text = title("Membership") + "Status     Share   Pending    Node\n" + &rule();
    let mut sorted: Vec<&Member> = members.iter().collect();
    sorted.sort_by(|a, b| (&a.status, &a.name).cmp(&(&b.status, &b.name)));
    for member in &sorted {
        let (current, pending) = member.shares();
        let pending = match pending {
            Some(share) => format!("{:5.1}%", percent(share)),
            None => "  --  ".to_owned(),
        };
        let zone = member
            .zone
            .as_ref()
            .map(|zone| format!(" ({zone})"))
            .unwrap_or_default();
        // A node that is joining still runs as a cluster of its own.
        let away = match member.reachable || member.status == "joining" {
            true => "",
            false => " (unreachable)",
        };
        let (status, ring, name) = (&member.status, percent(current), &member.name);
        let _ = writeln!(
            text,
            "{status:<8}  {ring:5.1}%    {pending}    {name}{zone}{away}"
        );
    }
    text + &rule() + &status_counts(members)
}

/// Counts the members by status, in one line.
pub(super) fn status_counts(members: &[Member]) -> String {
    let counts = ["valid", "leaving", "exiting", "joining", "down"].map(|status| {
        let count = members
            .iter()
            .filter(|member| member.status == status)
            .count();
        format!("{}{}:{count}", status[..1].to_uppercase(), &status[1..])
    });
    counts.join(" / ") + "\n"
}

/// Renders the slot, partition and preference list of a key.
pub(crate) fn key_location(location: &KeyLocation) -> String {
    let mut text = format!(
        "key {:?} slot {} partition {}\n",
        location.key, location.slot, location.partition
    );
    let _ = writeln!(text, "{:<9}{:<10}Node", "Replica", "Role");
    for entry in &location.preflist {
        let _ = writeln!(text, "{:<9}{:<10}{}", entry.replica, entry.role, entry.node);
    }
    text
}

/// Renders the replicas that replied to a request.
pub(crate) fn replicas(replicas: &[Replica]) -> String {
    let mut text = format!(
        "{:<20} {:>9}  {:>7}  {:<8}  Result\n",
        "Node", "Partition", "Replica", "Role"
    );
    for it in replicas {
        let _ = writeln!(
            text,
            "{:<20} {:>9}  {:>7}  {:<8}  {}",
            it.node, it.partition, it.replica, it.role, it.result
        );
    }
    text
}

/// Renders the `Transfers` table of waiting and active transfers.
pub(crate) fn transfers(transfers: &[Transfer]) -> String {
    let mut text = title("Transfers");
    if transfers.is_empty() {
        return text + "No transfers active\n";
    }
    let _ = writeln!(
        text,
        "{:<9} {:>5}  {:<24} {:<7} {:>17} {:>5} {:>6}",
        "Kind", "Part.", "From -> To", "State", "Keys", "Done", "Left"
    );
    text += &rule();
    for it in transfers {
        let route = format!("{} -> {}", it.from, it.to);
        let keys = match it.keys_total {
            0 => "--".to_owned(),
            total => format!("{}/{total}", it.keys_done),
        };
        let done = match it.keys_total {
            0 => "--".to_owned(),
            total => format!("{}%", 100 * it.keys_done.min(total) / total),
        };
        let left = it
            .eta_s
            .map_or("--".to_owned(), |left| format!("{left:.0}s"));
        let kind = it.keyspace.as_ref().map_or(&*it.kind, |_| "strong");
        let (partition, state) = (it.partition, &it.state);
        let _ = writeln!(
            text,
            "{kind:<9} {partition:>5}  {route:<24} {state:<7} {keys:>17} {done:>5} {left:>6}"
        );
        if let Some(keyspace) = &it.keyspace {
            let _ = writeln!(text, "{:17}keyspace {keyspace}", "");
        }
        if it.state == "active" && (it.keyspace.is_none() || it.bytes_done > 0) {
            let _ = writeln!(
                text,
                "{:17}{} of {}, {:.0} keys/s",
                "",
                bytes(it.bytes_done),
                bytes(it.bytes_total),
                it.keys_per_s
            );
        }
        if let Some(reason) = &it.waiting_for {
            let _ = writeln!(text, "{:17}{}", "", waits(reason));
        }
        if let Some(error) = &it.last_error {
            let _ = writeln!(text, "{:17}last error: {error}", "");
        }
    }
    let active = transfers.iter().filter(|it| it.state == "active").count();
    text += &rule();
    text + &format!("Active:{active} / Waiting:{}\n", transfers.len() - active)
}

/// Describes what a transfer waits for. The reason for a pause is already a complete phrase.
pub(crate) fn waits(reason: &str) -> String {
    match reason == PAUSED {
        true => reason.to_owned(),
        false => format!("waits for {reason}"),
    }
}

/// Renders the handoff settings.
pub(crate) fn handoff(setting: &HandoffSetting) -> String {
    let state = if setting.paused { PAUSED } else { "running" };
    let scope = match setting.limit_is_set {
        true => "on each node (rkv cluster handoff limit)",
        false => "on this node (its transfers.limit)",
    };
    let rows = [
        ("Transfers", state.to_owned()),
        (
            "Concurrency",
            format!("{} in, {0} out, {scope}", setting.limit),
        ),
    ];
    let mut text = title("Handoff");
    for (name, value) in rows {
        let _ = writeln!(text, "{:<14}{value}", format!("{name}:"));
    }
    text
}

/// Renders a number of keys that may be unknown.
pub(crate) fn key_count(keys: Option<u64>) -> String {
    keys.map_or("unknown".to_owned(), |keys| keys.to_string())
}

/// Renders one line per keyspace.
pub(crate) fn keyspaces(all: &[Keyspace]) -> String {
    let longest = all.iter().map(|keyspace| keyspace.name.len()).max();
    let width = longest.unwrap_or(0).max("Keyspace".len()) + 2;
    let mut text = title("Keyspaces");
    let _ = writeln!(
        text,
        "{:<width$}{:<8}{:>7}{:>12}  Properties",
        "Keyspace", "Rule", "Shards", "Keys"
    );
    for keyspace in all {
        let properties = keyspace.properties.iter();
        let properties: Vec<_> = properties
            .map(|(name, it)| format!("{name}={it}"))
            .collect();
        let Keyspace { name, rule, .. } = keyspace;
        let keys = key_count(keyspace.known_keys());
        let shards = match keyspace.shards.len() {
            0 => "-".to_owned(),
            count => count.to_string(),
        };
        let line = format!(
            "{name:<width$}{rule:<8}{shards:>7}{keys:>12}  {}",
            properties.join(" ")
        );
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text
}

/// Renders the shards of a Raft keyspace.
pub(crate) fn shards(all: &[Shard]) -> String {
    let mut text = title("Shards");
    let _ = writeln!(
        text,
        "{:<14}{:>12}{:>12}{:>8}  {:<12}State",
        "Slots", "Keys", "Bytes", "Load", "Leader"
    );
    for shard in all {
        let number = |number: Option<u64>| number.map_or("-".to_owned(), |it| it.to_string());
        let state = shard.waits_for.as_ref().or(shard.state.as_ref());
        let line = format!(
            "{:<14}{:>12}{:>12}{:>8}  {:<12}{}",
            format!("{}-{}", shard.first_slot, shard.last_slot),
            key_count(shard.known_keys()),
            number(shard.bytes),
            number(shard.load),
            shard.leader.as_deref().unwrap_or("none"),
            state.map_or("", String::as_str)
        );
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text
}

/// Formats a size in B, kB, MB or GB.
pub(crate) fn bytes(size: u64) -> String {
    let units = [(1_000_000_000, "GB"), (1_000_000, "MB"), (1_000, "kB")];
    match units.into_iter().find(|(unit, _)| size >= *unit) {
        Some((unit, name)) => format!("{:.1} {name}", size as f64 / unit as f64),
        None => format!("{size} B"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn member(name: &str, status: &str, ring: f64, pending: Option<f64>) -> Member {
        let it = json!({"name": name, "status": status, "ring_percent": ring, "pending_percent": pending});
        serde_json::from_value(it).unwrap()
    }

    fn three() -> Vec<Member> {
        [("node2", 31.25), ("node1", 37.5), ("node3", 31.25)]
            .map(|(name, share)| member(name, "valid", share, None))
            .into()
    }

    #[test]
    fn membership_matches_riak_console() {
        let first_partitions = membership(&three());
        assert_eq!(
            first_partitions,
            "\
================================= Membership ==================================
Status     Share   Pending    Node
-------------------------------------------------------------------------------
valid      37.5%      --      node1
valid      31.3%      --      node2
valid      31.3%      --      node3
-------------------------------------------------------------------------------
Valid:3 / Leaving:0 / Exiting:0 / Joining:0 / Down:0
"
        );
        assert!(first_partitions.lines().all(|line| line.len() <= WIDTH));
    }

    #[test]
    fn membership_shows_pending_shares_zones_and_unreachable_nodes() {
        let mut away = member("b", "valid", 0.0, Some(50.0));
        (away.reachable, away.zone) = (false, Some("rack-1".into()));
        let first_partitions = membership(&[away, member("a", "joining", 100.0, Some(50.0))]);
        let rows: Vec<&str> = first_partitions.lines().skip(3).collect();
        assert_eq!(rows[0], "joining   100.0%     50.0%    a");
        assert_eq!(
            rows[1],
            "valid       0.0%     50.0%    b (rack-1) (unreachable)"
        );
        assert_eq!(
            rows[3],
            "Valid:1 / Leaving:0 / Exiting:0 / Joining:1 / Down:0"
        );
    }

    #[test]
    fn membership_shares_count_all_replicas() {
        let mut node = member("a", "valid", 37.5, Some(18.8));
        (node.vnodes_percent, node.pending_vnodes_percent) = (Some(33.3), Some(20.8));
        assert!(membership(&[node]).contains("valid      33.3%     20.8%    a"));
    }

    #[test]
    fn unknown_key_counts_are_not_shown_as_zero() {
        let shard = json!({"first_slot": 0, "last_slot": 16383, "nodes": [], "keys": 0});
        let all: Vec<Keyspace> = serde_json::from_value(json!([
            {"name": "a", "rule": "lww", "properties": {}, "keys": 0, "keys_known": false},
            {"name": "b", "rule": "strong", "properties": {}, "keys": 0, "shards": [shard]},
            {"name": "c", "rule": "lww", "properties": {}, "keys": 0},
        ]))
        .unwrap();
        let first_partitions = keyspaces(&all);
        let counts = first_partitions
            .lines()
            .skip(2)
            .map(|line| line.rsplit(' ').next());
        assert!(
            counts.eq(["unknown", "unknown", "0"].map(Some)),
            "{first_partitions}"
        );
        assert!(shards(&all[1].shards).contains("unknown"));
    }

    #[test]
    fn transfers_show_progress_and_wait_reason() {
        let list: Vec<Transfer> = serde_json::from_value(json!([
            {"kind": "ownership", "partition": 3, "from": "node1", "to": "node2", "state": "active", "keys_done": 60,
             "keys_total": 120, "bytes_done": 4500, "bytes_total": 9000, "keys_per_s": 30, "eta_s": 2},
            {"kind": "hinted", "partition": 4, "from": "node1", "to": "node3", "state": "waiting",
             "waiting_for": "node3 to come back", "last_error": "connection refused"},
        ]))
        .unwrap();
        assert_eq!(
            transfers(&list),
            "\
================================== Transfers ==================================
Kind      Part.  From -> To               State                Keys  Done   Left
-------------------------------------------------------------------------------
ownership     3  node1 -> node2           active             60/120   50%     2s
                 4.5 kB of 9.0 kB, 30 keys/s
hinted        4  node1 -> node3           waiting                --    --     --
                 waits for node3 to come back
                 last error: connection refused
-------------------------------------------------------------------------------
Active:1 / Waiting:1
"
        );
        assert!(transfers(&[]).ends_with("No transfers active\n"));
    }
}
