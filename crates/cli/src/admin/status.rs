//! Renders `rkv status`: first the `verdict` with the alarms, then a summary and one line per node.

pub(super) mod verdict;

use std::collections::BTreeMap;
use std::fmt::Write;

use rkv_api::documents::{Alarm, Member, Status};
use rkv_ring::handoff::PAUSED;
use rkv_storage::BackendKind;

use super::maintenance::format_rows;
use super::{change_logs, scrub};
use crate::output::cluster::has_replied;
use crate::output::table::{WIDTH, bytes, rule, title, wrapped};
use crate::output::time_format::{span, timestamp};

/// Maximum number of snapshot transfers shown. The line of all transfers counts the rest.
const MAX_SNAPSHOTS: usize = 4;
/// Smaller clock offsets are shown as `ok`, because they are within the network delay of the
/// messages used to measure them.
const MIN_CLOCK_OFFSET_MS: u64 = 100;

/// Renders the status screen. `health` is the possibly coloured health state, and `alarm`
/// highlights a line.
pub(crate) fn status(status: &Status, health: &str, alarm: impl Fn(&str) -> String) -> String {
    let mut text = verdict::render(status, health, alarm);
    text += &title("Status");
    let mut row = |name: &str, value: String| {
        let _ = writeln!(text, "{:<14}{value}", format!("{name}:"));
    };
    // The partitions of a node that awaits its join are not those of its clients.
    if !status.awaits_join {
        let parts = &status.partitions;
        let (ok, degraded, no_quorum) = (parts.ok, parts.degraded, parts.no_quorum);
        row(
            "Partitions",
            format!("{ok} ok, {degraded} degraded, {no_quorum} no-quorum"),
        );
    }
    let shards = &status.shards;
    if shards.all > 0 {
        let counts = [
            (shards.without_leader, "without leader"),
            (shards.changing, "being split or merged"),
        ];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let counts = counts.map(|(count, label)| format!(", {count} {label}"));
        row(
            "Shards",
            format!("{}{}", shards.all, counts.collect::<String>()),
        );
    }
    if let Some(cluster) = &status.cluster {
        let seen_by = status.node.as_deref().unwrap_or("this node");
        row("Cluster", format!("{cluster}, as seen by {seen_by}"));
    }
    if let Some(role) = &status.standby_role {
        let effect = match role.as_str() {
            "standby" => ", read-only unless sites=both",
            "deposed" => ", read-only",
            _ => "",
        };
        row("Role", format!("{role}{effect}; see `rkv standby status`"));
    }
    if let Some(epoch) = status.epoch {
        let claimant = status.claimant.as_deref().unwrap_or("none");
        row("Epoch", format!("{epoch}, claimant {claimant}"));
    }
    for text in versions(&status.members) {
        row("Version", text);
    }
    if let Some(backends) = backends(&status.members) {
        row("Storage", backends);
    }
    if let Some(hints) = status.hints.filter(|hints| *hints > 0) {
        row("Hints", hints.to_string());
    }
    if status.traces > 0 {
        let waits: Vec<String> = status
            .reaping_waits_for
            .iter()
            .map(|condition| format!("; awaiting {condition}"))
            .collect();
        row(
            "Deleted",
            format!("{} tombstones{}", status.traces, waits.concat()),
        );
    }
    for text in scrub::status_rows(&status.scrubs, status.now_ms) {
        row("Scrub", text);
    }
    for member in &status.rebuilding {
        row("Rebuilding", scrub::rebuilding_row(member));
    }
    for (name, text) in change_logs::status_rows(&status.change_logs) {
        row(name, text);
    }
    if let Some(transfers) = transfers(status) {
        row("Transfers", transfers);
    }
    for text in snapshots(status).take(MAX_SNAPSHOTS) {
        row("Snapshot", text);
    }
    if status.handoff_paused {
        row("Handoff", PAUSED.to_owned());
    }
    for text in status.format.iter().flat_map(format_rows) {
        row("Format", text);
    }
    if status.ring_version == rkv_ring::WITH_RESIZE {
        row("Ring", "resized: older versions cannot rejoin".to_owned());
    } else if (2..rkv_ring::WITH_FORMAT_2).contains(&status.ring_version) {
        let text = match status.ring_version {
            2 => "in use: versions without keyspaces cannot rejoin",
            3 => "use collections, shards or machines: older versions cannot rejoin",
            rkv_ring::WITH_STRICT_QUORUMS => "use quorum=strict: versions without it cannot rejoin",
            _ => "use counters or siblings: older versions cannot rejoin",
        };
        row("Keyspaces", text.to_owned());
    }
    for warning in &status.warnings {
        text += &wrapped("WARNING: ", "  ", warning);
    }
    text + &nodes(status)
}

