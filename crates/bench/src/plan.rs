//! The settings of a run.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use crate::keys::Keys;
use crate::mix::{Mix, Operation};
use crate::seed::Seed;
use crate::template::Template;
use crate::values::Values;

#[doc(hidden)]
pub use crate::compat::plan_names::*;

/// Maximum number of workers.
pub const MAX_WORKERS: usize = 10_000;
/// Maximum number of in-flight commands per worker.
pub const MAX_PIPELINE: usize = 10_000;
/// Maximum offered rate, in operations per second.
pub const MAX_RATE: u64 = 100_000_000;
/// Maximum number of rounds in a comparison.
pub const MAX_ROUNDS: u32 = 1000;
/// Maximum for every duration setting: one year, which cannot overflow in nanoseconds.
pub(crate) const MAX_DURATION: Duration = Duration::from_secs(365 * 24 * 3600);

/// The reason why a run could not start or finish.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BenchError {
    /// The settings are invalid.
    #[error("{0}")]
    Usage(String),
    /// The target does not respond. It may be down, or the address may be wrong.
    #[error("{0}")]
    Unreachable(String),
    /// A local failure, such as a disk error, or a rejection by the target.
    #[error("{0}")]
    Failed(String),
}

/// The protocol and API used to reach the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Driver {
    /// The Rust client's `put` and `get`.
    Native,
    /// The Rust client's `put_quorum` and `get_quorum`.
    Quorum,
    /// The Rust client's `put` and `get` on the keyspace `strong`.
    Strong,
    /// SET and GET over the Redis protocol.
    Redis,
    /// The Rust client's calls of a custom service.
    Service,
}

impl Driver {
    /// All drivers.
    pub const ALL: [Driver; 5] = [
        Driver::Native,
        Driver::Redis,
        Driver::Quorum,
        Driver::Strong,
        Driver::Service,
    ];

    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Driver::Native => "native",
            Driver::Redis => "redis",
            Driver::Quorum => "quorum",
            Driver::Strong => "strong",
            Driver::Service => "service",
        }
    }

    /// Returns the default address of the listener that this driver connects to.
    pub fn usual_target(self) -> &'static str {
        match self {
            Driver::Native | Driver::Quorum | Driver::Strong | Driver::Service => "127.0.0.1:7379",
            Driver::Redis => "127.0.0.1:6379",
        }
    }
}

impl fmt::Display for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Driver {
    type Err = String;

    fn from_str(text: &str) -> Result<Driver, String> {
        let mut all = Driver::ALL.into_iter();
        all.find(|driver| driver.name() == text).ok_or_else(|| {
            format!("the driver must be native, redis, quorum, strong or service, not {text:?}")
        })
    }
}

/// How operations are scheduled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Closed loop: each worker starts an operation when its previous one completes.
    Max,
    /// Open loop: this many operations per second, regardless of completions. Latency counts from
    /// an operation's due time.
    Rate(u64),
}

/// Parses `max` or `rate:N`.
impl FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Mode, String> {
        if text == "max" {
            return Ok(Mode::Max);
        }
        let rate = text
            .strip_prefix("rate:")
            .and_then(|rate| rate.parse().ok());
        let rate = rate.filter(|rate| (1..=MAX_RATE).contains(rate));
        rate.map(Mode::Rate).ok_or_else(|| {
            format!("the mode must be max, or rate:N with N operations per second from 1 to {MAX_RATE}, not {text:?}")
        })
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Mode::Max => f.write_str("max"),
            Mode::Rate(rate) => write!(f, "rate:{rate}"),
        }
    }
}

/// The length of the recorded part of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunLength {
    /// A fixed duration.
    Duration(Duration),
    /// A fixed number of operations.
    Count(u64),
}

/// The quorum parameters of the `quorum` driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quorum {
    /// Number of replicas per key.
    pub n: u32,
    /// Number of replies that a read waits for.
    pub r: u32,
    /// Number of acknowledgements that a write waits for.
    pub w: u32,
}

/// The service that the `service` driver calls, and its commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceCommands {
    /// The name under which the nodes register the service.
    pub name: String,
    /// The command of operations that read.
    pub get: Template,
    /// The command of operations that write.
    pub put: Template,
    /// Whether the reply to `get` is verified as an `Option<Bytes>` that holds the key's value.
    pub verifies_replies: bool,
}

