//! Deliberate bugs that a simulator can enable to prove that its checks detect them.

/// A deliberate bug. Production code uses [`Fault::None`]. Some are implemented by the driver
/// rather than by this crate.
///
/// Only builds with debug assertions contain the bugs. Other builds panic if one is selected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fault {
    /// Correct behaviour.
    #[default]
    None,
    /// A vote takes effect before it is durable.
    VoteNotSynced,
    /// Entries are acknowledged before they are durable.
    EntryNotSynced,
    /// A leader serves reads without confirming its leadership.
    ReadWithoutBarrier,
    /// A new leader does not wait for its predecessor's lease to expire.
    LeaseNotAwaited,
    /// A leader ignores all replies below the match index, and a restarted replica votes without
    /// consulting its peers.
    RollbackUnnoticed,
    /// The driver keeps no tombstone of a removed replica, so the next message recreates it.
    NoStones,
    /// A store that is added again gets its previous replica number.
    NumberReused,
    /// The driver executes a retried command again.
    SessionForgotten,
    /// The driver does not copy the sessions to the new group in a split.
    SessionNotSplit,
    /// The driver discards a vote that a replica cast before it was bootstrapped.
    VoteOverwritten,
    /// The driver takes a new group's initial members from the configuration at the time a split is
    /// applied.
    FoundersAtApply,
    /// The driver reopens a group that is sealed for a merge without asking for the outcome.
    SealForgotten,
    /// A blocked request times out without confirming leadership or recording its reply.
    EmptyWaitWithoutBarrier,
    /// A coordinator keeps sending blocked requests to a leader that does not respond.
    BlockedStayWithOldLeader,
    /// A leader serves a blocked request without confirming that its client is still connected.
    PopWithoutClaim,
    /// A node that cannot reach the leader neither relays its requests nor reports the outage.
    NoRelay,
    /// A full store rejects the group's log writes, and the leader accepts new data regardless.
    FullStoreBlocksGroup,
    /// A leader serves local reads without a lease.
    LocalReadWithoutLease,
    /// A merge drops the change records of the absorbed shard.
    MergeDropsChanges,
    /// A leader tells readers of the change log that a time is closed without committing an entry.
    TimeClosedInMemory,
    /// A leader trims the change log regardless of its consumers.
    UnacknowledgedTrimmed,
    /// A mirror applies a step without comparing its position.
    MirrorPositionIgnored,
    /// A fenced shard accepts writes.
    FenceIgnored,
    /// A leader hides the branches of its history from readers of the change log.
    ForkUnnoticed,
    /// A standby deletes its copy of a keyspace before it takes the next.
    CopyReplacedInPlace,
    /// A leader replies to a write without publishing a new read handle.
    HandleKeptAfterWrite,
    /// The reads in progress on a replaced handle do not learn which slots were written.
    HandleMissesWrites,
    /// A read handle outlasts the leadership.
    HandleKeptAfterLeadership,
    /// The read handle of a sole voter outlasts the addition of voters.
    HandleKeptAfterMemberChange,
    /// A read handle stays while committed entries wait to be applied.
    HandleKeptBehindCommit,
    /// A split does not revoke the read handle.
    HandleKeptAfterSplit,
    /// A shard that is sealed for a merge keeps its read handle.
    HandleKeptAfterSeal,
    /// A flush does not revoke the read handle.
    HandleKeptAfterFlush,
    /// A read handle outlasts its replica.
    HandleKeptAfterClose,
    /// A read handle outlasts a change of the node's settings.
    HandleKeptAfterSettings,
    /// A local read is accepted although the store has failed a read meanwhile.
    HandleKeptAfterFailedRead,
    /// A local read relies on a round of heartbeats that started before it arrived.
    EarlierRoundShared,
    /// A service's executor carries on after the leader has rejected one of its steps, or has
    /// appended another write.
    ExecutorSurvivesReset,
    /// A service sends messages and starts futures before their command is committed.
    OutputsBeforeCommit,
}

rkv_ring::gate_injected_bugs!(Fault);
