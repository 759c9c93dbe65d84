//! Derives the options of a simulated run from its seed.

use rkv_kv::NodeLimits;
use rkv_ring::discovery;
use rkv_vnode::Fault;

use crate::batching::Batching;

/// The tombstone grace period. Exceeds the duration of any request, including delayed messages.
const DELETE_GRACE_MS: u64 = 3_000;
/// The same in runs with long outages, where a paused node receives a message ten seconds late.
const OUTAGE_DELETE_GRACE_MS: u64 = 12_000;
/// The same in runs that check that calls apply once. Their receipts must outlast all retries.
const RECEIPT_DELETE_GRACE_MS: u64 = 120_000;

/// A directed scenario of two sites, in which a deleted key must not return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SiteScript {
    /// A writable site misses a delete, but keeps logging markers, and then sets a TTL on the key.
    UnseenDelete,
    /// The primary returns to a copy from before a delete whose tombstone the standby has reaped.
    UndoneDelete,
}

/// The configuration of one run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The source of all randomness.
    pub seed: u64,
    /// The cluster's data format over time.
    pub format: FormatPlan,
    /// The number of nodes.
    pub nodes: usize,
    /// The initial number of partitions (Q).
    pub partitions: u16,
    /// Whether the disks lose all data in a crash.
    pub volatile: bool,
    /// How the disks batch queued jobs.
    pub landing: Batching,
    /// A deliberately injected bug, which the checks should catch.
    pub fault: Fault,
    /// The same for faults that only Raft groups have; see [`crate::OUTAGE_FAULTS`].
    pub group_fault: rkv_raft::Fault,
    /// The virtual time in milliseconds at which fault injection stops and all faults are healed.
    pub trouble_ms: u64,
    /// The time after the last fault within which the cluster must converge.
    pub settle_within_ms: u64,
    /// One in this many data messages is delayed, by up to 1.5 s.
    pub late_one_in: u32,
    /// The number of keys that all clients share.
    pub keys: u32,
    /// The number of keys written to each node before it joins.
    pub own_keys: u32,
    /// One in this many client operations is a flush; 0 disables flushes.
    pub flush_one_in: u32,
    /// Whether clients use a second keyspace, which is repeatedly dropped and recreated.
    pub keyspaces: bool,
    /// Whether clients use the Raft keyspace too.
    pub strong: bool,
    /// Whether the Raft keyspace is split into shards and merged again.
    pub shards: bool,
    /// Whether the clients of the change log replace those of the Raft keyspace.
    pub changes: bool,
    /// Whether two clusters replicate their quorum keyspaces. Such a run uses only `seed`,
    /// `site_script`, `comparisons`, `feed_fault` and `trace`.
    pub sites: bool,
    /// The fixed events that replace the random clients and faults of such a run, if any.
    pub site_script: Option<SiteScript>,
    /// Whether the standby of a run with `sites` or `changes` keeps comparing its contents.
    pub comparisons: bool,
    /// Whether the nodes behave as if their data exceeded their memory.
    pub large_stores: bool,
    /// A deliberately injected bug in that replication; see [`crate::FEED_FAULTS`].
    pub feed_fault: rkv_feed::Fault,
    /// Whether every other command on the Raft keyspace is run by a Lua function.
    pub functions: bool,
    /// Whether clients use hashes of the keyspace `default`.
    pub collections: bool,
    /// Whether clients increment CRDT counters in the keyspace `default`.
    pub counters: bool,
    /// Whether clients write to a keyspace that keeps concurrent values as siblings.
    pub siblings: bool,
    /// The n of a further keyspace that clients use, if any.
    pub keyspace_n: Option<KeyspaceN>,
    /// A deliberately injected bug: only the requests specify a fixed n, so the ring reorders
    /// replica sets without handoffs.
    pub reorders_without_handoff: bool,
    /// Whether clients scan the keyspaces.
    pub scans: bool,
    /// Whether the nodes run a user-defined service, on which a client makes coverage calls.
    pub coverage_calls: bool,
    /// A deliberately injected bug in that client's cursor.
    pub cursor_fault: Option<CursorFault>,
    /// Set if the clients of user-defined services replace all others.
    pub services: Option<ServiceScenario>,
    /// Whether faults are long and come one at a time, on a network that is otherwise reliable.
    pub outages: bool,
    /// Whether every outage is a slow node.
    pub slow_nodes: bool,
    /// Whether every outage is a network partition with two nodes on one side.
    pub splits: bool,
    /// The number of zones over which the nodes are spread; 0 for none. With `splits`, every outage
    /// is the loss of a zone.
    pub zones: usize,
    /// A deliberately injected bug: shares outrank zones in a new cluster.
    pub ignores_zones: bool,
    /// Whether the last node leaves again.
    pub leaves: bool,
    /// The membership fault of this run, if any.
    pub upheaval: Option<MembershipFault>,
    /// The rollback that replaces the usual faults, if any.
    pub rollback: Option<Rollback>,
    /// In runs with seeds, whether `cluster.expect` forms the cluster.
    pub expects_nodes: bool,
    /// A deliberately injected bug in the use of seeds.
    pub discovery_fault: discovery::Fault,
    /// Whether the operator changes weights, marks crashed nodes as down and cancels handoffs.
    pub fidgets: bool,
    /// Whether the operator changes the number of partitions.
    pub resizes: bool,
    /// Whether the operator pauses transfers and limits their concurrency.
    pub pauses: bool,
    /// Whether clocks that jump are off by up to an hour.
    pub wrong_hours: bool,
    /// Whether the nemesis only skews clocks, by up to an hour. This tests a node with a wrong
    /// clock while its peers are up and have correct ones. With the Raft keyspace, nodes also
    /// boot with a wrong clock and then lead, and all clocks are stepped together.
    pub lone_clock: bool,
    /// Whether the only fault is that all clocks start far behind. Correcting them pauses purging.
    pub paused_purging: bool,
    /// A deliberately injected bug: a read ignores an expiry time that passed long ago, assuming
    /// that such values have been purged. It shows only while purging is paused.
    pub reads_rely_on_purging: bool,
    /// Whether disks fill up, reject writes and stall for seconds.
    pub disks_fail: bool,
    /// Whether nodes lose power just after they have voted in a Raft election.
    pub power_cuts_after_votes: bool,
    /// Whether all nodes lose power just after a reply of the Raft keyspace.
    pub blackouts: bool,
    /// Whether a second clock may go wrong at any time. That waives the check of TTLs in many long
    /// runs.
    pub late_clock_jumps: bool,
    /// Whether blocks are corrupted, WALs get holes, and failed syncs lose the unsynced writes.
    pub storage_faults: bool,
    /// A deliberately injected bug in the handling of those faults.
    pub storage_bug: Option<StorageBug>,
    /// Whether a node is down for so long that tombstones written meanwhile could be reaped.
    pub long_absence: bool,
    /// The tombstone grace period, in virtual milliseconds.
    pub delete_grace_ms: u64,
    /// The timing and the faults of ring consensus.
    pub council: ConsensusOptions,
    /// Whether to print every step.
    pub trace: bool,
}