/// The settings of a run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The protocol and API to use.
    pub driver: Driver,
    /// `host:port` of the Redis listeners for `redis`, or else of the peer listeners. Workers are
    /// spread across them.
    pub targets: Vec<String>,
    /// A second target of the same kind, measured in alternating rounds.
    pub against: Option<String>,
    /// Number of rounds per target. Must be 1 without a second target.
    pub rounds: u32,
    /// Closed or open loop.
    pub mode: Mode,
    /// Number of worker tasks. Each has one batch in flight and, with `redis`, its own connection.
    pub workers: usize,
    /// Number of threads that run the workers.
    pub threads: usize,
    /// How much to record per target, summed over all rounds.
    pub extent: RunLength,
    /// The unrecorded period at the start of each round.
    pub warmup: Duration,
    /// The operation types and their weights.
    pub mix: Mix,
    /// The key distribution.
    pub keys: Keys,
    /// The value sizes.
    pub values: Values,
    /// Number of commands that a worker sends in one write.
    pub pipeline: usize,
    /// The seed for all random choices.
    pub seed: Seed,
    /// The parameters for [`Driver::Quorum`].
    pub quorum: Quorum,
    /// The parameters for [`Driver::Service`].
    pub service: Option<ServiceCommands>,
    /// The timeout per operation.
    pub timeout: Duration,
    /// The target's `cluster.client_secret`, or the Redis password.
    pub secret: Option<String>,
    /// Whether to stop at the first error.
    pub shutdown_on_error: bool,
    /// The directory for the result files.
    pub test_dir: PathBuf,
    /// A file to which other processes append events during the run.
    pub events: Option<PathBuf>,
    /// The command line, for the summary.
    pub command: Vec<String>,
    /// Whether to suppress the progress output on stderr.
    pub quiet: bool,
}

/// The default settings, with a duration of one second.
impl Default for Plan {
    fn default() -> Plan {
        Plan {
            driver: Driver::Native,
            targets: vec![Driver::Native.usual_target().to_owned()],
            against: None,
            rounds: 1,
            mode: Mode::Max,
            workers: 2,
            threads: 1,
            extent: RunLength::Duration(Duration::from_secs(1)),
            warmup: Duration::ZERO,
            mix: "get-own-puts:3,put:10,get:2"
                .parse()
                .expect("the default mix"),
            keys: Keys::Uniform(Keys::USUAL),
            values: Values::Fixed(100),
            pipeline: 1,
            seed: "1,4,3".parse().expect("the default seed"),
            quorum: Quorum { n: 3, r: 2, w: 2 },
            service: None,
            timeout: Duration::from_secs(5),
            secret: None,
            shutdown_on_error: false,
            test_dir: "tests".into(),
            events: None,
            command: Vec::new(),
            quiet: true,
        }
    }
}

impl Plan {
    /// Validates the settings. Fails with [`BenchError::Usage`] and a remedy if they are invalid.
    pub fn check(&self) -> Result<(), BenchError> {
        let wrong = self.first_error();
        wrong.map_or(Ok(()), |wrong| Err(BenchError::Usage(wrong)))
    }

    fn first_error(&self) -> Option<String> {
        let number = |name: &str, value: u64, max: u64| {
            let is_wrong = !(1..=max).contains(&value);
            is_wrong.then(|| format!("--{name} must be from 1 to {max}, not {value}"))
        };
        // Rounds alternate between two targets, so a single target has only one.
        let rounds = match self.against {
            Some(_) => MAX_ROUNDS,
            None => 1,
        };
        number("workers", self.workers as u64, MAX_WORKERS as u64)
            .or_else(|| {
                number(
                    "threads",
                    self.threads as u64,
                    self.workers.max(1024) as u64,
                )
            })
            .or_else(|| number("pipeline", self.pipeline as u64, MAX_PIPELINE as u64))
            .or_else(|| number("rounds", u64::from(self.rounds), u64::from(rounds)))
            .or_else(|| self.times_error())
            .or_else(|| self.driver_error())
            .or_else(|| self.keys_error())
    }

    fn times_error(&self) -> Option<String> {
        let (is_enough, problem) = match self.extent {
            RunLength::Duration(duration) => (
                duration / self.rounds >= Duration::from_millis(1),
                "--duration must be at least 1ms per round",
            ),
            RunLength::Count(count) => (
                count >= u64::from(self.rounds),
                "--count must be at least one operation per round",
            ),
        };
        if !is_enough {
            return Some(problem.to_owned());
        }
        let duration = match self.extent {
            RunLength::Duration(duration) => duration,
            RunLength::Count(_) => Duration::ZERO,
        };
        if duration.max(self.warmup).max(self.timeout) > MAX_DURATION {
            return Some("--duration, --warmup and --timeout must be at most 365 days".to_owned());
        }
        let is_too_short = self.timeout < Duration::from_millis(1);
        is_too_short.then(|| "--timeout must be at least 1ms".to_owned())
    }

