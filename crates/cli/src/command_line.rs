//! The commands and flags of `rkv`, and their dispatch.
//!
//! Doc comments on the clap types are the text of `--help`. `cluster` has the subcommands of
//! `rkv cluster`.

mod cluster;
mod completions;
mod paths;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use rkv_config::{Config, Sources};
use rkv_server::Services;
use rkv_storage::BackendKind;

use crate::admin::{keyspace, raft, ready, repair, service, show, standby, top};
use crate::api::target::Target;
use crate::failure::Failure;
use crate::output::Output;
use crate::watch;
use crate::{
    ExplicitFlags, Global, Outcome, backup, bench, configuration, demo, export, import, kv, salvage,
};

/// A distributed key-value store with a Dynamo-style ring and Raft-backed keyspaces
///
/// Any node accepts any request. Each key is stored on N replicas; reads wait for R of them and
/// writes for W. Raft keyspaces use consensus instead.
#[derive(Debug, Parser)]
#[command(
    name = "rkv",
    version,
    max_term_width = 100,
    after_help = "\
Examples:
  rkv demo                        Run a three-node demonstration (about a minute)
  rkv start                       Start one node with its data in ./data
  rkv put greeting hello          Write a key
  rkv get greeting                Read it
  rkv cluster join 10.0.0.1       Stage a join of this node to that node's cluster
  rkv cluster plan                Review staged changes before `rkv cluster commit`

Exit codes: 0 success, 1 failure, 2 usage error, 3 node unreachable, 4 rejected, 5 timeout."
)]
pub(crate) struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node in the foreground until SIGTERM or SIGINT
    ///
    /// Prints `ready redis=ADDR peer=ADDR http=ADDR` to stdout and logs to stderr. A second Ctrl-C
    /// exits immediately. SIGHUP reloads the configuration, like `rkv config reload`.
    #[command(after_help = "\
Examples:
  rkv start
  rkv start --config config/node1.toml
  rkv start --set storage.backend=memory --set listen.redis=127.0.0.1:7000")]
    Start {
        #[command(flatten)]
        layers: Layers,
        /// Enable network and disk fault injection through POST /v1/faults, for tests and game days
        #[arg(long)]
        faults: bool,
        /// Use the gossip protocol for large clusters above this many members, for tests
        #[arg(long, value_name = "MEMBERS", hide = true)]
        small_cluster: Option<usize>,
    },
    /// Run a local three-node demonstration of joins, quorums, a node failure and a disk repair
    #[command(after_help = "\
Examples:
  rkv demo
  rkv demo --backend sled --keep")]
    Demo {
        /// Storage engine: memory, sled or fjall
        #[arg(long, value_name = "B", default_value = "fjall")]
        backend: BackendKind,
        /// Keep the temporary directory with data and logs
        #[arg(long)]
        keep: bool,
    },
    /// Show the health of the cluster as seen by one node
    #[command(after_help = "\
The first line is the verdict: ok, degraded, or no-quorum if requests fail. Each cause of alarms
follows with its remedy.")]
    Status {
        /// Exit with 1 if the health is degraded, and with 4 if it is no-quorum
        #[arg(long)]
        exit_code: bool,
    },
    /// Wait until the contacted node has started and serves requests
    #[command(after_help = "\
Polls /health/ready, also while the node does not listen yet, and exits with 5 at the timeout. To
wait for all members and their transfers, use `rkv cluster wait`.

Example:
  rkv start & rkv wait")]
    Wait {
        /// Maximum time to wait, such as 30s or 2m; a bare number is seconds
        #[arg(
            long,
            value_name = "T",
            default_value = "60s",
            value_parser = rkv_config::duration::parse_seconds
        )]
        timeout: Duration,
    },
    /// Monitor members, request rates, transfers, keyspaces and busy partitions
    ///
    /// Refreshes every second. Press s to change the sort column, r to reverse the order and q to
    /// quit. Without a terminal, prints one page and exits.
    #[command(after_help = "Examples:\n  rkv top\n  rkv top --once | head -5")]
    Top {
        /// Print one page and exit
        #[arg(long)]
        once: bool,
    },
    /// Route VALUE through the ring to the ping service
    #[command(after_help = "Example:\n  rkv ping 3        prints: pong 4 node2 partition 11")]
    Ping {
        /// Number to send; the reply is VALUE + 1
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        value: i64,
    },
    /// Inspect or change the cluster
    #[command(subcommand, after_help = cluster::HELP)]
    Cluster(cluster::Cluster),
    /// Read a key and print its value
    #[command(after_help = "\
