//! `rkv-ct compare`: compares performance with other systems. `scripts/compare` runs it.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use clap::Args;
use rkv_ct::compare::{self, CASES, RunSize, table};
use serde_json::{Value, json};

/// The cases that `--before` runs by default.
const WITH_RATES: std::ops::RangeInclusive<u8> = 1..=5;

/// Former cases, and the arguments of `scripts/life` that replace them.
const REPLACED: [(&str, &str); 3] = [
    ("7", "--rate 500 join"),
    ("8", "--rate 0 join"),
    ("16", "--nodes 3 kill"),
];

#[derive(Args)]
pub(crate) struct Options {
    /// Rounds per case; each round measures both sides
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// Run a smoke test: one short round, with rough results
    #[arg(long)]
    quick: bool,
    /// Run only this case; may be repeated
    #[arg(long = "case", value_name = "N", value_parser = parse_case)]
    cases: Vec<u8>,
    /// Compare with this rkv binary instead of other systems; runs cases 1, 2, 4 and 5, or 9, 17
    /// and 36 if named
    #[arg(long, value_name = "BINARY")]
    before: Option<PathBuf>,
    /// Compare the CPU time of all data commands with Valkey's, or of these commands and @groups
    #[arg(long, value_name = "NAME", num_args = 0.., value_delimiter = ',', conflicts_with_all = ["cases", "before"])]
    commands: Option<Vec<String>>,
    /// Directory for results.json and table.md
    #[arg(long, value_name = "FOLDER", overrides_with = "out")]
    out: Option<PathBuf>,
}

fn parse_case(text: &str) -> Result<u8, String> {
    if let Some((_, arguments)) = REPLACED.iter().find(|(number, _)| *number == text) {
        return Err(format!("run `scripts/life {arguments}` instead"));
    }
    let mut numbers = CASES.map(|case| case.number);
    numbers.sort_unstable();
    let number = text.parse().ok().filter(|it| numbers.contains(it));
    number.ok_or_else(|| format!("the cases are {numbers:?}"))
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let given = std::env::var_os("RKV_BIN");
    ensure!(
        given.is_some_and(|path| Path::new(&path).is_file()),
        "RKV_BIN names no release binary of rkv: use scripts/compare, which builds it"
    );
    if let Some(before) = &options.before {
        ensure!(before.is_file(), "{} is not a file", before.display());
    }
    let started = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let out = options.out.clone();
    let out = out.unwrap_or_else(|| PathBuf::from(format!("tests/compare-{started}")));
    let extent = RunSize {
        rounds: if options.quick {
            1
        } else {
            options.rounds.into()
        },
        is_quick: options.quick,
    };
    if let Some(names) = &options.commands {
        let report = compare::commands::sweep(names, extent)?;
        let table = report.markdown();
        println!("{table}\n{}", machine_line());
        write(&out, options, ("commands", json!(report)), &table, started)?;
        ensure!(
            report.failures.is_empty(),
            "{} workloads failed",
            report.failures.len()
        );
        return Ok(());
    }
    let mut lines = Vec::new();
    for case in CASES {
        let is_wanted = match &options.cases[..] {
            [] => options.before.is_none() || WITH_RATES.contains(&case.number),
            cases => cases.contains(&case.number),
        };
        if !is_wanted {
            continue;
        }
        let what = match (&options.before, case.what.split_once(", against")) {
            (Some(_), Some((what, _))) => what,
            _ => case.what,
        };
        eprintln!("case {}: {what}", case.number);
        let results = match &options.before {
            Some(before) => compare::before::run(case.number, before, extent),
            None => compare::run(case.number, extent),
        };
        let results = results.with_context(|| format!("case {}: {what}", case.number))?;
        if options.before.is_some()
            && let Some(ratio) = compare::before::summary(&results)
        {
            println!(
                "case {}: {:.3} of the rate before ({:.3} to {:.3})",
                case.number, ratio.median, ratio.lowest, ratio.highest
            );
        }
        lines.extend(results);
        // Save the results so far, in case the next case fails.
        let results = ("cases", table::document(&lines));
        write(&out, options, results, &table::markdown(&lines), started)?;
    }
    print!("{}", table::markdown(&lines));
    println!("\n{}", machine_line());
    if options.quick {
        println!("quick run: all cases work, but the results are too rough to publish");
    }
    println!(
        "{} and {}",
        out.join("results.json").display(),
        out.join("table.md").display()
    );
    Ok(())
}

fn write(
    out: &Path,
    options: &Options,
    (name, results): (&str, Value),
    table: &str,
    started: u64,
) -> Result<()> {
    let folder = || {
        format!(
            "cannot write results to {}; choose another directory with --out",
            out.display()
        )
    };
    std::fs::create_dir_all(out).with_context(folder)?;
    let document = json!({
        "command": std::env::args().collect::<Vec<_>>(),
        "started": started * 1000,
        "quick": options.quick,
        "rounds": options.rounds,
        "machine": machine(),
        name: results,
    });
    let text = serde_json::to_string_pretty(&document)?;
    std::fs::write(out.join("results.json"), text + "\n").with_context(folder)?;
    let table = format!("{table}\n{}\n", machine_line());
    std::fs::write(out.join("table.md"), table).with_context(folder)
}

fn machine() -> Value {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let cpuinfo = read("/proc/cpuinfo");
    let model = cpuinfo
        .lines()
        .find_map(|line| line.strip_prefix("model name"));
    let model = model.map(|model| model.trim_start_matches([' ', '\t', ':']));
    let meminfo = read("/proc/meminfo");
    let memory = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = memory.and_then(|text| text.trim().strip_suffix(" kB"));
    let kib = kib.and_then(|kib| kib.trim().parse::<u64>().ok());
    json!({
        "cores": std::thread::available_parallelism().map_or(0, usize::from),
        "cpu": model,
        "memory_bytes": kib.map(|kib| kib * 1024),
        "kernel": read("/proc/sys/kernel/osrelease").trim(),
        "redis": version("redis-server"),
    })
}

fn version(program: &str) -> Option<String> {
    let output = std::process::Command::new(program)
        .arg("--version")
        .output();
    let text = String::from_utf8(output.ok()?.stdout).ok()?;
    let word = text
        .split_whitespace()
        .find_map(|word| word.strip_prefix("v="));
    word.map(str::to_owned)
}

fn machine_line() -> String {
    let machine = machine();
    let text = |name: &str| match &machine[name] {
        Value::String(text) => text.clone(),
        Value::Null => "unknown".to_owned(),
        other => other.to_string(),
    };
    format!(
        "{} cores of {}, Linux {}, redis-server {}",
        text("cores"),
        text("cpu"),
        text("kernel"),
        text("redis")
    )
}
