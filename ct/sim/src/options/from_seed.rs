//! Derives the default options of a run from its seed.
//!
//! Each option is drawn independently. It is then dropped only if it conflicts with another.

#[cfg(test)]
mod tests;

use rkv_ring::discovery;
use rkv_ring::keyspace::Quorum;
use rkv_vnode::Fault;

use super::{
    ConsensusOptions, DELETE_GRACE_MS, Draws, FormatPlan, KeyspaceN, MembershipFault, Options,
    may_resize,
};
use crate::batching::Batching;

impl Options {
    /// Returns the default options of `seed`.
    pub fn of_seed(seed: u64) -> Options {
        let draws = Draws(seed);
        let usual = Options::plain(seed)
            .with_drawn_clients()
            .with_drawn_environment()
            .with_drawn_operator()
            .with_drawn_nemesis();
        let is_free = usual.upheaval.is_none() && !usual.long_absence && !usual.lone_clock;
        match usual.upheaval {
            None if is_free && draws.ratio("outages", 2, 11) => Options {
                shards: draws.one_in("shards in outages", 2),
                ..usual.with_outages()
            },
            Some(MembershipFault::Rejoin) if draws.one_in("empty restart", 2) => {
                usual.with_empty_restart()
            }
            _ => Options {
                keyspace_n: usual.drawn_keyspace_n(),
                ..usual
            },
        }
    }

    /// Returns a run of three nodes with puts, gets and the usual faults, and no other option.
    pub(crate) fn plain(seed: u64) -> Options {
        Options {
            seed,
            format: FormatPlan::V2,
            nodes: 3,
            partitions: 8,
            volatile: false,
            landing: Batching::Together,
            quorum: Quorum::default(),
            mass_faults: false,
            fault: Fault::None,
            group_fault: rkv_raft::Fault::None,
            trouble_ms: 14_000,
            settle_within_ms: 90_000,
            late_one_in: 200,
            keys: 12,
            own_keys: 3,
            flush_one_in: 0,
            keyspaces: false,
            strong: false,
            shards: false,
            functions: false,
            collections: false,
            counters: false,
            consolidations: false,
            siblings: false,
            keyspace_n: None,
            reorders_without_handoff: false,
            scans: false,
            changes: false,
            sites: false,
            site_script: None,
            comparisons: false,
            large_stores: false,
            feed_fault: rkv_feed::Fault::None,
            coverage_calls: false,
            cursor_fault: None,
            services: None,
            raft_services: false,
            slow_nodes: false,
            power_failures: false,
            catching_up_counts: false,
            outages: false,
            splits: false,
            zones: 0,
            ignores_zones: false,
            leaves: false,
            upheaval: None,
            rollback: None,
            expects_nodes: false,
            discovery_fault: discovery::Fault::None,
            fidgets: false,
            resizes: false,
            pauses: false,
            wrong_hours: false,
            lone_clock: false,
            paused_purging: false,
            reads_rely_on_purging: false,
            disks_fail: false,
            power_cuts_after_votes: false,
            blackouts: false,
            late_clock_jumps: false,
            storage_faults: false,
            storage_bug: None,
            long_absence: false,
            delete_grace_ms: DELETE_GRACE_MS,
            council: ConsensusOptions::CALM,
            trace: false,
        }
    }

    fn with_drawn_clients(self) -> Options {
        let draws = self.draws();
        // Only some runs have the Raft keyspace, because it takes longer.
        let strong = draws.ratio("strong", 4, 11);
        Options {
            // Most runs have no flush, because a flush can erase the evidence of a bug.
            flush_one_in: if draws.ratio("flushes", 3, 7) { 40 } else { 0 },
            keyspaces: draws.one_in("keyspaces", 3),
            strong,
            shards: strong && draws.one_in("shards", 2),
            functions: draws.one_in("functions", 12),
            collections: draws.one_in("collections", 4),
            counters: draws.one_in("counters", 4),
            siblings: draws.one_in("siblings", 8),
            scans: draws.ratio("scans", 3, 8),
            quorum: draws.quorum(),
            ..self
        }
    }