A missing key prints `not found` to stderr. Text values get a trailing newline if they lack one,
unless --raw is given. With --n, --r or --pr, the replicas that replied are listed as well.

Examples:
  rkv get greeting
  rkv get greeting --exit-code || echo none
  rkv get greeting --n 3 --r 2
  rkv get picture --raw > picture.png")]
    Get {
        /// Key to read
        key: OsString,
        #[command(flatten)]
        args: kv::ReadArgs,
    },
    /// Write a key
    #[command(after_help = "\
With --n, --w or --pw, the replicas that replied are listed as well. Put `--` before a value that
starts with `-`.

Examples:
  rkv put greeting hello
  rkv put greeting hello --n 3 --w 3 --timeout 2s
  rkv put picture - < picture.png
  rkv put flag -- --not-a-flag")]
    Put {
        /// Key to write
        key: OsString,
        /// Value to write, or `-` to read it from stdin
        #[arg(allow_negative_numbers = true)]
        value: OsString,
        #[command(flatten)]
        args: kv::WriteArgs,
    },
    /// Delete a key
    #[command(after_help = "Examples:\n  rkv delete greeting\n  rkv delete greeting --n 3 --w 3")]
    Delete {
        /// Key to delete
        key: OsString,
        #[command(flatten)]
        args: kv::WriteArgs,
    },
    /// Print the changes of a keyspace as they happen
    #[command(after_help = watch::HELP)]
    Watch {
        #[command(flatten)]
        args: watch::WatchArgs,
    },
    /// Manage keyspaces: sets of keys with their own properties
    #[command(subcommand)]
    Keyspace(keyspace::Command),
    /// Inspect the Raft groups of a keyspace, choose their members, or force an election
    #[command(subcommand)]
    Raft(raft::Command),
    /// Pause user-defined services, and list, retry or drop their timers and messages
    #[command(subcommand, after_help = service::HELP)]
    Service(service::Command),
    /// Mirror another cluster, and take over from it
    #[command(subcommand)]
    Standby(standby::Command),
    /// Take a full, incremental or continuous backup of a running cluster
    #[command(after_help = "\
The backup contains every write acknowledged before the time that it reports. All Raft keyspaces
are read at one point in time. Each backup adds a generation to DIR, and writes only the changes.
An interrupted backup leaves the earlier generations intact. Every file has a checksum.

Examples:
  rkv backup /mnt/backup/rkv
  rkv backup s3://acme/daily --rate 20M   Uses the AWS_* environment variables
  rkv backup --continuous start           Upload the changes of all keyspaces to backup.url
  rkv backup --continuous base            Upload a new full copy of each of them
  rkv backup /mnt/backup/rkv --check      Verify the backup and report a corrupt file")]
    Backup {
        #[command(flatten)]
        args: backup::BackupArgs,
    },
    /// Restore a backup into a cluster of any size
    #[command(after_help = "\
Expiry times are preserved, and keys that have already expired are skipped. If a restore is
interrupted, run it again with --overwrite, or with --replace for a continuous backup.

Examples:
  rkv restore /mnt/backup/rkv
  rkv restore /mnt/backup/rkv --list
  rkv restore /mnt/backup/rkv --generation 12
  rkv restore s3://acme/rkv --at '10m ago'
  rkv restore /mnt/backup/rkv --keyspace orders --as orders-of-monday")]
    Restore {
        #[command(flatten)]
        args: backup::RestoreArgs,
    },
    /// Write the readable data of stopped nodes' data directories as one backup
    #[command(after_help = "\
