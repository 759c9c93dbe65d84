//! The options of a simulated run.

mod consensus;
mod draws;
mod from_seed;
mod scenarios;
mod variants;

use rkv_kv::NodeLimits;
use rkv_quorum::policy::Defaults;
use rkv_ring::discovery;
use rkv_ring::keyspace::Quorum;
use rkv_vnode::Fault;

use crate::batching::Batching;
use crate::exemptions::Exemption;

pub use consensus::ConsensusOptions;
pub(crate) use draws::Draws;
pub use scenarios::{
    CursorFault, FormatPlan, KeyspaceN, MembershipFault, Rollback, ServiceScenario, SiteScript,
    StorageBug,
};

/// The tombstone grace period. Exceeds the duration of any request, including delayed messages.
const DELETE_GRACE_MS: u64 = 3_000;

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
    /// Which replicas count in the quorum keyspaces.
    pub quorum: Quorum,
    /// Whether the network is also partitioned, and many nodes lose power at once. Neither excuses
    /// anything, as with the default settings.
    pub mass_faults: bool,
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
    /// Whether counters are consolidated continually, and faults are rare enough for that to finish.
    pub consolidations: bool,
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
    /// Whether clients also use a service that runs on Raft.
    pub raft_services: bool,
    /// Whether faults are long and come one at a time, on a network that is otherwise reliable.
    pub outages: bool,
    /// Whether every outage is a slow node.
    pub slow_nodes: bool,
    /// Whether every outage is a power failure of several nodes.
    pub power_failures: bool,
    /// A deliberately injected bug: any replica that is catching up counts in a read from all owners.
    pub catching_up_counts: bool,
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

impl Options {
    /// Returns the source of the choices that the seed makes beside these options.
    pub(crate) fn draws(&self) -> Draws {
        Draws(self.seed)
    }

    /// Returns the request defaults of the quorum keyspaces.
    pub(crate) fn request_defaults(&self) -> Defaults {
        Defaults {
            quorum: self.quorum,
            ..Defaults::default()
        }
    }

    /// Returns whether fallbacks count towards quorums.
    pub fn is_sloppy(&self) -> bool {
        self.quorum == Quorum::Sloppy
    }

    /// Returns whether every acknowledged write must survive any number of power cuts.
    pub(crate) fn survives_power_cuts(&self) -> bool {
        self.mass_faults || self.landing == Batching::Synced
    }

    /// Returns whether the membership fault takes a member's data away without a handoff.
    pub fn destroys_member(&self) -> bool {
        self.upheaval
            .is_some_and(|fault| fault != MembershipFault::Replace)
    }

    /// Returns whether the run has services, and neither crashes nor false suspicion.
    pub fn is_planned_only(&self) -> bool {
        matches!(
            self.services,
            Some(ServiceScenario::Planned | ServiceScenario::CutLink)
        )
    }

    /// Returns whether the nodes find each other through seeds.
    pub fn has_seeds(&self) -> bool {
        self.upheaval == Some(MembershipFault::EmptyRestart)
    }

    /// Returns the coordinator's limits. In half of the runs every get first reads only R owners.
    pub fn bounds(&self) -> NodeLimits {
        let usual = NodeLimits::default();
        let sparing_from = if self.draws().one_in("reads from r owners", 2) {
            0
        } else {
            usual.sparing_from
        };
        NodeLimits {
            sparing_from,
            ..usual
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
            Fault::FallbackAbsenceVotes => self.is_sloppy(),
            Fault::ReapDespiteHints => self.long_absence,
            Fault::ForcedOwnerVotes => self.upheaval.is_some(),
            Fault::ActOnOldReady => self.is_delayed(),
            Fault::OwnClockAlone => self.lone_clock,
            Fault::FirstClockTrusted => self.lone_clock && self.strong,
            Fault::ReadyByGossip => self.outages,
            Fault::VoteNotSynced | Fault::EntryNotSynced => {
                self.strong && !self.volatile && self.landing != Batching::Synced
            }
            Fault::CutoffIgnored => self.consolidations,
            Fault::PartsOutliveDelete => self.collections,
            Fault::NewReplicasCountAtOnce => self.keyspace_n == Some(KeyspaceN::Changing),
            Fault::NoStones | Fault::NumberReused | Fault::SessionForgotten => self.strong,
            _ => true,
        }
    }

    /// Returns the waivers that this run's scenario exists to cause. A sweep does not count them.
    pub fn intended_waivers(&self) -> &'static [Exemption] {
        if self.paused_purging {
            &[Exemption::PurgingPaused, Exemption::RepairsAllowed]
        } else if self.rollback == Some(Rollback::All) {
            &[Exemption::QuorumLost, Exemption::GroupLost]
        } else if self.blackouts {
            &[Exemption::QuorumLost]
        } else if self.late_clock_jumps {
            &[Exemption::ClocksSkewed]
        } else {
            &[]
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

/// Returns whether the ring may be resized. It may not if a node joins later, because that node was
/// bootstrapped with the initial number of partitions.
fn may_resize(upheaval: Option<MembershipFault>) -> bool {
    use MembershipFault::{ForceReplace, Rejoin, Replace};
    !matches!(upheaval, Some(Replace | ForceReplace | Rejoin))
}
