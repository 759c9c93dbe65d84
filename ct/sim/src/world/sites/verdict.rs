//! Applies the checks during a run and at its end, and collects the exemptions.

use std::collections::{BTreeMap, BTreeSet};

use rkv_changes::mirror::MirrorError;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::Kind;
use rkv_storage::{Space, StoreKey};

use super::clients::{COUNTERS, EARLIER_KEY, RETURNED_KEY, SHORT_TTL_MS};
use super::consumers::keys_of;
use super::plan::{Churn, Scenario};
use super::{SITES, Sites};
use crate::Outcome;
use crate::check::converges;
use crate::check::sites::purged::Purged;
use crate::check::sites::step_back::StepsBack;
use crate::check::sites::{Contents, Entries, Write, difference};
use crate::exemptions::Exemption;
use crate::node::WALL_START_MS;

/// How far a restamp can be ahead of every wall clock.
const MAX_HYBRID_LEAD_MS: u64 = 1_000;
/// The interval between scans of all disks. Every tombstone lasts for several.
const SCAN_MS: u64 = 1_000;
/// The virtual time by which a run must have ended.
const LIMIT_MS: u64 = 200_000;
/// For how long a log must have had no entry at the end.
const SILENT_MS: u64 = 2_000;

/// The references of a site's keyspaces, by number.
pub(super) type References = BTreeMap<u32, Entries>;

#[derive(Default)]
pub(super) struct Verdict {
    pub(super) references: [References; 2],
    /// The sites and keyspaces of which the other site has a complete base.
    pub(super) based: BTreeSet<(usize, u32)>,
    /// The writes that the first primary purged before it was paired, by keyspace.
    purged: BTreeMap<String, Purged>,
    /// Whether a comparison has reported [`RETURNED_KEY`].
    pub(super) is_return_reported: bool,
    violation: Option<String>,
    /// The violation if the time runs out now.
    pending: String,
    exemptions: BTreeSet<Exemption>,
    /// The site that was rolled back, and when the fork ended.
    fork: Option<(usize, u64)>,
    /// The largest error of any clock so far.
    skew_ms: u64,
    steps_back: StepsBack,
    /// When the next lag of each site is checked, which takes a scan of its disks.
    lag_check_due_ms: [u64; 2],
    acknowledged: u64,
    amid_fault: u64,
}

impl Verdict {
    pub(super) fn begin_fork(&mut self, site: usize, references: References) {
        (self.references[site], self.fork) = (references, Some((site, u64::MAX)));
        self.exemptions.insert(Exemption::SiteRolledBack);
    }

    pub(super) fn end_fork(&mut self, now_ms: u64) {
        self.fork = self.fork.map(|(site, _)| (site, now_ms));
    }
}

impl Sites {
    /// Returns the true Unix time.
    pub(super) fn wall_ms(&self) -> u64 {
        WALL_START_MS + self.runtime.now_ms()
    }

    pub(super) fn report(&self, invariant: &str, checked: Result<(), String>) {
        if let Err(why) = checked {
            self.verdict
                .borrow_mut()
                .violation
                .get_or_insert(format!("{invariant}: {why}"));
        }
    }

    pub(super) fn waits_for(&self, why: String) {
        self.log(|| format!("waiting: {why}"));
        self.verdict.borrow_mut().pending = why;
    }

    /// Counts a write. It overlaps a fault if random faults are active, or a node or the link is down.
    pub(super) fn note_acknowledged(&self) {
        let is_faulty = |site| {
            let world = self.world(site);
            !world.healed || !world.all_run() || self.link.state.lock().is_cut[site]
        };
        let mut verdict = self.verdict.borrow_mut();
        verdict.acknowledged += 1;
        verdict.amid_fault += u64::from(SITES.into_iter().any(is_faulty));
    }

