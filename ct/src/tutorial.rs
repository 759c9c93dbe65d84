//! Runs the `console` blocks of the tutorial and the README in bash, and compares their output.
//!
//! The commands run as written, except that they get free ports and a temporary directory. One with
//! the comment `# fails` must fail, and any other must exit with 0.

use std::fs;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::processes::{binary, eventually, free_ports, timing_environment};

/// The title of the section that cuts a node off, and so needs production timings.
pub const PARTITION_SECTION: &str = "Cut a node off";

/// The ports of `config/node1.toml` to `node3.toml`.
const PORTS: [[u16; 3]; 3] = [[6379, 8199, 8198], [6479, 8299, 8298], [6579, 8399, 8398]];

/// Selects the program under test, and the output that redis-cli prints on a terminal.
///
/// `kill -9` waits for the exit, which a slow disk delays. Otherwise bash could report it in the
/// output of a later command, and the data directory could still be locked at the restart.
const SETUP: &str = r#"PATH=$PWD:$PATH; redis-cli() { command redis-cli --no-raw "$@"; }
kill() { builtin kill "$@" && if [[ $1 == -9 ]]; then wait "$2" || true; fi; } 2>/dev/null"#;

/// A bash process in a temporary directory. Dropping it kills its background jobs too.
pub struct Shell {
    process: Child,
    directory: TempDir,
}

impl Shell {
    /// Starts bash, with the program under test as `rkv`.
    pub fn start() -> Result<Shell> {
        let directory = tempfile::tempdir()?;
        std::os::unix::fs::symlink(binary().canonicalize()?, directory.path().join("rkv"))?;
        let process = Command::new("bash")
            .current_dir(&directory)
            .env_clear()
            .envs(timing_environment())
            .env("PATH", std::env::var_os("PATH").context("PATH is not set")?)
            // The default Sentinel ports are not known to be free.
            .env("RKV_LISTEN__SENTINEL", "off")
            .stdin(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        let mut shell = Shell { process, directory };
        shell.run(SETUP)?;
        Ok(shell)
    }

    /// Returns the working directory.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Runs the command and returns its output. Fails unless it succeeds.
    pub fn output_of(&mut self, command: &str) -> Result<String> {
        let (has_succeeded, output) = self.run(command)?;
        ensure!(has_succeeded, "`{command}` has failed:\n{output}");
        Ok(output)
    }

    /// Returns whether the command has succeeded, and its stdout and stderr.
    pub fn run(&mut self, command: &str) -> Result<(bool, String)> {
        let [status, output] = ["status", "output"].map(|name| self.directory.path().join(name));
        fs::write(&status, "")?;
        let input = self.process.stdin.as_mut().context("bash has no stdin")?;
        writeln!(
            input,
            "{{ {command}\n}} </dev/null &>output; echo $? >status"
        )?;
        eventually(command, || {
            fs::read(&status).is_ok_and(|it| it.ends_with(b"\n"))
        })?;
        Ok((fs::read(status)? == b"0\n", fs::read_to_string(output)?))
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.process.id() as i32), Signal::SIGKILL);
        let _ = self.process.wait();
    }
}

/// Replaces each number that is the first of a pair with the second.
pub fn replace_ports(text: &str, ports: &[(u16, u16)]) -> String {
    let is_separator = |it: char| !it.is_ascii_digit();
    let pieces = text.split_inclusive(is_separator).map(|piece| {
        let number = piece.trim_end_matches(is_separator);
        match ports.iter().find(|(old, _)| number.parse() == Ok(*old)) {
            Some((_, new)) => piece.replace(number, &new.to_string()),
            None => piece.to_owned(),
        }
    });
    pieces.collect()
}

/// Pairs each port of `config/node1.toml` to `node3.toml` with a free one.
pub fn port_replacements() -> Result<Vec<(u16, u16)>> {
    let mut ports = Vec::new();
    for documented in PORTS {
        ports.extend(documented.into_iter().zip(free_ports()?));
    }
    Ok(ports)
}

