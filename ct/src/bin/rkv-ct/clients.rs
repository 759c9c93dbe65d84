//! `rkv-ct clients [NAME...]`: runs real Redis clients and applications against rkv. A name is a
//! client, or a client followed by the suffix of a [`Setup`], or that suffix alone, such as
//! `sentinel`. `cluster` selects the setup without a suffix. Runs everything if nothing is named.
//!
//! Each client has a directory in `scripts/clients.d`. `install VERSION` installs it into the
//! working directory, and `run` exercises it. `run` prints these lines:
//!
//!     ok LINE            the check passed
//!     fail LINE: why     the check failed
//!     note LINE: text    a measurement
//!     kill [N]           kill node N (default: the last); confirmed by a line on stdin
//!     start N            restart node N; confirmed once it is serving
//!
//! `run` gets the Redis ports in `PORTS`, `redis.mode` in `MODE`, and the number of a strong
//! database in `DB`. [`failover`] describes the script `sentinel`. Exits with 0 if every client
//! could be installed and passes every check.

mod failover;
mod install;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{ExitCode, Stdio};

use anyhow::{Context, Result, bail};
use rkv_ct::processes::Processes;
use rkv_ct::sentinel::SentinelCluster;

use self::Setup::{Alone, Cluster, Sentinel, Standalone};
use self::install::{Installations, Installed};

/// The cluster that a client runs against.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Setup {
    /// Three nodes in the default mode.
    Cluster,
    /// One node in the default mode.
    Alone,
    /// Three nodes in standalone mode. The client is given only an address.
    Standalone,
    /// The same nodes, found through Sentinel while the master fails.
    Sentinel,
}

impl Setup {
    fn suffix(self) -> &'static str {
        match self {
            Cluster => "",
            Alone => "-alone",
            Standalone => "-standalone",
            Sentinel => "-sentinel",
        }
    }
}

/// A client or application in one version.
struct Client {
    name: &'static str,
    /// Its directory in `scripts/clients.d`.
    directory: &'static str,
    version: &'static str,
    setups: &'static [Setup],
}

const fn client(
    name: &'static str,
    directory: &'static str,
    version: &'static str,
    setups: &'static [Setup],
) -> Client {
    Client {
        name,
        directory,
        version,
        setups,
    }
}

const TOOL: &[Setup] = &[Cluster, Standalone];
const LIBRARY: &[Setup] = &[Cluster, Standalone, Sentinel];
const APPLICATION: &[Setup] = &[Cluster, Alone, Standalone];

const CLIENTS: [Client; 17] = [
    client("redis-cli", "redis-cli", "", TOOL),
    client("redis-benchmark", "redis-benchmark", "", TOOL),
    client("redis-py-8", "redis-py", "8.*", LIBRARY),
    client("redis-py-5", "redis-py", "5.*", LIBRARY),
    client("redis-py-4.6", "redis-py", "4.6.*", TOOL),
    client("ioredis-6", "ioredis", "6", LIBRARY),
    client("ioredis-5", "ioredis", "5", LIBRARY),
    client("node-redis-6", "node-redis", "6", LIBRARY),
    client("node-redis-4", "node-redis", "4", TOOL),
    client("redis-rs", "redis-rs", "1", LIBRARY),
    client("go", "go", "", &[Standalone]),
    client("exporter", "exporter", "", TOOL),
    client("redis-commander", "redis-commander", "", &[Standalone]),
    client("rspamd", "rspamd", "", &[Standalone]),
    client("applications-py", "applications-py", "", APPLICATION),
    client("applications-js", "applications-js", "", APPLICATION),
    client(
        "sidekiq",
        "sidekiq",
        "",
        &[Cluster, Alone, Standalone, Sentinel],
    ),
];

/// The table's columns, in their order.
const LINES: [&str; 32] = [
    "connect",
    "set-get",
    "del",
    "mget",
    "expire",
    "binary",
    "pipeline",
    "killed",
    "cluster",
    "cluster-killed",
    "tools",
    "lock",
    "watch",
    "messages",
    "waits",
    "scan",
    "streams",
    "celery",
    "rq",
    "django",
    "sessions",
    "limiter",
    "bullmq",
    "redlock",
    "flexible",
    "socket.io",
    "sidekiq",
    "rspamd",
    "sigkill",
    "sigstop",
    "partition",
    "sigterm",
];

/// The check results of one client, or the reason why it could not be installed.
type Outcome = std::result::Result<BTreeMap<String, String>, String>;