/// The n of a keyspace that does not simply use the ring's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyspaceN {
    /// The keyspace keeps this n.
    Fixed(u8),
    /// An operator keeps changing it.
    Changing,
}

/// The conditions of a run with user-defined services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceScenario {
    /// Graceful restarts, joins, leaves, resizes and delays, without crashes or false suspicion.
    Planned,
    /// The same, with the usual faults and with network partitions.
    Faults,
}

/// A known bug in the cursor of a coverage call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CursorFault {
    /// The cursor steps through the partitions that the ring had when the call began.
    ByPartition,
    /// The cursor names a slot but no key.
    SlotOnly,
}

/// A known bug in the handling of storage faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageBug {
    /// The entries of a corrupt block read as missing.
    CorruptionReadAsMissing,
    /// A node with a hole in its WAL deletes its Raft data although no other node has it.
    SoleCopyDiscarded,
    /// A node keeps its state in memory after a failed sync has lost writes.
    FailedSyncIgnored,
    /// Any damage to a Raft log makes a node replace its store immediately.
    LogDamageLosesStore,
    /// A node replaces a store that is beyond repair without its peers' consent.
    StoreReplacedAtOnce,
}

impl StorageBug {
    /// All bugs.
    pub const ALL: [StorageBug; 5] = [
        StorageBug::CorruptionReadAsMissing,
        StorageBug::SoleCopyDiscarded,
        StorageBug::FailedSyncIgnored,
        StorageBug::LogDamageLosesStore,
        StorageBug::StoreReplacedAtOnce,
    ];
}

