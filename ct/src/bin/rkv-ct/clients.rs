//! `rkv-ct clients [NAME...]`: runs real Redis clients and applications against three nodes, and
//! the applications against a single node too. Runs all of them if none is named.
//!
//! Each client has a directory in `scripts/clients.d`. `install VERSION` installs it into the
//! temporary working directory, and `run` exercises it. `run` prints these lines:
//!
//!     ok LINE            the check passed
//!     fail LINE: why     the check failed
//!     note LINE: text    a measurement
//!     kill [N]           kill node N (default: the last); confirmed by a line on stdin
//!     start N            restart node N; confirmed once it is serving
//!
//! `run` gets the Redis ports in `PORTS`. Exits with 0 if every client that could be installed
//! passes every check.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result, bail};
use rkv_ct::processes::Processes;

/// Name, directory and version of each client.
const CLIENTS: [(&str, &str, &str); 14] = [
    ("redis-cli", "redis-cli", ""),
    ("redis-benchmark", "redis-benchmark", ""),
    ("redis-py-8", "redis-py", "8.*"),
    ("redis-py-5", "redis-py", "5.*"),
    ("redis-py-4.6", "redis-py", "4.6.*"),
    ("ioredis-6", "ioredis", "6"),
    ("ioredis-5", "ioredis", "5"),
    ("node-redis-6", "node-redis", "6"),
    ("node-redis-4", "node-redis", "4"),
    ("redis-rs", "redis-rs", "1"),
    ("exporter", "exporter", ""),
    ("applications-py", "applications-py", ""),
    ("applications-js", "applications-js", ""),
    ("sidekiq", "sidekiq", ""),
];

/// Applications, which are also run against a single node, under their name plus a suffix.
const APPLICATIONS: [&str; 3] = ["applications-py", "applications-js", "sidekiq"];
const SINGLE_NODE_SUFFIX: &str = "-alone";

/// The table's columns, in their order.
const LINES: [&str; 27] = [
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
];

/// The check results of one client, or the reason why it could not be installed.
type Outcome = std::result::Result<BTreeMap<String, String>, String>;

pub(crate) fn run(wanted: &[String]) -> Result<ExitCode> {
    let alone = APPLICATIONS
        .iter()
        .map(|name| format!("{name}{SINGLE_NODE_SUFFIX}"));
    let known = CLIENTS.iter().map(|(name, ..)| (*name).to_owned());
    let known: Vec<String> = known.chain(alone).collect();
    if let Some(unknown) = wanted.iter().find(|name| !known.contains(name)) {
        bail!("unknown client {unknown}; choose from {}", known.join(", "));
    }
    let mut outcomes: Vec<(String, Outcome)> = Vec::new();
    for (nodes, suffix) in [(3, ""), (1, SINGLE_NODE_SUFFIX)] {
        let clients = CLIENTS.iter();
        let clients = clients.filter(|(name, ..)| nodes > 1 || APPLICATIONS.contains(name));
        let clients = clients
            .map(|(name, directory, version)| (format!("{name}{suffix}"), directory, version));
        let clients = clients.filter(|(name, ..)| wanted.is_empty() || wanted.contains(name));
        let clients: Vec<_> = clients.collect();
        if clients.is_empty() {
            continue;
        }
        let mut cluster = Processes::start(nodes, "fjall", "batch")?;
        if nodes > 1 {
            cluster.join()?;
        }
        for (name, directory, version) in clients {
            eprintln!("== {name}");
            outcomes.push((name, try_client(&mut cluster, directory, version)?));
        }
    }
    table(&outcomes);
    let all_pass = outcomes.iter().all(|(_, outcome)| match outcome {
        Ok(lines) => !lines.is_empty() && lines.values().all(String::is_empty),
        Err(_) => true,
    });
    Ok(if all_pass {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn try_client(cluster: &mut Processes, name: &str, version: &str) -> Result<Outcome> {
    let scripts = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/clients.d"));
    let scripts = scripts.join(name).canonicalize()?;
    let directory = tempfile::tempdir()?;
    let install = Command::new(scripts.join("install"))
        .arg(version)
        .env("SCRIPTS", &scripts)
        .current_dir(directory.path())
        .stdin(Stdio::null())
        .output()?;
    if !install.status.success() {
        let stderr = String::from_utf8_lossy(&install.stderr).into_owned();
        let last = stderr.lines().rev().find(|line| !line.trim().is_empty());
        return Ok(Err(last.unwrap_or("no reason given").trim().to_owned()));
    }
    let ports: Vec<String> = cluster
        .nodes
        .iter()
        .map(|node| node.redis.to_string())
        .collect();
    let mut child = Command::new(scripts.join("run"))
        .env("PORTS", ports.join(" "))
        .env("SCRIPTS", &scripts)
        .current_dir(directory.path())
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
    // Restore the cluster for the next client.
    for node in &mut cluster.nodes {
        if !node.is_running() {
            node.start()?;
        }
    }
    cluster.settle()?;
    Ok(Ok(lines))
}

fn table(outcomes: &[(String, Outcome)]) {
    print!("{:<22}", "");
    LINES.iter().for_each(|line| print!(" {line:>9}"));
    println!();
    for (name, outcome) in outcomes {
        print!("{name:<22}");
        let Ok(lines) = outcome else {
            println!(" could not be installed");
            continue;
        };
        for line in LINES {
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
