//! Turns a run into one with a particular workload or kind of fault.

use rkv_ring::keyspace::Quorum;
use rkv_storage::Durability;

use super::{
    ConsensusOptions, DELETE_GRACE_MS, FormatPlan, KeyspaceN, MembershipFault, Options, Rollback,
    ServiceScenario, SiteScript, may_resize,
};
use crate::batching::Batching;

/// The tombstone grace period in runs with long outages, where a paused node receives a message ten
/// seconds late.
const OUTAGE_DELETE_GRACE_MS: u64 = 12_000;
/// The same in runs that check that calls apply once. Their receipts must outlast all retries.
const RECEIPT_DELETE_GRACE_MS: u64 = 120_000;

impl Options {
    /// Returns the same run on five to seven nodes with the default quorums and durability, and
    /// with partitions and power failures in addition to the usual faults. No disk is lost.
    pub fn with_defaults(self) -> Options {
        Options {
            mass_faults: true,
            quorum: Quorum::default(),
            landing: match Durability::default() {
                Durability::Always => Batching::Synced,
                Durability::Batch | Durability::Os => Batching::Together,
            },
            nodes: self.draws().pick("nodes with defaults", &[5, 5, 6, 7]),
            format: FormatPlan::V2,
            trouble_ms: 24_000,
            delete_grace_ms: DELETE_GRACE_MS,
            volatile: false,
            upheaval: None,
            outages: false,
            lone_clock: false,
            long_absence: false,
            ..self
        }
    }

    /// Returns the same run with long outages in place of all other faults, and with few requests
    /// beside those to the Raft keyspace.
    pub fn with_outages(self) -> Options {
        Options {
            outages: true,
            strong: true,
            scans: true,
            trouble_ms: 29_000,
            delete_grace_ms: OUTAGE_DELETE_GRACE_MS,
            collections: false,
            counters: false,
            siblings: false,
            keyspace_n: None,
            upheaval: None,
            fidgets: false,
            resizes: false,
            lone_clock: false,
            disks_fail: false,
            long_absence: false,
            council: ConsensusOptions::CALM,
            ..self
        }
    }

    /// Returns the same run with long network partitions in place of all other faults, and with
    /// sloppy clients of counters and siblings. Five nodes have sides with every number of a key's
    /// owners.
    pub fn with_splits(self) -> Options {
        Options {
            splits: true,
            quorum: Quorum::Sloppy,
            zones: 0,
            nodes: 5,
            counters: true,
            siblings: true,
            strong: false,
            shards: false,
            scans: false,
            volatile: false,
            leaves: false,
            pauses: false,
            keyspaces: false,
            flush_one_in: 0,
            ..self.with_outages()
        }
    }

    /// Returns the same run with the loss of whole zones in place of all other faults. Even seeds
    /// have zones of two, two and one nodes, and odd seeds two zones of three and sloppy quorums.
    pub fn with_zone_losses(self) -> Options {
        let (nodes, zones, quorum) = if self.seed.is_multiple_of(2) {
            (5, 3, Quorum::default())
        } else {
            (6, 2, Quorum::Sloppy)
        };
        Options {
            quorum,
            nodes,
            zones,
            format: FormatPlan::V2,
            ..self.with_splits()
        }
    }

    /// Returns the same run with the Raft keyspace, and with clock faults in place of the usual
    /// ones.
    pub fn with_clock_faults(self) -> Options {
        Options {
            lone_clock: true,
            strong: true,
            outages: false,
            upheaval: None,
            long_absence: false,
            disks_fail: false,
            council: ConsensusOptions::CALM,
            ..self
        }
    }

    /// Returns the same run with one slow node at a time in place of all other faults.
    pub fn with_slow_nodes(self) -> Options {
        Options {
            slow_nodes: true,
            splits: false,
            quorum: self.quorum,
            nodes: self.nodes,
            collections: true,
            coverage_calls: true,
            scans: true,
            format: FormatPlan::V2,
            trouble_ms: 24_000,
            council: ConsensusOptions {
                dies_within: u64::MAX,
                ..ConsensusOptions::CALM
            },
            ..self.with_splits()
        }
    }

    /// Returns the same run with power failures of several nodes in place of all other faults. Its
    /// writes are sloppy and not synced, so that replicas must be rebuilt.
    pub fn with_power_failures(self) -> Options {
        Options {
            power_failures: true,
            quorum: Quorum::Sloppy,
            landing: Batching::Together,
            slow_nodes: false,
            nodes: 5,
            coverage_calls: false,
            trouble_ms: 30_000,
            ..self.with_slow_nodes()
        }
    }