/// A restart on an older copy of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rollback {
    /// One node loses about a second.
    Recent,
    /// One node returns to a state from before the reaping of tombstones.
    Old,
    /// All nodes return to copies from slightly different moments.
    All,
}

/// The data format in which a run starts and ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FormatPlan {
    /// Format 1 throughout.
    V1,
    /// Format 1, until the operator upgrades the cluster halfway through the faults.
    Upgraded,
    /// Format 2 throughout.
    V2,
}

/// A membership fault: a change of one member other than a normal join or leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipFault {
    /// The node is force-removed while it runs.
    RemoveLive,
    /// The node crashes, is force-removed, and restarts with its old disk.
    RemoveDead,
    /// A new node replaces it by handoff.
    Replace,
    /// The node crashes, is replaced by force, and restarts with its old disk.
    ForceReplace,
    /// The node loses its disk and joins under its old name.
    Rejoin,
    /// The node's disk is restored from a backup. Once its peers notify it, it rejoins with a new
    /// incarnation, and keeps its data if that is recent enough to be merged.
    OldDisk,
    /// The node loses its disk and finds its cluster through seeds, with which it was also formed.
    EmptyRestart,
}

impl MembershipFault {
    const ALL: [MembershipFault; 6] = [
        MembershipFault::RemoveLive,
        MembershipFault::RemoveDead,
        MembershipFault::Replace,
        MembershipFault::ForceReplace,
        MembershipFault::Rejoin,
        MembershipFault::OldDisk,
    ];
}

/// The timing and the faults of ring consensus.
#[derive(Debug, Clone, Copy)]
pub struct ConsensusOptions {
    /// How long a node is silent before it is suspected.
    pub detection_ms: u64,
    /// The minimum time between two epochs.
    pub epoch_interval_ms: u64,
    /// One in this many ring messages is delayed, by up to 1.5 s.
    pub late_one_in: u32,
    /// The maximum number of effects after which a ring driver crashes, between any two of them.
    pub dies_within: u64,
    /// The minimum and maximum time until it restarts.
    pub back_ms: (u64, u64),
    /// The maximum interval between false suspicions. With `None`, only the nemesis causes them.
    pub rumour_ms: Option<u64>,
    /// Whether the operator keeps staging and clearing changes, so that there is always an epoch to
    /// decide.
    pub unrest: bool,
}

impl ConsensusOptions {
    /// The default conditions.
    pub const CALM: ConsensusOptions = ConsensusOptions {
        detection_ms: 700,
        epoch_interval_ms: 300,
        late_one_in: 100,
        dies_within: 4_000,
        back_ms: (200, 3_000),
        rumour_ms: None,
        unrest: false,
    };

    /// Messages about handoffs are delayed, while the operator keeps cancelling and restarting
    /// handoffs.
    pub const DELAYED: ConsensusOptions = ConsensusOptions {
        late_one_in: 4,
        ..ConsensusOptions::CALM
    };

