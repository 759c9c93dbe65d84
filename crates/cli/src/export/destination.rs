//! The file or pipe that an export writes.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rkv_server::data_dir::permissions;
use tempfile::NamedTempFile;

/// A temporary file that replaces another when it is complete. Dropping it deletes it.
pub(super) struct Replacement {
    temporary: NamedTempFile,
    path: PathBuf,
}

impl Replacement {
    pub(super) fn commit(self) -> io::Result<()> {
        self.temporary.as_file().sync_all()?;
        self.temporary.persist(&self.path)?;
        File::open(directory_of(&self.path))?.sync_all()
    }
}

fn directory_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Returns whether `path` is unused or names a regular file. A rename would detach a file from the
/// descriptor that `/dev/stdout` stands for, and would replace a dangling link itself.
fn is_replaceable(path: &Path) -> bool {
    let descriptors = ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc"];
    if descriptors.iter().any(|it| path.starts_with(it)) {
        return false;
    }
    match path.canonicalize() {
        Ok(target) => target.is_file(),
        Err(_) => !path.is_symlink(),
    }
}

/// Opens the output. A regular file is written under a temporary name, so that a failed export
/// leaves an earlier one intact.
pub(super) fn create(path: &Path) -> io::Result<(Box<dyn Write>, Option<Replacement>)> {
    if path == Path::new("-") {
        return Ok((Box::new(io::stdout().lock()), None));
    } else if !is_replaceable(path) {
        return Ok((Box::new(permissions::create_file(path)?), None));
    }
    // A symbolic link keeps pointing to the file.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let temporary = NamedTempFile::with_prefix_in(".rkv-export-", directory_of(&path))?;
    let out = Box::new(temporary.as_file().try_clone()?);
    Ok((out, Some(Replacement { temporary, path })))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    fn descriptors_and_dangling_links_are_written_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let (target, link) = (dir.path().join("target"), dir.path().join("link"));
        std::os::unix::fs::symlink(&target, &link).unwrap();
        assert!(is_replaceable(&target) && !is_replaceable(&link));
        let file = File::create(&target).unwrap();
        assert!(is_replaceable(&target) && is_replaceable(&link));
        let descriptor = format!("/dev/fd/{}", file.as_raw_fd());
        assert!(!is_replaceable(Path::new(&descriptor)));
    }
}
