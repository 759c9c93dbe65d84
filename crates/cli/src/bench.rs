//! The command `rkv bench`.

use std::fmt::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use rkv_bench::keys::Keys;
use rkv_bench::mix::{Mix, Workload};
use rkv_bench::seed::Seed;
use rkv_bench::summary::Results;
use rkv_bench::template::Template;
use rkv_bench::values::Values;
use rkv_bench::{BenchError, Driver, Mode, Plan, Quorum, RunLength, ServiceCommands, Summary};
use rkv_config::duration::{parse_millis, parse_seconds};

use crate::failure::{Failure, Kind};
use crate::{Global, Outcome};

/// Default number of rounds of a comparison. The median of five is robust against outliers.
const ROUNDS: u32 = 5;

/// The text printed after the options in `--help`.
pub(crate) const EXAMPLES: &str = "\
Examples:
  rkv bench
      Run puts and gets for one minute against a node on the default port
  rkv bench --driver redis --target 127.0.0.1:6379 127.0.0.1:6479 --workers 50 --duration 30s
      Spread 50 Redis connections over two nodes
  rkv bench --driver quorum --n 3 --r 2 --w 2 --workers 64
      Measure put_quorum and get_quorum
  rkv bench --driver service --service visits --get-command 0 --put-command 1
      Call a custom service whose command is a number
  rkv bench --driver redis --pipeline 16 --operations put
      Send SETs in pipelines of 16
  rkv bench --workload b --keys zipfian:1000000
      Run YCSB workload B on a million keys
  rkv bench --mode rate:5000 --workers 100
      Issue 5000 operations per second, regardless of latency
  rkv bench --count 1000 --warmup 0 --workers 1 --seed 7
      Run the same 1000 operations every time
  rkv bench --driver redis --against 127.0.0.1:7000
      Compare with the Redis server on port 7000, in alternating rounds
  rkv bench --events marks & echo 'node2 killed' >> marks
      Record an event in events.csv

Output files in --test-dir (existing files are overwritten):
  <op>_single.csv     timestamp,unit,microseconds of the first million successful operations
  <op>_latencies.csv  elapsed,window,n,min,mean,median,95th,99th,99_9th,max,errors for each
                      second; latencies in microseconds
  <op>.hgrm.csv       percentile,microseconds over the whole run
  events.csv          timestamp,unit,label (with --events)
  summary.json        command, versions, host, results, errors by kind
  against/            the same files for the second target (with --against)

Exit codes: 0 success, 1 every operation failed or one did with --shutdown-on-error, 2 usage error,
3 target unreachable or not replying.";