/// Describes each version that members run, unless the `Nodes` table says it all.
fn versions(members: &[Member]) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for version in members.iter().filter_map(|it| it.version.as_deref()) {
        *counts.entry(version).or_default() += 1;
    }
    let (total, is_mixed) = (members.len(), counts.len() > 1);
    let describe = |(version, count): (&str, usize)| match is_mixed {
        true => Some(format!(
            "{version} on {count} of {total} nodes (mixed versions)"
        )),
        false => version.contains('+').then(|| version.to_owned()),
    };
    counts.into_iter().filter_map(describe).collect()
}

/// Counts the members by storage backend. Returns `None` if all use the default.
fn backends(members: &[Member]) -> Option<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for backend in members.iter().filter_map(|it| it.backend.as_deref()) {
        *counts.entry(backend).or_default() += 1;
    }
    let is_default = counts.keys().all(|it| *it == BackendKind::Fjall.as_str());
    let counts = counts.iter().map(|(backend, count)| match count {
        1 => format!("{backend} on 1 node"),
        _ => format!("{backend} on {count} nodes"),
    });
    (!is_default).then(|| counts.collect::<Vec<_>>().join(", "))
}

/// Summarizes all transfers in one line. Returns `None` if there are none.
fn transfers(status: &Status) -> Option<String> {
    let all = &status.transfers;
    let active = all.iter().filter(|it| it.state == "active").count();
    let left = all
        .iter()
        .map(|it| it.keys_total.saturating_sub(it.keys_done));
    let left: u64 = left.sum();
    let waiting = all.len() - active;
    let summary = match all.iter().all(|it| it.settled) {
        true => format!("{} for old or unreachable replicas", all.len()),
        false => format!("{active} active, {waiting} waiting, {left} keys left"),
    };
    (!all.is_empty()).then(|| format!("{summary}: rkv cluster transfers"))
}

/// Describes each Raft snapshot that has begun to arrive.
fn snapshots(status: &Status) -> impl Iterator<Item = String> {
    let flowing = status.transfers.iter().filter(|it| it.bytes_done > 0);
    flowing.filter_map(|it| {
        let (keyspace, to, rate) = (it.keyspace.as_ref()?, &it.to, it.keys_per_s);
        let percent = 100 * it.keys_done / it.keys_total.max(1);
        Some(match it.eta_s {
            Some(eta_s) => {
                let left = span(eta_s as u64 * 1_000);
                format!("{keyspace} to {to}: {percent}%, {rate:.0} keys/s, {left} left")
            }
            None => format!("{keyspace} to {to}: {} sent", bytes(it.bytes_done)),
        })
    })
}

