//! Transfers between accounts, and the check of a restored state against their history.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use rkv_ct::processes::{DEFAULT_TIMEOUT, Node, Redis, Reply, set_all};

use super::now_ms;

/// The number of hash tags. A transfer stays within one, so the keyspace may have several shards.
const BRANCHES: usize = 4;
const ACCOUNTS: usize = 5;
const OPENING_BALANCE: i64 = 1_000;
const PAUSE: Duration = Duration::from_millis(50);
/// The difference that is allowed between a log time and the test's clock.
const SKEW_MS: u64 = 100;

struct Transfer {
    id: usize,
    sent_ms: u64,
    /// `None` if its outcome is unknown.
    acknowledged_ms: Option<u64>,
}

pub(super) struct Bank {
    keyspace: String,
    transfers: Vec<Transfer>,
    next_id: usize,
}

fn account(branch: usize, index: usize) -> String {
    format!("{{{}}}account{}", branch % BRANCHES, index % ACCOUNTS)
}

fn accounts() -> impl Iterator<Item = String> {
    (0..BRANCHES).flat_map(|branch| (0..ACCOUNTS).map(move |index| account(branch, index)))
}

/// Returns the sorted IDs of the transfers in a keyspace.
fn ledger(redis: &mut Redis) -> Result<Vec<usize>> {
    let mut ids = Vec::new();
    for branch in 0..BRANCHES {
        let reply = redis.call(&["LRANGE", &format!("{{{branch}}}ledger"), "0", "-1"])?;
        let Reply::Array(entries) = reply else {
            return Err(anyhow!("{reply:?}"));
        };
        for entry in entries {
            ids.push(entry.text().parse()?);
        }
    }
    ids.sort_unstable();
    Ok(ids)
}

impl Bank {
    pub(super) fn open(node: &Node, keyspace: &str) -> Result<Bank> {
        let balances = accounts().map(|it| (it, OPENING_BALANCE.to_string()));
        set_all(&mut node.keyspace(keyspace)?, balances)?;
        Ok(Bank {
            keyspace: keyspace.to_owned(),
            transfers: Vec::new(),
            next_id: 0,
        })
    }

    /// Makes transfers while `action` runs, and until the last one has been acknowledged.
    pub(super) fn during<T: Send>(
        &mut self,
        node: &Node,
        action: impl FnOnce() -> Result<T> + Send,
    ) -> Result<T> {
        std::thread::scope(|scope| {
            let (action, mut acknowledged_at) = (scope.spawn(action), Instant::now());
            loop {
                let is_acknowledged = node
                    .keyspace(&self.keyspace)
                    .is_ok_and(|it| self.transfer(it));
                if is_acknowledged {
                    acknowledged_at = Instant::now();
                }
                ensure!(
                    acknowledged_at.elapsed() < DEFAULT_TIMEOUT,
                    "transfers keep failing"
                );
                if is_acknowledged && action.is_finished() {
                    return action.join().map_err(|_| anyhow!("the action panicked"))?;
                }
                std::thread::sleep(PAUSE);
            }
        })
    }

    /// Returns whether the transfer was acknowledged. A node may close the connection instead.
    fn transfer(&mut self, mut redis: Redis) -> bool {
        let (id, sent_ms) = (self.next_id, now_ms());
        self.next_id += 1;
        let (from, to, branch) = (account(id, id), account(id, id + 1), id % BRANCHES);
        let lines =
            format!("MULTI,DECRBY {from} {id},INCRBY {to} {id},RPUSH {{{branch}}}ledger {id},EXEC");
        let commands = lines
            .split(',')
            .map(|it| it.split(' ').map(str::to_owned).collect());
        let replies = redis
            .pipeline(&Vec::from_iter(commands))
            .unwrap_or_default();
        let acknowledged_ms = matches!(replies.last(), Some(Reply::Array(_))).then(now_ms);
        self.transfers.push(Transfer {
            id,
            sent_ms,
            acknowledged_ms,
        });
        acknowledged_ms.is_some()
    }

    /// Forgets the transfers that a restore in place has undone.
    pub(super) fn forget_undone(&mut self, redis: &mut Redis) -> Result<()> {
        let ids = ledger(redis)?;
        self.transfers.retain(|it| ids.contains(&it.id));
        Ok(())
    }

    /// Checks that a keyspace has exactly the transfers before a time, and the balances they give.
    pub(super) fn verify(&self, redis: &mut Redis, at_ms: u64) -> Result<()> {
        let ids = ledger(redis)?;
        ensure!(ids.is_sorted_by(|a, b| a < b), "a transfer was repeated");
        for Transfer {
            id,
            sent_ms,
            acknowledged_ms,
        } in &self.transfers
        {
            match ids.binary_search(id) {
                Ok(_) => ensure!(
                    *sent_ms < at_ms + SKEW_MS,
                    "transfer {id} was sent at {sent_ms}, after {at_ms}"
                ),
                Err(_) => ensure!(
                    acknowledged_ms.is_none_or(|it| it >= at_ms),
                    "transfer {id} of {acknowledged_ms:?} is missing at {at_ms}"
                ),
            }
        }
        for name in accounts() {
            let sum = |offset| {
                ids.iter()
                    .filter(|id| account(**id, *id + offset) == name)
                    .sum::<usize>() as i64
            };
            let (expected, actual) = (
                OPENING_BALANCE - sum(0) + sum(1),
                redis.call(&["GET", &name])?,
            );
            ensure!(
                actual.text() == expected.to_string(),
                "{name} has {actual:?}, not {expected}"
            );
        }
        println!(
            "{} of {} transfers at {at_ms}",
            ids.len(),
            self.transfers.len()
        );
        Ok(())
    }
}