/// The flags of `rkv bench`.
#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    /// Client to use: native (Rust client), quorum (its quorum calls), strong (its calls on the
    /// keyspace `strong`), service (its calls of a custom service) or redis (SET and GET on
    /// database 0)
    #[arg(long, value_name = "D", default_value = "native")]
    driver: Driver,
    /// Peer addresses, or Redis addresses with driver redis; workers are spread over them
    /// [default: 127.0.0.1, port 7379 or 6379]
    #[arg(long, value_name = "ADDR", num_args = 1..)]
    target: Vec<String>,
    /// Load mode: max (closed loop) or rate:N (N operations per second, with latency measured from
    /// each operation's scheduled start)
    #[arg(long, value_name = "M", default_value = "max")]
    mode: Mode,
    /// Number of concurrent workers; in rate mode, the maximum number of operations in flight
    #[arg(long, value_name = "N", default_value_t = 2)]
    workers: usize,
    /// Number of threads that run the workers [default: half of the cores]
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
    /// Measurement time, such as 30s or 2m; a bare number is seconds [default: 60s]
    #[arg(long, value_name = "T", value_parser = parse_seconds, conflicts_with = "count")]
    duration: Option<Duration>,
    /// Number of operations to measure, instead of --duration
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Weighted operation mix: put, get, get-own-puts, read, update, insert, read-modify-write
    #[arg(
        long,
        value_name = "OP:N,...",
        default_value = "get-own-puts:3,put:10,get:2",
        conflicts_with = "workload"
    )]
    operations: Mix,
    /// YCSB workload to run instead of --operations: a, b, c, d or f; its keys are loaded first
    #[arg(long, value_name = "W")]
    workload: Option<Workload>,
    /// Key distribution: uniform_int, sequential, zipfian or latest (writes new keys, reads the
    /// newest), optionally with :N for the number of keys, which defaults to 100000 [default:
    /// uniform_int:100000; zipfian with --workload, latest for workload d]
    #[arg(long, value_name = "K")]
    keys: Option<Keys>,
    /// Value size: fixed_bin:BYTES or uniform:FROM:TO
    #[arg(long, value_name = "V", default_value = "fixed_bin:100")]
    values: Values,
    /// Number of commands per pipeline (driver redis)
    #[arg(long, value_name = "P", default_value_t = 1)]
    pipeline: usize,
    /// Random seed of one to four numbers; with one worker, it determines the operations
    #[arg(long, value_name = "A,B,C", default_value = "1,4,3")]
    seed: Seed,
    /// Warm-up time before each round; a bare number is seconds
    #[arg(long, value_name = "T", default_value = "5s", value_parser = parse_seconds)]
    warmup: Duration,
    /// Timeout per operation, accurate to 250 ms with driver redis; a bare number is milliseconds
    #[arg(long, value_name = "T", default_value = "5s", value_parser = parse_millis)]
    timeout: Duration,
    /// Number of replicas per key (driver quorum) [default: 3]
    #[arg(long, value_name = "N")]
    n: Option<u32>,
    /// Read quorum (driver quorum) [default: 2]
    #[arg(long, value_name = "R")]
    r: Option<u32>,
    /// Write quorum (driver quorum) [default: 2]
    #[arg(long, value_name = "W")]
    w: Option<u32>,
    /// Name of the custom service to call (driver service)
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// Service command for writes: JSON, which is sent as MessagePack, or raw:TEXT; the
    /// placeholders are $key, $value (bytes), $text (letters) and $number
    #[arg(
        long,
        value_name = "C",
        default_value = r#"{"Put":"$value"}"#,
        requires = "service"
    )]
    put_command: Template,
    /// Service command for reads, in the format of --put-command
    #[arg(
        long,
        value_name = "C",
        default_value = r#""Get""#,
        requires = "service"
    )]
    get_command: Template,
    /// Verify the service's replies to reads, which must be the key's $value or nil
    #[arg(long, requires = "service")]
    verify_replies: bool,
    /// File containing cluster.client_secret or the Redis password
    #[arg(long, value_name = "F")]
    secret_file: Option<PathBuf>,
    /// Stop at the first error, with exit code 1
    #[arg(long)]
    shutdown_on_error: bool,
    /// Directory for the output files
    #[arg(long, value_name = "DIR", default_value = "tests")]
    test_dir: PathBuf,
    /// Second target to compare with in alternating rounds; prints the ratio of the results
    #[arg(long, value_name = "ADDR")]
    against: Option<String>,
    /// Number of rounds per target; the duration or count is divided among them [default: 5]
    #[arg(long, value_name = "N", requires = "against")]
    rounds: Option<u32>,
    /// File to which other programs append events during the run, one `timestamp,unit,label` or
    /// label per line
    #[arg(long, value_name = "FILE")]
    events: Option<PathBuf>,
}

/// `rkv bench`.
pub(crate) fn bench(global: &Global, args: BenchArgs) -> Result<Outcome, Failure> {
    let output = global.output();
    let plan = args.plan(global)?;
    if cfg!(debug_assertions) {
        output.warn(crate::DEBUG_BUILD_WARNING);
    }
    let finished = rkv_bench::run(&plan).map_err(failure)?;
    let summary = &finished.summary;
    let document = serde_json::to_string(summary)
        .map_err(|error| Failure::internal(format!("summary: {error}")))?;
    output.result(&document, || report(summary))?;
    let only_errors =
        summary.figures.failed() > 0 && summary.figures.operations.values().all(|it| it.n == 0);
    match finished.shut_down || only_errors {
        false => Ok(Outcome::Done),
        // The report already lists the error.
        true => Ok(Outcome::Failed),
    }
}

fn failure(error: BenchError) -> Failure {
    match error {
        BenchError::Usage(text) => Failure::usage(text),
        BenchError::Unreachable(text) => Failure::new(Kind::Unreachable, "target", text),
        BenchError::Failed(text) => Failure::new(Kind::Internal, "bench", text),
    }
}

