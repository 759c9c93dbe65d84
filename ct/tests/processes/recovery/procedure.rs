//! Runs the numbered steps of a section of `rel/RECOVERY.md`.
//!
//! A command must exit with 0, unless its comment is `exits with N` or `repeat until it succeeds`.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rkv_ct::pending_unless;
use rkv_ct::processes::{Node, binary};
use rkv_ct::transient::retry;
use tempfile::TempDir;

const PAGE: &str = include_str!("../../../../rel/RECOVERY.md");

pub(super) struct Procedure {
    /// The commands of the steps that have not run yet.
    steps: BTreeMap<u8, Vec<String>>,
    /// The working directory of the commands.
    pub(super) directory: TempDir,
}

impl Procedure {
    /// Reads a section, and replaces each example value with the test's.
    pub(super) fn read(heading: &str, values: &[(&str, &str)]) -> Result<Procedure> {
        let section = PAGE.split("\n## ").find_map(|it| it.strip_prefix(heading));
        let mut section = section.context("no such section")?.to_owned();
        for (example, value) in values {
            section = section.replace(example, value);
        }
        let (mut steps, mut step) = (BTreeMap::<u8, Vec<String>>::new(), 0);
        for line in section.lines() {
            if let Some(command) = line.strip_prefix("       ") {
                steps.entry(step).or_default().push(command.to_owned());
            } else if let Some(Ok(number)) = line.split_once(". ").map(|it| it.0.parse()) {
                step = number;
            }
        }
        let directory = tempfile::tempdir()?;
        Ok(Procedure { steps, directory })
    }

    /// Runs the commands of `step` against `node`, and returns their output.
    pub(super) fn run(&mut self, step: u8, node: &Node) -> Result<String> {
        let (next, commands) = self.steps.pop_first().context("no step is left")?;
        ensure!(next == step, "the next step with commands is {next}");
        let run = |line: &String| retry(|| self.run_line(line, node));
        commands.iter().map(run).collect()
    }

    fn run_line(&self, line: &str, node: &Node) -> Result<String> {
        let output = Command::new("bash")
            .arg("-c")
            .arg(format!("exec 2>&1; rkv() {{ \"$0\" \"$@\"; }}; {line}"))
            .arg(binary().canonicalize()?)
            .env("RKV_NODE", format!("http://{}:{}", node.host, node.http))
            .current_dir(&self.directory)
            .output()?;
        let (status, text) = (output.status, String::from_utf8(output.stdout)?);
        let report = format!("`{line}` ended with {status}:\n{text}");
        if line.ends_with("# repeat until it succeeds") {
            pending_unless!(status.success(), "{report}");
        }
        let code = line.split_once("# exits with ").map_or("0", |it| it.1);
        ensure!(status.code() == Some(code.parse()?), report);
        Ok(text)
    }

    /// Fails if the section has commands that the test has not run.
    pub(super) fn finish(self) -> Result<()> {
        ensure!(self.steps.is_empty(), "not run: {:?}", self.steps);
        Ok(())
    }
}
