//! Known bugs that the simulator can inject to prove that its checks detect them.

/// A deliberately injected bug. Real nodes run with [`Fault::None`]; the simulator verifies that
/// each of the others is detected.
///
/// Only builds with debug assertions contain the bugs. Other builds panic if one is selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fault {
    /// Correct behaviour.
    #[default]
    None,
    /// A Paxos acceptor replies before its promise is on disk.
    PromiseNotPersisted,
    /// A handoff target overwrites entries instead of merging them.
    OverwriteInsteadOfMerge,
    /// A handoff source acknowledges a write before the target has it.
    AckBeforeForward,
    /// A handoff resumes where the previous session stopped and ignores the writes in between.
    ResumeByCursorAlone,
    /// A handoff source drops its replica before the new owner is known to have all entries.
    DeleteSourceEarly,
    /// A replica that restarted empty counts towards read quorums.
    EmptiedCopyVotes,
    /// Hints are delivered to the nodes that owned the partition when the hint was written.
    HintToOldOwner,
    /// `EXPIRE` rewrites the value that it read, together with the expiry time.
    ExpireRewritesValue,
    /// A newly opened replica exposes entries below its flush watermarks.
    FloorNotAppliedAtOpening,
    /// Entries from other replicas are merged even if they are below the flush watermark.
    MergeIgnoresFloor,
    /// A flush takes its watermark from the coordinator's clock and ignores other nodes'
    /// timestamps.
    FloorOfOneClock,
    /// A ring is treated as chosen although no majority has accepted it.
    MajoritySkipped,
    /// A readiness report counts for any attempt of its handoff, and the target trusts the ring
    /// without checking its own state.
    ActOnOldReady,
    /// A node that became an owner without a handoff counts towards quorums immediately.
    ForcedOwnerVotes,
    /// Hints are acknowledged before they are on disk.
    HintAckedBeforeSync,
    /// Tombstones are reaped although members are down and hints are held for them or by them.
    ReapDespiteHints,
    /// Tombstones are reaped as soon as they are old enough.
    ReapByAgeAlone,
    /// A fallback without a hint for a key votes that the key does not exist.
    FallbackAbsenceVotes,
    /// A get never sends hedged requests to the owners that it skipped.
    GetNeverHedges,
    /// A put's timeout counts from its arrival, although its client may have given it up by then.
    TimeoutStartsOnArrival,
    /// A dropped replica leaves its entries behind, and a later handoff merges into them.
    MergeIntoLeftover,
    /// Entries from other replicas are discarded if their timestamp is too far ahead of the local
    /// clock.
    DriftCheckOnMerges,
    /// A node restored from an old disk image keeps its previous identity, and trusts its replicas.
    DeadIdentityReused,
    /// A starting node treats every peer as down until it receives a message from it.
    UntriedTakenForDead,
    /// Hash fields that were written before their key was deleted remain visible.
    PartsOutliveDelete,
    /// A node expires keys by its own clock although its peers have found that clock to be wrong.
    OwnClockAlone,
    /// Requests use a keyspace's new n before its replicas have the earlier writes.
    NewReplicasCountAtOnce,
    /// A peer counts as reachable while gossip reports it up, even if it replies to no probe.
    ReadyByGossip,
    /// The Raft groups trust a node's first clock reading without comparing it with the peers'.
    FirstClockTrusted,
    /// A Raft replica votes before the vote is synced to disk.
    VoteNotSynced,
    /// A Raft replica acknowledges log entries before they are synced to disk.
    EntryNotSynced,
    /// A Raft leader serves reads without confirming that it is still the leader.
    ReadWithoutBarrier,
    /// A store keeps no tombstones for removed Raft replicas.
    NoStones,
    /// A store that is added to a Raft group again reuses its previous voter ID.
    NumberReused,
    /// A Raft group applies a retried command twice.
    SessionForgotten,
    /// A node acknowledges all puts of a batch, but stores only the first.
    BatchStoresFirstPutOnly,
    /// A service's reply does not wait for the batches of earlier commands.
    ReplyBeforeMajority,
    /// An owner executes commands on entries that no majority may have.
    ExecuteUnsettled,
    /// An owner becomes the executor without waiting for the other owners.
    ClaimWithoutGrants,
    /// An executor gives up its role while its batches are in flight.
    GrantBeforeBatchesFinish,
    /// An executor never asks the owners that were down during its claim.
    SkippedOwnerNotAsked,
    /// A handler executes a repeated message or request again.
    ReceiptIgnored,
    /// A message is deleted although its delivery has failed.
    MessageDeletedUndelivered,
    /// A handler stays active although its cache may be wrong.
    StaleActivation,
    /// A handler runs under its actor's lock.
    HandlerUnderLock,
    /// A fallback acknowledges a service's batch without storing it.
    FallbackStoresNothing,
    /// An owner skips one that it cannot reach, although a third owner reaches both.
    ClaimNotRelayed,
    /// A message waits for those to other partitions.
    MessagesShareOneWindow,
    /// A timer's delay counts from the start of its command.
    TimerFromJobStart,
    /// A node does not record the timers and messages that it runs.
    AbortsNotRecorded,
    /// A Raft service stores a page of messages that it has stored before.
    MessageCursorIgnored,
    /// A Raft service orders equal due times by their arrival, which a new leader does not know.
    MessagesUnordered,
    /// A Raft service sends messages before their command is committed.
    OutputsBeforeCommit,
    /// A Raft service keeps its cache and its schedule after a step that was not appended.
    ExecutorSurvivesReset,
    /// Nodes keep writing the elements of a counter that a consolidation has already read.
    CutoffIgnored,
}

rkv_ring::gate_injected_bugs!(Fault);
