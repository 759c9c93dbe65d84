//! Renders every kind of chart from synthetic results, to preview style changes: `sample [DIR]`.

#[path = "../tests/sample/mod.rs"]
mod sample;

use std::path::PathBuf;

fn main() -> anyhow::Result<()> {
    let dir = std::env::args_os().nth(1);
    let dir = dir.map_or_else(|| PathBuf::from("benchmark_graphs/sample"), PathBuf::from);
    let run = sample::Run {
        operations: 1_000_000,
        ..sample::Run::default()
    };
    run.write(&dir);
    for rate in [
        1_000.0, 2_000.0, 4_000.0, 6_000.0, 8_000.0, 10_000.0, 12_000.0,
    ] {
        let run = sample::Run {
            operations: 20_000,
            offered_per_s: Some(rate),
            done_per_s: f64::min(rate, 9_000.0),
        };
        run.write(&dir.join(format!("rate-{rate}")));
    }
    for path in rkv_graphs::draw(&dir, &dir.join("figures"))? {
        println!("{}", path.display());
    }
    Ok(())
}
