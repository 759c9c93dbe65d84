//! `rkv-ct damage`: damages the files of a stopped node in seeded ways, and checks its recovery.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, ValueEnum};
use rkv_ct::damage::{self, Mode};
use rkv_ct::processes::set_binary;

#[derive(Clone, Copy, ValueEnum)]
enum Nodes {
    /// The damaged node must repair itself from its peers
    #[value(name = "3")]
    Three,
    /// The damaged node must serve correct data or name the file, and a salvage recovers the rest
    #[value(name = "1")]
    One,
}

#[derive(Args)]
pub(crate) struct Options {
    /// Size of the cluster
    #[arg(long, default_value = "3")]
    nodes: Nodes,
    /// Number of cases
    #[arg(long, default_value_t = 300)]
    cases: u64,
    /// Seed of the first case; each further case has the next seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Program to test [default: RKV_BIN, or a new build]
    #[arg(long, value_name = "PATH")]
    pub(crate) binary: Option<PathBuf>,
    /// Number of clusters that run at once [default: three per core]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: Option<u16>,
}

pub(crate) fn run(options: Options) -> Result<ExitCode> {
    if let Some(binary) = options.binary {
        set_binary(binary)?;
    }
    let mode = match options.nodes {
        Nodes::Three => Mode::ThreeNodes,
        Nodes::One => Mode::OneNode,
    };
    // A case mostly waits, for elections and for the detection of a stopped node.
    let default_jobs = 3 * std::thread::available_parallelism()?.get();
    let jobs = options.jobs.map_or(default_jobs, usize::from);
    let seeds = options.seed..options.seed.saturating_add(options.cases);
    let summary = damage::run(mode, seeds, jobs)?;
    println!("\n{summary}");
    Ok(match summary.is_success() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}
