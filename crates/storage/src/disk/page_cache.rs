//! Makes reads of a file reach the disk.

use std::fs::File;
use std::ops::Range;

/// Asks the operating system to drop its clean cached pages in a byte range of `file`. Does nothing
/// on systems other than Linux.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub(crate) fn evict(file: &File, bytes: Range<u64>) {
    #[cfg(target_os = "linux")]
    if let (Ok(offset), Ok(length @ 1..)) =
        (bytes.start.try_into(), (bytes.end - bytes.start).try_into())
    {
        use nix::fcntl::{PosixFadviseAdvice::POSIX_FADV_DONTNEED, posix_fadvise};
        let _ = posix_fadvise(file, offset, length, POSIX_FADV_DONTNEED);
    }
}