/// Returns each command of a page with its expected output.
fn steps(page: &str) -> Vec<(&str, &str)> {
    let blocks = page
        .split("```")
        .filter_map(|it| it.strip_prefix("console"));
    let steps = blocks.flat_map(|block| block.split("\n$ ").skip(1));
    steps
        .map(|step| step.split_once('\n').unwrap_or((step, "")))
        .collect()
}

/// Compares two texts apart from white space. `...` in `expected` stands for any text.
fn matches(expected: &str, output: &str) -> bool {
    let [expected, output] = [expected, output].map(|it| it.replace(char::is_whitespace, ""));
    let parts = Vec::from_iter(expected.split("..."));
    let [first, middle @ .., last] = parts.as_slice() else {
        return expected == output;
    };
    let mut rest = output.strip_prefix(first);
    for part in middle {
        rest = rest.and_then(|it| Some(it.split_once(part)?.1));
    }
    rest.is_some_and(|it| it.ends_with(last))
}

/// A shell in a directory that has the checkout's configurations and scripts, with free ports.
struct Checkout(Shell);

impl Checkout {
    fn create(root: &Path, ports: &[(u16, u16)]) -> Result<Checkout> {
        let mut shell = Shell::start()?;
        let directory = shell.directory().to_owned();
        shell.output_of(&format!("mkdir config && cp -r '{}/rel' .", root.display()))?;
        for node in 1..=PORTS.len() {
            let file = format!("config/node{node}.toml");
            let text = fs::read_to_string(root.join(&file))?;
            fs::write(directory.join(file), replace_ports(&text, ports))?;
        }

        // A node without a configuration gets the ports of node1 in place of the defaults.
        let [redis, peer, http] = PORTS[0].map(|port| format!("127.0.0.1:{port}"));
        let defaults = format!("[listen]\nredis = {redis:?}\npeer = {peer:?}\nhttp = {http:?}\n");
        fs::write(
            directory.join("defaults.toml"),
            replace_ports(&defaults, ports),
        )?;
        shell.output_of("export RKV_CONFIG=$PWD/defaults.toml")?;
        Ok(Checkout(shell))
    }
}

impl Drop for Checkout {
    /// Stops the nodes of the scripts, which outlive the shell.
    fn drop(&mut self) {
        let _ = self.0.run("for node in 1 2 3; do rel/kill $node; done");
    }
}

/// Runs the sections of `page` whose titles are selected. Fails at the first unexpected output.
///
/// `page` is relative to the root of the repository.
pub fn run(page: &str, is_selected: impl Fn(&str) -> bool) -> Result<()> {
    let ports = port_replacements()?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut checkout = Checkout::create(&root, &ports)?;

    let page = replace_ports(&fs::read_to_string(root.join(page))?, &ports);
    let sections = page.split("\n## ").filter_map(|it| it.split_once('\n'));
    let selected = sections.filter(|(title, _)| is_selected(title));
    let steps = Vec::from_iter(selected.flat_map(|(_, text)| steps(text)));
    ensure!(steps.len() > 10, "only {} commands were found", steps.len());
    for (command, expected) in steps {
        let must_succeed = !command.contains("# fails");
        let (has_succeeded, output) = checkout.0.run(command)?;
        println!("$ {command}\n{output}");
        ensure!(
            has_succeeded == must_succeed && matches(expected, &output),
            "`{command}` should {} and print:\n{expected}\nIt printed:\n{output}",
            if must_succeed { "succeed" } else { "fail" }
        );
    }
    Ok(())
}

#[test]
fn only_ellipses_match_other_output() {
    assert!(matches("...\n2 keys in ... s", "header\n2 keys in 0.3 s\n"));
    assert!(!matches("", "error"));
    assert!(!matches("OK", "OK\nerror"));
    assert!(!matches("... b ... a ...", "a b"));
}
