//! Simulates a whole cluster in one thread, from one seed.
//!
//! The state machines are those of the server. The network, the disks, the clocks, gossip and the
//! faults are generated from the seed, so the same seed gives the same run and the same trace
//! digest.
//!
//! In reading order:
//!
//! - [`options`]: the configuration that a seed selects
//! - [`world`]: the cluster, its network, its clients and the nemesis
//! - [`node`]: one node; [`strong`]: its Raft groups
//! - [`links`]: cuts and bandwidth between nodes
//! - [`disk`]: what survives a crash; [`batching`]: which writes are persisted together
//! - [`history`], [`collections`], [`commands`]: client operations on strings, on hashes and on the
//!   Raft keyspace
//! - `services`: user-defined services and their history
//! - [`check`]: the invariants, one per file
//! - [`coverage`]: the events that a long run must cover
//! - [`exemptions`]: how often checks did not apply
//! - [`sweep`]: many runs in parallel; [`summary`]: their totals

// Only selects the features of other dependencies.
use rkv_test_features as _;

pub mod batching;
mod changes;
pub mod check;
pub mod collections;
pub mod commands;
pub mod coverage;
pub mod disk;
pub mod exemptions;
pub mod history;
pub mod links;
pub mod node;
pub mod options;
mod services;
pub mod strong;
pub mod summary;
pub mod sweep;
pub mod world;

pub use options::{
    ConsensusOptions, CursorFault, FormatPlan, KeyspaceN, Options, ServiceScenario, SiteScript,
    StorageBug,
};
pub use world::{Outcome, World};

use rkv_vnode::Fault;

/// Every fault that the checks must catch.
pub const FAULTS: [Fault; 23] = [
    Fault::OverwriteInsteadOfMerge,
    Fault::AckBeforeForward,
    Fault::DeleteSourceEarly,
    Fault::EmptiedCopyVotes,
    Fault::HintToOldOwner,
    Fault::ExpireRewritesValue,
    Fault::FloorNotAppliedAtOpening,
    Fault::MergeIgnoresFloor,
    Fault::FloorOfOneClock,
    Fault::MajoritySkipped,
    Fault::HintAckedBeforeSync,
    Fault::ReapByAgeAlone,
    Fault::FallbackAbsenceVotes,
    Fault::GetNeverHedges,
    Fault::TimeoutStartsOnArrival,
    Fault::MergeIntoLeftover,
    Fault::DeadIdentityReused,
    Fault::ReapDespiteHints,
    Fault::UntriedTakenForDead,
    Fault::OwnClockAlone,
    Fault::PartsOutliveDelete,
    Fault::NewReplicasCountAtOnce,
    Fault::BatchStoresFirstPutOnly,
];

/// Faults of Raft groups that the checks must catch.
pub const STRONG_FAULTS: [Fault; 6] = [
    Fault::EntryNotSynced,
    Fault::NoStones,
    Fault::NumberReused,
    Fault::SessionForgotten,
    Fault::ReadyByGossip,
    Fault::FirstClockTrusted,
];

/// Faults of Raft groups that the checks must catch in runs with long outages.
pub const OUTAGE_FAULTS: [rkv_raft::Fault; 4] = [
    rkv_raft::Fault::BlockedStayWithOldLeader,
    rkv_raft::Fault::PopWithoutClaim,
    rkv_raft::Fault::NoRelay,
    rkv_raft::Fault::FullStoreBlocksGroup,
];

/// Faults of the change log, each with the invariant that must catch it in runs with `--changes`.
pub const CHANGE_FAULTS: [(rkv_raft::Fault, &str); 6] = [
    (rkv_raft::Fault::MergeDropsChanges, "30 changes"),
    (rkv_raft::Fault::TimeClosedInMemory, "31 closed time"),
    (rkv_raft::Fault::UnacknowledgedTrimmed, "32 retained"),
    (rkv_raft::Fault::MirrorPositionIgnored, "33 mirror"),
    (rkv_raft::Fault::FenceIgnored, "34 switchover"),
    (rkv_raft::Fault::CopyReplacedInPlace, "35 last copy"),
];