    /// Returns a long run with few faults, whose counters are consolidated again and again. A
    /// consolidation takes about ten seconds, for which the usual faults leave no time.
    pub fn with_consolidations(self) -> Options {
        Options {
            counters: true,
            consolidations: true,
            trouble_ms: 45_000,
            nodes: 3 + self.draws().below("nodes with consolidations", 2) as usize,
            own_keys: 1,
            quorum: self.quorum,
            fault: self.fault,
            trace: self.trace,
            ..Options::plain(self.seed)
        }
    }

    /// Returns the same run with one forward step of all clocks in place of the usual faults.
    pub fn with_paused_purging(self) -> Options {
        Options {
            paused_purging: true,
            strong: false,
            shards: false,
            volatile: false,
            flush_one_in: 0,
            ..self.with_clock_faults()
        }
    }

    /// Returns the same run on durable disks, with storage faults in addition to all others.
    pub fn with_storage_faults(self) -> Options {
        Options {
            storage_faults: true,
            keyspace_n: None,
            volatile: false,
            // A lost replica counts as rebuilt after six seconds at the earliest.
            trouble_ms: self.trouble_ms.max(20_000),
            ..self
        }
    }

    /// Returns the same run with nodes that list each other as seeds, and with an empty restart as
    /// its membership fault.
    pub fn with_empty_restart(self) -> Options {
        Options {
            upheaval: Some(MembershipFault::EmptyRestart),
            nodes: self.nodes.min(4),
            own_keys: 0,
            // All nodes are killed simultaneously.
            volatile: false,
            trouble_ms: 24_000,
            outages: false,
            leaves: false,
            fidgets: false,
            lone_clock: false,
            long_absence: false,
            council: ConsensusOptions::CALM,
            keyspace_n: None,
            ..self
        }
    }

    /// Returns the same run with a rollback and a second fault in place of the usual faults.
    pub fn with_rollbacks(self) -> Options {
        let rollback = match self.draws().below("rollback", 13) {
            0 => Rollback::All,
            1..4 => Rollback::Old,
            _ => Rollback::Recent,
        };
        // A change of the ring restarts reaping, and the copies of all nodes must not straddle one.
        let may_change_ring = rollback == Rollback::Recent;
        Options {
            rollback: Some(rollback),
            nodes: self.nodes.min(4),
            trouble_ms: if rollback == Rollback::Old {
                28_000
            } else {
                14_000
            },
            shards: self.shards && may_change_ring,
            keyspaces: self.keyspaces && may_change_ring,
            flush_one_in: if may_change_ring {
                self.flush_one_in
            } else {
                0
            },
            format: if may_change_ring {
                self.format
            } else {
                FormatPlan::V2
            },
            counters: self.counters || self.draws().one_in("counters in a rollback", 3),
            // A rollback is recognised only if a peer that has seen later writes can be reached.
            late_one_in: u32::MAX,
            council: ConsensusOptions {
                dies_within: u64::MAX,
                ..ConsensusOptions::CALM
            },
            delete_grace_ms: DELETE_GRACE_MS,
            own_keys: 0,
            lone_clock: false,
            volatile: false,
            leaves: false,
            fidgets: false,
            pauses: false,
            resizes: false,
            keyspace_n: None,
            ..self.with_clock_faults()
        }
    }

    /// Returns the same run with a keyspace of this n, and without the faults that destroy more
    /// data than it tolerates.
    pub fn with_keyspace_n(self, n: KeyspaceN) -> Options {
        let is_tolerated = n == KeyspaceN::Fixed(2) || !self.destroys_member();
        Options {
            keyspace_n: Some(n),
            volatile: false,
            upheaval: self.upheaval.filter(|_| is_tolerated),
            storage_faults: false,
            ..self
        }
    }

    /// Returns the same run with the clients of the change log, on durable disks.
    pub fn with_changes(self) -> Options {
        Options {
            changes: true,
            strong: true,
            format: FormatPlan::V2,
            volatile: false,
            scans: false,
            collections: false,
            counters: false,
            siblings: false,
            keyspace_n: None,
            trouble_ms: self.trouble_ms.max(20_000),
            ..self
        }
    }

