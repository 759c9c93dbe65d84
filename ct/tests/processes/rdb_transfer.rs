//! SYNC sends an RDB file as `redis-cli --rdb` expects it.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{DEFAULT_TIMEOUT, Node, Processes, eventually, use_production_timings};
use rkv_ct::sentinel::SentinelCluster;
use rkv_rdb::{Entry, FileReader, Item, Limits};

use super::tracking::expect;

/// A transfer whose header has been read.
struct Transfer {
    input: BufReader<TcpStream>,
    mark: String,
}

/// The items of each key by database and name, and the number of libraries.
type Contents = (BTreeMap<(u64, String), Vec<Item>>, usize);

impl Transfer {
    /// Sends `commands`, which are separated by `;`, and then those of redis-cli. Fails with the
    /// first error reply.
    fn start(node: &Node, commands: &str) -> Result<Transfer> {
        let mut stream = TcpStream::connect(("127.0.0.1", node.redis))?;
        stream.set_read_timeout(Some(DEFAULT_TIMEOUT))?;
        let commands = format!("{commands};REPLCONF capa eof;REPLCONF rdb-only 1;SYNC;");
        stream.write_all(commands.replace(';', "\r\n").as_bytes())?;
        let mut input = BufReader::new(stream);
        loop {
            let mut line = String::new();
            input.read_line(&mut line)?;
            if let Some(mark) = line.trim_end().strip_prefix("$EOF:") {
                let mark = mark.to_owned();
                return Ok(Transfer { input, mark });
            }
            ensure!(line.starts_with('+'), "{line}");
        }
    }

    /// Reads until the connection closes. Fails unless the file is complete.
    fn finish(mut self) -> Result<Contents> {
        let mut bytes = Vec::new();
        self.input.read_to_end(&mut bytes)?;
        let file = bytes
            .strip_suffix(self.mark.as_bytes())
            .context("no end mark")?;
        let mut file = FileReader::open(file, Limits::default())?;
        let (mut keys, mut libraries) = (BTreeMap::new(), 0);
        while let Some(entry) = file.next_entry()? {
            match entry {
                Entry::Key(key) => {
                    let mut items = Vec::new();
                    file.read_value(|item| {
                        items.push(item);
                        anyhow::Ok(())
                    })??;
                    keys.insert((key.database, String::from_utf8(key.name.into())?), items);
                }
                Entry::Function(_) => libraries += 1,
                _ => {}
            }
        }
        Ok((keys, libraries))
    }
}

fn expect_error(result: Result<impl Sized>, part: &str) -> Result<()> {
    let error = result.err().context("it succeeded")?.to_string();
    ensure!(error.contains(part), "{error}");
    Ok(())
}

#[test]
fn file_has_all_databases_at_one_point_in_time() -> Result<()> {
    use_production_timings();
    let cluster = SentinelCluster::start()?;
    let master = cluster.leading_master(0)?;
    let [leader, follower, hung] = [0, 1, 2].map(|it| &cluster.processes.nodes[(master + it) % 3]);
    let redis = &mut leader.redis()?;
    let library = "#!lua name=one\nredis.register_function('one', function() return 1 end)";
    ensure!(redis.call(&["FUNCTION", "LOAD", library])?.text() == "one");
    let element = "x".repeat(100_000);
    for _ in 0..30 {
        redis.call(&["RPUSH", "list", &element])?;
    }
    expect(
        redis,
        "HSET hash f v; HEXPIRE hash 9000 FIELDS 1 f; SET n 0",
        "1; 1; OK",
    )?;
    expect(redis, "SELECT 7; SET n 0", "OK; OK")?;
    cluster.processes.settle()?;

    let (keys, libraries) = Transfer::start(follower, "SET own 1")?.finish()?;
    let key = |name: &str| keys.get(&(0, name.to_owned())).context("a key is missing");
    ensure!(libraries == 1 && keys.len() == 6 && key("own").is_ok());
    ensure!(*key("list")? == vec![Item::Element(element.into()); 30]);
    ensure!(matches!(key("hash")?[..], [Item::Field(_, _, Some(_))]));
    let functions = Transfer::start(follower, "REPLCONF rdb-filter-only functions")?;
    ensure!(functions.finish()? == (BTreeMap::new(), 1));

    // The counter of database 0 is always equal to that of database 7, or one ahead.
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                expect(redis, "SELECT 0; INCR n", "OK; ..")?;
                expect(redis, "SELECT 7; INCR n", "OK; ..")?;
            }
            anyhow::Ok(())
        });
        let result = (0..3).try_for_each(|_| {
            let (keys, _) = Transfer::start(follower, "PING")?.finish()?;
            let counter = |database| match &keys[&(database, "n".to_owned())][..] {
                [Item::Chunk(text)] => Ok(str::from_utf8(text)?.parse::<i64>()?),
                other => anyhow::bail!("{other:?}"),
            };
            ensure!((0..=1).contains(&(counter(0)? - counter(7)?)));
            Ok(())
        });
        is_done.store(true, Ordering::Relaxed);
        result.and(writer.join().expect("the writer panicked"))
    })?;

    hung.pause()?;
    eventually("a file without the hung node", || {
        let contents = Transfer::start(follower, "PING").and_then(Transfer::finish);
        contents.is_ok_and(|(keys, _)| keys.len() == 6)
    })
}

#[test]
fn transfer_needs_permission_and_ends_without_its_mark_if_interrupted() -> Result<()> {
    let cluster = Processes::start(0, "fjall", "batch")?;
    let mut node = cluster.unstarted("node1")?;
    node.start()?;
    expect_error(Transfer::start(&node, "PING"), "requires standalone mode")?;
    node.stop()?;
    node.sets = vec![
        "redis.mode=standalone".to_owned(),
        "listen.sentinel=off".to_owned(),
    ];
    node.start()?;
    ensure!(Transfer::start(&node, "PING")?.finish()?.0.is_empty());
    let redis = &mut node.redis()?;
    let rejected = "..is not supported";
    for command in ["SYNC", "PSYNC ? -1", "REPLCONF listening-port 6379"] {
        expect(redis, command, rejected)?;
    }
    for (user, rules) in [
        ("app", "~* +@all -@admin +replconf"),
        ("tenant", "~* +@all keyspace=redis-0"),
        ("backup", "+sync +replconf"),
    ] {
        expect(
            redis,
            &format!("ACL SETUSER {user} on >secret {rules}"),
            "OK",
        )?;
    }
    expect_error(Transfer::start(&node, "AUTH app secret"), "NOPERM")?;
    expect_error(Transfer::start(&node, "AUTH tenant secret"), "NOPERM")?;

    // More than the buffers of the node and the sockets hold, so a transfer waits for its client.
    let value = "x".repeat(500_000);
    for number in 0..48 {
        ensure!(redis.call(&["SET", &format!("k{number}"), &value])?.text() == "OK");
    }
    let complete = Transfer::start(&node, "AUTH backup secret")?;
    expect(redis, "SET later 1; DEL k0 k1", "OK; 2")?;
    ensure!(complete.finish()?.0.len() == 48);

    let killed = Transfer::start(&node, "AUTH backup secret")?;
    expect(redis, "CLIENT KILL USER backup", "..")?;
    expect_error(killed.finish(), "no end mark")?;
    let revoked = Transfer::start(&node, "AUTH backup secret")?;
    expect(redis, "ACL SETUSER backup -sync", "OK")?;
    expect_error(revoked.finish(), "no end mark")?;
    let stopped = Transfer::start(&node, "PING")?;
    ensure!(node.stop()?.success());
    expect_error(stopped.finish(), "no end mark")
}
