//! Sixteen tasks make transfers with deadlines in the example `bank`, through random faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_client::{CallOptions, Error, Vnodes};
use rkv_ct::processes::eventually;
use serde_json::json;

use super::bank::{Account, Bank, Command};
use super::cluster::{ActorCluster, RAFT_PROGRAM, RING_BANK_PROGRAM};

const TASKS: u64 = 16;
const ACCOUNTS: u64 = 64;
const OPENING_BALANCE: u64 = 1_000;
const MAX_DEADLINE_MS: u64 = 3_000;
/// The pause of a task between two transfers, which leaves CPU time to the other tests.
const PAUSE: Duration = Duration::from_millis(20);
/// The timeout of one attempt, after which a task tries again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens all accounts.
pub(super) fn open_accounts(cluster: &ActorCluster) -> Result<()> {
    let bank = cluster.connect()?.vnodes::<Bank>("bank");
    for account in 0..ACCOUNTS {
        let deposit = bank.call(account.to_string(), Command::Deposit(OPENING_BALANCE));
        cluster.runtime.block_on(deposit)?;
    }
    Ok(())
}

/// Returns the sums over all accounts.
async fn sum_accounts(bank: &Vnodes<Bank>) -> Result<Account> {
    let (mut accounts, mut sum) = (bank.coverage("", ()), Account::default());
    while let Some(account) = accounts.next().await.transpose()? {
        sum.balance += account.balance;
        sum.reserved += account.reserved;
        sum.accepted += account.accepted;
        sum.sent += account.sent;
    }
    Ok(sum)
}

/// Waits until no timer or message is left. Fails unless the total is then exact and each timer has
/// fired once. Returns the number of transfers.
pub(super) fn audit(cluster: &ActorCluster) -> Result<u64> {
    let node = &cluster.processes.nodes[0];
    let is_drained = || {
        let listing = node.cli(&["service", "list", "bank", "--limit", "1"]);
        listing.is_ok_and(|listing| listing["commands"] == json!([]))
    };
    let bank = cluster.connect()?.vnodes::<Bank>("bank");
    let (mut sum, mut earlier) = (None, None);
    // A message can pass from a partition that is listed later to one that was listed earlier.
    eventually("the last timer and message", || {
        earlier = sum.take();
        sum = is_drained()
            .then(|| cluster.runtime.block_on(sum_accounts(&bank)).ok())
            .flatten();
        sum.is_some() && sum == earlier
    })?;
    let sum = sum.context("no sum")?;
    let expected = Account {
        balance: ACCOUNTS * OPENING_BALANCE,
        reserved: 0,
        accepted: sum.accepted,
        sent: sum.accepted,
    };
    ensure!(sum == expected, "{MISMATCH} {sum:?}, and not {expected:?}");
    Ok(sum.accepted)
}

/// The start of the error about a wrong result.
const MISMATCH: &str = "the accounts add up to";

/// The tasks that make transfers.
pub(super) struct Transfers {
    tasks: Vec<tokio::task::JoinHandle<Result<()>>>,
    acknowledged: Arc<AtomicU64>,
    is_stopping: Arc<AtomicBool>,
}

impl Transfers {
    pub(super) fn start(cluster: &ActorCluster, seed: u64) -> Result<Transfers> {
        let mut transfers = Transfers {
            tasks: Vec::new(),
            acknowledged: Arc::default(),
            is_stopping: Arc::default(),
        };
        for task in 0..TASKS {
            // Each task has its own client, so some keep using a node that is cut off.
            let bank = cluster.connect()?.vnodes::<Bank>("bank");
            let (acknowledged, is_stopping) = (
                transfers.acknowledged.clone(),
                transfers.is_stopping.clone(),
            );
            let mut rng = ChaCha8Rng::seed_from_u64(seed * TASKS + task);
            transfers.tasks.push(cluster.runtime.spawn(async move {
                while !is_stopping.load(Ordering::Relaxed) {
                    let is_accepted = transfer(&bank, &mut rng).await?;
                    acknowledged.fetch_add(is_accepted.into(), Ordering::Relaxed);
                    tokio::time::sleep(PAUSE).await;
                }
                Ok(())
            }));
        }
        Ok(transfers)
    }

    /// Waits until some further transfers have been acknowledged.
    pub(super) fn await_progress(&self) -> Result<()> {
        let goal = self.acknowledged.load(Ordering::Relaxed) + 10 * TASKS;
        eventually("further transfers", || {
            self.acknowledged.load(Ordering::Relaxed) >= goal
        })
    }

    /// Lets the running transfers complete, and returns the number of acknowledged ones.
    pub(super) fn stop(self, cluster: &ActorCluster) -> Result<u64> {
        self.is_stopping.store(true, Ordering::Relaxed);
        for task in self.tasks {
            cluster.runtime.block_on(task)??;
        }
        Ok(self.acknowledged.load(Ordering::Relaxed))
    }
}

