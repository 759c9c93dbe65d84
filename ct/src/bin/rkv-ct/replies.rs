//! `rkv-ct replies [FILE...]`: compares rkv's replies with those of redis-server. Runs all of
//! `ct/replies` if no file is named.
//!
//! Exits with 0 if all replies agree and with 1 otherwise. Fails without redis-server.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use rkv_ct::processes::Processes;
use rkv_ct::replies::script::Script;
use rkv_ct::replies::server::RedisServer;
use rkv_ct::replies::{self, Outcome};

pub(crate) fn run(files: Vec<PathBuf>) -> Result<ExitCode> {
    RedisServer::require()?;
    let files = if files.is_empty() { scripts()? } else { files };
    let scripts = files.iter().map(|path| Script::read(path));
    let scripts = scripts.collect::<Result<Vec<Script>>>()?;
    let mut total = Outcome::default();
    for nodes in [1, 3] {
        let cluster = Processes::start(nodes, "fjall", "batch")?;
        if nodes > 1 {
            cluster.join()?;
        }
        for script in &scripts {
            let alone;
            let rkv = match &script.password {
                None => &cluster,
                // Authentication is local to a node, so one node is enough.
                Some(_) if nodes > 1 => continue,
                Some(password) => {
                    let secret = [("RKV_REDIS__PASSWORD", password.as_str())];
                    alone = Processes::start_with(1, "memory", "batch", &secret)?;
                    &alone
                }
            };
            let password = script.password.as_deref();
            let reference = RedisServer::start(script.is_for_cluster, password)?;
            let outcome = replies::run(script, reference.port, rkv.nodes[0].redis)?;
            println!(
                "{nodes} node{}: {:<16} {:>4} the same, {:>3} not compared, {} different",
                if nodes > 1 { "s" } else { " " },
                script.name,
                outcome.same,
                outcome.skipped,
                outcome.differences.len()
            );
            for difference in &outcome.differences {
                println!("    {difference}");
            }
            total.same += outcome.same;
            total.skipped += outcome.skipped;
            total.differences.extend(outcome.differences);
        }
    }
    println!(
        "{} replies the same, {} not compared, {} different",
        total.same,
        total.skipped,
        total.differences.len()
    );
    Ok(if total.differences.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn scripts() -> Result<Vec<PathBuf>> {
    let folder = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/replies"));
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|end| end == "txt") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
