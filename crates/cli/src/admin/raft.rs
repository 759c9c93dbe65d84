//! The `rkv raft` commands.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::time::Duration;

use clap::{Args, Subcommand};
use rkv_api::raft::{
    CorrectTimeRequest, ElectRequest, GroupStatus, MembersAction, MembersRequest, RaftStatus,
};
use rkv_ring::NodeName;
use serde::Serialize;

use super::wait;
use crate::api::{Node, RESPONSE_TIMEOUT, Response};
use crate::failure::Failure;
use crate::output::{Output, table};
use crate::{Global, Outcome};

/// Time for which the node waits for a change, without `--timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Shown for a value that no replica has reported.
const UNKNOWN: &str = "?";

/// The subcommands of `rkv raft`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show the role, term, log indexes and lag of each replica, with or without a leader
    Status {
        /// Name of the Raft keyspace or state machine
        keyspace: String,
    },
    /// Force an election and wait for the new leader
    #[command(
        after_help = "Examples:\n  rkv raft elect strong\n  rkv raft elect orders node2 --slot 8192"
    )]
    Elect {
        #[command(flatten)]
        target: Target,
        /// Name of the candidate [default: the most up-to-date follower]
        #[arg(value_name = "NODE")]
        name: Option<String>,
        /// A hash slot of the shard
        #[arg(long, value_name = "SLOT", default_value_t = 0)]
        slot: u16,
    },
    /// Confirm that the clocks are right after the alarm log_time_ahead; keys keep their TTLs
    CorrectTime {
        #[command(flatten)]
        target: Target,
    },
    /// Add a node to the members of all shards, which ends automatic placement
    AddServer {
        #[command(flatten)]
        target: Target,
        /// Name of the node to add
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Remove a node from the members of all shards, which ends automatic placement
    RemoveServer {
        #[command(flatten)]
        target: Target,
        /// Name of the node to remove
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Choose the members of all shards
    #[command(after_help = "Example:\n  rkv raft set-members orders node1 node2 node5")]
    SetMembers {
        #[command(flatten)]
        target: Target,
        /// Names of the nodes
        #[arg(value_name = "NODE", required = true, value_delimiter = ',')]
        names: Vec<String>,
    },
    /// Let the ring place the shards again
    ResetMembers {
        #[command(flatten)]
        target: Target,
    },
}

/// The arguments that all changes share.
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Name of the Raft keyspace or state machine
    keyspace: String,
    /// Maximum time to wait, such as 30s or 2m; a bare number is seconds [default: a minute, and
    /// then as long as replicas are being copied]
    #[arg(long, value_name = "T", value_parser = rkv_config::duration::parse_seconds)]
    timeout: Option<Duration>,
}

impl Target {
    fn timeout(&self) -> Duration {
        let timeout = self.timeout.unwrap_or(DEFAULT_TIMEOUT);
        timeout.min(rkv_server::raft::control::MAX_TIMEOUT)
    }

    fn timeout_ms(&self) -> Option<u64> {
        u64::try_from(self.timeout().as_millis()).ok()
    }
}

/// `rkv raft ...`.
pub(crate) fn run(global: &Global, command: Command) -> Result<Outcome, Failure> {
    let (target, action, mut nodes) = match command {
        Command::Status { keyspace } => return status(global, &keyspace),
        Command::Elect { target, name, slot } => return elect(global, &target, name, slot),
        Command::CorrectTime { target } => return correct_time(global, &target),
        Command::AddServer { target, name } => (target, MembersAction::Add, vec![name]),
        Command::RemoveServer { target, name } => (target, MembersAction::Remove, vec![name]),
        Command::SetMembers { target, names } => (target, MembersAction::Set, names),
        Command::ResetMembers { target } => (target, MembersAction::Reset, Vec::new()),
    };
    // `a, b` arrives as `a`, an empty name and `b`.
    nodes.retain(|name| !name.trim().is_empty());
    let request = MembersRequest {
        keyspace: target.keyspace.clone(),
        action,
        nodes,
        timeout_ms: target.timeout_ms(),
    };
    post(global, "/v1/raft/members", &request, &target, |status| {
        let name = &target.keyspace;
        match status.chosen_members.is_empty() {
            true => format!("Success: the ring places {name}\n"),
            false => format!(
                "Success: the members of {name} are {}\n",
                list(&status.chosen_members)
            ),
        }
    })
}

