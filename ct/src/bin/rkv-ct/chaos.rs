//! `rkv-ct chaos`: injects faults and membership changes under load, then verifies all keys.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use rkv_ct::chaos::{Chaos, has_passed, never};

#[derive(Args)]
pub(crate) struct Options {
    /// Duration of the run
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// Initial number of members
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(3..=9))]
    nodes: u8,
    /// Storage backend: memory, fjall or sled
    #[arg(long, default_value = "fjall")]
    backend: String,
    /// Seed for the choice of faults; their timing depends on the host
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of clients on database 0
    #[arg(long, default_value_t = 8)]
    writers: usize,
    /// Number of clients on database 1, which is strongly consistent
    #[arg(long, default_value_t = 4)]
    callers: usize,
    /// Print each fault and membership change as it happens
    #[arg(long)]
    aloud: bool,
}

pub(crate) fn run(options: Options) -> Result<ExitCode> {
    let chaos = Chaos {
        lasts: Duration::try_from_secs_f64(options.minutes * 60.0)?,
        nodes: usize::from(options.nodes),
        backend: options.backend,
        seed: options.seed,
        writers: options.writers,
        callers: options.callers,
        preloaded: 10_000,
        aloud: options.aloud,
    };
    let (told, findings, keys) = chaos.run()?;
    println!("{told}");
    println!("  {keys:8}  keys read back at every node");
    for name in never(&told) {
        println!("         0  {name}");
    }
    for line in &findings.told {
        println!("{line}");
    }
    if has_passed(&told, &findings) {
        println!("no writes lost, no deletes undone, all replicas equal");
        return Ok(ExitCode::SUCCESS);
    }
    println!(
        "violations: {:?}, keys with unequal replicas: {}",
        findings.wrong, findings.unequal
    );
    if let Some(why) = findings.unordered {
        println!("database 1 is not linearizable: {why}");
    }
    Ok(ExitCode::FAILURE)
}
