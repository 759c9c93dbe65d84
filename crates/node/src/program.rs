//! Runs a node as a program of its own, with the `rkv` command line.
//!
//! Everything that affects the whole process is here: arguments, logging, signals, the umask, the
//! open file limit, huge pages, the runtimes and stdout. `disk_watchdog`, `log`, `log_format`,
//! `log_limit`, `log_queue` and `signals` support it.

mod disk_watchdog;
mod log;
mod log_format;
mod log_limit;
mod log_queue;
mod signals;

use std::ffi::OsString;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context as _;
use rkv_cli::{DEBUG_BUILD_WARNING, StartOptions};
use rkv_config::Config;
use rkv_ring::Addresses;
use rkv_server::process;
use tokio::runtime::Runtime;

use crate::Node;
use crate::machines::binding::bind;
use crate::program::signals::{Signals, defer_sighup, reload_on_sighup};
use crate::start::{ConfigSource, Launch};
use crate::supervisor::{LOG_TARGET, supervise};

impl Node {
    /// Runs the `rkv` command line. The `start` subcommand runs the node until it is stopped.
    /// Requires the Cargo feature `cli`.
    pub fn main(self) -> ExitCode {
        self.main_with_args(std::env::args_os())
    }

    /// Like [`main`](Node::main), with explicit arguments. The first is the program's name.
    /// Requires the Cargo feature `cli`.
    pub fn main_with_args(self, args: impl IntoIterator<Item = impl Into<OsString>>) -> ExitCode {
        self.run(args.into_iter().map(Into::into).collect(), || {})
    }

    /// The entry point of `rkv` itself: [`main`](Node::main), but `start` sets the umask to 077.
    #[doc(hidden)]
    pub fn main_with_private_umask(self) -> ExitCode {
        let args = std::env::args_os().collect();
        self.run(args, rkv_server::data_dir::permissions::restrict_umask)
    }

    fn run(self, args: Vec<OsString>, before_start: fn()) -> ExitCode {
        // Parsing the arguments and the configuration takes long enough for a reload to arrive.
        if args.get(1).is_some_and(|command| command == "start") {
            defer_sighup();
        }
        rkv_cli::execute(
            rkv_cli::Program {
                services: &bind(&self.services, &self.handlers, None),
                commit: crate::COMMIT,
            },
            args,
            Box::new(move |options| {
                // Options may have preceded `start`.
                defer_sighup();
                before_start();
                log::init(&options.config.log).context("cannot start the log thread")?;
                if cfg!(debug_assertions) {
                    tracing::warn!(target: "rkv_node::command_line", "{DEBUG_BUILD_WARNING}");
                }
                for warning in &options.warnings {
                    tracing::warn!(target: "rkv_node::command_line", "{warning}");
                }
                let result = run(self, options);
                if !log::drain() && result.is_err() {
                    // Printing the error would block too.
                    std::process::exit(1);
                }
                result
            }),
        )
    }
}

/// Runs one node until it is stopped.
fn run(program: Node, options: StartOptions) -> anyhow::Result<()> {
    process::raise_open_files(u64::from(options.config.limits.connections));
    let cores = fit_to_memory_budget(&options.config);
    // Unpipelined requests get half of the cores, which leaves the rest for client and peer work.
    let node = runtime("rkv", cores.div_ceil(2))?;
    let pipelines = (0..cores).map(|_| runtime("rkv-pipelines", 1));
    let pipelines: Vec<Runtime> = pipelines.collect::<anyhow::Result<_>>()?;
    let source = ConfigSource {
        load: Arc::new(move || options.sources.reload()),
        apply_to_process: Some(apply_to_process),
    };
    let launch = Launch {
        faults: options.faults,
        pipelines: pipelines.iter().map(|it| it.handle().clone()).collect(),
        ..Launch::new(program, options.config, source, node.handle())
    };
    let served = node.block_on(serve(launch));
    if served.is_err() {
        // Dropping the runtime would wait forever for a thread that is blocked on a failed disk.
        node.shutdown_background();
    }
    served
}

/// Applies the reloaded keys that affect the whole process.
fn apply_to_process(config: &Config) {
    log::set_level(&config.log.level);
    process::raise_open_files(u64::from(config.limits.connections));
}

/// Returns the number of cores to use, and disables huge pages unless the budget has room for them.
/// Call this before the runtimes start, because the allocator gives each thread its own heap.
fn fit_to_memory_budget(config: &Config) -> usize {
    let cores = config.usable_cores();
    let available_cores = config.node.effective_cores();
    if cores < available_cores {
        tracing::info!(
            target: LOG_TARGET,
            "sizing the thread pools for {cores} of {available_cores} cores; raise \
             limits.memory_budget_bytes to use more"
        );
    }
    let is_overridden = std::env::var_os("MIMALLOC_ALLOW_THP").is_some();
    if !is_overridden && !config.memory_budget().allows_huge_pages(cores) {
        process::disable_huge_pages();
    }
    cores
}

fn runtime(name: &str, threads: usize) -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let built = builder
        .enable_all()
        .on_thread_park(rkv_yielding::yield_before_park)
        .worker_threads(threads)
        .thread_name(name)
        .build();
    built.with_context(|| format!("cannot start the {threads} threads of {name}"))
}

async fn serve(launch: Launch) -> anyhow::Result<()> {
    reload_on_sighup(launch.reloader.clone())?;
    // The message of a `NodeError` includes its source, which must not be printed twice.
    let running = launch.start().await.map_err(anyhow::Error::msg)?;
    // Install the handlers first: a script may send a signal as soon as the node is ready.
    let mut signals = Signals::listen()?;
    let addresses = running.addresses.clone();
    let node = supervise(running);
    disk_watchdog::spawn(node.state.clone())?;
    // A thread of its own, because stdout may be a full pipe.
    let (sender, announced) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().name("announce".to_owned());
    thread.spawn(move || sender.send(announce(&addresses)))?;
    tokio::select! {
        Ok(Err(error)) = announced => return Err(error),
        signal = signals.stop() => {
            tracing::info!(target: LOG_TARGET, "stopping: {signal}");
            signals.stopping();
            node.request_shutdown();
        }
        _ = node.stopped() => {}
    }
    node.stopped().await.map_err(anyhow::Error::msg)?;
    Ok(())
}

/// Prints the ready line that scripts wait for.
fn announce(addresses: &Addresses) -> anyhow::Result<()> {
    let Addresses { redis, peer, http } = addresses;
    // Scripts read the log of the startup once they have seen this line.
    log::drain();
    let mut stdout = std::io::stdout();
    writeln!(stdout, "ready redis={redis} peer={peer} http={http}")?;
    Ok(stdout.flush()?)
}