fn status(global: &Global, keyspace: &str) -> Result<Outcome, Failure> {
    super::keyspace::check_name(keyspace)?;
    let response = global
        .node()?
        .get(&format!("/v1/raft/status/{keyspace}"), &[])?;
    response.print(global.output(), |status: &RaftStatus| {
        render(keyspace, status)
    })?;
    Ok(Outcome::Done)
}

fn elect(
    global: &Global,
    target: &Target,
    node: Option<String>,
    slot: u16,
) -> Result<Outcome, Failure> {
    let request = ElectRequest {
        keyspace: target.keyspace.clone(),
        node,
        slot,
        timeout_ms: target.timeout_ms(),
    };
    post(global, "/v1/raft/elect", &request, target, |status| {
        let group = status.group_at(slot);
        let leader = or_unknown(group.and_then(|it| it.leader.as_ref()));
        let term = or_unknown(group.and_then(|it| it.term));
        format!("Success: {leader} is the leader in term {term}\n")
    })
}

fn correct_time(global: &Global, target: &Target) -> Result<Outcome, Failure> {
    let request = CorrectTimeRequest {
        keyspace: target.keyspace.clone(),
        timeout_ms: target.timeout_ms(),
    };
    post(global, "/v1/raft/correct-time", &request, target, |_| {
        format!("Success: {} follows the clocks\n", target.keyspace)
    })
}

fn post(
    global: &Global,
    path: &str,
    request: &impl Serialize,
    target: &Target,
    text: impl FnOnce(&RaftStatus) -> String,
) -> Result<Outcome, Failure> {
    let timeout = target.timeout() + RESPONSE_TIMEOUT;
    let (node, output) = (global.node()?, global.output());
    let response = match node.post(path, request, timeout) {
        Err(failure) if failure.has_reason("still_moving") && target.timeout.is_none() => {
            await_placement(&node, output, &target.keyspace).ok_or(failure)?
        }
        response => response?,
    };
    response.print(output, text)?;
    Ok(Outcome::Done)
}

/// Waits while replicas are being copied. Returns the status of `keyspace` if its groups are then
/// on their members.
fn await_placement(node: &Node, output: Output, keyspace: &str) -> Option<Response> {
    // Something else may keep the cluster from settling, so only the keyspace's status counts.
    let _ = wait::while_progressing(node, &output);
    let response = node.get(&format!("/v1/raft/status/{keyspace}"), &[]).ok()?;
    let status: RaftStatus = response.read().ok()?;
    let is_placed = status.groups.iter().all(|group| group.is_placed);
    is_placed.then_some(response)
}

fn render(keyspace: &str, status: &RaftStatus) -> String {
    let options = &status.options;
    let (min, max) = options.election_range_ms();
    let heartbeat = options.heartbeat_interval_ms();
    let mut text = table::title(&format!("Raft groups of {keyspace}"));
    let _ = match status.chosen_members.is_empty() {
        true => writeln!(text, "Members: placed by the ring"),
        false => writeln!(text, "Members: {} (chosen)", list(&status.chosen_members)),
    };
    let _ = write!(
        text,
        "Options: election timeout {min}-{max} ms, heartbeat {heartbeat} ms"
    );
    for (name, value) in [
        ("batch size", options.batch_size),
        ("min majority", options.min_majority),
    ] {
        text.extend(value.map(|value| format!(", {name} {value}")));
    }
    text.extend(options.lease_ms.map(|ms| format!(", lease {ms} ms")));
    text.push('\n');
    if status.groups.is_empty() {
        text.push_str("No groups yet: the first request creates them\n");
    }
    text.extend(status.groups.iter().map(render_group));
    text
}

