//! Compatibility with data directories written by released versions. `ct/released` has one archive
//! per release, with a directory per engine and `replies.json`.
//!
//! To add the archive of a new release, run
//!
//!     RKV_OLD=PROGRAM RKV_NAME=0.1.0 scripts/system --ignored released::
//!
//! PROGRAM may be that release's `store` example, which adds the state of its state machine.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rkv_client::Client;
use rkv_ct::processes::{Node, NodeOptions, Processes, Redis, Reply};
use serde_json::{Value, json};

use super::own_services::{Put, Store};

const ARCHIVES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released");
/// How the node is shut down for each engine. After a kill, the latest writes are stored in a
/// different place than after a clean stop.
const ENGINES: [(&str, Shutdown); 2] = [("fjall", Shutdown::Killed), ("sled", Shutdown::Stopped)];
/// The contents of the state machine.
const MACHINE: [(&str, &str); 2] = [("first", "x"), ("second", "y")];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    Killed,
    Stopped,
}

/// Returns the writes and the reads that check them. An old version rejects the commands that it
/// does not know, so its archive lacks them.
fn commands(database: &str) -> (Vec<Vec<String>>, Vec<Vec<String>>) {
    let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let all = |lines: &[&str]| lines.iter().map(|line| words(line)).collect::<Vec<_>>();
    let mut writes = all(&["SET empty x", "HSET h a 1 b 2 c 3", "HDEL h b"]);
    writes.extend(all(&["ZADD z 1 one 2 two", "SADD s a b", "SREM s a"]));
    let mut reads = all(&["HGET h a", "HGET h b", "HLEN h", "ZRANGE z 0 -1 WITHSCORES"]);
    reads.extend(all(&["SMEMBERS s", "TYPE z", "DBSIZE"]));
    if database != "0" {
        writes.extend(all(&["RPUSH l a b c", "LPOP l", "INCRBY n 41", "INCR n"]));
        writes.extend(all(&["XADD x 5-1 f v", "XGROUP CREATE x g 0"]));
        writes.extend(all(&["SETBIT bits 9 1", "PFADD p a b c"]));
        reads.extend(all(&["LRANGE l 0 -1", "GET n", "XRANGE x - +"]));
        reads.extend(all(&["XINFO GROUPS x", "BITCOUNT bits", "PFCOUNT p"]));
    }
    for at in 0..60 {
        // Include keys with non-ASCII and control characters.
        let key = match at % 3 {
            0 => format!("schl\u{fc}ssel {{{at}}} \r\n"),
            _ => format!("user:{at}"),
        };
        let word = |text: &str| text.to_owned();
        writes.push(vec![word("SET"), key.clone(), format!("value {at}\n")]);
        if at % 10 == 0 {
            writes.push(vec![word("EXPIREAT"), key.clone(), word("4070908800")]);
            reads.push(vec![word("EXPIRETIME"), key.clone()]);
        }
        if at % 7 == 0 {
            writes.push(vec![word("DEL"), key.clone()]);
        }
        reads.push(vec![word("GET"), key]);
    }
    (writes, reads)
}

fn call(redis: &mut Redis, command: &[String]) -> Result<Reply> {
    let words: Vec<&str> = command.iter().map(String::as_str).collect();
    redis.call(&words)
}

/// Converts a reply to its form in `replies.json`.
fn to_json(reply: &Reply) -> Value {
    match reply {
        Reply::Integer(number) => json!(number),
        Reply::Bulk(None) => Value::Null,
        Reply::Array(items) => items.iter().map(to_json).collect(),
        Reply::Simple(_) | Reply::Error(_) | Reply::Bulk(Some(_)) => json!(reply.text()),
    }
}

fn nodes(backend: &str) -> Result<Processes> {
    let shape = NodeOptions {
        backend: backend.to_owned(),
        // The data of a killed node is read on another host, which amounts to a power failure.
        durability: "always".to_owned(),
        ..NodeOptions::default()
    };
    Processes::start_shaped(0, shape)
}

fn tar(args: &[&str], directory: &Path, members: &[&str]) -> Result<()> {
    let mut command = Command::new("tar");
    command.args(args).arg("-C").arg(directory).args(members);
    ensure!(command.status()?.success(), "{command:?}");
    Ok(())
}

/// Runs `work` on the state machine that [`super::own_services`] declares.
fn with_machine<T>(
    node: &Node,
    work: impl AsyncFn(rkv_client::Replicated<Store>) -> Result<T>,
) -> Result<T> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let client = Client::connect([format!("127.0.0.1:{}", node.peer)]).await?;
        work(client.machine::<Store>("store")).await
    })
}