    /// Returns whether the run has failed, or has lost more disks than rkv tolerates.
    pub(super) fn is_decided(&self) -> bool {
        self.check_reports();
        let (verdict, now_ms) = (&mut *self.verdict.borrow_mut(), self.runtime.now_ms());
        for site in SITES {
            let world = &mut *self.world(site);
            world.observer.track_disks(&world.nodes, now_ms);
            let offsets = world.nodes.iter().map(|it| it.offset_ms().unsigned_abs());
            verdict.skew_ms = offsets.fold(verdict.skew_ms, u64::max);
            (verdict.steps_back).observe(site, &world.nodes, self.wall_ms());
            if world.observer.is_excused() {
                verdict.exemptions.extend(world.exemptions());
                return true;
            }
        }
        if now_ms >= LIMIT_MS {
            verdict.violation.get_or_insert(verdict.pending.clone());
        }
        verdict.violation.is_some()
    }

    /// Invariant 47: only a rollback causes a fork, and only that, an overflow or a step back
    /// of the follower's clocks a second base.
    fn check_reports(&self) {
        let (mut link, has_fork) = (self.link.state.lock(), self.verdict.borrow().fork.is_some());
        for source in link.scans.drain(..) {
            if self.verdict.borrow().based.contains(&source) && !has_fork {
                self.count("base after a gap");
                self.check_second_base(source);
            }
        }
        let mut lags = Vec::new();
        for (site, name, result) in link.reports.drain(..) {
            let describe = || format!("the follower of {name} at site {site} reports {result:?}");
            self.log(describe);
            match &result {
                Ok(progress) if !progress.is_loading => {
                    let source = (1 - site, self.keyspace(1 - site, &name).0);
                    self.verdict.borrow_mut().based.insert(source);
                    lags.push((site, name, progress.lag_ms));
                }
                Err(MirrorError::Diverged) if !has_fork => {
                    self.report("47 one base", Err(describe()))
                }
                _ => {}
            }
        }
        for (site, name, lag_ms) in lags {
            self.check_lag(site, &name, lag_ms);
        }
    }

    /// Invariant 46: a site has the other's writes that are older than the lag that it reports.
    fn check_lag(&self, site: usize, name: &str, lag_ms: u64) {
        let now_ms = self.runtime.now_ms();
        let mut verdict = self.verdict.borrow_mut();
        if self.plan.may_lose_applied_writes() || now_ms < verdict.lag_check_due_ms[site] {
            return;
        }
        verdict.lag_check_due_ms[site] = now_ms + SCAN_MS;
        // The lag is the difference between the clocks of two nodes.
        let until_ms = now_ms.saturating_sub(lag_ms + 2 * verdict.skew_ms);
        drop(verdict);
        self.check_received("46 lag", site, name, until_ms);
    }

    fn check_second_base(&self, (site, keyspace): (usize, u32)) {
        if self.plan.scenario == Scenario::Overflow {
            return;
        }
        if self.verdict.borrow().steps_back.excuses(1 - site) {
            let exemptions = &mut self.verdict.borrow_mut().exemptions;
            exemptions.insert(Exemption::ClocksWentBack);
        } else {
            let why = format!("keyspace {keyspace} of site {site} is scanned again");
            self.report("47 one base", Err(why));
        }
    }

    pub(super) fn stored(&self, site: usize, name: &str) -> (Entries, Contents) {
        let (number, floor) = self.keyspace(site, name);
        let (entries, _) = Entries::on_disks(&self.world(site).nodes, number, floor);
        let contents = entries.contents(floor, self.wall_ms());
        (entries, contents)
    }

    pub(super) async fn observe(&self) {
        loop {
            self.runtime.sleep(SCAN_MS).await;
            for name in self.plan.keyspaces {
                for site in SITES {
                    self.report("40 stays deleted", self.update_reference(site, name));
                }
            }
        }
    }

    /// Returns whether every node of a site has learned of the pairing.
    fn is_paired(&self, site: usize) -> bool {
        let world = self.world(site);
        world.nodes.iter().filter(|it| !it.left).all(|node| {
            let file = node.ring_file.lock();
            file.as_ref()
                .is_none_or(|it| it.ring.change_log.quorum.pairing.is_some())
        })
    }

