//! Durable operations on files and directories.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use crate::error::at;

/// Makes the creation, renaming and removal of the files in `dir` durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Like [`sync_dir`], with the path in the text of an error.
pub(crate) fn sync_named_dir(dir: &Path) -> io::Result<()> {
    sync_dir(dir).map_err(at(dir))
}

/// Atomically and durably replaces the contents of the file `name` in `dir`.
pub(crate) fn replace_file(dir: &Path, name: &str, contents: &[u8]) -> io::Result<()> {
    let temporary = dir.join(format!("{name}.new"));
    let mut file = File::create(&temporary)?;
    file.write_all(contents)?;
    file.sync_all()?;
    fs::rename(&temporary, dir.join(name))?;
    sync_dir(dir)
}

/// Deletes a file or directory, if it exists.
pub(crate) fn remove_all(path: &Path) -> io::Result<()> {
    let removed = match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    };
    removed.map_err(at(path))
}

/// Durably appends the lines of `text` that a file does not have yet.
pub(crate) fn append_lines(path: &Path, text: &str) -> io::Result<()> {
    let append = || {
        let mut file = OpenOptions::new().create(true).append(true).open(path)?;
        let existing = String::from_utf8_lossy(&fs::read(path)?).into_owned();
        let is_new = |line: &&str| existing.lines().all(|it| it != *line);
        // A crash may have left an unfinished line.
        let is_torn = !existing.is_empty() && !existing.ends_with('\n');
        let lines = is_torn.then_some("").into_iter();
        let lines = lines.chain(text.lines().filter(is_new));
        let lines: String = lines.flat_map(|line| [line, "\n"]).collect();
        file.write_all(lines.as_bytes())?;
        file.sync_all()
    };
    append().map_err(at(path))?;
    path.parent().map_or(Ok(()), sync_named_dir)
}