fn render_group(group: &GroupStatus) -> String {
    let mut text = format!("\nSlots {}-{}: ", group.first_slot, group.last_slot);
    let _ = match &group.leader {
        None => writeln!(text, "no leader"),
        Some(leader) if group.is_placed => writeln!(text, "leader {leader}"),
        Some(leader) => writeln!(
            text,
            "leader {leader}, moving to {}",
            list(&group.placement)
        ),
    };
    let header = [
        "Node", "Role", "Voter", "Term", "Commit", "Applied", "Last", "Lag",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    let mut row = |cells: [&str; 8]| rows.push(cells.map(str::to_owned));
    for member in &group.members {
        row([
            member.node.as_str(),
            member.role.map_or(UNKNOWN, |role| role.as_str()),
            member
                .is_voter
                .map_or(UNKNOWN, |it| if it { "yes" } else { "no" }),
            &or_unknown(member.term),
            &or_unknown(member.commit_index),
            &or_unknown(member.applied_index),
            &or_unknown(member.last_index),
            &or_unknown(member.lag),
        ]);
    }
    text += &align(&rows);
    for member in group.members.iter().filter(|it| it.is_rebuilding) {
        let node = &member.node;
        let _ = writeln!(text, "{node} has lost its state and is being rebuilt");
    }
    text
}

/// Renders the rows of a group, and widens each column to its longest cell.
fn align(rows: &[[String; 8]]) -> String {
    const MIN_WIDTHS: [usize; 8] = [15, 9, 5, 5, 10, 10, 10, 8];
    const TEXT_COLUMNS: usize = 3;
    let pad = |(column, cell): (usize, &String)| {
        let lengths = rows.iter().map(|row| row[column].len());
        let width = lengths.fold(MIN_WIDTHS[column], usize::max);
        match column < TEXT_COLUMNS {
            true => format!("{cell:<width$}"),
            false => format!("{cell:>width$}"),
        }
    };
    let line = |row: &[String; 8]| Vec::from_iter(row.iter().enumerate().map(pad)).join(" ") + "\n";
    rows.iter().map(line).collect()
}

fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or(UNKNOWN.to_owned(), |value| value.to_string())
}

fn list(nodes: &BTreeSet<NodeName>) -> String {
    Vec::from_iter(nodes.iter().map(NodeName::as_str)).join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unknown_values_are_not_shown_as_zero() {
        let status = json!({
            "options": {"heartbeat_ms": 100, "batch_size": 7},
            "chosen_members": ["a", "b"],
            "groups": [{
                "first_slot": 0, "last_slot": 16383, "placement": ["a", "b"], "is_placed": false,
                "members": [
                    {"node": "a", "is_voter": true, "role": "candidate", "term": 3,
                     "commit_index": 8, "applied_index": 0, "last_index": 9},
                    {"node": "b", "is_voter": true},
                ],
            }],
        });
        let text = render("orders", &serde_json::from_value(status).unwrap());
        let words = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
        let lines: Vec<String> = text.lines().skip(1).map(words).collect();
        let expected = [
            "Members: a, b (chosen)",
            "Options: election timeout 1000-2000 ms, heartbeat 100 ms, batch size 7",
            "",
            "Slots 0-16383: no leader",
            "Node Role Voter Term Commit Applied Last Lag",
            "a candidate yes 3 8 0 9 ?",
            "b ? yes ? ? ? ? ?",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn long_terms_and_names_keep_the_columns_aligned() {
        let group = json!({
            "first_slot": 0, "last_slot": 16383, "placement": [], "is_placed": true,
            "members": [
                {"node": "a", "term": 1_798_718_000_000_u64},
                {"node": "rkv-0.rkv.default.svc", "term": 3},
            ],
        });
        let text = render_group(&serde_json::from_value(group).unwrap());
        let lengths = BTreeSet::from_iter(text.lines().skip(2).map(str::len));
        assert_eq!(lengths.len(), 1, "{text}");
    }
}
