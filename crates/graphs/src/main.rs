//! `rkv-graphs [RESULT_DIR] [OUT_DIR]`, the program that `scripts/graphs` runs.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

/// Render the results of `rkv bench` as PNG and SVG charts.
#[derive(Parser)]
#[command(name = "scripts/graphs", version)]
struct Arguments {
    /// Directory written by `rkv bench --test-dir` or scripts/life. Subdirectories with fixed-rate
    /// runs add a chart of latency against load.
    #[arg(default_value = "tests")]
    result_dir: PathBuf,
    /// Output directory for the charts.
    #[arg(default_value = "benchmark_graphs")]
    out_dir: PathBuf,
}

fn main() -> ExitCode {
    let Arguments {
        result_dir,
        out_dir,
    } = Arguments::parse();
    match rkv_graphs::draw(&result_dir, &out_dir) {
        Ok(files) => {
            files.iter().for_each(|file| println!("{}", file.display()));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
