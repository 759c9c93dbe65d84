//! Holds the output of each command until a majority has every batch that the command could see.
//!
//! Outputs pass in the order of their commands. That of a write waits for the earlier batches too,
//! because its own batch can overtake one that it has read. If a batch fails, so does every output
//! behind it.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use rkv_messages::message::Answer;

use crate::replica_store::MAX_QUEUED_WRITES;

/// The progress of one batch. It is shared, because a resize can give a batch and the outputs that
/// depend on it to different replicas.
#[derive(Debug, Default)]
pub(super) struct BatchProgress {
    is_on_majority: OnceLock<bool>,
    /// Set once the call's own quorum is met, or cannot be.
    result: OnceLock<Result<(), Answer>>,
}

impl BatchProgress {
    pub(super) fn awaits_majority(&self) -> bool {
        self.is_on_majority.get().is_none()
    }

    pub(super) fn has_result(&self) -> bool {
        self.result.get().is_some()
    }

    pub(super) fn reached_majority(&self) {
        self.is_on_majority.get_or_init(|| true);
    }

    /// Sets the result, unless it is known already.
    pub(super) fn finish(&self, result: Result<(), Answer>) {
        let is_stored = self.result.get_or_init(|| result).is_ok();
        self.is_on_majority.get_or_init(|| is_stored);
    }
}

/// The outputs that [`OutputGate::advance`] has decided.
pub(super) struct Released<O> {
    /// Each output, and the error that replaces it if it has failed.
    pub(super) outputs: Vec<(O, Result<(), Answer>)>,
    /// Whether a batch has failed to reach a majority.
    pub(super) has_failure: bool,
}

/// The outputs of type `O` that may not leave yet.
pub(super) struct OutputGate<O> {
    /// Each output with its command's batch, if it has one.
    held: VecDeque<(O, Option<Arc<BatchProgress>>)>,
    /// The outputs that wait only for their own batch.
    passed: Vec<(O, Arc<BatchProgress>)>,
}

impl<O> Default for OutputGate<O> {
    fn default() -> OutputGate<O> {
        OutputGate {
            held: VecDeque::new(),
            passed: Vec::new(),
        }
    }
}

impl<O> OutputGate<O> {
    /// Returns whether a new output would wait for no earlier batch.
    pub(super) fn is_open(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty() && self.passed.is_empty()
    }

    /// Returns the number of outputs that wait for earlier batches.
    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.held.len() >= MAX_QUEUED_WRITES
    }

    /// Holds an output behind all earlier batches, and its own.
    pub(super) fn hold(&mut self, output: O, batch: Option<Arc<BatchProgress>>) {
        self.held.push_back((output, batch));
    }

    /// Holds an output behind its own batch, for which no other output waits.
    pub(super) fn bypass(&mut self, output: O, batch: Arc<BatchProgress>) {
        self.passed.push((output, batch));
    }

    /// Takes over all outputs of `other`.
    pub(super) fn append(&mut self, other: &mut OutputGate<O>) {
        self.held.append(&mut other.held);
        self.passed.append(&mut other.passed);
    }

    /// Removes and returns the outputs that may leave or have failed.
    pub(super) fn advance(&mut self) -> Released<O> {
        let mut outputs = Vec::new();
        let mut has_failure = false;
        while let Some((output, batch)) = self.held.pop_front() {
            match batch {
                None if has_failure => outputs.push((output, Err(Answer::Busy))),
                None => outputs.push((output, Ok(()))),
                Some(_) if has_failure => outputs.push((output, Err(earlier_batch_failed()))),
                Some(batch) if batch.awaits_majority() => {
                    self.held.push_front((output, Some(batch)));
                    break;
                }
                Some(batch) => {
                    has_failure = batch.is_on_majority.get() == Some(&false);
                    self.passed.push((output, batch));
                }
            }
        }
        let finished = self
            .passed
            .extract_if(.., |(_, batch)| batch.result.get().is_some());
        for (output, batch) in finished {
            outputs.extend(batch.result.get().map(|result| (output, result.clone())));
        }
        Released {
            outputs,
            has_failure,
        }
    }
}

fn earlier_batch_failed() -> Answer {
    Answer::Failed {
        text: "an earlier write of the partition did not reach a majority of its owners".to_owned(),
        maybe_applied: true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a gate with a write, a read and another write, and the batches of the writes.
    fn gate() -> (OutputGate<&'static str>, [Arc<BatchProgress>; 2]) {
        let mut gate = OutputGate::default();
        let batches: [Arc<BatchProgress>; 2] = Default::default();
        gate.hold("first", Some(batches[0].clone()));
        gate.hold("read", None);
        gate.hold("second", Some(batches[1].clone()));
        (gate, batches)
    }

    #[test]
    fn outputs_wait_for_a_majority_of_earlier_batches_but_not_for_their_quorums() {
        let (mut gate, [first, second]) = gate();
        second.finish(Ok(()));
        assert_eq!(gate.advance().outputs, []);
        first.reached_majority();
        assert_eq!(
            gate.advance().outputs,
            [("read", Ok(())), ("second", Ok(()))]
        );
        first.finish(Ok(()));
        assert_eq!(gate.advance().outputs, [("first", Ok(()))]);
        assert!(gate.is_empty());
    }

    #[test]
    fn failed_batch_fails_all_later_outputs() {
        let (mut gate, [first, second]) = gate();
        second.finish(Ok(()));
        first.finish(Err(Answer::NotFound));
        let released = gate.advance();
        let expected = [
            ("read", Err(Answer::Busy)),
            ("second", Err(earlier_batch_failed())),
            ("first", Err(Answer::NotFound)),
        ];
        assert_eq!(released.outputs, expected);
        assert!(released.has_failure);
    }
}