    /// Fails if a site shows a value that it had deleted or replaced.
    fn update_reference(&self, site: usize, name: &str) -> Result<(), String> {
        let ((number, floor), wall_ms) = (self.keyspace(site, name), self.wall_ms());
        let (all, durable) = Entries::on_disks(&self.world(site).nodes, number, floor);
        let mut verdict = self.verdict.borrow_mut();
        if site == 0 {
            let purged = verdict.purged.entry(name.to_owned()).or_default();
            purged.observe(&all, wall_ms, self.is_paired(site));
        }
        let reference = verdict.references[site].entry(number).or_default();
        reference.merge(&durable, floor);
        let mut complete = reference.clone();
        complete.merge(&all, floor);
        let allowed = complete.contents(floor, wall_ms);
        for (item, value) in all.contents(floor, wall_ms) {
            if site == 1 && item.0 == RETURNED_KEY {
                continue;
            }
            // A single disk may be an old copy, which its node is about to discard.
            if allowed.get(&item) != Some(&value) && durable.0.contains_key(&item) {
                let (now, earlier) = (all.describe(&item.0), reference.describe(&item.0));
                return Err(format!(
                    "{item:?} has returned at site {site}: {now} after {earlier}"
                ));
            }
        }
        Ok(())
    }

    /// Returns whether no flush, rollback or DEL with a later timestamp can have removed a write.
    fn lasts(&self, write: &Write) -> bool {
        let verdict = self.verdict.borrow();
        let is_flushed = |site| {
            let floor_ms = Timestamp::last_of(self.keyspace(site, write.keyspace).1).wall_ms();
            WALL_START_MS + write.created_ms <= floor_ms + verdict.skew_ms
        };
        let is_forked = |(site, until_ms)| site == write.site && write.created_ms <= until_ms;
        let is_deleted = |after_ms| after_ms <= 2 * verdict.skew_ms + MAX_HYBRID_LEAD_MS;
        !(verdict.fork.is_some_and(is_forked)
            || write.after_delete_ms.is_some_and(is_deleted)
            || self.plan.flushes && SITES.into_iter().any(is_flushed))
    }

    /// Invariant 45: a base and records have the writes before the log's complete time.
    pub(super) fn check_complete(&self, name: &str, entries: &Entries, complete_ms: u64) {
        let until_ms = complete_ms.saturating_sub(WALL_START_MS + self.verdict.borrow().skew_ms);
        let is_due = |it: &Write, ms| {
            (it.site, it.keyspace) == (self.plan.consumed, name) && ms < until_ms && self.lasts(it)
        };
        let checked = self
            .ledger
            .borrow()
            .check(&entries.contents(0, self.wall_ms()), is_due);
        self.report(
            "45 complete time",
            checked.map_err(|why| format!("{why} at {until_ms}")),
        );
    }

    /// Invariant 46: the new primary has the writes that were acknowledged before the fence.
    pub(super) fn check_switchover(&self, site: usize, name: &str, fenced_ms: u64) {
        self.check_received("46 switchover", site, name, fenced_ms);
    }

    /// Checks that `site` has the writes that the other site acknowledged before `until_ms`.
    fn check_received(&self, invariant: &str, site: usize, name: &str, until_ms: u64) {
        let is_due = |it: &Write, ms| {
            it.site != site && it.keyspace == name && ms < until_ms && self.lasts(it)
        };
        self.report(
            invariant,
            self.ledger
                .borrow()
                .check(&self.stored(site, name).1, is_due),
        );
    }

    /// Returns whether a backup may have an unacknowledged write whose only replica was then lost.
    /// The other site returns such a write if it follows the log, which it does not before the
    /// pairing or during a fork.
    fn may_log_lost_write(&self, verdict: &Verdict) -> bool {
        let loses_disk = self
            .plan
            .churn
            .iter()
            .any(|it| matches!(it, Churn::Fault(_)));
        (self.plan.scenario == Scenario::LatePairing || verdict.fork.is_some()) && loses_disk
    }

