//! The clients of a run. Each loops until the run stops, and returns its history.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rand::RngExt;

use super::append::{Step, Transaction};
use super::client::Client;
use super::history::{Op, Outcome};
use super::lock::{Lease, TTL_MS};
use crate::processes::Reply;

/// Long enough to outlast most faults, so that late replies are checked too.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Lists in use at a time. The oldest is retired every `LIST_PERIOD_US`, which keeps them short.
const ACTIVE_LISTS: u64 = 4;
const LIST_PERIOD_US: u64 = 1_000_000;
/// Deletes a lock if it holds the token. Has no blanks, at which command lines are split.
const RELEASE: &str =
    "return(redis.call('get',KEYS[1])==ARGV[1])and(redis.call('del',KEYS[1]))or(0)";

/// Returns the numbers in an array reply.
pub fn elements(reply: &Reply) -> Result<Vec<u64>> {
    let Reply::Array(items) = reply else {
        bail!("expected an array, got {reply:?}");
    };
    items.iter().map(|item| Ok(item.text().parse()?)).collect()
}

/// Executes `steps` between MULTI and EXEC.
fn transact(client: &mut Client<'_>, mut steps: Vec<Step>) -> Result<Transaction> {
    let mut lines = vec!["MULTI".to_owned()];
    lines.extend(steps.iter().map(|step| match step {
        Step::Append(key, element) => format!("RPUSH {{list}}{key} {element}"),
        Step::Read(key, _) => format!("LRANGE {{list}}{key} 0 -1"),
    }));
    lines.push("EXEC".to_owned());
    let op = client.call(&lines, TIMEOUT)?;
    if op.is_ok() {
        let Reply::Array(replies) = &op.value else {
            bail!("{lines:?} returned {op:?}");
        };
        ensure!(replies.len() == steps.len(), "{lines:?} returned {op:?}");
        for (step, reply) in steps.iter_mut().zip(replies) {
            match step {
                Step::Read(_, read) => *read = elements(reply)?,
                Step::Append(..) => ensure!(matches!(reply, Reply::Integer(_)), "RPUSH: {reply:?}"),
            }
        }
    }
    Ok(op.with(steps))
}

/// Runs transactions of one to four reads and appends.
pub fn append(mut client: Client<'_>) -> Result<Vec<Transaction>> {
    let mut history = Vec::new();
    while client.shared.is_running() {
        let oldest = client.shared.now_us() / LIST_PERIOD_US;
        let count = client.rng.random_range(1..=4);
        let step = |_| {
            let key = oldest + client.rng.random_range(0..ACTIVE_LISTS);
            match client.rng.random_bool(0.5) {
                true => Step::Append(key, client.shared.unique()),
                false => Step::Read(key, Vec::new()),
            }
        };
        let steps = (0..count).map(step).collect();
        history.push(transact(&mut client, steps)?);
        client.pause(80);
    }
    Ok(history)
}

/// Reads every list in one transaction.
pub fn read_all_lists(client: &mut Client<'_>) -> Result<Transaction> {
    let lists = client.shared.now_us() / LIST_PERIOD_US + ACTIVE_LISTS;
    transact(
        client,
        (0..lists).map(|key| Step::Read(key, Vec::new())).collect(),
    )
}

/// Pushes a new element to a queue.
pub fn push(client: &mut Client<'_>, queue: usize) -> Result<Op<u64>> {
    let element = client.shared.unique();
    let op = client.call(&[format!("RPUSH queue{queue} {element}")], TIMEOUT)?;
    Ok(op.with(element))
}

/// Pushes to a queue at random intervals.
pub fn produce(mut client: Client<'_>, queue: usize) -> Result<Vec<Op<u64>>> {
    let mut history = Vec::new();
    while client.shared.is_running() {
        history.push(push(&mut client, queue)?);
        client.pause(400);
    }
    Ok(history)
}

/// Pops from a queue until the run is over. A `timeout_ms` of 0 blocks indefinitely.
pub fn consume(
    mut client: Client<'_>,
    queue: usize,
    timeout_ms: u32,
) -> Result<Vec<Op<Option<u64>>>> {
    let line = [format!(
        "BLPOP queue{queue} {}",
        f64::from(timeout_ms) / 1_000.0
    )];
    let mut history = Vec::new();
    while !client.shared.is_over.load(Ordering::Relaxed) {
        let op = client.call(&line, Duration::MAX)?;
        let element = match &op.value {
            Reply::Array(pair) => Some(pair.get(1).context("BLPOP: no element")?.text().parse()?),
            Reply::Bulk(None) if timeout_ms > 0 || !op.is_ok() => None,
            _ => bail!("{line:?} returned {op:?}"),
        };
        // A pop abandoned on the drained queue must not excuse a lost element.
        if op.outcome != Outcome::Unknown || !client.shared.is_over.load(Ordering::Relaxed) {
            history.push(op.with(element));
        }
        client.pause(60);
    }
    Ok(history)
}

/// Competes for the lock. Most leases are released, some shortly before their TTL; others expire.
pub fn lock(mut client: Client<'_>) -> Result<Vec<Lease>> {
    let mut leases = Vec::new();
    while client.shared.is_running() {
        let token = client.shared.unique();
        let acquire = client.call(&[format!("SET lock {token} NX PX {TTL_MS}")], TIMEOUT)?;
        if matches!(acquire.value, Reply::Simple(_)) {
            let mut release = None;
            if client.rng.random_bool(0.8) {
                let max_ms = if client.rng.random_bool(0.2) {
                    TTL_MS
                } else {
                    50
                };
                client.pause(max_ms);
                let op = client.call(&[format!("EVAL {RELEASE} 1 lock {token}")], TIMEOUT)?;
                release = Some(op.with(op.value == Reply::Integer(1)));
            }
            leases.push(Lease {
                acquire: acquire.with(token),
                release,
            });
        }
        client.pause(80);
    }
    Ok(leases)
}