/// Repeats a random transfer under one request ID until it has a result. Returns whether the
/// account had the money.
async fn transfer(bank: &Vnodes<Bank>, rng: &mut ChaCha8Rng) -> Result<bool> {
    let [from, to] = [(); 2].map(|()| rng.random_range(0..ACCOUNTS).to_string());
    let (amount, after_ms) = (
        rng.random_range(1..20),
        rng.random_range(0..MAX_DEADLINE_MS),
    );
    let options = CallOptions::default()
        .request_id(rng.random::<u128>())
        .timeout(ATTEMPT_TIMEOUT);
    let deadline = tokio::time::Instant::now() + Duration::from_secs(120);
    loop {
        let command = Command::Transfer {
            to: to.clone(),
            amount,
            after: Duration::from_millis(after_ms),
        };
        match bank.call_with(&from, command, &options).await {
            Ok(_) => return Ok(true),
            Err(error @ Error::Refused { .. }) if error.to_string().contains("funds") => {
                return Ok(false);
            }
            Err(error) if tokio::time::Instant::now() > deadline => bail!(error),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Pause,
    Partition,
    CutLink,
    /// A fourth node joins, or the oldest of four leaves.
    Membership,
}

/// One round of faults. It ends with as many nodes as it has started with.
const FAULTS: [Fault; 6] = [
    Fault::Kill,
    Fault::Pause,
    Fault::Partition,
    Fault::CutLink,
    Fault::Membership,
    Fault::Membership,
];

/// Injects `fault` for a random time, which often exceeds that of the failure detector.
fn inject(cluster: &mut ActorCluster, fault: Fault, rng: &mut ChaCha8Rng) -> Result<()> {
    let nodes = &mut cluster.processes.nodes;
    let (count, duration) = (
        nodes.len(),
        Duration::from_millis(rng.random_range(500..6_000)),
    );
    let victim = rng.random_range(0..count);
    let mut others = Vec::from_iter(nodes.iter().map(|node| node.name.clone()));
    others.remove(victim);
    nodes.iter().for_each(|node| node.plan_fault());
    let node = &mut nodes[victim];
    match fault {
        Fault::Membership if count == 3 => {
            return cluster.join(&format!("joiner{}", rng.random::<u32>()));
        }
        Fault::Membership => return cluster.remove_oldest(),
        Fault::Kill => node.kill()?,
        Fault::Pause => node.pause()?,
        Fault::Partition => node.set_faults(&json!({"drop": others}))?,
        Fault::CutLink => node.set_faults(&json!({"drop": others[..1]}))?,
    }
    std::thread::sleep(duration);
    match fault {
        Fault::Kill => node.start()?,
        Fault::Pause => node.resume()?,
        _ => node.set_faults(&json!({}))?,
    }
    cluster.processes.settle()
}

/// Runs transfers through `fault_count` faults, takes a backup halfway, and audits both.
fn run(program: &str, fault_count: usize, seed: u64) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup").display().to_string();
    let mut cluster = ActorCluster::start(program)?;
    open_accounts(&cluster)?;
    let transfers = Transfers::start(&cluster, seed)?;
    let (mut rng, mut faults) = (ChaCha8Rng::seed_from_u64(seed), FAULTS);
    for number in 0..fault_count {
        if number % faults.len() == 0 {
            faults.shuffle(&mut rng);
        }
        let fault = faults[number % faults.len()];
        inject(&mut cluster, fault, &mut rng).with_context(|| format!("{fault:?}"))?;
        transfers.await_progress()?;
        if number == fault_count / 2 {
            cluster.processes.nodes[0].cli(&["backup", &backup])?;
        }
    }
    let (acknowledged, accepted) = (transfers.stop(&cluster)?, audit(&cluster)?);
    ensure!(
        acknowledged == accepted,
        "{MISMATCH} {accepted} transfers, and not {acknowledged}"
    );
    drop(cluster);

    let restored = ActorCluster::start_with(program, 1, &[])?;
    restored.processes.nodes[0].cli(&["restore", &backup])?;
    let in_backup = audit(&restored).context("in the backup")?;
    println!("{accepted} transfers through {fault_count} faults, and {in_backup} in the backup");
    ensure!((1..accepted).contains(&in_backup));
    Ok(())
}

#[test]
fn total_is_exact_on_raft_through_each_kind_of_fault_and_in_a_backup() -> Result<()> {
    run(RAFT_PROGRAM, FAULTS.len(), 1)
}

#[test]
#[ignore = "takes up to a quarter of an hour"]
fn total_is_exact_on_raft_through_fifty_faults() -> Result<()> {
    run(RAFT_PROGRAM, 50, 2)
}

/// Verifies that the trial can fail, and that the manual's warning about the ring holds.
#[test]
#[ignore = "takes up to a quarter of an hour"]
fn total_is_wrong_on_the_ring_after_fifty_faults() -> Result<()> {
    let error = run(RING_BANK_PROGRAM, 50, 2)
        .err()
        .context("the total is exact")?;
    println!("{error:#}");
    ensure!(format!("{error:#}").contains(MISMATCH), "{error:#}");
    Ok(())
}
