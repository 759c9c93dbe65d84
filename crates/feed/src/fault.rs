//! Known bugs that the simulator injects to prove that its checks detect them.

/// A deliberately injected bug. Only builds with debug assertions contain the bugs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fault {
    /// Correct behaviour.
    #[default]
    None,
    /// The other owners compare their entries after an append, instead of before it.
    MarksNotedLate,
    /// The entries that survive a flush are not logged again.
    SurvivorsNotLogged,
    /// A standby reaps without a horizon.
    NoStandbyHorizon,
    /// A primary reaps without a horizon.
    NoPrimaryHorizon,
    /// A writable site takes the other's marker as its horizon, without waiting for the echo.
    NoEchoHorizon,
    /// A follower merges a new base after a fork, without comparing the horizons.
    ForkMerged,
    /// A comparison of the sites does not wait for the writes in flight.
    ComparedWithoutCatchUp,
    /// The sites are never compared.
    NeverCompared,
    /// A writable site accepts entries whose tombstones it has reaped.
    ReapedEntriesAccepted,
}

rkv_ring::gate_injected_bugs!(Fault);