    /// Fails unless the keyspace `copy` of a site shows the merged references of the keyspace `name`.
    fn check_copy(&self, name: &str, site: usize, copy: &str) -> Result<Contents, String> {
        let mut reference = Entries::default();
        let floor = self.keyspace(0, name).1.max(self.keyspace(1, name).1);
        for (site, references) in self.verdict.borrow().references.iter().enumerate() {
            let keyspace = self.keyspace(site, name);
            references
                .get(&keyspace.0)
                .inspect(|it| reference.merge(it, floor));
        }
        reference.0.remove(&(EARLIER_KEY.into(), None));
        let (entries, contents) = self.stored(site, copy);
        self.ledger.borrow().check_rejected(&contents)?;
        let mut expected = reference.contents(floor, self.wall_ms());
        let [a, b] = SITES.map(|site| self.stored(site, name).1);
        let mut verdict = self.verdict.borrow_mut();
        let is_exempt = (verdict.purged.get(name))
            .is_some_and(|it| it.exempt(&reference, &[&a, &b, &contents], &mut expected));
        if copy != name && self.may_log_lost_write(&verdict) {
            let (ledger, before) = (self.ledger.borrow(), expected.clone());
            expected.retain(|item, _| !ledger.unanswered.contains(&item.0));
            let restored = contents
                .iter()
                .filter(|it| ledger.unanswered.contains(&it.0.0));
            expected.extend(restored.map(|(item, value)| (item.clone(), value.clone())));
            if expected != before {
                verdict.exemptions.insert(Exemption::SoleCopyLost);
            }
        }
        if let Some((key, _)) = difference(&contents, &expected) {
            let (found, expected) = (entries.describe(key), reference.describe(key));
            return Err(format!(
                "{key:?} of {copy} at site {site} is {found}, not {expected}"
            ));
        }
        if is_exempt {
            verdict.exemptions.insert(Exemption::PurgedBeforePairing);
        }
        Ok(contents)
    }

    async fn check_watcher(&self, name: &str, contents: &Contents) -> Result<(), String> {
        let (copy, mut expected) = (
            self.consumers[name].watched.borrow().clone(),
            keys_of(contents),
        );
        for (key, value) in &mut expected {
            if key.starts_with(b"c") && copy.get(key) != Some(&None) {
                *value = self.read_counter(self.plan.consumed, key.clone()).await;
            }
        }
        difference(&copy, &expected).map_or(Ok(()), |key| {
            let entries = self.stored(self.plan.consumed, name).0.describe(key);
            Err(format!(
                "43 watch: {key:?} is {:?}, not {:?}: {entries}",
                copy.get(key),
                expected.get(key)
            ))
        })
    }

    /// Fails until a site has equal replicas, no marks, and no tombstones from before `until_ms`.
    fn check_idle(&self, site: usize, until_ms: u64) -> Result<(), String> {
        for name in self.plan.keyspaces {
            for (item, object) in self.stored(site, name).0.0 {
                let version = object.version();
                let deleted_ms = match version.kind() {
                    _ if version.collection().is_some() => continue,
                    Some(Kind::Stub { at_ms }) => at_ms,
                    Some(Kind::Tombstone) => 0,
                    _ => continue,
                };
                if deleted_ms.max(Timestamp::last_of(version.newest()).wall_ms()) < until_ms {
                    return Err(format!("{item:?} is not reaped: {version:?}"));
                }
            }
            if self.consumers[name].silent_ms.get() < SILENT_MS {
                return Err(format!("the log of {name} is not silent"));
            }
        }
        let world = self.world(site);
        for node in world.nodes.iter().filter(|it| !it.left) {
            let is_mark = |key: &&bytes::Bytes| StoreKey::space_of(key) == Some(Space::Foreign);
            if let Some(key) = node.disk.look(|it| it.keys().find(is_mark).cloned()) {
                return Err(format!("{} keeps the mark {key:?}", node.name));
            }
        }
        // Replicas reap at different times.
        converges::settled_except(&world.nodes, |_, it| it.kind() != Some(Kind::Value))
    }