    /// A storm: an acceptor restarts between its promise and the accept request, and old ballots
    /// arrive after new ones. Only these conditions reveal a Paxos promise that is not kept.
    pub const STORM: ConsensusOptions = ConsensusOptions {
        detection_ms: 300,
        epoch_interval_ms: 100,
        late_one_in: 2,
        dies_within: 40,
        back_ms: (10, 300),
        rumour_ms: Some(300),
        unrest: true,
    };
}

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
    /// clients of counters and siblings. Five nodes have sides with every number of a key's owners.
    pub fn with_splits(self) -> Options {
        Options {
            splits: true,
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
    /// have zones of two, two and one nodes, and odd seeds two zones of three.
    pub fn with_zone_losses(self) -> Options {
        let (nodes, zones) = if self.seed.is_multiple_of(2) {
            (5, 3)
        } else {
            (6, 2)
        };
        Options {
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
            // All nodes are killed at once.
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
        let rollback = match self.seed % 13 {
            2 => Rollback::All,
            1 | 5 | 9 => Rollback::Old,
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
            counters: self.counters || self.seed.is_multiple_of(3),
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

    /// Returns whether the membership fault takes a member's data away without a handoff.
    pub fn destroys_member(&self) -> bool {
        destroys_data(self.upheaval)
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

    /// Returns the run of the same seed with user-defined services. Even seeds have only planned
    /// changes. Of the other options, it keeps `fault` and `trace`.
    pub fn with_services(self) -> Options {
        let seed = self.seed;
        let with_faults = Options {
            services: Some(ServiceScenario::Faults),
            fault: self.fault,
            large_stores: self.large_stores,
            trace: self.trace,
            nodes: 3 + (seed / 6 % 3) as usize,
            partitions: if seed % 11 < 3 { 16 } else { 8 },
            trouble_ms: 14_000,
            late_one_in: if seed % 13 < 3 { 20 } else { 200 },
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
        Options {
            services: Some(ServiceScenario::Planned),
            nodes: [3, 4, 5, 2, 3, 4, 1][(seed / 2 % 7) as usize],
            delete_grace_ms: RECEIPT_DELETE_GRACE_MS,
            disks_fail: false,
            ..with_faults
        }
    }

    /// Returns whether the run has services, and neither crashes nor false suspicion.
    pub fn is_planned_only(&self) -> bool {
        self.services == Some(ServiceScenario::Planned)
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

    /// Returns whether the nodes find each other through seeds.
    pub fn has_seeds(&self) -> bool {
        self.upheaval == Some(MembershipFault::EmptyRestart)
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

    /// Returns the coordinator's limits. In half of the runs every get first reads only R owners.
    pub fn bounds(&self) -> NodeLimits {
        let usual = NodeLimits::default();
        let sparing_from = if self.seed / 8 % 2 == 1 {
            0
        } else {
            usual.sparing_from
        };
        NodeLimits {
            sparing_from,
            ..usual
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

    /// Returns whether this run can expose `fault`. For example, a lost promise needs a storm, a
    /// reused identity a restored disk, and trust in the local clock correct peers.
    pub fn may_show(&self, fault: Fault) -> bool {
        match fault {
            Fault::PromiseNotPersisted => self.is_stormy(),
            Fault::DeadIdentityReused => {
                self.upheaval == Some(MembershipFault::OldDisk) || self.rollback.is_some()
            }
            Fault::ReapDespiteHints => self.long_absence,
            Fault::ForcedOwnerVotes => self.upheaval.is_some(),
            Fault::ActOnOldReady => self.is_delayed(),
            Fault::OwnClockAlone => self.lone_clock,
            Fault::FirstClockTrusted => self.lone_clock && self.strong,
            Fault::ReadyByGossip => self.outages,
            Fault::VoteNotSynced | Fault::EntryNotSynced => {
                self.strong && !self.volatile && self.landing != Batching::Synced
            }
            Fault::PartsOutliveDelete => self.collections,
            Fault::NewReplicasCountAtOnce => self.keyspace_n == Some(KeyspaceN::Changing),
            Fault::NoStones | Fault::NumberReused | Fault::SessionForgotten => self.strong,
            _ => true,
        }
    }

    /// Returns whether ring consensus runs under [`ConsensusOptions::DELAYED`].
    pub fn is_delayed(&self) -> bool {
        self.fidgets && self.council.late_one_in == ConsensusOptions::DELAYED.late_one_in
    }

    /// Returns whether ring consensus runs under [`ConsensusOptions::STORM`].
    pub fn is_stormy(&self) -> bool {
        self.council.unrest
    }
}

fn destroys_data(upheaval: Option<MembershipFault>) -> bool {
    upheaval.is_some_and(|fault| fault != MembershipFault::Replace)
}

/// Returns whether the ring may be resized. It may not if a node joins later, because that node was
/// bootstrapped with the initial number of partitions.
fn may_resize(upheaval: Option<MembershipFault>) -> bool {
    use MembershipFault::{ForceReplace, Rejoin, Replace};
    !matches!(upheaval, Some(Replace | ForceReplace | Rejoin))
}
