//! Skews the clocks of real nodes with a preloaded library (`ct/shims/clock.c`).

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

/// Controls the wall clocks of all nodes that were started with its
/// [`environment`](WrongClock::environment).
pub struct WrongClock {
    directory: TempDir,
}

impl WrongClock {
    /// Compiles the library. All clocks are correct at first.
    pub fn new() -> Result<WrongClock> {
        let directory = tempfile::tempdir()?;
        let clock = WrongClock { directory };
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/shims/clock.c");
        let compiled = Command::new("cc")
            .args(["-shared", "-fPIC", "-O1", "-o"])
            .arg(clock.library())
            .args([source, "-ldl"])
            .status()
            .context("these tests need a C compiler, `cc`")?;
        ensure!(compiled.success(), "{source} does not compile");
        clock.set(&[])?;
        Ok(clock)
    }

    fn library(&self) -> PathBuf {
        self.directory.path().join("clock.so")
    }

    fn shifts(&self) -> PathBuf {
        self.directory.path().join("shifts")
    }

    /// Returns the environment variables that load the library into a node.
    pub fn environment(&self) -> Vec<(String, String)> {
        let text = |path: PathBuf| path.display().to_string();
        vec![
            ("LD_PRELOAD".to_owned(), text(self.library())),
            ("CLOCK_SHIFTS".to_owned(), text(self.shifts())),
        ]
    }

    /// Sets the clock offsets of the named nodes in milliseconds (negative for behind), and resets
    /// all others. Takes effect within 50 ms, without a restart.
    pub fn set(&self, ahead_ms: &[(&str, i64)]) -> Result<()> {
        let lines = ahead_ms.iter();
        let lines = lines.map(|(node, ms)| format!("{ms} node.name={node}\n"));
        // Replace the file atomically: a partial line would yield a wrong offset.
        let draft = self.directory.path().join("draft");
        std::fs::write(&draft, lines.collect::<String>())?;
        Ok(std::fs::rename(draft, self.shifts())?)
    }
}