/// Renders the `Nodes` table: the address, version, start time, free disk and clock of each member.
fn nodes(status: &Status) -> String {
    let longest = |text: fn(&Member) -> &str| {
        let lengths = status.members.iter().map(|it| text(it).chars().count());
        lengths.max().unwrap_or(0)
    };
    let (name, address) = (longest(name_of).max(4), longest(address_of).max(7));
    // The remaining fields take 41 columns. If they do not fit, they go on a second line.
    let fits = name + address + 4 + 41 <= WIDTH;
    let mut text = title("Nodes");
    let gap = match fits {
        true => "  ".to_owned(),
        false => "\n    ".to_owned(),
    };
    let mut line = |first: &str, second: &str, rest: &str| {
        let _ = match fits {
            true => writeln!(text, "{first:<name$}  {second:<address$}{gap}{rest}"),
            false => writeln!(text, "{first}  {second}{gap}{rest}"),
        };
    };
    let headings = format!(
        "{:<8} {:<13} {:>9}  Clock",
        "Version", "Up since", "Disk free"
    );
    line("Node", "Address", &headings);
    for member in &status.members {
        line(name_of(member), address_of(member), &state(status, member));
    }
    text + &rule() + "All times are in UTC. Zones and shares: rkv cluster members\n"
}

fn name_of(member: &Member) -> &str {
    &member.name
}

fn address_of(member: &Member) -> &str {
    member.peer.as_deref().unwrap_or("--")
}

/// Renders the fields that follow a member's address.
fn state(status: &Status, member: &Member) -> String {
    if member.status == "joining" {
        return "joining: rkv cluster plan".to_owned();
    }
    let marked = match member.status.as_str() {
        "valid" => String::new(),
        other => format!(" ({other})"),
    };
    if !member.reachable {
        let since = member.unreachable_since_ms.map(timestamp);
        let since = since.map_or(String::new(), |since| format!(" since {since}"));
        return format!("unreachable{since}{marked}");
    }
    if !has_replied(member) {
        return format!("not responding{marked}");
    }
    let version = member.version.as_deref().unwrap_or("--");
    let (version, _commit) = version.split_once('+').unwrap_or((version, ""));
    let up_since = member.up_since_ms.map_or("--".to_owned(), timestamp);
    let free = member.disk_free_bytes.map_or("--".to_owned(), bytes);
    let clock = clock(status, member);
    format!("{version:<8} {up_since:<13} {free:>9}  {clock}{marked}")
}

