//! `rkv-ct tcl`: runs the Tcl test suite of Redis or Valkey against standalone nodes on disk.
//!
//! A proxy sends successive connections to different nodes. Each file gets new servers.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::thread;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::Processes;
use rkv_ct::replies::server::RedisServer;
use rkv_ct::sentinel::SentinelCluster;

const DEFAULT_FILES: &str = "type/string type/incr type/list type/list-2 type/list-3 type/set \
    type/zset type/hash type/stream type/stream-cgroups keyspace expire scan multi scripting \
    functions pubsub dump tracking sort geo bitops introspection";
/// The suite gives up on a file after a test has run this long. Some send 100,000 writes in turn.
const TIMEOUT_S: &str = "600";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Source directory of Redis or Valkey
    source: PathBuf,
    /// Files below tests/unit, without the extension [default: those that DIFFERENCES.md lists]
    files: Vec<String>,
    /// Test one node instead of three
    #[arg(long)]
    one_node: bool,
    /// Test this build of Redis or Valkey instead of rkv
    #[arg(long, conflicts_with = "one_node")]
    server: Option<PathBuf>,
    /// Further argument for the suite, such as --suite-arg=--skiptest --suite-arg=NAME
    #[arg(long)]
    suite_arg: Vec<String>,
}

/// Prints one line for each test and each file. Failed tests are a result, not an error.
pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    let helper = options.source.join("tests/test_helper.tcl");
    ensure!(helper.is_file(), "{} does not exist", helper.display());
    let files = match options.files.is_empty() {
        true => DEFAULT_FILES.split_whitespace().collect(),
        false => Vec::from_iter(options.files.iter().map(String::as_str)),
    };
    let (mut passed, mut failed, mut incomplete) = (0, 0, BTreeSet::new());
    for file in files {
        let output = run_on_new_servers(options, file)?;
        print!("{output}");
        if !output.contains("The End") {
            incomplete.insert(file);
        }
        let results = output.lines().take_while(|it| !it.contains("The End"));
        for line in results {
            passed += usize::from(line.starts_with("[ok]"));
            failed += usize::from(line.starts_with("[err]"));
            if line.starts_with("[exception]") || line.starts_with("[TIMEOUT]") {
                incomplete.insert(file);
            }
        }
    }
    println!("{passed} tests passed and {failed} failed; files that ended early: {incomplete:?}");
    Ok(ExitCode::SUCCESS)
}

fn run_on_new_servers(options: &Options, file: &str) -> Result<String> {
    if let Some(program) = &options.server {
        let server = RedisServer::start_program(program, &[])?;
        return run_file(options, file, vec![server.port]);
    }
    let processes = match options.one_node {
        true => {
            let settings = [
                ("RKV_REDIS__MODE", "standalone"),
                ("RKV_LISTEN__SENTINEL", ""),
            ];
            Processes::start_with(1, "fjall", "batch", &settings)?
        }
        false => {
            let cluster = SentinelCluster::start()?;
            cluster.leading_master(0)?;
            cluster.processes
        }
    };
    let ports = processes.nodes.iter().map(|it| it.redis);
    run_file(options, file, ports.collect())
}

fn run_file(options: &Options, file: &str, ports: Vec<u16>) -> Result<String> {
    let port = start_proxy(ports)?.to_string();
    let output = Command::new("tclsh")
        .current_dir(&options.source)
        .env("TERM", "dumb")
        .args([
            "tests/test_helper.tcl",
            "--host",
            "127.0.0.1",
            "--port",
            &port,
        ])
        .args(["--single", &format!("unit/{file}"), "--timeout", TIMEOUT_S])
        .args(["--durable", "--ignore-encoding", "--ignore-digest"])
        .args(["--tags", "-needs:debug -needs:repl"])
        .args(&options.suite_arg)
        .output()
        .context("failed to run tclsh")?;
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Starts a proxy that connects its clients to `ports` in turn. Returns its port.
fn start_proxy(ports: Vec<u16>) -> Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    thread::spawn(move || {
        for (client, port) in listener.incoming().zip(ports.iter().cycle()) {
            if let Err(error) = client.and_then(|client| relay(&client, *port)) {
                eprintln!("failed to relay a connection to port {port}: {error}");
            }
        }
    });
    Ok(port)
}

fn relay(client: &TcpStream, port: u16) -> io::Result<()> {
    let server = &TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    for (from, to) in [(client, server), (server, client)] {
        let (mut from, mut to) = (from.try_clone()?, to.try_clone()?);
        to.set_nodelay(true)?;
        thread::spawn(move || {
            // An error means that one side has gone, which the other must see.
            drop(io::copy(&mut from, &mut to));
            drop(to.shutdown(Shutdown::Both));
        });
    }
    Ok(())
}