/// Faults of the log of quorum keyspaces, which the checks must catch in runs with `--sites`.
pub const FEED_FAULTS: [rkv_feed::Fault; 2] = [
    rkv_feed::Fault::NoStandbyHorizon,
    rkv_feed::Fault::NoPrimaryHorizon,
];

/// Faults of that log that few random runs expose, each with the script that must expose it.
pub const SCRIPTED_FEED_FAULTS: [(rkv_feed::Fault, SiteScript); 2] = [
    (rkv_feed::Fault::NoEchoHorizon, SiteScript::UnseenDelete),
    (rkv_feed::Fault::ForkMerged, SiteScript::UndoneDelete),
];

/// Faults of the comparison of two sites, which the checks must catch with `--comparisons`.
pub const COMPARISON_FAULTS: [rkv_feed::Fault; 3] = [
    rkv_feed::Fault::NeverCompared,
    rkv_feed::Fault::ComparedWithoutCatchUp,
    rkv_feed::Fault::ReapedEntriesAccepted,
];

/// Faults of user-defined services, each with the invariant that must catch it in runs with
/// `--services`.
pub const SERVICE_FAULTS: [(Fault, &str); 14] = [
    (Fault::ReplyBeforeMajority, "50 output gate"),
    (Fault::ExecuteUnsettled, "50 output gate"),
    (Fault::FallbackStoresNothing, "50 output gate"),
    (Fault::ClaimWithoutGrants, "51 one executor"),
    (Fault::SkippedOwnerNotAsked, "51 one executor"),
    (Fault::GrantBeforeBatchesFinish, "52 exactly once"),
    (Fault::ReceiptIgnored, "52 exactly once"),
    (Fault::MessageDeletedUndelivered, "53 at least once"),
    (Fault::StaleActivation, "54 cache"),
    (Fault::HandlerUnderLock, "55 isolation"),
    (Fault::ClaimNotRelayed, "51 one executor"),
    (Fault::MessagesShareOneWindow, "55 isolation"),
    (Fault::TimerFromJobStart, "60 timers"),
    (Fault::AbortsNotRecorded, "61 aborts"),
];

/// Faults of services on Raft, each with the invariant that must catch it in runs with
/// `--raft-services`.
pub const RAFT_SERVICE_FAULTS: [(Fault, &str); 6] = [
    (Fault::ReceiptIgnored, "62 raft calls"),
    (Fault::MessageCursorIgnored, "63 once"),
    (Fault::MessagesUnordered, "63 once"),
    (Fault::OutputsBeforeCommit, "63 once"),
    (Fault::MessageDeletedUndelivered, "63 once"),
    (Fault::ExecutorSurvivesReset, "64 raft cache"),
];

/// Faults that show in few runs, or only in a directed scenario.
pub const RARE_FAULTS: [Fault; 6] = [
    Fault::CutoffIgnored,
    Fault::VoteNotSynced,
    Fault::ResumeByCursorAlone,
    Fault::PromiseNotPersisted,
    Fault::ForcedOwnerVotes,
    Fault::DriftCheckOnMerges,
];

/// Faults that directed tests of `rkv-ring` and `rkv-vnode` expose. Very few seeds do, so no sweep
/// searches for one.
pub const DIRECTED_FAULTS: [Fault; 2] = [Fault::ActOnOldReady, Fault::SkippedOwnerNotAsked];

/// Returns the fault with this name, or `None` if it is unknown or one of [`OUTAGE_FAULTS`].
pub fn fault_named(name: &str) -> Option<Fault> {
    let mut all = FAULTS
        .into_iter()
        .chain(STRONG_FAULTS)
        .chain(RARE_FAULTS)
        .chain(DIRECTED_FAULTS)
        .chain(SERVICE_FAULTS.map(|(fault, _)| fault))
        .chain(RAFT_SERVICE_FAULTS.map(|(fault, _)| fault));
    all.find(|fault| format!("{fault:?}") == name)
}