pub(crate) fn run(wanted: &[String]) -> Result<ExitCode> {
    let runs = [Cluster, Alone, Standalone, Sentinel].map(|setup| {
        let clients = CLIENTS.iter().filter(|it| it.setups.contains(&setup));
        let named = clients.map(|it| (format!("{}{}", it.name, setup.suffix()), it));
        (setup, named.collect::<Vec<_>>())
    });
    let selects = |wanted: &String, name: &String| match wanted.as_str() {
        // The names of this setup have no suffix.
        "cluster" => CLIENTS.iter().any(|client| client.name == name),
        _ => name == wanted || name.ends_with(&format!("-{wanted}")),
    };
    let known: Vec<String> = (runs.iter().flat_map(|(_, runs)| runs))
        .map(|(name, _)| name.clone())
        .collect();
    if let Some(unknown) = (wanted.iter()).find(|it| !known.iter().any(|name| selects(it, name))) {
        bail!("unknown client {unknown}; choose from {}", known.join(", "));
    }
    let installations = Installations::open()?;
    let mut outcomes: Vec<(String, Outcome)> = Vec::new();
    for (setup, runs) in runs {
        for (name, client) in runs {
            if wanted.is_empty() || wanted.iter().any(|it| selects(it, &name)) {
                eprintln!("== {name}");
                let outcome = match installations.install(client)? {
                    Ok(installed) => Ok(try_on_new_cluster(setup, &name, &installed)?),
                    Err(why) => Err(why),
                };
                outcomes.push((name, outcome));
            }
        }
    }
    table(&outcomes);
    let all_pass = outcomes.iter().all(|(_, outcome)| match outcome {
        Ok(lines) => !lines.is_empty() && lines.values().all(String::is_empty),
        Err(_) => false,
    });
    Ok(if all_pass {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn try_on_new_cluster(
    setup: Setup,
    name: &str,
    client: &Installed,
) -> Result<BTreeMap<String, String>> {
    match setup {
        Cluster | Alone => {
            let mut cluster =
                Processes::start(if setup == Alone { 1 } else { 3 }, "fjall", "batch")?;
            if setup == Cluster {
                cluster.join()?;
            }
            try_client(&mut cluster, client, ("cluster", "1"))
        }
        Standalone => {
            let mut cluster = SentinelCluster::start()?;
            try_client(&mut cluster.processes, client, ("standalone", "0"))
        }
        Sentinel => failover::run(&mut SentinelCluster::start()?, name, client),
    }
}

fn try_client(
    cluster: &mut Processes,
    client: &Installed,
    (mode, database): (&str, &str),
) -> Result<BTreeMap<String, String>> {
    let ports: Vec<String> = cluster
        .nodes
        .iter()
        .map(|node| node.redis.to_string())
        .collect();
    let mut child = client
        .command("run")
        .env("PORTS", ports.join(" "))
        .envs([("MODE", mode), ("DB", database)])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut stdin = child.stdin.take().context("stdin is piped")?;
    let stdout = child.stdout.take().context("stdout is piped")?;
    let mut lines = BTreeMap::new();
    for line in BufReader::new(stdout).lines() {
        let line = line?;
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("ok", name) => {
                lines.entry(name.to_owned()).or_insert_with(String::new);
            }
            ("fail", report) => {
                let (name, why) = report
                    .split_once(": ")
                    .unwrap_or((report, "no reason given"));
                lines.insert(name.to_owned(), why.to_owned());
                eprintln!("   {line}");
            }
            (order @ ("kill" | "start"), number) => {
                let last = cluster.nodes.len();
                let number = number.parse().unwrap_or(last).clamp(1, last);
                let node = &mut cluster.nodes[number - 1];
                match order {
                    "kill" => node.kill()?,
                    _ => node.start()?,
                }
                // The script may have exited already, in which case it reports its own failure.
                let _ = stdin.write_all(b"done\n");
                let _ = stdin.flush();
            }
            ("note", _) => eprintln!("   {line}"),
            _ => {}
        }
    }
    let status = child.wait()?;
    if !status.success() {
        lines.insert("run".to_owned(), format!("exited with {status}"));
    }
    Ok(lines)
}

fn table(outcomes: &[(String, Outcome)]) {
    let results = || outcomes.iter().filter_map(|(_, it)| it.as_ref().ok());
    let is_used = |line: &&str| results().any(|lines| lines.contains_key(*line));
    let columns: Vec<&str> = LINES.into_iter().filter(is_used).collect();
    print!("{:<26}", "");
    columns.iter().for_each(|line| print!(" {line:>9}"));
    println!();
    for (name, outcome) in outcomes {
        print!("{name:<26}");
        let Ok(lines) = outcome else {
            println!(" could not be installed");
            continue;
        };
        for &line in &columns {
            let word = match lines.get(line) {
                None => "-",
                Some(why) if why.is_empty() => "ok",
                Some(_) => "FAIL",
            };
            print!(" {word:>width$}", width = line.len().max(9));
        }
        println!();
    }
    for (name, outcome) in outcomes {
        match outcome {
            Err(why) => println!("{name}: could not be installed: {why}"),
            Ok(lines) if lines.is_empty() => println!("{name}: reported no results"),
            Ok(lines) => {
                for (line, why) in lines.iter().filter(|(_, why)| !why.is_empty()) {
                    println!("{name}: {line}: {why}");
                }
            }
        }
    }
}
