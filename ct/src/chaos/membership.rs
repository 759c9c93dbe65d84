//! Makes membership changes during a chaos run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Error, Result, ensure};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::change::Change;
use super::fleet::{Fleet, Member};
use super::nemesis::start_again;
use super::rebuild::Losses;
use super::stats::Stats;
use super::waiting::{FAST_POLL, SLOW_POLL, holds_within, rest, within};
use crate::admin::{self, AdminError};
use crate::pending_unless;
use crate::transient::{is_membership_race, retry_if};

/// How long to wait for the cluster to settle before making the next change anyway.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(40);
/// Time for a node to exit once it has nothing left to hand off.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for a dead node to be detected as down.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a change waits for replicas to be rebuilt before another change is chosen.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a join is retried.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a wiped node retries its join. Generous, because it must not be left half done.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The task that makes membership changes.
pub struct Operator<'a> {
    /// The nodes.
    pub fleet: &'a Fleet,
    /// Limits replica losses to one at a time.
    pub losses: &'a Losses,
    /// The run's statistics.
    pub told: &'a Stats,
    /// The initial number of members, which planned changes aim to maintain.
    pub usual: usize,
    /// Whether a killed node loses its replicas.
    pub volatile: bool,
}

impl Operator<'_> {
    /// Makes changes until `stop` is set.
    pub fn work(&self, seed: u64, stop: &AtomicBool) -> Result<()> {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x0b5);
        while !stop.load(Ordering::Relaxed) {
            forget_who_left(self.fleet, self.told)?;
            let members = self.fleet.members().len();
            let change = Change::drawn(&mut rng, members, self.usual, self.told);
            self.attempt(change, &mut rng, stop);
            // Sometimes let the next change overlap with this one's transfers.
            if rng.random_bool(0.7) {
                self.wait_until_settled(stop)?;
            }
            rest(Duration::from_millis(rng.random_range(200..2_000)), stop);
        }
        Ok(())
    }

    /// Tries to make a change, and counts the outcome. Returns false if the cluster cannot tolerate
    /// it now.
    pub(super) fn attempt(&self, change: Change, rng: &mut ChaCha8Rng, stop: &AtomicBool) -> bool {
        let name = format!("{change:?}");
        match self.execute(change, rng, stop) {
            Ok(true) => {
                self.told.count(&change.name());
                self.told.say(&format!("operator: {name} is done"));
            }
            Ok(false) => return false,
            Err(why) => {
                self.told
                    .count(&format!("  not done: {name}: {}", why.root_cause()));
                self.told.say(&format!("operator: {name}: {why:#}"));
                // Otherwise the staged changes would become part of the next plan.
                let _ = self.fleet.ask(&["cluster", "clear"]);
            }
        }
        true
    }

    fn execute(&self, change: Change, rng: &mut ChaCha8Rng, stop: &AtomicBool) -> Result<bool> {
        let mut open: Vec<Arc<Member>> = self.fleet.calm();
        // Do not pick a member that is already leaving.
        let listed = self.statuses()?;
        open.retain(|it| listed.get(&it.name).is_some_and(|status| status == "valid"));
        ensure!(open.len() > 1, "too few healthy members");
        let one = open[rng.random_range(0..open.len())].clone();
        self.told
            .say(&format!("operator: {change:?} of {}", one.name));
        match change {
            Change::Join => {
                let newcomer = self.newcomer()?;
                self.commit_with(&newcomer, None)?;
                if rng.random_bool(0.25) {
                    rest(Duration::from_millis(rng.random_range(0..1_500)), stop);
                    self.fleet.ask(&["cluster", "cancel"])?;
                    self.told.count("member: Cancel");
                }
            }
            Change::Leave => {
                self.fleet.ask(&["cluster", "leave", &one.name])?;
                self.commit()?;
                return Ok(true);
            }
            Change::Replace => {
                let newcomer = self.newcomer()?;
                self.commit_with(&newcomer, Some((&one, false)))?;
            }
            Change::ForceReplace | Change::Remove => {
                return self.with_replica_loss(&one, |operator| {
                    operator.lose_permanently(&one, change, rng)
                });
            }
            Change::RejoinEmpty => {
                return self.with_replica_loss(&one, |operator| operator.rejoin_empty(&one));
            }
            Change::DownAndBack => {
                if self.volatile {
                    return self.with_replica_loss(&one, |operator| operator.down_and_back(&one));
                }
                let most = super::most_taken(self.fleet.members().len());
                if !self.fleet.take(&one, most) {
                    return Ok(false);
                }
                let done = self.down_and_back(&one);
                self.fleet.give_back(&one);
                done?;
            }
            Change::HoldTransfers => {
                self.fleet.ask(&["cluster", "handoff", "pause"])?;
                rest(Duration::from_millis(rng.random_range(300..3_000)), stop);
                self.fleet.ask(&["cluster", "handoff", "resume"])?;
            }
        }
        Ok(true)
    }

    /// Runs `action`, which destroys the replicas of `one`. Returns false without running it if the
    /// cluster cannot tolerate the loss now.
    fn with_replica_loss(
        &self,
        one: &Member,
        action: impl FnOnce(&Self) -> Result<()>,
    ) -> Result<bool> {
        let may_lose = || self.losses.may_lose(self.fleet);
        if !holds_within(REBUILD_TIMEOUT, SLOW_POLL, may_lose) {
            self.told.count("  postponed: replicas are not rebuilt yet");
            return Ok(false);
        }
        let members = self.fleet.members().len();
        let is_there = members >= self.usual && !one.has_left();
        if !is_there || !self.fleet.take(one, super::most_taken(members)) {
            self.losses.filled_unless_lost(true);
            return Ok(false);
        }
        one.open(false);
        let done = action(self);
        one.open(true);
        self.losses.lost();
        self.fleet.give_back(one);
        done.map(|()| true)
    }

    fn newcomer(&self) -> Result<Arc<Member>> {
        self.fleet.another().context("failed to start another node")
    }

    /// Joins `newcomer` and commits. `of` names a member to replace, and whether to force that.
    fn commit_with(&self, newcomer: &Arc<Member>, of: Option<(&Member, bool)>) -> Result<()> {
        let done = self.join(newcomer).and_then(|()| {
            if let Some((old, force)) = of {
                let mut args = vec!["cluster", "replace", &old.name, &newcomer.name];
                args.extend(force.then_some("--force"));
                self.fleet.ask(&args)?;
            }
            self.commit()
        });
        if done.is_err() {
            let _ = self.fleet.ask(&["cluster", "clear"]);
        }
        // The commit may have taken effect although it returned an error.
        match done.is_ok() || self.is_member(newcomer) {
            true => newcomer.open(true),
            false => self.fleet.drop_member(newcomer)?,
        }
        done
    }

    /// Returns whether a join or its commit may be repeated after `error`.
    fn may_repeat(&self, error: &Error) -> bool {
        let is_disk_fault = AdminError::codes(error)[1] == "ring_not_saved";
        self.fleet.is_transient(error) || is_membership_race(error) || is_disk_fault
    }

    fn join(&self, newcomer: &Member) -> Result<()> {
        let (may_repeat, mut turn) = (|error: &Error| self.may_repeat(error), 0);
        retry_if(JOIN_TIMEOUT, SLOW_POLL, may_repeat, || {
            let mut calm = self.fleet.calm();
            // A node that has left cannot accept a join.
            calm.retain(|it| it.name != newcomer.name && !it.has_left());
            turn += 1;
            pending_unless!(!calm.is_empty(), "every member has a fault");
            let peer = format!("127.0.0.1:{}", calm[turn % calm.len()].peer);
            self.fleet
                .ask_member(newcomer, &["cluster", "join", &peer])?;
            Ok(())
        })
    }

    fn commit(&self) -> Result<()> {
        admin::commit(|args| self.fleet.ask(args))
    }

    /// Returns the status of each member, by name.
    fn statuses(&self) -> Result<BTreeMap<String, String>> {
        admin::statuses(|args| self.fleet.ask(args))
    }

    /// Returns whether the node is known to be a member. Writes to a node that is only joining are
    /// not replicated.
    fn is_member(&self, member: &Member) -> bool {
        let listed = self.statuses().unwrap_or_default();
        listed
            .get(&member.name)
            .is_some_and(|status| status != "joining")
    }

    /// Returns whether the node is known to be removed from the ring.
    fn is_removed(&self, member: &Member) -> bool {
        self.statuses()
            .is_ok_and(|listed| !listed.contains_key(&member.name))
    }

    /// Kills a node and removes or replaces it. Sometimes restarts it afterwards with its old data.
    fn lose_permanently(
        &self,
        lost: &Arc<Member>,
        how: Change,
        rng: &mut ChaCha8Rng,
    ) -> Result<()> {
        lost.node.lock().kill()?;
        let done = match how {
            Change::Remove => {
                let staged = self.fleet.ask(&["cluster", "remove", &lost.name]);
                staged.and_then(|_| self.commit())
            }
            _ => {
                let newcomer = self.newcomer()?;
                self.commit_with(&newcomer, Some((lost, true)))
            }
        };
        if done.is_err() {
            let _ = self.fleet.ask(&["cluster", "clear"]);
        }
        let timeout = match done {
            Ok(()) => SETTLE_TIMEOUT,
            Err(_) => Duration::ZERO,
        };
        if !holds_within(timeout, SLOW_POLL, || self.is_removed(lost)) {
            start_again(&mut lost.node.lock())?;
            return done;
        }
        if rng.random_bool(0.5) {
            self.told
                .count("member: a removed node restarts with its data");
            start_again(&mut lost.node.lock())?;
            if !holds_within(EXIT_TIMEOUT, FAST_POLL, || lost.has_left()) {
                self.told
                    .count("stuck: a removed node that restarted does not exit");
            }
        }
        self.fleet.drop_member(lost)?;
        done
    }

    /// Kills a node, wipes its data directory and joins it again under the same name.
    fn rejoin_empty(&self, one: &Member) -> Result<()> {
        {
            let mut node = one.node.lock();
            node.kill()?;
            node.wipe()?;
            node.start()?;
        }
        let may_repeat = |error: &Error| self.may_repeat(error);
        let rejoined = retry_if(REJOIN_TIMEOUT, SLOW_POLL, may_repeat, || {
            let result = self.join(one).and_then(|()| self.commit());
            match admin::statuses(|args| self.fleet.ask_member(one, args)) {
                Ok(members) if members.len() > 1 => Ok(()),
                _ => result,
            }
        });
        rejoined.inspect_err(|_| self.told.count("stuck: a wiped node cannot rejoin"))
    }

    fn down_and_back(&self, one: &Member) -> Result<()> {
        one.node.lock().kill()?;
        let seems_up = |error: &Error| AdminError::codes(error)[1] == "node_is_up";
        let marked = retry_if(DETECTION_TIMEOUT, SLOW_POLL, seems_up, || {
            self.fleet.ask(&["cluster", "down", &one.name])
        });
        start_again(&mut one.node.lock())?;
        marked.map(drop)
    }

    fn wait_until_settled(&self, stop: &AtomicBool) -> Result<()> {
        let rests = within(SETTLE_TIMEOUT, SLOW_POLL, || {
            if let Err(error) = forget_who_left(self.fleet, self.told) {
                return Some(Err(error));
            }
            let status = self.fleet.ask(&["cluster", "status"]).unwrap_or_default();
            let is_over = status["settled"] == true || stop.load(Ordering::Relaxed);
            is_over.then_some(Ok(()))
        });
        rests.unwrap_or_else(|| {
            self.told.count("not settled before the next change");
            Ok(())
        })
    }
}

/// Drops the members that have completed their handoff and exited.
pub fn forget_who_left(fleet: &Fleet, told: &Stats) -> Result<()> {
    for member in fleet.members() {
        if fleet.is_calm(&member) && member.has_left() {
            told.count("member: one has left");
            told.say(&format!("operator: {} has left", member.name));
            fleet.drop_member(&member)?;
        }
    }
    Ok(())
}
