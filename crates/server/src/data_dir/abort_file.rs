//! The file in which a node records the timers, messages and callbacks that it is running.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rkv_vnode::{AbortFile, Host};

use super::permissions::file_options;

/// The file's name in `node.data_dir`.
const FILE: &str = "aborts";

struct DiskFile(File);

impl AbortFile for DiskFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }
}

/// Gives `host` its abort journal. Call this before the host starts.
pub(crate) fn open(data_dir: &Path, host: &Host) -> io::Result<()> {
    let mut options = file_options();
    let mut file = options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(data_dir.join(FILE))?;
    let mut content = Vec::new();
    file.read_to_end(&mut content)?;
    let aborts = &host.service_resources().aborts;
    aborts.open(Box::new(DiskFile(file)), &content, host.wall_ms())
}
