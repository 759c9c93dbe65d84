//! `rkv-ct differential`: compares generated commands with redis-server.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use rkv_ct::differential::{self, concurrent, connections};
use rkv_ct::processes::Processes;
use rkv_ct::replies::server::RedisServer;
use rkv_ct::sentinel::SentinelCluster;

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
    /// Server to compare with: a build of Redis 7.0 or later, or of Valkey
    #[arg(long, default_value = "redis-server")]
    server: PathBuf,
    /// Use several connections to three standalone nodes on disk
    #[arg(long, conflicts_with = "backend")]
    connections: bool,
    /// Judge concurrent clients of quorum keyspaces on three nodes; needs no redis-server
    #[arg(long, conflicts_with_all = ["commands", "server", "connections"])]
    concurrent: bool,
    /// Duration of a run with --concurrent
    #[arg(long, default_value_t = 20, requires = "concurrent")]
    seconds: u64,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    if options.concurrent {
        let duration = Duration::from_secs(options.seconds);
        let report = concurrent::run(&options.backend, options.seed, duration)?;
        println!("{report}");
        return Ok(ExitCode::from(u8::from(!report.has_passed())));
    }
    let redis = RedisServer::start_program(&options.server, &[])?;
    if options.connections {
        let cluster = SentinelCluster::start()?;
        let report = connections::run(redis.port, &cluster, options.seed, options.commands)?;
        println!("{report}");
        return Ok(ExitCode::from(u8::from(!report.failures.is_empty())));
    }
    let cluster = Processes::start(1, &options.backend, "batch")?;
    let rkv = cluster.nodes[0].redis;
    let report = differential::run(redis.port, rkv, options.seed, options.commands)?;
    println!("{report}");
    Ok(match report.failures {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}