    fn driver_error(&self) -> Option<String> {
        let Quorum { n, r, w } = self.quorum;
        if self.targets.is_empty() {
            return Some("--target needs at least one host:port".to_owned());
        }
        let addresses = self.targets.iter().chain(&self.against);
        for address in addresses {
            let port = address
                .rsplit_once(':')
                .map(|(_, port)| port.parse::<u16>());
            if !matches!(port, Some(Ok(_))) {
                return Some(format!("a target must be host:port, not {address:?}"));
            }
        }
        if self.driver != Driver::Redis && self.pipeline > 1 {
            return Some(format!(
                "--pipeline requires --driver redis; the {} driver batches requests across workers, so raise --workers instead",
                self.driver
            ));
        }
        if (self.driver == Driver::Service) != self.service.is_some() {
            return Some("--driver service and --service NAME require each other".to_owned());
        }
        if !(1..=n).contains(&r) || !(1..=n).contains(&w) {
            return Some(format!(
                "--r and --w must be from 1 to --n, but r is {r}, w is {w} and n is {n}"
            ));
        }
        None
    }

    fn keys_error(&self) -> Option<String> {
        let reads_own = self.mix.has(Operation::GetOwnPuts);
        let is_few = self.keys.count() < self.workers as u64;
        (reads_own && is_few).then(|| {
            format!(
                "get-own-puts needs at least one key per worker: --keys {} gives too few for {} workers",
                self.keys, self.workers
            )
        })
    }

    /// Returns whether keys must be preloaded.
    pub(crate) fn needs_preload(&self) -> bool {
        self.mix.operations().any(Operation::needs_loading)
    }

    /// Returns the share of the extent for `round`, counted from 0.
    pub(crate) fn extent_of(&self, round: u32) -> RunLength {
        match self.extent {
            RunLength::Duration(duration) => RunLength::Duration(duration / self.rounds),
            RunLength::Count(count) => {
                let (rounds, round) = (u64::from(self.rounds), u64::from(round));
                RunLength::Count(count / rounds + u64::from(round < count % rounds))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_rejected_with_reason() {
        type Change = fn(&mut Plan);
        assert_eq!(Plan::default().check(), Ok(()));
        let cases: [(Change, &str); 13] = [
            (|plan| plan.workers = 0, "--workers must be from 1"),
            (
                |plan| plan.workers = 10_001,
                "--workers must be from 1 to 10000",
            ),
            (|plan| plan.threads = 0, "--threads must be from 1"),
            (|plan| plan.pipeline = 0, "--pipeline must be from 1"),
            (|plan| plan.pipeline = 2, "--driver redis"),
            (|plan| plan.rounds = 0, "--rounds must be from 1"),
            (
                |plan| plan.extent = RunLength::Duration(Duration::ZERO),
                "--duration",
            ),
            (|plan| plan.extent = RunLength::Count(0), "--count"),
            (|plan| plan.warmup = MAX_DURATION * 2, "365 days"),
            (|plan| plan.timeout = Duration::ZERO, "--timeout"),
            (|plan| plan.targets = vec!["localhost".into()], "host:port"),
            (|plan| plan.quorum.r = 4, "from 1 to --n"),
            (|plan| plan.keys = Keys::Uniform(1), "too few for 2 workers"),
        ];
        for (i, (change, why)) in cases.into_iter().enumerate() {
            let mut plan = Plan::default();
            change(&mut plan);
            let outcome = plan.check();
            let Err(BenchError::Usage(outcome)) = outcome else {
                panic!("{i}: {outcome:?}");
            };
            assert!(outcome.contains(why), "{i}: {outcome}");
        }
    }

    #[test]
    fn parses_modes_and_drivers() {
        assert_eq!("max".parse(), Ok(Mode::Max));
        assert_eq!("rate:500".parse(), Ok(Mode::Rate(500)));
        for wrong in ["", "rate", "rate:", "rate:0", "rate:-5", "rate:1e3", "500"] {
            let error = wrong.parse::<Mode>().unwrap_err();
            assert!(error.contains("rate:N"), "{wrong}: {error}");
        }
        for driver in Driver::ALL {
            assert_eq!(driver.to_string().parse(), Ok(driver));
        }
        let error = "http".parse::<Driver>().unwrap_err();
        assert!(error.contains("quorum, strong or service"), "{error}");
    }

    #[test]
    fn count_is_divided_among_rounds() {
        let plan = Plan {
            against: Some("127.0.0.1:1".to_owned()),
            rounds: 3,
            extent: RunLength::Count(11),
            ..Plan::default()
        };
        let shares: Vec<RunLength> = (0..3).map(|round| plan.extent_of(round)).collect();
        assert_eq!(shares, [4, 4, 3].map(RunLength::Count));
    }
}
