//! Deletes files that were set aside, once their data has been rebuilt.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{AWAITS_REBUILD, CAUSE};
use crate::disk::files::remove_all;
use crate::error::at;

/// Maximum number of released directories.
const MAX_KEPT_DIRS: usize = 4;

/// Deletes the files in `dir` that its causes do not name, if it has causes.
pub(super) fn intact_files(dir: &Path) -> io::Result<()> {
    let causes = match fs::read(dir.join(CAUSE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        causes => causes?,
    };
    let causes = String::from_utf8_lossy(&causes);
    retain(dir, Path::new(""), &mut |relative, _| {
        names(&causes, relative)
    })
}

/// Deletes the oldest of `dirs`, and the files that exceed `max_bytes` counting from the newest.
pub(super) fn oldest(dirs: &[PathBuf], mut max_bytes: u64) -> io::Result<()> {
    for (age, dir) in dirs.iter().rev().enumerate() {
        let is_kept = age < MAX_KEPT_DIRS;
        let mut fits = |_: &Path, bytes: u64| {
            let fits = is_kept && bytes <= max_bytes;
            max_bytes -= if fits { bytes } else { 0 };
            fits
        };
        // The cause goes last, because a directory without it is never pruned again.
        retain(dir, Path::new(""), &mut fits).map_err(at(dir))?;
        if !is_kept {
            remove_all(dir)?;
        }
    }
    Ok(())
}

/// Returns whether `causes` contains a path that ends with `relative`.
fn names(causes: &str, relative: &Path) -> bool {
    let relative = relative.to_string_lossy();
    let is_in_name = |it: char| it.is_alphanumeric() || it == '/';
    causes.match_indices(&*relative).any(|(at, name)| {
        !causes[..at].ends_with(char::is_alphanumeric)
            && !causes[at + name.len()..].starts_with(is_in_name)
    })
}

/// Deletes the files for whose path and size `is_kept` returns false, and then empty directories.
fn retain(
    root: &Path,
    relative: &Path,
    is_kept: &mut dyn FnMut(&Path, u64) -> bool,
) -> io::Result<()> {
    for entry in fs::read_dir(root.join(relative))? {
        let entry = entry?;
        let (relative, metadata) = (relative.join(entry.file_name()), entry.metadata()?);
        if relative == Path::new(CAUSE) || relative == Path::new(AWAITS_REBUILD) {
            continue;
        } else if metadata.is_dir() {
            retain(root, &relative, is_kept)?;
            // Fails if any file remains.
            let _ = fs::remove_dir(entry.path());
        } else if !is_kept(&relative, metadata.len()) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
