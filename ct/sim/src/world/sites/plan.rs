//! The configuration of a run with two sites.

use rkv_ring::keyspace::Quorum;

use super::runtime::Runtime;
use crate::batching::Batching;
use crate::options::{Draws, MembershipFault, Options, SiteScript};

pub(super) const DEFAULT: &str = "default";
/// The keyspace with the rule `siblings`.
pub(super) const CARTS: &str = "carts";

/// The long fault in the middle of a run. Reaping needs calm, so no random faults accompany it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    /// None; the roles are exchanged again and again.
    Switchovers,
    /// The link is cut, in one direction or both.
    Cut,
    /// The same, with logs that are too small for it.
    Overflow,
    /// A node is down, with marks that it has not exported.
    Absence,
    /// A node returns to an older copy of its data directory.
    NodeRollback,
    /// All nodes of a site do.
    SiteRollback,
    /// All clocks of a site are wrong.
    SiteClocks,
    /// None; the sites are paired only afterwards, so that the primary reaps without a horizon.
    LatePairing,
    /// All replicas of the standby, or of either writable site, lose some keys.
    LostKeys,
    /// A node of the standby gets a key back whose tombstone both sites have reaped.
    ReturnedKey,
    /// A clone of one node runs in its place, and then the original again.
    NodeClone,
    /// A clone of a whole site does.
    SiteClone,
    /// The standby, or either writable site, loses most of its nodes and is recovered by force.
    ForcedRecovery,
}

/// A change of a site's members or partitions during the random faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Churn {
    None,
    Resizes,
    Weights,
    Leave,
    Fault(MembershipFault),
}

#[derive(Debug)]
pub(super) struct Plan {
    seed: u64,
    pub(super) trace: bool,
    pub(super) fault: rkv_feed::Fault,
    pub(super) scenario: Scenario,
    pub(super) script: Option<SiteScript>,
    /// The site at which the scenario happens.
    pub(super) victim: usize,
    /// The site of the watcher and the backup.
    pub(super) consumed: usize,
    pub(super) churn: [Churn; 2],
    pub(super) keyspaces: &'static [&'static str],
    /// Whether the keyspaces have `sites=both`.
    pub(super) is_shared: bool,
    /// Most runs have no flush, because it can erase the evidence of a bug.
    pub(super) flushes: bool,
    pub(super) compares: bool,
    /// Whether an operator changes n during the random faults.
    pub(super) changes_n: bool,
}

impl Plan {
    pub(super) fn new(options: &Options, runtime: &Runtime) -> Plan {
        use MembershipFault::{OldDisk, Rejoin, RemoveDead, RemoveLive};
        use Scenario::*;
        let scenarios = [
            Switchovers,
            Cut,
            Overflow,
            Absence,
            NodeRollback,
            SiteRollback,
            SiteClocks,
            LatePairing,
        ];
        let scenario = match (options.comparisons, options.seed % 5) {
            (true, 0) => LostKeys,
            (true, 1) => match options.seed / 5 % 4 {
                1 => SiteClone,
                3 => NodeClone,
                _ => ForcedRecovery,
            },
            (true, 2) => ReturnedKey,
            _ => scenarios[options.seed as usize % scenarios.len()],
        };
        let churn = |_| match runtime.random(0..12) {
            0 | 1 => Churn::Resizes,
            2 => Churn::Weights,
            3 => Churn::Leave,
            4 | 5 => Churn::Fault(Rejoin),
            6 | 7 => Churn::Fault(runtime.pick(&[OldDisk, RemoveDead, RemoveLive])),
            _ => Churn::None,
        };
        let draws = options.draws();
        let mut plan = Plan {
            seed: options.seed,
            trace: options.trace,
            fault: options.feed_fault,
            scenario,
            script: None,
            victim: runtime.pick(&super::SITES),
            consumed: usize::from(scenario != LatePairing && runtime.one_in(2)),
            churn: super::SITES.map(churn),
            keyspaces: if runtime.one_in(4) {
                &[DEFAULT, CARTS]
            } else {
                &[DEFAULT]
            },
            is_shared: draws.ratio("both sites write", 2, 3),
            flushes: draws.one_in("sites flush", 4) && scenario != ReturnedKey,
            compares: options.comparisons,
            changes_n: options.comparisons && draws.one_in("sites change n", 3),
        };
        if scenario == ForcedRecovery && !plan.is_shared {
            // A comparison never repairs a primary.
            plan.victim = 1;
        }
        let victim_churn = &mut plan.churn[plan.victim];
        if matches!(scenario, NodeClone | ForcedRecovery)
            && matches!(victim_churn, Churn::Leave | Churn::Fault(_))
        {
            // These scenarios change the members themselves.
            *victim_churn = Churn::None;
        }
        match options.site_script {
            Some(script) => plan.with_script(script),
            None => plan,
        }
    }

