//! The command `rkv cluster repair`.

use std::ffi::OsString;
use std::fmt::Write;

use clap::Args;

use crate::api::RESPONSE_TIMEOUT;
use crate::failure::Failure;
use crate::output::Output;
use crate::output::table::{rule, title};
use crate::{Global, Outcome};
use rkv_api::documents::{RepairRequest, RepairStarted, Repairs};

/// The flags of `rkv cluster repair`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RepairArgs {
    /// Select only the replicas of this partition
    #[arg(long, value_name = "P")]
    partition: Option<u16>,
    /// Select only the replicas on this member; `--node NODE` is an alias here unless NODE is a URL
    #[arg(long, value_name = "NODE")]
    member: Option<String>,
    /// Show the last anti-entropy exchange of each replica instead of starting a repair
    #[arg(long)]
    status: bool,
}

/// Rewrites `--node NAME` after `cluster repair` to `--member NAME`.
///
/// Everywhere else `--node` is the address of the node to contact. After `cluster repair` it may
/// also select a member. Member names never contain `:`, whereas addresses do.
pub(crate) fn rewrite_member_flag(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words: Vec<OsString> = words.into_iter().collect();
    let pair = words
        .windows(2)
        .position(|pair| pair[0] == "cluster" && pair[1] == "repair");
    let Some(begins) = pair else {
        return words;
    };
    let is_name = |text: &str| !text.contains(':');
    for at in begins + 2..words.len() {
        let value = words.get(at + 1).and_then(|value| value.to_str());
        let word = words[at].to_str().unwrap_or_default();
        match word.strip_prefix("--node=") {
            Some(name) if is_name(name) => words[at] = format!("--member={name}").into(),
            None if word == "--node" && value.is_some_and(is_name) => {
                words[at] = "--member".into();
            }
            _ => {}
        }
    }
    words
}

/// `rkv cluster repair [--partition P] [--node NODE] [--status]`.
pub(crate) fn repair(global: &Global, args: RepairArgs) -> Result<Outcome, Failure> {
    if args.status {
        return status(global, &args);
    }
    let (node, output) = (global.node()?, global.output());
    let request = RepairRequest {
        partition: args.partition,
        node: args.member,
    };
    let response = node.post("/v1/cluster/repair", &request, RESPONSE_TIMEOUT)?;
    let started = response.print(output, |started: &RepairStarted| {
        if started.begun == 0 {
            return "Nothing to repair: no selected replica has a reachable peer\n".to_owned();
        }
        let noun = if started.begun == 1 {
            "replica"
        } else {
            "replicas"
        };
        format!("Started anti-entropy repair of {} {noun}\n", started.begun)
    })?;
    report_unreachable(&output, &started.unreachable);
    output.inform("check the results: rkv cluster repair --status");
    Ok(Outcome::Done)
}

fn status(global: &Global, args: &RepairArgs) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let partition = args.partition.map(|partition| partition.to_string());
    let partition = partition
        .as_deref()
        .map(|partition| ("partition", partition));
    let member = args.member.as_deref().map(|member| ("node", member));
    let query: Vec<(&str, &str)> = partition.into_iter().chain(member).collect();
    let response = node.get("/v1/cluster/repair", &query)?;
    let repairs = response.print(output, table)?;
    report_unreachable(&output, &repairs.unreachable);
    Ok(Outcome::Done)
}

fn report_unreachable(output: &Output, names: &[String]) {
    if !names.is_empty() {
        output.inform(&format!("no response from: {}", names.join(", ")));
    }
}

/// Renders the `Repair` table.
fn table(repairs: &Repairs) -> String {
    let mut text = title("Repair");
    let _ = writeln!(
        text,
        "{:>5}  {:<16} {:<24} {:>13} {:>8} {:>7}",
        "Part.", "Node", "State", "Exchanged", "Repaired", "Differ"
    );
    text += &rule();
    for it in &repairs.repairs {
        let state = match &it.with {
            Some(with) => format!("{} with {with}", it.state),
            None => it.state.clone(),
        };
        let ago = it.last_full_exchange_s_ago;
        let ago = ago.map_or("never".to_owned(), |s| format!("{s} s ago"));
        let (partition, node) = (it.partition, &it.node);
        let (repaired, differ) = (it.keys_repaired, it.divergence);
        let _ = writeln!(
            text,
            "{partition:>5}  {node:<16} {state:<24} {ago:>13} {repaired:>8} {differ:>7}"
        );
        if let Some(error) = &it.last_error {
            let _ = writeln!(text, "{:7}last error: {error}", "");
        }
    }
    let (mut repaired, mut differ) = (0, 0);
    for it in &repairs.repairs {
        repaired += it.keys_repaired;
        differ += it.divergence;
    }
    text += &rule();
    text + &format!(
        "Replicas:{} / Repaired:{repaired} / Differing slots:{differ}\n",
        repairs.repairs.len()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(line: &str) -> String {
        let words = rewrite_member_flag(line.split(' ').map(OsString::from));
        let words: Vec<&str> = words.iter().filter_map(|word| word.to_str()).collect();
        words.join(" ")
    }

    #[test]
    fn node_flag_selects_a_member_unless_it_is_an_address() {
        for (line, expected) in [
            (
                "rkv cluster repair --node node2",
                "rkv cluster repair --member node2",
            ),
            (
                "rkv cluster repair --node=node2 --json",
                "rkv cluster repair --member=node2 --json",
            ),
            (
                "rkv --node http://a:1 cluster repair --status --node b",
                "rkv --node http://a:1 cluster repair --status --member b",
            ),
            (
                "rkv cluster repair --node http://a:1",
                "rkv cluster repair --node http://a:1",
            ),
            (
                "rkv cluster repair --node 127.0.0.1:8098",
                "rkv cluster repair --node 127.0.0.1:8098",
            ),
            (
                "rkv cluster members --node a",
                "rkv cluster members --node a",
            ),
            ("rkv cluster repair --node", "rkv cluster repair --node"),
        ] {
            assert_eq!(rewritten(line), expected);
        }
    }

    #[test]
    fn table_shows_last_exchange_divergence_and_error() {
        let text = r#"{"repairs": [{"node": "node1", "partition": 3, "state": "exchanging", "with": "node2",
            "last_full_exchange_s_ago": null, "keys_repaired": 7, "divergence": 2, "last_error": "node3 is busy"}],
            "unreachable": []}"#;
        let repairs: Repairs = serde_json::from_str(text).unwrap();
        let text = table(&repairs);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines[3],
            "    3  node1            exchanging with node2            never        7       2"
        );
        assert_eq!(lines[4], "       last error: node3 is busy");
        assert_eq!(lines[6], "Replicas:1 / Repaired:7 / Differing slots:2");
        assert!(lines.iter().all(|line| line.len() <= 79), "{text}");
    }
}
