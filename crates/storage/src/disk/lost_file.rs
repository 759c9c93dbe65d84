//! The file `LOST`, which records the losses that were found when the store was opened.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::files::{append_lines, sync_named_dir};
use crate::error::{Error, at, dir_error};

pub(crate) const LOST: &str = "LOST";

/// Returns the contents of the `LOST` file, if it exists.
pub(crate) fn lost(dir: &Path) -> Result<Option<String>, Error> {
    let path = dir.join(LOST);
    match fs::read(&path) {
        Ok(lost) => Ok(Some(String::from_utf8_lossy(&lost).trim().to_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(dir_error(dir, at(&path)(error))),
    }
}

/// Durably records in the `LOST` file that synced writes are missing.
pub(crate) fn record_loss(dir: &Path, cause: &str) -> Result<(), Error> {
    append_lines(&dir.join(LOST), cause).map_err(|error| dir_error(dir, error))
}

/// Acknowledges a data loss in `dir`, so that the next [`open`](fn@crate::open) does not report it
/// again. Call this once the response to the loss is durable, and before the store takes new data.
pub fn loss_is_known(dir: &Path) -> Result<(), Error> {
    let removed = match fs::remove_file(dir.join(LOST)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_named_dir(dir)),
    };
    removed.map_err(|error| dir_error(dir, error))
}