/// Starts a node on one data directory and checks all recorded replies.
fn open(directory: &Path, backend: &str, replies: &Value) -> Result<()> {
    let processes = nodes(backend)?;
    let mut node = processes.on_folder("keeper", directory.join(backend))?;
    if replies["machine"] == true {
        node.program = Some(env!("CARGO_BIN_EXE_rkv-example-node").into());
    }
    node.start()?;
    let mut redis = node.redis()?;
    for (database, recorded) in replies["databases"].as_object().context("databases")? {
        redis.call(&["SELECT", database])?;
        for pair in recorded.as_array().context("replies")? {
            let command: Vec<String> = serde_json::from_value(pair[0].clone())?;
            let got = to_json(&call(&mut redis, &command)?);
            ensure!(got == pair[1], "{command:?}: {got}, not {}", pair[1]);
        }
    }
    if replies["machine"] == true {
        with_machine(&node, async |store| {
            for (key, value) in MACHINE {
                let got = store.read(key.to_owned()).await?;
                ensure!(got.as_deref() == Some(value), "{key}: {got:?}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn data_of_released_versions_is_readable() -> Result<()> {
    let archives = std::fs::read_dir(ARCHIVES)?;
    let archives: Vec<_> = archives.collect::<Result<_, _>>()?;
    ensure!(!archives.is_empty(), "{ARCHIVES} is empty");
    std::thread::scope(|scope| {
        let opened = archives.iter().map(|archive| {
            scope.spawn(|| -> Result<()> {
                let archive = archive.path();
                let directory = tempfile::tempdir()?;
                tar(&["-xzf", &archive.to_string_lossy()], directory.path(), &[])?;
                let replies = std::fs::read(directory.path().join("replies.json"))?;
                let replies = serde_json::from_slice(&replies)?;
                for (backend, _) in ENGINES {
                    let opened = open(directory.path(), backend, &replies);
                    opened.with_context(|| format!("{backend} of {}", archive.display()))?;
                }
                Ok(())
            })
        });
        let opened: Vec<_> = opened.collect();
        let mut opened = opened.into_iter();
        opened.try_for_each(|one| one.join().expect("opening does not panic"))
    })
}

/// Writes the test data to `node` and returns the replies to the reads.
fn write(node: &Node) -> Result<Value> {
    let mut databases = serde_json::Map::new();
    let mut redis = node.redis()?;
    for database in ["0", "1"] {
        if matches!(redis.call(&["SELECT", database])?, Reply::Error(_)) {
            continue;
        }
        let (writes, reads) = commands(database);
        for command in writes {
            let reply = call(&mut redis, &command)?;
            if let Reply::Error(error) = reply {
                println!("without {command:?}: {error}");
            }
        }
        let mut replies = Vec::new();
        for command in reads {
            match call(&mut redis, &command)? {
                Reply::Error(_) => {}
                reply => replies.push(json!([command, to_json(&reply)])),
            }
        }
        databases.insert(database.to_owned(), replies.into());
    }
    let machine = with_machine(node, async |store| {
        for (key, value) in MACHINE {
            store.write(Put(key.to_owned(), value.to_owned())).await?;
        }
        Ok(())
    });
    if let Err(error) = &machine {
        println!("without a machine: {error:#}");
    }
    Ok(json!({"databases": databases, "machine": machine.is_ok()}))
}

/// Writes the archive of a new release.
#[test]
#[ignore = "needs a released program in RKV_OLD and its name in RKV_NAME"]
fn write_release_archive() -> Result<()> {
    let program = std::env::var_os("RKV_OLD").context("RKV_OLD names a program")?;
    let name = std::env::var("RKV_NAME").context("RKV_NAME names the release")?;
    let directory = tempfile::tempdir()?;
    let mut replies = Value::Null;
    for (backend, end) in ENGINES {
        let processes = nodes(backend)?;
        let mut node = processes.on_folder("keeper", directory.path().join(backend))?;
        node.program = Some(program.clone().into());
        node.start()?;
        replies = write(&node)?;
        match end {
            Shutdown::Stopped => ensure!(node.stop()?.success()),
            Shutdown::Killed => node.kill()?,
        }
        std::fs::remove_file(node.log())?;
    }
    std::fs::write(directory.path().join("replies.json"), replies.to_string())?;
    let archive = format!("{ARCHIVES}/{name}.tar.gz");
    std::fs::create_dir_all(ARCHIVES)?;
    // Engines preallocate large files, so archive them as sparse files.
    tar(&["-cSzf", &archive], directory.path(), &["."])
}
