//! `rkv-ct differential`: compares generated commands with redis-server.

use std::process::ExitCode;

use anyhow::{Result, ensure};
use rkv_ct::differential;
use rkv_ct::processes::Processes;
use rkv_ct::replies::server::RedisServer;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Minimum number of commands to compare; 1 runs a single seed
    #[arg(long, default_value_t = 100_000)]
    commands: u64,
    /// First seed; each seed generates one sequence
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Storage backend of the node
    #[arg(long, default_value = "memory")]
    backend: String,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    ensure!(
        RedisServer::is_installed(),
        "redis-server is not installed (apt-get install redis-server)"
    );
    let redis = RedisServer::start(false, None)?;
    let cluster = Processes::start(1, &options.backend, "batch")?;
    let rkv = cluster.nodes[0].redis;
    let report = differential::run(redis.port, rkv, options.seed, options.commands)?;
    println!("{report}");
    Ok(match report.failures {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}
