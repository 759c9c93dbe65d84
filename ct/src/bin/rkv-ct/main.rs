//! Tools that test and measure clusters of real processes.

mod batches;
mod chaos;
mod clients;
mod compare;
mod crowd;
mod damage;
mod differential;
mod eviction;
mod life;
mod replies;
mod soak;
mod stalls;
mod tcl;

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use rkv_ct::processes::NODE_BINARY;

/// Test and measure clusters of real processes
///
/// The nodes run the program that RKV_BIN names. Without it, the node is built first.
#[derive(Parser)]
#[command(name = "rkv-ct")]
enum Tool {
    /// Measure the Rust client's put_many, update and scan; exit 1 if batching saves too little
    Batches(batches::Options),
    /// Inject faults and change members under load; exit 1 if an acknowledged write is lost
    Chaos(chaos::Options),
    /// Install Redis clients and applications, and run them against rkv
    Clients {
        /// Clients to run [default: all]
        names: Vec<String>,
    },
    /// Compare performance with Redis, Redis Cluster and etcd on loopback; use scripts/compare
    Compare(compare::Options),
    /// Measure the memory of a node with many connections
    Crowd(crowd::Options),
    /// Damage the files of a stopped node and start it; exit 1 if data is wrong or not recovered
    Damage(damage::Options),
    /// Run generated commands on database 1 and on redis-server; exit 1 if any result differs
    Differential(differential::Options),
    /// Compare cache hit rates with redis-server; exit 1 if rkv's is too low or it exceeds its limit
    Eviction(eviction::Options),
    /// Measure the events of a cluster's life under load; exit 1 if an acknowledged write is lost
    Life(life::Options),
    /// Compare replies with those of redis-server; exit 1 if any differ
    Replies {
        /// Files of commands [default: ct/replies/*.txt]
        files: Vec<PathBuf>,
    },
    /// Load three nodes steadily; exit 1 if data is wrong or their use of a resource keeps growing
    Soak(soak::Options),
    /// Send large requests to three nodes; exit 1 if they delay others or use too much memory
    Stalls {
        /// Scenarios to run [default: all]
        names: Vec<String>,
        /// Highest acceptable p99 latency of another keyspace's writes
        #[arg(long, value_name = "MS", default_value_t = 50)]
        max_p99_ms: u32,
    },
    /// Run the Tcl test suite of Redis or Valkey against standalone nodes
    Tcl(tcl::Options),
}

fn main() -> Result<ExitCode> {
    let tool = Tool::parse();
    // These compare exact replies, which a stall of the host must not change.
    if !matches!(
        tool,
        Tool::Damage(_) | Tool::Differential(_) | Tool::Replies { .. }
    ) {
        rkv_ct::processes::run_as_tool();
    }
    let needs_node = match &tool {
        // It measures optimised binaries only, and rejects a missing RKV_BIN itself.
        Tool::Compare(_) => false,
        Tool::Damage(options) => options.binary.is_none(),
        _ => true,
    };
    if needs_node && std::env::var_os("RKV_BIN").is_none() {
        build_node()?;
    }
    match tool {
        Tool::Batches(options) => batches::run(&options),
        Tool::Chaos(options) => chaos::run(options),
        Tool::Clients { names } => clients::run(&names),
        Tool::Compare(options) => compare::run(&options).map(|()| ExitCode::SUCCESS),
        Tool::Crowd(options) => crowd::run(&options).map(|()| ExitCode::SUCCESS),
        Tool::Damage(options) => damage::run(options),
        Tool::Differential(options) => differential::run(&options),
        Tool::Eviction(options) => eviction::run(&options),
        Tool::Life(options) => life::run(options),
        Tool::Replies { files } => replies::run(files),
        Tool::Soak(options) => soak::run(options).map(|()| ExitCode::SUCCESS),
        Tool::Stalls { names, max_p99_ms } => stalls::run(&names, max_p99_ms),
        Tool::Tcl(options) => tcl::run(&options),
    }
}

/// Builds the node into this program's directory. `cargo run` builds only the binary that it runs,
/// so the node would otherwise be missing or out of date.
fn build_node() -> Result<()> {
    let program = std::env::current_exe()?;
    let directory = program.parent().context("the program has no directory")?;
    let target = directory.parent().context("no target directory")?;
    let profile = directory.file_name().filter(|name| *name != "debug");
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // `cargo run` sets these, and the build script of `ring` reruns when they change, which would
    // recompile everything that depends on it.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    let status = cargo
        .args(["build", "--quiet", "--features", "tools"])
        .args(["--bin", NODE_BINARY, "--profile"])
        .arg(profile.unwrap_or("dev".as_ref()))
        .arg("--target-dir")
        .arg(target)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .status()
        .context("failed to run cargo; set RKV_BIN to use an existing binary")?;
    ensure!(status.success(), "failed to build {NODE_BINARY}");
    Ok(())
}