    /// Returns the same run with a bank on Raft, and with few other clients.
    pub fn with_raft_services(self) -> Options {
        Options {
            raft_services: true,
            strong: true,
            format: FormatPlan::V2,
            delete_grace_ms: RECEIPT_DELETE_GRACE_MS,
            shards: false,
            collections: false,
            counters: false,
            siblings: false,
            scans: false,
            keyspace_n: None,
            long_absence: false,
            coverage_calls: false,
            own_keys: 0,
            ..self
        }
    }

    /// Returns the run of the same seed with user-defined services. Even seeds have only planned
    /// changes. Of the other options, it keeps `fault` and `trace`.
    pub fn with_services(self) -> Options {
        let (seed, draws) = (self.seed, self.draws());
        let with_faults = Options {
            services: Some(ServiceScenario::Faults),
            fault: self.fault,
            large_stores: self.large_stores,
            trace: self.trace,
            nodes: draws.pick("service nodes", &[3, 4, 5]),
            partitions: if draws.ratio("more partitions", 3, 11) {
                16
            } else {
                8
            },
            trouble_ms: 14_000,
            late_one_in: if draws.ratio("late calls", 3, 13) {
                20
            } else {
                200
            },
            delete_grace_ms: DELETE_GRACE_MS,
            own_keys: 0,
            zones: 0,
            upheaval: None,
            lone_clock: false,
            long_absence: false,
            ..Options::crowd(seed, self.nodes, self.partitions)
        };
        if seed % 2 == 1 {
            return with_faults;
        }
        let cut_link = Options {
            services: Some(ServiceScenario::CutLink),
            delete_grace_ms: RECEIPT_DELETE_GRACE_MS,
            disks_fail: false,
            ..with_faults
        };
        if draws.one_in("cut link", 5) {
            return cut_link;
        }
        Options {
            services: Some(ServiceScenario::Planned),
            nodes: draws.pick("planned nodes", &[1, 2, 3, 3, 4, 4, 5]),
            ..cut_link
        }
    }

    /// Returns the run of the same seed with two sites.
    pub fn with_sites(self) -> Options {
        Options {
            sites: true,
            ..self
        }
    }

    /// Returns the run of the same seed with two sites that play `script`.
    pub fn with_site_script(self, script: SiteScript) -> Options {
        Options {
            site_script: Some(script),
            ..self.with_sites()
        }
    }

    /// Returns the same run with a standby that keeps comparing its contents, if it has one.
    pub fn with_comparisons(self) -> Options {
        Options {
            comparisons: true,
            ..self
        }
    }

    /// Returns the same run with coverage calls and resizes, and without the slow Raft keyspace.
    pub fn with_coverage_calls(self) -> Options {
        Options {
            coverage_calls: true,
            strong: false,
            shards: false,
            ..self.resizing()
        }
    }

    /// Returns the same run in format 1 throughout.
    pub fn in_format_1(self) -> Options {
        Options {
            format: FormatPlan::V1,
            functions: false,
            ..self
        }
    }

    /// Returns the same run with ring resizing, if its membership fault allows that.
    pub fn resizing(self) -> Options {
        Options {
            resizes: may_resize(self.upheaval),
            ..self
        }
    }

    /// Returns a run in which `nodes` nodes join concurrently and only the network has faults.
    pub fn crowd(seed: u64, nodes: usize, partitions: u16) -> Options {
        Options {
            nodes,
            partitions,
            volatile: false,
            format: FormatPlan::V2,
            own_keys: 1,
            strong: false,
            scans: false,
            outages: false,
            resizes: false,
            collections: false,
            counters: false,
            siblings: false,
            keyspace_n: None,
            late_one_in: 200,
            council: ConsensusOptions::CALM,
            ..Options::of_seed(seed)
        }
    }

    /// Returns this run with the Raft keyspace, and with power cuts just after votes.
    pub fn with_election_faults(self) -> Options {
        Options {
            strong: true,
            power_cuts_after_votes: true,
            ..self
        }
    }

    /// Returns this run with the Raft keyspace, and with power cuts of all nodes just after replies.
    pub fn with_blackouts(self) -> Options {
        Options {
            strong: true,
            blackouts: true,
            ..self
        }
    }

    /// Returns this run with storage faults, the Raft keyspace, and several wrong clocks at any time.
    pub fn with_late_clock_jumps(self) -> Options {
        Options {
            strong: true,
            late_clock_jumps: true,
            ..self.with_storage_faults()
        }
    }
}
