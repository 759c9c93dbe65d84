//! Draws the screen of `rkv status`: what is wrong comes first, with its node and what to do, then a line a node.

use std::fmt::Write;

use rkv_ring::handoff::PAUSED;

use super::table::{WIDTH, bytes, rule, title};
use super::when::{moment, span};
use rkv_api::documents::{Member, Status, Trouble};

/// Troubles that are told in full; the others are counted.
const TROUBLES: usize = 6;
/// A clock that is off by less than this is not worth a word: it is the way of the messages that it is judged by.
const CLOCK_MS: u64 = 100;

/// The one screen. `health` is the health word, and `alarm` marks what is wrong; both may colour.
pub(crate) fn status(status: &Status, health: &str, alarm: impl Fn(&str) -> String) -> String {
    let mut text = troubles(status, alarm);
    text += &title("Status");
    let mut row = |name: &str, value: String| {
        let _ = writeln!(text, "{:<14}{value}", format!("{name}:"));
    };
    row("Health", health.to_owned());
    let parts = &status.partitions;
    row(
        "Partitions",
        format!(
            "{} ok, {} degraded, {} no-quorum",
            parts.ok, parts.degraded, parts.no_quorum
        ),
    );
    let shards = &status.shards;
    if shards.all > 0 {
        let counts = [
            (shards.without_leader, "without leader"),
            (shards.changing, "being split or merged"),
        ];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let counts = counts.map(|(count, what)| format!(", {count} {what}"));
        row(
            "Shards",
            format!("{}{}", shards.all, counts.collect::<String>()),
        );
    }
    if let Some(cluster) = &status.cluster {
        let seen_by = status.node.as_deref().unwrap_or("its node");
        row("Cluster", format!("{cluster}, as {seen_by} sees it"));
    }
    if let Some(epoch) = status.epoch {
        let claimant = status.claimant.as_deref().unwrap_or("nobody");
        row("Epoch", format!("{epoch}, claimant {claimant}"));
    }
    if let Some(hints) = status.hints.filter(|hints| *hints > 0) {
        row("Hints", hints.to_string());
    }
    if status.traces > 0 {
        let waits: Vec<String> = status
            .reaping_waits_for
            .iter()
            .map(|why| format!("; they wait for {why}"))
            .collect();
        row(
            "Deleted",
            format!("{} traces{}", status.traces, waits.concat()),
        );
    }
    if let Some(transfers) = transfers(status) {
        row("Transfers", transfers);
    }
    if status.handoff_paused {
        row("Handoff", PAUSED.to_owned());
    }
    if status.ring_version > 1 {
        let text = match status.ring_version {
            2 => "in use: programs that know none but `default` cannot come back",
            3 => "hold hashes, sets or sorted sets: programs that would drop them cannot come back",
            rkv_ring::WITH_STRICT_QUORUMS => "use quorum=strict: versions without it cannot rejoin",
            _ => "hold strings in parts: programs that would drop them cannot come back",
        };
        row("Keyspaces", text.to_owned());
    }
    if let Some(member) = &status.joining {
        let asked = format!("has asked to join {member}: commit it there, `rkv cluster commit`");
        row("Joining", asked);
    }
    if status.awaits_join {
        let text = "rejected until this node has joined its cluster";
        row("Requests", text.to_owned());
    }
    for warning in &status.warnings {
        text += &wrapped("WARNING: ", "  ", warning);
    }
    text + &nodes(status)
}

fn troubles(status: &Status, alarm: impl Fn(&str) -> String) -> String {
    let mut text = String::new();
    for trouble in status.troubles.iter().take(TROUBLES) {
        let Trouble {
            node, what, remedy, ..
        } = trouble;
        let lasts = trouble.since_ms.filter(|_| status.now_ms > 0);
        let lasts = lasts.map(|since_ms| span(status.now_ms.saturating_sub(since_ms)));
        let lasts = lasts.map_or(String::new(), |span| format!(" (for {span})"));
        for line in wrapped("", "  ", &format!("{node}: {what}{lasts}")).lines() {
            let _ = writeln!(text, "{}", alarm(line));
        }
        text += &wrapped("  -> ", "     ", remedy);
    }
    if let Some(more @ 1..) = status.troubles.len().checked_sub(TROUBLES) {
        let _ = writeln!(text, "and {more} more: rkv --json status has them all");
    }
    text
}

