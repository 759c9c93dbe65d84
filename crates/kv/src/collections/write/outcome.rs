//! The outcome of a change, by element.
//!
//! **Invariant:** a group of elements is reported as "not applied" only if that is true of each.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::outcome::{FINISHED, PutOutcome, Replicas};

use crate::error::KvError;

/// What became of the elements of a [`Change`](super::Change), which several commands may share.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct ChangeOutcome {
    /// The replicas that had stored each record when it was acknowledged.
    pub(super) replicas: Replicas,
    /// The index in `replicas` of those that had stored the last such element.
    pub(super) last_element_at: usize,
    /// The timestamp of the last element that was acknowledged.
    pub(super) stamp: Option<Timestamp>,
    /// The errors of the other elements, by name.
    pub(super) failures: BTreeMap<Bytes, KvError>,
    /// The error of a step that all elements need to be complete.
    pub(super) incomplete: Option<KvError>,
}

impl ChangeOutcome {
    /// Records the result of an element's put.
    pub(super) fn add(&mut self, name: Bytes, result: Result<PutOutcome, KvError>) {
        match result {
            Ok(put) => {
                self.stamp = Some(put.stamp);
                self.last_element_at = self.replicas.len();
                self.replicas.extend(put.replicas);
            }
            Err(error) => self.fail(name, error),
        }
    }

    /// Records an element's error. If a change names it twice, "may have been applied" prevails.
    pub(super) fn fail(&mut self, name: Bytes, error: KvError) {
        let is_uncertain = self
            .failures
            .get(&name)
            .is_some_and(KvError::was_maybe_applied);
        if !is_uncertain {
            self.failures.insert(name, error);
        }
    }

    /// Records that a step after the elements has failed.
    pub(super) fn incomplete(mut self, error: KvError) -> ChangeOutcome {
        self.incomplete = Some(error);
        self
    }

    /// Returns whether any element was acknowledged.
    pub(super) fn has_effect(&self) -> bool {
        self.stamp.is_some()
    }

    /// Returns whether every element was acknowledged, and every later step has succeeded.
    pub fn is_complete(&self) -> bool {
        self.failures.is_empty() && self.incomplete.is_none()
    }

    /// Returns the error of a command that has written the elements `names`, if it has one.
    pub fn error_of(&self, names: &[Bytes]) -> Option<KvError> {
        let errors = Vec::from_iter(names.iter().filter_map(|name| self.failures.get(name)));
        self.combine(&errors, errors.len() < names.len())
    }

    /// Returns the result of the whole change. Its timestamp is that of the last element.
    pub(crate) fn into_result(self) -> Result<PutOutcome, KvError> {
        match self.combine(&Vec::from_iter(self.failures.values()), self.has_effect()) {
            Some(error) => Err(error),
            None => Ok(PutOutcome {
                reason: FINISHED,
                stamp: self.stamp.unwrap_or_default(),
                replicas: self.replicas,
            }),
        }
    }

    /// Like [`ChangeOutcome::into_result`], but lists only the replicas of the last element.
    pub(crate) fn into_result_of_last(mut self) -> Result<PutOutcome, KvError> {
        self.replicas.drain(..self.last_element_at);
        self.into_result()
    }

    fn combine(&self, errors: &[&KvError], has_other_elements: bool) -> Option<KvError> {
        let uncertain = errors.iter().find(|it| it.was_maybe_applied());
        match uncertain.or(errors.first()) {
            Some(&error) if has_other_elements => Some(error.clone().partially_applied()),
            Some(&error) => Some(error.clone()),
            None => self.incomplete.clone().map(KvError::partially_applied),
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_quorum::outcome::{ErrorKind, QuorumError};

    use super::*;

    #[test]
    fn command_is_not_applied_only_if_none_of_its_elements_is() {
        let error = |maybe| QuorumError::of_put(ErrorKind::QuorumNotMet, (0, 2), maybe).into();
        let mut outcome = ChangeOutcome {
            stamp: Some(Timestamp::default()),
            ..ChangeOutcome::default()
        };
        outcome.fail("rejected".into(), error(false));
        outcome.fail("unknown".into(), error(true));
        let verdict = |outcome: &ChangeOutcome, names: &'static str| {
            let names = Vec::from_iter(names.split(' ').map(Bytes::from));
            outcome.error_of(&names).map(|it| it.was_maybe_applied())
        };
        assert_eq!(verdict(&outcome, "stored"), None);
        assert_eq!(verdict(&outcome, "rejected"), Some(false));
        assert_eq!(verdict(&outcome, "rejected stored"), Some(true));
        assert_eq!(verdict(&outcome, "rejected unknown"), Some(true));
        let outcome = outcome.incomplete(error(false));
        assert_eq!(verdict(&outcome, "stored"), Some(true));
        assert_eq!(verdict(&outcome, "rejected"), Some(false));
        assert!(outcome.into_result().unwrap_err().was_maybe_applied());
    }
}
