//! A store that executes jobs inline on the caller's thread, for engines without disk I/O.
//!
//! The jobs of one caller are applied in submission order. The jobs of concurrent callers are
//! ordered per entry.

use std::sync::Arc;

use bytes::Bytes;

use crate::backend::forward::forward;
use crate::backend::{Backend, Batch, Stats};
use crate::error::Error;
use crate::faults::Faults;
use crate::integrity::loss::Losses;
use crate::problem::Problem;
use crate::store::{Done, Job, Snapshot, Store};

/// A store without a writer thread.
pub struct Direct {
    backend: Arc<dyn Backend>,
    faults: Faults,
}

impl Direct {
    /// Creates a store over `backend`, which should be volatile: this store neither groups jobs nor
    /// pushes or syncs them.
    pub fn new(backend: Arc<dyn Backend>, faults: Faults) -> Direct {
        Direct { backend, faults }
    }
}

impl Store for Direct {
    forward!([backend] get, look, page_back, expect, page, read_span, take_damaged, losses, stats);

    fn submit(&self, job: Job) {
        (job.done)(self.apply(&job.batch));
    }

    fn snapshot(&self, start: Bytes, end: Bytes, done: Snapshot) {
        done(Ok(self.backend.scan(&start, &end)));
    }

    fn drop_range(&self, start: Bytes, end: Bytes, done: Done) {
        done(self.drop_now(&start, &end));
    }

    fn sync(&self, done: Done) {
        done(self.faults.check(false));
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.faults.check(batch.needs_room())?;
        self.backend.apply(batch)
    }

    fn takes_at_once(&self) -> bool {
        true
    }

    fn apply_at_once(&self, make: &mut dyn FnMut() -> Batch) -> Option<Result<(), Error>> {
        Some(self.apply(&make()))
    }

    fn land_at_once(&self, _: u64) -> Option<Result<(), Error>> {
        Some(Ok(()))
    }

    fn land(&self, _: u64, done: Done) {
        done(Ok(()));
    }

    fn drop_now(&self, start: &[u8], end: &[u8]) -> Result<(), Error> {
        self.faults.check(false)?;
        self.backend.drop_range(start, end).map(|_| ())
    }

    fn problems(&self) -> Vec<Problem> {
        let injected = self.faults.problem().into_iter();
        injected.chain(self.backend.problems()).collect()
    }

    fn refusal(&self) -> Option<Error> {
        self.faults.write_error().or_else(|| self.backend.refusal())
    }

    fn is_volatile(&self) -> bool {
        true
    }

    fn close(&self) -> Result<(), Error> {
        Ok(())
    }
}
