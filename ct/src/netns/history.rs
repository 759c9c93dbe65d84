//! The timing and outcome of client operations.

/// What a client knows about an operation's effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It took effect between its start and its end.
    Ok,
    /// It did not take effect and never will.
    Failed,
    /// It may take effect at any time after its start.
    Unknown,
}

/// One operation. Times are microseconds on a monotonic clock that all clients share.
#[derive(Debug, Clone)]
pub struct Op<T> {
    /// A time before the request was sent.
    pub start_us: u64,
    /// A time after the reply arrived or the client gave up.
    pub end_us: u64,
    /// Whether it took effect.
    pub outcome: Outcome,
    /// The request and, if the outcome is `Ok`, its result.
    pub value: T,
}

impl<T> Op<T> {
    /// Returns whether the operation certainly took effect.
    pub fn is_ok(&self) -> bool {
        self.outcome == Outcome::Ok
    }

    /// Returns whether the operation certainly took effect before `other` started.
    pub fn precedes<U>(&self, other: &Op<U>) -> bool {
        self.is_ok() && self.end_us < other.start_us
    }

    /// Returns the same operation with another value.
    pub fn with<U>(&self, value: U) -> Op<U> {
        Op {
            start_us: self.start_us,
            end_us: self.end_us,
            outcome: self.outcome,
            value,
        }
    }
}

/// A violation that a checker found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anomaly {
    /// Its class, such as `lost` or `cycle`.
    pub kind: &'static str,
    /// The operations that show it.
    pub evidence: String,
}

/// Returns an [`Anomaly`] from the enclosing checker unless the condition holds.
macro_rules! require {
    ($condition:expr, $kind:literal, $($evidence:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(Anomaly { kind: $kind, evidence: format!($($evidence)+) });
        }
    };
}
pub(super) use require;

/// Returns an operation for a checker's test, with times in milliseconds.
#[cfg(test)]
pub(super) fn op<T>(ms: std::ops::Range<u64>, outcome: Outcome, value: T) -> Op<T> {
    Op {
        start_us: ms.start * 1_000,
        end_us: ms.end * 1_000,
        outcome,
        value,
    }
}