/// `words` behind `first`, in lines that fit; `next` begins the further ones.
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

/// All transfers in a line; none: there are none.
fn transfers(status: &Status) -> Option<String> {
    let all = &status.transfers;
    let active = all.iter().filter(|it| it.state == "active").count();
    let left = all
        .iter()
        .map(|it| it.keys_total.saturating_sub(it.keys_done));
    let left: u64 = left.sum();
    let waiting = all.len() - active;
    (!all.is_empty()).then(|| {
        format!("{active} active, {waiting} waiting, {left} keys left: rkv cluster transfers")
    })
}

/// The block `Nodes`: where each is, since when, and how it is.
fn nodes(status: &Status) -> String {
    let longest = |text: fn(&Member) -> &str| {
        let lengths = status.members.iter().map(|it| text(it).chars().count());
        lengths.max().unwrap_or(0)
    };
    let (name, address) = (longest(name_of).max(4), longest(address_of).max(7));
    // What else is told of a node takes 41 columns; without room for it, it has a line of its own.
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
    text + &rule() + "All times are in UTC. Shares of the ring: rkv cluster members\n"
}

fn name_of(member: &Member) -> &str {
    &member.name
}

fn address_of(member: &Member) -> &str {
    member.peer.as_deref().unwrap_or("--")
}

/// What a line tells of a member behind its address.
fn state(status: &Status, member: &Member) -> String {
    if member.status == "joining" {
        return "joining: rkv cluster plan".to_owned();
    }
    let marked = match member.status.as_str() {
        "valid" => String::new(),
        other => format!(" ({other})"),
    };
    if !member.reachable {
        let since = member.unreachable_since_ms.map(moment);
        let since = since.map_or(String::new(), |since| format!(" since {since}"));
        return format!("unreachable{since}{marked}");
    }
    let version = member.version.as_deref().unwrap_or("--");
    let up_since = member.up_since_ms.map_or("--".to_owned(), moment);
    let free = member.disk_free_bytes.map_or("--".to_owned(), bytes);
    let clock = clock(status, member);
    format!("{version:<8} {up_since:<13} {free:>9}  {clock}{marked}")
}

fn clock(status: &Status, member: &Member) -> String {
    let Some(ahead_ms) = member.clock_ahead_ms else {
        return "--".to_owned();
    };
    let is_off = |it: &Trouble| it.node == member.name && it.cause == "clock_off";
    if ahead_ms.unsigned_abs() < CLOCK_MS && !status.troubles.iter().any(is_off) {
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

    fn ill() -> Status {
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
                 "remedy": "start it, or mend its network; gone for good: rkv cluster remove node3"},
                {"node": "node2", "cause": "clock_off", "what": "its clock is 3600 s ahead of its peers'", "since_ms": null,
                 "remedy": "set its clock and keep it right (NTP)"},
            ],
        });
        serde_json::from_value(document).unwrap()
    }

    /// Lost without it: who is woken at three in the morning reads two hundred lines before he knows which node it is.
    #[test]
    fn what_is_wrong_comes_first() {
        assert_eq!(
            status(&ill(), "degraded", plain),
            "\
node3: unreachable (for 12 min)
  -> start it, or mend its network; gone for good: rkv cluster remove node3
node2: its clock is 3600 s ahead of its peers'
  -> set its clock and keep it right (NTP)
=================================== Status ====================================
Health:       degraded
Partitions:   0 ok, 16 degraded, 0 no-quorum
Cluster:      rkv, as node1 sees it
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
All times are in UTC. Shares of the ring: rkv cluster members
"
        );
    }

    /// Lost without it: long names and long reasons break the lines of a terminal, and the cause is lost among them.
    #[test]
    fn every_line_fits() {
        let mut long = ill();
        for trouble in &mut long.troubles {
            trouble.what = "a reason of many words ".repeat(9);
        }
        long.troubles = vec![long.troubles[0].clone(); 9];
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
