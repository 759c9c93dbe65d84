//! `rkv-ct life`: measures the events of a cluster's life under load.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use clap::Args;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use rkv_ct::life;

/// The exit code if the data is correct, but an event has failed or timed out.
const EVENT_UNFINISHED: u8 = 3;

#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    trial: life::Options,
    /// Directory for life.json and the chart [default: tests/life-TIME]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Do not draw the chart, which builds rkv-graphs
    #[arg(long)]
    no_chart: bool,
}

pub(crate) fn run(options: Options) -> Result<ExitCode> {
    let temporary = std::env::temp_dir();
    ensure!(
        options.trial.backend == "memory" || statfs(&temporary)?.filesystem_type() != TMPFS_MAGIC,
        "{} is in memory; set TMPDIR to a directory on a disk",
        temporary.display()
    );
    rkv_ct::processes::run_on_disk();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("");
    let started_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let out = options
        .out
        .unwrap_or_else(|| root.join(format!("tests/life-{started_s}")));
    let failed_to_write = || format!("failed to write to {}", out.display());
    std::fs::create_dir_all(&out).with_context(failed_to_write)?;

    let report = life::run(&options.trial)?;
    let file = out.join("life.json");
    std::fs::write(&file, serde_json::to_vec(&report)?).with_context(failed_to_write)?;
    println!("{}", file.display());
    if !options.no_chart && report.succeeded() > 0 {
        // A separate program, so that the tests need not build the plotting library.
        let graphs = Command::new(root.join("scripts/graphs"))
            .args([&out, &out])
            .status();
        ensure!(graphs?.success(), "failed to draw the chart");
    }
    Ok(if !report.is_data_correct() {
        eprintln!("error: data is lost, wrong or unreadable");
        ExitCode::FAILURE
    } else if !report.have_events_finished() {
        eprintln!("error: the data is correct, but an event did not finish under load");
        ExitCode::from(EVENT_UNFINISHED)
    } else {
        ExitCode::SUCCESS
    })
}
