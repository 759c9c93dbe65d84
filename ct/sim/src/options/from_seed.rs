//! Derives the default options of a run from its seed.

use rkv_ring::discovery;
use rkv_vnode::Fault;

use super::{
    ConsensusOptions, DELETE_GRACE_MS, FormatPlan, KeyspaceN, MembershipFault, Options,
    destroys_data, may_resize,
};
use crate::batching::Batching;

impl Options {
    /// Returns the default options of `seed`.
    pub fn of_seed(seed: u64) -> Options {
        // Runs with and without a leaving node: when one of three leaves, replica sets shrink to
        // two nodes.
        let volatile = seed % 5 == 4;
        let upheaval = (seed % 4 == 3).then(|| MembershipFault::ALL[(seed / 4 % 6) as usize]);
        // A volatile disk has no state to restore.
        let upheaval = upheaval.map(|upheaval| match upheaval {
            MembershipFault::OldDisk if volatile => MembershipFault::Rejoin,
            upheaval => upheaval,
        });
        let nodes = match upheaval {
            None => 3 + (seed / 4 % 2) as usize,
            // Three nodes remain; a replacement needs four members and a spare.
            Some(MembershipFault::Replace | MembershipFault::ForceReplace) => 5,
            Some(_) => 4,
        };
        let long_absence = seed % 8 == 4 && upheaval.is_none();
        let leaves = seed % 4 == 1;
        let lone_clock = seed.is_multiple_of(40) || seed % 40 == 16;
        // Staging and clearing changes would interfere with a leaving node.
        let stormy = seed % 3 == 2 && !leaves && upheaval.is_none() && !lone_clock;
        let fidgets = seed % 4 == 2 && !volatile;
        let usual = Options {
            seed,
            // No other option repeats every 17 seeds, so each occurs with every plan.
            format: match seed % 17 {
                0..3 => FormatPlan::V1,
                3..10 => FormatPlan::Upgraded,
                _ => FormatPlan::V2,
            },
            nodes,
            partitions: 8,
            volatile,
            landing: match seed / 16 % 4 {
                0 => Batching::Together,
                1 => Batching::Synced,
                _ => Batching::OneByOne,
            },
            fault: Fault::None,
            group_fault: rkv_raft::Fault::None,
            trouble_ms: if long_absence { 28_000 } else { 14_000 },
            settle_within_ms: 90_000,
            late_one_in: if seed % 3 == 2 { 8 } else { 200 },
            keys: 12,
            own_keys: 3,
            // Most runs have no flush, because a flush can erase the evidence of a bug.
            flush_one_in: if seed % 7 < 3 { 40 } else { 0 },
            keyspaces: seed % 5 == 1 || seed % 7 == 4,
            // Only some runs of each kind, because these take longer.
            strong: seed % 11 < 4 || seed % 40 == 16,
            shards: seed % 11 < 2,
            functions: matches!(seed % 23, 3 | 21),
            collections: seed / 3 % 4 == 1,
            counters: seed / 5 % 4 == 3,
            siblings: seed / 5 % 8 == 5,
            // With n = 1, a member that loses its data loses acknowledged writes.
            keyspace_n: match seed % 19 {
                _ if volatile => None,
                5 if !destroys_data(upheaval) => Some(KeyspaceN::Fixed(1)),
                5 | 9 => Some(KeyspaceN::Fixed(2)),
                18 if upheaval.is_none() => Some(KeyspaceN::Changing),
                _ => None,
            },
            reorders_without_handoff: false,
            scans: seed.is_multiple_of(11) || seed % 13 < 4,
            changes: false,
            sites: false,
            site_script: None,
            comparisons: false,
            large_stores: false,
            feed_fault: rkv_feed::Fault::None,
            coverage_calls: false,
            cursor_fault: None,
            services: None,
            slow_nodes: false,
            outages: false,
            splits: false,
            zones: if seed % 29 >= 26 {
                2 + (seed / 29 % 2) as usize
            } else {
                0
            },
            ignores_zones: false,
            leaves,
            upheaval,
            rollback: None,
            expects_nodes: (seed + seed / 48) % 2 == 1,
            discovery_fault: discovery::Fault::None,
            fidgets,
            resizes: may_resize(upheaval) && seed / 2 % 5 == 1,
            pauses: seed % 6 == 3,
            wrong_hours: seed % 5 < 2,
            lone_clock,
            paused_purging: false,
            reads_rely_on_purging: false,
            disks_fail: seed % 5 == 2,
            power_cuts_after_votes: false,
            blackouts: false,
            late_clock_jumps: false,
            storage_faults: false,
            storage_bug: None,
            long_absence,
            delete_grace_ms: match upheaval {
                // In half of these runs the backup is recent enough to be merged.
                Some(MembershipFault::OldDisk) if (seed / 24).is_multiple_of(2) => {
                    10 * DELETE_GRACE_MS
                }
                _ => DELETE_GRACE_MS,
            },
            council: if stormy {
                ConsensusOptions::STORM
            } else if fidgets && nodes > 3 {
                ConsensusOptions::DELAYED
            } else {
                ConsensusOptions::CALM
            },
            trace: false,
        };
        let may_have_outages = upheaval.is_none() && !long_absence && !lone_clock;
        match seed % 11 {
            4 if may_have_outages => usual.with_outages(),
            5 if may_have_outages => Options {
                shards: true,
                ..usual.with_outages()
            },
            // Half of the runs in which a node loses its disk.
            _ if seed % 48 == 43 => usual.with_empty_restart(),
            _ => usual,
        }
    }
}