Changes nothing in DIR, and lists the damaged files and the keys that are suspect or missing.
Several directories of one cluster are merged, and the newest version of each key wins.

Exit codes: 0 nothing is damaged or missing, 14 the backup lacks data or has suspect keys, 15 the
backup is complete despite damage, 7 --check found damage or missing data, 4 a node is running, or
the directories cannot be merged.

Examples:
  rkv salvage data --to /mnt/backup/salvaged
  rkv salvage node2-data node3-data --to saved
  rkv salvage --check data")]
    Salvage {
        #[command(flatten)]
        args: salvage::SalvageArgs,
    },
    /// Export all keys of a keyspace as JSON lines, or the Redis databases as an RDB file
    #[command(after_help = "\
Examples:
  rkv export keys.jsonl
  rkv export --keyspace orders orders.jsonl
  rkv export --rdb dump.rdb")]
    Export {
        /// Output file, or `-` for stdout
        #[arg(default_value = "-")]
        file: PathBuf,
        #[command(flatten)]
        args: export::rdb::RdbExportArgs,
        /// Keyspace to export [default: `default`; in standalone mode, that of database 0; with
        /// --rdb, those of all databases]
        #[arg(long, value_name = "K")]
        keyspace: Option<String>,
        /// Redis database to export, instead of a keyspace
        #[arg(long, value_name = "N", conflicts_with = "keyspace")]
        database: Option<u64>,
    },
    /// Import keys from JSON lines, an RDB file or a running Redis server
    #[command(after_help = import::HELP)]
    Import {
        #[command(flatten)]
        from: import::ImportSource,
        #[command(flatten)]
        access: import::RedisAccess,
        #[command(flatten)]
        options: import::ImportOptions,
        /// Keyspace to import into [default: `default`; in standalone mode, that of database 0; for
        /// Redis data, that of each database]
        #[arg(long, value_name = "K")]
        keyspace: Option<String>,
    },
    /// Measure the throughput and latency of rkv nodes or a Redis server
    #[command(after_help = bench::EXAMPLES)]
    Bench {
        #[command(flatten)]
        args: Box<bench::BenchArgs>,
    },
    /// Validate, show or reload the configuration, or convert that of Redis
    #[command(subcommand, name = "config")]
    Configuration(Configuration),
    /// Create a Rust project with a state machine, a vnode service and Redis commands
    #[command(after_help = "\
Examples:
  rkv new bank
  rkv new bank --path ../rkv
  rkv new bank --git https://example.com/rkv.git")]
    New {
        #[command(flatten)]
        args: crate::new_project::NewArgs,
    },
    /// Print a completion script for a shell
    #[command(after_help = "Example:\n  rkv completions bash > /etc/bash_completion.d/rkv")]
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
}

