//! The scripts in `rel/` that run three local nodes.

use std::fs;

use anyhow::{Result, ensure};
use rkv_ct::tutorial::{Shell, port_replacements, replace_ports};

const BUILD: &str = "RKV_BIN=rkv first/rel/build";

/// A shell whose directory has checkouts. Their nodes outlive the shell, so they are killed first.
struct Checkouts(Shell);

impl Checkouts {
    /// Creates the checkout `first` and builds its nodes. Then edits their ports to free ones.
    fn build() -> Result<Checkouts> {
        let mut shell = Shell::start()?;
        let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
        shell.output_of(&format!(
            "mkdir first && cp -r '{root}'/{{rel,config}} first"
        ))?;
        shell.output_of(BUILD)?;
        let ports = port_replacements()?;
        for node in 1..=3 {
            let config = format!("first/_rel/node{node}/etc/node.toml");
            let config = shell.directory().join(config);
            let text = replace_ports(&fs::read_to_string(&config)?, &ports);
            fs::write(config, text + "# edited\n")?;
        }
        Ok(Checkouts(shell))
    }

    /// Fails unless the command succeeds and prints `text` exactly `count` times.
    fn expect(&mut self, command: &str, text: &str, count: usize) -> Result<()> {
        let output = self.0.output_of(command)?;
        let found = output.matches(text).count();
        ensure!(found == count, "`{command}` printed:\n{output}");
        Ok(())
    }
}

impl Drop for Checkouts {
    fn drop(&mut self) {
        let _ = (self.0).run(
            "for script in */rel/kill; do for n in 1 2 3; do \"$script\" $n & done; done; wait",
        );
    }
}

#[test]
fn scripts_know_their_own_nodes_wherever_the_checkout_is() -> Result<()> {
    let mut checkouts = Checkouts::build()?;
    checkouts.expect("first/rel/up", " is ready", 3)?;
    checkouts.expect("first/rel/join && cat first/_rel/*/etc/*", "\nseeds = ", 3)?;
    checkouts
        .0
        .output_of("first/_rel/node1/bin/rkv put food nuts")?;

    // A rebuild keeps the edit, and the nodes that run the previous program.
    checkouts.expect(&format!("{BUILD} && cat first/_rel/*/etc/*"), "# edited", 3)?;
    checkouts.expect("COLUMNS=20 first/rel/status", " is ready", 3)?;

    // A copy has the same ports and PID files.
    checkouts.0.output_of(
        "cp -al first second && rm -r second/_rel/*/{data,log} &&
         sed -i '' second/_rel/*/node.pid",
    )?;
    checkouts.expect("second/rel/status", "is not running", 3)?;
    checkouts.expect("! second/rel/up", "exited during startup", 1)?;
    checkouts.0.output_of("second/rel/clean")?;
    checkouts.expect("first/rel/down", " stopped", 3)?;

    checkouts.expect("mv first 'a move' && 'a move'/rel/up", " is ready", 3)?;
    checkouts.expect("'a move'/_rel/node2/bin/rkv get food", "nuts", 1)?;
    ensure!(!checkouts.0.directory().join("first").exists());
    Ok(())
}
