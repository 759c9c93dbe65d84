//! `rkv-ct stalls`: runs the stall scenarios and prints one row per step.

use std::process::ExitCode;

use anyhow::{Result, bail};
use rkv_ct::stalls::run::Row;
use rkv_ct::stalls::{self, scenario};

/// Longer steps are cut off in the table.
const STEP_CHARS: usize = 52;

pub(crate) fn run(names: &[String], max_p99_ms: u32) -> Result<ExitCode> {
    let mut scenarios = scenario::all()?;
    let known = Vec::from_iter(scenarios.iter().map(|it| it.name.clone()));
    if let Some(name) = names.iter().find(|name| !known.contains(name)) {
        bail!("there is no scenario {name}: use {}", known.join(", "));
    }
    scenarios.retain(|it| names.is_empty() || names.contains(&it.name));
    let mut failures = 0;
    for scenario in &scenarios {
        let columns = "      s   CPU s  p99 ms  RSS MiB  disk MiB";
        println!("\n{:<STEP_CHARS$} {columns}", scenario.name);
        let result = stalls::run::run(scenario, |mut row| {
            if row.p99_ms > f64::from(max_p99_ms) {
                row.failures.push("another keyspace was delayed".to_owned());
            }
            failures += usize::from(!row.failures.is_empty());
            print(&row);
        });
        if let Err(error) = result {
            failures += 1;
            println!("FAILED: {error:#}");
        }
    }
    println!("\n{failures} failed");
    Ok(ExitCode::from(u8::from(failures > 0)))
}

fn print(row: &Row) {
    let outcome = match (&row.failures[..], row.is_limited) {
        ([], true) => "rejected by a limit".to_owned(),
        ([], false) => "ok".to_owned(),
        (failures, _) => format!("FAILED: {}", failures.join("; ")),
    };
    println!(
        "{:<STEP_CHARS$.STEP_CHARS$} {:7.2} {:7.2} {:7.1} {:8} {:9}  {outcome}",
        row.step,
        row.seconds,
        row.cpu_seconds,
        row.p99_ms,
        row.peak_bytes >> 20,
        row.disk_bytes >> 20,
    );
}