    /// Returns the plan of a directed scenario, whose victim is the first primary.
    fn with_script(self, script: SiteScript) -> Plan {
        // A writable site would reject the key of an undone delete, even after a wrong merge.
        let (scenario, is_shared) = match script {
            SiteScript::UnseenDelete => (Scenario::Cut, true),
            SiteScript::UndoneDelete => (Scenario::SiteRollback, false),
        };
        Plan {
            scenario,
            script: Some(script),
            victim: 0,
            churn: [Churn::None; 2],
            keyspaces: &[DEFAULT],
            is_shared,
            flushes: false,
            changes_n: false,
            ..self
        }
    }

    /// Returns the size of the site that is recovered by force. Five nodes lose whole partitions.
    fn recovered_nodes(&self) -> usize {
        Draws(self.seed).pick("recovered nodes", &[5, 3])
    }

    /// Returns whether a site may lose writes that it has applied, until a repair returns them.
    pub(super) fn may_lose_applied_writes(&self) -> bool {
        use Scenario::{Absence, Cut, Overflow, Switchovers};
        self.compares
            || !matches!(self.scenario, Switchovers | Cut | Overflow | Absence)
            || self.churn.iter().any(|it| matches!(it, Churn::Fault(_)))
    }

    /// Returns whether tombstones are reaped. A writable site takes no key back that is older than
    /// a reaped tombstone.
    pub(super) fn reaps(&self) -> bool {
        let loses_old_keys = match self.scenario {
            Scenario::LostKeys => true,
            Scenario::ForcedRecovery => self.recovered_nodes() > 3 || self.changes_n,
            _ => false,
        };
        !(loses_old_keys && self.is_shared)
    }

    /// Returns which replicas count in the keyspaces of both sites.
    pub(super) fn quorum(&self) -> Quorum {
        Draws(self.seed).quorum()
    }

    /// Returns the options of a site before its first fault.
    pub(super) fn options_of(&self, site: usize, runtime: &Runtime) -> Options {
        let keeps_owners = matches!(self.churn[site], Churn::None | Churn::Resizes);
        Options {
            trace: self.trace,
            nodes: if self.scenario == Scenario::ForcedRecovery && site == self.victim {
                self.recovered_nodes()
            } else if keeps_owners {
                runtime.pick(&[3, 3, 3, 3, 4, 5])
            } else {
                4
            },
            landing: runtime.pick(&[Batching::Together, Batching::Synced, Batching::OneByOne]),
            late_one_in: runtime.pick(&[20, 200, 200]),
            wrong_hours: runtime.one_in(5),
            disks_fail: runtime.one_in(4),
            // With a partner, reaping takes three proofs in a row, each of which waits this long.
            delete_grace_ms: match self.scenario {
                _ if !self.reaps() => 3_600_000,
                Scenario::NodeRollback | Scenario::NodeClone | Scenario::LatePairing => 3_000,
                _ => 1_500,
            },
            storage_faults: self.compares && Draws(self.seed).one_in("storage faults of sites", 3),
            strong: true,
            quorum: self.quorum(),
            ..Options::plain(2 * self.seed + site as u64)
        }
    }
}
