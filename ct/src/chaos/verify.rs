//! The final check: every acknowledged write is readable through every node and on every replica.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::fleet::Fleet;
use super::ledger::{Entry, Violation};
use super::membership::forget_who_left;
use super::progress::Progress;
use super::rebuild::{compared_since, is_refilled, is_still, now_ms};
use super::stats::Stats;
use super::waiting::{SLOW_POLL, holds_within, within};
use crate::processes::{Redis, Reply};
use crate::transient::{Pending, check_reply, retry_if};

/// How long a healed cluster may remain unsettled without making progress.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);
/// Maximum number of such periods while there is progress. A busy host is slow, but a cluster must
/// settle eventually.
const MAX_SETTLE_PERIODS: usize = 5;
/// Keys per pipeline.
const BATCH: usize = 100;
/// Timeout of one `rkv cluster wait`.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a failed read is retried.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of violations that are described in detail.
const MAX_REPORTED: usize = 20;

/// The violations found at the end of a run.
#[derive(Debug, Default)]
pub struct Findings {
    /// Number of wrong reads, by kind of violation.
    pub wrong: BTreeMap<Violation, usize>,
    /// Number of keys whose replicas differ.
    pub unequal: usize,
    /// Why the history of database 1 is not linearizable, if it is not.
    pub unordered: Option<String>,
    /// Descriptions of the first violations.
    pub told: Vec<String>,
}

impl Findings {
    /// Returns whether there are no violations.
    pub fn is_clean(&self) -> bool {
        self.wrong.is_empty() && self.unequal == 0 && self.unordered.is_none()
    }

    /// Records keys whose replicas differ, given their descriptions.
    pub fn differ(&mut self, unequal: Vec<String>) {
        self.unequal += unequal.len();
        unequal.into_iter().for_each(|what| self.report(what));
    }

    fn report(&mut self, what: String) {
        if self.told.len() < MAX_REPORTED {
            self.told.push(what);
        }
    }
}

/// Waits until the cluster has settled and no member is leaving.
pub fn wait(fleet: &Fleet, told: &Stats, progress: &Progress) -> Result<()> {
    // Use a short timeout: the queried node may be about to leave, and the command would wait for
    // it to return.
    let seconds = WAIT_TIMEOUT.as_secs().to_string();
    let settled = || {
        if let Err(error) = forget_who_left(fleet, told) {
            return Some(Err(error));
        }
        let settled = fleet.ask(&["cluster", "wait", "--timeout", &seconds]);
        progress.detail(match &settled {
            Ok(_) => "hints, unreachable nodes or leaving members remain".to_owned(),
            Err(error) => format!("{error:#}"),
        });
        (settled.is_ok() && is_still(fleet) && is_membership_stable(fleet)).then_some(Ok(()))
    };
    let ended = poll_while_progressing(settled, || {
        let status = fleet.ask(&["cluster", "status"]).unwrap_or_default();
        let transfers = fleet.ask(&["cluster", "transfers"]).unwrap_or_default();
        let left = [&status["epoch"], &status["hints"], &transfers];
        format!("{left:?} {}", fleet.members().len())
    });
    ended.unwrap_or_else(|| bail!("the cluster does not settle: {}", diagnostics(fleet)))
}

/// Polls until there is a result. Gives up when `snapshot` is unchanged for a whole period.
fn poll_while_progressing<T>(
    mut poll: impl FnMut() -> Option<T>,
    snapshot: impl Fn() -> String,
) -> Option<T> {
    let mut before = snapshot();
    for _ in 0..MAX_SETTLE_PERIODS {
        let seen = within(SETTLE_TIMEOUT, SLOW_POLL, &mut poll);
        let now = snapshot();
        if seen.is_some() || now == before {
            return seen;
        }
        before = now;
    }
    None
}

/// Waits until every replica has completed a full anti-entropy exchange.
pub fn compare(fleet: &Fleet, progress: &Progress) -> Result<()> {
    let since_ms = now_ms();
    let is_compared = || {
        progress.detail(format!(
            "{} replicas compared",
            compared_since(fleet, since_ms)
        ));
        is_refilled(fleet, since_ms).then_some(())
    };
    let compared =
        poll_while_progressing(is_compared, || compared_since(fleet, since_ms).to_string());
    compared.with_context(|| format!("anti-entropy does not complete: {}", diagnostics(fleet)))
}

/// Returns whether no member is leaving. A node exits shortly after it has completed its handoff.
fn is_membership_stable(fleet: &Fleet) -> bool {
    let statuses = crate::admin::statuses(|args| fleet.ask(args)).unwrap_or_default();
    statuses.len() == fleet.members().len() && statuses.values().all(|it| it == "valid")
}

/// Describes the state of a cluster that does not settle.
fn diagnostics(fleet: &Fleet) -> String {
    let mut told = String::new();
    for words in [
        &["cluster", "status"][..],
        &["cluster", "members"],
        &["cluster", "transfers"],
        &["cluster", "plan"],
        &["raft", "status", "strong"],
    ] {
        let document = fleet.ask(words).unwrap_or_default();
        told += &format!("\n{words:?} {document}");
    }
    let repair = fleet
        .ask(&["cluster", "repair", "--status"])
        .unwrap_or_default();
    let copies = repair["repairs"].as_array().cloned().unwrap_or_default();
    let busy = |copy: &&Value| copy["state"] != "idle" || copy["divergence"] != 0;
    for copy in copies.iter().filter(busy) {
        told += &format!("\n{copy}");
    }
    told
}

