//! The reasons why a replica cannot apply its data, most of which concern state machines.

/// The reason why a replica cannot continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stop {
    /// Names the state machine, the entry or field, and the error.
    pub reason: String,
    /// Whether the program lacks the state machine altogether, which may be intended.
    pub is_machine_missing: bool,
}

impl Stop {
    pub(crate) fn new(reason: String) -> Stop {
        Stop {
            reason,
            is_machine_missing: false,
        }
    }

    pub(crate) fn machine_missing(machine: &str) -> Stop {
        Stop {
            reason: format!("this program has no machine {machine}"),
            is_machine_missing: true,
        }
    }

    pub(crate) fn bad_state(machine: &str, error: &str) -> Stop {
        Stop::new(format!("machine {machine} {error}"))
    }

    pub(crate) fn bad_entry(index: u64, error: impl std::fmt::Display) -> Stop {
        Stop::new(format!("failed to apply log entry {index}: {error}"))
    }
}
