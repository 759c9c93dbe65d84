//! Tries the Redis clients and applications that people have on three nodes, and the applications on one node too:
//! `rkv-ct clients [NAME...]`, all when none is named.
//!
//! Each client has a folder in `scripts/clients.d`: `install VERSION` puts it into the working folder, which is temporary;
//! `run` uses it. What `run` prints is what is looked at:
//!
//!     ok LINE            a line of the table holds
//!     fail LINE: why     it does not
//!     note LINE: text    a figure
//!     kill [N]           kill a node, the last when none is named; answered with a line on stdin once it is dead
//!     start N            start it again; answered once it serves
//!
//! `run` finds the Redis ports in `PORTS`. Exit 0: every client that could be installed passes every line.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result, bail};
use rkv_ct::processes::Processes;

/// Name, folder and version.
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

/// Applications, which people run on one node as well: then this stands behind their names.
const APPLICATIONS: [&str; 3] = ["applications-py", "applications-js", "sidekiq"];
const ALONE: &str = "-alone";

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

/// What came of one client: its lines, or why it could not be installed.
type Outcome = std::result::Result<BTreeMap<String, String>, String>;

pub(crate) fn run(wanted: &[String]) -> Result<ExitCode> {
    let alone = APPLICATIONS.iter().map(|name| format!("{name}{ALONE}"));
    let known = CLIENTS.iter().map(|(name, ..)| (*name).to_owned());
    let known: Vec<String> = known.chain(alone).collect();
    if let Some(unknown) = wanted.iter().find(|name| !known.contains(name)) {
        bail!("there is no client {unknown}, but {}", known.join(", "));
    }
    let mut outcomes: Vec<(String, Outcome)> = Vec::new();
    for (nodes, suffix) in [(3, ""), (1, ALONE)] {
        let clients = CLIENTS.iter();
        let clients = clients.filter(|(name, ..)| nodes > 1 || APPLICATIONS.contains(name));
        let clients =
            clients.map(|(name, folder, version)| (format!("{name}{suffix}"), folder, version));
        let clients = clients.filter(|(name, ..)| wanted.is_empty() || wanted.contains(name));
        let clients: Vec<_> = clients.collect();
        if clients.is_empty() {
            continue;
        }
        let mut cluster = Processes::start(nodes, "fjall", "batch")?;
        if nodes > 1 {
            cluster.join()?;
        }
        for (name, folder, version) in clients {
            eprintln!("== {name}");
            outcomes.push((name, try_client(&mut cluster, folder, version)?));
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
    let folder = tempfile::tempdir()?;
    let install = Command::new(scripts.join("install"))
        .arg(version)
        .env("SCRIPTS", &scripts)
        .current_dir(folder.path())
        .stdin(Stdio::null())
        .output()?;
    if !install.status.success() {
        let said = String::from_utf8_lossy(&install.stderr).into_owned();
        let last = said.lines().rev().find(|line| !line.trim().is_empty());
        return Ok(Err(last.unwrap_or("no word of why").trim().to_owned()));
    }
    let ports: Vec<String> = cluster
        .nodes
        .iter()
        .map(|node| node.redis.to_string())
        .collect();
    let mut child = Command::new(scripts.join("run"))
        .env("PORTS", ports.join(" "))
        .env("SCRIPTS", &scripts)
        .current_dir(folder.path())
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
            ("fail", told) => {
                let (name, why) = told.split_once(": ").unwrap_or((told, "no word of why"));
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
                // It may have given up already; then it says so itself.
                let _ = stdin.write_all(b"done\n");
                let _ = stdin.flush();
            }
            ("note", _) => eprintln!("   {line}"),
            _ => {}
        }
    }
    let status = child.wait()?;
    if !status.success() {
        lines.insert("run".to_owned(), format!("it ended with {status}"));
    }
    // as it was, for the next one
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
            Ok(lines) if lines.is_empty() => println!("{name}: said nothing"),
            Ok(lines) => {
                for (line, why) in lines.iter().filter(|(_, why)| !why.is_empty()) {
                    println!("{name}: {line}: {why}");
                }
            }
        }
    }
}
