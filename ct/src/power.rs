//! Power failures of real nodes, with preloaded libraries: `ct/shims/power.c` discards the unsynced
//! writes, and `ct/shims/boot_id.c` makes the host seem to have rebooted.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::processes::{Node, eventually};

/// The start of the line in which `power.c` reports to the node's log.
const REPORT: &str = "unsynced bytes discarded: ";

/// The power supply of the nodes that are [connected](PowerSupply::connect) to it.
pub struct PowerSupply {
    directory: TempDir,
}

impl PowerSupply {
    /// Compiles the libraries.
    pub fn new() -> Result<PowerSupply> {
        let directory = tempfile::tempdir()?;
        let supply = PowerSupply { directory };
        let compiled = Command::new("cc")
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/shims"))
            .args(["-O2", "-shared", "-fPIC", "-pthread", "-o"])
            .arg(supply.library())
            .args(["power.c", "boot_id.c", "-ldl"])
            .status()
            .context("failed to run the C compiler, `cc`")?;
        ensure!(compiled.success(), "failed to compile ct/shims/power.c");
        Ok(supply)
    }

    fn library(&self) -> PathBuf {
        self.directory.path().join("power.so")
    }

    fn boot_id_file(&self, node: &Node) -> PathBuf {
        self.directory.path().join(&node.name)
    }

    /// Loads the libraries into `node` from its next start on, beside any that it already preloads.
    pub fn connect(&self, node: &mut Node) -> Result<()> {
        self.change_boot_id(node)?;
        let mut libraries = self.library().display().to_string();
        for (_, other) in (node.environment).extract_if(.., |(name, _)| name == "LD_PRELOAD") {
            libraries = format!("{libraries}:{other}");
        }
        let boot_id_file = self.boot_id_file(node).display().to_string();
        node.environment.extend([
            ("LD_PRELOAD".to_owned(), libraries),
            ("BOOT_ID_FILE".to_owned(), boot_id_file),
        ]);
        Ok(())
    }

    fn change_boot_id(&self, node: &Node) -> Result<()> {
        let id = SystemTime::now().duration_since(UNIX_EPOCH)?.as_nanos();
        Ok(fs::write(self.boot_id_file(node), format!("{id}\n"))?)
    }

    /// Cuts the power of all `nodes` at once. Returns the number of unsynced bytes that they lose.
    pub fn cut(&self, nodes: &mut [Node]) -> Result<u64> {
        for node in &*nodes {
            node.plan_fault();
            kill(Pid::from_raw(node.pid()?.try_into()?), Signal::SIGPWR)?;
        }
        let mut discarded = 0;
        for node in nodes {
            eventually("the node has lost power", || node.ended().is_some())?;
            node.kill()?;
            self.change_boot_id(node)?;
            let log = fs::read_to_string(node.log())?;
            let report = log.lines().rev().find_map(|line| line.strip_prefix(REPORT));
            let report = report.with_context(|| format!("{} is not connected", node.name))?;
            discarded += report.parse::<u64>()?;
        }
        Ok(discarded)
    }
}
