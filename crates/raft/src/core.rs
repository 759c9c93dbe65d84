//! The adapter for `noraft`, the Raft core that implements elections, log matching and commitment.
//!
//! The core knows nothing of entry payloads, time or the disk, and treats an appended entry as
//! durable immediately. [`crate::Group`] handles all of these. No other file uses the core's types,
//! so the core can be replaced here.

use noraft::{
    ClusterConfig, Log, LogEntries, LogEntry, LogIndex, LogPosition, Message, Node, NodeId, Role,
    Term,
};

use crate::id::Position;
use crate::members::Members;
use crate::record::{SnapshotMeta, Vote};

/// A log entry without its payload, as the core sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CoreEntry {
    /// The no-op entry that starts this term.
    Begin(u64),
    Members(Members),
    Other,
}

/// The kind of an entry that the core has appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryKind {
    Begin,
    Members,
    Other,
}

/// The actions that the core has requested since they were last taken.
#[derive(Debug, Default)]
pub(crate) struct CoreActions {
    /// The term or vote changed and must be persisted.
    pub(crate) save_vote: bool,
    /// The election timer must be reset.
    pub(crate) reset_timer: bool,
    /// The replica became a candidate and must request votes from all voters.
    pub(crate) request_votes: bool,
    /// The reply to a vote request: whether the vote is granted.
    pub(crate) voted: Option<bool>,
}

/// The Raft core of one replica.
#[derive(Debug)]
pub(crate) struct Core {
    node: Node,
}

fn position(at: Position) -> LogPosition {
    LogPosition::new(Term::new(at.term), LogIndex::new(at.index))
}

fn from_core_position(at: LogPosition) -> Position {
    Position {
        term: at.term.get(),
        index: at.index.get(),
    }
}

fn config(members: &Members) -> ClusterConfig {
    let numbers = |set: &std::collections::BTreeSet<crate::id::ReplicaId>| {
        set.iter().map(|id| NodeId::new(id.number)).collect()
    };
    let mut config = ClusterConfig::new();
    config.voters = numbers(&members.voters);
    config.new_voters = numbers(&members.incoming);
    config.non_voters = numbers(&members.learners);
    config
}

fn entries(before: Position, core_entries: impl IntoIterator<Item = CoreEntry>) -> LogEntries {
    let core_entries = core_entries.into_iter().map(|core_entry| match core_entry {
        CoreEntry::Begin(term) => LogEntry::Term(Term::new(term)),
        CoreEntry::Members(members) => LogEntry::ClusterConfig(config(&members)),
        CoreEntry::Other => LogEntry::Command,
    });
    LogEntries::from_iter(position(before), core_entries)
}

impl Core {
    pub(crate) fn open(
        me: u64,
        vote: Vote,
        base: &SnapshotMeta,
        core_entries: Vec<CoreEntry>,
    ) -> Core {
        let log = Log::new(config(&base.members), entries(base.at, core_entries));
        let candidate = (vote.candidate != 0).then(|| NodeId::new(vote.candidate));
        let node = Node::restart(NodeId::new(me), Term::new(vote.term), candidate, log);
        Core { node }
    }

    pub(crate) fn vote(&self) -> Vote {
        Vote {
            term: self.term(),
            candidate: self.node.voted_for().map_or(0, NodeId::get),
        }
    }

    pub(crate) fn term(&self) -> u64 {
        self.node.current_term().get()
    }

    pub(crate) fn is_candidate(&self) -> bool {
        self.node.role() == Role::Candidate
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.role() == Role::Leader
    }

    pub(crate) fn last(&self) -> Position {
        from_core_position(self.node.log().last_position())
    }

    /// Returns the commit index, which assumes that the leader's own entries are durable.
    pub(crate) fn commit(&self) -> u64 {
        self.node.commit_index().get()
    }

    /// Returns the position of `index`, or `None` if it is neither in the log nor the log's base.
    pub(crate) fn at(&self, index: u64) -> Option<Position> {
        let term = self.node.log().entries().get_term(LogIndex::new(index))?;
        let term = term.get();
        Some(Position { term, index })
    }

    pub(crate) fn contains(&self, at: Position) -> bool {
        self.node.log().entries().contains(position(at))
    }

    /// Returns the last position at which this log may match a conflicting log that ends at `end`.
    /// Returns `None` if that is before the base.
    pub(crate) fn common(&self, end: Position) -> Option<Position> {
        let base = self.node.log().snapshot_position().index.get();
        let mut index = end.index.min(self.last().index);
        while index >= base {
            let at = self.at(index)?;
            if at.term <= end.term {
                return Some(at);
            }
            index = index.checked_sub(1)?;
        }
        None
    }

    /// Returns the follower's match index, or 0 if it is unknown.
    pub(crate) fn matched(&self, replica: u64) -> u64 {
        let index = self.node.follower_match_index(NodeId::new(replica));
        index.map_or(0, LogIndex::get)
    }

    /// Starts an election in the next term. A sole voter becomes leader immediately.
    pub(crate) fn start_election(&mut self) {
        if !self.is_leader() {
            self.node.handle_election_timeout();
        }
    }