impl BenchArgs {
    fn plan(self, global: &Global) -> Result<Plan, Failure> {
        let secret = self.secret()?;
        let quorum = self.quorum()?;
        let mut targets = self.target;
        if targets.is_empty() {
            targets.push(self.driver.usual_target().to_owned());
        }
        let keys = match (self.keys, self.workload) {
            (Some(keys), _) => keys,
            (None, Some(workload)) => workload.keys(),
            (None, None) => Keys::Uniform(Keys::USUAL),
        };
        Ok(Plan {
            driver: self.driver,
            targets,
            rounds: match self.against {
                Some(_) => self.rounds.unwrap_or(ROUNDS),
                None => 1,
            },
            against: self.against,
            mode: self.mode,
            workers: self.workers,
            threads: self.threads.unwrap_or_else(half_of_the_cores),
            extent: match (self.count, self.duration) {
                (Some(count), _) => RunLength::Count(count),
                (None, Some(duration)) => RunLength::Duration(duration),
                (None, None) => RunLength::Duration(Duration::from_secs(60)),
            },
            warmup: self.warmup,
            mix: match self.workload {
                Some(workload) => workload.mix(),
                None => self.operations,
            },
            keys,
            values: self.values,
            pipeline: self.pipeline,
            seed: self.seed,
            quorum,
            service: self.service.map(|name| ServiceCommands {
                name,
                get: self.get_command,
                put: self.put_command,
                verifies_replies: self.verify_replies,
            }),
            timeout: self.timeout,
            secret,
            shutdown_on_error: self.shutdown_on_error,
            test_dir: self.test_dir,
            events: self.events,
            command: std::env::args_os()
                .map(|word| word.to_string_lossy().into_owned())
                .collect(),
            quiet: global.quiet,
        })
    }

    fn secret(&self) -> Result<Option<String>, Failure> {
        let Some(path) = &self.secret_file else {
            return Ok(None);
        };
        let text = rkv_config::text::read_secret(path).map_err(|error| {
            Failure::usage(format!("--secret-file {}: {error}", path.display()))
        })?;
        Ok(Some(text))
    }

    fn quorum(&self) -> Result<Quorum, Failure> {
        let given = [self.n, self.r, self.w];
        if self.driver != Driver::Quorum && given.iter().any(Option::is_some) {
            let text = "--n, --r and --w require --driver quorum; other drivers use the \
                        keyspace's quorums";
            return Err(Failure::usage(text));
        }
        Ok(Quorum {
            n: self.n.unwrap_or(3),
            r: self.r.unwrap_or(2),
            w: self.w.unwrap_or(2),
        })
    }
}

/// Leaves the other half to the target, which may run on the same host.
fn half_of_the_cores() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, Into::into);
    (cores / 2).max(1)
}

/// Renders the human-readable report.
fn report(summary: &Summary) -> String {
    let mut text = figures(&summary.figures);
    if let Some(against) = &summary.against {
        let named = [Some(against.target.as_str()), against.version.as_deref()];
        let named: Vec<&str> = named.into_iter().flatten().collect();
        let results = figures(&against.figures);
        // Writing to a `String` cannot fail.
        let _ = write!(text, "\nAgainst {}\n{results}", named.join(", "));
    }
    for (operation, ratio) in summary.ratios.iter().flatten() {
        let _ = write!(
            text,
            "\n{operation}: {:.2} times the second target's {} (median of {} rounds, {:.2} to {:.2})",
            ratio.median, ratio.of, ratio.rounds, ratio.lowest, ratio.highest
        );
    }
    if summary.ratios.is_some() {
        text.push_str("\n\n");
    }
    if summary.ended_early {
        text.push_str("Ended early\n");
    }
    text.push_str("Benchmark finished\n");
    text.push_str(&errors(&summary.figures, ""));
    if let Some(against) = &summary.against
        && against.figures.failed() > 0
    {
        text.push_str(&errors(&against.figures, " on the second target"));
    }
    text
}

fn figures(figures: &Results) -> String {
    let mut text = format!(
        "{:<18}{:>10}{:>11}{:>9}{:>9}{:>9}{:>9}{:>10}{:>8}\n",
        "microseconds", "n", "per s", "median", "95th", "99th", "99.9th", "max", "errors"
    );
    for (operation, results) in &figures.operations {
        let it = &results.latencies;
        let _ = writeln!(
            text,
            "{operation:<18}{:>10}{:>11.0}{:>9.0}{:>9.0}{:>9.0}{:>9.0}{:>10.0}{:>8}",
            results.n,
            results.throughput_per_s,
            it.median,
            it.p95,
            it.p99,
            it.p99_9,
            it.max,
            results.errors
        );
    }
    let _ = writeln!(
        text,
        "{:.0} operations/s over {:.1} s",
        figures.throughput_per_s, figures.seconds
    );
    if figures.not_begun > 0 {
        let _ = writeln!(
            text,
            "{} scheduled operations never started: too few --workers, or the rate exceeds the \
             target's capacity",
            figures.not_begun
        );
    }
    text
}

