//! Searches the tables of a database that has failed for corruption.
//!
//! fjall does not tell why a worker has failed. If a compaction has met a corrupt block, reopening
//! does not help, and layout 1 cannot be repaired in place.

use std::io;
use std::sync::Arc;

use fjall::AbstractTree as _;
use lsm_tree::Table;

use super::Fjall;
use crate::error::Error;
use crate::integrity::corruption::CorruptionLog;

/// The tables of a database at some moment. They stay readable after it is closed.
#[derive(Clone, Default)]
pub(crate) struct Tables(Vec<Table>);

impl Fjall {
    pub(crate) fn tables(&self) -> Tables {
        let version = self.entries.tree.current_version();
        Tables(version.iter_tables().cloned().collect())
    }
}

impl Tables {
    /// Reads the tables as a compaction does, and describes the first corrupt one.
    pub(crate) fn find_corrupt(self) -> Option<String> {
        self.0.into_iter().find_map(|table| {
            let read = table
                .scan()
                .and_then(|mut it| it.try_for_each(|it| it.map(drop)));
            // A reopened database may have replaced and deleted the table.
            let error = read
                .err()
                .filter(|it| is_corruption(it) && table.path.exists())?;
            Some(format!("failed to read {}: {error}", table.path.display()))
        })
    }

    /// Searches on a thread, unless an earlier search is running. A corrupt table loses the store.
    pub(crate) fn verify_in_background(self, corruption: &Arc<CorruptionLog>) {
        let mut running = corruption.search.lock();
        if self.0.is_empty() || running.as_ref().is_some_and(|it| !it.is_finished()) {
            return;
        }
        let corruption = Arc::downgrade(corruption);
        let search = move || {
            if let (Some(cause), Some(corruption)) = (self.find_corrupt(), corruption.upgrade()) {
                corruption.report(&cause);
                corruption.lose_store(&cause);
            }
        };
        let thread = std::thread::Builder::new().name("rkv-verify".to_owned());
        *running = thread.spawn(search).ok();
    }
}

/// Returns whether an error of a read means that the data is gone, unlike for example a lack of
/// file descriptors.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    use nix::errno::Errno;
    // File systems report their own corrupt metadata as EBADMSG.
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(Errno::EIO | Errno::EBADMSG))
        || matches!(Error::from_io(error), Error::Corrupt(_))
}

/// Like [`is_damage`], for an error of lsm-tree.
pub(crate) fn is_corruption(error: &lsm_tree::Error) -> bool {
    match error {
        lsm_tree::Error::Io(error) => is_damage(error),
        _ => true,
    }
}