    /// Advances to `term` and becomes a follower, if that term is newer.
    pub(crate) fn observe_term(&mut self, term: u64) {
        if term > self.term() {
            self.handle(&Message::RequestVoteReply {
                // No replica has the number 0.
                from: NodeId::new(0),
                term: Term::new(term),
                vote_granted: false,
            });
        }
    }

    pub(crate) fn handle_vote_request(&mut self, from: u64, term: u64, last: Position) {
        self.handle(&Message::RequestVoteCall {
            from: NodeId::new(from),
            term: Term::new(term),
            last_position: position(last),
        });
    }

    pub(crate) fn handle_vote_reply(&mut self, from: u64, term: u64, vote_granted: bool) {
        self.handle(&Message::RequestVoteReply {
            from: NodeId::new(from),
            term: Term::new(term),
            vote_granted,
        });
    }

    /// Handles AppendEntries. Returns `false` if the entries conflict with committed ones.
    #[must_use]
    pub(crate) fn handle_append(
        &mut self,
        from: u64,
        term: u64,
        commit: u64,
        prev: Position,
        core_entries: Vec<CoreEntry>,
    ) -> bool {
        let call = Message::AppendEntriesCall {
            from: NodeId::new(from),
            term: Term::new(term),
            commit_index: LogIndex::new(commit),
            entries: entries(prev, core_entries),
        };
        self.node.handle_message(&call).is_ok()
    }

    pub(crate) fn handle_append_reply(&mut self, from: u64, term: u64, last: Position) {
        self.handle(&Message::AppendEntriesReply {
            from: NodeId::new(from),
            term: Term::new(term),
            last_position: position(last),
        });
    }

    fn handle(&mut self, message: &Message) {
        let result = self.node.handle_message(message);
        result.expect("only AppendEntries can conflict with the log");
    }

    /// Appends a command. Returns `false` if this replica is not the leader.
    #[must_use]
    pub(crate) fn propose(&mut self) -> bool {
        !self.node.propose_command().is_invalid()
    }

    /// Appends a configuration. Returns `false` if this replica is not the leader or another change
    /// is in progress.
    #[must_use]
    pub(crate) fn propose_members(&mut self, members: &Members) -> bool {
        !self.node.propose_config(config(members)).is_invalid()
    }

    /// Compacts the log up to `index`, which must be committed.
    pub(crate) fn compact(&mut self, index: u64) {
        let entry_state = self
            .node
            .log()
            .get_position_and_config(LogIndex::new(index));
        let (at, config) = entry_state.expect("the compaction index is in the log");
        let config = config.clone();
        let is_compacted = self.node.handle_snapshot_installed(at, config);
        assert!(is_compacted, "only committed entries are compacted");
    }

    /// Installs a received snapshot. Returns `false` if it conflicts with committed entries.
    #[must_use]
    pub(crate) fn install(&mut self, base: &SnapshotMeta) -> bool {
        self.observe_term(base.at.term);
        self.node
            .handle_snapshot_installed(position(base.at), config(&base.members))
    }

    /// Deletes the entries from `index` onwards, and restarts the core as a follower.
    pub(crate) fn truncate_from(&mut self, index: u64) {
        let log = self.node.log();
        let mut entries = log.entries().clone();
        let first = log.snapshot_position().index.get() + 1;
        entries.truncate(usize::try_from(index - first).expect("the log fits in memory"));
        let log = Log::new(log.snapshot_config().clone(), entries);
        let (id, term, vote) = (
            self.node.id(),
            self.node.current_term(),
            self.node.voted_for(),
        );
        let actions = std::mem::take(self.node.actions_mut());
        self.node = Node::restart(id, term, vote, log);
        *self.node.actions_mut() = actions;
    }

    /// Returns the entries appended since the last call: the first index, and each entry's term and
    /// kind.
    pub(crate) fn take_appended(&mut self) -> Option<(u64, Vec<(u64, EntryKind)>)> {
        let appended = self.node.actions_mut().append_log_entries.take()?;
        let first = appended.prev_position().index.get() + 1;
        let kinds = appended.iter_with_positions().map(|(at, entry)| {
            let kind = match entry {
                LogEntry::Term(_) => EntryKind::Begin,
                LogEntry::ClusterConfig(_) => EntryKind::Members,
                LogEntry::Command => EntryKind::Other,
            };
            (at.term.get(), kind)
        });
        Some((first, kinds.collect()))
    }

    /// Returns the core's other pending actions. Its AppendEntries messages are discarded, because
    /// [`crate::Group`] builds them from each follower's progress.
    pub(crate) fn take_actions(&mut self) -> CoreActions {
        let actions = std::mem::take(self.node.actions_mut());
        debug_assert!(
            actions.append_log_entries.is_none(),
            "appended entries are taken first"
        );
        let is_vote = |message: &Message| matches!(message, Message::RequestVoteCall { .. });
        let voted = actions.send_messages.into_values();
        let mut voted = voted.filter_map(|message| match message {
            Message::RequestVoteReply { vote_granted, .. } => Some(vote_granted),
            _ => None,
        });
        CoreActions {
            save_vote: actions.save_current_term || actions.save_voted_for,
            reset_timer: actions.set_election_timeout,
            request_votes: actions.broadcast_message.as_ref().is_some_and(is_vote),
            voted: voted.next(),
        }
    }
}
