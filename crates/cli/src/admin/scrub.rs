//! The command `rkv cluster scrub`, and the lines of `rkv status` about scrubs and rebuilds.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use rkv_api::scrub::{
    NodeScrub, Rebuilding, ScrubPass, ScrubPhase, ScrubRequest, ScrubStarted, ScrubState, Scrubs,
};
use serde_json::json;

use crate::api::{Node, RESPONSE_TIMEOUT};
use crate::failure::{Failure, Kind};
use crate::output::Output;
use crate::output::table::{bytes, wrapped};
use crate::output::time_format::span;
use crate::{Global, Outcome};

const PATH: &str = "/v1/cluster/scrub";
/// Interval between checks whether the members have finished.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between progress messages, and between repeats of a request that was not received.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How long a member may take to start the scrub.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member may fail to report a scrub that it has started. It resumes after a restart.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// The members' results as they arrive.
struct Results {
    number: u64,
    /// The last state of each member, and the time at which it counts as not scrubbed.
    members: BTreeMap<String, (NodeScrub, Duration)>,
}

impl Results {
    /// Records the members' states at `now`, which counts from the start of the scrub.
    fn record(&mut self, now: Duration, members: Vec<NodeScrub>) {
        for mut member in members {
            member.pass.take_if(|pass| pass.number < self.number);
            if member.pass.is_none() && member.interval_s.is_some() {
                member.state = ScrubState::Idle;
            }
            let entry = self.members.entry(member.node.clone());
            let (last, deadline) = entry.or_insert((member.clone(), START_TIMEOUT));
            if member.pass.is_some() {
                (*last, *deadline) = (member, now + REPORT_TIMEOUT);
            } else if !has_ended(last) {
                // Keep the findings so far.
                last.state = member.state;
            }
        }
    }

    fn pending(&self, now: Duration) -> impl Iterator<Item = &NodeScrub> {
        let members = self.members.values();
        let awaited = members.filter(move |(member, deadline)| {
            now < *deadline && !has_ended(member) && member.state != ScrubState::TooOld
        });
        awaited.map(|(member, _)| member)
    }
}

fn has_ended(member: &NodeScrub) -> bool {
    matches!(member.state, ScrubState::Done | ScrubState::Failed)
}

/// Returns whether the member was scrubbed completely and nothing was found.
pub(crate) fn is_clean(member: &NodeScrub) -> bool {
    let is_clean = |pass: &ScrubPass| {
        pass.corruptions == 0 && pass.diverged.is_empty() && pass.uncompared.is_empty()
    };
    member.state == ScrubState::Done && member.pass.as_ref().is_some_and(is_clean)
}

/// `rkv cluster scrub [--rate R]`. Exits with 1 unless all members are clean.
pub(crate) fn scrub(global: &Global, bytes_per_s: Option<u64>) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let members = run(&node, bytes_per_s, &output)?;
    let passes = || members.iter().filter_map(|member| member.pass.as_ref());
    let is_ok = members.iter().all(is_clean);
    let document = json!({
        "ok": is_ok,
        "read_bytes": passes().map(|pass| pass.read_bytes).sum::<u64>(),
        "corruptions": passes().map(|pass| pass.corruptions).sum::<u64>(),
        "diverged": passes().map(|pass| pass.diverged.len()).sum::<usize>(),
        "nodes": members,
    });
    output.result(&document.to_string(), || render(&members))?;
    Ok(match is_ok {
        true => Outcome::Done,
        false => Outcome::Failed,
    })
}

/// Starts the scrub, and waits until each member has finished it or has stopped reporting it.
pub(crate) fn run(
    node: &Node,
    bytes_per_s: Option<u64>,
    output: &Output,
) -> Result<Vec<NodeScrub>, Failure> {
    let start = |number| {
        let request = ScrubRequest {
            bytes_per_s,
            number,
        };
        let response = node.post(PATH, &request, RESPONSE_TIMEOUT)?;
        response.read::<ScrubStarted>()
    };
    let mut results = Results {
        number: start(None)?.number,
        members: BTreeMap::new(),
    };
    let (started_at, mut polled_at, mut noted_at) =
        (Instant::now(), Duration::ZERO, Duration::ZERO);
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let now = started_at.elapsed();
        match node.get_json::<Scrubs>(PATH) {
            Ok(scrubs) => results.record(now, scrubs.nodes),
            // The repair of what the scrub has found may restart the contacted node.
            Err(failure) if failure.kind != Kind::Usage && now < polled_at + REPORT_TIMEOUT => {
                continue;
            }
            Err(failure) => return Err(failure),
        }
        polled_at = now;
        if results.pending(now).next().is_none() {
            return Ok(results.members.into_values().map(|it| it.0).collect());
        }
        if now >= noted_at + PROGRESS_INTERVAL {
            noted_at = now;
            let lines = Vec::from_iter(results.pending(now).map(summary));
            output.inform(&lines.join("; "));
            if results.pending(now).any(|it| it.state == ScrubState::Idle) {
                // If this fails too, the member is reported as not scrubbed.
                let _ = start(Some(results.number));
            }
        }
    }
}

fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn progress(pass: &ScrubPass) -> String {
    let (percent, read) = (pass.percent, bytes(pass.read_bytes));
    match pass.phase {
        ScrubPhase::Verifying => format!("verifying, {percent}% ({read})"),
        ScrubPhase::Comparing => format!("comparing replicas, {percent}%"),
        ScrubPhase::Ended => {
            let shards = plural(pass.compared_shards, "shard");
            format!("read {read}, compared {shards}")
        }
    }
}

/// Describes a member's state in one line.
fn summary(member: &NodeScrub) -> String {
    let text = match (member.state, &member.pass) {
        (ScrubState::Running | ScrubState::Done, Some(pass)) => progress(pass),
        (ScrubState::Failed, _) => "not scrubbed completely".to_owned(),
        (ScrubState::Unreachable, _) => "not scrubbed: unreachable".to_owned(),
        (ScrubState::TooOld, _) => "not scrubbed: its version is too old".to_owned(),
        _ => "not scrubbed: it does not report the scrub".to_owned(),
    };
    format!("{}: {text}", member.node)
}

fn render(members: &[NodeScrub]) -> String {
    let mut text = String::new();
    for member in members {
        let _ = writeln!(text, "{}", summary(member));
        let Some(pass) = &member.pass else {
            continue;
        };
        let unlisted = pass.corruptions.saturating_sub(pass.corrupt.len() as u64);
        let unlisted = (unlisted > 0).then(|| format!("and {unlisted} more"));
        let skipped = plural(pass.skipped_shards, "shard") + " in data format 1";
        let skipped = (pass.skipped_shards > 0).then_some(skipped);
        for (label, findings) in [
            ("  corrupt: ", &pass.corrupt[..]),
            ("  corrupt: ", unlisted.as_slice()),
            ("  diverged: ", &pass.diverged),
            ("  not compared: ", &pass.uncompared),
            ("  not compared: ", skipped.as_slice()),
            ("  error: ", pass.error.as_slice()),
        ] {
            text.extend(findings.iter().map(|it| wrapped(label, "    ", it)));
        }
    }
    let passes = || members.iter().filter_map(|member| member.pass.as_ref());
    text + if passes().any(|pass| pass.corruptions > 0 || !pass.diverged.is_empty()) {
        "Found damaged data; for its repair, see: rkv status\n"
    } else if !members.iter().all(is_clean) {
        "The scrub is incomplete: the data that it did not check may be damaged; see: rkv status\n"
    } else if passes().any(|pass| pass.skipped_shards > 0) {
        "The files are intact, but replicas in data format 1 cannot be compared\n"
    } else {
        "Success: found no damage\n"
    }
}

/// Returns the lines of `rkv status` about scrubs: the oldest complete pass, and the members whose
/// pass is running, has found damage or has left shards out.
pub(crate) fn status_rows(members: &[NodeScrub], now_ms: u64) -> Vec<String> {
    let reporting = || members.iter().filter(|it| it.interval_s.is_some());
    let Some(oldest) = reporting().min_by_key(|it| it.completed_ms) else {
        return Vec::new();
    };
    let unscrubbed = reporting().filter(|it| it.completed_ms.is_none()).count();
    let mut text = match oldest.completed_ms {
        Some(ms) => format!("last complete {} ago", span(now_ms.saturating_sub(ms))),
        None => format!("not yet complete on {}", plural(unscrubbed as u64, "node")),
    };
    let disabled = reporting().filter(|it| it.interval_s == Some(0)).count();
    if disabled > 0 {
        let _ = write!(text, "; off on {}", plural(disabled as u64, "node"));
    }
    let mut rows = vec![text];
    for member in members {
        if member.state == ScrubState::Running {
            rows.push(summary(member));
        }
        let findings = member.pass.iter().flat_map(|pass| {
            let diverged = (pass.diverged.len() as u64, "diverged shard");
            [(pass.corruptions, "corruption"), diverged]
        });
        for (count, noun) in findings.filter(|(count, _)| *count > 0) {
            rows.push(format!("{}: found {}", member.node, plural(count, noun)));
        }
        if let Some(pass) = member.pass.as_ref().filter(|it| !it.uncompared.is_empty()) {
            let shards = plural(pass.uncompared.len() as u64, "shard");
            rows.push(format!("{}: could not compare {shards}", member.node));
        }
    }
    rows
}

