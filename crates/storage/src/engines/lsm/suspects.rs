//! The queue of possible damage. Reads, compactions and scrubs fill it for `repair`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::files::FileId;
use super::read::FailedRead;
use crate::error::Error;
use crate::integrity::corruption::CorruptionLog;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A failed read is not queued behind this many suspects. It is when it fails again.
const MAX_SUSPECTS: usize = 256;

/// Something that the repair must examine. Files go first, because their repair fixes most reads.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suspect {
    File(FileId),
    Read(FailedRead),
}

#[derive(Default)]
pub(super) struct Suspects {
    /// Nothing is repaired until this is set.
    pub(super) corruption: OnceLock<Arc<CorruptionLog>>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Includes the one in progress.
    suspects: BTreeSet<Suspect>,
    /// The files that are beyond repair, with their faults.
    abandoned: BTreeMap<FileId, String>,
    is_closing: bool,
}

impl Suspects {
    /// Enables repairs, which record their losses in `corruption`.
    pub(super) fn enable(&self, corruption: &Arc<CorruptionLog>) {
        let _state = self.state.lock();
        let _ = self.corruption.set(Arc::clone(corruption));
        self.changed.notify_all();
    }

    /// Counts an encounter with corruption, and queues the repair of the file if that is known.
    pub(super) fn report(&self, suspect: Option<FileId>, cause: &str) {
        if let Some(corruption) = self.corruption.get() {
            corruption.report(cause);
        }
        let mut state = self.state.lock();
        if let Some(id) = suspect.filter(|id| !state.abandoned.contains_key(id)) {
            state.suspects.insert(Suspect::File(id));
            self.changed.notify_all();
        }
    }

    /// Queues a read that must succeed once the damaged files are repaired.
    pub(super) fn report_read(&self, read: FailedRead) {
        let mut state = self.state.lock();
        if state.suspects.len() < MAX_SUSPECTS {
            state.suspects.insert(Suspect::Read(read));
            self.changed.notify_all();
        }
    }

    pub(super) fn lose_store(&self, cause: &str) {
        if let Some(corruption) = self.corruption.get() {
            corruption.lose_store(cause);
        }
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closing = true;
        self.changed.notify_all();
    }

    /// Waits for the next suspect. Returns `None` on shutdown.
    pub(super) fn next(&self) -> Option<(Suspect, &CorruptionLog)> {
        let mut state = self.state.lock();
        while !state.is_closing {
            if let Some((suspect, corruption)) = state.suspects.first().zip(self.corruption.get()) {
                return Some((suspect.clone(), corruption));
            }
            self.changed.wait(&mut state);
        }
        None
    }

    /// Waits before another attempt. Returns `false` on shutdown.
    pub(super) fn pause(&self) -> bool {
        let mut state = self.state.lock();
        (self.changed).wait_while_for(&mut state, |state| !state.is_closing, RETRY_DELAY);
        !state.is_closing
    }

    /// Removes a suspect whose repair has ended.
    pub(super) fn remove(&self, suspect: &Suspect) {
        self.state.lock().suspects.remove(suspect);
        self.changed.notify_all();
    }

    /// Records that a file is beyond repair, and with it the store.
    pub(super) fn abandon(&self, id: FileId, cause: String) {
        self.lose_store(&cause);
        self.state.lock().abandoned.insert(id, cause);
    }

    pub(super) fn is_abandoned(&self, id: FileId) -> bool {
        self.state.lock().abandoned.contains_key(&id)
    }

    pub(super) fn is_closing(&self) -> bool {
        self.state.lock().is_closing
    }

    /// Waits until a file has left the queue. Returns its fault if it is beyond repair.
    pub(super) fn wait_for(&self, id: FileId) -> Result<Option<String>, Error> {
        let mut state = self.state.lock();
        let is_queued = |it: &mut State| it.suspects.contains(&Suspect::File(id)) && !it.is_closing;
        self.changed.wait_while(&mut state, is_queued);
        let fault = state.abandoned.get(&id).cloned();
        (!state.is_closing).then_some(fault).ok_or(Error::Closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Suspects {
        pub(crate) fn is_empty(&self) -> bool {
            self.state.lock().suspects.is_empty()
        }
    }

    #[test]
    fn abandoned_file_is_not_queued_again() {
        let (suspects, id) = (Suspects::default(), FileId::Table(1));
        suspects.report(Some(id), "torn");
        assert!(!suspects.is_empty());
        suspects.abandon(id, "torn".to_owned());
        suspects.remove(&Suspect::File(id));
        suspects.report(Some(id), "torn again");
        assert!(suspects.is_empty());
        assert_eq!(suspects.wait_for(id), Ok(Some("torn".to_owned())));
        suspects.close();
        assert_eq!(suspects.wait_for(id), Err(Error::Closed));
    }
}