fn clock(status: &Status, member: &Member) -> String {
    let Some(ahead_ms) = member.clock_ahead_ms else {
        return "--".to_owned();
    };
    let is_off = |it: &Alarm| it.node == member.name && it.cause == "clock_off";
    if ahead_ms.unsigned_abs() < MIN_CLOCK_OFFSET_MS && !status.troubles.iter().any(is_off) {
        return "ok".to_owned();
    }
    match ahead_ms.unsigned_abs() {
        0..10_000 => format!("{ahead_ms:+} ms"),
        _ => format!("{:+} s", (ahead_ms + ahead_ms.signum() * 500) / 1_000),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn plain(line: &str) -> String {
        line.to_owned()
    }

    fn degraded_status() -> Status {
        let node = |name: &str, port: u16| {
            json!({
                "name": name, "status": "valid", "reachable": true, "ring_percent": 33.3, "pending_percent": null,
                "peer": format!("127.0.0.1:{port}"), "version": "0.1.0", "up_since_ms": 1_797_563_280_000_u64,
                "disk_free_bytes": 12_300_000_000_u64, "clock_ahead_ms": 2,
            })
        };
        let mut away = node("node3", 8399);
        away["reachable"] = json!(false);
        away["unreachable_since_ms"] = json!(1_797_566_880_000_u64);
        let mut joining = node("node4", 8499);
        (joining["status"], joining["reachable"]) = (json!("joining"), json!(false));
        let mut off = node("node2", 8299);
        off["clock_ahead_ms"] = json!(3_599_500);
        let transfer = |state: &str| json!({"kind": "hinted", "partition": 4, "from": "node1", "to": "node3", "state": state, "keys_total": 10});
        let document = json!({
            "health": "degraded", "partitions": {"ok": 0, "degraded": 16, "no_quorum": 0}, "node": "node1", "cluster": "rkv",
            "epoch": 7, "claimant": "node1", "hints": 160, "now_ms": 1_797_567_600_000_u64,
            "members": [node("node1", 8199), off, away, joining],
            "transfers": vec![transfer("waiting"); 16],
            "troubles": [
                {"node": "node3", "cause": "unreachable", "what": "unreachable", "since_ms": 1_797_566_880_000_u64,
                 "remedy": "start it, or fix its network; if it is lost: rkv cluster remove node3"},
                {"node": "node2", "cause": "clock_off", "what": "its clock is 3600 s ahead of its peers'", "since_ms": null,
                 "remedy": "set its clock and keep it right (NTP)"},
            ],
        });
        serde_json::from_value(document).unwrap()
    }

    #[test]
    fn storage_backends_are_shown_unless_all_are_the_default() {
        let mut document = degraded_status();
        for member in &mut document.members[..3] {
            member.backend = Some("fjall".to_owned());
        }
        assert!(!status(&document, "degraded", plain).contains("Storage:"));
        document.members[1].backend = Some("log".to_owned());
        let text = status(&document, "degraded", plain);
        let row = "Storage:      fjall on 2 nodes, log on 1 node\n";
        assert!(text.contains(row), "{text}");
    }

    #[test]
    fn standby_role_is_shown() {
        let mut document = degraded_status();
        document.standby_role = Some("deposed".to_owned());
        assert!(status(&document, "ok", plain).contains("Role:         deposed, read-only"));
    }

    #[test]
    fn commits_and_mixed_versions_are_shown() {
        let mut document = degraded_status();
        document.members[0].version = Some("0.5.0+0123abcd".to_owned());
        let text = status(&document, "degraded", plain);
        for expected in [
            "Version:      0.1.0 on 3 of 4 nodes (mixed versions)\n",
            "Version:      0.5.0+0123abcd on 1 of 4 nodes (mixed versions)\n",
            "8199  0.5.0    Dec",
        ] {
            assert!(text.contains(expected), "{text}");
        }
        assert_eq!(versions(&document.members[..1]), ["0.5.0+0123abcd"]);
    }

    #[test]
    fn verdict_and_alarms_are_shown_first() {
        assert_eq!(
            status(&degraded_status(), "degraded", plain),
            "\
Health:       degraded (2 of 3 nodes reachable)
node3: unreachable (for 12 min)
  -> start it, or fix its network; if it is lost: rkv cluster remove node3
node2: its clock is 3600 s ahead of its peers'
  -> set its clock and keep it right (NTP)
=================================== Status ====================================
Partitions:   0 ok, 16 degraded, 0 no-quorum
Cluster:      rkv, as seen by node1
Epoch:        7, claimant node1
Hints:        160
Transfers:    0 active, 16 waiting, 160 keys left: rkv cluster transfers
==================================== Nodes ====================================
Node   Address         Version  Up since      Disk free  Clock
node1  127.0.0.1:8199  0.1.0    Dec 18 03:08    12.3 GB  ok
node2  127.0.0.1:8299  0.1.0    Dec 18 03:08    12.3 GB  +3600 s
node3  127.0.0.1:8399  unreachable since Dec 18 04:08
node4  127.0.0.1:8499  joining: rkv cluster plan
-------------------------------------------------------------------------------
All times are in UTC. Zones and shares: rkv cluster members
"
        );
    }

    #[test]
    fn long_names_and_messages_fit_the_width() {
        let mut long = degraded_status();
        for trouble in &mut long.troubles {
            trouble.what = "a reason of many words ".repeat(9);
        }
        long.troubles = vec![long.troubles[0].clone(); 9];
        for (number, trouble) in long.troubles.iter_mut().enumerate() {
            trouble.cause = format!("cause {number}");
        }
        long.warnings = vec!["a long warning ".repeat(20)];
        for member in &mut long.members {
            member.name = format!("{}.machines.example.com", member.name);
            member.peer = Some(format!("{}:7379", member.name));
        }
        let text = status(&long, "degraded", plain);
        assert!(text.contains("and 3 more"), "{text}");
        assert!(
            text.lines().all(|line| line.chars().count() <= WIDTH),
            "{text}"
        );
    }
}
