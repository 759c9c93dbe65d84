//! Keeps data, backups and exports private to their owner, whatever the umask is.
//!
//! Directories have mode 0700 and files 0600. The storage engines create their files with the
//! umask of the process, so it is the mode of their directory that protects them.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use nix::sys::stat::{Mode, umask};

/// The permission bits of the group and of other users.
const GROUP_AND_OTHERS: u32 = 0o077;

/// Creates a directory and its missing parents with mode 0700. An existing one is left unchanged.
pub fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Returns options that open a file for writing and, if they create it, give it mode 0600.
pub fn file_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(0o600);
    options
}

/// Creates or truncates a file with mode 0600. A device or pipe keeps its mode.
pub fn create_file(path: &Path) -> io::Result<File> {
    let file = file_options().create(true).truncate(true).open(path)?;
    if file.metadata()?.is_file() {
        // Writing must also work where the mode cannot be changed, such as on FAT.
        let _ = restrict(path);
    }
    Ok(file)
}

/// Removes all permissions of the group and of other users. Fails if the caller does not own
/// `path`, or if its file system has no modes.
pub fn restrict(path: &Path) -> io::Result<()> {
    let mode = path.metadata()?.permissions().mode();
    if mode & GROUP_AND_OTHERS == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !GROUP_AND_OTHERS))
}

/// Sets the umask of the whole process to 077. For the `rkv` program only: the umask of a program
/// that links this crate is that program's own choice.
pub fn restrict_umask() {
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
}

/// Restricts the node's entries in a data directory, and the directory itself unless it also holds
/// other files. Logs a warning for each entry that remains accessible.
pub(crate) fn restrict_data_dir(dir: &Path) -> io::Result<()> {
    let mut is_shared = false;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !belongs_to_node(&entry.file_name().to_string_lossy()) {
            is_shared = true;
        } else if let Err(error) = restrict(&entry.path()) {
            let path = entry.path();
            tracing::warn!(
                target: "rkv_server::permissions",
                path = %path.display(), %error, "failed to restrict permissions; other users may be able to read the data"
            );
        }
    }
    if !is_shared {
        // The root of a mounted volume often belongs to another user. Its entries are private.
        let _ = restrict(dir);
    }
    Ok(())
}

fn belongs_to_node(name: &str) -> bool {
    let name = name.strip_suffix(".copy").unwrap_or(name);
    [
        "lock",
        "identity",
        "services",
        "ring.a",
        "ring.b",
        "storage",
        "aside",
        "scrub",
        "last_backup",
        "DATA_LOSS",
    ]
    .contains(&name)
        || name.starts_with("storage.set-aside")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn existing_data_is_restricted_and_unrelated_files_are_not() {
        for (other, dir_mode) in [(None, 0o700), (Some("notes"), 0o755)] {
            let dir = tempfile::tempdir().unwrap();
            let own = ["storage", "storage.set-aside-1", "aside"];
            for name in own.into_iter().chain(other).chain([""]) {
                let path = dir.path().join(name);
                fs::create_dir_all(&path).unwrap();
                fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
            }
            restrict_data_dir(dir.path()).unwrap();
            for name in own {
                assert_eq!(mode(&dir.path().join(name)), 0o700, "{name}");
            }
            assert_eq!(mode(dir.path()), dir_mode);
            if let Some(name) = other {
                assert_eq!(mode(&dir.path().join(name)), 0o755);
            }
        }
    }
}
