//! The simulated host of each node: its program, the speed of its disk and its power supply.
//!
//! `ct/shims/slow_reads.c` is preloaded into the nodes.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use super::Options;
use crate::power::PowerSupply;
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
    pub(super) power: PowerSupply,
    read_delay: Duration,
    queue_depth: usize,
}

impl Host {
    /// Compiles the libraries. Reads are not delayed at first.
    pub(super) fn new(options: &Options) -> Result<Host> {
        let host = Host {
            directory: tempfile::tempdir()?,
            power: PowerSupply::new()?,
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
            .args(["slow_reads.c", "-ldl"])
            .status()
            .context("failed to run the C compiler, `cc`")?;
        ensure!(
            compiled.success(),
            "failed to compile ct/shims/slow_reads.c"
        );
        fs::write(host.file(CONTROL), [0; 16])?;
        fs::write(host.file(CONFIG), "")?;
        Ok(host)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn program(&self) -> PathBuf {
        self.file(PROGRAM)
    }

    /// Makes an unstarted node run on this host.
    pub(super) fn install(&self, node: &mut Node) -> Result<()> {
        let parent = node.data().parent().context("no parent directory")?;
        let paths = [
            ("LD_PRELOAD", self.file(LIBRARY)),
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
        self.power.connect(node)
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