    /// Fails until the sites and the watchers have converged.
    async fn check_converged(&self, reaped_ms: u64) -> Result<(), String> {
        for name in self.plan.keyspaces {
            for site in SITES {
                self.check_copy(name, site, name)
                    .map_err(|why| format!("41 sites converge: {why}"))?;
            }
        }
        for site in SITES {
            self.check_idle(site, reaped_ms)
                .map_err(|why| format!("10 converges: site {site}: {why}"))?;
        }
        for name in self.plan.keyspaces {
            self.check_watcher(name, &self.stored(self.plan.consumed, name).1)
                .await?;
        }
        Ok(())
    }

    /// Waits until the backups have read the writes made so far. The sites can converge through a
    /// background write, such as the final deletion of an expired value, after a long silence.
    async fn wait_for_backups(&self) {
        let logged_ms = self.runtime.now_ms() + SILENT_MS;
        let has_read = || (self.consumers.values()).all(|it| it.read_ms.get() >= logged_ms);
        self.until("current backups", has_read).await;
    }

    /// Runs the final checks, after the last fault and the last write.
    pub(super) async fn conclude(&self) {
        // Waiting for the last tombstone takes a third of a run.
        let reaped_ms = if self.runtime.one_in(5) && self.plan.reaps() {
            self.wall_ms()
        } else {
            0
        };
        self.runtime.sleep(SHORT_TTL_MS).await;
        let is_stable = || self.is_linked() && SITES.into_iter().all(|it| self.is_stable(it));
        self.until("stable sites", is_stable).await;
        while let Err(why) = self.check_converged(reaped_ms).await {
            self.waits_for(why);
            self.runtime.sleep(2 * SCAN_MS).await;
        }
        self.wait_for_backups().await;
        for site in SITES {
            for key in COUNTERS {
                let value = self.read_counter(site, key.into()).await;
                let value = value.map_or(0, |it| {
                    String::from_utf8_lossy(&it).parse().expect("a count")
                });
                self.report(
                    "42 kept",
                    self.ledger
                        .borrow()
                        .check_counter(key, value, |it| self.lasts(it)),
                );
            }
        }
        for name in self.plan.keyspaces {
            let ((entries, contents), (number, floor)) =
                (self.stored(0, name), self.keyspace(0, name));
            let is_due = |it: &Write, _| it.keyspace == *name && self.lasts(it);
            self.report("42 kept", self.ledger.borrow().check(&contents, is_due));
            if floor > 0 {
                self.verdict
                    .borrow_mut()
                    .exemptions
                    .insert(Exemption::CounterReset);
            } else {
                let known = self.verdict.borrow().references[0][&number].0.len();
                *self
                    .world(0)
                    .occurred
                    .entry("reaped".to_owned())
                    .or_default() += known.saturating_sub(entries.0.len()) as u64;
            }
            let staged = self.restore(name).await;
            self.report(
                "44 restore",
                self.check_copy(name, self.plan.consumed, &staged).map(drop),
            );
        }
    }

    pub(super) fn outcome(self) -> Outcome {
        let (verdict, [mut a, b]) = (
            self.verdict.into_inner(),
            self.worlds.map(|it| it.into_inner()),
        );
        for (event, count) in b.occurred {
            *a.occurred.entry(event).or_default() += count;
        }
        Outcome {
            digest: a.trace.digest() ^ b.trace.digest(),
            violation: verdict.violation,
            steps: a.steps + b.steps,
            acknowledged: verdict.acknowledged,
            amid_fault: verdict.amid_fault,
            epochs: a.epochs.max(b.epochs),
            excused: verdict.exemptions.contains(&Exemption::QuorumLost),
            exemptions: verdict.exemptions,
            occurred: a.occurred,
        }
    }
}
