//! Connects many clients to one node and measures its memory.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use rkv_ct::crowd::{Crowd, PIPELINE};

#[derive(Args)]
pub(crate) struct Options {
    /// Number of idle clients
    #[arg(default_value_t = 10_000)]
    idle: usize,
    /// Number of clients that send pipelines
    #[arg(default_value_t = 1_000)]
    busy: usize,
    /// Duration of the load
    #[arg(default_value_t = 10)]
    seconds: u64,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let crowd = Crowd {
        idle: options.idle,
        busy: options.busy,
        busy_for: Duration::from_secs(options.seconds),
    };
    let held = crowd.come()?;
    let each = |more: u64, less: u64, count: usize| {
        more.saturating_sub(less) as f64 / count.max(1) as f64 / 1024.0
    };
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    println!("no clients                     {:7.1} MiB", mib(held.alone));
    println!(
        "{:6} connected, silent       {:7.1} MiB  {:6.1} KiB each",
        crowd.idle,
        mib(held.silent),
        each(held.silent, held.alone, crowd.idle)
    );
    println!(
        "{:6} idle after one SET, GET {:7.1} MiB  {:6.1} KiB each",
        crowd.idle,
        mib(held.used),
        each(held.used, held.alone, crowd.idle)
    );
    println!(
        "{:6} busy besides            {:7.1} MiB  {:6.1} KiB each, pipelines of {PIPELINE}, {} requests/s",
        crowd.busy,
        mib(held.busy),
        each(held.busy, held.used, crowd.busy),
        held.requests / crowd.busy_for.as_secs().max(1)
    );
    Ok(())
}