fn errors(figures: &Results, suffix: &str) -> String {
    if figures.errors.is_empty() {
        return "No Errors\n".to_owned();
    }
    let mut text = format!("{} Errors{suffix}\n", figures.failed());
    for (kind, count) in &figures.errors {
        let first = figures.error_messages.get(kind).map_or("", String::as_str);
        let _ = writeln!(text, "  {kind}: {count} (first: {first})");
    }
    text
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        global: Global,
        #[command(flatten)]
        args: BenchArgs,
    }

    fn plan(line: &str) -> Result<Plan, String> {
        let words = std::iter::once("bench").chain(line.split_whitespace());
        let line = Line::try_parse_from(words).map_err(|error| error.to_string())?;
        let plan = line.args.plan(&line.global);
        let plan = plan.map_err(|failure| failure.message)?;
        plan.check().map_err(|error| error.to_string())?;
        Ok(plan)
    }

    #[test]
    fn flags_and_defaults_determine_the_plan() {
        let default = plan("").unwrap();
        assert_eq!(default.mix.to_string(), "put:10,get:2,get-own-puts:3");
        assert_eq!(default.keys.to_string(), "uniform_int:100000");
        assert_eq!(default.values.to_string(), "fixed_bin:100");
        assert_eq!(default.seed.to_string(), "1,4,3");
        assert_eq!(
            (default.workers, default.pipeline, default.rounds),
            (2, 1, 1)
        );
        assert_eq!(default.extent, RunLength::Duration(Duration::from_secs(60)));
        assert_eq!(default.warmup, Duration::from_secs(5));
        assert_eq!(default.targets, ["127.0.0.1:7379"]);
        let other = plan(
            "--driver redis --target h:1 h:2 --mode rate:500 --workers 9 --threads 3 --count 7 --workload d \
             --pipeline 4 --warmup 250ms --timeout 100 --against h:3 --rounds 3 --events told --test-dir out",
        );
        let other = other.unwrap();
        assert_eq!(other.targets, ["h:1", "h:2"]);
        assert_eq!(
            (other.mode, other.extent),
            (Mode::Rate(500), RunLength::Count(7))
        );
        assert_eq!(other.keys.to_string(), "latest:100000");
        assert_eq!(other.mix.to_string(), "read:95,insert:5");
        assert_eq!((other.workers, other.threads, other.rounds), (9, 3, 3));
        assert_eq!(other.timeout, Duration::from_millis(100));
        assert_eq!(other.against.as_deref(), Some("h:3"));
        let custom = plan("--driver service --service visits --put-command 1").unwrap();
        let service = custom.service.unwrap();
        assert_eq!(format!("{} {}", service.get, service.put), r#""Get" 1"#);
    }

    #[test]
    fn invalid_flags_are_rejected_before_the_run() {
        for (line, expected) in [
            ("--driver http", "native, redis, quorum, strong or service"),
            ("--driver service", "require each other"),
            ("--service blobs", "require each other"),
            ("--put-command 1", "--service"),
            (
                "--driver service --service blobs --get-command Get",
                "must be JSON",
            ),
            ("--target nowhere", "host:port"),
            ("--mode fast", "rate:N"),
            ("--mode rate:0", "rate:N"),
            ("--workers 0", "--workers must be from 1"),
            ("--workers many", "invalid value"),
            ("--threads 0", "--threads must be from 1"),
            ("--duration soon", "expected a duration"),
            ("--duration 0", "--duration"),
            ("--duration 5s --count 5", "cannot be used with"),
            ("--count 0", "--count"),
            ("--operations put:0", "a weight must be"),
            ("--operations put --workload a", "cannot be used with"),
            ("--workload e", "scans"),
            ("--keys pareto:5", "keys must be"),
            ("--keys uniform_int:1", "too few for 2 workers"),
            ("--values big", "values must be"),
            ("--values uniform:5:1", "the minimum comes first"),
            ("--pipeline 2", "--driver redis"),
            ("--pipeline 0 --driver redis", "--pipeline must be from 1"),
            ("--seed one", "whole numbers"),
            ("--warmup -1", "unexpected argument"),
            ("--timeout 0", "--timeout"),
            ("--n 3", "--driver quorum"),
            ("--driver quorum --r 4", "from 1 to --n"),
            ("--secret-file /nowhere/at/all", "--secret-file"),
            ("--rounds 3", "--against"),
            ("--against h:1 --rounds 0", "--rounds must be from 1"),
            ("--against here", "host:port"),
        ] {
            let error = plan(line).unwrap_err();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }

    /// Scripts wait for these lines, so their format must not change.
    #[test]
    fn closing_lines_list_errors_by_kind() {
        let mut figures = Results::default();
        assert_eq!(errors(&figures, ""), "No Errors\n");
        figures.errors = [("BUSY".to_owned(), 3), ("timeout".to_owned(), 1)].into();
        figures.error_messages = [("BUSY".to_owned(), "BUSY so much".to_owned())].into();
        assert_eq!(
            errors(&figures, ""),
            "4 Errors\n  BUSY: 3 (first: BUSY so much)\n  timeout: 1 (first: )\n"
        );
    }
}