/// Reads all keys through each node.
pub fn read_back(fleet: &Fleet, ledger: &[Entry], progress: &Progress) -> Result<Findings> {
    let mut findings = Findings::default();
    for member in fleet.members() {
        let mut redis = Redis::connect_within(member.redis, READ_TIMEOUT)
            .with_context(|| format!("failed to connect to {}", member.name))?;
        for (batch, entries) in ledger.chunks(BATCH).enumerate() {
            progress.detail(format!(
                "{} of {} keys at {}",
                batch * BATCH,
                ledger.len(),
                member.name
            ));
            for (entry, read) in entries.iter().zip(read_all(&mut redis, entries)?) {
                if let Err(wrong) = entry.judge(read.as_deref()) {
                    *findings.wrong.entry(wrong).or_default() += 1;
                    let copies = replicas(&mut redis, &entry.key)?;
                    findings.report(format!(
                        "{wrong:?} at {}: {}, acknowledged {:?}, unknown {:?}, sent {}; replicas {copies:?}",
                        member.name, entry.key, entry.acknowledged, entry.unknown, entry.number
                    ));
                }
            }
        }
    }
    Ok(findings)
}

/// Describes each key whose replicas differ. A replica that is reported as unreachable is queried
/// again, because a short pause is enough for the failure detector to suspect its node.
pub fn unequal(fleet: &Fleet, ledger: &[Entry], progress: &Progress) -> Result<Vec<String>> {
    let members = fleet.members();
    let any = members.first().context("the cluster has no nodes")?;
    let mut redis = Redis::connect_within(any.redis, READ_TIMEOUT)?;
    let mut unequal = Vec::new();
    let mut timeout = READ_TIMEOUT;
    for (batch, entries) in ledger.chunks(BATCH).enumerate() {
        let position = format!("{} of {} keys", batch * BATCH, ledger.len());
        progress.detail(position.clone());
        let mut replicas = Ok(Vec::new());
        let is_complete = holds_within(timeout, SLOW_POLL, || {
            replicas = replicas_of_all(&mut redis, entries);
            let mut all = replicas.iter().flatten().flatten();
            let unreachable = all.find(|(_, state)| state == "unreachable");
            unreachable
                .inspect(|(node, _)| progress.detail(format!("{position}; retrying {node}")))
                .is_none()
        });
        if !is_complete {
            // The run has failed; do not wait for the same node in every batch.
            timeout = Duration::ZERO;
        }
        for (entry, copies) in entries.iter().zip(replicas?) {
            let is_equal = copies.windows(2).all(|pair| pair[0].1 == pair[1].1);
            if copies.len() != 3 || !is_equal {
                unequal.push(format!("replicas of {} differ: {copies:?}", entry.key));
            }
        }
    }
    Ok(unequal)
}

/// Returns the replicas of each key in `entries`.
fn replicas_of_all(redis: &mut Redis, entries: &[Entry]) -> Result<Vec<Vec<(String, String)>>> {
    let command = |entry: &Entry| vec!["RKV.REPLICAS".to_owned(), entry.key.clone()];
    let replies = redis.pipeline(&entries.iter().map(command).collect::<Vec<_>>())?;
    entries
        .iter()
        .zip(replies)
        .map(|(entry, reply)| parse_replicas(&entry.key, &reply))
        .collect()
}

fn read_all(redis: &mut Redis, entries: &[Entry]) -> Result<Vec<Option<Vec<u8>>>> {
    let get = |entry: &Entry| vec!["GET".to_owned(), entry.key.clone()];
    let commands: Vec<Vec<String>> = entries.iter().map(get).collect();
    let value = |reply| match check_reply(reply)? {
        Reply::Bulk(value) => Ok(value),
        other => bail!("GET returned {other:?}"),
    };
    retry_if(
        READ_TIMEOUT,
        SLOW_POLL,
        anyhow::Error::is::<Pending>,
        || redis.pipeline(&commands)?.into_iter().map(value).collect(),
    )
}

fn replicas(redis: &mut Redis, key: &str) -> Result<Vec<(String, String)>> {
    parse_replicas(key, &redis.call(&["RKV.REPLICAS", key])?)
}

/// Returns each replica's node, with the version and digest of its value. Tombstones count as
/// missing, because replicas reap them at different times.
pub(crate) fn parse_replicas(key: &str, reply: &Reply) -> Result<Vec<(String, String)>> {
    let Reply::Array(rows) = reply else {
        bail!("RKV.REPLICAS {key} answered no array: {reply:?}");
    };
    let copy = |row: &Reply| {
        let Reply::Array(row) = row else {
            bail!("a row of RKV.REPLICAS is not an array");
        };
        let text = |at: usize| row.get(at).map(Reply::text).unwrap_or_default();
        let held = match text(4).as_str() {
            "value" => format!("{} {}", text(5), text(6)),
            "tombstone" | "missing" => String::new(),
            other => other.to_owned(),
        };
        Ok((text(0), held))
    };
    rows.iter().map(copy).collect()
}
