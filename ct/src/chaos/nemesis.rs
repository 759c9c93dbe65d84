//! Injects node, link and disk faults during a chaos run.
//!
//! Injects one fault at a time, and heals it after a while. Faults stay within rkv's guarantees:
//! fewer than half of the nodes fail concurrently, and a node loses its replicas only after the
//! previous loss has been rebuilt.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::json;

use super::fleet::{Fleet, Member};
use super::rebuild::Losses;
use super::stats::Stats;
use super::waiting::{FAST_POLL, holds_within, rest};
use crate::processes::Node;

/// Time for a node that has left the cluster to exit after it is started.
const RESTART_EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a leaving node to exit after closing its listeners: its request drain time plus a
/// margin.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A fault of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    KillClaimant,
    Pause,
    CutOff,
    CutLink,
    Deaf,
    DeafToAll,
    SlowLink,
    DiskFull,
    DiskError,
}

/// Probability of each fault, in percent.
const FAULT_WEIGHTS: [(u32, Fault); 10] = [
    (22, Fault::Kill),
    (10, Fault::KillClaimant),
    (17, Fault::Pause),
    (9, Fault::CutOff),
    (7, Fault::CutLink),
    (7, Fault::Deaf),
    (5, Fault::DeafToAll),
    (8, Fault::SlowLink),
    (8, Fault::DiskFull),
    (7, Fault::DiskError),
];

/// Returns the counter names of all faults.
pub fn names() -> Vec<String> {
    FAULT_WEIGHTS
        .map(|(_, fault)| fault.name().to_owned())
        .to_vec()
}

impl Fault {
    /// Picks a random fault; occasionally the one that has been rarest so far.
    fn drawn(rng: &mut impl Rng, told: &Stats) -> Fault {
        let least = FAULT_WEIGHTS
            .iter()
            .min_by_key(|(_, it)| told.how_often(it.name()));
        if let Some((_, least)) = least.filter(|_| rng.random_bool(0.1)) {
            return *least;
        }
        let mut drawn = rng.random_range(0..100);
        for (part, fault) in FAULT_WEIGHTS {
            if drawn < part {
                return fault;
            }
            drawn -= part;
        }
        Fault::Kill
    }

    fn name(self) -> &'static str {
        match self {
            Fault::Kill => "kill -9",
            Fault::KillClaimant => "kill -9 of the claimant",
            Fault::Pause => "SIGSTOP",
            Fault::CutOff => "cut off from all",
            Fault::CutLink => "one link cut",
            Fault::Deaf => "one link cut in one direction",
            Fault::DeafToAll => "all inbound links cut",
            Fault::SlowLink => "one slow link",
            Fault::DiskFull => "disk full",
            Fault::DiskError => "disk errors",
        }
    }
}

/// The nemesis: the task that injects faults.
pub struct Nemesis<'a> {
    /// The nodes.
    pub fleet: &'a Fleet,
    /// Limits replica losses to one at a time.
    pub losses: &'a Losses,
    /// The run's statistics.
    pub told: &'a Stats,
    /// Whether a killed node loses its replicas.
    pub volatile: bool,
}

impl Nemesis<'_> {
    /// Injects faults until `stop` is set. Leaves no fault active.
    pub fn work(&self, seed: u64, stop: &AtomicBool) -> Result<()> {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0xd15);
        while !stop.load(Ordering::Relaxed) {
            self.one(&mut rng, stop)?;
            rest(Duration::from_millis(rng.random_range(200..2_500)), stop);
        }
        Ok(())
    }

    fn one(&self, rng: &mut ChaCha8Rng, stop: &AtomicBool) -> Result<()> {
        let fault = Fault::drawn(rng, self.told);
        let duration = Duration::from_millis(rng.random_range(300..6_000));
        let at = rng.next_u64() as usize;
        let members = self.fleet.members();
        let victim = match fault {
            Fault::KillClaimant => self.claimant(&members),
            _ => members.get(at % members.len().max(1)).cloned(),
        };
        let Some(victim) = victim else {
            return Ok(());
        };
        let loses = self.volatile && matches!(fault, Fault::Kill | Fault::KillClaimant);
        if loses && !self.losses.may_lose(self.fleet) {
            self.told.count("  postponed: replicas are not rebuilt yet");
            return Ok(());
        }
        if !self.fleet.take(&victim, super::most_taken(members.len())) {
            self.losses.filled_unless_lost(loses);
            return Ok(());
        }
        let done = self.inject(fault, &victim, (duration, stop), &members);
        if loses {
            self.losses.lost();
        }
        self.fleet.give_back(&victim);
        done
    }

    fn claimant(&self, members: &[Arc<Member>]) -> Option<Arc<Member>> {
        let told = self.fleet.ask(&["cluster", "members"]).ok()?;
        let name = told["claimant"].as_str()?;
        members.iter().find(|it| it.name == name).cloned()
    }

    /// Injects `fault` into a reserved node, and heals it after `duration`.
    pub(super) fn inject(
        &self,
        fault: Fault,
        victim: &Member,
        (duration, stop): (Duration, &AtomicBool),
        members: &[Arc<Member>],
    ) -> Result<()> {
        if victim.node.lock().ended().is_some() {
            return Ok(());
        }
        self.told.count(fault.name());
        self.told.say(&format!(
            "{}: {} for {duration:?}",
            victim.name,
            fault.name()
        ));
        let names = || members.iter().map(|it| it.name.as_str());
        let others: Vec<&str> = names().filter(|name| *name != victim.name).collect();
        let drawn = duration.as_millis() as usize % others.len().max(1);
        let other = others.get(drawn).copied().unwrap_or_default();
        let faults = match fault {
            Fault::Kill | Fault::KillClaimant => {
                victim.node.lock().kill()?;
                rest(duration, stop);
                return start_again(&mut victim.node.lock());
            }
            Fault::Pause => {
                victim.node.lock().pause()?;
                rest(duration, stop);
                return victim.node.lock().resume();
            }
            Fault::CutOff => json!({"drop": others}),
            Fault::CutLink => json!({"drop": [other]}),
            Fault::Deaf => json!({"deaf_to": [other]}),
            Fault::DeafToAll => json!({"deaf_to": others}),
            Fault::SlowLink => json!({"delay_ms": {other: 30 + duration.as_millis() as u64 / 15}}),
            Fault::DiskFull => json!({"disk": "full"}),
            Fault::DiskError => json!({"disk": "error"}),
        };
        // The node may have left the cluster in the meantime.
        if victim.node.lock().set_faults(&faults).is_ok() {
            rest(duration, stop);
            let healed = victim.node.lock().set_faults(&json!({}));
            // A leaving node closes its listeners before it exits.
            let exited_cleanly = || {
                let ended = victim.node.lock().ended();
                ended.is_some_and(|status| status.success())
            };
            if healed.is_err() && !holds_within(EXIT_TIMEOUT, FAST_POLL, exited_cleanly) {
                return healed;
            }
        }
        Ok(())
    }
}

/// Restarts a node. Also succeeds if the node has left the cluster and so exits cleanly.
pub fn start_again(node: &mut Node) -> Result<()> {
    let started = node.start();
    if started.is_err() {
        let exited_cleanly = || node.ended().is_some_and(|status| status.success());
        if holds_within(RESTART_EXIT_TIMEOUT, FAST_POLL, exited_cleanly) {
            return Ok(());
        }
    }
    started
}
