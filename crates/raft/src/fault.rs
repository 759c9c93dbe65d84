//! Known faults that a simulator can switch on, to show that its checks catch them.

/// A fault built in on purpose. Programs run with [`Fault::None`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fault {
    /// As it should be.
    #[default]
    None,
    /// A vote counts before it survives a power cut.
    VoteNotSynced,
    /// Entries count before they survive a power cut.
    EntryNotSynced,
    /// A leader reads without asking whether it still leads.
    ReadWithoutBarrier,
    /// A replica that leaves is forgotten, and made anew by the next message to it. For the carrier to commit.
    NoStones,
    /// A store that is added again gets the number that it had.
    NumberReused,
    /// A command that was carried out is carried out again when it comes again. For the carrier to commit.
    SessionForgotten,
    /// After a split the new group knows nothing of the commands before it. For the carrier to commit.
    SessionNotSplit,
    /// A founder that has voted already begins without that vote. For the carrier to commit.
    VoteOverwritten,
    /// Who founds a group is taken from the members when a split is applied. For the carrier to commit.
    FoundersAtApply,
    /// A group that waits to be taken in opens again without asking. For the carrier to commit.
    SealForgotten,
    /// A blocked request times out without confirming leadership or recording its reply.
    EmptyWaitWithoutBarrier,
    /// A coordinator keeps sending blocked requests to a leader that does not respond.
    BlockedStayWithOldLeader,
    /// A node that cannot reach the leader neither relays its requests nor reports the outage.
    NoRelay,
    /// A full store rejects the group's log writes, and the leader accepts new data regardless.
    FullStoreBlocksGroup,
}