    fn with_drawn_environment(self) -> Options {
        use Batching::{OneByOne, Synced, Together};
        let draws = self.draws();
        Options {
            format: match draws.below("format", 17) {
                0..3 => FormatPlan::V1,
                3..10 => FormatPlan::Upgraded,
                _ => FormatPlan::V2,
            },
            nodes: draws.pick("nodes", &[3, 4]),
            volatile: draws.one_in("volatile", 5),
            landing: draws.pick("landing", &[Together, Synced, OneByOne, OneByOne]),
            late_one_in: draws.pick("late messages", &[8, 200, 200]),
            zones: match draws.one_in("zones", 10) {
                true => draws.pick("zone count", &[2, 3]),
                false => 0,
            },
            expects_nodes: draws.one_in("expects nodes", 2),
            ..self
        }
    }

    /// Gives the operator at most one of a membership fault, a leave and minor changes, because it
    /// pursues only one of them.
    fn with_drawn_operator(self) -> Options {
        use MembershipFault::{ForceReplace, OldDisk, Rejoin, Replace};
        let draws = self.draws();
        let upheaval = match draws.pick("membership fault", &MembershipFault::ALL) {
            _ if !draws.one_in("has a membership fault", 4) => None,
            // A volatile disk has no state to restore.
            OldDisk if self.volatile => Some(Rejoin),
            fault => Some(fault),
        };
        let leaves = upheaval.is_none() && draws.one_in("leaves", 3);
        let may_fidget = upheaval.is_none() && !leaves && !self.volatile;
        Options {
            upheaval,
            nodes: match upheaval {
                None => self.nodes,
                // Three nodes remain; a replacement needs four members and a spare.
                Some(Replace | ForceReplace) => 5,
                Some(_) => 4,
            },
            delete_grace_ms: match upheaval {
                Some(OldDisk) if draws.one_in("backup is merged", 2) => 10 * DELETE_GRACE_MS,
                _ => DELETE_GRACE_MS,
            },
            leaves,
            fidgets: may_fidget && draws.one_in("fidgets", 2),
            resizes: may_resize(upheaval) && draws.one_in("resizes", 5),
            pauses: draws.one_in("pauses", 6),
            ..self
        }
    }

    fn with_drawn_nemesis(self) -> Options {
        let draws = self.draws();
        let keeps_members = self.upheaval.is_none();
        let long_absence = keeps_members && draws.one_in("long absence", 6);
        let lone_clock = keeps_members && !long_absence && draws.one_in("lone clock", 12);
        // Staging and clearing changes would interfere with a leaving node.
        let is_stormy = keeps_members && !self.leaves && !lone_clock && draws.one_in("storm", 3);
        Options {
            long_absence,
            trouble_ms: if long_absence { 28_000 } else { 14_000 },
            lone_clock,
            wrong_hours: draws.ratio("wrong hours", 2, 5),
            disks_fail: !lone_clock && draws.one_in("disks fail", 5),
            council: if is_stormy {
                ConsensusOptions::STORM
            } else if self.fidgets && self.nodes > 3 && !lone_clock {
                ConsensusOptions::DELAYED
            } else {
                ConsensusOptions::CALM
            },
            ..self
        }
    }

    fn drawn_keyspace_n(&self) -> Option<KeyspaceN> {
        match self.draws().below("keyspace n", 19) {
            _ if self.volatile => None,
            // With n = 1, a member that loses its data loses acknowledged writes.
            0 if !self.destroys_member() => Some(KeyspaceN::Fixed(1)),
            0 | 1 => Some(KeyspaceN::Fixed(2)),
            2 if !self.destroys_member() => Some(KeyspaceN::Changing),
            _ => None,
        }
    }
}