#[derive(Debug, Subcommand)]
enum Configuration {
    /// Validate the configuration and suggest corrections for unknown keys
    #[command(after_help = "Example:\n  rkv config check --config config/node1.toml")]
    Check {
        #[command(flatten)]
        layers: Layers,
    },
    /// Print the effective configuration and the origin of each value, with secrets masked
    #[command(after_help = "\
This reads the file and the environment as `rkv start` would. With --node, and neither --config nor
--set, it prints the values in force on that node instead.

Examples:
  rkv config show --config config/node1.toml --set ring.partitions=32
  rkv config show --node 10.0.0.2")]
    Show {
        #[command(flatten)]
        layers: Layers,
    },
    /// Show the values in force on all members, their differences and the outcome of reloads
    #[command(after_help = "\
For each member, lists the keys that await a restart, why its last reload failed, and the users that
ACL commands have overridden. Secrets are masked, but differences between them are shown. A member
knows of a changed file only after a reload.")]
    Status,
    /// Make the contacted node read its configuration again, as SIGHUP does
    #[command(after_help = "\
Applies log.level, transfers.bytes_per_s, background.min_share, limits.connections, the users, the
secrets and the contents of the TLS files, and lists the changed keys that need a restart. The node's
environment and --set keep their precedence. If a file is invalid, nothing changes and the exit code
is 4.

To replace cluster.secret, complete each step on ALL nodes before the next, with a reload:
  1. set the new value as cluster.secondary_secret
  2. swap the values of cluster.secret and cluster.secondary_secret
  3. remove cluster.secondary_secret, once `rkv config secrets` shows it unused

Example:
  rkv --node http://10.0.0.2:8098 config reload")]
    Reload,
    /// Show which nodes and clients use each secret, password and token, on all members
    #[command(after_help = "\
Run this before you remove the old secret in a rotation. It prints no secret. The exit code is 4 if
a member has not replied.

Example:
  rkv config secrets")]
    Secrets,
    /// Convert a redis.conf, and list the directives that have no equivalent
    #[command(after_help = "\
Prints the configuration, including its passwords and generated secrets, to stdout. The list and the
steps that remain go to stderr.

Example:
  rkv config from-redis /etc/redis/redis.conf > rkv.toml")]
    FromRedis {
        /// Configuration file of Redis or Valkey
        file: PathBuf,
    },
}

/// The configuration sources other than the environment and `--config`.
#[derive(Debug, Args)]
struct Layers {
    /// Override one key, taking precedence over all other sources; secrets are not allowed
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl Layers {
    fn sources(self, global: &Global) -> Sources {
        Sources::here(global.config.clone(), self.set)
    }
}

/// The options with which `rkv start` runs a node.
pub struct StartOptions {
    /// The validated configuration.
    pub config: Config,
    /// Where it came from, for reloads.
    pub sources: Sources,
    /// Warnings about the configuration, to be logged once logging is set up.
    pub warnings: Vec<String>,
    /// Whether `--faults` enabled fault injection.
    pub faults: bool,
}

/// Runs a node until it stops.
type RunNode = Box<dyn FnOnce(StartOptions) -> anyhow::Result<()>>;

/// Executes the command line of this process and returns its exit code. `rkv start` calls
/// `run_node`, which returns when the node has stopped.
pub fn main(run_node: RunNode) -> ExitCode {
    main_with(&Services::default(), run_node)
}

/// Like [`main`], for a program with its own services, machines or storage backend.
pub fn main_with(services: &Services, run_node: RunNode) -> ExitCode {
    let program = Program {
        services,
        commit: None,
    };
    execute(program, std::env::args_os().collect(), run_node)
}

/// The program that runs the command line.
#[derive(Debug, Clone, Copy)]
pub struct Program<'a> {
    /// Its services, machines and storage backend.
    pub services: &'a Services,
    /// The commit of rkv that it was built from, if known.
    pub commit: Option<&'a str>,
}

/// Like [`main_with`], with explicit arguments. The first is the program's name.
pub fn execute(program: Program<'_>, args: Vec<OsString>, run_node: RunNode) -> ExitCode {
    let mut command = Cli::command();
    if let Some(commit) = program.commit {
        command = command.version(&*format!("{}+{commit}", env!("CARGO_PKG_VERSION")).leak());
    }
    let wants_json = args.iter().any(|argument| argument == "--json");
    let parsed = command
        .try_get_matches_from_mut(repair::rewrite_member_flag(args))
        .and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches)));
    let code = match parsed {
        Ok((mut cli, matches)) => {
            let is_explicit = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
            cli.global.explicit = ExplicitFlags {
                node: is_explicit("node_url"),
                config: is_explicit("config"),
            };
            let output = cli.global.output();
            let checked = paths::reject_urls(&command, &matches);
            match checked.and_then(|()| run(cli, program, run_node)) {
                Ok(end) => end.exit_code(),
                Err(failure) => output.failure(&failure),
            }
        }
        Err(error) => report_parse_error(&error, wants_json),
    };
    ExitCode::from(code)
}