/// Returns the line of `rkv status` about the replicas that a member is rebuilding.
pub(crate) fn rebuilding_row(member: &Rebuilding) -> String {
    let counts = [
        (member.partitions, "partition"),
        (member.raft_replicas, "Raft replica"),
    ];
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    let counts = Vec::from_iter(counts.map(|(count, noun)| plural(count, noun)));
    format!("{}: {} left", member.node, counts.join(" and "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: &str, state: ScrubState, number: Option<u64>) -> NodeScrub {
        let pass = number.map(|number| ScrubPass {
            number,
            phase: match state {
                ScrubState::Running => ScrubPhase::Verifying,
                _ => ScrubPhase::Ended,
            },
            read_bytes: 2_000,
            percent: 40,
            ..ScrubPass::default()
        });
        let has_reported = !matches!(state, ScrubState::Unreachable | ScrubState::TooOld);
        NodeScrub {
            node: node.to_owned(),
            state,
            pass,
            completed_ms: None,
            overdue: false,
            interval_s: has_reported.then_some(60),
        }
    }

    #[test]
    fn members_that_do_not_finish_are_awaited_for_a_while_and_then_named() {
        let mut results = Results {
            number: 2,
            members: BTreeMap::new(),
        };
        let mut corrupt = member("a", ScrubState::Running, Some(2));
        let pass = corrupt.pass.as_mut().unwrap();
        (pass.corruptions, pass.corrupt) = (3, vec!["table 7".to_owned()]);
        let first = vec![
            corrupt,
            member("b", ScrubState::Done, Some(1)),
            member("c", ScrubState::TooOld, None),
            member("d", ScrubState::Done, Some(2)),
        ];
        results.record(Duration::ZERO, first);
        let gone = ["a", "d"].map(|node| member(node, ScrubState::Unreachable, None));
        results.record(Duration::ZERO, gone.into());
        let pending = |now| String::from_iter(results.pending(now).map(|it| it.node.as_str()));
        assert_eq!(
            [Duration::ZERO, START_TIMEOUT, REPORT_TIMEOUT].map(pending),
            ["ab", "a", ""]
        );
        let members = Vec::from_iter(results.members.into_values().map(|it| it.0));
        assert_eq!(members.iter().filter(|it| is_clean(it)).count(), 1);
        assert_eq!(
            render(&members),
            "\
a: not scrubbed: unreachable
  corrupt: table 7
  corrupt: and 2 more
b: not scrubbed: it does not report the scrub
c: not scrubbed: its version is too old
d: read 2.0 kB, compared 0 shards
Found damaged data; for its repair, see: rkv status
"
        );
    }

    #[test]
    fn scrub_that_could_not_compare_a_shard_does_not_deny_damage() {
        let mut members = [member("a", ScrubState::Done, Some(1))];
        members[0].pass.as_mut().unwrap().uncompared = vec!["b sends no digest".to_owned()];
        assert!(render(&members).contains("may be damaged"));
        assert_eq!(status_rows(&members, 0)[1], "a: could not compare 1 shard");
    }

    #[test]
    fn status_shows_the_oldest_complete_pass_and_the_running_ones() {
        let mut members = [
            member("a", ScrubState::Done, Some(0)),
            member("b", ScrubState::Running, Some(0)),
            member("c", ScrubState::TooOld, None),
        ];
        members[0].completed_ms = Some(50_000);
        let running = "b: verifying, 40% (2.0 kB)";
        let rows = status_rows(&members, 60_000);
        assert_eq!(rows, ["not yet complete on 1 node", running]);
        members[1].completed_ms = Some(20_000);
        let rows = status_rows(&members, 60_000);
        assert_eq!(rows, ["last complete 40 s ago", running]);
    }
}
