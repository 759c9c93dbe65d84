//! The conditions under which the nodes agree on the ring.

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
