//! Makes the disks of real nodes slow, failing or full with a preloaded library
//! (`ct/shims/disk.c`).

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

/// The faults of all nodes that were started with its [`environment`](BadDisk::environment).
pub struct BadDisk {
    directory: TempDir,
}

impl BadDisk {
    /// Compiles the library. No fault is active at first.
    pub fn new() -> Result<BadDisk> {
        let directory = tempfile::tempdir()?;
        let disk = BadDisk { directory };
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/shims/disk.c");
        let compiled = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .arg(disk.library())
            .args([source, "-ldl"])
            .status()
            .context("these tests need a C compiler, `cc`")?;
        ensure!(compiled.success(), "{source} does not compile");
        disk.mend()?;
        std::fs::write(disk.syncs(), "")?;
        Ok(disk)
    }

    fn library(&self) -> PathBuf {
        self.directory.path().join("disk.so")
    }

    fn faults(&self) -> PathBuf {
        self.directory.path().join("faults")
    }

    fn syncs(&self) -> PathBuf {
        self.faults().with_extension("syncs")
    }

    /// Returns the environment variables that load the library into a node.
    pub fn environment(&self) -> Vec<(String, String)> {
        vec![
            (
                "LD_PRELOAD".to_owned(),
                self.library().display().to_string(),
            ),
            (
                "DISK_FAULTS".to_owned(),
                self.faults().display().to_string(),
            ),
        ]
    }

    /// Replaces the active faults. `ct/shims/disk.c` describes the format.
    pub fn set(&self, faults: &str) -> Result<()> {
        // Replace the file atomically: a partial line would hide the fault.
        let draft = self.directory.path().join("draft");
        std::fs::write(&draft, format!("{faults}\n"))?;
        Ok(std::fs::rename(draft, self.faults())?)
    }

    /// Returns the number of syncs that a `count` line has matched.
    pub fn counted_syncs(&self) -> Result<u64> {
        Ok(self.syncs().metadata()?.len())
    }

    /// Clears all faults.
    pub fn mend(&self) -> Result<()> {
        self.set("")
    }
}
