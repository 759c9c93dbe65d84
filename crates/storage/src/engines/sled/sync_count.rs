//! Detects synced writes that sled has dropped.
//!
//! sled takes corruption in its log for a torn tail, and silently recovers an earlier state. Each
//! sync therefore increments a counter in the database, and afterwards copies it to the file
//! `synced`. The file is never synced, so it is a lower bound, also after an earlier version has run.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Buf;
use parking_lot::Mutex;

use super::database::Database;
use crate::error::{Error, at};

const FILE: &str = "synced";

/// The counter's key in the default tree, which has no entries.
const KEY: &[u8] = b"syncs";

/// The number of syncs of a database.
pub(super) struct SyncCount {
    /// `None` if the database has fewer syncs than the file. Both then stay as they are.
    count: Option<Mutex<u64>>,
    file: File,
}

impl SyncCount {
    pub(super) fn open(database: &Database, dir: &Path) -> Result<SyncCount, Error> {
        let (path, mut options) = (dir.join(FILE), OpenOptions::new());
        let file = options.read(true).write(true).create(true).truncate(false);
        let file = file
            .open(&path)
            .map_err(|it| Error::from_io(&at(&path)(it)))?;
        let stored = database.run(|handle| handle.get(KEY))?;
        let stored = stored.and_then(|it| (&it[..]).try_get_u64_le().ok());
        let (count, mut record) = (stored.unwrap_or(0), [0; 4 + 8]);
        let is_read = file.read_exact_at(&mut record, 0).is_ok();
        let mut fields = &record[..];
        // A corrupt file proves nothing.
        let is_intact = is_read && fields.get_u32_le() == crc32c::crc32c(fields);
        let is_behind = is_intact && count < fields.get_u64_le();
        Ok(SyncCount {
            count: (!is_behind).then(|| Mutex::new(count)),
            file,
        })
    }

    /// Returns whether the database lacked synced writes when it was opened.
    pub(super) fn is_behind(&self) -> bool {
        self.count.is_none()
    }

    /// Runs and counts a `sync` of `database`.
    pub(super) fn record(
        &self,
        database: &Database,
        sync: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Some(mut count) = self.count.as_ref().map(Mutex::lock) else {
            return sync();
        };
        *count += 1;
        let bytes = count.to_le_bytes();
        database.run(|handle| handle.insert(KEY, &bytes))?;
        sync()?;
        let record = [&crc32c::crc32c(&bytes).to_le_bytes()[..], &bytes].concat();
        // After a failure, the file still has a lower bound or a wrong checksum.
        let _ = self.file.write_all_at(&record, 0);
        Ok(())
    }
}
