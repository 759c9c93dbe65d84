//! Creates and removes the socket file of `listen.redis_socket`.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rkv_config::SocketAccess;
use tokio::net::{UnixListener, UnixSocket, UnixStream};

/// Maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 1024;

/// Removes a socket file when dropped, unless another process has replaced it.
pub(crate) struct SocketFile {
    path: PathBuf,
    identity: FileIdentity,
}

/// The inode number and the modification time. The number alone may be reused at once.
type FileIdentity = (u64, i64, i64);

fn identity(path: &Path) -> io::Result<FileIdentity> {
    let file = fs::symlink_metadata(path)?;
    Ok((file.ino(), file.mtime(), file.mtime_nsec()))
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if identity(&self.path).is_ok_and(|it| it == self.identity) {
            // If this fails, the next start replaces the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Listens on `path`. Fails if a process listens there, or if it is another kind of file.
pub(crate) async fn bind(
    path: &Path,
    access: SocketAccess,
) -> io::Result<(UnixListener, SocketFile)> {
    remove_stale(path).await?;
    let socket = UnixSocket::new_stream()?;
    socket.bind(path)?;
    let file = SocketFile {
        path: path.to_owned(),
        identity: identity(path)?,
    };
    let mode = match access {
        SocketAccess::Owner => 0o600,
        SocketAccess::Group => 0o660,
        SocketAccess::All => 0o666,
    };
    // Nobody can connect before `listen`, so the permissions apply from the first connection on.
    fs::set_permissions(path, Permissions::from_mode(mode))?;
    Ok((socket.listen(BACKLOG)?, file))
}

/// Removes a socket file on which no process listens.
async fn remove_stale(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
        Ok(file) if !file.file_type().is_socket() => {
            let cause = "the file exists and is not a socket";
            return Err(io::Error::new(ErrorKind::AlreadyExists, cause));
        }
        Ok(_) => {}
    }
    match UnixStream::connect(path).await {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) => Err(error),
        Ok(_) => {
            let cause = "another process listens on this socket";
            Err(io::Error::new(ErrorKind::AddrInUse, cause))
        }
    }
}