/// Prints a parse result and returns the exit code. `--help` and `--version` succeed; anything else
/// is a usage error, printed as JSON if `--json` was given.
fn report_parse_error(error: &clap::Error, wants_json: bool) -> u8 {
    let is_wanted = matches!(
        error.kind(),
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion
    );
    if !is_wanted && wants_json {
        let text = error.render().to_string();
        return Output::new(true, true, false).failure(&Failure::usage(text.trim()));
    }
    // A closed output stream must not change the exit code.
    let _ = error.print();
    if is_wanted { 0 } else { 2 }
}

fn run(cli: Cli, program: Program<'_>, run_node: RunNode) -> Result<Outcome, Failure> {
    let global = &cli.global;
    match cli.command {
        Command::Start {
            layers,
            faults,
            small_cluster,
        } => start_node(layers.sources(global), faults, small_cluster, run_node),
        Command::Demo { backend, keep } => demo::run(&global.output(), backend, keep),
        Command::Status { exit_code } => show::status(global, exit_code),
        Command::Wait { timeout } => ready::wait(global, timeout),
        Command::Top { once } => top::top(global, once),
        Command::Ping { value } => show::ping(global, value),
        Command::Cluster(command) => cluster::run(global, command),
        Command::Get { key, args } => kv::get(global, key, &args),
        Command::Put { key, value, args } => kv::put(global, key, value, &args),
        Command::Delete { key, args } => kv::delete(global, key, &args),
        Command::Watch { args } => watch::run(global, args),
        Command::Keyspace(command) => keyspace::run(global, command),
        Command::Raft(command) => raft::run(global, command),
        Command::Service(command) => service::run(global, command),
        Command::Standby(command) => standby::run(global, command),
        Command::Backup { args } => backup::backup(global, &args),
        Command::Restore { args } => backup::restore(global, &args),
        Command::Salvage { args } => salvage::salvage(global, &args, program.services),
        Command::Export {
            file,
            args,
            keyspace,
            database,
        } => {
            let keyspace = keyspace.as_deref();
            let target = Target { keyspace, database };
            match &args.rdb {
                Some(path) => export::rdb::export(global, target, path, &args),
                None => export::export(global, target, &file),
            }
        }
        Command::Import {
            from,
            access,
            options,
            keyspace,
        } => import::import(global, keyspace, from, access, options),
        Command::Bench { args } => bench::bench(global, *args),
        Command::Configuration(Configuration::Check { layers }) => {
            configuration::check(global, &layers.sources(global))
        }
        Command::Configuration(Configuration::Show { layers }) => {
            configuration::show(global, &layers.sources(global))
        }
        Command::Configuration(Configuration::Status) => configuration::status::status(global),
        Command::Configuration(Configuration::Reload) => configuration::reload(global),
        Command::Configuration(Configuration::Secrets) => crate::secrets::show(global),
        Command::Configuration(Configuration::FromRedis { file }) => {
            configuration::from_redis(global, &file)
        }
        Command::New { args } => crate::new_project::run(global, &args, program.commit),
        Command::Completions { shell } => completions::completions(global, shell, Cli::command()),
    }
}

fn start_node(
    sources: Sources,
    faults: bool,
    small_cluster: Option<usize>,
    run_node: RunNode,
) -> Result<Outcome, Failure> {
    let mut loaded = Config::load(&sources)?;
    if let Some(members) = small_cluster {
        loaded.config.cluster.small = members;
    }
    let weak = loaded.config.judge().map_err(Failure::usage)?;
    let expiry = loaded.config.judge_certificate();
    let expiry = expiry.map_err(|error| Failure::usage(error.to_string()))?;
    let options = StartOptions {
        config: loaded.config,
        sources,
        warnings: loaded.notes.into_iter().chain(weak).chain(expiry).collect(),
        faults,
    };
    match run_node(options) {
        Ok(()) => Ok(Outcome::Done),
        Err(error) => Err(match error.downcast::<Failure>() {
            Ok(failure) => failure,
            Err(error) => Failure::internal(format!("{error:#}")),
        }),
    }
}
