//! The simulated host of each node: its program, the speed of its disk and its boot ID.
//!
//! `ct/shims/slow_reads.c` and `ct/shims/boot_id.c` are preloaded into the nodes.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use super::Options;
use crate::processes::{Node, package_binary};

/// The name under which `rkv-example-node` runs the service `counter`.
const PROGRAM: &str = "counters";
const LIBRARY: &str = "shims.so";
/// The control file of `slow_reads.c`.
const CONTROL: &str = "control";
/// An empty configuration file, which replaces the short timings of the process tests.
const CONFIG: &str = "rkv.toml";

/// The files that all nodes share.
pub(super) struct Host {
    directory: TempDir,
    read_delay: Duration,
    queue_depth: usize,
}

impl Host {
    /// Compiles the libraries. Reads are not delayed at first.
    pub(super) fn new(options: &Options) -> Result<Host> {
        let host = Host {
            directory: tempfile::tempdir()?,
            read_delay: options.slow_reads.unwrap_or_default(),
            queue_depth: options.queue_depth,
        };
        let program =
            (options.program.clone()).unwrap_or_else(|| package_binary("rkv-example-node"));
        let program = program.canonicalize().with_context(|| {
            format!(
                "failed to find {}; scripts/life builds it",
                program.display()
            )
        })?;
        std::os::unix::fs::symlink(program, host.program())?;
        let compiled = Command::new("cc")
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/shims"))
            .args(["-O2", "-shared", "-fPIC", "-pthread", "-o"])
            .arg(host.file(LIBRARY))
            .args(["slow_reads.c", "boot_id.c", "-ldl"])
            .status()
            .context("failed to run the C compiler, `cc`")?;
        ensure!(
            compiled.success(),
            "failed to compile the libraries in ct/shims"
        );
        fs::write(host.file(CONTROL), [0; 16])?;
        fs::write(host.file(CONFIG), "")?;
        Ok(host)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn boot_id_file(&self, node: &str) -> PathBuf {
        self.file(&format!("{node}.boot_id"))
    }

    pub(super) fn program(&self) -> PathBuf {
        self.file(PROGRAM)
    }

    /// Makes an unstarted node run on this host.
    pub(super) fn install(&self, node: &mut Node) -> Result<()> {
        self.change_boot_id(&node.name)?;
        let parent = node.data().parent().context("no parent directory")?;
        let paths = [
            ("LD_PRELOAD", self.file(LIBRARY)),
            ("BOOT_ID_FILE", self.boot_id_file(&node.name)),
            ("SLOW_READS_CONTROL", self.file(CONTROL)),
            ("SLOW_READS_DIRECTORY", parent.canonicalize()?),
        ];
        let paths = paths.map(|(name, path)| (name.to_owned(), path.display().to_string()));
        let depth = (
            "SLOW_READS_QUEUE_DEPTH".to_owned(),
            self.queue_depth.to_string(),
        );
        node.environment = paths.into_iter().chain([depth]).collect();
        node.config = self.file(CONFIG);
        Ok(())
    }

    /// Gives a node's host a new boot ID, which the node sees at its next start.
    pub(super) fn change_boot_id(&self, node: &str) -> Result<()> {
        let id = SystemTime::now().duration_since(UNIX_EPOCH)?.as_nanos();
        Ok(fs::write(self.boot_id_file(node), format!("{id}\n"))?)
    }

    /// Starts or stops delaying the reads of all nodes, if the run has slow reads.
    pub(super) fn set_slow_reads(&self, is_slow: bool) -> Result<()> {
        let delay = self.read_delay * u32::from(is_slow);
        let digits = format!("{:08}", delay.as_micros());
        ensure!(digits.len() == 8, "reads must take less than 100 s");
        // The nodes have mapped the file, so it must not be truncated.
        let mut control = OpenOptions::new().write(true).open(self.file(CONTROL))?;
        Ok(control.write_all(digits.as_bytes())?)
    }
}
